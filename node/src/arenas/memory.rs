//! Allocating the memory of an arena. That takes a while, since the kernel clears the pages.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use weft_store::Arena;

use super::Arenas;

/// Longest wait for engines to release the slots that they hold from an earlier daemon, before all other slots are
/// used: 5 s. Engines attach again within two, and copy what they have loaded in less.
const EARLIER_WITHIN: Duration = Duration::from_secs(5);

/// Faults the pages in, on a thread of its own, since the kernel takes a while to clear them. That thread also frees former
/// arenas for it, and moves their blocks in. Ends early if the arena is given up, so that its memory can be freed.
/// `barren` is set if there is no page at the end.
pub(super) fn populate(arenas: &Arc<Arenas>, arena: &Arc<Arena>, given_up: CancellationToken, barren: Arc<AtomicBool>) {
    let arenas = Arc::downgrade(arenas);
    let arena = Arc::downgrade(arena);
    let ended = Arc::clone(&barren);
    let started = std::thread::Builder::new().name("weft-populate".into()).spawn(move || {
        let inheritance = RefCell::new(arenas.upgrade().and_then(|arenas| arenas.inheritance(&*arena.upgrade()?)));
        await_earlier_lives(&arena);
        let make_room =
            |arena: &Arc<Arena>, slots| arenas.upgrade().map_or(slots, |arenas| arenas.make_room(arena, slots));
        let outcome = Arena::populate_by(&arena, make_room, || {
            if let Some((inheritance, heir)) = inheritance.borrow_mut().as_mut().zip(arena.upgrade()) {
                inheritance.go_on(&heir);
            }
            let Some(arenas) = arenas.upgrade() else { return false };
            arenas.populated.send_replace(());
            !given_up.is_cancelled()
        });
        if let Err(error) = outcome {
            tracing::error!(%error, "the arena stays smaller than configured");
            ended.store(arena.upgrade().is_some_and(|arena| arena.tier().ready() == 0), Ordering::Relaxed);
        }
        if let Some((arenas, inheritance)) = arenas.upgrade().zip(inheritance.into_inner()) {
            arenas.settle(inheritance, arena.upgrade());
        }
    });
    if let Err(error) = started {
        tracing::error!(%error, "cannot start a thread: the arena cannot store blocks");
        barren.store(true, Ordering::Relaxed);
    }
}

/// Waits until engines have released the slots that they hold from an earlier daemon. An engine that hangs is not
/// waited for: it keeps its slots for as long as that takes, and all others are used.
fn await_earlier_lives(weak: &Weak<Arena>) {
    let Some(arena) = weak.upgrade() else { return };
    let slots = arena.of_earlier_lives();
    let contract = arena.contract().id();
    let region = Arc::clone(arena.region());
    drop(arena);
    if slots == 0 {
        return;
    }
    let (ended, end) = sync_channel::<()>(1);
    let arena = Weak::clone(weak);
    let waited_for = Arc::clone(&region);
    let started = std::thread::Builder::new().name("weft-earlier".into()).spawn(move || {
        match waited_for.await_earlier_lives() {
            Ok(()) => arena.upgrade().iter().for_each(|arena| arena.end_earlier_lives()),
            Err(error) => tracing::error!(%error, "the memory that engines used before the restart cannot be reused"),
        }
        drop(ended);
    });
    if let Err(error) = started {
        tracing::error!(%error,
            "cannot start a thread: the memory that engines used before the restart cannot be reused");
    }
    if end.recv_timeout(EARLIER_WITHIN) == Err(RecvTimeoutError::Timeout) {
        let processes = region.earlier_holders();
        tracing::warn!(
            %contract,
            slots,
            ?processes,
            "processes still use memory from before the restart: it cannot be reused until they end"
        );
    }
}

/// Logs which processes have an arena whose memory others need. That reads `/proc` for every open file of the host, so a
/// thread of its own does it.
pub(super) fn log_holders(arena: &Arc<Arena>) {
    let arena = Arc::clone(arena);
    let started = std::thread::Builder::new().name("weft-holders".into()).spawn(move || {
        tracing::warn!(
            contract = %arena.contract().id(),
            model = %arena.contract().model_key.model,
            processes = ?arena.region().attachment_holders(),
            "other engines need memory that these processes have: end those that are left over from earlier engines"
        );
    });
    if let Err(error) = started {
        tracing::debug!(%error, "cannot start a thread to find out which processes have an arena");
    }
}

#[cfg(test)]
mod tests {
    use weft_attach::{Geometry, Region};
    use weft_store::MemoryBudget;
    use weft_types::ByteSize;

    use super::*;
    use crate::fixtures::{arenas, contract};

    #[test]
    fn no_more_pages_are_faulted_in_for_an_arena_that_was_given_up() {
        // More than half of a step, so that each step has one block.
        const BLOCK_BYTES: u64 = 40 << 20;
        let geometry = Geometry::fit(BLOCK_BYTES, 2 * BLOCK_BYTES).unwrap();
        let memory = ByteSize::from_mib(80);
        let region = Region::create("weft-test", geometry);
        let share = MemoryBudget::new(memory).take(memory);
        let arena = Arena::new(contract(BLOCK_BYTES), region.unwrap(), share.unwrap(), Box::new(|| {}));
        let given_up = CancellationToken::new();
        given_up.cancel();
        let arenas = arenas(2);
        populate(&arenas, &arena, given_up, Arc::default());
        // Until the thread has ended.
        while Arc::weak_count(&arena) > 0 {
            std::thread::yield_now();
        }
        assert_eq!((arena.tier().ready(), geometry.slots), (1, 2));
    }
}
