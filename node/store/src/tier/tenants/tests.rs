//! Tenants that share a tier: whose blocks make room for whom.

use std::collections::BTreeMap;
use std::ops::Range;

use weft_types::Checksum;

use super::*;
use crate::{Lru, Reservation, TenantShare};

const SLOTS: u32 = 12;
const BLOCK_BYTES: u64 = 100;

fn owner(byte: u8) -> Owner {
    Owner::from_bytes([byte; 8])
}

/// Tenants 1, 2, …, each with its weight and its quota in slots.
fn tenants(all: &[(u16, Option<u64>)]) -> Arc<Tenants> {
    let mut tenants = Tenants::default();
    for ((weight, slots), byte) in all.iter().zip(1..) {
        let quota = slots.map(|slots| (Tier::Host, slots * BLOCK_BYTES)).into_iter().collect::<BTreeMap<_, _>>();
        tenants.add(TenantShare { tenant: None, weight: *weight, quota }, [owner(byte)]);
    }
    Arc::new(tenants)
}

fn tier(all: &[(u16, Option<u64>)]) -> HostTier {
    let mut tier = HostTier::new(SLOTS, Box::new(Lru::new(SLOTS)));
    tier.set_ready(SLOTS);
    tier.set_tenants(tenants(all), BLOCK_BYTES);
    tier
}

fn hash(of: u8, number: u8) -> BlockHash {
    let mut bytes = [of; 32];
    bytes[1] = number;
    BlockHash::from_bytes(bytes)
}

/// Stores blocks of a tenant. Returns how many found a slot.
fn store(tier: &mut HostTier, of: u8, numbers: Range<u8>) -> usize {
    let store = |number: &u8| match tier.reserve_for(owner(of), &hash(of, *number)) {
        Reservation::Granted(slot) => tier.commit(slot, Checksum::from_u64(0)).is_ok(),
        _ => false,
    };
    numbers.filter(store).count()
}

/// Numbers of a tenant's blocks that are here.
fn here(tier: &HostTier, of: u8) -> Vec<u8> {
    (0..100).filter(|number| tier.contains(&hash(of, *number))).collect()
}

#[test]
fn a_tenant_at_its_quota_evicts_its_own_blocks_even_while_slots_are_free() {
    let mut tier = tier(&[(100, Some(3)), (100, None)]);
    store(&mut tier, 2, 0..4);
    assert_eq!(store(&mut tier, 1, 0..5), 5);
    assert_eq!(here(&tier, 1), [2, 3, 4]);
    assert_eq!(here(&tier, 2), [0, 1, 2, 3], "other tenants lose nothing");
    assert_eq!((tier.held().evicted, tier.held().over_quota), (2, 2));
    // Blocks that it reads are not evicted. While all are pinned, it gets no more slots.
    let pins: Vec<_> = (2..5).map(|number| tier.pin(&hash(1, number)).unwrap().slot).collect();
    assert_eq!(store(&mut tier, 1, 5..6), 0);
    for slot in pins {
        tier.unpin(slot).unwrap();
    }
    assert_eq!(store(&mut tier, 1, 5..6), 1);
}

#[test]
fn leased_blocks_are_not_searched_for_a_victim() {
    let mut tier = tier(&[(100, None), (100, None)]);
    store(&mut tier, 1, 0..6);
    let keep = |tier: &mut HostTier, numbers: Range<u8>| {
        tier.set_leased(Arc::new(numbers.map(|number| hash(1, number).index_key()).collect()));
        assert!(tier.review_leases(0..SLOTS as usize));
    };
    keep(&mut tier, 0..6);
    tier.touch(&[hash(1, 0)]);
    let account = tier.owned.tenants.account(owner(1));
    assert_eq!(tier.owned.coldest(account, |slot| panic!("{slot:?} is looked at")), None);
    keep(&mut tier, 1..6);
    assert_eq!((tier.trim(account, 6), here(&tier, 1)), (1, vec![1, 2, 3, 4, 5]));
}

