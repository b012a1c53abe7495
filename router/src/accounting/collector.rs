//! The router's ledger as metrics.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::{CounterVec, IntCounterVec};
use weft_report::{Labels, Ledger, Reason, Source};
use weft_types::when_asked;

when_asked! {
    /// What engines did with the prompts of this router.
    pub(super) struct PrefillMetrics(ledger: Arc<Mutex<Ledger>>) {
        /// Prompt tokens by where they came from, as engines have counted them: device, memory, drive, peer, bucket or computed.
        /// cache: the engine does not say which; unknown: they were sent before, and it reports no hits at all.
        tokens: IntCounterVec("weft_router_prefill_tokens_total"; "model", "tenant", "application", "source"),
        /// Computed prompt tokens, by reason: new, evicted, not_shared, too_slow, sent_elsewhere or client. change: what the
        /// client has changed in its own prefix.
        computed: IntCounterVec("weft_router_computed_tokens_total"; "model", "tenant", "application", "reason", "change"),
        /// Time of one GPU. saved: computing the loaded tokens that no engine had would have taken it; load: all loads took it.
        seconds: CounterVec("weft_router_prefill_gpu_seconds_total"; "model", "tenant", "application", "kind"),
    }
}

impl PrefillMetrics {
    fn count(&self) {
        self.tokens.reset();
        self.computed.reset();
        self.seconds.reset();
        // Copied, so that no request waits while series are made.
        let rows: Vec<_> = self.ledger.lock().totals().map(|(labels, tally)| (labels.clone(), tally.clone())).collect();
        for (Labels { model, tenant, application }, tally) in &rows {
            for source in Source::ALL {
                self.tokens
                    .with_label_values(&[model.as_str(), tenant, application, source.as_str()])
                    .inc_by(tally.from(source));
            }
            let others =
                Reason::ALL.into_iter().filter(|it| *it != Reason::Client).map(|it| (it, "", tally.because(it)));
            let breaks = tally.breaks.iter().map(|it| (Reason::Client, it.change.as_str(), it.tokens));
            for (reason, change, tokens) in others.chain(breaks) {
                self.computed
                    .with_label_values(&[model.as_str(), tenant, application, reason.as_str(), change])
                    .inc_by(tokens);
            }
            for (kind, seconds) in [("saved", tally.saved_seconds), ("load", tally.load_seconds)] {
                self.seconds.with_label_values(&[model.as_str(), tenant, application, kind]).inc_by(seconds);
            }
        }
    }
}
