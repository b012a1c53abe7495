//! Counters of a node daemon, `weft_node_*`.

use prometheus::{Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec};
use weft_types::{by_label, metrics};

mod disk;
mod handover;
mod identity;
mod object;
mod operations;
mod turnover;

pub(crate) use self::disk::{Demotions, Promotions};
pub(crate) use self::handover::{Handovers, Lodgings, Offers};
use self::identity::IdentityMetrics;
pub(crate) use self::object::ObjectMetrics;
pub(crate) use self::operations::Operations;
pub(crate) use self::turnover::TurnoverHistogram;

/// Buckets for the duration of a fetch, in seconds: from a small block of a near peer to the longest deadline.
const FETCH_SECONDS: [f64; 10] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5];

/// Buckets for the time until a change is acknowledged, in seconds: some milliseconds, or as long as metadata cannot be
/// reached.
const REPORT_SECONDS: [f64; 10] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 30.0, 300.0];

metrics! {
    /// Metrics of the daemon, registered once. Clones share them.
    pub struct Metrics {
        /// Engines that are attached.
        attached_engines: IntGauge("weft_node_attached_engines"),
        /// Engines whose connector has turned itself off. The node's log and `weft status` have the reason.
        off_engines: IntGauge("weft_node_off_engines"),
        /// 1 once the node drains.
        draining: IntGauge("weft_node_draining"),
        /// When memory or a drive last dropped all its blocks, since it had missed more clears than `clear_log` holds; else 0.
        behind_clears: IntGauge("weft_node_behind_clears_timestamp_seconds"),
        identity: IdentityMetrics,
        loaded: Loaded,
        loaded_bytes: LoadedBytes,
        /// Tokens of the blocks that engines requested, by model, and by where the blocks were.
        loaded_tokens: IntCounterVec("weft_node_loaded_tokens_total"; "model", "source"),
        /// Blocks that engines stored.
        stored_blocks: IntCounter("weft_node_stored_blocks_total"),
        /// Bytes of blocks that engines stored.
        stored_bytes: IntCounter("weft_node_stored_bytes_total"),
        /// Blocks that engines could not store, because they got no slot.
        refused_blocks: IntCounter("weft_node_refused_blocks_total"),
        /// Blocks that engines were asked to write back at once, for another engine, a peer, a pin or a drain.
        recalled_blocks: IntCounter("weft_node_recalled_blocks_total"),
        /// Slots that engines had reserved or pinned when they disconnected. They are not reused until no process maps
        /// their memory.
        quarantined_slots: IntCounter("weft_node_quarantined_slots_total"),
        operations: Operations,
        /// Blocks fetched from peers.
        fetched_blocks: IntCounter("weft_node_fetched_blocks_total"),
        /// Bytes of blocks fetched from peers.
        fetched_bytes: IntCounter("weft_node_fetched_bytes_total"),
        /// Duration of fetches from one peer.
        fetch_seconds: Histogram("weft_node_fetch_duration_seconds", FETCH_SECONDS.to_vec()),
        /// Blocks served to peers.
        served_blocks: IntCounter("weft_node_served_blocks_total"),
        /// Bytes of blocks served to peers.
        served_bytes: IntCounter("weft_node_served_bytes_total"),
        fetch_failures: FetchFailures,
        decisions: Decisions,
        demotions: Demotions,
        promotions: Promotions,
        handovers: Handovers,
        offers: Offers,
        lodgings: Lodgings,
        /// Blocks that were fetched to host memory because a router had announced a request.
        prefetched_blocks: IntCounter("weft_node_prefetched_blocks_total"),
        reports: Reports,
        /// Time from a change of what is held until metadata has acknowledged all changes.
        report_seconds: Histogram("weft_node_report_duration_seconds", REPORT_SECONDS.to_vec()),
        /// Reports that metadata has not acknowledged yet.
        reports_waiting: IntGauge("weft_node_waiting_reports"),
        /// The directory lists one in so many blocks of a tier: 1, unless it has no room for all.
        listing_stride: IntGaugeVec("weft_node_listing_stride"; "tier"),
        /// Most openings of prompts that a tier may list while it lists a sample.
        openings_max: IntGauge("weft_node_listed_openings_max"),
        /// Blocks of values that were taken out of the directory to make room for newer ones.
        unlisted_values: IntCounter("weft_node_unlisted_value_blocks_total"),
        resyncs: Resyncs,
        comparisons: Comparisons,
        /// Least number of blocks that the directory listed wrongly or not at all at the last comparison.
        diverged_blocks: IntGaugeVec("weft_node_divergence_blocks"; "tier"),
        /// Blocks whose entry in the directory was corrected.
        repaired_blocks: IntCounterVec("weft_node_repaired_blocks_total"; "tier"),
    }
}

by_label! {
    /// Blocks of keys and values that engines requested, by where they were. Each counts once, whatever the number of
    /// ranks. Further pools of an engine, such as SGLang's for layers with a sliding window, do not count here.
    pub(crate) struct Loaded("weft_node_loaded_blocks_total"; "source") {
        host,
        disk,
        peer,
        object,
        /// Not available, or not in time.
        none,
    }
}

by_label! {
    /// Bytes of the blocks that engines requested, by where they were.
    pub(crate) struct LoadedBytes("weft_node_loaded_bytes_total"; "source") {
        host,
        disk,
        peer,
        object,
        none,
    }
}

by_label! {
    /// Resynchronisations of a holder with the directory, where more than its changes had to be sent, by reason.
    pub(crate) struct Resyncs("weft_node_resyncs_total"; "reason") {
        /// Metadata gave a new grant, under which everything is reported.
        grant,
        /// There were too many changes to keep: what is held was compared.
        overflow,
        /// Metadata missed a report that was no longer kept: what is held was compared.
        gap,
    }
}

by_label! {
    /// Comparisons of what a holder holds with what the directory lists, by result.
    pub(crate) struct Comparisons("weft_node_comparisons_total"; "found") {
        same,
        different,
    }
}

by_label! {
    /// Fetches that were not complete, by reason.
    pub(crate) struct FetchFailures("weft_node_fetch_failures_total"; "reason") {
        /// The directory could not be asked for holders.
        lookup,
        /// A peer could not be reached, or the transfer was interrupted.
        peer,
        /// A peer no longer held a block.
        gone,
        /// A block arrived damaged.
        corrupt,
        /// No slot could be freed.
        space,
        /// Too many fetches were in flight.
        busy,
    }
}

by_label! {
    /// Blocks that peers, the disk tier or the object store had, by what was expected to be fastest: fetch, read or
    /// compute them.
    pub(crate) struct Decisions("weft_node_decisions_total"; "decision") {
        fetch,
        read,
        compute,
    }
}

by_label! {
    /// Reports to metadata, by outcome.
    pub(crate) struct Reports("weft_node_reports_total"; "outcome") {
        sent,
        acked,
        resent,
        /// Calls to metadata that got no answer.
        unanswered,
    }
}

/// A gauge has a signed value.
pub(crate) fn saturating(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Raises a counter to a total that is counted elsewhere.
pub(crate) fn advance(counter: &IntCounter, to: u64) {
    counter.inc_by(to.saturating_sub(counter.get()));
}
