"""Replays requests in their order, several at a time. Each waits for the response to its session's last one."""

import json
import sys
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

from tqdm import tqdm

from deployment import Router
from engine import Engine
from engine_sglang import SglangEngine
from traffic import Request, Turn

REQUEST_SECONDS = 600
"""A request that takes longer hangs."""


@dataclass(frozen=True)
class Response:
    """What a request got."""

    tokens: list[int]
    ttft_seconds: float


def complete(server: Engine | SglangEngine | Router, turn: Turn, extra: Mapping[str, object]) -> Response:
    """Send one request. Ends the script if it fails."""
    body = {"prompt": turn.prompt, "max_tokens": turn.output_tokens, "temperature": 0, "ignore_eos": True, **extra}
    data = json.dumps(body | {"stream": True, "return_token_ids": True}).encode()
    request = urllib.request.Request(f"{server.url}/v1/completions", data, {"content-type": "application/json"})
    began, ttft, tokens = time.monotonic(), 0.0, []
    try:
        with urllib.request.urlopen(request, timeout=REQUEST_SECONDS) as stream:
            for line in stream:
                if line.startswith(b"data: {"):
                    ttft = ttft or time.monotonic() - began
                    tokens += json.loads(line.removeprefix(b"data: "))["choices"][0]["token_ids"]
    except (OSError, KeyError) as error:
        sys.exit(f"a request to {server.name} has failed ({error!r}): see {server.log}")
    return Response(tokens, ttft)


def replay(requests: Sequence[Request], concurrency: int, send: Callable[[Request], Response]) -> list[Response]:
    """Return the responses, in the order of the requests."""

    def after(before: Future[Response] | None, request: Request) -> Response:
        if before is not None:
            before.result()
        return send(request)

    last: dict[int, Future[Response]] = {}
    futures = []
    pool = ThreadPoolExecutor(concurrency)
    try:
        for request in requests:
            last[request.session] = pool.submit(after, last.get(request.session), request)
            futures.append(last[request.session])
        return [future.result() for future in tqdm(futures, unit=" requests", leave=False, disable=None)]
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
