//! What the router knows of one request, until it is joined with what the engine did.

use std::sync::Arc;

use weft_engines::models::{Model, Served};
use weft_prompts::content::BYTES_A_TOKEN;
use weft_prompts::fingerprints::Fingerprints;
use weft_prompts::prompt::{FoundBy, Prompt, TokenScale};
use weft_prompts::turns::{Lineage, ToolLoop};
use weft_report::{Break, Foreknowledge, Observation, Prefill, Source, Tally};
use weft_types::{EndpointId, PrefillCounts, PrefixChange, TenantId};

use super::application::Application;
use super::experience::Experience;
use crate::prompt_summary::{PromptSummary, scaled};
use crate::usage::Usage;

/// A position that is estimated from bytes may be off by one in so many tokens, and by a block.
const IMPRECISION: u32 = 8;

/// A request that was sent to an engine.
#[derive(Debug)]
pub(crate) struct Account {
    pub(super) model: Arc<Model>,
    pub(super) tenant: Option<TenantId>,
    pub(super) application: Application,
    lineage: Lineage,
    /// It has tools and a system prompt, which no earlier request had together.
    has_new_head_with_tools: bool,
    /// In the router's own count of tokens.
    known: Foreknowledge,
    /// Leading tokens that the index listed in the memory of the engine's node.
    pub(crate) in_memory: u32,
    tokens: u32,
    found_by: FoundBy,
    scale: TokenScale,
    has_node: bool,
    /// Another engine has computed its prompt, so the node of its own has counted that a second time.
    pub(super) is_counted_twice: bool,
    /// The engine's speed, as the router has learnt it.
    pub(crate) tokens_per_s: u32,
    /// The engine, if the router follows its device, and the prompt's chunks.
    pub(crate) on_device: Option<(EndpointId, usize)>,
}

impl Account {
    /// `seen`: leading tokens that any endpoint was sent before.
    pub(crate) fn new(
        model: &Arc<Model>,
        tenant: Option<TenantId>,
        application: Application,
        prompt: &Prompt,
        lineage: Lineage,
        seen: u32,
    ) -> Self {
        let head_tokens = prompt.tokens_sent(prompt.outline.head.bytes / BYTES_A_TOKEN as u32);
        let is_head_new = lineage.sent_bytes == 0 && seen < head_tokens.saturating_sub(2 * Fingerprints::CHUNK_TOKENS);
        Self {
            model: Arc::clone(model),
            tenant,
            application,
            lineage,
            has_new_head_with_tools: is_head_new && prompt.outline.system.is_some(),
            known: Foreknowledge { seen: seen.max(prompt.stored_tokens), ..Foreknowledge::default() },
            in_memory: 0,
            tokens: prompt.tokens,
            found_by: prompt.found_by,
            scale: prompt.scale(),
            has_node: false,
            is_counted_twice: false,
            tokens_per_s: 0,
            on_device: None,
        }
    }

    /// The request goes to an endpoint whose node can fetch so many tokens. `others`: those on each other endpoint's device.
    /// `without_nodes`: see [`Foreknowledge::without_nodes`].
    pub(crate) fn sent_to(
        &mut self,
        served: &Served,
        prompt: &Prompt,
        loadable: u32,
        without_nodes: u32,
        others: impl Iterator<Item = u32>,
    ) {
        self.has_node = served.node.is_some();
        let known = &mut self.known;
        known.loadable = loadable;
        known.without_nodes = without_nodes;
        known.apart = prompt.under_other_keys(served);
        known.elsewhere = others.filter(|tokens| *tokens > known.apart).fold(known.elsewhere, u32::max);
    }

    /// Another engine has computed all but so many leading tokens for it. Nodes had the rest only because of that.
    pub(crate) fn handed_over(&mut self, hit_tokens: u32) {
        self.is_counted_twice = self.has_node;
        let known = &mut self.known;
        for reach in [&mut known.elsewhere, &mut known.seen, &mut self.in_memory] {
            *reach = hit_tokens.min(*reach);
        }
        known.loadable = hit_tokens;
    }

    /// How the client has changed its prefix, in the router's count of tokens.
    pub(crate) fn broken(&self) -> Option<Break> {
        let changed = self.lineage.changed.as_ref()?;
        let tokens = self.position(changed.bytes.start)..self.position(changed.bytes.end);
        Some(Break { change: changed.change, message: changed.message, tokens })
    }

