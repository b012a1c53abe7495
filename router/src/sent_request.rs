//! A request that was sent to an engine: its prompt, what was expected of the endpoint that has it, and what the answer
//! has shown so far.
//!
//! The request's path works with this. `weft explain`, the console and traces show a [`Record`], which gets from here
//! what is final: the endpoints that were picked, the first token, the engine's counts, and the end.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use parking_lot::MutexGuard;
use weft_engines::endpoint::Number;
use weft_engines::outcome::Outcome;
use weft_policy::{Overlap, Terms};
use weft_prompts::fingerprints::Fingerprints;
use weft_prompts::keeper::StoredPrompt;
use weft_prompts::prompt::{FoundBy, HandedOver};
use weft_prompts::tracker::Tracked;
use weft_types::{EndpointId, IndexKey, RequestTag, TenantId};

use crate::accounting::{Account, Accounting, Ended};
use crate::cache_creation::{self, CacheCreation};
use crate::explain::{Attempt, Entry, Explain, Record, Waiting};
use crate::prompt_summary::{PromptSummary, scaled};
use crate::usage::Usage;

/// A request, from when it was sent to its first endpoint until it has ended.
#[derive(Debug)]
pub(crate) struct SentRequest {
    /// When the whole body had arrived.
    pub(crate) at: Instant,
    pub(crate) tenant: Option<TenantId>,
    pub(crate) prompt: PromptSummary,
    /// The endpoint that has the request, or had it last.
    pub(crate) to: SentTo,
    /// The endpoint that computed the prompt for another one, if any did.
    pub(crate) handed_over: Option<HandedOver>,
    /// Time from `at` to the first byte of a streamed answer.
    pub(crate) ttft: Option<Duration>,
    /// The engine's own counts.
    pub(crate) usage: Option<Usage>,
    pub(crate) record: Entry,
    /// Its part of the report, and where that goes; `None`: it has no prompt.
    pub(crate) account: Option<(Account, Arc<Accounting>)>,
}

/// An endpoint that a request was sent to, and what was expected there.
#[derive(Debug)]
pub(crate) struct SentTo {
    /// The endpoint's number in the history.
    pub(crate) number: Number,
    pub(crate) overlap: Overlap,
    pub(crate) terms: Terms,
    /// Leading tokens of the prompt that the endpoint was sent before, if what it has is estimated.
    pub(crate) sent_before: Option<u32>,
    /// Last full block of the prompt, as the endpoint would report it.
    pub(crate) last_block: Option<IndexKey>,
    /// Time from when the whole body had arrived to the decision.
    pub(crate) took: Duration,
    /// The prompt at the endpoint's node; `None`: there is no node.
    pub(crate) tracked: Option<Tracked>,
    /// The name under which that node knows the request.
    pub(crate) tag: Option<RequestTag>,
    /// Whether it did not answer the request.
    pub(crate) has_failed: bool,
}

impl SentRequest {
    /// The request goes to its first endpoint. `record`: what is shown of it.
    pub(crate) fn new(to: SentTo, record: Record, explain: &Explain) -> Self {
        Self {
            at: record.at,
            tenant: record.tenant.clone(),
            prompt: record.prompt.clone(),
            to,
            handed_over: record.handed_over.clone(),
            ttft: None,
            usage: None,
            record: explain.keep(record),
            account: None,
        }
    }

    /// The request goes to another endpoint.
    pub(crate) fn sent_again(&mut self, to: SentTo, attempt: Attempt) {
        self.to = to;
        self.record.lock().add_attempt(attempt);
    }

    /// What is kept because the client asked for it, for the answer's header and its `usage`; `None`: it asked for
    /// nothing, or the node does not say in time.
    pub(crate) async fn kept(&mut self) -> Option<(String, CacheCreation)> {
        let promise = self.to.tracked.as_mut()?.promise().await?;
        let expected = self.prompt.expected_hit_tokens(&self.to.terms);
        Some((cache_creation::header(&promise), CacheCreation::new(&promise, expected)))
    }

