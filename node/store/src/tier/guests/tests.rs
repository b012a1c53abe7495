//! Which blocks are lodged, and which make room for guests.

use std::ops::Range;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_types::Checksum;

use super::*;
use crate::{HitYield, Lru};

const SLOTS: u32 = 16;

fn hash(number: u32) -> BlockHash {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
    BlockHash::from_bytes(bytes)
}

fn hashes(numbers: Range<u32>) -> Vec<BlockHash> {
    numbers.map(hash).collect()
}

fn tier() -> HostTier {
    let mut tier = HostTier::new(SLOTS, Box::new(Lru::new(SLOTS)));
    tier.set_ready(SLOTS);
    tier
}

fn commit(tier: &mut HostTier, reservation: Reservation) -> bool {
    let Reservation::Granted(slot) = reservation else { return false };
    tier.commit(slot, Checksum::from_u64(0)).is_ok()
}

fn store(tier: &mut HostTier, numbers: Range<u32>) {
    for block in hashes(numbers) {
        let reservation = tier.reserve(&block);
        commit(tier, reservation);
    }
}

/// Returns how many get a slot.
fn lodge(tier: &mut HostTier, numbers: Range<u32>) -> usize {
    let take = |block: &&BlockHash| {
        let reservation = tier.reserve_guest(Owner::NOBODY, block);
        commit(tier, reservation)
    };
    hashes(numbers).iter().filter(take).count()
}

fn load(tier: &mut HostTier, number: u32) {
    for pinned in tier.pin_leading(&[hash(number)]) {
        tier.unpin(pinned.slot).unwrap();
    }
}

fn held(tier: &HostTier, numbers: Range<u32>) -> usize {
    hashes(numbers).iter().filter(|block| tier.contains(block)).count()
}

fn to_lodge(tier: &mut HostTier) -> Vec<BlockHash> {
    tier.to_lodge().iter().map(|candidate| candidate.block).collect()
}

#[test]
fn guests_take_free_slots_then_those_of_the_oldest_guests_and_go_before_own_blocks() {
    let mut tier = tier();
    store(&mut tier, 0..10);
    assert_eq!(tier.vacancy(), Vacancy::Free);
    assert_eq!(lodge(&mut tier, 100..110), 10);
    tier.pass(7);
    assert_eq!((held(&tier, 0..10), held(&tier, 104..110), tier.vacancy()), (10, 6, Vacancy::AfterGuests(7)));
    store(&mut tier, 10..16);
    assert_eq!((held(&tier, 0..16), tier.vacancy(), lodge(&mut tier, 200..204)), (16, Vacancy::None, 0));
    assert_eq!((tier.held().evicted, tier.held().dropped_guests), (0, 10));
}

#[test]
fn a_guest_that_has_gone_home_makes_room_first_unless_it_is_lodged_again() {
    let mut tier = tier();
    lodge(&mut tier, 0..16);
    for number in [8, 9] {
        tier.cede(&hash(number).index_key());
    }
    assert_eq!(tier.vacancy(), Vacancy::Free);
    assert_eq!(tier.reserve_guest(Owner::NOBODY, &hash(9)), Reservation::Present);
    lodge(&mut tier, 100..102);
    assert_eq!([0, 1, 8, 9].map(|number| tier.contains(&hash(number))), [false, true, false, true]);
}

#[test]
fn a_guest_that_is_lodged_again_is_the_newest() {
    let mut tier = tier();
    lodge(&mut tier, 0..16);
    tier.pass(7);
    // The beginning of a chat that has gone on at its host, and now leaves that after its end.
    lodge(&mut tier, 100..101);
    lodge(&mut tier, 1..2);
    lodge(&mut tier, 200..215);
    assert_eq!((held(&tier, 0..101), held(&tier, 1..2), tier.vacancy()), (1, 1, Vacancy::AfterGuests(0)));
}

#[test]
fn a_guest_is_passed_on_to_nobody_until_an_engine_here_has_used_it() {
    let mut tier = tier();
    tier.make_offers();
    lodge(&mut tier, 0..16);
    tier.offer_rest(true);
    assert_eq!((to_lodge(&mut tier), tier.by_worth(), tier.open_offers(99)), (vec![], vec![], vec![]));
    load(&mut tier, 3);
    assert_eq!((tier.by_worth().len(), tier.offers(99).len(), tier.guests().len()), (1, 1, 15));
}

#[test]
fn blocks_are_lodged_once_before_their_eviction_and_stay_until_then() {
    let mut tier = tier();
    store(&mut tier, 0..14);
    assert!(!tier.is_lodging_due());
    store(&mut tier, 14..16);
    assert!(tier.is_lodging_due());
    assert_eq!(to_lodge(&mut tier), hashes(0..2));
    tier.note_lodged(&hashes(0..2), true);
    assert_eq!(to_lodge(&mut tier), []);
    // The lender fetches them, and an engine here uses one again.
    tier.cede(&hash(1).index_key());
    load(&mut tier, 0);
    assert_eq!(to_lodge(&mut tier), [hash(2)]);
    store(&mut tier, 16..17);
    assert_eq!((tier.held().evicted, tier.held().dropped_spares), (1, 0), "the policy learns from it");
}

#[test]
fn the_tier_below_sees_a_block_before_a_lender_does() {
    let mut tier = tier();
    tier.make_offers();
    store(&mut tier, 0..16);
    assert_eq!(to_lodge(&mut tier), []);
    let offers = tier.open_offers(99);
    assert_eq!(to_lodge(&mut tier), []);
    for (_, slot) in offers {
        tier.settle_offer(slot);
    }
    assert!(tier.is_lodging_due());
    assert_eq!(to_lodge(&mut tier), hashes(0..2));
}

#[test]
fn a_pinned_guest_stays_and_blocks_of_engines_that_are_gone_become_guests() {
    let mut tier = tier();
    lodge(&mut tier, 0..2);
    tier.set_leased(Arc::new([hash(0).index_key()].into_iter().collect()));
    tier.review_leases(0..16);
    store(&mut tier, 10..25);
    assert_eq!((held(&tier, 0..1), held(&tier, 1..2), tier.vacancy()), (1, 0, Vacancy::None));
    tier.disown();
    assert_eq!((lodge(&mut tier, 100..115), held(&tier, 10..25), held(&tier, 0..1)), (15, 0, 1));
}

#[test]
fn a_host_keeps_the_same_blocks_with_guests_as_without() {
    for seed in 0..20 {
        let mut dice = StdRng::seed_from_u64(seed);
        let [mut lending, mut alone] = [(); 2].map(|()| HostTier::new(64, Box::new(HitYield::new(64))));
        for tier in [&mut lending, &mut alone] {
            tier.set_ready(64);
        }
        for step in 0..2000 {
            let number = dice.random_range(0..150);
            let action = dice.random_range(0..10);
            for tier in [&mut lending, &mut alone] {
                match action {
                    0..4 => store(tier, number..number + 1),
                    4..7 => load(tier, number),
                    _ => _ = tier.remove(&hash(number)),
                }
            }
            lodge(&mut lending, 1000 + 3 * step..1003 + 3 * step);
            let leaving = to_lodge(&mut lending);
            lending.note_lodged(&leaving, true);
            for block in leaving {
                lending.cede(&block.index_key());
            }
        }
        let own = |tier: &HostTier| Vec::from_iter(hashes(0..150).into_iter().filter(|block| tier.contains(block)));
        assert_eq!(own(&lending), own(&alone), "seed {seed}");
        assert!(alone.held().evicted > 0 && lending.held().dropped_guests > 0);
    }
}
