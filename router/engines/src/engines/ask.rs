//! Asks engines at `/v1/models` which models they serve, and which program they are; and elsewhere, what they have
//! room for.

use std::mem::replace;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::limits;
use crate::endpoint::{Endpoint, Program, SglangInfo};
use crate::models::ModelCard;
use crate::upstream::Upstream;

/// Models that an engine serves, and its program; or why it did not list them.
type ModelList = Result<(Vec<ModelCard>, Program), String>;

/// An engine, the address that the name in its URL resolved to, if any, and its answer.
pub(super) type Answered = (Arc<Endpoint>, Option<SocketAddr>, ModelList);

/// Timeout for each answer.
const WITHIN: Duration = Duration::from_secs(2);

/// Asks an engine what it serves, as soon as one of the `places` is free.
pub(super) async fn ask(upstream: Upstream, endpoint: Arc<Endpoint>, places: Arc<Semaphore>) -> Answered {
    let _place = places.acquire().await;
    let (answer, looked_up, _) = tokio::join!(
        timeout(WITHIN, list(&upstream, &endpoint)),
        timeout(WITHIN, endpoint.look_up()),
        timeout(WITHIN, limits::read(&upstream, &endpoint)),
    );
    let mut answer = answer.unwrap_or_else(|_| Err(format!("no answer within {WITHIN:?}")));
    // Each time, since another version may have taken its place behind a proxy.
    if let Ok((cards, Program::Sglang(info))) = &mut answer
        && let Ok(Some(text)) = timeout(WITHIN, limits::text(&upstream, &endpoint, "/server_info")).await
    {
        *info = Some(SglangInfo::read(&text));
        if endpoint.is_registered {
            name_as_started(cards, &text);
        }
    }
    (endpoint, looked_up.ok().flatten(), answer)
}

/// Gives an SGLang's model the name that it was started with, and has registered. After `/update_weights_from_disk`,
/// 1.0.1 lists the folder of the weights instead (`_update_model_path_info` in `managers/tokenizer_manager.py`), and
/// answers to both.
fn name_as_started(cards: &mut [ModelCard], server_info: &str) {
    let info: Value = serde_json::from_str(server_info).unwrap_or_default();
    // In any name but the listed one, it takes a colon for the beginning of an adapter's.
    let Some(started) = info["served_model_name"].as_str().filter(|name| !name.contains(':')) else { return };
    for card in cards {
        let listed = card.parent.as_ref().unwrap_or(&card.id);
        let Some(adapter) = card.id.strip_prefix(listed).filter(|_| listed != started) else { continue };
        let id = format!("{started}{adapter}");
        card.other_names.push(replace(&mut card.id, id));
        card.parent = card.parent.as_ref().map(|_| started.to_owned());
    }
}

/// Reads an engine's limits or gauges, as soon as one of the `places` is free.
pub(super) async fn ask_limits(upstream: Upstream, endpoint: Arc<Endpoint>, places: Arc<Semaphore>) {
    let _place = places.acquire().await;
    // An engine that is too busy for that is read in the next round.
    let _ = timeout(WITHIN, limits::read_more(&upstream, &endpoint)).await;
}

async fn list(upstream: &Upstream, endpoint: &Arc<Endpoint>) -> ModelList {
    /// Enough for thousands of adapters.
    const BYTES_MAX: usize = 1 << 20;
    #[derive(Deserialize)]
    struct List {
        data: Vec<Value>,
    }
    let answer = upstream.get(endpoint, &PathAndQuery::from_static("/v1/models"), &HeaderMap::new()).await;
    let answer = answer.map_err(|error| error.to_string())?;
    match answer.status() {
        status if status.is_success() => {}
        status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            // Only clients may have its key. Then there is no list to wait for.
            if endpoint.is_registered && !endpoint.has_listed() {
                endpoint.confirm_listing();
            }
            return Err(format!(
                "{status}. If it requires an API key, set `engine_key_file`, or the endpoint's `key_file`; or set its \
                 `models`, if callers send the key"
            ));
        }
        status => return Err(status.to_string()),
    }
    let body = Limited::new(answer.into_body(), BYTES_MAX).collect().await.map_err(|error| error.to_string())?;
    let List { data } = serde_json::from_slice(&body.to_bytes()).map_err(|error| error.to_string())?;
    let program = Program::of(data.iter().find_map(|model| model["owned_by"].as_str()).unwrap_or_default());
    let cards: Option<Vec<_>> = data.iter().map(|model| card(model, program, data.len())).collect();
    Ok((cards.ok_or_else(|| "a model in its list has no `id`".to_owned())?, program))
}

/// Reads an entry in a program's list of so many models. Optional members may have another form than vLLM's: that is no
/// reason to send the engine no requests.
fn card(model: &Value, program: Program, models: usize) -> Option<ModelCard> {
    let text = |name: &str| model[name].as_str().map(str::to_owned);
    let max_model_len = model["max_model_len"].as_u64().or_else(|| model["meta"]["n_ctx"].as_u64());
    let mut card = ModelCard {
        id: text("id")?,
        root: text("root"),
        parent: text("parent"),
        max_model_len,
        ..ModelCard::default()
    };
    match (program, &card.parent) {
        // SGLang answers the name that it lists for an adapter with the base model (`_resolve_lora_path` in
        // `entrypoints/openai/serving_base.py`).
        (Program::Sglang(_), Some(parent)) => {
            let qualified = format!("{parent}:{}", card.id);
            card.other_names.push(replace(&mut card.id, qualified));
        }
        (Program::Sglang(_), None) => card.takes_any_name = true,
        (Program::LlamaCpp, _) => {
            let aliases = model["aliases"].as_array().into_iter().flatten();
            card.other_names.extend(aliases.filter_map(Value::as_str).map(str::to_owned));
            // With several models, it goes by their names.
            card.takes_any_name = models == 1;
        }
        // Ollama adds this tag to a name without one.
        (Program::Other, _) => card.other_names.extend(card.id.strip_suffix(":latest").map(str::to_owned)),
        (Program::Vllm, _) => {}
    }
    Some(card)
}
