//! Arenas that are created, attached to, replaced and given up.

use std::sync::{OnceLock, Weak};

use weft_attach::{AttachmentId, SlotIndex, SlotRecord};
use weft_types::Owner;

use super::*;
use crate::fixtures::{arenas, attach, contract, contract_of as of, hash, prefix};

fn with_room_for_two() -> Arc<Arenas> {
    Arenas::new(MemoryBudget::new(ByteSize::from_mib(4)), ByteSize::from_mib(2), Arc::new(|| {}), false)
}

/// 2 MiB of memory that an engine kept from an earlier daemon, with this block in it.
fn kept_with(block: BlockHash, contract: &Contract) -> [OwnedFd; 1] {
    let region = Region::create("weft-test", Geometry::within(contract.block_bytes(), 2 << 20).unwrap()).unwrap();
    let record = SlotRecord { block, checksum: Checksum::from_u64(1), owner: Owner::NOBODY };
    region.journal(sameness(contract, ByteSize::from_mib(2))).unwrap().write(SlotIndex(0), &record);
    [region.writable().unwrap().try_clone_to_owned().unwrap()]
}

#[test]
fn arenas_can_be_used_while_one_is_created() {
    let contract = contract(4096);
    let memory = ByteSize::from_mib(2);
    let block = BlockHash::from_bytes([7; 32]);
    let kept = kept_with(block, &contract);

    // The callback runs while the arena is created, and looks at the arenas.
    let arenas = Arc::new(OnceLock::<Weak<Arenas>>::new());
    let seen = Arc::new(Mutex::new(Vec::new()));
    let changed = {
        let arenas = Arc::clone(&arenas);
        let seen = Arc::clone(&seen);
        move || seen.lock().extend(arenas.get().and_then(Weak::upgrade).map(|arenas| arenas.all().len()))
    };
    let made = Arenas::new(MemoryBudget::new(memory), memory, Arc::new(changed), false);
    arenas.set(Arc::downgrade(&made)).unwrap();
    let lease = made.attach(&contract, &kept).unwrap();
    assert!(lease.tier().contains(&block));
    let seen = seen.lock().clone();
    assert_eq!((seen.first(), seen.last()), (Some(&0), Some(&1)));
}

#[test]
fn memory_ends_with_the_process_unless_an_engine_keeps_it() {
    let arenas = arenas(6);
    let [_engine, left] =
        ["a", "b"].map(|model| arenas.attach_now(&of(model), ByteSize::from_mib(2), &[], true).unwrap());
    drop(left);
    let _part = arenas.attach_within(&of("c"), ByteSize::from_mib(2)).unwrap();
    let ending: Vec<_> = arenas.ending().iter().map(|arena| arena.contract().model_key.model.clone()).collect();
    assert_eq!(ending, ["c", "b"]);
}

#[test]
fn an_engine_with_unusable_memory_is_refused_until_it_releases_it() {
    let arenas = with_room_for_two();
    // The memory has no journal.
    let region = Region::create("weft-test", Geometry::within(4096, 2 << 20).unwrap()).unwrap();
    let kept = [region.writable().unwrap().try_clone_to_owned().unwrap()];
    drop(region);
    assert!(matches!(arenas.attach(&of("a"), &kept), Err(ArenaError::Kept(_))));
    assert_eq!((arenas.all().len(), arenas.budget().left()), (0, ByteSize::from_mib(4)));
    drop(arenas.attach(&of("a"), &[]).unwrap());
}

#[test]
fn kept_memory_does_not_bring_back_cleared_blocks() {
    let arenas = with_room_for_two();
    let block = BlockHash::from_bytes([7; 32]);
    let [cleared, other] = ["a", "b"].map(|model| kept_with(block, &of(model)));
    arenas.begin_clear(&Selection::new(&[of("a").id()], None, Arc::default()));
    assert!(!arenas.attach(&of("a"), &cleared).unwrap().tier().contains(&block));
    assert!(arenas.attach(&of("b"), &other).unwrap().tier().contains(&block));
}

#[test]
fn the_contract_of_an_engine_that_left_no_longer_binds_others() {
    let arenas = with_room_for_two();
    let with = |template: &str| Contract { chat_template: template.into(), ..contract(4096) };
    let attach = |contract: &Contract| arenas.attach(contract, &[]);
    let old = attach(&with("old")).unwrap();
    let arena = Arc::as_ptr(&old.arena);
    assert!(matches!(attach(&with("new")), Err(ArenaError::Conflict(_))));
    drop(old);
    let new = attach(&with("new")).unwrap();
    assert_eq!(Arc::as_ptr(&new.arena), arena, "its blocks can be used");
    assert!(matches!(attach(&with("old")), Err(ArenaError::Conflict(_))));
    assert!(matches!(attach(&contract(8192)), Err(ArenaError::Conflict(_))));
    drop(new);
    let larger = attach(&contract(8192)).unwrap();
    assert_eq!((larger.contract().block_bytes(), arenas.all().len()), (8192, 1));
    // Until the smaller one is freed.
    while arenas.budget().left() != ByteSize::from_mib(2) {
        arenas.free_released(&mut arenas.making.lock());
        std::thread::yield_now();
    }
}

