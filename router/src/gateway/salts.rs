//! Which engines keep tenants apart, on which paths.
//!
//! Each request brings its caller's `cache_salt`. An engine whose API has no such field on a path silently ignores it,
//! and one tenant can then find out by timing what another sent. vLLM 0.32 (`vllm/entrypoints`) and SGLang 0.5.23
//! (`sglang/srt/entrypoints`) accept it here:
//!
//! | path | vLLM | SGLang |
//! |---|---|---|
//! | `/v1/chat/completions`, `/v1/completions`, `/v1/responses` | yes | yes: `openai/protocol.py` |
//! | `/v1/messages` | yes: `anthropic/protocol.py` | no |
//! | `/v1/score`, `/v1/rerank`, `/v1/systemone` | yes: `pooling`, `generate` | no |
//! | `/inference/v1/generate` | yes: `scale_out/token_in_token_out/protocol.py` | is not there |
//! | `/v2/embed` | no: `pooling/embed/protocol.py` | is not there |
//! | `/v1/decisions` | is not there | no |
//! | `/generate` | is not there | since July 2026: `managers/io_struct.py` |
//! | `/v1/embeddings`, `/v1/classify` | yes: `pooling/base/protocol.py` | no |
//! | `/v1/audio/transcriptions`, `/v1/audio/translations` | no | no |
//!
//! Models of the last two rows have no other path. They are served nevertheless, and tenants share what is cached of
//! them (docs/threat-model.md). Those of `/v2/embed` have `/v1/embeddings`, so tenants are refused there.

use std::sync::Arc;

use http::Method;
use weft_engines::endpoint::Program;
use weft_engines::models::{Model, Served};

use crate::refusal::Refusal;

/// Path of Cohere's API for embeddings.
const EMBED: &str = "/v2/embed";

/// Which engines keep tenants apart on a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Isolated {
    /// All, as far as they can.
    All,
    /// Only vLLM.
    OnlyVllm,
    /// None, though they do on another path.
    None,
}

impl Isolated {
    /// Which engines do so on this path. On an unknown one, only vLLM counts as such.
    pub(super) fn on(method: &Method, path: &str) -> Self {
        const TAKEN_BY_ALL: [&str; 3] = ["/v1/chat/completions", "/v1/completions", "/v1/responses"];
        const SHARED: [&str; 6] = [
            "/v1/embeddings",
            "/v1/classify",
            "/classify",
            "/pooling",
            "/v1/audio/transcriptions",
            "/v1/audio/translations",
        ];
        const NOTHING_CACHED: [&str; 5] =
            ["/tokenize", "/detokenize", "/v1/tokenize", "/v1/detokenize", "/v1/messages/count_tokens"];
        let reads = matches!(*method, Method::GET | Method::HEAD) || path.starts_with("/v1/responses/");
        if reads || [&TAKEN_BY_ALL[..], &SHARED, &NOTHING_CACHED].iter().any(|paths| paths.contains(&path)) {
            return Self::All;
        }
        if path == EMBED { Self::None } else { Self::OnlyVllm }
    }
}

/// The model with only those of its engines that keep tenants apart, or that get no salts by configuration.
/// `or_unknown`: also those that have not reported which program they are, since not every engine is asked if there are
/// no tenants.
pub(super) fn isolating(model: &Arc<Model>, isolated: Isolated, or_unknown: bool) -> Result<Arc<Model>, Refusal> {
    let isolates = |served: &Served| match isolated {
        Isolated::All => true,
        Isolated::OnlyVllm => served.endpoint.program().map_or(or_unknown, |program| program == Program::Vllm),
        Isolated::None => false,
    };
    let may = |served: &Served| !served.takes_salt || isolates(served);
    if model.served.iter().all(may) {
        return Ok(Arc::clone(model));
    }
    let served: Vec<_> = model.served.iter().filter(|served| may(served)).cloned().collect();
    if !served.is_empty() {
        return Ok(model.with_engines(served));
    }
    if isolated == Isolated::None {
        return Err(Refusal::BadRequest(format!(
            "engines do not isolate tenants on {EMBED}: use /v1/embeddings, or ask the operator of this cluster to set \
             `cache_salt = false` for the engines of model '{}'; tenants can then find out each other's texts there by \
             timing",
            model.name
        )));
    }
    Err(match model.served.iter().find(|served| served.endpoint.program().is_none()) {
        Some(Served { endpoint, .. }) => Refusal::Upstream {
            endpoint: endpoint.id.to_string(),
            reason: "only vLLM isolates tenants on this path, and the router does not know yet from /v1/models which \
                 program this engine is: try again in a second. If this persists, the operator can set `cache_salt = \
                 false` for the engine; tenants can then find out each other's prompts there by timing"
                .to_owned(),
        },
        None => Refusal::BadRequest(format!(
            "the engines of model '{}' do not isolate tenants on this path: use /v1/chat/completions, /v1/completions \
             or /v1/responses, or ask the operator of this cluster to serve the model with vLLM",
            model.name
        )),
    })
}
