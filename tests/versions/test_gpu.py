"""The connector's copies for GPUs, with the stand-in for NVIDIA's driver: the tensors of the CPU count as the device's memory.

The stand-in copies nothing before somebody waits for it, and the engine checks all that it reads.
"""

import ctypes
import unittest
from types import SimpleNamespace
from unittest import mock

import torch
from vllm.config import KVTransferConfig
from vllm.v1.attention.backend import AttentionBackend
from weft_kv import plugin, staging
from weft_kv.vllm.internals import layers
from weft_kv.vllm.worker import device, pages
from weft_kv.vllm.worker.pages import Pages
from weft_kv.vllm.worker.streams import Streams

from engine import BLOCK, NAMES, Worker
from fixture import Fixture
from test_connector import LOADED, PROMPT

CUDA = ctypes.CDLL("libcuda.so.1")
CONTEXT, STREAM = ctypes.c_void_p(), ctypes.c_void_p()
ADOPTED: list[torch.UntypedStorage] = []
"""Never freed: the stand-in would take whatever is mapped there next for memory of the device."""
PINNED: list[torch.Tensor] = []
"""Host memory that the device reads and writes directly."""
COPIES: list[tuple[torch.Tensor, torch.Tensor]] = []
"""Copies to it, which are done when somebody waits for them."""
FORWARDS: list[int] = []
"""Steps whose work the engine has queued."""


def call(name: str, *arguments) -> None:
    code = getattr(CUDA, name)(*arguments)
    assert code == 0, f"{name}: {code}"


def adopt(tensor: torch.Tensor) -> torch.Tensor:
    memory = tensor.untyped_storage()
    ADOPTED.append(memory)
    CUDA.weft_stand_in_adopt(ctypes.c_size_t(memory.data_ptr()), ctypes.c_size_t(memory.nbytes()))
    return tensor


class Event:
    """An event of the driver, and how many steps the engine had queued before."""

    def __init__(self) -> None:
        self.steps, event = len(FORWARDS), ctypes.c_void_p()
        # For this thread.
        call("cuCtxPushCurrent_v2", CONTEXT)
        call("cuEventCreate", ctypes.byref(event), 1)
        call("cuEventRecord", event, STREAM)
        self.cuda_event = event.value

    def synchronize(self) -> None:
        call("cuEventSynchronize", ctypes.c_void_p(self.cuda_event))


class StandIn(Streams):
    """The stand-in's device. What torch computes there is done at once."""

    def __init__(self, of: torch.device) -> None:
        super().__init__(of)
        self.on_gpu = True
        if not STREAM.value:
            call("cuInit", 0)
            call("cuDevicePrimaryCtxRetain", ctypes.byref(CONTEXT), 0)
            call("cuCtxPushCurrent_v2", CONTEXT)
            call("cuStreamCreate", ctypes.byref(STREAM), 1)

    number = 0

    def host_memory(self, *shape: int) -> torch.Tensor:
        PINNED.append(torch.zeros(shape, dtype=torch.uint8))
        return PINNED[-1]

    def settle(self) -> None:
        super().settle()
        while COPIES:
            copy_now(*COPIES.pop(0))

    def context(self):
        self.on_gpu = False
        try:
            return super().context()
        finally:
            self.on_gpu = True

    def ready(self) -> Event:
        return Event()

    def wait_for(self, event: Event | None) -> None:
        if event is not None:
            event.synchronize()


def use_stand_in(test: unittest.TestCase) -> None:
    """Have the engines of a test take the stand-in for their device."""
    test.enterContext(mock.patch.object(pages, "Streams", StandIn))
    test.enterContext(mock.patch.object(layers, "in_order", lambda cache, count, **more: in_order(adopt(cache), count, **more)))
    test.enterContext(mock.patch.object(staging, "take", lambda _: adopt(torch.empty((2, 64 << 20), dtype=torch.uint8))))


