//! A chain is evicted from its end whatever is stored and used, and blocks that were used again outlive others.

use proptest::prelude::*;

use super::*;
use crate::{HostTier, Reservation};
use weft_types::Checksum;

const SLOTS: u32 = 12;

/// A path in a tree where each block has three successors, named by its choices.
fn chain(choices: &[u8]) -> Vec<BlockHash> {
    let path = |depth: usize| choices[..=depth].iter().fold(1_u64, |path, choice| path * 4 + u64::from(*choice));
    (0..choices.len()).map(|depth| block(path(depth))).collect()
}

fn block(name: u64) -> BlockHash {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&name.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
    BlockHash::from_bytes(bytes)
}

/// Uses a chain as an engine does: loads what is there, and stores the rest. Returns how much was there.
fn ask(tier: &mut HostTier, chain: &[BlockHash]) -> usize {
    let run = tier.pin_leading(chain);
    let mut granted = Vec::new();
    for block in &chain[run.len()..] {
        match tier.reserve(block) {
            Reservation::Granted(slot) => granted.push(slot),
            Reservation::Present | Reservation::Pending => {}
            Reservation::Full => break,
        }
    }
    for slot in granted.iter().rev() {
        tier.commit(*slot, Checksum::from_u64(0)).unwrap();
    }
    for pinned in &run {
        tier.unpin(pinned.slot).unwrap();
    }
    let here = chain.iter().take_while(|block| tier.contains(block)).count();
    tier.touch(&chain[..here]);
    run.len()
}

proptest! {
    #[test]
    fn what_is_left_of_a_chain_is_a_prefix(
        asked in prop::collection::vec(prop::collection::vec(0u8..3, 1..6), 1..100),
    ) {
        let mut tier = HostTier::new(SLOTS, Box::new(HitYield::new(SLOTS)));
        tier.set_ready(SLOTS);
        for choices in &asked {
            ask(&mut tier, &chain(choices));
            if choices.last() == Some(&1) {
                tier.expect(&chain(choices).iter().map(BlockHash::index_key).collect::<Vec<_>>());
            }
            for choices in &asked {
                let chain = chain(choices);
                let front = chain.iter().take_while(|block| tier.contains(block)).count();
                prop_assert!(!chain[front..].iter().any(|block| tier.contains(block)), "a hole in {choices:?}");
            }
        }
    }

    #[test]
    fn coldest_matches_eviction_order(asked in prop::collection::vec(prop::collection::vec(0u8..3, 1..6), 1..80)) {
        let mut policy = HitYield::new(8);
        for (slot, choices) in (0..8).zip(&asked) {
            policy.insert(SlotIndex(slot), &chain(choices)[0]);
        }
        (0..8).step_by(3).for_each(|slot| if slot < asked.len() as u32 { policy.touch(SlotIndex(slot)) });
        let mut coldest = Vec::new();
        policy.coldest(9, &mut |slot| coldest.push(slot));
        let gone: Vec<_> = std::iter::from_fn(|| {
            let slot = policy.victim(&|_| true)?;
            policy.remove(slot);
            Some(slot)
        }).collect();
        prop_assert_eq!(coldest, gone);
    }
}

#[test]
fn a_request_that_touches_a_block_several_times_uses_it_once() {
    let mut policy = HitYield::new(8);
    let slot = SlotIndex(0);
    policy.insert(slot, &block(0));
    let before = policy.odds.of(0, 0);
    for _ in 0..8 {
        policy.touch(slot);
    }
    assert_eq!((policy.slots[slot.index()].uses, policy.odds.of(0, 0)), (0, before));
}

#[test]
fn a_load_far_too_large_does_not_flush_blocks_that_are_used_again() {
    let slots = 64;
    // Every other chain, of six blocks, is one of twelve that are used again in no particular order, mostly after more
    // other blocks than the tier has room for.
    let load = |policy: Box<dyn EvictionPolicy>| {
        let mut tier = HostTier::new(slots, policy);
        tier.set_ready(slots);
        let drawn = |round: u64| round.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let numbers = (0..4_000).map(|round| if round % 2 == 0 { drawn(round * round) % 12 } else { 100 + round });
        numbers.map(|number| ask(&mut tier, &[0, 1, 2, 3, 4, 5].map(|depth| block(number * 6 + depth)))).sum::<usize>()
    };
    let ours = load(Box::new(HitYield::new(slots)));
    let lru = load(Box::new(crate::Lru::new(slots)));
    assert!(ours > 2 * lru, "{ours} hits, {lru} with LRU");
}

#[test]
fn sessions_that_are_expected_to_go_on_outlive_others() {
    let slots = 64;
    // Eight sessions go on in turns, each with two more blocks, and then begin anew. Between two turns of one, other
    // chains need more blocks than the tier has room for.
    let load = |is_told: bool| {
        let mut tier = HostTier::new(slots, Box::new(HitYield::new(slots)));
        tier.set_ready(slots);
        let mut hits = 0;
        for round in 0..4_000_u64 {
            let turn = round / 8 % 2;
            let session = round % 8 + round / 16 * 8;
            let chain: Vec<_> = (0..2 + 2 * turn).map(|depth| block(session * 4 + depth)).collect();
            hits += ask(&mut tier, &chain);
            if is_told && turn == 0 {
                tier.expect(&chain.iter().map(BlockHash::index_key).collect::<Vec<_>>());
            }
            ask(&mut tier, &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9].map(|depth| block((1 << 20) + round * 10 + depth)));
        }
        hits
    };
    let told = load(true);
    let untold = load(false);
    assert!(told > 3 * untold.max(100), "{told} hits, {untold} if nobody says so");
}

#[test]
fn stores_find_room_while_the_coldest_blocks_are_pinned() {
    let slots = 64;
    let mut tier = HostTier::new(slots, Box::new(HitYield::new(slots)));
    tier.set_ready(slots);
    tier.make_offers();
    let mut offered = Vec::new();
    for round in 0..4_000_u64 {
        let drawn = (round * round).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        match tier.reserve(&block(drawn % 700)) {
            Reservation::Granted(slot) => tier.commit(slot, Checksum::from_u64(0)).unwrap(),
            Reservation::Present => {}
            nowhere => panic!("{nowhere:?} in round {round}, of {:?}", tier.held()),
        }
        if round % 16 == 0 {
            let next = tier.offers(64);
            let before = std::mem::replace(&mut offered, next);
            for offer in &before {
                tier.unpin(offer.pinned.slot).unwrap();
            }
        }
    }
}
