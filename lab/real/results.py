"""The measurements of `make rivals` as a table and as a picture."""

import html
import statistics

from load import Measurement

Results = dict[str, dict[str, Measurement]]
"""By situation, then by cache. The first cache of each situation is none."""

HEAD = (
    "| situation | cache | hit rate | TTFT, median | worst | requests/s within target | CPU-s | ns a loaded byte | equal |\n"
    "|---|---|--:|--:|--:|--:|--:|--:|--:|"
)


def table(results: Results, target: float | None) -> str:
    """Return a table in Markdown. Without a `target` for TTFT, it is half of each situation's median without a cache."""
    lines = [HEAD]
    for situation, by_cache in results.items():
        baseline = next(iter(by_cache.values()))
        within = target or _median(baseline) / 2
        label = f"{situation} (target {within:.2f} s)"
        for cache, run in by_cache.items():
            pairs = zip(run.responses, baseline.responses, strict=True)
            cells = [
                label,
                cache,
                f"{100 * run.cached_tokens / max(run.prompt_tokens, 1):.0f} %",
                f"{_median(run):.2f} s" if run.ttfts else "failed",
                f"{max(run.ttfts):.2f} s" if run.ttfts else "",
                f"{sum(ttft <= within for ttft in run.ttfts) / run.seconds:.2f}",
                "" if run.cpu_seconds is None else f"{run.cpu_seconds:.2f}",
                f"{1e9 * run.cpu_seconds / run.loaded_bytes:.1f}" if run.cpu_seconds and run.loaded_bytes else "",
                f"{sum(text is not None and text == expected for text, expected in pairs)} of {len(run.responses)}",
            ]
            lines.append(f"| {' | '.join(cells)} |")
            label = ""
    return "\n".join(lines)


def picture(results: Results, title: str) -> str:
    """Return an SVG with a panel for each situation, two in a row, and in each a bar for each cache's median TTFT."""
    scale = 210 / max(0.001, *(_median(run) for by_cache in results.values() for run in by_cache.values()))
    panel = 44 + 24 * max(map(len, results.values()))
    height = 52 + panel * -(-len(results) // 2)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 860 {height}" font-family="Helvetica, Arial, sans-serif">',
        f'<rect width="860" height="{height}" fill="#FFFFFF"/>',
        f'<text x="24" y="32" font-size="17">{html.escape(title)}</text>',
    ]
    for number, (situation, by_cache) in enumerate(results.items()):
        left = 24 + 420 * (number % 2)
        top = 68 + panel * (number // 2)
        parts.append(f'<text x="{left}" y="{top}" font-size="14" font-weight="bold">{situation}</text>')
        for row, (cache, run) in enumerate(by_cache.items()):
            y = top + 12 + 24 * row
            width = _median(run) * scale
            colour = "#0B6E99" if cache == "weft" else "#9AA5B1"
            value = f"{_median(run):.2f} s" if run.ttfts else "failed"
            parts += [
                f'<text x="{left + 122}" y="{y + 14}" font-size="13" text-anchor="end">{cache}</text>',
                f'<rect x="{left + 130}" y="{y}" width="{width:.1f}" height="18" fill="{colour}"/>',
                f'<text x="{left + 136 + width:.1f}" y="{y + 14}" font-size="13">{value}</text>',
            ]
    return "\n".join([*parts, "</svg>\n"])


def _median(run: Measurement) -> float:
    return statistics.median(run.ttfts) if run.ttfts else 0.0