    /// Another endpoint computed the prompt.
    pub(crate) fn handed_over(&mut self, handed: HandedOver) {
        self.handed_over = Some(handed.clone());
        self.record.lock().handed_over = Some(handed);
    }

    /// An endpoint did not answer.
    pub(crate) fn failed(&mut self, endpoint: &EndpointId, reason: &str) {
        self.to.has_failed = true;
        self.record.lock().failed(endpoint, reason);
    }

    /// An answer with this status is passed on.
    pub(crate) fn record_status(&self, status: StatusCode) {
        self.record.lock().status = Some(status);
        if let Some(tracked) = self.to.tracked.as_ref().filter(|_| status.is_success()) {
            tracked.response_begins();
        }
    }

    /// The first byte of a streamed answer has come. Returns how long it took.
    pub(crate) fn first_token(&mut self) -> Duration {
        let took = self.at.elapsed();
        self.ttft = Some(took);
        self.record.lock().ttft = Some(took);
        took
    }

    /// The engine has reported its own counts. Returns those that are about this request.
    pub(crate) fn used(&mut self, usage: Usage) -> Usage {
        // If another engine computed the prompt and sent the blocks over, or if a gateway fell back to another one, the
        // count of cached tokens is about that one's cache.
        let is_its_own = !self.to.has_failed && self.handed_over.as_ref().is_none_or(|handed| handed.terms.is_none());
        let usage = Usage { cached_tokens: usage.cached_tokens.filter(|_| is_its_own), ..usage };
        self.usage = Some(usage);
        usage
    }

    /// Its session is expected to go on `within` this time, when the `tool` is done. The node evicts its blocks later.
    pub(crate) fn expects_next(&self, stored: &StoredPrompt, within: Duration, tool: &[u8]) {
        self.record.lock().waits = Some(Waiting {
            node: stored.node.clone(),
            blocks: stored.blocks.len(),
            since: Instant::now(),
            within,
            tool: String::from_utf8_lossy(tool).into_owned(),
        });
    }

    /// The answer is over, or was cut off.
    pub(crate) fn wrote(&self, output_tokens: u32) {
        let mut record = self.record.lock();
        record.output_tokens = output_tokens;
        record.usage = self.usage;
        record.is_announced = self.to.tracked.as_ref().is_some_and(Tracked::is_announced);
        record.loaded_tokens = self.loaded_tokens();
    }

    /// Counts it for the report, once it has ended.
    pub(crate) fn close_account(&mut self, outcome: Outcome) {
        let Some((mut account, accounting)) = self.account.take() else { return };
        if let Some(handed) = &self.handed_over {
            account.handed_over(handed.hit_tokens);
        }
        let was_answered = self.ttft.is_some() || outcome == Outcome::Answered;
        // What another engine has just computed for it is no hit.
        let is_own = self.handed_over.is_none();
        let usage = self.usage.map(|usage| Usage { cached_tokens: usage.cached_tokens.filter(|_| is_own), ..usage });
        accounting
            .add(Ended { account, usage, was_answered }, self.to.tag.filter(|_| is_own).zip(self.to.tracked.take()));
    }

