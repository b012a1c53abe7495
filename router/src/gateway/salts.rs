//! Which engines keep tenants apart, on which paths.
//!
//! Each request brings its caller's `cache_salt`. An engine whose API has no such field on a path silently ignores it,
//! and one tenant can then find out by timing what another sent. vLLM 0.32 to 0.36 (`vllm/entrypoints`), and SGLang
//! 0.5.23 and 1.0.1 (`sglang/srt/entrypoints`) accept it here:
//!
//! | path | vLLM | SGLang |
//! |---|---|---|
//! | `/v1/chat/completions`, `/v1/completions`, `/v1/responses`, `/invocations` | yes | yes: `openai/protocol.py` |
//! | `/v1/messages` | yes: `anthropic/protocol.py` | since 1.0.1 |
//! | `/v1/score`, `/v1/rerank`, `/v1/systemone` | yes: `pooling`, `generate` | no |
//! | `/inference/v1/generate` | yes: `scale_out/token_in_token_out/protocol.py` | is not there |
//! | `/generative_scoring` | yes: `generate/generative_scoring/serving.py` | is not there |
//! | `/v2/embed`, `/cohere/v2/chat` | no: `pooling/embed/protocol.py`, `cohere/protocol.py` | is not there |
//! | `/api/chat`, `/api/generate` | is not there | no: `ollama/protocol.py` |
//! | `/v1/decisions` | yes, where it is there: `openai/decisions/protocol.py` | no |
//! | `/generate` | is not there | since July 2026: `managers/io_struct.py` |
//! | `/v1/embeddings`, `/v1/classify`, `/encode` | yes: `pooling/base/protocol.py` | no |
//! | `/v1/audio/transcriptions`, `/v1/audio/translations` | no | no |
//!
//! Models of the last two rows have no other path. They are served nevertheless, and tenants share what is cached of
//! them (docs/threat-model.md). On other paths, tenants are refused where the salt is ignored.

use std::sync::Arc;

use http::Method;
use weft_engines::endpoint::Program;
use weft_engines::models::{Model, Served};

use super::paths::TEXT_ONLY;
use crate::refusal::Refusal;

/// Which engines keep tenants apart on a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Isolated {
    /// All, as far as they can.
    All,
    /// Only vLLM.
    OnlyVllm,
    /// vLLM, and those SGLangs that take a salt at `/v1/messages`.
    Messages,
    /// None, though they do on this other path.
    None { instead: &'static str },
}

impl Isolated {
    /// Which engines do so on this path. On an unknown one, only vLLM counts as such.
    pub(super) fn on(method: &Method, path: &str) -> Self {
        const TAKEN_BY_ALL: [&str; 4] = ["/v1/chat/completions", "/v1/completions", "/v1/responses", "/invocations"];
        const SHARED: [&str; 7] = [
            "/encode",
            "/v1/embeddings",
            "/v1/classify",
            "/classify",
            "/pooling",
            "/v1/audio/transcriptions",
            "/v1/audio/translations",
        ];
        const NOTHING_CACHED: [&str; 3] = ["/v1/tokenize", "/v1/detokenize", "/v1/messages/count_tokens"];
        let reads = matches!(*method, Method::GET | Method::HEAD) || path.starts_with("/v1/responses/");
        if reads || [&TAKEN_BY_ALL[..], &SHARED, &NOTHING_CACHED, &TEXT_ONLY].iter().any(|paths| paths.contains(&path))
        {
            return Self::All;
        }
        match path {
            "/v1/messages" => Self::Messages,
            "/v2/embed" => Self::None { instead: "/v1/embeddings" },
            "/cohere/v2/chat" | "/api/chat" => Self::None { instead: "/v1/chat/completions" },
            "/api/generate" => Self::None { instead: "/v1/completions" },
            _ => Self::OnlyVllm,
        }
    }

    /// Whether a program does so; `None`: the router does not know enough about it yet.
    fn by(self, program: Option<Program>) -> Option<bool> {
        Some(match self {
            Self::All => true,
            Self::None { .. } => false,
            Self::OnlyVllm => program? == Program::Vllm,
            Self::Messages => match program? {
                Program::Sglang(info) => info?.salts_messages,
                other => other == Program::Vllm,
            },
        })
    }
}

/// The model with only those of its engines that keep tenants apart, or that get no salts by configuration.
/// `or_unknown`: also those that have not reported which program they are, since not every engine is asked if there are
/// no tenants.
pub(super) fn isolating(model: &Arc<Model>, isolated: Isolated, or_unknown: bool) -> Result<Arc<Model>, Refusal> {
    let isolates = |served: &Served| {
        let program = if isolated == Isolated::All { None } else { served.endpoint.program() };
        isolated.by(program).unwrap_or(or_unknown && program.is_none())
    };
    let may = |served: &Served| !served.takes_salt || isolates(served);
    if model.served.iter().all(may) {
        return Ok(Arc::clone(model));
    }
    let served: Vec<_> = model.served.iter().filter(|served| may(served)).cloned().collect();
    if !served.is_empty() {
        return Ok(model.with_engines(served));
    }
    if let Isolated::None { instead } = isolated {
        return Err(Refusal::BadRequest(format!(
            "engines do not isolate tenants on this path: use {instead}, or ask the operator of this cluster to set \
             `cache_salt = false` for the engines of model '{}'; tenants can then find out each other's texts there by \
             timing",
            model.name
        )));
    }
    Err(match model.served.iter().find(|served| isolated.by(served.endpoint.program()).is_none()) {
        Some(Served { endpoint, .. }) => Refusal::Upstream {
            endpoint: endpoint.id.to_string(),
            reason: "not all engines isolate tenants on this path, and the router does not know yet which \
                 program this engine is: try again in a second. If this persists, the operator can set `cache_salt = \
                 false` for the engine; tenants can then find out each other's prompts there by timing"
                .to_owned(),
        },
        None => Refusal::BadRequest(format!(
            "the engines of model '{}' do not isolate tenants on this path: use /v1/chat/completions, /v1/completions \
             or /v1/responses, or ask the operator of this cluster to serve the model with vLLM{}",
            model.name,
            if isolated == Isolated::Messages { ", or with SGLang 1.0.1 or later" } else { "" }
        )),
    })
}
