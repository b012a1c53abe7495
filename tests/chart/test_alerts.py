"""Tests the alerts: promtool accepts them, each fires if and only if it should, and each has a runbook."""

import shutil
import subprocess

import pytest
import yaml

from conftest import CHART, ROOT, Objects, template

RULES = yaml.safe_load((CHART / "files/alerts.yaml").read_text())
ALERTS = {rule["alert"]: rule for group in RULES["groups"] for rule in group["rules"]}
needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool: apt-get install prometheus")


def series(name, values, **labels):
    inner = ",".join(f'{k}="{v}"' for k, v in {"namespace": "weft", **labels}.items())
    return {"series": f"{name}{{{inner}}}", "values": values}


def hist(name, fast, slow, edges, **labels):
    """A histogram with the number of values below the first edge, and below the second."""
    return [series(name + "_bucket", fast, le=edges[0], **labels), series(name + "_bucket", slow, le=edges[1], **labels), series(name + "_bucket", slow, le="+Inf", **labels)]


TERM = series("weft_metadata_term", "1x2000", pod="m-1")
OTHER_TERM = series("weft_metadata_term", "1x2000", pod="m-1", namespace="other")


def voters(total, up, idle=0):
    """Series of `up` scraped members out of `total`. The last `idle` of them run, but apply no entries."""
    return [
        found for i in range(up)
        for found in (series("weft_metadata_voters", f"{total}x200", pod=f"m-{i}"),
                      series("weft_metadata_applied_index", "9x200" if i >= up - idle else "9+600x200", pod=f"m-{i}"))
    ]


def prefills(hits, computed, role="router"):
    return [series(f"weft_{role}_prefill_tokens_total", values, source=source) for source, values in (("device", hits), ("computed", computed))]


