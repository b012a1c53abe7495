//! What the router knows of one engine.

use std::iter;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use weft_types::{Incarnation, ModelKey, NodeId};

use crate::discovery::FoundEngine;
use crate::endpoint::Endpoint;
use crate::models::ModelCard;

/// An engine, for as long as its URL, its address and its incarnation stay the same.
#[derive(Debug)]
pub struct Engine {
    /// How it is reached, and whether it is healthy.
    pub endpoint: Arc<Endpoint>,
    /// What its sources know about it.
    pub found: FoundEngine,
    /// Its incarnation in metadata's roster; `None`: it is not in the roster.
    pub(super) incarnation: Option<Incarnation>,
    /// The node that has registered it.
    pub(crate) host: Option<NodeId>,
    /// That node does not report for it now.
    pub(crate) is_orphan: bool,
    /// Address that the name in its URL resolved to when it was last asked.
    pub(super) looked_up: Option<SocketAddr>,
    /// When it was found.
    pub since: Instant,
    /// Its own list of models counts, because not all of its sources name its models.
    pub(super) lists_models: bool,
    /// The models that it listed when it was last asked.
    pub(super) listed: Vec<ModelCard>,
    /// When to ask it for its models again; `None` while it is being asked.
    pub(super) due: Option<Instant>,
    /// Why it did not list its models, as last logged.
    pub(super) last_error: Option<String>,
}

impl Engine {
    /// Whether at least one of its models is known.
    pub(crate) fn has_models(&self) -> bool {
        self.endpoint.is_registered || !self.listed.is_empty() || !self.found.models.is_empty()
    }

    pub(crate) fn has_yet_to_list(&self) -> bool {
        self.lists_models && self.listed.is_empty()
    }

    /// Its IP address and port, once they are known.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.found.at.or(self.looked_up)
    }

    /// Where it is: according to its URL, and the address that the name in it resolved to.
    pub(super) fn places(&self) -> impl Iterator<Item = String> {
        iter::once(self.found.place()).chain(self.looked_up.map(|at| at.to_string()))
    }

    /// The known models that it serves in addition to those of its contracts.
    pub(crate) fn cards(&self) -> Vec<ModelCard> {
        let listed = self.listed.iter().filter(|_| self.lists_models && !self.endpoint.is_replaced()).cloned();
        listed.chain(ModelCard::names(&self.found.models)).collect()
    }

    /// Model key, without a salt, of the blocks that it publishes; `None`: it publishes none. The first of its model
    /// names stands for the model.
    pub fn key(&self) -> Option<ModelKey> {
        let block_tokens = self.found.events.as_ref()?.block_tokens;
        let model = self.cards().into_iter().find(|one| one.parent.is_none())?.id;
        Some(ModelKey { model, layout: "kv-events".to_owned(), block_tokens, ..ModelKey::default() })
    }

    /// Adds what another source knows of the same engine: names of models, its API key, and where it publishes events.
    pub(super) fn merge(&mut self, other: FoundEngine) {
        let events = other.events.filter(|_| other.id == self.found.id);
        self.found.events = self.found.events.take().or(events);
        self.found.key = self.found.key.take().or(other.key);
        self.lists_models |= other.models.is_empty();
        self.found.models.extend(other.models);
    }

    /// Whether to ask it now. An engine that was out is asked at once: it may be another program. So is one for which no
    /// node vouches.
    pub(super) fn is_due(&self, now: Instant, asks_all: bool) -> bool {
        let is_due = self.due.is_some_and(|due| due <= now || self.is_orphan || self.endpoint.program().is_none());
        is_due && (asks_all || self.lists_models)
    }
}
