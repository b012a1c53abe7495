#!/usr/bin/env python3
"""Writes the Grafana dashboards of the chart: charts/weft/files/dashboards/*.json.

A panel is a title, a unit and its queries; its position and the rest of the JSON are computed here. Queries select by
`$namespace` (regular expression; all by default), and rates use `$__rate_interval`. `make chart` runs each against a real
Prometheus that scrapes real processes.

    tests/chart/dashboards.py [--check]
"""

import argparse
import dataclasses
import json
import pathlib
import sys
from collections.abc import Callable

FOLDER = pathlib.Path(__file__).resolve().parents[2] / "charts/weft/files/dashboards"
WIDTH = 24
HEIGHT = 8
# Labels that identify one process. The PodMonitor sets `instance` to the pod's name; elsewhere it is an address.
PROCESS = "namespace, instance"


@dataclasses.dataclass
class Panel:
    title: str
    # A unit of Grafana, or `count:` and any other unit.
    unit: str
    # Queries by their legends.
    queries: dict[str, str]
    about: str = ""
    kind: str = "timeseries"
    width: int = 8
    stacked: bool = False
    # Texts and colours that a stat or a timeline shows in place of values.
    words: dict[int, tuple[str, str]] = dataclasses.field(default_factory=dict)
    # Colours of a stat for 0 and for higher values, by series. Other numbers are neither good nor bad.
    colours: dict[str, tuple[str, str]] = dataclasses.field(default_factory=dict)
    # Reason for which the panel may have no data although nothing is wrong.
    may_be_empty: str = ""


def rate(metric: str, by: str = "", **labels: str) -> str:
    grouping = f" by ({by})" if by else ""
    return f"sum{grouping} (rate({metric}{selector(labels)}[$__rate_interval]))"


def gauge(metric: str, how: str = "sum", by: str = "", **labels: str) -> str:
    grouping = f" by ({by})" if by else ""
    return f"{how}{grouping} ({metric}{selector(labels)})"


def quantile(share: float, metric: str, by: str = "", **labels: str) -> str:
    grouping = f"{by}, le" if by else "le"
    return f"histogram_quantile({share}, sum by ({grouping}) (rate({metric}_bucket{selector(labels)}[$__rate_interval])))"


def by_engine(query: Callable[..., str], *args: str | float) -> str:
    """Groups by pod, or by address where there is no pod: we do not configure how engines are scraped, so `instance` is an address."""
    return f'{query(*args, "namespace, pod", pod=".+")} or {query(*args, "namespace, instance", pod="")}'


def by_followed(query: Callable[..., str], what: str, *args: str) -> str:
    """Groups by engine. Its KV events are followed by its node, or else by routers."""
    return " or ".join(query(f"weft_{role}_kv_events_{what}", *args, "endpoint") for role in ("node", "router"))


def selector(labels: dict[str, str]) -> str:
    inner = ['namespace=~"$namespace"'] + [f'{name}=~"{value}"' for name, value in labels.items()]
    return "{" + ", ".join(inner) + "}"


def quantiles(metric: str) -> dict[str, str]:
    return {f"p{round(share * 100)}": quantile(share, metric) for share in (0.5, 0.9, 0.99)}


def shares(metric: str, by: str, **labels: str) -> str:
    return f"{rate(metric, by, **labels)} / ignoring ({by}) group_left () {rate(metric, **labels)}"


def in_span(metric: str, by: str = "", **labels: str) -> str:
    """The sum over the dashboard's time span."""
    return rate(metric, by, **labels).replace("rate(", "increase(").replace("$__rate_interval", "$__range")


def by_nodes_or_routers(query: Callable[[str], str], **labels: str) -> str:
    """Nodes count all prompts of their engines. Routers count more if there are engines without nodes, or for one application."""
    nodes, routers = (rate(metric, **labels) for metric in (NODES_PREFILL, PREFILL))
    return f"(({query(NODES_PREFILL)}) unless on () {routers} > {nodes}) or (({query(PREFILL)}) unless on () {nodes} >= {routers})"


def sources(**labels: str) -> str:
    return by_nodes_or_routers(lambda metric: shares(metric, "source", **labels), **labels)


def hits(by: str) -> str:
    return by_nodes_or_routers(lambda metric: f"{rate(metric, by, source=HITS, **CHOSEN)} / {rate(metric, by, **CHOSEN)}", **CHOSEN)


def saved(query: Callable[..., str], **labels: str) -> str:
    """GPU time that loads have saved, less their own. Routers know that better, so nodes only add the loads that routers lack."""
    nodes, routers = (
        " - ".join(query(f"weft_{role}_prefill_gpu_seconds_total", kind=kind, **labels) for kind in ("saved", "load"))
        for role in ("node", "router")
    )
    loaded, routed = (query(metric, source=LOADS, **labels) for metric in (NODES_PREFILL, PREFILL))
    unrouted = f"({nodes}) * clamp_min(1 - ({routed} or vector(0)) / ({loaded} > 0), 0)"
    return f"({routers} or vector(0)) + ({unrouted} or vector(0))"


