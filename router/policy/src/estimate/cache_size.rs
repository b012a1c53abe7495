//! The size of an engine's cache. Not all engines tell that of their KV memory, and some keep more than that, elsewhere.
//!
//! A prompt that comes again shows whether it was kept: by the engine's count of cached tokens, or by how soon its first
//! token comes. The size is between the greatest [age](super::freed) at which one was kept, and the least age beyond that at
//! which one was lost. Prompts are lost for other reasons, too, so nothing is concluded until one was kept.

use std::time::Duration;

/// What one or several endpoints have shown, in their tokens.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct CacheSize {
    least: f64,
    most: f64,
}

/// A request whose prompt the endpoint was sent before.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    /// The least size with which half of that is kept.
    size: f64,
    /// Tokens to compute in that case, and the seconds from the request's turn to its first token.
    computed_tokens: u32,
    seconds: f64,
    /// `None`: nothing has shown it yet.
    was_kept: Option<bool>,
}

impl CacheSize {
    /// What these endpoints have shown together.
    pub(super) fn of_all(all: impl Iterator<Item = Self> + Clone) -> Self {
        let least = all.clone().map(|one| one.least).fold(0.0, f64::max);
        let most = all.map(|one| one.most).filter(|most| *most > least).fold(f64::INFINITY, f64::min);
        Self { least, most }
    }

    /// The likely size. `all`: see [`CacheSize::of_all`]; it counts unless this endpoint has lost prompts sooner.
    pub(super) fn tokens(&self, all: &Self) -> Option<f64> {
        let Self { least, most } = if self.most < all.most && self.least > 0.0 { self } else { all };
        (*least > 0.0 && most.is_finite()).then(|| (least * most).sqrt())
    }

    /// Whether more than so many tokens were kept.
    pub(super) fn exceeds(&self, tokens: f64) -> bool {
        self.least > tokens
    }

    pub(super) fn learn(&mut self, probe: &Probe) {
        /// Factor by which a prompt moves the bounds if it is kept beyond them. Ages are estimates: one such prompt does not
        /// show that all were lost for other reasons.
        const STEP: f64 = 1.1;
        match probe.was_kept {
            Some(true) if probe.size >= self.most => {
                self.least = probe.size.min(STEP * self.most);
                self.most = STEP * self.least;
            }
            Some(true) => self.least = self.least.max(probe.size),
            Some(false) if probe.size > self.least => self.most = self.most.min(probe.size),
            _ => {}
        }
    }

    /// Lets this much time pass, which moves the bounds apart: an engine may be restarted with another size.
    pub(super) fn fade(&mut self, elapsed: Duration) {
        /// Time in which each bound moves by a factor of e: many times longer than busy engines keep a prompt.
        const SECONDS: f64 = 1800.0;
        let factor = 1.0 + elapsed.as_secs_f64() / SECONDS;
        *self = Self { least: self.least / factor, most: self.most * factor };
    }
}

impl Default for CacheSize {
    fn default() -> Self {
        Self { least: 0.0, most: f64::INFINITY }
    }
}

impl Probe {
    /// Steps by which a lost prompt has to take longer than a kept one, for its first token to tell them apart.
    const STEPS_MIN: f64 = 4.0;

    /// `computed_tokens`, and the `seconds` for those: if the prompt was kept, and if it was lost. `None`: these are too
    /// similar.
    pub(super) fn new(size: f64, computed_tokens: [u32; 2], seconds: [f64; 2], step_seconds: f64) -> Option<Self> {
        let [kept, lost] = seconds;
        (lost - kept > kept.max(Self::STEPS_MIN * step_seconds)).then(|| Self {
            size,
            computed_tokens: computed_tokens[0].midpoint(computed_tokens[1]),
            // Its own step, and on average half of the one that was under way.
            seconds: kept.midpoint(lost) + 1.5 * step_seconds,
            was_kept: None,
        })
    }

    /// Its first token came so long after its turn, and so long after it was routed. Of prompts that are computed in one
    /// step, all but the first seem to take no time.
    pub(super) fn first_token(&mut self, took: Duration, whole: Duration) {
        let [is_soon, is_sure] = [took, whole].map(|time| time.as_secs_f64() < self.seconds);
        self.was_kept = (is_soon == is_sure).then_some(is_soon);
    }

    /// The engine says that it computed so many tokens.
    pub(super) fn computed(&mut self, tokens: u32) {
        self.was_kept = Some(tokens < self.computed_tokens);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After prompts of these ages were kept, or lost.
    fn after(prompts: &[(f64, bool)]) -> CacheSize {
        let mut cache = CacheSize::default();
        for (size, was_kept) in prompts {
            let mut probe = Probe::new(*size, [100, 8_000], [0.01, 0.8], 0.02).unwrap();
            probe.computed(if *was_kept { 100 } else { 8_000 });
            cache.learn(&probe);
        }
        cache
    }

    fn among(own: CacheSize, other: CacheSize) -> Option<f64> {
        own.tokens(&CacheSize::of_all([own, other].into_iter()))
    }

    #[test]
    fn the_size_is_between_the_oldest_prompt_that_was_kept_and_the_next_that_was_lost() {
        let size = |prompts: &[_]| among(after(prompts), CacheSize::default());
        assert_eq!(size(&[(4e4, true)]), None, "nothing was lost yet");
        assert_eq!(size(&[(9e4, false)]), None, "the engine may have no prefix cache");
        assert_eq!(size(&[(2e5, false), (4e4, true), (9e4, false), (1e4, true)]), Some(6e4));
        assert_eq!(size(&[(4e4, true), (9e4, false), (2e4, false)]), Some(6e4), "that was lost for another reason");
    }

    #[test]
    fn prompts_that_are_kept_beyond_the_size_raise_it_step_by_step() {
        let size = |kept| {
            let cache = after(&[vec![(1e4, true), (2e4, false)], vec![(8e4, true); kept]].concat());
            cache.tokens(&cache).unwrap()
        };
        assert!((2e4..2.5e4).contains(&size(1)), "its age may be wrong: {}", size(1));
        assert!((8e4..9e4).contains(&size(10)), "the one that was lost had another reason: {}", size(10));
    }

    #[test]
    fn what_others_have_shown_counts_unless_an_endpoint_loses_prompts_sooner() {
        let large = after(&[(4e4, true), (9e4, false)]);
        let small = after(&[(1e3, true), (4e3, false)]);
        assert_eq!(among(CacheSize::default(), large), Some(6e4));
        assert_eq!([among(small, large), among(large, small)], [Some(2e3), Some(6e4)]);
    }

    #[test]
    fn an_engine_that_has_become_smaller_is_noticed_in_time() {
        let mut cache = after(&[(4e4, true), (9e4, false)]);
        cache.fade(Duration::from_secs(3600));
        cache.learn(&Probe { size: 2e4, computed_tokens: 0, seconds: 0.0, was_kept: Some(false) });
        assert!(cache.tokens(&cache).is_some_and(|tokens| tokens < 2e4), "{cache:?}");
    }

    #[test]
    fn a_first_token_that_is_soon_only_after_a_wait_shows_nothing() {
        let was_kept = |took, whole| {
            let mut probe = Probe::new(1e4, [100, 8_000], [0.01, 0.8], 0.02).unwrap();
            probe.first_token(Duration::from_millis(took), Duration::from_millis(whole));
            probe.was_kept
        };
        assert_eq!([was_kept(40, 40), was_kept(800, 2_000), was_kept(1, 800)], [Some(true), Some(false), None]);
        assert!(Probe::new(1e4, [100, 500], [0.01, 0.05], 0.02).is_none(), "two steps are chance");
    }
}
