//! The node's ledger as metrics.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::{CounterVec, IntCounterVec};
use weft_report::{Ledger, Source};
use weft_types::when_asked;

when_asked! {
    /// What engines did with their prompts, whoever has routed them.
    pub(super) struct PrefillMetrics(ledger: Arc<Mutex<Ledger>>) {
        /// Prompt tokens by where they came from, as engines have counted them: device, memory, drive, peer, bucket or computed.
        tokens: IntCounterVec("weft_node_prefill_tokens_total"; "model", "tenant", "source"),
        /// Time of one GPU. saved: computing the loaded tokens would have taken it; load: their loads took it.
        seconds: CounterVec("weft_node_prefill_gpu_seconds_total"; "model", "tenant", "kind"),
    }
}

impl PrefillMetrics {
    fn count(&self) {
        self.tokens.reset();
        self.seconds.reset();
        for (labels, tally) in self.ledger.lock().totals() {
            for source in Source::ALL.into_iter().filter(|source| !matches!(source, Source::Cache | Source::Unknown)) {
                self.tokens
                    .with_label_values(&[labels.model.as_str(), &labels.tenant, source.as_str()])
                    .inc_by(tally.from(source));
            }
            for (kind, seconds) in [("saved", tally.saved_seconds), ("load", tally.load_seconds)] {
                self.seconds.with_label_values(&[labels.model.as_str(), &labels.tenant, kind]).inc_by(seconds);
            }
        }
    }
}