def curve(tier: str) -> dict[str, str]:
    return {"{{model}}: {{size}}": f'sort({gauge("weft_router_curve_hit_ratio", "avg", "model, size", tier=tier, model="$model")})'}


PREFILL = "weft_router_prefill_tokens_total"
NODES_PREFILL = "weft_node_prefill_tokens_total"
COMPUTED = "weft_router_computed_tokens_total"
LOADS = "memory|drive|peer|bucket"
HITS = f"device|{LOADS}|cache"
# The labels that a reader of the report chooses. Series of nodes have no application, so they only match if all are chosen.
CHOSEN = {name: f"${name}" for name in ("model", "tenant", "application")}
NO_CURVE = "a router makes it each 5 minutes, from the samples of nodes"
NO_DISK = "no node has a disk tier"
NO_BUCKET = "no node has an object tier"
ALL_PASS = "no request had to wait"
NO_EVENTS = "no engine's KV events are followed"
NO_REDIS = "no node has a Redis port"
BOARDS = {
    "overview": ("weft / Overview", [
        Panel("Where prompt tokens came from", "percentunit", {"{{source}}": sources()}, "As engines have counted them. Only memory, drive, peer and bucket are weft's.", stacked=True, width=12),
        Panel("Time to first token", "s", {
            f"p{round(share * 100)} {{{{hit}}}}": quantile(share, "weft_router_ttft_seconds", "hit") for share in (0.5, 0.99)
        }, "Of streamed answers, by how much of the prompt was expected to be cached. Counted from the end of the request.", width=12),
        Panel("Prompt tokens served from caches", "count:tokens/s", {"hits": by_nodes_or_routers(lambda metric: rate(metric, source=HITS))}, kind="stat", width=6),
        Panel("Requests", "reqps", {"{{outcome}}": rate("weft_router_requests_total", "outcome")}, width=6),
        Panel("Engines", "short", {"{{state}}": gauge("weft_router_endpoints", "max", "state")}, "Full, late: others are preferred. Failing: it fails, and no other serves its model. Unheard: it has not listed its models yet. Out: it fails, and gets no requests. Paused: by an operator.", kind="stat", width=6,
              colours={"healthy": ("red", "green"), "failing": ("text", "red"), "out": ("text", "red"), "paused": ("text", "yellow")}),
        Panel("Leader", "short", {"{{namespace}}": gauge("weft_metadata_leader", "sum", "namespace")}, "One, except for about a second during an election.", kind="stat", width=6,
              words={0: ("none", "red"), 1: ("one", "green")}),
        Panel("Blocks held", "bytes", {"{{tier}}": gauge("weft_node_bytes", "sum", "tier")}, stacked=True, width=12),
        Panel("Distinct blocks in the directory", "short", {"distinct": gauge("weft_metadata_index_blocks", "max")}, width=12),
        Panel("GPU time saved", "count:GPUs", {"GPUs": saved(rate)}, "Seconds of prefill saved per second, beyond the engines' own hits and less the time of loads.", width=12),
        Panel("Versions", "short", {"{{version}}": gauge("weft_build_info", "count", "version")}, "Processes by version. More than one version: an upgrade is in progress.", width=12),
    ]),
    "report": ("weft / Report", [
        Panel("What weft saved", "short", {
            "GPU-hours": f"({saved(in_span, **CHOSEN)}) / 3600", "money": f"({saved(in_span, **CHOSEN)}) / 3600 * $price",
        }, "Beyond the engines' own hits, and less the time of loads. 0 or less: nothing.", kind="stat", width=6),
        Panel("Where prompt tokens came from", "percentunit", {"{{source}}": sources(**CHOSEN)}, "As engines have counted them.", stacked=True, width=9),
        Panel("Why the rest was computed", "percentunit", {"{{reason}}": shares(COMPUTED, "reason", **CHOSEN)}, "Of the requests that have passed a router. client: it has changed its own prefix.", stacked=True, width=9),
        Panel("What would have saved most in the last hour", "count:tokens", {
            "{{action}}: {{fix}}": f'sort_desc({gauge("weft_router_action_gain_tokens", "max", "action, fix")})',
        }, "For all requests. 0: the gain cannot be predicted.", kind="bargauge", width=12, may_be_empty="nothing would help"),
        Panel("Clients that change their own prefix", "count:tokens", {
            "{{application}}: {{change}}": f'sort_desc(topk(10, {in_span(COMPUTED, "application, change", reason="client", **CHOSEN)}))',
        }, "`weft report` says at which message.", kind="bargauge", width=12, may_be_empty="none does"),
        *(
            Panel(f"Hits of the last hour, by {tier} a host", "percentunit", curve(tier), kind="bargauge", width=12, may_be_empty=NO_CURVE)
            for tier in ("memory", "drives")
        ),
        *(Panel(f"Hits, by {by}", "percentunit", {"{{" + by + "}}": hits(by)}) for by in ("model", "tenant")),
        Panel("Hits, by application", "percentunit", {
            "{{application}}": f'{rate(PREFILL, "application", source=HITS, **CHOSEN)} / {rate(PREFILL, "application", **CHOSEN)}',
        }, "Of the requests that have passed a router."),
    ]),
    "router": ("weft / Router", [
        Panel("Requests", "reqps", {"{{outcome}}": rate("weft_router_requests_total", "outcome")}, stacked=True),
        Panel("Requests in flight", "short", {"{{instance}}": gauge("weft_router_in_flight_requests", "sum", PROCESS)}),
        Panel("Retries", "reqps", {"retries": rate("weft_router_retries_total")}),
        Panel("Failed answers, by engine", "reqps", {"{{endpoint}}": rate("weft_router_endpoint_answers_total", "endpoint", status="5xx|none")}, "Status 5xx, or no answer. What another engine then answered counts here, too."),
        Panel("Prompts computed by one engine for another", "reqps", {"{{outcome}}": rate("weft_router_handed_over_total", "outcome")}, "missing: not all of it was stored in time, and the other computed the rest."),
        Panel("Other routers known", "short", {"{{instance}}": gauge("weft_router_other_routers", "max", PROCESS)}, "Routers that do not know of each other may send requests to the same engines at the same time."),
        Panel("Requests waiting for admission", "short", {"{{instance}}": gauge("weft_router_admission_waiting_requests", "sum", PROCESS)}, "Until an engine has room."),
        Panel("Admission wait", "s", quantiles("weft_router_admission_wait_seconds"), "Of the requests that had to wait.", may_be_empty=ALL_PASS),
        Panel("Requests refused at admission", "reqps", {"{{reason}}": rate("weft_router_admission_refused_total", "reason")}, "By the limit that they exceeded."),
        Panel("Routing decision", "s", quantiles("weft_router_decision_seconds"), "Time to render, tokenize and hash a prompt, look it up and pick an engine."),
        Panel("Time to first token", "s", quantiles("weft_router_ttft_seconds")),
        Panel("Time to the last token", "s", quantiles("weft_router_answer_seconds"), "From the end of the request to the last byte of its answer."),
        Panel("Requests, by model", "reqps", {"{{model}} {{outcome}}": rate("weft_router_requests_total", "model, outcome")}),
        Panel("Requests in flight, by model", "short", {"{{model}}": gauge("weft_router_in_flight_requests", "sum", "model")}, "Including those in the admission queue."),
        Panel("Output tokens, by model", "count:tokens/s", {"{{model}}": rate("weft_router_output_tokens_total", "model")}),
        Panel("Time to first token, by model", "s", {"{{model}}": quantile(0.9, "weft_router_ttft_seconds", "model")}, "p90.", width=12),
        Panel("Time per output token, by model", "s", {"{{model}}": quantile(0.9, "weft_router_tpot_seconds", "model")}, "p90 of answers: the mean of each, after its first token.", width=12),
        Panel("Time to first token: predicted less actual", "s", quantiles("weft_router_ttft_error_seconds"), "Far from 0: requests go to the wrong engines.", width=6),
        Panel("Cached tokens: expected less actual", "count:tokens", quantiles("weft_router_hit_error_tokens"), "Tokens per request.", may_be_empty="no engine reports cached tokens", width=6),
        Panel("Prompts that engines tokenize differently", "count:prompts/s", {"prompts": rate("weft_router_token_mismatches_total")}, "Over 0: the router's tokenizer or chat template differs from the engine's.", width=6),
        Panel("Endpoints", "short", {"{{state}}": gauge("weft_router_endpoints", "max", "state")}, "Full, late: others are preferred. Failing: it fails, and no other serves its model. Unheard: it has not listed its models yet. Out: it fails, and gets no requests. Paused: by an operator.", width=6),
        Panel("Requests, by tenant", "reqps", {"{{tenant}}": rate("weft_router_tenant_requests_total", "tenant")}, "By name within keys.counted_tenants; all others are counted together.", width=6),
        Panel("Prompt tokens, by tenant", "count:tokens/s", {"{{tenant}}": rate("weft_router_tenant_prompt_tokens_total", "tenant")}, width=6),
        Panel("Cached prompt tokens, by tenant", "count:tokens/s", {"{{tenant}}": rate("weft_router_tenant_loaded_tokens_total", "tenant")}, "Not computed, as reported by the engines.", width=6),
        Panel("GPU time saved, by tenant", "count:GPUs", {
            "{{tenant}}": " - ".join(rate("weft_router_prefill_gpu_seconds_total", "tenant", kind=kind) for kind in ("saved", "load")),
        }, "Beyond the engines' own hits, and less the time of loads.", width=6),
        Panel("Prompt tokens", "count:tokens/s", {"prompt": rate("weft_router_prompt_tokens_total"), "expected on {{source}}": rate("weft_router_matched_tokens_total", "source")}, width=12),
        Panel("Memory of the prefix index", "bytes", {"{{instance}}": gauge("weft_follower_index_bytes", "sum", PROCESS)}, width=6),
        Panel("Blocks dropped from the prefix index", "count:blocks/s", {"{{instance}}": rate("weft_follower_evicted_blocks_total", PROCESS)}, "Over 0: index_bytes is too small.", width=6),
        Panel("Age of the prefix index", "s", {"{{instance}}": gauge("weft_router_index_age_seconds", "max", PROCESS)}, "Over a second: no metadata member answers."),
        Panel("Replication lag", "short", {
            "{{instance}}": f'scalar({gauge("weft_metadata_applied_index", "max")}) - {gauge("weft_follower_log_index", "max", PROCESS)}',
        }, "Entries of the log. Scrapes are not simultaneous, so a few hundred are normal."),
        Panel("Snapshots applied", "short", {"{{instance}}": gauge("weft_follower_snapshots_total", "sum", PROCESS)}),
        Panel("Changes applied", "count:changes/s", {"{{instance}}": rate("weft_follower_block_changes_total", PROCESS)}, width=12),
        Panel("Connections to metadata that ended", "count:watches/s", {"{{reason}}": rate("weft_follower_watch_ends_total", "reason")}, "Of routers and nodes. Each is followed by another.", width=12),
        Panel("KV events followed", "short", {"{{endpoint}}": by_followed(gauge, "connected", "max")}, "0: the blocks in this engine's device memory are unknown.", may_be_empty=NO_EVENTS),
        Panel("Age of KV events", "s", {"{{endpoint}}": by_followed(gauge, "lag_seconds", "max")}, "When they were applied, by the clocks of both.", may_be_empty=NO_EVENTS),
        Panel("Batches of KV events lost", "count:batches/s", {"{{endpoint}}": by_followed(rate, "lost_batches_total")}, "After each loss, the engine's blocks are unknown.", may_be_empty=NO_EVENTS),
    ]),
    "nodes": ("weft / Nodes", [
        Panel("Blocks loaded by engines", "count:blocks/s", {"{{source}}": rate("weft_node_loaded_blocks_total", "source")}, "By where they were found. none: the engine computes them.", stacked=True, width=12),
        Panel("Host memory used", "percentunit", {
            "{{instance}}": f'{gauge("weft_node_bytes", "sum", PROCESS, tier="host")} / {gauge("weft_node_memory_bytes", "sum", PROCESS)}',
        }, "A full cache is normal.", width=12),
        Panel("Stored", "Bps", {"{{instance}}": rate("weft_node_stored_bytes_total", PROCESS)}),
        Panel("Loaded", "Bps", {"{{source}}": rate("weft_node_loaded_bytes_total", "source", source="host|disk|peer|object")}, "By where it was found.", stacked=True),
        Panel("Slots", "short", {"{{state}}": gauge("weft_node_host_slots", "sum", "state")}),
        Panel("Stores refused: no free slot", "count:blocks/s", {"{{instance}}": rate("weft_node_refused_blocks_total", PROCESS)}),
        Panel("Blocks evicted", "count:blocks/s", {
            "{{instance}}": rate("weft_node_evicted_blocks_total", PROCESS), "of tenants: {{reason}}": rate("weft_node_evicted_tenant_blocks_total", "reason"),
            "never requested": rate("weft_node_evicted_unused_blocks_total"),
        }, "To make room. Also, over all nodes, blocks of tenants that were over their quota, and those that were never requested."),
        Panel("Blocks that a device or a peer has", "count:blocks/s", {
            "dropped from memory": rate("weft_node_dropped_copies_total"), "recalled": rate("weft_node_recalled_blocks_total"),
            "not written back": rate("weft_node_missed_write_backs_total"),
        }, "They make room first. Only those that are not written back are lost."),
        Panel("Block lifetime", "s", {
            "in host memory, p50": quantile(0.5, "weft_node_block_lifetime_seconds"),
            "on disk": f'{gauge("weft_node_blocks", tier="disk")} / ({rate("weft_node_disk_blocks_total", outcome="evicted")} > 0)',
        }, "Until they are evicted. On disk: blocks held, over those evicted each second.", may_be_empty="nothing had to make room"),
        Panel("Time until a block is requested again", "s", quantiles("weft_node_block_reuse_interval_seconds"), "In host memory. If p90 is close to the block lifetime, many blocks are requested shortly after their eviction: more memory would turn these into hits.", may_be_empty="no block was asked for again"),
        Panel("Blocks not in host memory", "count:blocks/s", {"{{decision}}": rate("weft_node_decisions_total", "decision")}, "By what was expected to be fastest: fetching them from a peer, reading them from disk or the object tier, or computing them again."),
        Panel("Engines attached", "short", {"{{instance}}": gauge("weft_node_attached_engines", "sum", PROCESS)}),
        Panel("Reports", "count:reports/s", {"{{outcome}}": rate("weft_node_reports_total", "outcome")}),
        Panel("Reports queued", "short", {"{{instance}}": gauge("weft_node_waiting_reports", "max", PROCESS)}),
        Panel("Blocks that the directory lists wrongly", "short", {"{{tier}} {{instance}}": gauge("weft_node_divergence_blocks", "sum", f"tier, {PROCESS}")}, "At the last comparison, which is every minute."),
        Panel("Blocks corrected in the directory", "count:blocks/s", {"{{tier}}": rate("weft_node_repaired_blocks_total", "tier")}),
        Panel("Resyncs", "count:resyncs/s", {"{{reason}}": rate("weft_node_resyncs_total", "reason")}),
        Panel("State of the disk tier", "short", {"{{phase}}": gauge("weft_node_disk_phase", "sum", "phase"), "{{io}}": gauge("weft_node_disk_io_info", "sum", "io")}, "Nodes, by state of their disk tier and by kind of I/O. Hangs: the device does not answer. Aside: it failed, and is not used until the next start. page_cache: blocks take memory twice.", kind="stat",
              colours={"hangs": ("text", "red"), "aside": ("text", "red"), "page_cache": ("text", "yellow")}, may_be_empty=NO_DISK),
        Panel("Disk tier", "Bps", {"{{outcome}}": rate("weft_node_disk_bytes_total", "outcome")}, "By kind: accepted, written, rewritten, read.", may_be_empty=NO_DISK),
        Panel("Disk tier used", "percentunit", {
            "{{instance}}": f'{gauge("weft_node_bytes", "sum", PROCESS, tier="disk")} / {gauge("weft_node_disk_capacity_bytes", "sum", PROCESS)}',
        }, "When it is full, blocks that were never read are evicted first.", may_be_empty=NO_DISK),
        Panel("Blocks offered to the disk tier", "count:blocks/s", {"{{outcome}}": rate("weft_node_demotions_total", "outcome")}),
        Panel("Blocks read from the disk tier", "count:blocks/s", {"{{outcome}}": rate("weft_node_promotions_total", "outcome")}),
        Panel("Blocks of the disk tier", "count:blocks/s", {"{{outcome}}": rate("weft_node_disk_blocks_total", "outcome")}, "corrupt: did not match their checksums, and were not served. locked: written with another key.", may_be_empty=NO_DISK),
        Panel("Written to the device in total", "bytes", {"{{instance}}": gauge("weft_node_disk_wear_bytes", "max", PROCESS)}, "Compare this with the endurance in the device's data sheet.", may_be_empty=NO_DISK),
        Panel("Budget of writes left", "percentunit", {"{{instance}}": gauge("weft_node_disk_write_balance", "max", PROCESS)}, "Of one day. Below a half, blocks are selected.", may_be_empty=NO_DISK),
        Panel("Slow drives", "short", {"{{instance}}": gauge("weft_node_drive_slowdown", "max", PROCESS)}, "How many times as long the slowest drive takes as the others; 1 if none is slow.", may_be_empty=NO_DISK),
        Panel("Device errors", "count:calls/s", {"{{instance}}": rate("weft_node_disk_errors_total", PROCESS)}, may_be_empty=NO_DISK),
        Panel("Failed segments", "short", {"{{instance}}": gauge("weft_node_disk_failed_segments", "max", PROCESS)}, "Not used again.", may_be_empty=NO_DISK),
        Panel("Object tier", "Bps", {"{{outcome}}": rate("weft_node_object_bytes_total", "outcome")}, may_be_empty=NO_BUCKET),
        Panel("Blocks of the object tier", "count:blocks/s", {"{{outcome}}": rate("weft_node_object_blocks_total", "outcome")}, "Written and read, by outcome.", may_be_empty=NO_BUCKET),
        Panel("Object tier used", "percentunit", {
            "all nodes": f'{gauge("weft_node_object_held_bytes", "max")} / {gauge("weft_node_object_capacity_bytes", "max")}',
        }, "At 100 % the oldest blocks are evicted.", may_be_empty=NO_BUCKET),
        Panel("Object tier paused", "short", {"{{instance}}": gauge("weft_node_object_paused", "max", PROCESS)}, "1: the bucket cannot be reached, or failed.", may_be_empty=NO_BUCKET),
        Panel("Blocks, by tenant", "bytes", {"{{tenant}}": gauge("weft_node_tenant_bytes", "sum", "tenant")}, "By name for tenants with a quota; all others are counted together.", stacked=True),
        Panel("Requested tokens found, by model", "percentunit", {
            "{{model}}": f'1 - {rate("weft_node_loaded_tokens_total", "model", source="none")} / {rate("weft_node_loaded_tokens_total", "model")}',
        }, "Of the tokens that engines did not have in their own memory.", may_be_empty="no engine asked"),
        Panel("Time to load, store, read and write", "s", {
            f"{{{{tier}}}} {{{{operation}}}} p{round(share * 100)}": quantile(share, "weft_node_operation_seconds", "tier, operation") for share in (0.5, 0.99)
        }, "load, store: for an engine. read: the missing blocks of a load. write: a batch of blocks.", may_be_empty="no engine loaded or stored"),
        Panel("Blocks that could not be stored, read or written", "count:blocks/s", {"{{tier}} {{operation}}": rate("weft_node_operation_failures_total", "tier, operation")}, "Engines compute them when they need them."),
        Panel("Reports: from change to acknowledgement", "s", quantiles("weft_node_report_duration_seconds"), "Until then, other nodes and routers do not know of a block.", may_be_empty="nothing changed"),
        Panel("Nodes that drain", "short", {"{{instance}}": gauge("weft_node_draining", "max", PROCESS)}),
        Panel("Redis port: keys requested", "count:keys/s", {"{{outcome}}": rate("weft_node_resp_keys_total", "outcome")}, may_be_empty=NO_REDIS),
        Panel("Redis port: values", "Bps", {"set": rate("weft_node_resp_set_bytes_total"), "got": rate("weft_node_resp_got_bytes_total")}, may_be_empty=NO_REDIS),
        Panel("Redis port: refused", "count:/s", {"{{reason}}": rate("weft_node_resp_refused_total", "reason")}, "space, length: raise resp.memory or resp.part. connections: too many clients.", may_be_empty=NO_REDIS),
    ]),
    "transfers": ("weft / Transfers", [
        Panel("Fetched from peers", "Bps", {"{{instance}}": rate("weft_node_fetched_bytes_total", PROCESS)}, width=12),
        Panel("Served to peers", "Bps", {"{{instance}}": rate("weft_node_served_bytes_total", PROCESS)}, width=12),
        Panel("Fetch duration", "s", quantiles("weft_node_fetch_duration_seconds"), may_be_empty="no node has fetched from a peer yet"),
        Panel("Incomplete fetches", "count:fetches/s", {"{{reason}}": rate("weft_node_fetch_failures_total", "reason")}),
        Panel("Checksum failures", "short", {"{{source}} {{instance}}": gauge("weft_node_checksum_failures_total", "sum", f"source, {PROCESS}")}, "Damaged blocks, by where they were. Any at all means faulty memory, a faulty device or network."),
        Panel("Network traffic", "Bps", {"{{profile}} {{direction}}": rate("weft_transport_bytes_total", "profile, direction")}),
        Panel("Packets lost", "pps", {"{{profile}}": rate("weft_transport_lost_packets_total", "profile")}),
        Panel("Connections", "short", {"{{profile}} {{direction}}": gauge("weft_transport_connections", "sum", "profile, direction")}),
        Panel("Peers refused", "count:peers/s", {"{{reason}}": rate("weft_transport_refused_peers_total", "reason")}),
        Panel("Connection attempts", "count:attempts/s", {"{{outcome}}": rate("weft_transport_dials_total", "outcome")}),
        Panel("Requests to peers", "reqps", {"{{outcome}}": rate("weft_transport_requests_total", "outcome")}, "Between all processes. connect: the peer could not be reached. deadline: it did not answer in time."),
        Panel("Blocks handed over", "count:blocks/s", {"{{outcome}}": rate("weft_node_handed_over_blocks_total", "outcome")}, "By draining nodes. refused: the peer has no free memory, or they arrived too late."),
        Panel("Certificates expire in", "s", {"{{instance}}": f'{gauge("weft_transport_certificate_end_timestamp_seconds", "min", PROCESS)} - time()'}),
    ]),
    # Metrics of the engines, if they are scraped.
    "engines": ("weft / Engines", [
        Panel("Prefix cache hits on the device", "count:tokens/s", {"looked for": rate("vllm:prefix_cache_queries_total"), "found": rate("vllm:prefix_cache_hits_total")}, "vLLM's own prefix cache.", width=12),
        Panel("Prompt tokens loaded by weft", "count:tokens/s", {"requested": rate("vllm:external_prefix_cache_queries_total"), "loaded": rate("vllm:external_prefix_cache_hits_total")}, "Tokens that were not on the device. Loaded: what weft saved vLLM from computing.", width=12),
        Panel("Requests", "short", {"running": gauge("vllm:num_requests_running"), "waiting": gauge("vllm:num_requests_waiting")}, width=12),
        Panel("KV cache in use", "percentunit", {"{{pod}}{{instance}}": by_engine(gauge, "vllm:kv_cache_usage_perc", "max")}, width=12),
        Panel("Time to first token", "s", quantiles("vllm:time_to_first_token_seconds"), "Measured by the engine.", width=12),
        Panel("Time to first token, by engine", "s", {"{{pod}}{{instance}}": by_engine(quantile, 0.99, "vllm:time_to_first_token_seconds")}, "p99: one that is slower than the others stands out.", width=12),
        Panel("Prompt tokens cached by SGLang", "count:tokens/s", {"{{cache_source}}": rate("sglang:cached_tokens_total", "cache_source"), "all of the prompts": rate("sglang:prompt_tokens_total")}, "By where they were found. storage: weft.", may_be_empty="no engine is an SGLang", width=12),
        Panel("SGLang's KV cache in use", "percentunit", {"{{pod}}{{instance}}": by_engine(gauge, "sglang:token_usage", "max")}, may_be_empty="no engine is an SGLang", width=12),
    ]),
    "metadata": ("weft / Metadata", [
        Panel("Leader", "short", {"{{instance}}": gauge("weft_metadata_leader", "max", PROCESS)}, kind="state-timeline", width=16,
              words={0: ("follows", "gray"), 1: ("leads", "green")}),
        Panel("Voters", "short", {"members": gauge("weft_metadata_voters", "max"), "scraped": gauge("weft_metadata_voters", "count")}, kind="stat"),
        Panel("Term", "short", {"{{instance}}": gauge("weft_metadata_term", "max", PROCESS)}, "Rises with each election."),
        Panel("Log sync", "s", {"{{instance}}": quantile(0.99, "weft_metadata_log_sync_seconds", PROCESS)}, "p99."),
        Panel("Commit latency", "s", quantiles("weft_metadata_commit_seconds"), "At the leader."),
        Panel("Entries not applied yet", "short", {"{{instance}}": f'{gauge("weft_metadata_last_log_index", "max", PROCESS)} - {gauge("weft_metadata_applied_index", "max", PROCESS)}'}),
        Panel("Entries applied", "count:entries/s", {"{{instance}}": rate("weft_metadata_applied_entries_total", PROCESS)}),
        Panel("Reports", "count:/s", {"reports": rate("weft_metadata_reports_total"), "entries": rate("weft_metadata_report_entries_total"), "refused": rate("weft_metadata_reports_overloaded_total")}),
        Panel("Lookups", "s", quantiles("weft_metadata_lookup_seconds"), may_be_empty="no node has asked for holders yet"),
        Panel("Log on disk", "bytes", {"{{instance}}": gauge("weft_metadata_log_disk_bytes", "max", PROCESS)}),
        Panel("Index in memory", "bytes", {"{{instance}}": gauge("weft_metadata_index_bytes", "max", PROCESS)}),
        Panel("Directory used", "percentunit", {"used": f'{gauge("weft_metadata_index_blocks", "max")} / {gauge("weft_metadata_index_blocks_max", "max")}'}, "At 100 % new blocks are not listed, and no other node finds them."),
        Panel("Blocks refused by a full directory", "count:blocks/s", {"blocks": rate("weft_metadata_refused_blocks_total")}),
        Panel("Written to the log", "Bps", {"{{instance}}": rate("weft_metadata_log_bytes_total", PROCESS)}),
        Panel("Snapshots", "short", {"written": gauge("weft_metadata_snapshots_total"), "installed": gauge("weft_metadata_snapshots_installed_total"), "sent to watchers": gauge("weft_metadata_watch_snapshots_total")}),
        Panel("Watchers", "short", {"{{instance}}": gauge("weft_metadata_watchers", "sum", PROCESS)}),
        Panel("Watches ended", "count:watches/s", {"{{reason}}": rate("weft_metadata_watch_cut_offs_total", "reason")}),
        Panel("Nodes expired", "short", {"expired": gauge("weft_metadata_expired_nodes_total")}, kind="stat"),
        Panel("Pinned blocks", "short", {"blocks": gauge("weft_metadata_leased_blocks", "max"), "leases": gauge("weft_metadata_leases", "max"), "tenants": gauge("weft_metadata_tenants", "max")}),
        Panel("Operators' requests", "reqps", {"{{outcome}}": rate("weft_metadata_operator_requests_total", "outcome")}),
    ]),
}


