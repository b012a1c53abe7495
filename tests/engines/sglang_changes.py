"""Changes to weft and SGLang that tests make in an engine's process, before it starts."""

# ruff: noqa: PLC0415, SLF001

import abc
import ctypes
import os
import sys
from pathlib import Path


def set_environment(**values: str) -> None:
    os.environ.update(values)


def use_connector(folder: Path) -> None:
    for name in [name for name in sys.modules if name.startswith("weft_kv")]:
        del sys.modules[name]
    sys.path.insert(0, str(folder))


def spoil_pages(told: Path) -> None:
    """Corrupts the high byte of the first value of each loaded page, in the pool that the file `told` names."""
    from weft_kv.sglang import WeftStorage

    move = WeftStorage._move

    def moved(self, way, name, keys, indices):
        done = move(self, way, name, keys, indices)
        if way.__name__ == "load" and name == told.read_text() and any(done):
            pointers, _ = self._pools[name].get_page_buffer_meta(indices)
            # Keys and values of each layer alternate.
            for values in pointers[1 :: len(pointers) // len(keys)]:
                ctypes.memset(values + 1, 0x7F, 1)
        return done

    WeftStorage._move = moved


def ignore_identity() -> None:
    """All engines with one contract share their pages."""
    from weft_kv.sglang import configuration, loaded

    configuration.settings_of = lambda _runners: {}
    configuration.former_settings_of = lambda _runners: {}
    loaded.of_models = lambda _models: "any"


def record_settings(file: Path) -> None:
    from weft_kv.sglang import configuration

    describe = configuration.settings_of

    def described(runners):
        file.write_text(repr(describe(runners)))
        return describe(runners)

    configuration.settings_of = described


def offload_a_weight() -> None:
    """The model has a parameter without data, as SGLang's offloader leaves them."""
    import torch
    from sglang.srt.managers.scheduler import Scheduler

    load = Scheduler.init_model_worker

    def loaded(self):
        load(self)
        self.tp_worker.model_runner.model.offloaded = torch.nn.Parameter(torch.empty(4, device="meta"))

    Scheduler.init_model_worker = loaded


def train_in_place(told: Path) -> None:
    """A trainer writes into the weights, as by RDMA, before the first flush at which the file `told` exists."""
    from sglang.srt.managers.scheduler import Scheduler

    flush = Scheduler.flush_cache

    def flushed(self, *args, **kwargs):
        if told.exists():
            told.unlink()
            next(self.tp_worker.model_runner.model.parameters()).data.neg_()
        return flush(self, *args, **kwargs)

    Scheduler.flush_cache = flushed


def damage(factor: float) -> None:
    """As a faulty device or kernel: the result of the first layer's MLP is off by this factor."""
    from sglang.srt.managers.scheduler import Scheduler

    load = Scheduler.init_model_worker

    def loaded(self):
        load(self)
        self.tp_worker.model_runner.model.model.layers[0].mlp.register_forward_hook(lambda _, __, result: result * factor)

    Scheduler.init_model_worker = loaded


def hide_module(name: str) -> None:
    sys.modules[name] = None


def add_an_argument(method: str) -> None:
    """SGLang calls a method of its storage with an argument that weft does not know."""
    from weft_kv.sglang import WeftStorage

    original = getattr(WeftStorage, method)
    setattr(WeftStorage, method, lambda *args, **kwargs: original(*args, **kwargs, novelty=1))


def add_an_abstract_method() -> None:
    from sglang.srt.mem_cache.hicache_storage import HiCacheStorage

    HiCacheStorage.novelty = abc.abstractmethod(lambda _self: None)
    abc.update_abstractmethods(HiCacheStorage)


def rename_the_scheduler() -> None:
    from sglang.srt.managers.scheduler import Scheduler

    Scheduler.__name__ = "Planner"


def derive_the_pool() -> None:
    """The pool has a class that neither weft nor SGLang's linker knows."""
    from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool

    create = MHATokenToKVPool.__init__

    def created(self, *args, **kwargs):
        create(self, *args, **kwargs)
        self.__class__ = type("NovelPool", (MHATokenToKVPool,), {})

    MHATokenToKVPool.__init__ = created


def fail_in_last_rank(method: str, told: Path) -> None:
    """A method of the linker's copies raises in the last rank while the file `told` exists."""
    from torch import distributed
    from weft_kv.sglang.linker.rank import Rank

    original = getattr(Rank, method)

    def failing(*args, **kwargs):
        if told.exists() and distributed.get_rank() == distributed.get_world_size() - 1:
            raise RuntimeError("the device has failed")
        return original(*args, **kwargs)

    setattr(Rank, method, failing)


def lose_tails() -> None:
    """The linker loads zeros for windows and states."""
    from weft_kv.sglang.linker.rank import Rank

    load = Rank.load

    def loaded(self, scope, pool, names, pages):
        if pool == "kv":
            return load(self, scope, pool, names, pages)
        for buffer in self.pools[pool].buffers:
            buffer.rows[pages] = 0
        return True

    Rank.load = loaded
