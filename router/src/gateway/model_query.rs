//! Finds the model that a request is for, and those of its engines that may get the request.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_engines::discovery::Discovery;
use weft_engines::models::{Model, Models};

use super::Gateway;
use super::salts::{self, Isolated};
use crate::exchange::Exchange;
use crate::metrics::Counted;
use crate::refusal::{Refusal, brief};
use crate::until::until;

/// What a request says about the model that it is for.
pub(super) struct ModelQuery<'r> {
    /// Name of the model; `None`: the only one.
    pub(super) name: Option<&'r str>,
    pub(super) may_serve: MayServe,
    /// Calculates the number of the request's chat, which decides for which of its models an alias stands.
    pub(super) chat: &'r (dyn Fn() -> u64 + Sync),
    /// Time until which the client wants to wait for an engine; `None`: it does not say.
    pub(super) deadline: Option<Instant>,
}

/// Which engines of a model may get a request.
pub(super) enum MayServe {
    /// The one that stores the response that the request refers to: this model has no other.
    Keeper(Arc<Model>),
    /// Those that keep tenants apart, as for [`salts::isolating`].
    Isolating { isolated: Isolated, or_unknown: bool },
}

impl Gateway {
    /// The model that a request is for, with the engines that may get the request.
    pub(super) fn model(&self, query: &ModelQuery<'_>) -> Result<Arc<Model>, Refusal> {
        match &query.may_serve {
            MayServe::Keeper(model) => Ok(Arc::clone(model)),
            MayServe::Isolating { isolated, or_unknown } => {
                let models = self.models.load();
                let model = model_for_request(&models, &self.discovery, query.name)?.of_chat(query.chat);
                salts::isolating(model, *isolated, *or_unknown)
            }
        }
    }

    /// Waits while a model has no healthy engine, up to `within` and until the request's deadline. If `within` is 0, it
    /// waits only for engines that have just replaced all others and have yet to list their models, up to
    /// `limits.connect_within`.
    pub(super) async fn wait_for_engine(&self, query: &ModelQuery<'_>, within: Duration, exchange: &mut Exchange) {
        let awaited = || {
            let models = self.models.load();
            models.awaited(query.name, !within.is_zero()).map(|model| Arc::clone(self.metrics.by_model.of(model)))
        };
        let Some(counts) = awaited() else { return };
        let Ok(_place) = self.engine_waits.try_acquire() else { return };
        let Ok(_room) = self.engine_wait_bytes.try_acquire_many(exchange.body_bytes()) else { return };
        exchange.set_model(Arc::clone(&counts));
        let _waiting = Counted::new(&counts.waiting);
        let within = if within.is_zero() { self.limits.connect_within } else { within };
        let left = query.deadline.map_or(within, |deadline| deadline.saturating_duration_since(Instant::now()));
        until(within.min(left), || awaited().is_none()).await;
    }
}

/// As [`find_model`], and for a name that no engine lists or may list soon, the model that engines would answer with.
pub(super) fn model_for_request<'m>(
    models: &'m Models,
    discovery: &Discovery,
    name: Option<&str>,
) -> Result<&'m Arc<Model>, Refusal> {
    /// What SGLang's clients send if they name no model, which is no name of one that is still to come.
    const DEFAULT: Option<&str> = Some("default");
    find_model(models, discovery, name).or_else(|refusal| {
        let is_unknown = match refusal {
            Refusal::ModelsNotLoaded { .. } => name == DEFAULT,
            ref other => matches!(other, Refusal::UnknownModel { .. }),
        };
        name.filter(|_| is_unknown).and_then(|name| models.for_unlisted(name)).ok_or(refusal)
    })
}

/// Finds the model with this name; without a name, the only model.
pub(super) fn find_model<'m>(
    models: &'m Models,
    discovery: &Discovery,
    name: Option<&str>,
) -> Result<&'m Arc<Model>, Refusal> {
    // Engines treat an empty name as none.
    let name = name.filter(|name| !name.is_empty());
    let model = match name {
        Some(name) => models.get(name),
        None => models.only(),
    };
    let known = || match models.names().collect::<Vec<_>>() {
        names if names.is_empty() => "none".to_owned(),
        names => names.join(", "),
    };
    if let Some(model) = model {
        return Ok(model);
    }
    let pending = models.pending() + usize::from(!discovery.has_synced());
    Err(match (name, pending, models.missed(name)) {
        (Some(_), 1.., _) => Refusal::ModelsNotLoaded { known: known() },
        // Not as an unknown model: clients give up on a model that is not found.
        (_, _, Some(missed)) => Refusal::NoEndpoint { model: missed.name.clone() },
        (Some(asked), 0, None) => Refusal::UnknownModel { asked: brief(asked), known: known() },
        (None, 1.., None) if models.names().next().is_none() => Refusal::ModelsNotLoaded { known: known() },
        (None, _, None) => Refusal::BadRequest(format!("the body has no model; known models: {}", known())),
    })
}
