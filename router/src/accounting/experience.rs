//! What earlier requests have shown of a model. It outlives the engines that have shown it.

use std::num::NonZeroUsize;

use lru::LruCache;

/// Most models. Of a further one, all is learnt anew.
const MODELS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not 0");

/// The experience with each model.
#[derive(Debug)]
pub(super) struct Experiences(LruCache<String, Experience>);

impl Default for Experiences {
    fn default() -> Self {
        Self(LruCache::new(MODELS_MAX))
    }
}

impl Experiences {
    pub(super) fn of(&mut self, model: &str) -> &mut Experience {
        self.0.get_or_insert_mut_ref(model, Experience::default)
    }
}

/// That with one model.
#[derive(Debug, Default)]
pub(super) struct Experience {
    /// The last speed of prefill that a connector has measured.
    tokens_per_s: Option<u32>,
    /// Whether the last hit that could show it ended where a loop of tool calls began.
    drops_reasoning: Option<bool>,
}

impl Experience {
    /// An engine's speed of prefill. One that has only loaded so far has `measured` 0, and is taken to be like the others.
    pub(super) fn tokens_per_s(&mut self, measured: u32) -> Option<u32> {
        if measured > 0 {
            self.tokens_per_s = Some(measured);
        }
        self.tokens_per_s
    }

    /// Whether a loop of tool calls has lost its reasoning. The prompt had so many tokens in `common` with earlier ones, at
    /// least, and the loop begins within `start`.
    pub(super) fn has_dropped_reasoning(&mut self, common: u32, start: [u32; 2], has_reasoning: bool) -> bool {
        let before = self.drops_reasoning;
        if common < start[0] {
            return has_reasoning && before != Some(false);
        }
        let ends_there = common <= start[1];
        self.drops_reasoning = Some(ends_there);
        // An engine may have evicted just these blocks, but hardly twice in a row.
        ends_there && (has_reasoning || before == Some(true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_that_has_computed_nothing_is_as_fast_as_the_last_one() {
        let mut experience = Experience::default();
        assert_eq!([0, 136, 0].map(|measured| experience.tokens_per_s(measured)), [None, Some(136), Some(136)]);
    }

    #[test]
    fn an_evicted_prompt_is_judged_by_the_last_one_that_was_not() {
        let judged = |has_reasoning, commons: [u32; 4]| {
            let mut experience = Experience::default();
            commons.map(|common| experience.has_dropped_reasoning(common, [900, 1_100], has_reasoning))
        };
        assert_eq!(judged(true, [1_000, 0, 5_000, 0]), [true, true, false, false]);
        assert_eq!(judged(false, [1_000, 5_000, 1_000, 1_000]), [false, false, false, true]);
    }
}
