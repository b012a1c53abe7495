"""Sends a request as a client of OpenAI's API does, and keeps all that comes back."""

import http.client
import json
import time
import urllib.error
import urllib.request
from dataclasses import dataclass, field

PATIENCE = 120
"""Seconds without a byte after which a request hangs."""
HANGS = "it hangs"
ADMIN_KEY = "operator"
"""SGLang refuses an operator's calls unless it has one."""


@dataclass
class Response:
    request: dict
    began: float = field(default_factory=time.monotonic)
    ended: float = 0
    engine: str = ""
    error: str = ""
    prompt: list[int] = field(default_factory=list)
    """The tokens of a chat, if the engine says."""
    text: str = ""
    tokens: list[int] = field(default_factory=list)
    logprobs: list[list[float]] = field(default_factory=list)
    """Of the likeliest tokens at each position. SGLang gives one for two tokens that have the same text."""
    finish_reason: str | None = None
    usage: dict = field(default_factory=dict)

    @property
    def is_whole(self) -> bool:
        return not self.error and self.finish_reason in {"stop", "length"}

    @property
    def cached_tokens(self) -> int:
        return (self.usage.get("prompt_tokens_details") or {}).get("cached_tokens", 0)

    def add(self, part: dict) -> None:
        self.error += str(part.get("error", ""))
        self.usage = part.get("usage") or self.usage
        self.prompt = part.get("prompt_token_ids") or self.prompt
        for choice in part.get("choices", ()):
            self.text += choice.get("text") or choice.get("delta", choice.get("message", {})).get("content") or ""
            self.tokens += choice.get("token_ids") or choice.get("response_token_ids") or ()
            self.finish_reason = choice.get("finish_reason") or self.finish_reason
            logprobs = choice.get("logprobs") or {}
            self.logprobs += [sorted(at.values(), reverse=True) for at in logprobs.get("top_logprobs") or ()]
            self.logprobs += [[one["logprob"] for one in at["top_logprobs"]] for at in logprobs.get("content") or ()]


def post(url: str, body: dict, **headers: str):
    request = urllib.request.Request(url, json.dumps(body).encode(), {"content-type": "application/json"} | headers)
    return urllib.request.urlopen(request, timeout=PATIENCE)


def call(url: str, **body):
    """As the operator. Returns the response if it is JSON."""
    with post(url, body, authorization=f"Bearer {ADMIN_KEY}") as got:
        return json.load(got) if got.headers.get_content_type() == "application/json" else None


def ask(url: str, request: dict) -> Response:
    response = Response(request)
    try:
        with post(f"{url}/v1/{'chat/' * ('messages' in request)}completions", request) as got:
            response.engine = got.headers.get("x-weft-endpoint", "")
            for line in got:
                if (data := line.removeprefix(b"data: ")).startswith(b"{"):
                    response.add(json.loads(data))
    except urllib.error.HTTPError as error:
        response.engine = error.headers.get("x-weft-endpoint", "")
        response.error = f"{error.code} {error.read().decode()}"
    except TimeoutError:
        response.error = HANGS
    except (OSError, http.client.HTTPException) as error:
        response.error = repr(error)
    response.ended = time.monotonic()
    return response
