//! Metrics of which engines share blocks, and of what verification has found in the whole cluster.

use std::sync::Arc;

use prometheus::{IntGauge, IntGaugeVec};
use weft_types::when_asked;

use crate::attached_engines::AttachedEngines;
use crate::healing::Healing;
use crate::metrics::saturating;

when_asked! {
    /// Where engines disagree.
    pub(crate) struct Disputes(healing: Arc<Healing>, engines: Arc<AttachedEngines>) {
        /// A number that is the same for engines that share their blocks.
        caches: IntGaugeVec("weft_node_engine_cache_id"; "model", "engine"),
        /// Blocks that an engine of the cluster has found wrong, and about which no second one has decided.
        disputed: IntGauge("weft_node_disputed_blocks"),
        /// Blocks that the cluster has removed as wrong, of the last 16,384.
        condemned: IntGauge("weft_node_condemned_blocks"),
    }
}

impl Disputes {
    fn count(&self) {
        // Drops the series of engines that are gone.
        self.caches.reset();
        for (engine, model, number) in self.engines.caches() {
            self.caches.with_label_values(&[model, engine.to_string()]).set(number.into());
        }
        let judgement = Arc::clone(&self.healing.follow().borrow());
        self.disputed.set(saturating(judgement.open.len() as u64));
        self.condemned.set(saturating(judgement.condemnations.len() as u64));
    }
}
