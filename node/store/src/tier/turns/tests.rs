//! Which checkpoints of a chat make room first, and which are written.

use weft_types::{Checksum, Owner};

use super::*;
use crate::tier::checkpoints::PAUSED_AFTER;
use crate::{Lru, Reservation};

const SLOTS: u32 = 16;

fn hash(number: u8) -> BlockHash {
    BlockHash::from_bytes([number; 32])
}

/// The slot of the state after a block.
fn state(block: u8) -> BlockHash {
    hash(100 + block)
}

fn tier() -> HostTier {
    let mut tier = HostTier::new(SLOTS, Box::new(Lru::new(SLOTS)));
    tier.set_ready(SLOTS);
    tier
}

fn store(tier: &mut HostTier, block: &BlockHash) {
    if let Reservation::Granted(slot) = tier.reserve(block) {
        tier.commit(slot, Checksum::from_u64(0)).unwrap();
    }
}

/// An engine looks up a prompt, loads its hit, and stores the states at its junction and its end.
fn ask(tier: &mut HostTier, prompt: &[u8], junction: Option<usize>) {
    let ends: Vec<_> = prompt.iter().copied().map(hash).collect();
    let hit = prompt.iter().rposition(|block| tier.contains(&state(*block)));
    for pinned in tier.pin_leading(&Vec::from_iter(hit.map(|at| state(prompt[at])))) {
        tier.unpin(pinned.slot).unwrap();
    }
    tier.note_turn(&PromptEnds { ends: &ends, hit, junction }, |at| vec![state(prompt[at])]);
    for at in junction.into_iter().chain([prompt.len() - 1]) {
        store(tier, &state(prompt[at]));
    }
}

/// The blocks whose states stay while other blocks take all slots that they can get without an eviction.
fn survivors(tier: &mut HostTier) -> Vec<u8> {
    for number in 200.. {
        if tier.room() == 0 && tier.spares.next().is_none() {
            break;
        }
        store(tier, &hash(number));
    }
    (0..100).filter(|block| tier.contains(&state(*block))).collect()
}

#[test]
fn a_busy_chat_keeps_its_last_two_states_and_displaces_no_paused_one() {
    let mut tier = tier();
    for paused in 80..90 {
        ask(&mut tier, &[paused], None);
    }
    for turns in 1..=60 {
        // A lookup is repeated if its request waits.
        for _ in 0..2 {
            ask(&mut tier, &Vec::from_iter(0..turns), None);
        }
    }
    assert_eq!(survivors(&mut tier), Vec::from_iter((58..60).chain(80..90)));
    assert_eq!((tier.held().evicted, tier.held().dropped_outdated), (0, 58));
}

#[test]
fn a_branch_stays() {
    let mut tier = tier();
    // A system prompt, whose state the second chat stores.
    ask(&mut tier, &[0, 10], None);
    ask(&mut tier, &[0, 20], Some(0));
    for turns in 2..8 {
        ask(&mut tier, &Vec::from_iter([0].into_iter().chain(20..20 + turns)), None);
    }
    // The user goes back to an outdated turn, and on from there.
    for turns in 1..5 {
        ask(&mut tier, &Vec::from_iter([0, 20, 21].into_iter().chain(40..40 + turns)), None);
    }
    assert_eq!(survivors(&mut tier), [0, 10, 21, 25, 26, 42, 43]);
}

#[test]
fn the_end_of_a_response_is_no_branch_and_states_in_between_are_left_alone() {
    let mut tier = tier();
    ask(&mut tier, &[0, 1], None);
    store(&mut tier, &state(0));
    for turn in 1..5 {
        ask(&mut tier, &Vec::from_iter(0..2 + 2 * turn), Some(2 * usize::from(turn)));
    }
    assert_eq!(survivors(&mut tier), [0, 7, 8, 9]);
}

#[test]
fn a_chat_reaches_the_tier_below_only_when_it_pauses() {
    let mut tier = tier();
    tier.make_offers();
    let mut offered = Vec::new();
    for turns in 1..=60 {
        ask(&mut tier, &Vec::from_iter(0..turns), None);
        tier.pass(5);
        for offer in tier.offers(99) {
            offered.push(offer.candidate.block);
            tier.unpin(offer.pinned.slot).unwrap();
        }
    }
    assert_eq!(offered, [state(0)], "it was no chat then");
    tier.pass(PAUSED_AFTER);
    assert_eq!(Vec::from_iter(tier.offers(99).iter().map(|offer| offer.candidate.block)), [state(59)]);
    assert_eq!(tier.by_worth().len(), 2);
}

#[test]
fn a_device_does_not_write_back_an_outdated_state() {
    let mut tier = tier();
    let device = tier.add_device(64, Box::new(drop)).unwrap();
    for turns in 1..=3 {
        ask(&mut tier, &Vec::from_iter(0..turns), None);
        tier.back(device, Owner::NOBODY, &[state(turns - 1)]);
    }
    survivors(&mut tier);
    assert!(!tier.contains(&state(0)) && !tier.begin_write_back(&state(0)));
    tier.withdraw(device, &[state(0)]);
    assert_eq!(tier.held().lost_on_device, 0);
}
