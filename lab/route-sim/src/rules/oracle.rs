//! The pooled oracle: an upper bound for the other rules, which cannot be built.

use super::least;
use crate::{Choice, Peer, Rule, View};

/// All memories are a single one, which is read at no cost. The replica with the least work is picked.
#[derive(Debug)]
pub(super) struct Pool;

impl Rule for Pool {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let replica = least(view.usable(), dice, |replica| view.engines[replica].wait_s);
        Choice { replica, peer: Peer::Never, turn: 0 }
    }

    fn pools_memory(&self) -> bool {
        true
    }
}
