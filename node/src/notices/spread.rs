//! Takes notices to all nodes, and to the bucket. New ones are sent to each node. Whatever that misses is repaired by
//! comparing digests: at the start, and then with one node after another.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use rand::seq::{IndexedRandom, SliceRandom};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use weft_types::{NodeSpec, control_message, methods};

use super::bucket_copy::BucketCopy;
use super::{NoticeSet, Notices};
use crate::object::Objects;
use crate::other_nodes::OtherNodes;

/// Longest that a node waits for notices when it starts, beyond its wait for the roster. It serves no blocks meanwhile.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(1);

/// Nodes that it asks then, and how many answers it waits for: one may be from a node that was down, too.
const CATCH_UP_ASKED: usize = 8;
const CATCH_UP_ANSWERS: usize = 2;

/// Time between two comparisons with another node, and with the bucket.
const COMPARE_EVERY: Duration = Duration::from_secs(5);
const BUCKET_EVERY: Duration = Duration::from_secs(60);

/// Longest wait for a node or for the bucket: enough for the largest set.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Age up to which the list of nodes will do for comparisons. A large roster is too long to get it each time.
const LISTED_FOR: Duration = Duration::from_secs(300);

/// Shortest time between two sendings, and between two puts: Google Cloud Storage allows one write a second to an object.
const SEND_PAUSE: Duration = Duration::from_millis(100);
const PUT_PAUSE: Duration = Duration::from_secs(5);

// Procedures 105 to 109 are the node's, too.
methods! {
    /// Gives a node notices, and gets its own. For other nodes.
    pub ShareNotices = 105, "notices": ShareRequest => ShareResponse;
}

/// Request of [`ShareNotices`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareRequest {
    /// What the node may lack.
    pub news: NoticeSet,
    /// The digest of all that the caller has, if it wants to compare.
    pub digest: Option<u64>,
}

/// Response of [`ShareNotices`]: all that the node has, if that has another digest.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareResponse(pub Option<NoticeSet>);

control_message!(ShareRequest, ShareResponse);

impl Notices {
    /// Answers [`ShareNotices`].
    pub(crate) fn share(&self, request: ShareRequest) -> ShareResponse {
        self.add(request.news);
        let all = self.all();
        ShareResponse(request.digest.filter(|digest| *digest != all.digest()).map(|_| NoticeSet::clone(&all)))
    }
}

/// Spreads the notices of this node, and gets those of others.
#[derive(Debug)]
pub(crate) struct Spreader {
    pub(crate) notices: Arc<Notices>,
    /// `None` without `metadata`.
    pub(crate) others: Option<Arc<OtherNodes>>,
    pub(crate) objects: Option<Arc<Objects>>,
    /// The fingerprint of its cluster; `None` without `metadata`.
    pub(crate) cluster: Option<u64>,
}

impl Spreader {
    /// Gets what this node has missed, as far as others answer in time.
    pub(crate) async fn catch_up(&self) {
        let of_nodes = async {
            let mut nodes = self.nodes(COMPARE_EVERY).await;
            nodes.shuffle(&mut rand::rng());
            let asked: FuturesUnordered<_> = nodes.iter().take(CATCH_UP_ASKED).map(|node| self.compare(node)).collect();
            asked.filter_map(std::future::ready).take(CATCH_UP_ANSWERS).count().await
        };
        let of_bucket = join_all(self.copies().map(|copy| self.read_bucket(copy)));
        _ = timeout(CATCH_UP_WITHIN, async { tokio::join!(of_nodes, of_bucket) }).await;
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        let in_bucket = join_all(self.copies().map(|copy| self.keep_in_bucket(copy)));
        tokio::join!(self.keep_sending(), self.keep_comparing(), in_bucket);
    }

    async fn keep_sending(&self) {
        loop {
            self.notices.posted.notified().await;
            let nodes = self.nodes(COMPARE_EVERY).await;
            let news = std::mem::take(&mut *self.notices.unsent.lock());
            let request = ShareRequest { news, digest: None };
            // A node that hangs must not hold up the next notices for long.
            _ = timeout(CATCH_UP_WITHIN, join_all(nodes.iter().map(|node| self.ask(node, &request)))).await;
            sleep(SEND_PAUSE).await;
        }
    }

    async fn keep_comparing(&self) {
        let mut age_max = Duration::ZERO;
        while self.others.is_some() {
            sleep(COMPARE_EVERY).await;
            let node = self.nodes(age_max).await.choose(&mut rand::rng()).cloned();
            let has_answered = match node {
                Some(node) => self.compare(&node).await.is_some(),
                None => false,
            };
            age_max = if has_answered { LISTED_FOR } else { COMPARE_EVERY };
        }
    }

    fn copies(&self) -> impl Iterator<Item = BucketCopy> {
        [BucketCopy::Checks].into_iter().chain(self.cluster.map(BucketCopy::ClearsOf))
    }

    /// A put may undo that of another node, which then repeats its own.
    async fn keep_in_bucket(&self, copy: BucketCopy) {
        let Some(objects) = &self.objects else { return };
        let mut changes = self.notices.follow();
        loop {
            let stored = self.read_bucket(copy).await;
            let all = Arc::clone(&changes.borrow_and_update());
            if let Some(updated) = stored.and_then(|stored| copy.updated(&stored, &all))
                && let Ok(Err(error)) =
                    timeout(ANSWER_WITHIN, objects.put_notices(&copy.name(), updated.to_stored())).await
            {
                tracing::debug!(error, "cannot write the notices to the bucket");
            }
            _ = timeout(BUCKET_EVERY, changes.changed()).await;
            // At different times, so that most nodes find the change in the bucket already.
            sleep(PUT_PAUSE.mul_f64(rand::random_range(0.2..1.0))).await;
        }
    }

    /// Adds the notices of a copy, and returns it. A damaged one counts as empty, and so is replaced.
    async fn read_bucket(&self, copy: BucketCopy) -> Option<NoticeSet> {
        let bytes = timeout(ANSWER_WITHIN, self.objects.as_ref()?.notices(&copy.name())).await.ok()?.ok()?;
        let stored = bytes.and_then(|bytes| NoticeSet::from_stored(&bytes).ok()).unwrap_or_default();
        self.notices.add(copy.part_of(&stored));
        Some(stored)
    }

    /// Leaves both nodes with the notices of both; `None` if the other does not answer.
    async fn compare(&self, node: &NodeSpec) -> Option<()> {
        let request = ShareRequest { news: NoticeSet::default(), digest: Some(self.notices.all().digest()) };
        if let ShareResponse(Some(theirs)) = self.ask(node, &request).await? {
            self.notices.add(theirs.clone());
            let all = self.notices.all();
            if *all != theirs {
                self.ask(node, &ShareRequest { news: NoticeSet::clone(&all), digest: None }).await;
            }
        }
        Some(())
    }

    async fn nodes(&self, age_max: Duration) -> Vec<NodeSpec> {
        match &self.others {
            Some(others) => others.list(age_max).await,
            None => Vec::new(),
        }
    }

    async fn ask(&self, node: &NodeSpec, request: &ShareRequest) -> Option<ShareResponse> {
        self.others.as_ref()?.call::<ShareNotices>(node, request, ANSWER_WITHIN).await.ok()
    }
}
