//! Memory for the blocks that other nodes [lodge](crate::lending) here.
//!
//! A contract without an engine on this host gets an arena at once if there is memory that no arena has. It is the first to
//! be given up when an engine needs memory. If there is none, the next [balance](mod@super::balance) takes it from arenas
//! without engines, and from those that their engines leave empty, as decode engines do that store nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use weft_store::Arena;
use weft_types::{ByteSize, Contract};

use super::division::{Allotment, Division};
use super::{Arenas, Entry, Inner};

/// Contracts for which peers have lately found no memory. Further ones are not remembered.
const ASKED_MAX: usize = 64;

/// How long such a request counts. Peers repeat it every few seconds, in a large cluster every few minutes.
const ASKED_FOR: Duration = Duration::from_secs(10 * 60);

/// How long the blocks of engines that have left count as this host's own, if peers want their slots.
const OWN_FOR: Duration = Duration::from_secs(10 * 60);

/// An empty arena whose engines are attached keeps one in so many bytes of the memory.
const KEPT_SHARE: u64 = 4;

/// Memory is divided anew only if each contract of guests gets one in so many bytes of it.
const GAIN_SHARE: u64 = 8;

impl Arenas {
    /// Makes an arena without an engine, if there is memory for it. Blocks the thread.
    pub(crate) fn make_for_guests(self: &Arc<Self>, contract: &Contract) -> Option<Arc<Arena>> {
        let mut division = self.making.try_lock()?;
        if self.all().iter().any(|arena| arena.contract().model_key == contract.model_key) {
            return None;
        }
        self.free_released(&mut division);
        let Some(bytes) = self.left_for_guests(&division, contract) else {
            division.asked.retain(|_, at| at.elapsed() < ASKED_FOR);
            if division.asked.len() < ASKED_MAX {
                division.asked.insert(contract.id(), Instant::now());
            }
            return None;
        };
        let Allotment { bytes, geometry } = Allotment::new(contract, bytes).ok()?;
        let share = self.budget.take(ByteSize::from_bytes(geometry.region_bytes())).ok()?;
        let made = self.make(contract, geometry, share, &[]);
        let arena = made.inspect_err(|error| tracing::debug!(%error, "cannot lend memory")).ok()?;
        division.remove(contract.id());
        Some(Arc::clone(&self.enlist(arena, bytes, true)))
    }

    /// A peer has found the arena of a contract full. If its engines have long been gone, their blocks become guests.
    pub(crate) fn note_no_vacancy(&self, contract: &Contract) {
        let is_left = |entry: &&Entry| entry.leases == 0 && entry.since.elapsed() >= OWN_FOR;
        let inner = self.inner.lock();
        let left = inner.arenas.iter().filter(is_left).find(|entry| entry.contract.model_key == contract.model_key);
        let arena = left.map(|entry| Arc::clone(&entry.arena));
        drop(inner);
        if let Some(arena) = arena {
            arena.tier().disown();
        }
    }

    /// Gives up arenas so that the contracts for which peers have asked get an equal share of what this host does not need.
    /// `is_used`: whether an arena has had traffic lately.
    pub(super) fn share_with_guests(
        &self,
        division: &mut Division,
        inner: &mut Inner,
        is_used: impl Fn(&Entry) -> bool,
    ) {
        let asked: Vec<_> = division.asked.drain().filter(|(_, at)| at.elapsed() < ASKED_FOR).collect();
        let memory = self.budget.total().bytes();
        let kept: Vec<_> = inner.arenas.iter().map(|entry| entry.needed_bytes(memory)).collect();
        let has_guests = |entry: &Entry| entry.leases == 0 && is_used(entry);
        let sharers = asked.len() + inner.arenas.iter().filter(|entry| has_guests(entry)).count();
        let each = memory.saturating_sub(kept.iter().sum()) / sharers.max(1) as u64;
        if asked.is_empty() || each < memory / GAIN_SHARE {
            return;
        }
        for (position, kept) in kept.into_iter().enumerate().rev() {
            let entry = &inner.arenas[position];
            let bytes = if has_guests(entry) { each } else { kept };
            if bytes < entry.bytes {
                let arena = inner.give_up(position);
                tracing::info!(contract = %arena.contract().id(), next = %ByteSize::from_mib(bytes >> 20),
                    "removed an arena, to lend memory that its engines do not use");
                self.divided.fetch_add(u64::from(bytes > 0), Ordering::Relaxed);
                division.add_resized(arena, bytes);
            }
        }
        for (contract, _) in asked {
            division.reserve(contract, each.min(self.contract_memory.bytes()));
        }
    }
}

impl Entry {
    /// The part of its memory that is not for lending.
    fn needed_bytes(&self, memory: u64) -> u64 {
        let is_empty = self.arena.tier().held().complete == 0;
        match self.leases {
            _ if !self.is_divisible => self.bytes,
            0 => 0,
            _ if is_empty => (memory / KEPT_SHARE).max(Allotment::least(&self.contract)).min(self.bytes),
            _ => self.bytes,
        }
    }
}
