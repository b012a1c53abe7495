//! The OpenAI-compatible API, with vLLM's metrics and health check.
//!
//! The headers of a stream come when the real engine sends them: vLLM's at once, SGLang's with the first token
//! (`StreamingResponse` in vLLM 0.32, `entrypoints/openai/chat_completion/api_router.py`, and in SGLang 0.5.23,
//! `srt/entrypoints/openai/serving_chat.py`).

mod reply;
mod request;
mod tools;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use prometheus::{Registry, TextEncoder};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use weft_tokens::ModelFiles;

use crate::config::Like;
use crate::engine::Engine;
use reply::Reply;
use request::{Kind, Refused};

/// Maximum size of a request body: a million token ids in decimal, or four million characters, with room for the rest.
const BODY_BYTES_MAX: usize = 16 << 20;

/// State that all handlers share.
#[derive(Clone, Debug)]
pub(crate) struct Surface {
    pub(crate) engine: Arc<Engine>,
    pub(crate) files: Arc<ModelFiles>,
    pub(crate) registry: Registry,
    /// Limits the requests that are tokenised at the same time. This is pure CPU work, so that more of them than cores
    /// would delay all of them.
    pub(crate) cores: Arc<Semaphore>,
    /// Number of answered requests, which is used for the ids of answers.
    pub(crate) answered: Arc<AtomicU64>,
    /// Cancelled when the engine stops accepting requests.
    pub(crate) draining: CancellationToken,
}

impl Surface {
    pub(crate) fn routes(self) -> Router {
        Router::new()
            .route("/v1/chat/completions", post(chat))
            .route("/v1/completions", post(completions))
            .route("/v1/models", get(models))
            .route("/health", get(health))
            .route("/metrics", get(metrics))
            .fallback(unknown)
            .method_not_allowed_fallback(async |method: Method, uri: Uri| Refused::method(&method, uri.path()))
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .with_state(self)
    }

    async fn answer(self, kind: Kind, body: Result<Bytes, BytesRejection>) -> Result<Response, Refused> {
        let body = body?;
        if self.draining.is_cancelled() {
            return Err(Refused::draining());
        }
        let files = self.files.clone();
        let served = self.engine.config.served_models.clone();
        let core = self.cores.clone().acquire_owned().await.expect("the semaphore is never closed");
        let parsed = tokio::task::spawn_blocking(move || {
            // Released when the work is done, even if the client has disconnected before.
            let _core = core;
            request::parse(kind, &body, &files, &served)
        });
        let parsed = parsed.await;
        let request = parsed.expect("parsing a request does not panic")?;
        let mut sequence = self.engine.accept(&request.job)?;
        let number = self.answered.fetch_add(1, Ordering::Relaxed);
        let endpoint = self.engine.config.endpoint.name().as_str();
        let reply = Reply::new(kind, number, endpoint, (request.model, request.tool), self.files);
        match request.stream {
            Some(options) => {
                if self.engine.config.like == Like::Sglang {
                    sequence.first().await?;
                }
                Ok(reply.stream(sequence, options.include_usage))
            }
            None => reply.whole(sequence).await,
        }
    }
}

async fn chat(State(surface): State<Surface>, body: Result<Bytes, BytesRejection>) -> Result<Response, Refused> {
    surface.answer(Kind::Chat, body).await
}

async fn completions(State(surface): State<Surface>, body: Result<Bytes, BytesRejection>) -> Result<Response, Refused> {
    surface.answer(Kind::Completion, body).await
}

async fn unknown(uri: Uri) -> Refused {
    Refused::unknown_path(uri.path())
}

async fn models(State(surface): State<Surface>) -> Response {
    let config = &surface.engine.config;
    let model = |name: &String| {
        json!({
            "id": name, "object": "model", "created": 0, "owned_by": "weft", "root": name, "parent": null,
            "max_model_len": surface.engine.capacity(),
        })
    };
    let data: Vec<_> = config.served_models.iter().map(model).collect();
    Json(json!({"object": "list", "data": data})).into_response()
}

async fn health(State(surface): State<Surface>) -> StatusCode {
    let is_healthy = match surface.engine.config.like {
        _ if surface.draining.is_cancelled() => false,
        // vLLM only looks whether the engine's process is alive (0.32, `entrypoints/serve/instrumentator/health.py`).
        Like::Vllm => true,
        Like::Sglang => surface.engine.accelerator.generates().await,
    };
    if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

async fn metrics(State(surface): State<Surface>) -> Response {
    match TextEncoder::new().encode_to_string(&surface.registry.gather()) {
        Ok(text) => ([(CONTENT_TYPE, prometheus::TEXT_FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
