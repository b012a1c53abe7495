//! Tokens that were recently copied to a node, although another node had them.

use std::time::Instant;

use super::ewma::DecayingSum;

/// Copied tokens of the last five minutes: long enough to distinguish endpoints that get one request a minute.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Copies(DecayingSum<300>);

impl Copies {
    /// Cost of copying one more token to the node, relative to computing it. Its tiers have room for `room` tokens; 0 if
    /// there is no node, or if that is not known.
    ///
    /// A few copies evict nothing that is needed soon. Many make the tiers smaller for everything else: sessions then
    /// lose their blocks, wait for longer, and move even more.
    pub(crate) fn weight(&self, now: Instant, room: u64) -> f64 {
        /// Share of the tiers at which a copy costs as much as computing the tokens.
        const SHARE: f64 = 0.05;
        /// Bound, so that a node that got many copies is still used if all others have long queues.
        const MOST: f64 = 4.0;
        if room == 0 { 0.0 } else { (self.0.get(now) / room as f64 / SHARE).powi(2).min(MOST) }
    }

    /// Counts tokens that were copied.
    pub(crate) fn add(&mut self, now: Instant, tokens: u32) {
        self.0.add(now, tokens.into());
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tokens need some instant to be counted at")]
mod tests {
    use super::*;

    #[test]
    fn copies_cost_nothing_while_there_are_few() {
        let now = Instant::now();
        let weight = |tokens, room| {
            let mut copies = Copies::default();
            copies.add(now, tokens);
            copies.weight(now, room)
        };
        assert_eq!((weight(0, 1_000_000), weight(1_000_000, 0)), (0.0, 0.0));
        let weight = |tokens| weight(tokens, 1_000_000);
        assert!(weight(10_000) < 0.05 && (weight(50_000) - 1.0).abs() < 1e-9 && weight(1_000_000) == 4.0);
    }
}
