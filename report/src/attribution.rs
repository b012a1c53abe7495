//! Divides the tokens of one prompt. The engine says how long its hit was. What the router knew only explains the rest: each
//! reason takes the tokens up to where it reaches.
//!
//! ```text
//!  │ hit │ too slow │ sent elsewhere │ not shared │ evicted │ client │ new │
//!                   └ loadable       └ elsewhere  └ apart   └ seen   └ the break's end
//! ```

use std::ops::Range;

use serde::{Deserialize, Serialize};
use weft_types::{PrefillCounts, PrefixChange};

use crate::tally::{BreakTally, Reason, Source, Tally};

/// What a connector has counted of a request, and what its engine's time is worth.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Prefill {
    /// The connector's counts.
    pub counts: PrefillCounts,
    /// Prompt tokens that the engine computes a second; 0: not measured yet.
    pub tokens_per_s: u32,
    /// Number of its GPUs.
    pub gpus: u32,
    /// Tokens after the hit whose blocks its node had at that time.
    pub unused_tokens: u32,
}

/// What an engine has said of a prompt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Observation {
    /// Without a connector, only `device` is set.
    pub prefill: Prefill,
    /// What that count stands for.
    pub device_is: Source,
}

/// What a router knew of a prompt, each as a number of leading tokens.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Foreknowledge {
    /// At the engine's node, or at a peer.
    pub loadable: u32,
    /// In another engine's own cache, or about to be computed there.
    pub elsewhere: u32,
    /// The same for the engine that the router would have picked instead if there were no nodes.
    pub without_nodes: u32,
    /// Computed by engines that do not share with this one.
    pub apart: u32,
    /// Computed before.
    pub seen: u32,
    /// By how much these may be too long.
    pub tolerance: u32,
    /// How the client has changed what it had sent before.
    pub broken: Option<Break>,
}

/// A client's change of its own prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Break {
    /// What has changed.
    pub change: PrefixChange,
    /// Number of the first changed message, from 1; 0: the change is before all messages.
    pub message: u32,
    /// The tokens that could have been a hit without it.
    pub tokens: Range<u32>,
}

impl Tally {
    /// That of one request.
    #[must_use]
    pub fn of(Observation { prefill, device_is }: Observation, known: &Foreknowledge) -> Self {
        let Prefill { counts, tokens_per_s, gpus, .. } = prefill;
        let mut tally = Self { requests: 1, ..Self::default() };
        let mut hit = 0;
        for (source, tokens) in
            [(device_is, counts.device)].into_iter().chain(Source::LOADED.into_iter().zip(counts.loaded))
        {
            let tokens = tokens.min(counts.tokens - hit);
            tally.sources[source as usize] += u64::from(tokens);
            hit += tokens;
        }
        tally.explain(hit..counts.tokens, known);
        tally.saved_tokens = hit.saturating_sub(counts.device.max(known.without_nodes)).into();
        if tokens_per_s > 0 {
            let seconds = |tokens: u64| tokens as f64 / f64::from(tokens_per_s) * f64::from(gpus);
            tally.saved_seconds = seconds(tally.saved_tokens);
            tally.computed_seconds = seconds(tally.from(Source::Computed));
            tally.load_seconds = f64::from(counts.load_us) / 1e6 * f64::from(gpus);
        }
        tally
    }

    fn explain(&mut self, computed: Range<u32>, known: &Foreknowledge) {
        let mut at = computed.start;
        let reaches = [
            (Reason::TooSlow, known.loadable),
            (Reason::Elsewhere, known.elsewhere),
            (Reason::NotShared, known.apart),
            (Reason::Evicted, known.seen),
        ];
        for (reason, reach) in reaches {
            let tokens = reach.min(computed.end).saturating_sub(at);
            if tokens > known.tolerance {
                self.reasons[reason as usize] = tokens.into();
                at += tokens;
            }
        }
        if let Some(Break { change, message, tokens }) = &known.broken {
            let before = at.max(known.seen);
            if let lost @ 1.. = u64::from(tokens.end.min(computed.end).saturating_sub(before.max(tokens.start))) {
                self.reasons[Reason::Client as usize] = lost;
                let tokens_before = before.into();
                self.breaks.push(BreakTally {
                    change: *change,
                    requests: 1,
                    tokens: lost,
                    messages: [*message; 2],
                    tokens_before,
                });
            }
        }
        self.sources[Source::Computed as usize] = computed.len() as u64;
        self.reasons[Reason::New as usize] = u64::from(computed.end - at) - self.because(Reason::Client);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn tally(tokens: u32, device: u32, loaded: [u32; 4], known: &Foreknowledge) -> Tally {
        let prefill = Prefill {
            counts: PrefillCounts { tokens, device, loaded, load_us: 50_000 },
            tokens_per_s: 1_000,
            gpus: 2,
            unused_tokens: 0,
        };
        Tally::of(Observation { prefill, device_is: Source::Device }, known)
    }

    #[test]
    fn each_reason_takes_the_tokens_up_to_where_it_reaches() {
        let broken = Some(Break { change: PrefixChange::Message, message: 3, tokens: 0..1_600 });
        let known = Foreknowledge {
            loadable: 200,
            elsewhere: 400,
            apart: 700,
            seen: 1_100,
            broken,
            ..Foreknowledge::default()
        };
        assert_eq!(tally(2_200, 100, [0; 4], &known).reasons, [600, 400, 300, 100, 200, 500]);
        let hit = tally(2_200, 2_000, [0; 4], &known);
        assert_eq!((hit.reasons, hit.breaks.len()), ([200, 0, 0, 0, 0, 0], 0), "the engine is right");
        let roughly = Foreknowledge { seen: 1_100, tolerance: 128, ..Foreknowledge::default() };
        assert_eq!(tally(2_200, 1_024, [0; 4], &roughly).because(Reason::Evicted), 0);
    }

    #[test]
    fn what_the_engine_of_a_router_alone_had_is_no_saving() {
        let known = Foreknowledge { without_nodes: 800, ..Foreknowledge::default() };
        let tally = tally(2_000, 100, [300, 0, 600, 0], &known);
        assert_eq!((tally.saved_tokens, tally.saved_seconds, tally.load_seconds), (200, 0.4, 0.1));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(89), ..ProptestConfig::default() })]

        #[test]
        fn the_parts_add_up_whatever_engine_and_router_say(
            [tokens, loadable, elsewhere, apart, seen, start, end] in any::<[u32; 7]>(),
            [device, tolerance, loaded @ ..] in prop::array::uniform6(0..1_u32 << 29),
        ) {
            let broken = Some(Break { change: PrefixChange::Tools, message: 0, tokens: start..end });
            let known = Foreknowledge { loadable, elsewhere, without_nodes: elsewhere, apart, seen, tolerance, broken };
            let tally = tally(tokens, device, loaded, &known);
            prop_assert_eq!((tally.tokens(), tally.reasons.iter().sum()), (tokens.into(), tally.from(Source::Computed)));
            prop_assert_eq!(tally.breaks.iter().map(|one| one.tokens).sum::<u64>(), tally.because(Reason::Client));
        }
    }
}
