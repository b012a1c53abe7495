//! The answers that an endpoint generates, and the tokens of context that run there.
//!
//! With each step, every answer gets a token. So how far each one has got follows from the duration of the steps, and
//! no answer has to be counted token by token. Now and then, a count corrects that: steps that compute prompts take longer,
//! and an answer that was preempted stands still.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::held::Held;
use crate::Ticket;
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
    /// Seconds in which prompts were computed, by the predictions.
    prompt_seconds: f64,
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

    /// The same, with these requests of other routers from now on.
    pub(super) fn advance(&mut self, now: Instant, step: &Step, others: Held) {
        self.go_on(now, step);
        self.others = others;
    }

    /// An answer begins. `prompt_seconds`: predicted duration of the prompts that were computed since the last one.
    /// `unseen_tokens`: as in [`Answer`].
    pub(super) fn begin(&mut self, ticket: Ticket, tokens: u32, prompt_seconds: f64, unseen_tokens: Option<f64>) {
        self.total.prompt_seconds += prompt_seconds;
        let prompt_tokens = f64::from(tokens);
        let begun_steps = self.total.steps;
        self.insert(
            ticket,
            Answer { prompt_tokens, unseen_tokens, was_stopped: false, since: self.at, then: self.total, begun_steps },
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

    /// The pace of an answer that has so many tokens by now: the mean context since its first token, and the time that
    /// each token took, without that for other prompts. `None`: that is too short a time.
    pub(super) fn pace(&self, ticket: Ticket, tokens: u32) -> Option<(f64, Duration)> {
        /// Fewer tokens show little: they may have come in one piece.
        const TOKENS_MIN: u32 = 8;
        /// The predicted duration of prompts may be too long, but answers go on in between.
        const SHARE_MIN: f64 = 0.3;
        let answer = self.answers.get(&ticket).filter(|_| tokens >= TOKENS_MIN)?;
        let seconds = self.at.saturating_duration_since(answer.since).as_secs_f64();
        let prompts = self.total.prompt_seconds - answer.then.prompt_seconds;
        let each = (seconds - prompts).max(SHARE_MIN * seconds) / f64::from(tokens - 1);
        let context = (self.total.context_seconds - answer.then.context_seconds) / seconds;
        (seconds > 0.0).then(|| (context, Duration::from_secs_f64(each)))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "answers need some instant to begin at")]
mod tests {
    use super::*;

    const STEP: Step = Step { empty: 0.1, each: 0.0 };

    #[test]
    fn answers_grow_with_each_step_and_leave_nothing_behind() {
        let start = Instant::now();
        let at = |seconds: f64| start + Duration::from_secs_f64(seconds);
        let mut running = Running::new(start);
        running.begin(Ticket(1), 1000, 0.0, None);
        running.advance(at(1.0), &STEP, Held::default());
        running.begin(Ticket(2), 1000, 0.0, None);
        running.advance(at(2.0), &STEP, Held::default());
        let tokens = [running.context_tokens(0.0), running.generated()];
        assert_eq!(tokens.map(f64::round), [2030.0, 30.0], "20 and 10 tokens were generated");
        running.advance(at(2.0), &STEP, Held { requests: 2.0, tokens: 500.0 });
        assert_eq!(running.context_tokens(0.0).round(), 4060.0, "another router has as many there");
        running.end(Ticket(1));
        running.end(Ticket(2));
        assert_eq!((running.context_tokens(500.0), running.requests()), (1000.0, 2.0));
        assert_eq!(running.context_tokens(10.0), 500.0, "they have at least what they hold");
    }

    #[test]
    fn the_pace_is_that_since_the_first_token_without_other_prompts() {
        let start = Instant::now();
        let mut running = Running::new(start);
        running.begin(Ticket(1), 1000, 5.0, None);
        running.advance(start + Duration::from_secs(1), &STEP, Held::default());
        running.begin(Ticket(2), 1000, 0.5, None);
        running.advance(start + Duration::from_secs(2), &STEP, Held::default());
        let (context, token) = running.pace(Ticket(1), 16).unwrap();
        assert_eq!(token, Duration::from_millis(100), "1.5 s for 15 tokens");
        assert!((1500.0..1525.0).contains(&context), "{context}");
        assert_eq!(running.pace(Ticket(1), 7), None);
        assert_eq!(running.pace(Ticket(3), 16), None);
    }
}
