"""Compares the records of an engine without weft, and of its twin with weft."""

from collections import Counter
from collections.abc import Iterator

from player import Record, Response
from scenario import Scenario

ALLOWANCES = {"peak_pages": (2, 8), "computed_tokens": (1.25, 512), "preemptions": (2, 8), "adapter_reads": (1.25, 2)}
"""What one calm round may cost with weft: a factor of the cost without it, and so much more. A request that runs a step later
meets others in its batch, which may cost more or less."""

SUM_FACTOR = 1.05
"""The factor for the sum of the calm rounds of many seeds, in which that evens out."""


def calm_costs(scenario: Scenario, record: Record) -> Counter[str]:
    return sum((costs for each, costs in zip(scenario.rounds, record.costs, strict=True) if each.is_calm), Counter())


def excesses(alone: Counter[str], with_weft: Counter[str]) -> list[str]:
    """Compare the sums of `calm_costs`."""
    return [cost for cost, (_, more) in ALLOWANCES.items() if with_weft[cost] > SUM_FACTOR * alone[cost] + more]


def differences(scenario: Scenario, alone: Record, with_weft: Record) -> Iterator[str]:
    for (call, expected), (_, got) in zip(alone.calls, with_weft.calls, strict=True):
        if got != expected:
            yield f"{call}: {got}, expected {expected}"
    for key, expected in alone.responses.items():
        if not _agree(expected, with_weft.responses[key]):
            yield f"response {key}: {with_weft.responses[key].tokens}, expected {expected.tokens}"
    for number, (each, expected, got) in enumerate(zip(scenario.rounds, alone.costs, with_weft.costs, strict=True)):
        if got["wrong_pages"] or expected["wrong_pages"]:
            yield f"wrong_pages in round {number}: {got['wrong_pages']}, and {expected['wrong_pages']} without weft"
        for cost, (factor, more) in ALLOWANCES.items() if each.is_calm else ():
            # Where prefills have to take turns, hits let more requests run at once, as hits on the device do.
            batches = max(1, got["peak_batch"] / max(1, expected["peak_batch"])) if cost == "peak_pages" else 1
            if got[cost] > factor * batches * expected[cost] + more:
                yield f"{cost} in round {number}: {got[cost]}, and {expected[cost]} without weft"
        # Blocks are larger than pages, so each request may ask for one that the device has in part.
        if each.is_calm and not got["missed_tokens"] and got["node_tokens"] > got["requests"] * 64:
            yield f"node_tokens in round {number}: {got['node_tokens']}, although the device had all prompts"


def _agree(expected: Response, got: Response) -> bool:
    """Two responses may part where an update of the weights came a token earlier for one of them."""
    for at, (one, other) in enumerate(zip(expected.tokens, got.tokens, strict=False)):
        if one != other:
            return expected.weights[at] != got.weights[at] or at in expected.ties
    return len(expected.tokens) == len(got.tokens) or expected.is_aborted or got.is_aborted
