"""A twin that is a whole SGLang, whose frontend is in this process. Its scheduler steps by itself."""

import asyncio
from collections import Counter
from pathlib import Path

from sglang.srt.managers import io_struct

from player import is_tie
from scenario import Request


class SglangTwin:
    """An engine for `player.Player`, with SGLang's nearest equivalent of each call of vLLM."""

    def __init__(self, engine, weights: list[Path]) -> None:
        self.api = self
        self._run, self._manager = engine.loop.run_until_complete, engine.tokenizer_manager
        self._loop = engine.loop
        self._weights = weights
        self._tasks: dict[tuple[str, int], asyncio.Task] = {}
        self._tokens: list = []
        self._costs: Counter[str] = Counter()
        self._is_paused = self._is_asleep = False

    def add(self, request: Request) -> None:
        for index in range(request.n):
            self._tasks[request.name, index] = self._loop.create_task(self._stream(request, index))
        self._run(asyncio.sleep(0.005))

    def step(self):
        if self._is_paused:
            self._await_turn()
        self._run(asyncio.sleep(0.2 if self._is_paused else 0.005))
        for key in [key for key, task in self._tasks.items() if task.done()]:
            self._tasks.pop(key).result()
        tokens, self._tokens = self._tokens, []
        return tokens

    def abort(self, names: list[str]) -> None:
        keys = [key for key in self._tasks if key[0] in names]
        for key in keys:
            self._manager.abort_request(repr(key))
        if keys:
            self._run(asyncio.gather(*map(self._tasks.pop, keys), return_exceptions=True))

    def load_weights(self, weights: int) -> None:
        self._await_turn()
        request = io_struct.UpdateWeightFromDiskReqInput(model_path=str(self._weights[weights]))
        result = self._run(self._manager.update_weights_from_disk(request, None))
        assert result[0], result

    def take_costs(self) -> Counter[str]:
        costs, self._costs = self._costs, Counter()
        return costs

    def reset_prefix_cache(self, *, reset_running_requests: bool = False) -> bool:
        if reset_running_requests and not self._is_paused:
            self.sleep(0, "keep")
            succeeded = self.reset_prefix_cache()
            self.wake_up()
            return succeeded
        self._await_turn()
        return self._run(self._manager.flush_cache()).success

    def sleep(self, level: int, mode: str) -> None:
        if mode == "abort":
            self.abort([name for name, _ in self._tasks])
        self._run(self._manager.pause_generation(io_struct.PauseGenerationReqInput(mode="retract")))
        self._is_paused = True
        if level:
            self._run(self._manager.release_memory_occupation(io_struct.ReleaseMemoryOccupationReqInput(tags=["kv_cache"]), None))
            self._is_asleep = True

    def wake_up(self) -> None:
        if self._is_asleep:
            self._run(self._manager.resume_memory_occupation(io_struct.ResumeMemoryOccupationReqInput(tags=["kv_cache"]), None))
        self._run(self._manager.continue_generation(io_struct.ContinueGenerationReqInput(torch_empty_cache=False)))
        self._is_paused = self._is_asleep = False

    def _await_turn(self) -> None:
        """SGLang counts a finished request as running until the next turn of its loop."""
        self._run(self._manager.get_internal_state())

    async def _stream(self, request: Request, index: int) -> None:
        key, seen = (request.name, index), 0
        greedy = {"temperature": 0, "max_new_tokens": request.max_tokens, "ignore_eos": True}
        usual = {"stream": True, "return_logprob": True, "top_logprobs_num": 2}
        sent = io_struct.GenerateReqInput(rid=repr(key), input_ids=list(request.prompt), sampling_params=greedy, **usual)
        async for output in self._manager.generate_request(sent, None):
            meta = output["meta_info"]
            for token, best in list(zip(output["output_ids"], meta.get("output_top_logprobs", ()), strict=False))[seen:]:
                self._tokens.append((key, token, is_tie([one[0] for one in best])))
                seen += 1
        self._costs["computed_tokens"] += meta["prompt_tokens"] - meta["cached_tokens"]
        self._costs["loaded_tokens"] += (meta.get("cached_tokens_details") or {}).get("storage", 0)
