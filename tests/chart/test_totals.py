"""The dashboards' totals are the engines', however many of their requests pass a router."""

import json

import pytest
import yaml
from conftest import CHART
from test_alerts import needs_promtool, promtool, series


def counts(role, loaded, computed, saved, **labels):
    """Series that grow by so much each second."""
    parts = [("tokens", {"source": "memory"}, loaded), ("tokens", {"source": "computed"}, computed)]
    parts += [("gpu_seconds", {"kind": "saved"}, saved), ("gpu_seconds", {"kind": "load"}, 0)]
    return [series(f"weft_{role}_prefill_{unit}_total", f"0+{60 * rate}x20", **part, **labels) for unit, part, rate in parts]


NODES = counts("node", 800, 200, 8)
# Routers count half of the loads as saved: routing alone would have had the rest.
CASES = {
    "nodes alone": (NODES, 800, 8),
    "a router alone": (counts("router", 100, 900, 1, application="chat"), 100, 1),
    "one routed request": ([*NODES, *counts("router", 0, 1, 0, application="chat")], 800, 8),
    "half are routed": ([*NODES, *counts("router", 400, 100, 2, application="chat")], 800, 6),
    "all are routed": ([*NODES, *counts("router", 800, 200, 4, application="chat")], 800, 4),
}


@pytest.mark.parametrize("case", CASES)
@needs_promtool
def test_hits_and_savings(case, tmp_path):
    given, hits, saved = CASES[case]
    panels = json.loads((CHART / "files/dashboards/overview.json").read_text())["panels"]
    queries = {panel["title"]: panel["targets"][0]["expr"] for panel in panels}
    queries = {title: query.replace("$namespace", ".*").replace("$__rate_interval", "5m") for title, query in queries.items()}
    checks = [
        {"expr": f"round({queries[title]})", "eval_time": "10m", "exp_samples": [{"labels": "{}", "value": value}]}
        for title, value in (("Prompt tokens served from caches", hits), ("GPU time saved", saved))
    ]
    file = tmp_path / "test.yaml"
    file.write_text(yaml.safe_dump({"tests": [{"interval": "1m", "input_series": given, "promql_expr_test": checks}]}))
    promtool("test", "rules", str(file))
