//! Sums over requests.
//!
//! # Invariants
//! - the sources add up to the prompts' tokens, the reasons to those that were computed, and the breaks to the client's.

use serde::{Deserialize, Serialize};
use weft_types::PrefixChange;

/// Declares an enum whose variants each have a name for programs, and words for people.
macro_rules! parts {
    ($(#[$doc:meta])* $parts:ident { $($variant:ident: $name:literal, $says:literal;)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $parts {
            $(#[doc = $says] $variant,)+
        }

        impl $parts {
            /// In the order of a [`Tally`]'s counts.
            pub const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];

            /// Its name in JSON and in metrics.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                [$($name),+][self as usize]
            }

            pub(crate) const fn says(self) -> &'static str {
                [$($says),+][self as usize]
            }
        }
    };
}

parts! {
    /// Where tokens of a prompt came from.
    Source {
        Device: "device", "the engine's own cache";
        Memory: "memory", "host memory";
        Drive: "drive", "drives";
        Peer: "peer", "other hosts";
        Bucket: "bucket", "the bucket";
        Cache: "cache", "a cache that the engine does not name";
        Computed: "computed", "computed";
        Unknown: "unknown", "sent before; the engine does not say";
    }
}

parts! {
    /// Why tokens were computed.
    Reason {
        New: "new", "new";
        Evicted: "evicted", "evicted";
        NotShared: "not_shared", "engines that do not share";
        TooSlow: "too_slow", "too slow to load";
        Elsewhere: "sent_elsewhere", "sent to another engine";
        Client: "client", "the client changed its own prefix";
    }
}

impl Source {
    /// In the order of [`weft_types::PrefillCounts::loaded`].
    pub(crate) const LOADED: [Self; 4] = [Self::Memory, Self::Drive, Self::Peer, Self::Bucket];
}

/// Sums over some requests. Times are those of one GPU.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Tally {
    /// Their number.
    pub requests: u64,
    /// Tokens, in the order of [`Source::ALL`].
    pub sources: [u64; Source::ALL.len()],
    /// Tokens, in the order of [`Reason::ALL`].
    pub reasons: [u64; Reason::ALL.len()],
    /// Loaded tokens that no engine had in its own cache.
    pub saved_tokens: u64,
    /// What computing these would have taken.
    pub saved_seconds: f64,
    /// What all loads took.
    pub load_seconds: f64,
    /// What the computed tokens took.
    pub computed_seconds: f64,
    /// At most one for each kind of change.
    pub breaks: Vec<BreakTally>,
}

/// Requests whose clients have changed their prefixes in the same way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BreakTally {
    pub change: PrefixChange,
    pub requests: u64,
    /// Tokens that were computed for it.
    pub tokens: u64,
    /// The lowest and the highest number of the first changed message, from 1; 0: before all messages.
    pub messages: [u32; 2],
    /// Sum of the tokens before each change.
    pub tokens_before: u64,
}

impl Tally {
    /// Tokens from a source.
    #[must_use]
    pub fn from(&self, source: Source) -> u64 {
        self.sources[source as usize]
    }

    /// Tokens that were computed for a reason.
    #[must_use]
    pub fn because(&self, reason: Reason) -> u64 {
        self.reasons[reason as usize]
    }

    /// Tokens of all prompts.
    #[must_use]
    pub fn tokens(&self) -> u64 {
        sum(self.sources)
    }

    /// Tokens that are known not to have been computed.
    #[must_use]
    pub fn hit_tokens(&self) -> u64 {
        sum(self.sources.into_iter().take(Source::Computed as usize))
    }

    /// Adds other requests.
    pub fn add(&mut self, other: &Self) {
        add([&mut self.requests, &mut self.saved_tokens], [other.requests, other.saved_tokens]);
        add(self.sources.each_mut(), other.sources);
        add(self.reasons.each_mut(), other.reasons);
        self.saved_seconds += other.saved_seconds;
        self.load_seconds += other.load_seconds;
        self.computed_seconds += other.computed_seconds;
        for theirs in &other.breaks {
            let Some(ours) = self.breaks.iter_mut().find(|ours| ours.change == theirs.change) else {
                self.breaks.push(*theirs);
                continue;
            };
            add(
                [&mut ours.requests, &mut ours.tokens, &mut ours.tokens_before],
                [theirs.requests, theirs.tokens, theirs.tokens_before],
            );
            ours.messages = [ours.messages[0].min(theirs.messages[0]), ours.messages[1].max(theirs.messages[1])];
        }
    }
}

impl<'a> std::iter::Sum<&'a Self> for Tally {
    fn sum<I: Iterator<Item = &'a Self>>(parts: I) -> Self {
        let mut all = Self::default();
        for part in parts {
            all.add(part);
        }
        all
    }
}

/// Counts may come from another process, so that they must not overflow.
pub(crate) fn sum(counts: impl IntoIterator<Item = u64>) -> u64 {
    counts.into_iter().fold(0, u64::saturating_add)
}

fn add<const N: usize>(ours: [&mut u64; N], theirs: [u64; N]) {
    for (ours, theirs) in ours.into_iter().zip(theirs) {
        *ours = ours.saturating_add(theirs);
    }
}
