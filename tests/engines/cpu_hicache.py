"""SGLang's hierarchical cache on a CPU: importing this module lets the real cache run without pinned memory and CUDA streams.

For tests. SGLang starts its schedulers as processes that import the launching script again, so that script has to import this
module.
"""

import time

import torch
from sglang.srt.layers.attention.torch_native_backend import TorchNativeAttnBackend
from sglang.srt.mem_cache.pool_host import base, common, mha


class Event:
    """An event of a stream that runs everything synchronously."""

    def __init__(self, *_args, **_kwargs):
        self._at = 0.0

    def record(self, _stream=None):
        self._at = time.perf_counter()

    def query(self):
        return True

    def synchronize(self):
        pass

    def wait(self, _stream=None):
        pass

    def elapsed_time(self, other):
        return (other._at - self._at) * 1e3  # noqa: SLF001


class Stream:
    """A stream that runs everything synchronously."""

    def __init__(self, *_args, **_kwargs):
        pass

    def wait_event(self, _event):
        pass

    def wait_stream(self, _other):
        pass

    def record_event(self, event=None):
        event = event or Event()
        event.record()
        return event

    def synchronize(self):
        pass

    def query(self):
        return True

    def __enter__(self):
        return self

    def __exit__(self, *_args):
        return False


def copy(src_layers, dst_layers, src_indices, dst_indices, page_size):  # noqa: ARG001
    """Copies between "device" and host."""
    for source, target in zip(src_layers, dst_layers, strict=True):
        target[dst_indices] = source[src_indices]


def copy_to_pages(src_ptrs, dst_ptrs, src_indices, dst_indices, page_size):
    """Copies the keys and then the values of all layers to a host pool with the layout `page_first_direct`."""
    for number, source in enumerate(src_ptrs):
        part, layer = divmod(number, len(src_ptrs) // len(dst_ptrs))
        dst_ptrs[part][dst_indices // page_size, layer, dst_indices % page_size] = source[src_indices]


def copy_from_pages(src_ptrs, dst_ptrs, src_indices, dst_indices, layer_id, page_size):
    """Copies one layer back."""
    for source, target in zip(src_ptrs, dst_ptrs, strict=True):
        target[dst_indices] = source[src_indices // page_size, layer_id, src_indices % page_size]


def with_windows(attend):
    """Makes attention read the separate pool of layers with a sliding window. SGLang's backend for CPUs reads the pool of the
    other layers."""

    def found(self, query, output, keys, values, places, requests, *args, sliding_window_size=None, **kwargs):
        if self.use_sliding_window_kv_pool and sliding_window_size is not None:
            places = self.token_to_kv_pool.translate_loc_from_full_to_swa(places[requests])
            requests = torch.arange(len(requests))
        return attend(
            self, query, output, keys, values, places, requests, *args, sliding_window_size=sliding_window_size, **kwargs
        )

    return found


ONLY = Stream()
torch.cpu.Event, torch.cpu.Stream = Event, Stream
torch.cpu.current_stream = lambda _device=None: ONLY
torch.cpu.stream = lambda _stream=None: ONLY
for module in (base, common, mha):
    for name in ("_cuda_host_register", "_cuda_host_unregister"):
        if hasattr(module, name):
            setattr(module, name, lambda *_args, **_kwargs: None)
mha.transfer_kv_direct = copy
mha.transfer_kv_all_layer_direct_lf_pf = copy_to_pages
mha.transfer_kv_per_layer_direct_pf_lf = copy_from_pages
for name in ("_run_sdpa_forward_extend", "_run_sdpa_forward_decode"):
    setattr(TorchNativeAttnBackend, name, with_windows(getattr(TorchNativeAttnBackend, name)))
