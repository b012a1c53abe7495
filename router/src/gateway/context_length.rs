//! Sends a prompt to an engine that it fits, where the engines of a model have different context lengths.
//!
//! The router may only have estimated the prompt's tokens, and does not read `max_tokens`. So an engine may still refuse
//! the request, which then goes to one with a longer context.

use std::sync::Arc;

use weft_engines::endpoint::{Endpoint, PrefillRole};
use weft_engines::models::{Model, Served};
use weft_prompts::prompt::Prompt;

/// The model without the engines whose context is too short for a prompt. If none is long enough, the longest stay: the
/// client gets their error.
pub(super) fn fitting(model: Arc<Model>, prompt: &Prompt) -> Arc<Model> {
    // A response has a token at least.
    let needed = u64::from(prompt.tokens) + 1;
    if !model.served.iter().any(|served| is_shorter(&served.endpoint, needed)) {
        return model;
    }
    let longest = model.served.iter().filter_map(|served| context_tokens(&served.endpoint)).max();
    let needed = needed.min(longest.unwrap_or(0));
    let fits = |served: &&Served| !is_shorter(&served.endpoint, needed);
    let served: Vec<_> = model.served.iter().filter(fits).cloned().collect();
    // An estimate may be too high, which is no reason to refuse a request.
    let may_serve = prompt.counted || served.iter().any(|served| served.endpoint.serves());
    if may_serve && served.len() < model.served.len() { model.with_engines(served) } else { model }
}

/// Endpoints that would refuse a request that is too long for this one; `None`: no other has a longer context.
pub(super) fn no_longer_than<'m>(model: &'m Model, refuser: &Endpoint) -> Option<impl Iterator<Item = &'m Served>> {
    let tokens = context_tokens(refuser)?;
    let is_longer = move |served: &Served| context_tokens(&served.endpoint) > Some(tokens);
    let has_longer = model.served.iter().any(|served| is_longer(served) && served.endpoint.serves());
    has_longer.then(|| model.served.iter().filter(move |served| !is_longer(served)))
}

fn is_shorter(endpoint: &Endpoint, needed: u64) -> bool {
    context_tokens(endpoint).is_some_and(|tokens| tokens < needed)
}

/// Engines that work in pairs are not chosen by their context length: a request needs one of each kind.
fn context_tokens(endpoint: &Endpoint) -> Option<u64> {
    endpoint.limits.context_tokens().filter(|_| endpoint.prefill_role == PrefillRole::ForItself)
}
