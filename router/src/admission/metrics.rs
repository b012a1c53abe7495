//! Metrics of admission: how long requests waited, and why some were refused.

use prometheus::Histogram;
use weft_engines::buckets::buckets;
use weft_types::{by_label, metrics};

metrics! {
    /// Family `weft_router_admission_*`.
    pub(crate) struct Metrics {
        /// Time that requests waited in the admission queue, or for room at an engine, before they were let through
        /// or refused; requests that did not wait are left out.
        waited: Histogram("weft_router_admission_wait_seconds", buckets(0.001, 16)),
        refused: Refused,
    }
}

by_label! {
    /// Requests that admission control refused, by reason: the limit that they exceeded.
    pub(crate) struct Refused("weft_router_admission_refused_total"; "reason") {
        full,
        rate,
        deadline,
        /// `limits.requests`, which applies before the queue.
        requests,
    }
}
