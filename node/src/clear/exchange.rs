//! Fills the clear log with what this node has missed. It compares the log's numbers with those of several nodes at its
//! start, and then with one node after another.
//!
//! The newest clears also arrive as notices, by which nodes of release 03f06e94 and the bucket take part.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use weft_types::{NodeSpec, control_message, methods};

use super::log::{ClearLog, ClearNumbers};
use crate::notices::{ClearScope, Notices};
use crate::other_nodes::OtherNodes;

/// Nodes that are asked at the start, and before a clear counts as expired.
const WITNESSES: usize = 8;

/// Longest wait for a node's numbers, and for some of its clears.
const NUMBERS_WITHIN: Duration = Duration::from_secs(2);
const CLEARS_WITHIN: Duration = Duration::from_secs(10);

/// Time between two comparisons.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

/// Most clears in a request, and the size in blocks at which a response ends. With its last clear, it fits into a message.
const ASKED_MAX: usize = 1024;
const RESPONSE_BLOCKS: usize = 65_536;

// Procedures 115 and 116 are the node's, too.
methods! {
    /// Returns the numbers in the node's clear log. For other nodes.
    pub ListClears = 115, "list_clears": ListClearsRequest => ListClearsResponse;
    /// Returns the first few of these clears. For other nodes.
    pub GetClears = 116, "get_clears": GetClearsRequest => GetClearsResponse;
}

/// Request of [`ListClears`]: the digest of the caller's numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListClearsRequest(pub u64);

/// Response of [`ListClears`]. It has no numbers if the digests are equal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListClearsResponse(pub ClearNumbers);

/// Request of [`GetClears`]: their numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GetClearsRequest(pub Vec<u64>);

/// Response of [`GetClears`], in the order of the request. `None`: the node does not have that clear any more.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GetClearsResponse(Vec<Option<ClearScope>>);

control_message!(ListClearsRequest, ListClearsResponse, GetClearsRequest, GetClearsResponse);

impl ClearLog {
    /// Answers [`ListClears`].
    pub(crate) fn list(&self, ListClearsRequest(digest): ListClearsRequest) -> ListClearsResponse {
        let differing = self.with_numbers(|numbers| (numbers.digest() != digest).then(|| numbers.clone()));
        ListClearsResponse(differing.unwrap_or_default())
    }

    /// Answers [`GetClears`]. Blocks the thread.
    pub(crate) fn get(&self, GetClearsRequest(numbers): &GetClearsRequest) -> GetClearsResponse {
        let mut scopes = Vec::new();
        let mut size = 0;
        for number in numbers.iter().take(ASKED_MAX) {
            let scope = self.read(*number);
            size += scope.as_ref().map_or(0, ClearScope::size);
            scopes.push(scope);
            if size >= RESPONSE_BLOCKS {
                break;
            }
        }
        GetClearsResponse(scopes)
    }
}

/// This node's side of it.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) log: Arc<ClearLog>,
    pub(crate) notices: Arc<Notices>,
    /// `None` without `metadata`.
    pub(crate) others: Option<Arc<OtherNodes>>,
}

impl Exchange {
    /// Gets all that the node has missed while it was down, if others answer.
    pub(crate) async fn catch_up(&self) {
        if let Some(others) = &self.others {
            others.await_first_list().await;
        }
        self.refresh().await;
    }

    /// Gets what other nodes have now.
    pub(crate) async fn refresh(&self) {
        self.compare(WITNESSES).await;
    }

    /// Runs until it is dropped.
    pub(crate) async fn keep_comparing(&self) {
        loop {
            sleep(COMPARE_EVERY).await;
            self.compare(1).await;
        }
    }

    /// Adds the clears of the notices. One of everything is left to a comparison, since it may be a widened one.
    pub(crate) async fn take_notices(&self) {
        let mut clears = self.notices.all().clears.clone();
        self.log.with_numbers(|own| clears.retain(|number, scope| own.lacks(*number) && !scope.is_everything()));
        self.add(clears.into_iter().map(|(number, scope)| (number, Some(scope))).collect()).await;
    }