POD = {"pod": "p"}
# Cases by alert, or by "alert, case": series that fire it, series that must not, when to evaluate, and the alert's
# labels besides severity and namespace (None: it has no namespace either).
CASES = {
    "WeftNoLeader": ([series("weft_metadata_leader", "0x200", pod="m-1"), series("weft_metadata_leader", "0x200", pod="m-2")],
                  [series("weft_metadata_leader", "0x200", pod="m-1"), series("weft_metadata_leader", "1x200", pod="m-2")], "5m", {}),
    "WeftQuorumAtRisk": (voters(3, 2), voters(3, 3), "5m", {}),
    "WeftQuorumAtRisk, of an even number": (voters(4, 3), voters(5, 4), "5m", {}),
    "WeftQuorumAtRisk, and not once it is lost": (voters(5, 3), voters(5, 2), "5m", {}),
    "WeftQuorumAtRisk, by one that is up and takes no part": (voters(3, 3, idle=1), voters(5, 5, idle=1), "10m", {}),
    "WeftMemberMissing": (voters(5, 4), voters(5, 5), "15m", {}),
    "WeftMemberMissing, though it is up": (voters(5, 5, idle=1), voters(1, 1), "15m", {}),
    "WeftMetricsAbsent": ([], [TERM], "10m", None),
    "WeftMetricsAbsent, of one cluster of two": ([series("weft_metadata_term", "1x10 _x60", pod="m-1"), OTHER_TERM],
                                                 [series("weft_metadata_term", "1x60", pod="m-1"), OTHER_TERM], "30m", {}),
    "WeftLeaderFlapping": ([series("weft_metadata_leader", "0 1 " * 30, pod="m-1"), series("weft_metadata_leader", "1 0 " * 30, pod="m-2")],
                        # The quorum is lost: each election attempt starts a new term, and no member leads.
                        [series("weft_metadata_leader", "1x30 0x30", pod="m-1"), series("weft_metadata_term", "1x30 2+1x30", pod="m-1")], "40m", {}),
    "WeftLogSyncSlow": (hist("weft_metadata_log_sync_seconds", "0x100", "0+600x100", ("0.4096", "0.8192"), **POD),
                     hist("weft_metadata_log_sync_seconds", "0+600x100", "0+600x100", ("0.4096", "0.8192"), **POD), "30m", POD),
    "WeftAppliedLag": ([series("weft_metadata_last_log_index", "5000x60", **POD), series("weft_metadata_applied_index", "100x60", **POD)],
                    [series("weft_metadata_last_log_index", "5000x60", **POD), series("weft_metadata_applied_index", "4990x60", **POD)], "20m", POD),
    "WeftReportsOverloaded": ([series("weft_metadata_reports_overloaded_total", "0+10x60", **POD)], [series("weft_metadata_reports_overloaded_total", "7x60", **POD)], "30m", {}),
    "WeftDirectoryFull": ([series("weft_metadata_index_blocks", "5990x60", **POD), series("weft_metadata_index_blocks_max", "6000x60", **POD)],
                       [series("weft_metadata_index_blocks", "5900x60", **POD), series("weft_metadata_index_blocks_max", "6000x60", **POD)], "20m", {}),
    "WeftAllNodesDown": ([series("weft_node_attached_engines", "0x60", pod="n-1"), series("weft_node_memory_bytes", "1x60", pod="n-1", use="left"), TERM],
                      [series("weft_node_attached_engines", "0x60", pod="n-1"), series("weft_node_attached_engines", "2x60", pod="n-2"), series("weft_node_memory_bytes", "1x60", pod="n-1", use="left"), TERM], "20m", {}),
    "WeftAllNodesDown, of one cluster of two":
        ([series("weft_node_memory_bytes", "1x10 _x60", pod="n-1", use="left"), series("weft_node_memory_bytes", "1x60", pod="n-1", use="left", namespace="other"), TERM],
         [series("weft_node_attached_engines", "0x60", pod="n-1"), series("weft_node_memory_bytes", "1x60", pod="n-1", use="left"),
          series("weft_node_resp_connections", "2x60", pod="n-1"), TERM], "30m", {}),
    "WeftNodeExpired, and is still down":
        ([series("weft_metadata_expired_nodes_total", "0x10 1x90", **POD), series("weft_node_attached_engines", "1x100", pod="n-1"), series("weft_node_attached_engines", "1x10 _x90", pod="n-2")],
         [series("weft_metadata_expired_nodes_total", "0x10 1x90", **POD), series("weft_node_attached_engines", "1x100", pod="n-1"), series("weft_node_attached_engines", "1x10 _x10 1x80", pod="n-2")], "80m", {}),
    "WeftNodeExpired": ([series("weft_metadata_expired_nodes_total", "0x10 1x60", **POD)], [series("weft_metadata_expired_nodes_total", "3x60", **POD)], "12m", {}),
    "WeftChecksumFailures":
        ([series("weft_node_checksum_failures_total", "0x10 1x60", source="host", **POD)],
         [series("weft_node_checksum_failures_total", "1x60", source="host", **POD), series("weft_node_checksum_failures_total", "0x10 1x60", source="disk", **POD)], "15m", {"source": "host", **POD}),
    "WeftVerificationFailed": ([series("weft_node_mismatched_engines", "0x10 1x10", **POD)], [series("weft_node_mismatched_engines", "1x10 0x10", **POD)], "11m", POD),
    "WeftBehindClears": (*([series("weft_node_behind_clears_timestamp_seconds", at, **POD)] for at in ("0x60 3600x20", "60x80")), "70m", POD),
    "WeftNonFiniteKv": (*([series("weft_node_non_finite_blocks_total", blocks, **POD)] for blocks in ("0x10 1x60", "1x60")), "15m", POD),
    "WeftReplicasApart": (*([series("weft_node_engine_cache_id", "7x90", model="m", pod="a"), series("weft_node_engine_cache_id", "8x90", model="other", pod="a"),
                             series("weft_node_engine_cache_id", other, model="m", pod="b")] for other in ("9x90", "9x40 7x50")), "70m", {"model": "m"}),
    "WeftConnectorOff": ([series("weft_node_off_engines", "0x10 1x10", **POD)], [series("weft_node_off_engines", "1x10 0x10", **POD)], "11m", POD),
    "WeftPodsUnattached": (*([series("weft_router_unattached_pods", pods, **POD)] for pods in ("0x10 2x40", "2x20 0x30")), "45m", {}),
    "WeftStoresRefused": ([series("weft_node_refused_blocks_total", "0+5x100", **POD)], [series("weft_node_refused_blocks_total", "5x100", **POD)], "40m", POD),
    "WeftNotAdmitting": ([series("weft_node_loaded_blocks_total", "0+600x100", source="none", **POD), series("weft_node_stored_blocks_total", "9x100", **POD)],
                      [series("weft_node_loaded_blocks_total", "0+600x100", source="none", **POD), series("weft_node_stored_blocks_total", "0+1x100", **POD)], "60m", {}),
    "WeftPhantomHits": ([series("weft_node_fetch_failures_total", "0+60x100", reason="gone", **POD), series("weft_node_fetch_duration_seconds_count", "0+600x100", **POD)],
                     [series("weft_node_fetch_failures_total", "0+1x100", reason="gone", **POD), series("weft_node_fetch_duration_seconds_count", "0+1x100", **POD)], "60m", {}),
    "WeftPeerErrors": ([series("weft_node_fetch_failures_total", "0+300x100", reason="peer", **POD), series("weft_node_fetch_duration_seconds_count", "0+600x100", **POD)],
                    [series("weft_node_fetch_failures_total", "0+300x100", reason="lookup", **POD), series("weft_node_fetch_duration_seconds_count", "0+600x100", **POD)], "60m", POD),
    "WeftPeerErrors, of one that is seldom asked":
        ([series("weft_node_fetch_failures_total", "0+2x100", reason="peer", **POD), series("weft_node_fetch_duration_seconds_count", "0+2x100", **POD)],
         [series("weft_node_fetch_failures_total", "0x50 1x50", reason="peer", **POD), series("weft_node_fetch_duration_seconds_count", "0x50 1x50", **POD)], "60m", POD),
    "WeftFetchSlow": (hist("weft_node_fetch_duration_seconds", "0x100", "0+600x100", ("1", "2"), **POD),
                   hist("weft_node_fetch_duration_seconds", "0+600x100", "0+600x100", ("1", "2"), **POD), "60m", POD),
    "WeftRailDown": ([series("weft_transport_rail_failures_total", "0+1x60", rail="a", **POD)], [series("weft_transport_rail_failures_total", "0x10 4x60", rail="a", **POD)], "25m", POD),
    "WeftRailDown, by a missing device": ([series("weft_transport_rail_problems", "1x60", **POD)], [series("weft_transport_rail_problems", "0x60", **POD)], "25m", POD),
    "WeftIndexDiverged": ([series("weft_node_divergence_blocks", "600x60", tier="host", **POD), series("weft_node_divergence_blocks", "600x60", tier="device", **POD)],
                       [series("weft_node_divergence_blocks", "600x60", tier="host", **POD)], "30m", POD),
    "WeftDiskErrors": ([series("weft_node_disk_errors_total", "0x10 1x60", **POD)], [series("weft_node_disk_errors_total", "1x60", **POD)], "15m", POD),
    "WeftDriveLost": ([series("weft_node_drive_phase", "1x60", drive="/a", phase="aside", **POD)], [series("weft_node_drive_phase", "1x60", drive="/a", phase="open", **POD)], "15m", {"drive": "/a", **POD}),
    "WeftDriveSlow": (*([series("weft_node_drive_slowdown", times, drive="/a", **POD)] for times in ("9x60", "1x60")), "40m", {"drive": "/a", **POD}),
    "WeftWriteBudgetSpent": (*([series("weft_node_disk_write_balance", left, **POD), series("weft_node_disk_write_budget_bytes", "9x90", **POD)]
                               for left in ("0.03x90", "0.5x90")), "70m", POD),
    "WeftTierLimited": ([series("weft_node_limit_reached", "1x60", limit="disk_index", **POD)], [series("weft_node_limit_reached", "1x5 0x60", limit="disk_index", **POD)], "20m", {"limit": "disk_index", **POD}),
    "WeftDiskCorrupt": ([series("weft_node_checksum_failures_total", "0x10 9x60", source="disk", **POD)], [series("weft_node_checksum_failures_total", "0x10 9x60", source="host", **POD)], "60m", POD),
    "WeftObjectUnwritten":
        ([series("weft_node_object_blocks_total", "0+9x60", outcome="unwritten", **POD), series("weft_node_object_blocks_total", "7x60", outcome="stored", **POD)],
         [series("weft_node_object_blocks_total", "0+1x60", outcome="unwritten", **POD), series("weft_node_object_blocks_total", "0+9x60", outcome="stored", **POD)], "40m", POD),
    "WeftObjectPaused": ([series("weft_node_object_paused", "1 1 1 0 1 1 1 0 1 1 1 0 1x60", **POD)], [series("weft_node_object_paused", "1x10 0x60", **POD)], "20m", POD),
    "WeftNoRouters": ([series("weft_router_endpoints", "4x10 _x60", state="healthy", pod="r-1")], [series("weft_router_endpoints", "4x10 _x60", state="healthy", pod="r-1"), series("weft_router_endpoints", "0x60", state="healthy", pod="r-2")], "30m", {}),
    "WeftNoEngines": ([series("weft_router_endpoints", "0x60", state="healthy", pod="r-1")], [series("weft_router_endpoints", "0x60", state="healthy", pod="r-1"), series("weft_router_endpoints", "4x60", state="healthy", pod="r-2")], "10m", {}),
    "WeftNoEngines, and not while all are full": ([series("weft_router_endpoints", "4x60", state="unheard", pod="r-1"), series("weft_router_endpoints", "0x60", state="healthy", pod="r-1")],
                                                  [series("weft_router_endpoints", "4x60", state="full", pod="r-1"), series("weft_router_endpoints", "0x60", state="healthy", pod="r-1")], "10m", {}),
    "WeftEnginesOut": ([series("weft_router_endpoints", "1x60", state="out", **POD)], [series("weft_router_endpoints", "0x60", state="out", **POD), series("weft_router_endpoints", "1x60", state="paused", **POD)], "20m", {}),
    "WeftEnginesOut, since it never said which models it serves": ([series("weft_router_endpoints", "1x60", state="unheard", **POD)], [series("weft_router_endpoints", "1x60", state="full", **POD)], "20m", {}),
    "WeftEnginesOut, though it gets requests": ([series("weft_router_endpoints", "1x60", state="failing", **POD)], [series("weft_router_endpoints", "1x60", state="late", **POD)], "20m", {}),
    "WeftEnginesFewer": ([series("weft_router_endpoints", "4x90 3x60", state="healthy", **POD), series("weft_router_endpoints", "0x150", state="out", **POD)],
                      [series("weft_router_endpoints", "4x90 3x60", state="healthy", **POD), series("weft_router_endpoints", "0x90 1x60", state="out", **POD)], "110m", {}),
    "WeftErrorRatio": ([series("weft_router_requests_total", "0+30x60", outcome="failed", model="m", **POD), series("weft_router_requests_total", "0+60x60", outcome="answered", model="m", **POD),
                     series("weft_router_requests_total", "0+600x60", outcome="answered", model="other", **POD)],
                    [series("weft_router_requests_total", "0+3x60", outcome="failed", model="m", **POD), series("weft_router_requests_total", "0+0x60", outcome="answered", model="m", **POD)], "20m", {"model": "m"}),
    "WeftErrorRatio, of models that are seldom asked for":
        ([series("weft_router_requests_total", "0+4x60", outcome="failed", model=model, **POD) for model in "ab"],
         [series("weft_router_requests_total", "0+4x60", outcome="failed", model="a", **POD)], "20m", {}),
    "WeftRequestsRefused": ([series("weft_router_requests_total", "0+2x60", outcome="refused", **POD), series("weft_router_admission_refused_total", "0x60", reason="rate", **POD),
                          series("weft_router_requests_total", "0+60x60", outcome="answered", **POD)],
                         [series("weft_router_requests_total", "0+2x60", outcome="refused", **POD), series("weft_router_admission_refused_total", "0+2x60", reason="rate", **POD),
                          series("weft_router_requests_total", "0+60x60", outcome="answered", **POD)], "20m", {}),
    "WeftDecisionSlow": ([*hist("weft_router_decision_seconds", "0x60", "0+600x60", ("0.05", "0.1"), **POD), series("weft_router_decision_seconds_count", "0+600x60", **POD)],
                      [*hist("weft_router_decision_seconds", "0x60", "0+1x60", ("0.05", "0.1"), **POD), series("weft_router_decision_seconds_count", "0+1x60", **POD)], "30m", POD),
    "WeftDirectorySparse": ([series("weft_node_listing_stride", "256x60", tier="disk", **POD)], [series("weft_node_listing_stride", "128x60", tier="disk", **POD)], "30m", {}),
    "WeftDirectorySparse, with room for few openings":
        (*([series("weft_node_listing_stride", "128x60", tier="disk", **POD), series("weft_node_blocks", "20000000x60", tier="disk", **POD),
            series("weft_node_listed_openings_max", room, **POD)] for room in ("150000x60", "160000x60")), "30m", {}),
    "WeftIndexFull": ([series("weft_follower_evicted_blocks_total", "0+64x60", **POD)], [series("weft_follower_evicted_blocks_total", "64x60", **POD)], "30m", POD),
    "WeftIndexStale": ([series("weft_follower_log_index", "77x60", **POD), series("weft_metadata_applied_entries_total", "0+600x60", pod="m-1")],
                    [series("weft_follower_log_index", "77x60", **POD), series("weft_metadata_applied_entries_total", "77x60", pod="m-1"),
                     series("weft_metadata_applied_entries_total", "0+600x60", pod="m-1", namespace="other")], "20m", POD),
    "WeftIndexStale, of nodes in a namespace of their own":
        ([series("weft_follower_log_index", "77x60", **POD), series("weft_metadata_applied_entries_total", "0+600x60", pod="m-1", namespace="other")],
         [series("weft_follower_log_index", "77+9x60", **POD), series("weft_metadata_applied_entries_total", "0+600x60", pod="m-1", namespace="other")], "20m", POD),
    "WeftHitRatioLow": (prefills("0+6000x200", "0+594000x200"), prefills("0+0x200", "0+6000x200"), "90m", {}),
    "WeftHitRatioLow, whatever was predicted": (
        [*prefills("0+6000x200", "0+594000x200"), series("weft_router_matched_tokens_total", "0+500000x200")],
        prefills("0+300000x200", "0+300000x200"), "90m", {}),
    "WeftHitRatioLow, by nodes": (
        [*prefills("0+6000x200", "0+594000x200", "node"), *prefills("0+60000x200", "0+6000x200")],
        [*prefills("0+300000x200", "0+300000x200", "node"), *prefills("0+0x200", "0+66000x200")], "90m", {}),
    "WeftHitRatioDrop, by nodes": (
        prefills("0+300000x1440 432000000+60000x240", "0+300000x1700", "node"), prefills("0+300000x1700", "0+300000x1700", "node"), "1640m", {}),
    "WeftHitRatioDrop": (prefills("0+300000x1440 432000000+60000x240", "0+300000x1700"), prefills("0+300000x1700", "0+300000x1700"), "1640m", {}),
    "WeftPeersRefused": ([series("weft_transport_refused_peers_total", "0+1x60", reason="untrusted", **POD)], [series("weft_transport_refused_peers_total", "4x60", reason="untrusted", **POD)], "30m", {"reason": "untrusted", **POD}),
    "WeftRenewalFails": ([series("weft_transport_certificate_renewals_total", "0+60x60", outcome="failed", **POD)],
                      [series("weft_transport_certificate_renewals_total", "0x10 2x60", outcome="failed", **POD)], "17m", {"outcome": "failed", **POD}),
    "WeftCertificateEnds": ([series("weft_transport_certificate_end_timestamp_seconds", "86400x200", **POD)], [series("weft_transport_certificate_end_timestamp_seconds", "8640000x200", **POD)], "90m", POD),
}


