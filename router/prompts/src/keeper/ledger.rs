//! How many blocks nodes keep for each owner because clients asked for it, as they last said.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use weft_types::{Keep, NodeId, Owner};

use super::{StoredPrompt, request};
use crate::nodes::Nodes;

/// How long it counts what nodes said: in that time, another router may have more kept than an owner's budget allows.
const KNOWN_FOR: Duration = Duration::from_secs(10);

/// What nodes said, by owner.
#[derive(Debug, Default)]
pub(super) struct Ledger(Mutex<HashMap<Owner, Account>>);

#[derive(Debug)]
struct Account {
    asked_at: Instant,
    by_node: HashMap<NodeId, u32>,
}

impl Ledger {
    /// Blocks that other nodes than the prompt's keep for its owner. All nodes are asked, unless that was done lately.
    pub(super) async fn elsewhere(&self, nodes: &Nodes, prompt: &StoredPrompt) -> u32 {
        let is_known = self.0.lock().get(&prompt.owner).is_some_and(|account| account.asked_at.elapsed() < KNOWN_FOR);
        if !is_known {
            let nothing = request(prompt, &[], Duration::ZERO, Some(0));
            let all: Vec<_> = nodes.roster().nodes.keys().cloned().collect();
            let answers = join_all(all.iter().map(|node| nodes.call::<Keep>(node, &nothing))).await;
            // A node that does not answer may keep something, but cannot say so.
            let by_node = all.into_iter().zip(answers).filter_map(|(node, kept)| Some((node, kept.ok()?.promised)));
            let account = Account { asked_at: Instant::now(), by_node: by_node.collect() };
            let mut accounts = self.0.lock();
            accounts.retain(|_, account| account.asked_at.elapsed() < KNOWN_FOR);
            accounts.insert(prompt.owner, account);
        }
        let accounts = self.0.lock();
        let Some(account) = accounts.get(&prompt.owner) else { return 0 };
        account.by_node.iter().filter(|(node, _)| **node != prompt.node).map(|(_, blocks)| blocks).sum()
    }

    pub(super) fn note(&self, owner: Owner, node: &NodeId, promised: u32) {
        if let Some(account) = self.0.lock().get_mut(&owner) {
            account.by_node.insert(node.clone(), promised);
        }
    }
}
