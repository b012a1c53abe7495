//! Responses that engines store, which `previous_response_id` and `/v1/responses/ID` refer to.
//!
//! Each engine has its own responses, in memory. The router stores none of them: it asks the engines which of them has
//! the response, and sends the request there. So every router finds it, even one that has just started.
//!
//! Engines do not tell tenants apart. So if a caller has a salt, the router names its responses, by a `request_id`,
//! under which vLLM 0.32 and SGLang 0.5.23 store them. Such a name begins with the tenant's tag ([`Owner`]), and no
//! other tenant's request for it is passed on. Engines that get no salts get no names either.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::header::AUTHORIZATION;
use http::uri::PathAndQuery;
use http::{HeaderMap, Method};
use http_body_util::BodyExt;
use memchr::memchr;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::timeout;
use weft_engines::endpoint::{Endpoint, PrefillRole, Reply};
use weft_engines::models::{Model, Served};
use weft_engines::upstream::NoAnswer;
use weft_prompts::caller::Caller;
use weft_prompts::prompt::Surface;
use weft_types::{Owner, RequestTag};

use super::Gateway;
use super::model_query::model_for_request;
use crate::callers::strip_keys;
use crate::refusal::{Refusal, brief};
use crate::response_lengths::ResponseKey;
use crate::usage::Meter;

/// Path of a stored response, up to its id.
const RESPONSES: &str = "/v1/responses/";
/// Prefix of the names that the router gives. SGLang insists on the first part, and engines generate no ids like it.
const OURS: &str = "resp_weft_";
/// Longest id of a response, in bytes; those that engines generate have 37.
const NAME_MAX: usize = 256;
/// Escapes everything in a path but letters, digits, `_` and `-`.
const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');
/// Timeout for an engine to say whether it keeps a response.
const SAID_WITHIN: Duration = Duration::from_secs(10);

/// The stored responses that a request refers to or creates.
#[derive(Default)]
pub(super) struct StoredResponses {
    /// Id of the response that the request continues.
    pub(super) previous: Option<String>,
    /// Name for the response that it creates; `None`: the engine generates one.
    pub(super) name: Option<String>,
}

/// The members of a `/v1/responses` body that are needed for this.
#[derive(Deserialize)]
struct Said {
    previous_response_id: Option<String>,
    input: Option<IgnoredAny>,
}

impl StoredResponses {
    /// Reads the body of a request, of which only those to `/v1/responses` have any. `tag`: that of the
    /// request, with which the response's name ends.
    pub(super) fn read(
        surface: Surface,
        body: &[u8],
        caller: &Caller,
        tag: impl FnOnce() -> RequestTag,
    ) -> Result<Self, Refusal> {
        if surface != Surface::Responses {
            return Ok(Self::default());
        }
        let Said { previous_response_id, input } = serde_json::from_slice(body)
            .map_err(|error| Refusal::BadRequest(format!("cannot read the body: {error}")))?;
        // Engines refuse a request without an `input`, so it needs no name.
        let name = names_of(caller).filter(|_| input.is_some()).map(|names| format!("{names}{}", tag()));
        Ok(Self { previous: previous_response_id, name })
    }
}

/// Id of the response that a path refers to. A `POST` directly below `/v1/responses/` refers to none.
pub(super) fn in_path(method: &Method, path: &str) -> Option<String> {
    let path = percent_decode_str(path).decode_utf8_lossy();
    let rest = path.strip_prefix(RESPONSES)?;
    let (id, below) = rest.split_once('/').unwrap_or((rest, ""));
    (*method != Method::POST || !below.is_empty()).then(|| id.to_owned())
}

