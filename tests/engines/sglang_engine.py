"""A real SGLang, as the process that sglang_process.py starts sees it.

This needs `ninja` on the path and a C++ compiler, since SGLang compiles its hash function.
"""

import gc
import json
import multiprocessing
import os
import time
from pathlib import Path

# All models are imported here, once for all forked engines.
import sglang.srt.models.registry  # noqa: F401
from safetensors.torch import load_file
from sglang.srt.entrypoints import engine as entrypoint
from sglang.srt.managers import io_struct, tokenizer_manager
from weft_kv import sglang_flags

import cpu_hicache  # noqa: F401 - makes the cache run on a CPU
from sglang_process import PAGE

ON_CPU = {
    "device": "cpu",
    "attention_backend": "torch_native",
    "sampling_backend": "pytorch",
    "disable_overlap_schedule": True,
    "mem_fraction_static": 0.2,
    "max_total_tokens": 4096,
    "skip_server_warmup": True,
    "log_level": "info",
    "page_size": PAGE,
    "enable_cache_report": True,
    "sleep_on_idle": True,
}
HIERARCHICAL = {
    "enable_hierarchical_cache": True,
    "hicache_ratio": 2.0,
    "hicache_io_backend": "direct",
    "hicache_mem_layout": "layer_first",
    "hicache_write_policy": "write_through",
    "hicache_storage_prefetch_policy": "wait_complete",
}


def backend(weft: dict) -> dict:
    """Settings of SGLang that name weft as its storage."""
    extra = {
        "backend_name": "weft",
        "module_path": "weft_kv.sglang",
        "class_name": "WeftStorage",
        "interface_v1": 1,
        "prefetch_threshold": PAGE,
        "weft": weft,
    }
    return {"hicache_storage_backend": "dynamic", "hicache_storage_backend_extra_config": json.dumps(extra)}


class Engine(entrypoint.Engine):
    """SGLang, with the calls that tests make. `weft`: its settings; `None` for no hierarchical cache, empty for no storage."""

    def __init__(self, model: Path, weft: dict | None = None, *, is_linked: bool = False, **settings) -> None:
        # By default, each rank would need its own NUMA node.
        cores = ",".join(map(str, sorted(os.sched_getaffinity(0))))
        ranks = settings.get("tp_size", 1) * settings.get("dp_size", 1) * settings.get("pp_size", 1)
        os.environ["SGLANG_CPU_OMP_THREADS_BIND"] = "|".join([cores] * ranks)
        # SGLang would spawn its processes, each of which would import it for half a minute.
        multiprocessing.set_start_method("fork", force=True)
        multiprocessing.set_start_method = lambda *_args, **_kwargs: None
        cache = ({} if weft is None else HIERARCHICAL) | (backend(weft) if weft else {})
        if is_linked and weft:
            cache = sglang_flags.for_host_tier({"page_size": PAGE} | settings, weft)
        super().__init__(model_path=str(model), **ON_CPU | cache | settings)

    def call(self, function, *args, **kwargs):
        return function(self, *args, **kwargs)

    def complete(self, prompt: str | list[int], tokens: int = 12, **request) -> dict:
        request["text" if isinstance(prompt, str) else "input_ids"] = prompt
        greedy = {"temperature": 0, "max_new_tokens": tokens, "ignore_eos": True}
        answers = self.tokenizer_manager.generate_request(io_struct.GenerateReqInput(sampling_params=greedy, **request), None)
        answer = self.loop.run_until_complete(anext(answers))
        meta = answer["meta_info"]
        return {
            "tokens": answer["output_ids"],
            "prompt_tokens": meta["prompt_tokens"],
            "cached": meta["cached_tokens"],
            "rank": meta.get("dp_rank"),
        } | ({"logprobs": [one[0] for one in meta["output_token_logprobs"]]} if request.get("return_logprob") else {})

    def complete_all(self, prompts: list[list[int]], tokens: int) -> list[tuple[int, list[int]]]:
        """Sends all at once. Returns the cached tokens and the response of each."""
        greedy = {"temperature": 0, "max_new_tokens": tokens, "ignore_eos": True}
        answers = self.generate(input_ids=prompts, sampling_params=greedy)
        return [(one["meta_info"]["cached_tokens"], one["output_ids"]) for one in answers]

    def forget(self) -> None:
        """Empties SGLang's own cache, which succeeds once all pages are stored."""
        while not self.flush_cache().success:
            time.sleep(0.05)

    def end_schedulers(self) -> None:
        """As a server does after SIGTERM."""
        self.tokenizer_manager._dispatch_to_scheduler(io_struct.ShutdownReq())  # noqa: SLF001
        tokenizer_manager.wait_for_schedulers_to_exit()

    def clear(self) -> None:
        assert self.loop.run_until_complete(self.tokenizer_manager.clear_hicache_storage()).success

    def attach_weft(self, weft: dict) -> None:
        while not self.loop.run_until_complete(self.tokenizer_manager.attach_hicache_storage(*backend(weft).values())).success:
            time.sleep(0.05)

    def detach_weft(self) -> None:
        assert self.loop.run_until_complete(self.tokenizer_manager.detach_hicache_storage()).success

    def update_from_disk(self, model: Path, *, flush: bool = True) -> None:
        request = io_struct.UpdateWeightFromDiskReqInput(model_path=str(model), flush_cache=flush)
        result = self.loop.run_until_complete(self.tokenizer_manager.update_weights_from_disk(request, None))
        assert result[0], result

    def update_from_tensors(self, model: Path) -> None:
        self.begin_weight_update()
        result = self.update_weights_from_tensor(list(load_file(model / "model.safetensors").items()))
        assert result[0], result
        self.end_weight_update()


gc.freeze()