def promtool(*args):
    done = subprocess.run(["promtool", *args], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@needs_promtool
def test_promtool_accepts_the_rules():
    promtool("check", "rules", str(CHART / "files/alerts.yaml"))


@pytest.mark.parametrize("case", sorted(set(ALERTS) | set(CASES)))
@needs_promtool
def test_an_alert_fires_if_and_only_if_it_should(case, tmp_path):
    name = case.partition(",")[0]
    # promtool also compares annotations literally, but this test is only about when an alert fires.
    rule = {key: value for key, value in ALERTS[name].items() if key != "annotations"}
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump({"groups": [{"name": "one", "rules": [rule]}]}))
    fires, silent, when, labels = CASES[case]
    namespace = {} if labels is None else {"namespace": "weft"}
    expected = {"severity": rule["labels"]["severity"], **namespace, **(labels or {})}
    tests = [
        {"interval": "1m", "input_series": given,
         "alert_rule_test": [{"eval_time": when, "alertname": name, "exp_alerts": alerts}]}
        for given, alerts in ((fires, [{"exp_labels": expected}]), (silent, []))
    ]
    file = tmp_path / "test.yaml"
    file.write_text(yaml.safe_dump({"rule_files": ["rules.yaml"], "evaluation_interval": "1m", "tests": tests}))
    promtool("test", "rules", str(file))


