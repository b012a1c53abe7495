//! Responses that the router produces itself: errors, the list of models, and its health.

use std::sync::Arc;

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::{Either, Full};
use serde_json::json;
use weft_engines::models::{Model, ModelCard, Models};

use crate::refusal::json;
use crate::relay::Relay;

/// Body of a response: the router's own, or one that is relayed from an engine.
pub(crate) type Body = Either<Full<Bytes>, Relay>;

/// Wraps a response of the router's own.
pub(crate) fn ours(answer: Response<Bytes>) -> Response<Body> {
    answer.map(|body| Either::Left(Full::new(body)))
}

/// Answer to `GET /v1/models`.
pub(crate) fn models(models: &Models) -> Response<Bytes> {
    let mut all: Vec<_> = models.all().collect();
    // Adapters come last, as in engines' own lists, since scripts take the first model.
    all.sort_by_key(|model| model.card.parent.is_some());
    let mut data: Vec<_> = all.iter().map(|model| described(model, &model.name)).collect();
    // SGLang's own list has its adapters under these names.
    for adapter in all.iter().filter(|model| model.card.parent.is_some()) {
        let is_its_own = |name: &&String| models.get(name).is_some_and(|model| Arc::ptr_eq(model, adapter));
        data.extend(adapter.card.other_names.iter().filter(is_its_own).map(|name| described(adapter, name)));
    }
    json(StatusCode::OK, &json!({"object": "list", "data": data}))
}

/// Answer to `GET /v1/models/{name}`.
pub(crate) fn model(model: &Model) -> Response<Bytes> {
    json(StatusCode::OK, &described(model, &model.name))
}

/// An entry of OpenAI's list of models.
fn described(model: &Model, name: &str) -> serde_json::Value {
    let ModelCard { root, parent, max_model_len, .. } = &model.card;
    // `vllm bench serve` requires `root`. Engines that do not name another one have the model under its own name.
    let root = root.as_ref().unwrap_or(&model.name);
    // OpenAI's clients require `created`. vLLM and SGLang put the time of the request there, which is of no use.
    let mut described = json!({"id": name, "object": "model", "created": 0, "owned_by": "weft", "root": root});
    if let Some(parent) = parent {
        described["parent"] = json!(parent);
    }
    if let Some(tokens) = max_model_len {
        described["max_model_len"] = json!(tokens);
    }
    described
}

/// Answer to `GET /health`: 200 while some endpoint can answer requests.
pub(crate) fn health(ready: Result<(), String>) -> Response<Bytes> {
    match ready {
        Ok(()) => json(StatusCode::OK, &json!({"status": "ok"})),
        Err(reason) => json(StatusCode::SERVICE_UNAVAILABLE, &json!({"status": "unavailable", "reason": reason})),
    }
}