/// Adds a name for the response to the body of a request, which has to be an object that has an `input`.
pub(super) fn named(body: &Bytes, name: &str) -> Bytes {
    let inside = memchr(b'{', body).map_or(0, |brace| brace + 1);
    let name = format!(r#""request_id":"{name}","#);
    [&body[..inside], name.as_bytes(), &body[inside..]].concat().into()
}

/// An engine, with one of its models.
type Engine = (Arc<Endpoint>, Arc<Model>);

impl Gateway {
    /// Finds the engine that stores a response. Returns one of its models, as [`kept_by`] does. `model`: the name in
    /// the body, whose engines are asked; without one, all engines are.
    pub(super) async fn keeper(
        &self,
        id: &str,
        model: Option<&str>,
        caller: &Caller,
        headers: &HeaderMap,
    ) -> Result<Arc<Model>, Refusal> {
        if id.len() > NAME_MAX {
            return Err(unknown(id));
        }
        let engines = self.may_keep(id, model, caller)?;
        // No other engine can have it, so it need not be asked.
        if let [(only, model)] = &engines[..] {
            return Ok(kept_by(model, only));
        }
        // Engines may require an API key that only the client has.
        let key = headers.get(AUTHORIZATION).map(|key| (AUTHORIZATION, key.clone()));
        let mut headers: HeaderMap = key.into_iter().collect();
        strip_keys(&mut headers);
        let path = format!("{RESPONSES}{}", utf8_percent_encode(id, PLAIN));
        let path: PathAndQuery = path.parse().map_err(|_| unknown(id))?;
        let mut asked = FuturesUnordered::new();
        for (endpoint, model) in engines {
            asked.push(self.keeps(endpoint, model, ResponseKey::of(id.as_bytes()), &path, &headers));
        }
        let mut unanswered = None;
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(Some(keeper)) => return Ok(keeper),
                Ok(None) => {}
                Err(refusal) => unanswered = Some(refusal),
            }
        }
        Err(unanswered.unwrap_or_else(|| unknown(id)))
    }

    /// Engines that may store a response with this id for this caller, each with one of its models.
    fn may_keep(&self, id: &str, model: Option<&str>, caller: &Caller) -> Result<Vec<Engine>, Refusal> {
        let names = names_of(caller);
        let may = |served: &Served| match names.as_deref().filter(|_| served.takes_salt) {
            Some(names) => id.starts_with(names),
            None => !id.starts_with(OURS),
        };
        // Of engines that work in pairs, the one that answers stores the response.
        let answers = |served: &Served| served.endpoint.prefill_role.bootstrap_port().is_none();
        let models = self.models.load();
        let asked: Vec<&Arc<Model>> = match model.filter(|name| !name.is_empty()) {
            Some(name) => {
                let model = model_for_request(&models, &self.discovery, Some(name))?;
                once(model).chain(model.shares.iter().map(|(model, _)| model)).collect()
            }
            None => models.served().collect(),
        };
        // An engine that serves several models is asked once.
        let mut engines = BTreeMap::new();
        for model in asked {
            for Served { endpoint, .. } in model.served.iter().filter(|served| answers(served) && may(served)) {
                engines.entry(&endpoint.id).or_insert_with(|| (Arc::clone(endpoint), Arc::clone(model)));
            }
        }
        Ok(engines.into_values().collect())
    }

    /// Asks an engine whether it stores the response at this path. If so, returns the model as [`kept_by`] does.
    async fn keeps(
        &self,
        endpoint: Arc<Endpoint>,
        model: Arc<Model>,
        response: ResponseKey,
        path: &PathAndQuery,
        headers: &HeaderMap,
    ) -> Result<Option<Arc<Model>>, Refusal> {
        let asking = async {
            let answer = self.upstream.get(&endpoint, path, headers).await?;
            let status = answer.status();
            if !status.is_success() {
                // Read to its end, so that the connection can be used again.
                let _ = answer.into_body().collect().await;
            } else if self.response_lengths.get(response).is_none() {
                let mut body = answer.into_body();
                let mut meter = Meter::new(false);
                while let Some(Ok(frame)) = body.frame().await {
                    meter.push(&frame.into_data().unwrap_or_default());
                }
                if let Some((usage, output_tokens)) = meter.usage().zip(meter.output_tokens(true)) {
                    self.response_lengths.set(response, usage.prompt_tokens.saturating_add(output_tokens));
                }
            }
            Ok(status)
        };
        let why = match timeout(SAID_WITHIN, asking).await.unwrap_or(Err(NoAnswer::Late { within: SAID_WITHIN })) {
            Ok(status) if Reply::of(status) == Reply::Answer => {
                return Ok(status.is_success().then(|| kept_by(&model, &endpoint)));
            }
            Ok(status) => format!("it answered {status}"),
            // The engine is not running, so the responses that it stored are lost.
            Err(NoAnswer::Refused(_)) => return Ok(None),
            Err(no_answer) => no_answer.to_string(),
        };
        let reason = format!("cannot find out whether it has the response: {why}");
        Err(Refusal::Upstream { endpoint: endpoint.id.to_string(), reason })
    }
}

/// The model with only the engine that stores a response, and with those that compute prompts for it, if it needs one.
fn kept_by(model: &Model, keeper: &Endpoint) -> Arc<Model> {
    let needs_other = keeper.prefill_role == PrefillRole::Decodes;
    let computes = |one: &Endpoint| needs_other && one.prefill_role.bootstrap_port().is_some();
    let served = model.served.iter().filter(|one| one.endpoint.id == keeper.id || computes(&one.endpoint));
    model.with_engines(served.cloned().collect())
}

/// Prefix of the names that the router gives to a caller's responses; `None`: engines name them.
fn names_of(caller: &Caller) -> Option<String> {
    let owner = Owner::of_salt(caller.salt());
    (owner != Owner::NOBODY).then(|| format!("{OURS}{owner}_"))
}

/// The error does not tell whether a response is gone or belongs to another tenant.
fn unknown(id: &str) -> Refusal {
    Refusal::BadRequest(format!(
        "no engine keeps the response '{}': send the whole conversation as `input`. Engines forget responses when they \
         restart, and store them only if configured to (VLLM_ENABLE_RESPONSES_API_STORE=1 for vLLM, \
         --enable-response-store for SGLang)",
        brief(id)
    ))
}
