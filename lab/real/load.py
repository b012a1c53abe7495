"""Sends prompts with `vllm bench serve`, in this process: to import it takes longer than a short run."""

import asyncio
import contextlib
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from vllm.benchmarks import serve
from vllm.utils.argparse_utils import FlexibleArgumentParser

from engine import Engine
from process import cpu_seconds
from testbed import Testbed

RESPONSE_TOKENS = 8
REQUEST_SECONDS = 60
"""A run is given up after this time for each of its requests: they hang."""


@dataclass(frozen=True)
class Measurement:
    """What a run took. A failed request has no TTFT and no response."""

    seconds: float
    ttfts: list[float]
    responses: list[str | None]
    prompt_tokens: int
    cached_tokens: int
    loaded_bytes: int
    cpu_seconds: float | None
    """Of the cache's processes, if it has any."""


def measure(
    testbed: Testbed,
    engine: Engine,
    prompts: list[str],
    pids: Callable[[], list[int]],
    *,
    concurrency: int = 1,
    extra_body: Mapping[str, object] | None = None,
) -> Measurement:
    """Send the prompts in their order, `concurrency` at a time."""
    file = testbed.state / "prompts.jsonl"
    file.write_text("".join(json.dumps({"prompt": prompt}) + "\n" for prompt in prompts))
    words = [f"--base-url={engine.url}", f"--model={testbed.folder}", f"--served-model-name={testbed.model}"]
    words += ["--dataset-name=custom", f"--dataset-path={file}", f"--num-prompts={len(prompts)}", "--disable-shuffle"]
    words += ["--skip-chat-template", f"--custom-output-len={RESPONSE_TOKENS}", "--ignore-eos", "--temperature=0"]
    words += [f"--max-concurrency={concurrency}", f"--extra-body={json.dumps(extra_body or {})}", "--save-detailed"]
    parser = FlexibleArgumentParser()
    serve.add_cli_args(parser)
    args = parser.parse_args(words)

    tokens_before = engine.prompt_tokens()
    cpu_before = cpu_seconds(pids())
    limit = REQUEST_SECONDS * len(prompts)
    with (engine.log.parent / "load.log").open("a") as log, contextlib.redirect_stdout(log):
        try:
            result = asyncio.run(asyncio.wait_for(serve.main_async(args), limit))
        except TimeoutError:
            return Measurement(limit, [], [None] * len(prompts), 0, 0, 0, None)
    cpu = cpu_seconds(pids()) - cpu_before
    tokens = engine.prompt_tokens() - tokens_before
    return Measurement(
        seconds=result["duration"],
        ttfts=[ttft for ttft, error in zip(result["ttfts"], result["errors"], strict=True) if not error],
        responses=[None if error else text for text, error in zip(result["generated_texts"], result["errors"], strict=True)],
        prompt_tokens=tokens.total(),
        cached_tokens=tokens["local_cache_hit"] + tokens["external_kv_transfer"],
        loaded_bytes=tokens["external_kv_transfer"] * testbed.token_bytes,
        cpu_seconds=cpu if pids() else None,
    )
