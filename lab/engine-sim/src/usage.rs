//! The `usage` object of an answer, with the sources of the prompt's tokens.
//!
//! It has OpenAI's fields, vLLM's `prompt_tokens_details.cached_tokens`, and the extension `weft`: the prompt's tokens
//! by source, which add up to `prompt_tokens`, and the bytes that were loaded and verified.

use std::time::Duration;

use serde::Serialize;
use weft_node_client::LoadSource;
use weft_types::{PrefillCounts, WeftUsage};

/// Source of a block of the prompt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    Device,
    Loaded(LoadSource),
}

/// The `usage` object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) prompt_tokens: u64,
    pub(crate) completion_tokens: u64,
    pub(crate) weft: WeftUsage,
}

#[derive(Serialize)]
struct UsageBody {
    prompt_tokens: u64,
    completion_tokens: u64,
    total_tokens: u64,
    prompt_tokens_details: PromptDetails,
    weft: WeftUsage,
}

#[derive(Serialize)]
struct PromptDetails {
    cached_tokens: u64,
}

impl Usage {
    /// Usage of a prompt whose leading blocks came from `sources`, and whose remaining tokens are computed.
    pub(crate) fn of_prompt(
        prompt_tokens: usize,
        block_tokens: usize,
        sources: &[Source],
        verified_bytes: u64,
    ) -> Self {
        let mut weft = WeftUsage { verified_bytes, ..WeftUsage::default() };
        for source in sources {
            *tokens_of(&mut weft, *source) += block_tokens as u64;
        }
        weft.computed = (prompt_tokens - sources.len() * block_tokens) as u64;
        Self { prompt_tokens: prompt_tokens as u64, completion_tokens: 0, weft }
    }

    /// Tokens from one source.
    pub(crate) fn tokens(&self, source: Source) -> u64 {
        let mut weft = self.weft;
        *tokens_of(&mut weft, source)
    }

    /// What a connector tells its node, after a lookup that `took` so long.
    pub(crate) fn counts(&self, took: Duration) -> PrefillCounts {
        let WeftUsage { device, host, disk, object, peer, .. } = self.weft;
        let loaded = [host, disk, peer, object].map(|tokens| tokens as u32);
        let load_us = if loaded == [0; 4] { 0 } else { u32::try_from(took.as_micros()).unwrap_or(u32::MAX) };
        PrefillCounts { tokens: self.prompt_tokens as u32, device: device as u32, loaded, load_us }
    }

    /// Tokens that were not computed.
    pub(crate) fn cached_tokens(&self) -> u64 {
        self.prompt_tokens - self.weft.computed
    }
}

/// The tokens of `weft` that came from `source`.
fn tokens_of(weft: &mut WeftUsage, source: Source) -> &mut u64 {
    match source {
        Source::Device => &mut weft.device,
        Source::Loaded(LoadSource::Host) => &mut weft.host,
        Source::Loaded(LoadSource::Disk) => &mut weft.disk,
        Source::Loaded(LoadSource::Object) => &mut weft.object,
        Source::Loaded(LoadSource::Peer) => &mut weft.peer,
    }
}

impl Serialize for Usage {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let body = UsageBody {
            prompt_tokens: self.prompt_tokens,
            completion_tokens: self.completion_tokens,
            total_tokens: self.prompt_tokens + self.completion_tokens,
            prompt_tokens_details: PromptDetails { cached_tokens: self.cached_tokens() },
            weft: self.weft,
        };
        body.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_add_up_to_the_prompt() {
        let sources = [Source::Device, Source::Loaded(LoadSource::Host), Source::Loaded(LoadSource::Peer)];
        let usage = Usage::of_prompt(200, 64, &sources, 0);
        assert_eq!(usage.weft, WeftUsage { device: 64, host: 64, peer: 64, computed: 8, ..WeftUsage::default() });
        let body = serde_json::to_value(usage).unwrap();
        assert_eq!(body["prompt_tokens_details"]["cached_tokens"], 192);
        assert_eq!(body["weft"]["computed"], 8);
    }
}
