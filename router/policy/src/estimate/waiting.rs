//! The prompts that an endpoint was sent, and whose first tokens have not come yet.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::prefixes::Prefixes;
use super::rate::Rate;
use crate::{Beginning, Ticket};

/// Prompts in routing order, which is also the order of tickets. Each decision iterates over all of them.
#[derive(Debug)]
pub(super) struct WaitingPrompts {
    prompts: VecDeque<Prompt>,
    /// Start of the current prefill work: non-streamed answers whose first tokens came unseen, then the first of
    /// `prompts`.
    busy_since: Instant,
    /// Predicted prefill time of those non-streamed answers, in seconds.
    unseen_seconds: f64,
    /// Most seconds that the prompts of other routers were to take there, since none of these waited.
    others_seconds: f64,
}

/// A prompt whose first token is awaited.
#[derive(Clone, Debug)]
pub(super) struct Prompt {
    pub(super) ticket: Ticket,
    pub(super) tokens: u32,
    /// Tokens that no earlier prompt there has in common with it.
    pub(super) own_tokens: u32,
    pub(super) computed_tokens: u32,
    /// [`Priors::work`](crate::Priors::work) for those.
    pub(super) work: u32,
    pub(super) prefill_seconds: f64,
    /// Seconds of these for its adapter and its tokens. The rest is a step, which it shares with other prompts.
    pub(super) computing_seconds: f64,
    /// Those for its adapter.
    pub(super) adapter_seconds: f64,
    /// Seconds more, if the tokens that are only guessed to be cached have been evicted.
    pub(super) evicted_seconds: f64,
    /// Beginning of the prompt; empty if part of it is fetched, because others may then have their turn before it.
    pub(super) beginning: Beginning,
    /// Whether the answer is streamed: otherwise, its first token is never seen.
    pub(super) streamed: bool,
    /// When its loads are done.
    pub(super) loaded: Instant,
    /// When its first token is due, if the requests ahead of it take as long as predicted.
    pub(super) due: Instant,
}

impl Prompt {
    /// Seconds of its prefill that are left, if its first token comes when it is due.
    fn seconds_left(&self, now: Instant) -> f64 {
        self.due.saturating_duration_since(now).as_secs_f64().min(self.prefill_seconds)
    }

    /// Seconds by which it makes a queue longer: it takes only its share of a step. Without a stream, a whole one counts,
    /// since no first token will show when it has left the queue.
    fn seconds_in_queue(&self) -> f64 {
        if !self.streamed || self.computed_tokens >= WaitingPrompts::STEP_TOKENS {
            return self.prefill_seconds;
        }
        let share = f64::from(self.computed_tokens) / f64::from(WaitingPrompts::STEP_TOKENS);
        self.computing_seconds + share * (self.prefill_seconds - self.computing_seconds)
    }
}

impl WaitingPrompts {
    /// Prompt tokens that an engine may compute in one step, of one prompt or of several.
    const STEP_TOKENS: u32 = 8192;

    pub(super) fn new(now: Instant) -> Self {
        Self { prompts: VecDeque::new(), busy_since: now, unseen_seconds: 0.0, others_seconds: 0.0 }
    }

    /// Adds a prompt. Returns whether its prefill can begin at once.
    pub(super) fn add(&mut self, now: Instant, prompt: Prompt) -> bool {
        let alone = self.prompts.is_empty();
        if alone {
            self.others_seconds = 0.0;
            self.next_turn(now);
        }
        self.prompts.push_back(prompt);
        alone
    }

    /// Prompts of other routers wait there, which take so many seconds.
    pub(super) fn beside(&mut self, seconds: f64) {
        self.others_seconds = self.others_seconds.max(seconds);
    }

    /// Tokens for which the prompts have no KV memory yet.
    pub(super) fn own_tokens(&self) -> f64 {
        self.prompts.iter().map(|prompt| f64::from(prompt.own_tokens)).sum()
    }

    /// Finds their own tokens anew, after a request has ended whose prefix they may have shared.
    pub(super) fn recount(&mut self, prefixes: &Prefixes) {
        let Some(first) = self.prompts.front() else { return };
        for (ticket, tokens) in prefixes.added_from(first.ticket) {
            if let Some(at) = self.find(ticket) {
                self.prompts[at].own_tokens = tokens;
            }
        }
    }