def thresholds(*colours: str) -> dict:
    """Thresholds with one colour for 0, and one from 1 on."""
    return {"mode": "absolute", "steps": [{"color": colour, "value": value or None} for value, colour in enumerate(colours)]}


def render(uid: str, title: str, panels: list[Panel]) -> dict:
    source = {"type": "prometheus", "uid": "${datasource}"}
    drawn, x, y = [], 0, 0
    for number, panel in enumerate(panels, 1):
        if x + panel.width > WIDTH:
            x, y = 0, y + HEIGHT
        defaults = {"unit": panel.unit, "min": 0 if panel.unit == "percentunit" else None}
        options = {"legend": {"displayMode": "list", "placement": "bottom"}, "tooltip": {"mode": "multi"}}
        if panel.kind == "timeseries":
            stacking = {"mode": "normal" if panel.stacked else "none"}
            defaults["custom"] = {"fillOpacity": 30 if panel.stacked else 5, "showPoints": "never", "stacking": stacking}
        else:
            # By default, Grafana colours high values red, such as a leader's 1, or 80 engines.
            defaults |= {"color": {"mode": "thresholds"}, "thresholds": thresholds("text")}
            defaults["mappings"] = [{"type": "value", "options": {
                str(value): {"text": word, "color": colour} for value, (word, colour) in panel.words.items()
            }}]
        if panel.kind == "stat":
            options = {"reduceOptions": {"calcs": ["lastNotNull"]}, "textMode": "value_and_name"}
        if panel.kind == "bargauge":
            defaults |= {"min": 0, "thresholds": thresholds("blue")}
            options = {"reduceOptions": {"calcs": ["lastNotNull"]}, "orientation": "horizontal", "displayMode": "basic"}
        is_instant = panel.kind == "bargauge" or "$__range" in str(panel.queries)
        drawn.append({
            "id": number, "type": panel.kind, "title": panel.title, "description": panel.about, "datasource": source,
            "gridPos": {"x": x, "y": y, "w": panel.width, "h": HEIGHT},
            "fieldConfig": {"defaults": {key: value for key, value in defaults.items() if value is not None}, "overrides": [
                {"matcher": {"id": "byName", "options": series}, "properties": [{"id": "thresholds", "value": thresholds(*colours)}]}
                for series, colours in panel.colours.items()
            ]},
            "options": options,
            "targets": [
                {"refId": chr(ord("A") + index), "datasource": source, "expr": query, "legendFormat": legend}
                | ({"instant": True} if is_instant else {})
                for index, (legend, query) in enumerate(panel.queries.items())
            ],
        })
        x += panel.width
    # A metric that exists wherever the dashboard has something to show.
    present = {"engines": '{__name__=~"vllm:num_requests_running|sglang:token_usage"}'}.get(uid, "weft_build_info")
    variables = [
        {"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus"},
        {"name": "namespace", "label": "Namespace", "type": "query", "datasource": source, "refresh": 2, "multi": True,
         "includeAll": True, "allValue": ".*", "query": f"label_values({present}, namespace)",
         "current": {"text": "All", "value": "$__all"}},
    ]
    if uid == "report":
        counted = '{__name__=~"weft_(router|node)_prefill_tokens_total"}'
        variables += [variables[1] | {"name": name, "label": name.title(), "query": f"label_values({counted}, {name})"} for name in CHOSEN]
        variables.append({"name": "price", "label": "Price of a GPU-hour", "type": "textbox", "query": "0"})
    return {
        "uid": f"weft-{uid}", "title": title, "tags": ["weft"], "schemaVersion": 39, "editable": False,
        "refresh": "30s", "time": {"from": "now-1h", "to": "now"}, "templating": {"list": variables}, "panels": drawn,
        "links": [{"type": "dashboards", "tags": ["weft"], "title": "weft", "asDropdown": True, "keepTime": True}],
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a file is out of date")
    args = parser.parse_args()
    wanted = {
        FOLDER / f"{uid}.json": json.dumps(render(uid, title, panels), indent=1, ensure_ascii=False) + "\n"
        for uid, (title, panels) in BOARDS.items()
    }
    behind = [path for path, text in wanted.items() if not path.exists() or path.read_text() != text]
    behind += [path for path in FOLDER.glob("*.json") if path not in wanted]
    if args.check and behind:
        sys.exit(f"behind dashboards.py: {', '.join(path.name for path in behind)}; run tests/chart/dashboards.py")
    for path in behind:
        path.write_text(wanted[path]) if path in wanted else path.unlink()


if __name__ == "__main__":
    main()