#[test]
fn tenants_above_their_share_give_way_to_those_below() {
    // Of 12 slots, the share of the first tenant is 8, and that of the second is 4.
    let mut tier = tier(&[(200, None), (100, None)]);
    store(&mut tier, 1, 0..6);
    store(&mut tier, 2, 0..16);
    assert_eq!(here(&tier, 1).len(), 6, "the other tenant's flood evicts none of them");
    assert_eq!(here(&tier, 2), [10, 11, 12, 13, 14, 15]);
    assert!(tier.held().over_share > 0);
    store(&mut tier, 1, 6..14);
    assert_eq!((here(&tier, 1).len(), here(&tier, 2).len()), (8, 4));
}

#[test]
fn an_inactive_tenant_has_no_share() {
    let mut tier = tier(&[(100, None), (100, None)]);
    store(&mut tier, 1, 0..6);
    store(&mut tier, 2, 0..18);
    assert_eq!(here(&tier, 1).len(), 6);
    store(&mut tier, 2, 18..30);
    assert_eq!(here(&tier, 1), [] as [u8; 0], "a turnover has passed");
    assert_eq!(here(&tier, 2).len(), 12);
}

#[test]
fn new_tenants_own_their_earlier_blocks_and_a_lower_quota_evicts_some() {
    let mut tier = tier(&[]);
    store(&mut tier, 1, 0..6);
    tier.touch(&[hash(1, 0)]);
    assert_eq!(tier.uses().collect::<Vec<_>>(), [Use { account: Account::OTHERS, slots: 6 }]);
    let now = tenants(&[(100, Some(2))]);
    tier.set_tenants(Arc::clone(&now), BLOCK_BYTES);
    let account = now.account(owner(1));
    assert_eq!(tier.uses().collect::<Vec<_>>(), [Use { account, slots: 6 }]);
    assert_eq!(tier.trim(account, 4), 4);
    assert_eq!(here(&tier, 1), [0, 5], "what was used last stays");
}

/// Takes all offers, as a drive would.
fn offered(tier: &mut HostTier) -> Vec<BlockHash> {
    let offers = tier.open_offers(usize::MAX);
    for (_, slot) in &offers {
        tier.settle_offer(*slot);
    }
    offers.into_iter().map(|(candidate, _)| candidate.block).collect()
}

#[test]
fn what_a_quota_or_a_share_evicts_was_offered_to_the_tier_below() {
    for quota in [Some(3), None] {
        let mut tier = tier(&[(100, quota), (100, None)]);
        tier.make_offers();
        store(&mut tier, 2, 0..4);
        let mut below = Vec::new();
        for number in 0..16 {
            store(&mut tier, 1, number..number + 1);
            below.extend(offered(&mut tier));
        }
        assert!(tier.held().evicted >= 8);
        assert!((0..16).map(|number| hash(1, number)).all(|block| tier.contains(&block) || below.contains(&block)));
    }
}

#[test]
fn a_lowered_quota_waits_for_the_tier_below() {
    let mut tier = tier(&[(100, None)]);
    tier.make_offers();
    store(&mut tier, 1, 0..6);
    let account = tier.uses().next().unwrap().account;
    tier.trim(account, 2);
    assert_eq!((here(&tier, 1).len(), offered(&mut tier)), (6, vec![hash(1, 0), hash(1, 1)]));
    tier.trim(account, 2);
    assert_eq!(here(&tier, 1), [2, 3, 4, 5]);
}

#[test]
fn a_tenant_s_guests_stay_within_its_quota_and_replace_none_of_its_blocks_here() {
    let mut tier = tier(&[(100, Some(4)), (100, Some(2))]);
    store(&mut tier, 1, 0..2);
    store(&mut tier, 2, 0..2);
    for (of, number) in (10..20).flat_map(|number| [(1, number), (2, number)]) {
        if let Reservation::Granted(slot) = tier.reserve_guest(owner(of), &hash(of, number)) {
            tier.commit(slot, Checksum::from_u64(0)).unwrap();
        }
    }
    assert_eq!([here(&tier, 1), here(&tier, 2)], [vec![0, 1, 18, 19], vec![0, 1]]);
    store(&mut tier, 1, 2..4);
    assert_eq!(here(&tier, 1), [0, 1, 2, 3]);
}
