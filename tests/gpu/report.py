"""The results as a table for the terminal, and as a picture."""

GOAL_LOADING, GOAL_STORING = 10.0, 0.01


def table(found: dict) -> str:
    """Return all results that matter, and whether they reach their goals."""
    first, right = found["first_token"], found["correctness"]
    lines = [f"\n{found['probes']['device']}\n", f"{'copies between GPU and pinned memory':44} {'GB/s':>8} {'of the link':>12}"]
    for bar in found["copies"]["bars"]:
        if bar["ratio"] is None:
            continue
        missed = " below the goal" if bar["held"] is False else ""
        lines.append(f"  {bar['id']:42} {bar['value']:8.2f} {bar['ratio']:12.0%}{missed}")
    bars = {bar["id"]: bar["value"] for bar in found["copies"]["bars"]}
    lines.append(f"pinning a GB takes {bars['pin']:.3f} s, and {bars['pin_gpu_memory']:.2f} MB of the GPU")
    lengths = list(first["milliseconds"])
    lines.append(f"\n{'time to the first token, ms (median)':36}" + "".join(f"{length + ' tokens':>14}" for length in lengths))
    for place in first["milliseconds"][lengths[-1]]:
        values = (first["milliseconds"][length].get(place) for length in lengths)
        lines.append(f"  {place:34}" + "".join(f"{value['median']:14.1f}" if value else " " * 14 for value in values))
    faster, costs = first["loading_is_faster_by"], first["storing_costs"]
    lines += [
        "",
        f"loading {lengths[-1]} tokens is {faster:.1f} times as fast as computing them (goal: {GOAL_LOADING:.0f})",
        f"storing makes computing {costs:.1%} slower (goal: at most {GOAL_STORING:.0%})",
        f"the model computes at {first['compute_share_of_matmul']:.0%} of the speed of a large matrix product",
        f"{right['bytes_compared']} loaded bytes are those that were computed, and answers are the same",
    ]
    return "\n".join(lines)


def picture(first: dict) -> str:
    """Draw a bar for each place of the longest prompt."""
    length, places = list(first["milliseconds"].items())[-1]
    scale = 480 / max(place["median"] for place in places.values())
    height = 64 + 36 * len(places)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 860 {height}" font-family="Helvetica, Arial, sans-serif">',
        f'<rect width="860" height="{height}" fill="#FFFFFF"/>',
        f'<text x="24" y="34" font-size="20">Time to the first token, prompt of {length} tokens</text>',
    ]
    for row, (name, place) in enumerate(places.items()):
        top, width = 54 + 36 * row, place["median"] * scale
        colour = "#9AA5B1" if "computed" in name else "#0B6E99"
        parts += [
            f'<text x="260" y="{top + 16}" font-size="14" text-anchor="end">{name}</text>',
            f'<rect x="272" y="{top}" width="{width:.1f}" height="22" fill="{colour}"/>',
            f'<text x="{280 + width:.1f}" y="{top + 16}" font-size="14">{place["median"]:,.1f} ms</text>',
        ]
    return "\n".join([*parts, "</svg>\n"])
