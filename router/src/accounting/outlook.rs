//! The report's curves and actions as metrics. They take the samples of all nodes, so they are not made for each scrape.

use std::time::Duration;

use prometheus::GaugeVec;
use weft_report::{Findings, Query, Report, Span, bytes};
use weft_types::metrics;

/// The time between two reports doubles from the first to the second of these.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(300);
const LAST_HOUR: Span = Span { since: 3600, until: 0 };

metrics! {
    /// What would have helped in the last hour, over all routers.
    pub(crate) struct Outlook {
        /// Hit rate that all routers' requests of the last hour would have had with this size of a tier on each host: memory
        /// or drives. Up to 5 minutes old.
        curve: GaugeVec("weft_router_curve_hit_ratio"; "model", "tier", "size"),
        /// Computed tokens of the last hour that the report's actions would have saved; 0: that cannot be predicted. Up to 5
        /// minutes old.
        actions: GaugeVec("weft_router_action_gain_tokens"; "action", "fix"),
    }
}

impl Outlook {
    /// Keeps the metrics up to date.
    pub(crate) async fn follow<F: Future<Output = Findings>>(self, gather: impl Fn(Span) -> F) {
        let mut pause = PAUSE_MIN;
        loop {
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
            self.show(&Report::of(&gather(LAST_HOUR).await, &Query { span: LAST_HOUR, ..Query::default() }));
        }
    }

    fn show(&self, report: &Report) {
        self.curve.reset();
        for curve in &report.curves {
            for (tier, points) in [("memory", &curve.memory), ("drives", &curve.drives)] {
                for point in points {
                    let size = bytes(point.bytes) + if point.is_present { " (now)" } else { "" };
                    self.curve.with_label_values(&[curve.model.as_str(), tier, &size]).set(point.hit_rate);
                }
            }
        }
        self.actions.reset();
        for action in &report.actions {
            self.actions.with_label_values(&[&action.kind, &action.fix]).add(action.tokens as f64);
        }
    }
}
