//! The answers that an endpoint generates, and the tokens of context that run there.
//!
//! With each step, every answer gets a token. So how far each one has got follows from the duration of the steps, and
//! no answer has to be counted token by token. Steps that compute prompts take longer, and an answer that was preempted
//! stands still. For streams, a count corrects that now and then; for the others, it is predicted.

use std::collections::BTreeMap;
use std::time::Instant;

use super::held::Held;
use crate::Ticket;
use crate::pace::Observation;
use crate::step::Step;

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
    /// Seconds of [delay](Running::delay) that have yet to pass.
    delay_seconds: f64,
}

/// An answer that has begun.
#[derive(Clone, Copy, Debug)]
struct Answer {
    prompt_tokens: f64,
    /// If it is not streamed: the memory that its prompt takes beside the others.
    unseen_tokens: Option<f64>,
    was_stopped: bool,
    since: Instant,
    /// The endpoint's totals at that time.
    then: Total,
    /// The work for prompts that it had done by then.
    work: f64,
    /// [`Total::steps`], less the tokens that it has.
    begun_steps: f64,
}

/// An answer that is not streamed, and stands still.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stopped {
    answer: Answer,
    pub(super) generated: f64,
}

impl Stopped {
    /// Tokens for which it needs memory to go on.
    pub(super) fn tokens(&self) -> f64 {
        self.answer.unseen_tokens.unwrap_or(0.0) + self.generated
    }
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
            delay_seconds: 0.0,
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
        /// Most of the time that is for a delay: answers go on between prompts. Chosen in the simulator.
        const DELAY_MAX: f64 = 0.7;
        let seconds = now.saturating_duration_since(self.at).as_secs_f64();
        if seconds > 0.0 {
            let context = self.context_tokens(0.0);
            let step_seconds = step.seconds(context);
            let delay = self.delay_seconds.min(DELAY_MAX * seconds);
            self.delay_seconds -= delay;
            let steps = if step_seconds > 0.0 { (seconds - delay) / step_seconds } else { 0.0 };
            self.total.steps += steps;
            self.total.context_seconds += (context + self.requests() * steps / 2.0) * seconds;
            self.at = now;
        }
    }

    /// These requests of other routers run there from now on.
    pub(super) fn beside(&mut self, others: Held) {
        self.others = others;
    }

    /// A prompt has delayed the answers by so many seconds.
    pub(super) fn delay(&mut self, seconds: f64) {
        if !self.is_idle() {
            self.delay_seconds += seconds;
        }
    }

    /// An answer begins. `work` and `unseen_tokens`: as in [`Answer`].
    pub(super) fn begin(&mut self, ticket: Ticket, tokens: u32, work: f64, unseen_tokens: Option<f64>) {
        let Self { at: since, total: then, .. } = *self;
        let prompt_tokens = f64::from(tokens);
        let begun_steps = then.steps;
        self.insert(
            ticket,
            Answer { prompt_tokens, unseen_tokens, was_stopped: false, since, then, work, begun_steps },
        );
    }

    fn insert(&mut self, ticket: Ticket, answer: Answer) {
        self.answers.insert(ticket, answer);
        self.prompt_tokens += answer.prompt_tokens;
        self.begun_steps += answer.begun_steps;
    }

    /// Whether the last of several answers could stand still without anybody seeing it.
    pub(super) fn may_preempt(&self) -> bool {
        self.answers.len() > 1 && self.answers.last_key_value().is_some_and(|(_, last)| last.unseen_tokens.is_some())
    }

    /// Stops the last answer.
    pub(super) fn preempt(&mut self) -> Option<(Ticket, Stopped)> {
        let (&ticket, &answer) = self.answers.last_key_value()?;
        Some((ticket, Stopped { answer, generated: self.end(ticket) }))
    }

    pub(super) fn resume(&mut self, ticket: Ticket, Stopped { answer, generated }: Stopped) {
        self.insert(ticket, Answer { begun_steps: self.total.steps - generated, was_stopped: true, ..answer });
    }

    /// Whether an answer has begun, and was never stopped.
    pub(super) fn has_run_through(&self, ticket: Ticket) -> bool {
        self.answers.get(&ticket).is_some_and(|answer| !answer.was_stopped)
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
    /// `None`: it has not begun, or just now, or was stopped: the totals may have begun anew meanwhile.
    pub(super) fn since_first_token(&self, ticket: Ticket, tokens: u32, work: f64) -> Option<Observation> {
        let answer = self.answers.get(&ticket).filter(|answer| !answer.was_stopped)?;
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

    const STEP: Step = Step::of(0.1, 0.0);

    #[test]
    fn answers_grow_with_each_step_and_leave_nothing_behind() {
        let start = Instant::now();
        let at = |seconds: f64| start + Duration::from_secs_f64(seconds);
        let mut running = Running::new(start);
        running.begin(Ticket(1), 1000, 0.0, None);
        running.go_on(at(1.0), &STEP);
        running.begin(Ticket(2), 1000, 0.0, None);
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
    fn answers_grow_less_while_prompts_are_computed() {
        let start = Instant::now();
        let mut running = Running::new(start);
        running.delay(5.0);
        running.begin(Ticket(1), 1000, 0.0, None);
        running.delay(0.5);
        running.go_on(start + Duration::from_secs(2), &STEP);
        assert_eq!(running.generated().round(), 15.0, "its own prompt came before it");
    }

    #[test]
    fn an_answer_that_was_stopped_shows_nothing() {
        let start = Instant::now();
        let mut running = Running::new(start);
        running.begin(Ticket(1), 1000, 0.0, None);
        running.go_on(start + Duration::from_secs(10), &STEP);
        running.begin(Ticket(2), 1000, 0.0, Some(1000.0));
        let (ticket, stopped) = running.preempt().unwrap();
        running.end(Ticket(1));
        running.resume(ticket, stopped);
        running.go_on(start + Duration::from_secs(11), &STEP);
        let seen = running.since_first_token(ticket, 16, 0.0);
        assert!(seen.is_none(), "{seen:?}");
    }

    #[test]
    fn an_answer_shows_what_happened_since_its_first_token() {
        let start = Instant::now();
        let mut running = Running::new(start);
        running.begin(Ticket(1), 1000, 5_000.0, None);
        running.go_on(start + Duration::from_secs(1), &STEP);
        running.begin(Ticket(2), 1000, 5_500.0, None);
        running.go_on(start + Duration::from_secs(2), &STEP);
        let seen = running.since_first_token(Ticket(1), 16, 5_500.0).unwrap();
        assert_eq!((seen.steps, seen.seconds, seen.work), (15, 2.0, 500.0));
        assert!((1500.0..1525.0).contains(&seen.context_tokens), "{seen:?}");
        assert!(running.since_first_token(Ticket(3), 16, 0.0).is_none());
    }
}