    /// Predicts them anew, since the endpoint is faster or slower than it seemed. At the start, a queue would otherwise seem
    /// many times longer than one that forms a moment later.
    pub(super) fn predict_anew(&mut self, step_seconds: f64, prefill: &Rate) {
        for prompt in &mut self.prompts {
            prompt.computing_seconds = prompt.adapter_seconds + prefill.seconds_for(prompt.work);
            prompt.prefill_seconds = step_seconds + prompt.computing_seconds;
        }
    }

    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.prompts.len()).unwrap_or(u32::MAX)
    }

    /// Seconds until a request that came now would have its turn.
    pub(super) fn seconds(&self, now: Instant) -> f64 {
        let first = self.prompts.front().map_or(0.0, |prompt| prompt.prefill_seconds);
        let behind: f64 = self.prompts.iter().skip(1).map(Prompt::seconds_in_queue).sum();
        // At most the time of the first request: the queue of a late endpoint must not shrink just because time passes.
        let spent = now.saturating_duration_since(self.busy_since).as_secs_f64() - self.unseen_seconds;
        first - spent.clamp(0.0, first) + behind
    }

    /// Seconds that a request that came now would wait at least. Unlike [`WaitingPrompts::seconds`], this takes
    /// non-streamed answers to begin when they are due: otherwise, a request might be refused because of answers that
    /// are already being generated. Streamed answers without a first token are known to wait, except for the first one,
    /// and those behind it whose prompts may be computed in the same step.
    pub(super) fn least_seconds(&self, now: Instant) -> f64 {
        let first = self.prompts.iter().find(|prompt| prompt.streamed);
        let mut step = first.map_or(0, |first| first.computed_tokens.saturating_add(Self::STEP_TOKENS));
        let left = |prompt: &Prompt| {
            if !prompt.streamed {
                return prompt.seconds_left(now);
            }
            let in_step = prompt.computed_tokens.min(step);
            step -= in_step;
            let share_behind = 1.0 - f64::from(in_step) / f64::from(prompt.computed_tokens);
            prompt.seconds_left(now).max(share_behind * prompt.prefill_seconds)
        };
        self.prompts.iter().map(left).sum()
    }

    /// The next prompt, if its first token is late by more than `tolerated`, even if all prompts that begin in a step are
    /// computed at once, those of other routers come first, and no guess of cached tokens holds. Not known behind answers whose
    /// first tokens are never seen.
    pub(super) fn late(&self, now: Instant, tolerated: Duration) -> Option<&Prompt> {
        let next = self.prompts.front().filter(|next| next.streamed && self.unseen_seconds == 0.0)?;
        let mut tokens = 0;
        let in_step = self.prompts.iter().take_while(|prompt| {
            let is_begun = tokens < Self::STEP_TOKENS;
            tokens += prompt.computed_tokens;
            is_begun
        });
        // With a step for each, a long queue of short prompts would never be late.
        let behind = in_step.skip(1).map(|prompt| prompt.seconds_in_queue() + prompt.evicted_seconds).sum::<f64>();
        let most = 2.0 * (next.prefill_seconds + next.evicted_seconds) + behind;
        (now > next.due + tolerated + Duration::from_secs_f64(most + self.others_seconds)).then_some(next)
    }

    /// Those with this ticket or a later one.
    pub(super) fn since(&self, ticket: Ticket) -> impl Iterator<Item = &Prompt> {
        self.prompts.range(self.prompts.partition_point(|prompt| prompt.ticket < ticket)..)
    }

    /// Leading tokens of a prompt that will have been computed for another request by its turn.
    pub(super) fn coming(&self, prompt: &Beginning) -> u32 {
        prompt.shared_tokens(self.prompts.iter().map(|other| &other.beginning))
    }

    /// Handles a first token. Returns how long the prefill took, if the request was waiting, and the prompts whose
    /// answers have begun: its own is the last.
    pub(super) fn first_token(&mut self, now: Instant, ticket: Ticket) -> Option<(Duration, Vec<Prompt>)> {
        let at = self.find(ticket)?;
        let own = self.prompts.remove(at)?;
        // Non-streamed answers ahead of it have begun, too.
        let has_begun = |one: &Prompt| one.ticket < ticket && !one.streamed && one.loaded <= now;
        let mut begun: Vec<_> = self.prompts.iter().filter(|one| has_begun(one)).cloned().collect();
        self.prompts.retain(|one| !has_begun(one));
        self.unseen_seconds += begun.iter().map(|one| one.prefill_seconds).sum::<f64>();
        // It was not seen when one prefill ended and the next began, so the time is divided by their predicted
        // durations.
        let all = now.saturating_duration_since(self.busy_since);
        let both = (self.unseen_seconds + own.prefill_seconds).max(f64::MIN_POSITIVE);
        let unseen = all.mul_f64(self.unseen_seconds / both);
        begun.push(own);
        self.next_turn(now);
        self.move_up(now);
        Some((all.saturating_sub(unseen), begun))
    }

    /// The next prompt, if its answer is not streamed, and should have begun by now if there is room for it. Those behind a
    /// streamed answer cannot begin before its first token is seen.
    pub(super) fn next_unseen(&self, now: Instant) -> Option<&Prompt> {
        let next = self.prompts.front().filter(|next| !next.streamed)?;
        let turn = next.loaded.max(self.busy_since + Duration::from_secs_f64(self.unseen_seconds));
        (turn + Duration::from_secs_f64(next.prefill_seconds) <= now).then_some(next)
    }

    /// Removes that prompt.
    pub(super) fn presume_first_token(&mut self) -> Option<Prompt> {
        let next = self.prompts.pop_front()?;
        // With a step for each, a queue that gets several prompts in a step would seem to grow forever.
        self.unseen_seconds += next.computing_seconds;
        Some(next)
    }

    /// Removes a request whose first token was not seen. If it was behind another one, the start time of that one is
    /// kept: the endpoint would otherwise look faster than it is.
    pub(super) fn leave(&mut self, now: Instant, ticket: Ticket) -> Option<Prompt> {
        let at = self.find(ticket)?;
        let left = self.prompts.remove(at);
        if at == 0 {
            self.next_turn(now);
        }
        self.move_up(now);
        left
    }

    fn find(&self, ticket: Ticket) -> Option<usize> {
        self.prompts.binary_search_by_key(&ticket, |prompt| prompt.ticket).ok()
    }

    /// Starts the clock for the first of `prompts`.
    fn next_turn(&mut self, now: Instant) {
        self.busy_since = now;
        self.unseen_seconds = 0.0;
    }

    /// Makes first tokens due earlier, after a request has left sooner than predicted.
    fn move_up(&mut self, now: Instant) {
        let mut turn = now;
        for prompt in &mut self.prompts {
            let due = turn.max(prompt.loaded) + Duration::from_secs_f64(prompt.prefill_seconds);
            prompt.due = prompt.due.min(due);
            turn += Duration::from_secs_f64(prompt.seconds_left(now).min(prompt.seconds_in_queue()));
        }
    }
}
