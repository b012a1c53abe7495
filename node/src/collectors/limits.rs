//! Limits that keep a tier from its size.

use prometheus::IntGaugeVec;
use weft_types::when_asked;

use crate::limits::{Limit, reached};
use crate::tiers::Tiers;

when_asked! {
    /// Limits that are reached.
    pub(crate) struct LimitsReached(tiers: Tiers) {
        /// 1 while a limit other than its size decides how much the disk tier or the object tier holds.
        reached: IntGaugeVec("weft_node_limit_reached"; "limit"),
    }
}

impl LimitsReached {
    fn count(&self) {
        let reached = reached(&self.tiers);
        for limit in Limit::ALL {
            let [label, ..] = limit.words();
            self.reached.with_label_values(&[label]).set(reached.iter().any(|(other, _)| *other == limit).into());
        }
    }
}
