//! Checks by the head of a request who may send it, in the same way for clients of the router and for those of a
//! gateway.
//!
//! No part of a body is read before its request is let in.

use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_ENCODING;
use http::{HeaderMap, Method, Response};
use percent_encoding::percent_decode_str;
use weft_engines::endpoint::Endpoint;
use weft_prompts::caller::Caller;
use weft_prompts::prompt::Surface;
use weft_types::TenantId;

use super::Gateway;
use super::model_query::find_model;
use super::paths::{HEALTH, UNAUTHENTICATED, surface};
use super::responses::in_path;
use super::salts::Isolated;
use crate::answer;
use crate::exchange::Exchange;
use crate::refusal::{Refusal, brief};

/// Path at which clients ask about one model, up to the model's name.
const ONE_MODEL: &str = "/v1/models/";

/// What to do with a request that was let in.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all requests go to an engine, and a box would cost each an allocation"
)]
pub(crate) enum LetIn {
    /// The router itself answers it.
    Answered(Response<Bytes>),
    /// It goes to an engine once its body has arrived.
    ForEngine(Visit),
}

/// A request that was let in and goes to an engine.
pub(crate) struct Visit {
    pub(crate) surface: Surface,
    /// Which engines keep callers with different salts apart on this path.
    pub(super) isolated: Isolated,
    /// Id of the stored response that the path refers to.
    pub(super) response: Option<String>,
    pub(crate) caller: Arc<Caller>,
    pub(crate) exchange: Exchange,
}

impl Gateway {
    /// Decides by its head whether to let a request in, and counts refusals. `turns_of`: the tenant that a gateway
    /// names for callers without a key.
    pub(crate) fn let_in(
        &self,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        turns_of: Option<TenantId>,
    ) -> Result<LetIn, Refusal> {
        let judged = self.judge(method, path, headers, turns_of);
        judged.inspect_err(|refusal| self.metrics.by_model.none.ended(refusal.outcome()))
    }

    fn judge(
        &self,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        turns_of: Option<TenantId>,
    ) -> Result<LetIn, Refusal> {
        let reads = matches!(*method, Method::GET | Method::HEAD);
        // Load balancers probe without a key, and SageMaker also by `POST`.
        if reads && HEALTH.contains(&path) || *method == Method::POST && path == "/ping" {
            return Ok(LetIn::Answered(answer::health(self.ready())));
        }
        let caller = self.callers.identify_for(headers, turns_of)?;
        self.metrics.tenants.count(caller.tenant.as_ref());
        if reads && matches!(path, "/v1/models" | ONE_MODEL) {
            return Ok(LetIn::Answered(answer::models(&self.models.load())));
        }
        if let Some(name) = path.strip_prefix(ONE_MODEL).filter(|_| reads) {
            let name = percent_decode_str(name).decode_utf8_lossy();
            return find_model(&self.models.load(), &self.discovery, Some(&name))
                .map(|model| LetIn::Answered(answer::model(model)));
        }
        let surface = surface(method, path)?;
        if UNAUTHENTICATED.contains(&path) && self.may_leave_keys_to_engines() {
            return Err(Refusal::UnknownPath {
                path: path.to_owned(),
                hint: "vLLM checks no API key there, and an engine may require the clients' keys, since it has not \
                       listed its models to the router. Use a path under /v1/, or ask the operator of this cluster to \
                       set `engine_key_file`, or to remove `models` from engines that need no key",
            });
        }
        if let Some(encoding) = headers.get(CONTENT_ENCODING).filter(|encoding| *encoding != "identity") {
            return Err(Refusal::Encoding { encoding: brief(&String::from_utf8_lossy(encoding.as_bytes())) });
        }
        let exchange = self.enter(&caller)?;
        let isolated = Isolated::on(method, path);
        let response = in_path(method, path);
        Ok(LetIn::ForEngine(Visit { surface, isolated, response, caller, exchange }))
    }

    /// Whether it may be an engine that checks the clients' API keys.
    fn may_leave_keys_to_engines(&self) -> bool {
        let may_check = |endpoint: &Arc<Endpoint>| !endpoint.has_listed() && self.upstream.key_of(endpoint).is_none();
        self.models.load().endpoints().values().any(|endpoint| endpoint.serves() && may_check(endpoint))
    }

    /// Admits a request to those in flight, unless there are too many.
    fn enter(&self, caller: &Caller) -> Result<Exchange, Refusal> {
        let admitted = self.admission.admit(caller)?;
        let place = Arc::clone(&self.places).try_acquire_owned().map_err(|_| {
            self.admission.metrics.refused.requests.inc();
            Refusal::Overloaded { in_flight: self.limits.requests }
        })?;
        Ok(Exchange::begin(&self.metrics, &self.prompts, &self.bodies, place, admitted))
    }
}
