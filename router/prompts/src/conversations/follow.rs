//! Follows the conversations of all nodes. So a router knows those that went through other routers, and after a restart
//! its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tracing::debug;
use weft_conversations::{AskCues, CueList, NodeNumber};
use weft_types::{FollowConversations, FollowRequest, Incarnation, NodeId};

use super::Conversations;
use crate::nodes::Nodes;

/// Pause after a subscription has failed. It doubles, since a node of an older release refuses each one.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Time after which a node's cues are fetched again, so that they outlast those of conversations that it has dropped.
const CUES_EVERY: Duration = Duration::from_mins(30);

/// Adds the conversations of the roster's nodes, as long as the roster changes.
pub async fn follow(conversations: Arc<Conversations>, nodes: Arc<Nodes>) {
    let mut rosters = nodes.rosters();
    let mut tasks = JoinSet::new();
    let mut followed: BTreeMap<(NodeId, Incarnation), AbortHandle> = BTreeMap::new();
    loop {
        let roster = Arc::clone(&rosters.borrow_and_update());
        let request = FollowRequest { earlier_bytes: (conversations.table_bytes / roster.nodes.len().max(1)) as u64 };
        let mut gone = std::mem::take(&mut followed);
        for node in roster.nodes.values() {
            let key = (node.id.clone(), node.incarnation);
            let start = || follow_node(Arc::clone(&conversations), Arc::clone(&nodes), node.id.clone(), request);
            let task = gone.remove(&key).unwrap_or_else(|| tasks.spawn(start()));
            followed.insert(key, task);
        }
        for task in gone.into_values() {
            task.abort();
        }
        while tasks.try_join_next().is_some() {}
        if rosters.changed().await.is_err() {
            return;
        }
    }
}

async fn follow_node(conversations: Arc<Conversations>, nodes: Arc<Nodes>, node: NodeId, request: FollowRequest) {
    let mut pause = PAUSE_MIN;
    loop {
        match nodes.subscribe::<FollowConversations>(&node, &request).await {
            Ok(mut subscription) => {
                let following = async {
                    while let Ok(Some(conversation)) = subscription.next().await {
                        conversations.add_ended(conversation, NodeNumber::of(&node));
                        pause = PAUSE_MIN;
                    }
                };
                tokio::select! {
                    () = following => {}
                    () = follow_cues(&conversations, &nodes, &node, request) => {}
                }
            }
            Err(reason) => debug!("cannot follow the conversations of a node: {reason}"),
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// Never returns.
async fn follow_cues(conversations: &Conversations, nodes: &Nodes, node: &NodeId, request: FollowRequest) {
    loop {
        let mut pause = PAUSE_MAX;
        if let Ok(mut lists) = nodes.subscribe::<AskCues>(node, &request).await {
            while let Ok(list) = lists.next().await {
                let Some(CueList(cues)) = list else {
                    pause = CUES_EVERY;
                    break;
                };
                conversations.add_cues(&cues, NodeNumber::of(node));
            }
        }
        sleep(pause).await;
    }
}
