//! Tells whether an engine that does not report its cache keeps the prompts that it is sent: learnt from the cached tokens
//! that it counts in its answers.
//!
//! If next to nothing was found there lately, these prompts count for nothing: one that is evicted each time should go
//! where it may stay. Otherwise they count in full. If they counted for the share that was found, some evictions would
//! make sessions move, which computes their prompts again and evicts more.

use std::sync::atomic::{AtomicU32, Ordering};

/// Share of what an engine was sent that its cache still has, in 64ths.
#[derive(Debug)]
pub struct KeptShare(AtomicU32);

impl KeptShare {
    const ALL: u32 = 64;
    /// The share is an average of about this many prompts. Because of rounding, it never falls to 0, but stays just
    /// below what one prompt contributes.
    const PROMPTS: u32 = 8;
    /// If nothing seems to be kept, one in this many lookups still returns what is left of the average. Among endpoints
    /// that cost the same, this sends the prompt back to where it was, which can show that prompts are kept again.
    const LOOKS: u32 = 8;

    /// Estimates how many of `sent` tokens, which the engine was sent before, it still has. `dice`: makes a random
    /// number, if nothing seems to be kept. A counter instead could pick the same prompts each time, if they come in
    /// turn.
    pub fn of(&self, sent: u32, dice: impl FnOnce() -> u32) -> u32 {
        let share = self.0.load(Ordering::Relaxed);
        if share >= Self::PROMPTS {
            return sent;
        }
        if dice().is_multiple_of(Self::LOOKS) { parts(sent, share, Self::ALL) } else { 0 }
    }

    /// Learns from an answer: of `sent` tokens that the engine was sent before, it had `tokens`.
    pub fn found(&self, tokens: u32, sent: u32) {
        let before = self.0.load(Ordering::Relaxed);
        let found = parts(Self::ALL, tokens.min(sent), sent.max(1));
        // One of two concurrent updates may be lost, which does no harm: the next one tells as much.
        self.0.store(before - before / Self::PROMPTS + found / Self::PROMPTS, Ordering::Relaxed);
    }
}

impl Default for KeptShare {
    fn default() -> Self {
        Self(AtomicU32::new(Self::ALL))
    }
}

/// `whole` × `part` / `of`, where `part` is no more than `of`.
fn parts(whole: u32, part: u32, of: u32) -> u32 {
    (u64::from(whole) * u64::from(part) / u64::from(of)) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_sent_counts_unless_next_to_nothing_is_found() {
        let kept = KeptShare::default();
        let of = |sent| kept.of(sent, || 1);
        assert_eq!(of(u32::MAX), u32::MAX);
        for _ in 0..4 {
            kept.found(0, 640);
        }
        assert_eq!(of(1000), 1000, "{kept:?}");
        for _ in 0..100 {
            kept.found(0, 640);
        }
        assert_eq!(of(1000), 0, "{kept:?}");
        assert!((1..150).contains(&kept.of(1000, || KeptShare::LOOKS)), "one lookup in some still counts: {kept:?}");
        kept.found(640, 640);
        assert!(of(1000) > 0, "{kept:?}");
        for _ in 0..100 {
            kept.found(320, 640);
        }
        assert_eq!(of(1000), 1000, "half of it is evicted");
    }
}
