"""The measurements of `make rivals` as a table and as a picture."""

import html
import statistics
from collections.abc import Sequence
from dataclasses import dataclass

from trial import Measurement

HEAD = (
    "| situation | cache | prompt tokens computed | to the ideal pool | CPU-s a request | mean TTFT | equal responses |\n"
    "|---|---|--:|--:|--:|--:|--:|"
)
IDEAL = "ideal pool"
COLOURS = {"weft": "#0B6E99", IDEAL: "#D5DBE1"}


@dataclass(frozen=True)
class Comparison:
    """The arms of one situation."""

    situation: str
    prompt_tokens: int
    ideal_tokens: int
    by_arm: dict[str, list[Measurement]]

    def percentages(self) -> dict[str, float]:
        """Return how much of the prompts each arm has computed in its median run, and the ideal pool."""
        computed = {arm: statistics.median(run.computed_tokens for run in runs) for arm, runs in self.by_arm.items()}
        computed[IDEAL] = self.ideal_tokens
        return {arm: 100 * tokens / self.prompt_tokens for arm, tokens in computed.items()}


def table(comparisons: Sequence[Comparison]) -> str:
    """Return a table in Markdown. Responses are compared with those of a situation's first arm."""
    lines = [HEAD]
    for comparison in comparisons:
        label, first = comparison.situation, next(iter(comparison.by_arm.values()))[0]
        percentages = comparison.percentages()
        for arm, runs in comparison.by_arm.items():
            equal = [ours == theirs for run in runs for ours, theirs in zip(run.responses, first.responses, strict=True)]
            cells = [
                label,
                arm,
                _spread([100 * run.computed_tokens / comparison.prompt_tokens for run in runs], 1, "%"),
                f"{percentages[arm] / percentages[IDEAL]:.2f}",
                f"{statistics.median(run.cpu_seconds / len(run.responses) for run in runs):.3f}",
                _spread([1000 * statistics.mean(run.ttfts) for run in runs], 0, "ms"),
                f"{sum(equal)} of {len(equal)}",
            ]
            lines.append(f"| {' | '.join(cells)} |")
            label = ""
    return "\n".join(lines)


def _spread(values: Sequence[float], digits: int, unit: str) -> str:
    """Return the median of some runs, with their range."""
    median = f"{statistics.median(values):.{digits}f} {unit}"
    return f"{median} ({min(values):.{digits}f} to {max(values):.{digits}f})" if len(values) > 1 else median


def picture(comparisons: Sequence[Comparison]) -> str:
    """Return an SVG with two panels in a row: one for each of the four situations with the most arms."""
    shown = sorted(comparisons, key=lambda one: (-len(one.by_arm), -max(one.percentages().values())))[:4]
    parts, top = [], 68
    most = max((percent for one in shown for percent in one.percentages().values()), default=100)
    for first in range(0, len(shown), 2):
        pair = shown[first : first + 2]
        for column, comparison in enumerate(pair):
            parts += _panel(comparison, 24 + 420 * column, top, most)
        top += 62 + 22 * max(len(comparison.by_arm) for comparison in pair)
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 860 {top - 16}" font-family="Helvetica, Arial, sans-serif">',
        '<rect width="100%" height="100%" fill="#FFFFFF"/>',
        '<text x="24" y="32" font-size="17">Prompt tokens of coding agents that two vLLM engines compute: less is better</text>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])


def _panel(comparison: Comparison, left: int, top: int, most: float) -> list[str]:
    parts = [f'<text x="{left}" y="{top}" font-size="14" font-weight="bold">{html.escape(comparison.situation)}</text>']
    for row, (arm, percent) in enumerate(comparison.percentages().items()):
        y, width = top + 12 + 22 * row, 190 * percent / most
        parts += [
            f'<text x="{left + 152}" y="{y + 13}" font-size="13" text-anchor="end">{html.escape(arm)}</text>',
            f'<rect x="{left + 160}" y="{y}" width="{width:.1f}" height="17" fill="{COLOURS.get(arm, "#9AA5B1")}"/>',
            f'<text x="{left + 166 + width:.1f}" y="{y + 13}" font-size="13">{percent:.1f} %</text>',
        ]
    return parts
