"""A twin that is a whole vLLM with a tiny model, in this process."""

import random
from collections import Counter
from pathlib import Path

import torch
from PIL import Image
from vllm import LLM, SamplingParams
from vllm.lora.request import LoRARequest
from vllm.sampling_params import RequestOutputKind

from meter import Meter
from player import is_tie
from scenario import Request

IMAGE_TOKEN = 3


class WholeTwin:
    """An engine for `player.Player`."""

    def __init__(self, llm: LLM, adapters: list[Path]) -> None:
        self.api = llm
        self._adapters = adapters
        self._meter = Meter(llm.llm_engine.engine_core.engine_core.scheduler)
        self._embeddings = next(one for name, one in self._runner.get_model().named_parameters() if "embed_tokens" in name).data
        self._first_weights = self._embeddings.clone()
        if adapters:
            manager = self._runner.lora_manager
            read = manager._load_adapter  # noqa: SLF001
            manager._load_adapter = lambda lora: self._meter.costs.update(["adapter_reads"]) or read(lora)  # noqa: SLF001

    @property
    def _runner(self):
        return self.api.llm_engine.model_executor.driver_worker.model_runner

    def add(self, request: Request) -> None:
        prompt = {"prompt_token_ids": [IMAGE_TOKEN] * bool(request.image) + list(request.prompt)}
        if request.image:
            prompt["multi_modal_data"] = {
                "image": Image.frombytes("RGB", (64, 64), random.Random(request.image).randbytes(3 << 12))
            }
        # vLLM refuses several greedy responses.
        greedy = {"temperature": 0} if request.n == 1 else {"n": request.n, "top_k": 1}
        usual = {"ignore_eos": True, "detokenize": False, "logprobs": 2, "output_kind": RequestOutputKind.DELTA}
        # On a CPU, vLLM 0.32 computes a request without an adapter wrongly if others in its batch have one.
        number = request.adapter + bool(self._adapters)
        lora = LoRARequest(f"a{number}", number, str(self._adapters[number % len(self._adapters)])) if number else None
        params = SamplingParams(max_tokens=request.max_tokens, **greedy, **usual)
        self.api.llm_engine.add_request(request.name, prompt, params, lora_request=lora)

    def step(self):
        for output in self.api.llm_engine.step():
            for response in output.outputs:
                for token, best in zip(response.token_ids, response.logprobs or (), strict=True):
                    yield (output.request_id, response.index), token, is_tie([one.logprob for one in best.values()])

    def abort(self, names: list[str]) -> None:
        self.api.llm_engine.abort_request(names)

    def load_weights(self, weights: int) -> None:
        """As a trainer in the engine's process does, without a call that weft could see."""
        with torch.inference_mode():
            self._embeddings.copy_(self._first_weights.roll(weights, 0))

    def unload_adapters(self) -> None:
        for number in self.api.llm_engine.list_loras():
            self.api.llm_engine.remove_lora(number)

    def take_costs(self) -> Counter[str]:
        return self._meter.take()
