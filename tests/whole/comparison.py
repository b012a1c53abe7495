"""Compares each response of a week with that of an engine without weft."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from agents import USUAL
from client import HANGS, Response, ask
from engines import QUEUED_MAX
from installation import Installation
from week import Week

ROUNDING = 0.01
"""By so much, a logprob may differ in another batch."""


def faults(installation: Installation, week: Week, responses: list[Response]) -> Iterator[str]:
    expected = {at: {} for at, one in enumerate(responses) if one.tokens or one.is_whole}
    for version in (1, 0):
        installation.reference.load_weights(installation.weights[version])
        due = [at for at in expected if version in week.versions_of(responses[at])]
        with ThreadPoolExecutor(QUEUED_MAX // 2) as pool:
            references = pool.map(lambda at: ask(installation.reference.url, responses[at].request), due)
            for at, one in zip(due, references, strict=True):
                expected[at][version] = one
    for at, got in enumerate(responses):
        if not got.is_whole and (got.error == HANGS or not any(span.touches(got) for span in week.aborts)):
            yield f"request {at} at {got.engine or 'the router'}: {got.error or got.finish_reason}"
        elif at in expected:
            differences = {version: difference(got, one) for version, one in expected[at].items()}
            if all(differences.values()) and not has_changed_weights(installation, got, expected[at]):
                yield f"request {at} at {got.engine}, with {got.cached_tokens} cached tokens, by weights: {differences}"


def has_changed_weights(installation: Installation, got: Response, expected: dict[int, Response]) -> bool:
    """Whether one version has computed the beginning, and the other one the rest.

    A pause of vLLM 0.32 does not wait for preempted requests. They go on after it, with the new weights.
    """
    for old, reference in expected.items() if len(expected) > 1 else ():
        agreeing = max(count for count in range(len(got.tokens)) if not difference(part(got, slice(count)), reference))
        if agreeing:
            installation.reference.load_weights(installation.weights[1 - old])
            rest = part(got, slice(agreeing, None))
            prompt = got.request.get("prompt", got.prompt) + got.tokens[:agreeing]
            request = USUAL | {"prompt": prompt, "logprobs": 2, "max_tokens": len(rest.tokens), "ignore_eos": True}
            if not difference(rest, ask(installation.reference.url, request)):
                print(f"a response of {got.engine} goes on with new weights after {agreeing} tokens", flush=True)
                return True
    return False


def part(response: Response, positions: slice) -> Response:
    return replace(response, tokens=response.tokens[positions], logprobs=response.logprobs[positions], finish_reason=None)


def difference(got: Response, expected: Response) -> str:
    """A response that was cut off has to be a beginning of the whole one."""
    assert expected.is_whole, expected.error
    if len(got.logprobs) != len(got.tokens):
        return f"{len(got.logprobs)} logprobs for {len(got.tokens)} tokens"
    for at, (ours, theirs) in enumerate(zip(got.logprobs, expected.logprobs, strict=False)):
        if any(abs(one - other) > ROUNDING for one, other in zip(ours, theirs, strict=False)):
            return f"logprobs of token {at}: {ours}, expected {theirs}"
        if got.tokens[at] != expected.tokens[at]:
            is_tie = max(theirs) - min(theirs) < 2 * ROUNDING
            return "" if is_tie else f"tokens {got.tokens}, expected {expected.tokens}"
    ours, theirs = (
        (one.text, one.tokens, one.finish_reason, one.usage.get("prompt_tokens"), one.usage.get("completion_tokens"))
        for one in (got, expected)
    )
    return f"{ours}, expected {theirs}" if got.is_whole and ours != theirs else ""