#[test]
fn memory_is_not_replaced_by_larger_blocks_while_a_process_has_it() {
    let arenas = arenas(2);
    let lease = arenas.attach(&contract(4096), &[]).unwrap();
    while lease.tier().ready() < lease.region().geometry().slots {
        std::thread::yield_now();
    }
    let kept = lease.region().writable_for(AttachmentId(1)).unwrap();
    drop(lease);
    for _ in 0..2 {
        assert!(matches!(arenas.attach(&contract(8192), &[]), Err(ArenaError::NotYetFree)));
    }
    drop(kept);
    while let Err(error) = arenas.attach(&contract(8192), &[]) {
        assert!(matches!(error, ArenaError::NotYetFree), "{error}");
        std::thread::yield_now();
    }
}

#[test]
fn evictions_still_count_after_their_arena_is_given_up() {
    let arenas = with_room_for_two();
    let lease = arenas.attach(&contract(4096), &[]).unwrap();
    let slots = lease.region().geometry().slots;
    while lease.tier().ready() < slots {
        std::thread::yield_now();
    }
    for blocks in [prefix(slots), vec![hash(slots)]] {
        let reserved = lease.reserve(Owner::NOBODY, &blocks);
        for slot in reserved.into_iter().flatten() {
            drop(slot.commit(Checksum::from_u64(1)));
        }
    }
    assert_eq!(arenas.evicted().blocks, 1);
    drop(lease);
    let _in_its_place = arenas.attach(&contract(8192), &[]).unwrap();
    assert_eq!((arenas.all().len(), arenas.evicted().blocks, arenas.turnover().lifetimes.count()), (1, 1, 1));
}

#[test]
fn engines_attach_while_an_arena_is_replaced_by_another() {
    let arenas = with_room_for_two();
    let _stays = arenas.attach(&of("a"), &[]).unwrap();
    let read = Arc::<Arena>::clone(&arenas.attach(&of("b"), &[]).unwrap());
    let making = std::thread::spawn({
        let arenas = Arc::clone(&arenas);
        move || drop(attach(&arenas, "c"))
    });
    // Until the idle arena is given up.
    while arenas.all().len() == 2 {
        std::thread::yield_now();
    }
    drop(arenas.attach(&of("a"), &[]).unwrap());
    assert!(!making.is_finished(), "its memory is still being read");
    drop(read);
    making.join().unwrap();
}

#[test]
fn only_one_arena_is_given_up_although_it_still_has_a_reader() {
    let arenas = with_room_for_two();
    for idle in ["a", "b"] {
        drop(arenas.attach(&of(idle), &[]).unwrap());
    }
    let mut all = arenas.all();
    let reads = std::thread::spawn({
        let arenas = Arc::clone(&arenas);
        move || {
            // Until one is given up.
            while arenas.all().len() == 2 {
                std::thread::yield_now();
            }
            all.clear();
        }
    });
    let lease = attach(&arenas, "c");
    reads.join().unwrap();
    let left: Vec<_> = arenas.all().iter().map(|arena| arena.contract().model_key.model.clone()).collect();
    assert_eq!((left, arenas.budget().left().bytes()), (vec!["b".to_owned(), "c".to_owned()], 0));
    drop(lease);
}

#[test]
fn arenas_without_blocks_are_given_up_first_then_those_idle_for_longest() {
    let block = BlockHash::from_bytes([7; 32]);
    for (with_blocks, stays) in [(["a", "b"], "a"), (["b", "b"], "b")] {
        let arenas = with_room_for_two();
        let [a, b] = ["a", "b"].map(|model| match with_blocks.contains(&model) {
            true => arenas.attach(&of(model), &kept_with(block, &of(model))).unwrap(),
            false => arenas.attach(&of(model), &[]).unwrap(),
        });
        drop(b);
        drop(a);
        let _newcomer = attach(&arenas, "c");
        let left: Vec<_> = arenas.all().iter().map(|arena| arena.contract().model_key.model.clone()).collect();
        assert_eq!(left, [stays, "c"]);
    }
}

#[test]
fn an_arena_without_any_memory_is_replaced() {
    let arenas = with_room_for_two();
    let refused = arenas.attach(&contract(4096), &[]).unwrap();
    arenas.inner.lock().arenas[0].barren.store(true, Ordering::Relaxed);
    let lease = arenas.attach(&contract(4096), &[]).unwrap();
    assert!(!Arc::ptr_eq(&refused.arena, &lease.arena));
    drop(refused);
    assert_eq!(arenas.inner.lock().arenas.iter().map(|entry| entry.leases).collect::<Vec<_>>(), [1]);
}