def test_every_alert_has_a_runbook_and_every_runbook_an_alert():
    books = {file.stem for file in (ROOT / "docs/runbooks").glob("*.md")}
    assert books == set(ALERTS)
    for name, rule in ALERTS.items():
        assert rule["annotations"]["runbook_url"] == f"docs/runbooks/{name}.md"
        assert "$value }}" not in rule["annotations"]["description"], f"{name} must format its value: it could be 1.0714285714285714 nodes"


def test_rendered_rules_match_the_tested_ones_and_link_to_the_configured_runbooks():
    sets = ["--set", "monitoring.rules.enabled=true", "--set", "monitoring.rules.runbooks=https://example.com/books"]
    rendered = Objects(template(*sets))["PrometheusRule/weft"]["spec"]
    text = yaml.safe_dump(rendered).replace("https://example.com/books", "docs/runbooks")
    assert yaml.safe_load(text) == RULES


def test_alerts_have_no_links_without_a_configured_address_of_runbooks():
    rendered = Objects(template("--set", "monitoring.rules.enabled=true"))["PrometheusRule/weft"]["spec"]
    annotations = [rule["annotations"] for group in rendered["groups"] for rule in group["rules"]]
    assert len(annotations) == len(ALERTS) and all(found.keys() == {"summary", "description"} for found in annotations)