class OnGpu(Fixture):
    def setUp(self):
        super().setUp()
        use_stand_in(self)

    def test_no_buffer_is_taken_on_a_device_that_vllm_has_filled(self):
        with mock.patch.object(staging, "take", return_value=None), self.assertLogs("vllm.weft") as logs:
            one, two = self.engine("one"), self.engine("two")
            self.assertEqual([self.cached(engine, PROMPT) for engine in (one, two)], [0, LOADED])
        self.assertIn("no buffer on the GPU", str(logs.output))

    def test_the_plugin_reserves_the_buffers_while_the_model_is_built(self):
        weft = self.node.engine("one", staging_bytes=4096)
        several = {"kv_connector": "MultiConnector", "kv_role": "kv_both", "kv_connector_extra_config": {"connectors": [weft]}}
        plugin.install()
        for transfer, sizes in ((weft, [4096]), (several, [4096]), (self.node.tier("one"), []), (None, [])):
            layer = torch.nn.Module()
            layer.quant_method = type("Method", (), {"process_weights_after_loading": lambda *_: None})()
            config = SimpleNamespace(kv_transfer_config=transfer and KVTransferConfig(**transfer))
            with (
                mock.patch("vllm.config.get_current_vllm_config_or_none", return_value=config),
                mock.patch.object(staging, "reserve") as reserve,
            ):
                layer.weight = type("OnDevice", (torch.nn.Parameter,), {"is_cuda": True})(torch.zeros(2, 2))
            self.assertEqual([call.args[1] for call in reserve.call_args_list], sizes)

    def test_blocks_are_copied_through_rows_on_the_device(self):
        for window in (0, 64):
            with self.subTest(window=window):
                one, two = (self.engine(f"{name}-{window}", window, revision=f"w{window}") for name in ("one", "two"))
                self.assertEqual(self.cached(one, PROMPT), 0)
                self.assertEqual(self.cached(two, PROMPT), LOADED)

    def test_blocks_are_copied_directly_if_their_pieces_are_large(self):
        with mock.patch.object(device, "PIECE_BYTES_MIN", 1), mock.patch.object(device, "TURN_BYTES", 1):
            one, two = self.engine("one"), self.engine("two")
        with (
            mock.patch.object(Pages, "load", side_effect=AssertionError),
            mock.patch.object(Pages, "store", side_effect=AssertionError),
        ):
            self.assertEqual(self.cached(one, PROMPT), 0)
            self.assertEqual(self.cached(two, PROMPT), LOADED)
            one.core.reset_prefix_cache()
            self.assertEqual(self.cached(one, PROMPT[:200]), 192)

    def test_torch_copies_blocks_in_one_piece_and_is_waited_for(self):
        def copy_(to, source, *, non_blocking=False):
            if not non_blocking:
                return copy_now(to, source)
            # Otherwise, torch copies through pageable memory, and does not wait for that.
            assert to.is_contiguous() and source.is_contiguous()
            if any(to.untyped_storage().data_ptr() == pinned.data_ptr() for pinned in PINNED):
                COPIES.append((to, source))
                return to
            return copy_now(to, source)

        one, two = (self.engine(name, device_copies=False) for name in ("one", "two"))
        no_copier = mock.patch("weft_kv.vllm.worker.rows.GpuCopier", side_effect=AssertionError)
        with no_copier, mock.patch.object(torch.Tensor, "copy_", copy_):
            self.assertEqual(self.cached(one, PROMPT), 0)
            self.assertEqual(self.cached(two, PROMPT), LOADED)

    def test_a_load_does_not_wait_for_the_step_that_begins_with_it(self):
        one, two = self.engine("one"), self.engine("two")
        self.cached(one, PROMPT)
        begun: list[int] = []
        waited_for: list[int] = []
        execute, load = Worker.execute_model, Pages.load

        def execute_model(worker, step):
            begun.append(len(FORWARDS))
            if any(order for order in getattr(step.kv_connector_metadata, "loads", [])):
                waited_for.append(begun[-1])
            return execute(worker, step)

        def compute(worker, *args):
            FORWARDS.append(1)
            return real_compute(worker, *args)

        def loads(own, lookup, order, ready):
            waited_for.append(ready.steps)
            return load(own, lookup, order, ready)

        real_compute = Worker.compute
        with (
            mock.patch.object(Worker, "execute_model", execute_model),
            mock.patch.object(Worker, "compute", compute),
            mock.patch.object(Pages, "load", loads),
        ):
            # Something else to compute in the same steps.
            two.add([7] * 40, tokens=60)
            two.step()
            self.assertEqual(self.cached(two, PROMPT), LOADED)
        at_begin, at_load = waited_for
        self.assertGreater(at_begin, 0)
        self.assertEqual(at_load, at_begin)


class Layout(Fixture):
    def chosen(self, transfer: dict, kernel_tokens: int) -> str:
        """Return the layout of an engine whose kernels take blocks of so many tokens."""

        class Backend(AttentionBackend):
            get_supported_kernel_block_sizes = staticmethod(lambda *_: [kernel_tokens])

        def layouts(worker):
            layer = SimpleNamespace(get_attn_backend=lambda: Backend)
            worker.config.compilation_config.static_forward_context.update(dict.fromkeys(NAMES, layer))
            return ["LBHNC", "BLHNC"]

        with (
            mock.patch("weft_kv.vllm.internals.layout.current_platform", SimpleNamespace(is_cuda=lambda: True)),
            mock.patch.object(Worker, "get_supported_kv_cache_layouts", layouts),
        ):
            return self.start(transfer).worker.config.cache_config.kv_cache_layout

    def test_the_layers_of_a_block_are_side_by_side_unless_a_kernel_splits_it_or_another_connector_may_object(self):
        self.assertEqual(self.chosen(self.node.engine("whole"), BLOCK), "BLHNC")
        self.assertEqual(self.chosen(self.node.engine("split"), BLOCK // 2), "LBHNC")
        several = {"connectors": [self.node.engine("one")]}
        together = {"kv_connector": "MultiConnector", "kv_role": "kv_both", "kv_connector_extra_config": several}
        self.assertEqual(self.chosen(together, BLOCK), "LBHNC")


in_order, copy_now = layers.in_order, torch.Tensor.copy_

if __name__ == "__main__":
    unittest.main(verbosity=2)