    /// As the node starts: also that one, if other nodes say in time what it is.
    pub(crate) async fn take_first_notices(&self) {
        self.take_notices().await;
        if self.notices.all().widened_clear().is_some_and(|number| self.log.with_numbers(|own| own.lacks(number))) {
            _ = timeout(NUMBERS_WITHIN, self.compare(WITNESSES)).await;
        }
    }

    /// Takes them whenever the notices change.
    pub(crate) async fn keep_taking_notices(&self) {
        let mut changes = self.notices.follow();
        loop {
            self.take_notices().await;
            // Never fails: `self` has the sender.
            _ = changes.changed().await;
        }
    }

    async fn compare(&self, nodes: usize) {
        // First, so that the other nodes have had it for longer than their responses take.
        let widened = self.notices.all().widened_clear();
        let mut lists = self.lists(nodes).await;
        if nodes < WITNESSES && !self.expired_in(&lists, widened).is_empty() {
            lists.extend(self.lists(WITNESSES).await);
        }
        self.add(self.expired_in(&lists, widened).into_iter().map(|number| (number, None)).collect()).await;
        for (node, theirs) in lists {
            self.fetch(&node, theirs.kept).await;
        }
    }

    /// The numbers of so many nodes, of those that answer.
    async fn lists(&self, nodes: usize) -> Vec<(NodeSpec, ClearNumbers)> {
        let Some(others) = &self.others else { return Vec::new() };
        let request = &ListClearsRequest(self.log.with_numbers(ClearNumbers::digest));
        // The exchange of notices keeps that list current.
        let listed = others.list(Duration::MAX).await;
        let asked: Vec<_> = listed.sample(&mut rand::rng(), nodes).cloned().collect();
        let responses =
            join_all(asked.iter().map(|node| others.call::<ListClears>(node, request, NUMBERS_WITHIN))).await;
        asked.into_iter().zip(responses).filter_map(|(node, response)| Some((node, response.ok()?.0))).collect()
    }

    /// Clears that this node lacks, and that none of these nodes can give it.
    fn expired_in(&self, lists: &[(NodeSpec, ClearNumbers)], widened: Option<u64>) -> BTreeSet<u64> {
        let expired = lists.iter().flat_map(|(_, theirs)| &theirs.expired).copied().chain(widened);
        let is_kept = |number: &u64| lists.iter().any(|(_, theirs)| theirs.kept.contains(number));
        self.log.with_numbers(|own| expired.filter(|number| own.lacks(*number) && !is_kept(number)).collect())
    }

    /// Gets those of these clears that the log lacks, the newest first, for as long as the node responds.
    async fn fetch(&self, node: &NodeSpec, numbers: BTreeSet<u64>) {
        let Some(others) = &self.others else { return };
        let lacking =
            self.log.with_numbers(|own| Vec::from_iter(numbers.into_iter().rev().filter(|one| own.lacks(*one))));
        if lacking.len() > ASKED_MAX {
            tracing::info!(clears = lacking.len(), from = %node.id, "fetching the clears that this node has missed");
        }
        let mut left = &lacking[..];
        while !left.is_empty() {
            let request = GetClearsRequest(left[..left.len().min(ASKED_MAX)].to_vec());
            let response = others.call::<GetClears>(node, &request, CLEARS_WITHIN).await;
            let Some(GetClearsResponse(scopes)) = response.ok().filter(|response| !response.0.is_empty()) else {
                return;
            };
            left = &left[scopes.len().min(request.0.len())..];
            self.add(request.0.into_iter().zip(scopes).filter(|(_, scope)| scope.is_some()).collect()).await;
        }
    }

    async fn add(&self, clears: Vec<(u64, Option<ClearScope>)>) {
        let log = Arc::clone(&self.log);
        if !clears.is_empty()
            && let Ok(Err(error)) = spawn_blocking(move || log.add(clears)).await
        {
            tracing::warn!(error, "cannot record clears: after a restart, only other nodes know of them");
        }
    }
}
