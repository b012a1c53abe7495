//! Finds a prompt by the blocks that engines have made of earlier requests, where the router's own tokens are missing or
//! wrong.

use std::sync::Arc;

use serde::Serialize;
use weft_engines::models::{Model, Served};
use weft_engines::residency::Residency;
use weft_types::{Owner, RequestTag};

use super::Prompt;
use crate::caller::Caller;
use crate::content::BYTES_A_TOKEN;
use crate::conversations::{Finder, Recalled, key_number};
use crate::fingerprints::Fingerprints;
use crate::keeper::StoredPrompt;
use crate::tracker::Job;
use crate::under_key::UnderKey;

/// How the router has found out who has a prompt.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FoundBy {
    /// In the index, by its own tokens.
    Tokenizer,
    /// In the index, by the blocks that an engine has made of an earlier request.
    Engine,
    /// In the history alone.
    #[default]
    History,
}

/// Converts lengths of a prompt's content to its tokens. The history takes 4 bytes for a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TokenScale {
    /// A beginning whose tokens are known, in the history's measure and in tokens.
    known: (u32, u32),
    /// The same for the whole prompt.
    all: (u32, u32),
}

impl TokenScale {
    /// Tokens of a beginning of this `length` in the history.
    pub fn tokens(&self, length: u32) -> u32 {
        let (from, to) = if length <= self.known.0 { ((0, 0), self.known) } else { (self.known, self.all) };
        let tokens = u64::from(length - from.0) * u64::from(to.1.saturating_sub(from.1));
        match tokens.checked_div(to.0.saturating_sub(from.0).into()) {
            Some(tokens) => from.1.saturating_add(u32::try_from(tokens).unwrap_or(u32::MAX)),
            None => length,
        }
    }
}

impl Prompt {
    /// Converts lengths of its content to tokens.
    pub fn scale(&self) -> TokenScale {
        TokenScale { known: self.known, all: (super::count(self.outline.bytes / BYTES_A_TOKEN), self.tokens) }
    }

    /// Tokens that an engine may have cached if it was sent a beginning of this `length` in the history.
    pub fn tokens_sent(&self, length: u32) -> u32 {
        let tokens = self.scale().tokens(length);
        // Engines keep only whole blocks. The other measures have whole ones already.
        if self.found_by == FoundBy::Tokenizer { tokens - tokens % Fingerprints::CHUNK_TOKENS } else { tokens }
    }

    /// Leading tokens on an endpoint's device, if the index does not show all of them. The endpoint was sent a beginning of this
    /// `length` in the history, and one of `system_length` of the system prompt alone.
    pub fn guess_on_device(&self, served: &Served, length: u32, system_length: u32) -> u32 {
        let sent = self.tokens_sent(length).max(self.stored_tokens);
        let listed = self.listed_on_device(served);
        let known = self.under(served).filter(|_| self.found_by == FoundBy::Engine);
        if known.is_some() && served.endpoint.is_reported() {
            // As far as its blocks are known, the index is right.
            let beyond = if length > self.known.0 { sent.saturating_sub(self.known.1) } else { 0 };
            return self.tokens.min(listed + served.endpoint.keeps(beyond));
        }
        let system = TokenScale { known: (0, 0), ..self.scale() }.tokens(system_length);
        served.endpoint.keeps(sent.max(system.min(known.map_or(u32::MAX, UnderKey::tokens)))).max(listed)
    }

    /// Looks the prompt up by what is known of earlier requests, under each key for which it has no better blocks.
    pub(super) async fn recall(&mut self, model: &Model, is_text: bool, finder: &Finder, residency: &dyn Residency) {
        for key in &model.keys {
            let mut recalled = finder.find(key_number(key), &self.outline, is_text).await;
            if key.hit_rule().unit().is_some() {
                recalled.keep_full_blocks(key.block_tokens);
            }
            self.recalled.push(recalled);
        }
        self.under.resize_with(model.keys.len(), || None);
        for ((key, recalled), under) in model.keys.iter().zip(&self.recalled).zip(&mut self.under) {
            let Some(alike) = recalled.any() else { continue };
            if under.as_ref().is_some_and(|own| !alike.refutes(&own.blocks)) {
                continue;
            }
            let tokens = super::count(recalled.blocks().len() * key.block_tokens.tokens());
            if !self.counted {
                self.tokens = alike.tokens_of(self.outline.size());
            }
            let (chunks, blocks) = recalled.known();
            self.known =
                self.known.max((Fingerprints::tokens_of(chunks), super::count(blocks * key.block_tokens.tokens())));
            // An engine computes at least one token.
            self.tokens = self.tokens.max(tokens + u32::from(!self.counted));
            self.is_misread = under.is_some();
            self.found_by = FoundBy::Engine;
            // It has the router's own tokens.
            self.prefill.clear();
            let own = under.replace(UnderKey::of_blocks(key, recalled.blocks().to_vec(), self.tokens, residency));
            if let Some(under) = under {
                under.refuted = own.map(|own| own.blocks.into());
            }
        }
    }

    /// Whether the index shows all that an endpoint has of the prompt, if the endpoint reports its cache.
    pub(super) fn is_indexed_for(&self, served: &Served) -> bool {
        match self.found_by {
            FoundBy::Tokenizer => !self.is_misread,
            // Another request may have had more in common with it, if that was tokenised here.
            FoundBy::Engine => {
                served.key.and_then(|key| self.recalled[key].whole.as_ref()).is_some_and(Recalled::is_continued)
            }
            FoundBy::History => false,
        }
    }

    /// What the tracker needs of a prompt that goes to an endpoint; `None`: its node has no blocks that a prompt finds.
    pub(super) fn job(
        &self,
        model: &Model,
        served: &Served,
        caller: &Caller,
        tag: Option<RequestTag>,
        residency: &Arc<dyn Residency>,
    ) -> Option<Job> {
        let key = model.keys.get(served.key?).filter(|key| !key.is_of_offloading_tier())?;
        let recalled = self.recalled.get(served.key?)?.clone();
        let under = self.under(served);
        let expected = StoredPrompt {
            node: served.node.clone()?,
            contract: served.contract?,
            owner: Owner::of_salt(caller.salt()),
            blocks: under.map_or(&[][..], |under| &under.blocks).into(),
            rule: key.hit_rule(),
        };
        let refuted = under.and_then(|under| under.refuted.clone());
        Some(Job {
            tag,
            key: key.clone(),
            outline: Arc::clone(&self.outline),
            recalled,
            own: refuted.or_else(|| (self.counted && model.adapter().is_none()).then(|| Arc::clone(&expected.blocks))),
            expected,
            tokens: self.tokens,
            residency: Arc::clone(residency),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_in_proportion_before_and_after_what_is_known() {
        let scale = TokenScale { known: (100, 300), all: (200, 350) };
        assert_eq!([0, 50, 100, 150, 200].map(|length| scale.tokens(length)), [0, 150, 300, 325, 350]);
        assert_eq!(TokenScale { known: (0, 0), all: (200, 100) }.tokens(50), 25);
        assert_eq!([0, 64].map(|length| TokenScale::default().tokens(length)), [0, 64]);
    }
}