    /// The request has ended, so long after its body had arrived. Returns what is shown of it.
    pub(crate) fn ended(&self, outcome: Outcome, took: Duration) -> MutexGuard<'_, Record> {
        let mut record = self.record.lock();
        record.ended = Some((outcome, took));
        record
    }

    /// Prompt tokens that the engine reports as cached, as [`PromptSummary::cached_tokens`].
    pub(crate) fn cached_tokens(&self) -> Option<u32> {
        self.prompt.cached_tokens(self.usage.as_ref()?)
    }

    /// How many of the leading tokens that the endpoint was sent before were still in its memory, and how many it was
    /// sent; `None`: this cannot be told.
    pub(crate) fn found(&self) -> Option<(u32, u32)> {
        let sent = self.to.sent_before?;
        let cached = self.cached_tokens()?;
        if sent == 0 {
            return None;
        }
        let is_whole = cached.saturating_add(Fingerprints::CHUNK_TOKENS) >= self.prompt.reusable_tokens(sent);
        // That many tokens may have been loaded from a node instead.
        let overlap = &self.to.overlap;
        match cached <= overlap.local_tokens.max(overlap.peer_tokens) {
            true if is_whole => None,
            true => Some((0, sent)),
            false if is_whole => Some((sent, sent)),
            false => Some((cached, sent)),
        }
    }

    /// Tokens of the prompt that an engine accepted, and on which terms. If the router only estimated them, the
    /// engine's count is used, if it reports one. `None`: another engine had just stored them, which is neither a hit
    /// nor a miss.
    pub(crate) fn taken(&self) -> Option<(u32, Terms)> {
        let terms = match &self.handed_over {
            Some(handed) => handed.terms?,
            None => self.to.terms,
        };
        let tokens = self.prompt.tokens;
        // A request without a prefill has no tokens here, whatever the engine reports to its caller.
        let is_guess = !self.prompt.counted && tokens > 0;
        let Some(usage) = self.usage.filter(|_| is_guess) else { return Some((tokens, terms)) };
        let computed_tokens = match self.prompt.found_by {
            FoundBy::Engine => usage.prompt_tokens.saturating_sub(self.prompt.expected_hit_tokens(&terms)),
            _ => scaled(terms.computed_tokens, usage.prompt_tokens, tokens),
        };
        Some((usage.prompt_tokens, Terms { computed_tokens, ..terms }))
    }

    /// Tokens that were loaded from a node's tiers: those that the engine reports as cached, beyond those that were
    /// expected in its device memory, and no more than were expected from the tiers. None if another endpoint had just
    /// computed them, since that saved nothing.
    pub(crate) fn loaded_tokens(&self) -> u32 {
        let Some(cached) = self.cached_tokens().filter(|_| self.handed_over.is_none()) else { return 0 };
        let terms = &self.to.terms;
        let tiers = terms.local_tokens + terms.peer_tokens;
        let device = self.prompt.tokens.saturating_sub(terms.computed_tokens + tiers);
        cached.saturating_sub(device).min(tiers)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use parking_lot::Mutex;
    use weft_types::BlockSize;

    use super::*;
    use crate::explain::tests::record;
    use crate::prompt_summary::tests::summary;

    /// A request that is at an endpoint on these terms.
    pub(crate) fn sent_request(prompt: PromptSummary, overlap: Overlap) -> SentRequest {
        let to = SentTo {
            number: 1,
            overlap,
            terms: Terms { computed_tokens: prompt.tokens, ..Terms::default() },
            sent_before: None,
            last_block: None,
            took: Duration::ZERO,
            tracked: None,
            tag: None,
            has_failed: false,
        };
        SentRequest {
            at: Instant::now(),
            tenant: None,
            prompt,
            to,
            handed_over: None,
            ttft: None,
            usage: None,
            record: Arc::new(Mutex::new(record("r"))),
            account: None,
        }
    }

    #[test]
    fn tokens_that_a_node_may_have_loaded_do_not_show_that_an_engine_kept_them() {
        let found_in = |block_tokens, cached, local_tokens| {
            let block_size = BlockSize::new(block_tokens).unwrap();
            let overlap = Overlap { device_tokens: 640, local_tokens, peer_tokens: 0 };
            let mut sent = sent_request(PromptSummary { block_size, ..summary(640) }, overlap);
            sent.to.sent_before = Some(640);
            sent.usage = Some(Usage { prompt_tokens: 640, cached_tokens: Some(cached) });
            sent.found()
        };
        let found = |cached, local_tokens| found_in(64, cached, local_tokens);
        assert_eq!([found(639, 0), found(320, 0), found(0, 0)], [Some((640, 640)), Some((320, 640)), Some((0, 640))]);
        assert_eq!([found(639, 640), found(320, 320)], [None, Some((0, 640))]);
        assert_eq!(found_in(128, 512, 0), Some((640, 640)), "all but the block with the last token");
    }
}
