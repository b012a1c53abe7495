//! An engine's speeds. First tokens show how fast it computes and loads prompts, and later tokens how long its steps take.

use std::time::Duration;

use super::booking::Booking;
use super::median::Median;
use super::rate::{Rate, Rates};
use super::step::{Observation, Step, StepRegression};
use crate::Priors;

/// The way to an engine's scheduler and back may take so long, however fast its steps are: through the network, and a
/// server that parses and tokenises for many requests at once.
pub(crate) const LATENCY_SECONDS: f64 = 0.1;

/// What one engine has shown, and what follows from comparing that with the others.
#[derive(Debug)]
pub(super) struct Speeds {
    pub(super) measured: Rates,
    pub(super) regression: StepRegression,
    usual_step: Median<7>,
    /// Its step and its prefill rate, as of the last comparison.
    pub(super) step: Step,
    pub(super) prefill: Rate,
    /// As in [`CommonSpeeds`], as of the last comparison.
    pub(super) is_prefill_known: bool,
}

/// The speeds of the engines of a model, as if they were equal.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommonSpeeds {
    step: Step,
    prefill_tokens_per_second: f64,
    /// That speed was set or measured, or follows from measured steps. Otherwise it is a default, or the least speed that
    /// is ever assumed.
    is_prefill_known: bool,
}

/// A prefill, as timed by its first token.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prefill {
    /// Least and most [work](Priors::work) that it may have been.
    pub(super) work: [u32; 2],
    /// Time from its turn to its first token, less the steps that this takes in any case.
    pub(super) seconds: f64,
    pub(super) beside_others: bool,
}

impl CommonSpeeds {
    /// `has_stepped`: any of the engines has sent a token. `is_shared`: other routers have requests there.
    pub(super) fn of<'s>(
        all: impl Iterator<Item = &'s Speeds> + Clone,
        has_stepped: bool,
        is_shared: bool,
        priors: &Priors,
    ) -> Self {
        let measured = Rate::common(all.clone().map(|one| &one.measured.prefill), prior(priors));
        let known = measured.or(priors.configured_prefill());
        let mut regressions = all.map(|one| &one.regression);
        // First tokens may have waited behind prompts of other routers. That error would be a far larger one of the step.
        let step = StepRegression::common(regressions.clone(), priors, known.filter(|_| !is_shared));
        let inferred = priors.prefill_by(has_stepped.then_some(step));
        let follows_steps = inferred <= step.per_prefill_token.recip() && regressions.any(StepRegression::is_known);
        Self {
            step,
            prefill_tokens_per_second: known.unwrap_or(inferred),
            is_prefill_known: known.is_some() || follows_steps,
        }
    }
}

impl Speeds {
    pub(super) fn new(priors: &Priors) -> Self {
        let measured = Rates::new(priors);
        Self {
            measured,
            regression: StepRegression::default(),
            usual_step: Median::default(),
            step: priors.step(),
            prefill: measured.prefill,
            is_prefill_known: false,
        }
    }

    pub(super) fn fade(&mut self, elapsed: Duration, priors: &Priors) {
        self.measured.fade(elapsed, priors);
        self.regression.fade(elapsed);
    }

    /// Takes the common speeds, as far as its own responses do not differ from them.
    pub(super) fn compare(&mut self, common: &CommonSpeeds, priors: &Priors) {
        let slowness = self.regression.slowness(common.step);
        self.step = common.step.times(slowness);
        // A GPU whose steps are slower computes prompts more slowly, too, unless its first tokens show otherwise.
        self.prefill = self.measured.prefill.among(common.prefill_tokens_per_second / slowness, prior(priors));
        self.is_prefill_known = common.is_prefill_known;
    }

    /// Learns the duration of steps. Tokens that a busy server or a proxy has held up arrive in a burst, which says nothing
    /// about them. If the engine has really become that much faster, most responses will show it.
    pub(super) fn learn_step(&mut self, observation: Observation) {
        /// Steps without prompts may be so many times shorter than the usual ones.
        const SPEEDUP_MAX: f64 = 3.0;
        self.usual_step.add(observation.step_seconds());
        let credible_seconds = self.usual_step.get() / SPEEDUP_MAX;
        if observation.step_seconds() >= credible_seconds {
            self.regression.observe(observation, credible_seconds);
        }
    }

    /// Learns the prefill rate. Nothing changes if the time is consistent with the current one. `tpot_seconds`: the
    /// duration of a step now.
    pub(super) fn learn_prefill(
        &mut self,
        Prefill { work: [least, most], seconds, beside_others }: Prefill,
        tpot_seconds: f64,
    ) {
        /// Beside other requests, a prefill counts as at most so many times slower than predicted. More may have been a
        /// wait at an unknown limit: if that counted as computing, the next wait would not seem late.
        const SLOWDOWN_MAX: f64 = 3.0;
        /// So many seconds count in any case: a wait for room lasts longer.
        const CREDIBLE_SECONDS: f64 = 0.25;
        let work = match [least, most].map(|work| self.measured.prefill.seconds_for(work)) {
            [soonest, _] if seconds <= soonest => least,
            [_, latest] if seconds >= latest => most,
            _ => return,
        };
        // When a first token comes also depends on the steps around it, and on the latency. These would drown a short
        // prompt: an engine that got some would look slow, and get only short ones from then on.
        let predicted = self.prefill.seconds_for(work);
        if predicted >= tpot_seconds.max(LATENCY_SECONDS) || seconds > tolerated_seconds(tpot_seconds) {
            let most = if beside_others { (SLOWDOWN_MAX * predicted).max(CREDIBLE_SECONDS) } else { seconds };
            self.measured.prefill.observe(work, Duration::from_secs_f64(seconds.min(most)));
        }
    }

    /// Learns the speed of loads from a first token that `took` so long after its turn, and the `whole` time after its
    /// routing.
    pub(super) fn learn_loading(&mut self, took: Duration, whole: Duration, booking: &Booking, priors: &Priors) {
        let terms = &booking.terms;
        let rest = Duration::try_from_secs_f64(priors.load_start_ms / 1e3 + terms.prefill_seconds).unwrap_or_default();
        // A load behind a queue is hidden by the wait, and loads from two sources cannot be told apart.
        match (terms.local_tokens, terms.peer_tokens) {
            // Others may overtake a request while it loads, so the time since its routing counts.
            (tokens @ 1.., 0) if booking.is_first => self.measured.local.observe(tokens, whole.saturating_sub(rest)),
            // A request that was overtaken took longer than its fetch. It would make links look slower than they are,
            // and leave them idle.
            (0, tokens @ 1..) if booking.is_first && booking.links_free && took == whole => {
                self.measured.peer.observe(tokens, took.saturating_sub(rest));
            }
            _ => {}
        }
    }
}

/// Time by which a first token may be late without any fault of the engine: four steps, and the latency.
pub(super) fn tolerated_seconds(tpot_seconds: f64) -> f64 {
    4.0 * tpot_seconds + LATENCY_SECONDS
}

fn prior(priors: &Priors) -> f64 {
    Rate::prior(priors.prefill_tokens_per_second).tokens_per_second()
}
