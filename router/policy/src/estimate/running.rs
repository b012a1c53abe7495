//! The answers that an endpoint generates, and the tokens of context that run there.
//!
//! With each step, every answer gets a token. So how far each one has got follows from the duration of the steps, and
//! no answer has to be counted token by token. Steps that compute prompts take longer, and an answer that was preempted
//! stands still. For streams, a count corrects that now and then.

use std::collections::BTreeMap;
use std::time::Instant;

use super::held::Held;
use super::step::{Observation, Step};
use crate::Ticket;

/// What an endpoint generates answers for.
#[derive(Debug)]
pub(super) struct Running {
    answers: BTreeMap<Ticket, Answer>,
    /// Tokens of their prompts.
    prompt_tokens: f64,
    /// Requests of other routers that run there. They are taken to be as long as this router's, unless their memory shows
    /// that they are longer.
    others: Held,
    total: Total,
    at: Instant,
    /// Sum of [`Answer::begun_steps`].
    begun_steps: f64,
}

/// An answer that has begun.
#[derive(Clone, Copy, Debug)]
struct Answer {
    prompt_tokens: f64,
    since: Instant,
    /// The endpoint's totals at that time.
    then: Total,
    /// The work for prompts that it had done by then.
    work: f64,
    /// [`Total::steps`], less the tokens that it has.
    begun_steps: f64,
}

/// What has happened at the endpoint so far.
#[derive(Clone, Copy, Debug, Default)]
struct Total {
    steps: f64,
    /// Tokens of context that ran, times the seconds that they did.
    context_seconds: f64,
}

impl Running {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            answers: BTreeMap::new(),
            prompt_tokens: 0.0,
            others: Held::default(),
            total: Total::default(),
            at: now,
            begun_steps: 0.0,
        }
    }

    /// Whether none of this router's requests runs there.
    pub(super) fn is_idle(&self) -> bool {
        self.answers.is_empty()
    }

    /// Requests that run there, including those of other routers.
    pub(super) fn requests(&self) -> f64 {
        self.answers.len() as f64 + self.others.requests
    }

    /// Tokens of context that run there. `typical`: those of a request, if only other routers have any there.
    pub(super) fn context_tokens(&self, typical: f64) -> f64 {
        let tokens = self.prompt_tokens + self.generated();
        let each = if self.answers.is_empty() { typical } else { tokens / self.answers.len() as f64 };
        tokens + (self.others.requests * each).max(self.others.tokens)
    }

    /// Tokens of all answers so far.
    pub(super) fn generated(&self) -> f64 {
        (self.answers.len() as f64 * self.total.steps - self.begun_steps).max(0.0)
    }

    /// Lets the answers go on until now.
    pub(super) fn go_on(&mut self, now: Instant, step: &Step) {
        let seconds = now.saturating_duration_since(self.at).as_secs_f64();
        if seconds > 0.0 {
            let context = self.context_tokens(0.0);
            let step_seconds = step.seconds(context);
            let steps = if step_seconds > 0.0 { seconds / step_seconds } else { 0.0 };
            self.total.steps += steps;
            self.total.context_seconds += (context + self.requests() * steps / 2.0) * seconds;
            self.at = now;
        }
    }

    /// These requests of other routers run there from now on.
    pub(super) fn beside(&mut self, others: Held) {
        self.others = others;
    }

    /// An answer begins. `work`: as in [`Answer`].
    pub(super) fn begin(&mut self, ticket: Ticket, tokens: u32, work: f64) {
        let Self { at: since, total: then, .. } = *self;
        let answer = Answer { prompt_tokens: tokens.into(), since, then, work, begun_steps: then.steps };
        self.answers.insert(ticket, answer);
        self.prompt_tokens += answer.prompt_tokens;
        self.begun_steps += answer.begun_steps;
    }

    /// An answer has so many tokens by now.
    pub(super) fn count(&mut self, ticket: Ticket, tokens: u32) {
        let Some(answer) = self.answers.get_mut(&ticket) else { return };
        let begun_steps = self.total.steps - f64::from(tokens);
        self.begun_steps += begun_steps - answer.begun_steps;
        answer.begun_steps = begun_steps;
    }

    /// An answer has ended, if it had begun. Returns its tokens.
    pub(super) fn end(&mut self, ticket: Ticket) -> f64 {
        let Some(answer) = self.answers.remove(&ticket) else { return 0.0 };
        let tokens = self.total.steps - answer.begun_steps;
        self.prompt_tokens -= answer.prompt_tokens;
        self.begun_steps -= answer.begun_steps;
        if self.answers.is_empty() {
            // Sums of many numbers would drift.
            *self = Self { others: self.others, ..Self::new(self.at) };
        }
        tokens
    }

    /// What has happened since the first token of an answer that has so many by now. `work`: that for all prompts so far.
    /// `None`: it has not begun, or just now.
    pub(super) fn since_first_token(&self, ticket: Ticket, tokens: u32, work: f64) -> Option<Observation> {
        let answer = self.answers.get(&ticket)?;
        let seconds = self.at.saturating_duration_since(answer.since).as_secs_f64();
        let context_tokens = (self.total.context_seconds - answer.then.context_seconds) / seconds;
        let steps = tokens.saturating_sub(1);
        (seconds > 0.0).then_some(Observation { steps, seconds, context_tokens, work: work - answer.work })
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "answers need some instant to begin at")]
mod tests {
    use std::time::Duration;

    use super::*;

    const STEP: Step = Step { base: 0.1, per_context_token: 0.0, per_prefill_token: 0.0 };

    #[test]
    fn answers_grow_with_each_step_and_leave_nothing_behind() {
        let start = Instant::now();
        let at = |seconds: f64| start + Duration::from_secs_f64(seconds);
        let mut running = Running::new(start);
        running.begin(Ticket(1), 1000, 0.0);
        running.go_on(at(1.0), &STEP);
        running.begin(Ticket(2), 1000, 0.0);
        running.go_on(at(2.0), &STEP);
        let tokens = [running.context_tokens(0.0), running.generated()];
        assert_eq!(tokens.map(f64::round), [2030.0, 30.0], "20 and 10 tokens were generated");
        running.beside(Held { requests: 2.0, tokens: 500.0 });
        assert_eq!(running.context_tokens(0.0).round(), 4060.0, "another router has as many there");
        running.end(Ticket(1));
        running.end(Ticket(2));
        assert_eq!((running.context_tokens(500.0), running.requests()), (1000.0, 2.0));
        assert_eq!(running.context_tokens(10.0), 500.0, "they have at least what they hold");
    }

    #[test]
    fn an_answer_shows_what_happened_since_its_first_token() {
        let start = Instant::now();
        let mut running = Running::new(start);
        running.begin(Ticket(1), 1000, 5_000.0);
        running.go_on(start + Duration::from_secs(1), &STEP);
        running.begin(Ticket(2), 1000, 5_500.0);
        running.go_on(start + Duration::from_secs(2), &STEP);
        let seen = running.since_first_token(Ticket(1), 16, 5_500.0).unwrap();
        assert_eq!((seen.steps, seen.seconds, seen.work), (15, 2.0, 500.0));
        assert!((1500.0..1525.0).contains(&seen.context_tokens), "{seen:?}");
        assert!(running.since_first_token(Ticket(3), 16, 0.0).is_none());
    }
}