    /// Divides its tokens, by the connector's counts or else by the response's. `exactly_seen`: what the engine's blocks have
    /// in common with an earlier request's.
    pub(super) fn tally(
        &self,
        prefill: Option<Prefill>,
        usage: Option<Usage>,
        exactly_seen: Option<u32>,
        experience: &mut Experience,
    ) -> Tally {
        let tokens = prefill.map(|it| it.counts.tokens).or(usage.map(|it| it.prompt_tokens)).unwrap_or(self.tokens);
        let exactly_seen = exactly_seen.filter(|_| self.found_by == FoundBy::Engine);
        // Memory may have evicted blocks since the index listed them. A node that says nothing has not served them either.
        let kept = prefill.map_or(u32::MAX, |it| it.counts.hit_tokens().saturating_add(it.unused_tokens));
        let mut known = self.foreknowledge(tokens, exactly_seen, self.in_memory.min(kept));
        let (device, device_is) = match usage.and_then(|usage| usage.cached_tokens) {
            Some(cached) if self.has_node && prefill.is_none() => (cached, Source::Cache),
            None if prefill.is_none() => (known.seen.max(known.loadable).max(known.elsewhere), Source::Unknown),
            cached => (cached.unwrap_or(0), Source::Device),
        };
        let counts = PrefillCounts { tokens, device, ..PrefillCounts::default() };
        let mut prefill = prefill.unwrap_or(Prefill { counts, gpus: 1, ..Prefill::default() });
        prefill.tokens_per_s = experience.tokens_per_s(prefill.tokens_per_s).unwrap_or(self.tokens_per_s);
        let hit = prefill.counts.hit_tokens();
        // A response may come back in other tokens than it had. But it is lost if the prompt before it is.
        if exactly_seen.is_none() && known.seen > hit.saturating_add(known.tolerance) {
            known.seen = known.seen.max(scaled(self.position(self.lineage.answered_bytes), tokens, self.tokens));
        }
        if device_is != Source::Unknown {
            self.allow_for_template(&mut known, tokens, hit.max(exactly_seen.unwrap_or(0)), experience);
        }
        Tally::of(Observation { prefill, device_is }, &known)
    }

    /// The router compares what clients send. Of what a template makes of that, it only knows that so many tokens were in
    /// `common` with earlier prompts.
    fn allow_for_template(&self, known: &mut Foreknowledge, tokens: u32, common: u32, experience: &mut Experience) {
        let estimated = |position| scaled(position, tokens, self.tokens);
        // Fingerprints begin with the tools. Where a template prints them after the system prompt, its change loses them, too.
        if let Some(broken) = known.broken.as_mut().filter(|it| it.change == PrefixChange::SystemPrompt) {
            let sent = estimated(self.known.seen);
            if sent > common.saturating_add(self.tolerance(sent)) {
                broken.tokens.start = broken.tokens.start.saturating_sub(sent - common);
            }
        }
        let Some(ToolLoop { message, start_bytes, has_reasoning }) = self.lineage.tool_loop else { return };
        let [start, end] = [start_bytes, self.lineage.sent_bytes].map(|bytes| estimated(self.position(bytes)));
        let tolerance = self.tolerance(start);
        let within = [start.saturating_sub(tolerance), start.saturating_add(tolerance)];
        if end > within[1] && experience.has_dropped_reasoning(common, within, has_reasoning) {
            let start = if common < within[0] { start } else { common };
            for reach in [&mut known.loadable, &mut known.elsewhere, &mut known.apart, &mut known.seen] {
                *reach = start.min(*reach);
            }
            known.broken = Some(Break { change: PrefixChange::Reasoning, message, tokens: start..end });
        }
    }

    /// What was known, for a prompt in which the engine has counted so many tokens.
    fn foreknowledge(&self, tokens: u32, exactly_seen: Option<u32>, in_memory: u32) -> Foreknowledge {
        let block = self.block_tokens();
        let reusable = tokens.saturating_sub(1) / block * block;
        let estimated = |position| scaled(position, tokens, self.tokens).min(reusable);
        let listed = |position: u32| match self.found_by {
            FoundBy::History => estimated(position),
            _ => position.min(reusable),
        };
        let same_blocks = |position| listed(position).min(exactly_seen.unwrap_or(u32::MAX));
        let broken =
            self.broken().map(|it| Break { tokens: estimated(it.tokens.start)..estimated(it.tokens.end), ..it });
        // Templates print the tools' schemas in the client's order, and many after the system prompt. So in these cases, only
        // the engine can tell how many tokens are the same as before.
        let is_unsure = self.has_new_head_with_tools
            || broken
                .as_ref()
                .is_some_and(|it| matches!(it.change, PrefixChange::SchemaOrder | PrefixChange::SystemPrompt));
        let guessed =
            if is_unsure { 0 } else { estimated(self.known.seen.max(self.position(self.lineage.sent_bytes))) };
        Foreknowledge {
            loadable: same_blocks(self.known.loadable.max(in_memory)),
            elsewhere: if is_unsure { 0 } else { same_blocks(self.known.elsewhere) },
            without_nodes: listed(self.known.without_nodes),
            apart: listed(self.known.apart),
            seen: exactly_seen.map_or(guessed, listed),
            tolerance: exactly_seen.map_or(self.tolerance(guessed), |_| 0),
            broken,
        }
    }

    /// By how much an estimated position may be off.
    fn tolerance(&self, position: u32) -> u32 {
        position / IMPRECISION + self.block_tokens().max(Fingerprints::CHUNK_TOKENS)
    }

    fn block_tokens(&self) -> u32 {
        self.model.keys.iter().map(|key| key.block_tokens).max().unwrap_or(PromptSummary::BLOCK_UNKNOWN).get()
    }

    fn position(&self, bytes: u32) -> u32 {
        self.scale.tokens(bytes / BYTES_A_TOKEN as u32)
    }
}
