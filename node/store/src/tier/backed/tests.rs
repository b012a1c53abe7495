//! Spare copies make room first, and what the tier lists is what it can deliver.

use std::collections::HashSet;
use std::sync::{Arc, mpsc};

use proptest::prelude::*;
use weft_types::Checksum;

use super::*;
use crate::{HitYield, Reservation};

fn chain(numbers: impl IntoIterator<Item = u8>) -> Vec<BlockHash> {
    numbers.into_iter().map(|number| BlockHash::from_bytes([number; 32])).collect()
}

fn keys(numbers: impl IntoIterator<Item = u8>) -> Vec<IndexKey> {
    chain(numbers).iter().map(BlockHash::index_key).collect()
}

/// Eight slots, and a device of that size, with its recalls.
fn tier() -> (HostTier, DeviceId, mpsc::Receiver<Vec<BlockHash>>) {
    let mut tier = HostTier::new(8, Box::new(HitYield::new(8)));
    tier.set_ready(8);
    let (sender, recalls) = mpsc::sync_channel(1024);
    let device = tier.add_device(8, Box::new(move |blocks| drop(sender.try_send(blocks)))).unwrap();
    (tier, device, recalls)
}

fn store(tier: &mut HostTier, numbers: impl IntoIterator<Item = u8>) {
    for block in chain(numbers) {
        if let Reservation::Granted(slot) = tier.reserve(&block) {
            tier.commit(slot, Checksum::from_u64(0)).unwrap();
        }
    }
}

fn in_memory(tier: &HostTier) -> Vec<u8> {
    (0..=255).filter(|number| tier.contains(&chain([*number])[0])).collect()
}

/// Blocks 4 to 7 are only on the device.
fn after_pressure() -> (HostTier, DeviceId, mpsc::Receiver<Vec<BlockHash>>) {
    let (mut tier, device, recalls) = tier();
    store(&mut tier, 0..8);
    tier.back(device, Owner::NOBODY, &chain(4..8));
    store(&mut tier, 8..12);
    (tier, device, recalls)
}

#[test]
fn mirrors_make_room_before_older_blocks_and_stay_listed_until_their_engine_goes() {
    let (mut tier, device, _) = after_pressure();
    assert_eq!(in_memory(&tier), [0, 1, 2, 3, 8, 9, 10, 11]);
    assert_eq!((tier.listed().count(), tier.held().evicted, tier.held().dropped_spares), (12, 0, 4));
    tier.remove_device(device);
    assert_eq!((tier.listed().count(), tier.held().lost_on_device), (8, 4));
}

#[test]
fn a_block_is_recalled_once_and_a_silent_device_is_not_waited_for() {
    let (mut tier, device, recalls) = after_pressure();
    assert_eq!([tier.recall(&keys(2..6)), tier.recall(&keys(2..6))], [2, 2]);
    assert_eq!(recalls.try_iter().collect::<Vec<_>>(), [chain(4..6)]);
    tier.give_up_recall(&keys(2..6));
    assert_eq!(tier.recall(&keys(0..8)), 0);
    tier.withdraw(device, &chain([7]));
    assert_eq!(tier.recall(&keys(0..8)), 3);
}

#[test]
fn leases_and_promises_recall_their_blocks_and_keep_them() {
    let (mut tier, device, recalls) = after_pressure();
    tier.promise(&keys([4]), Owner::NOBODY, 60, 9);
    tier.set_leased(Arc::new(keys([5]).into_iter().collect()));
    assert_eq!(recalls.try_iter().flatten().collect::<Vec<_>>(), chain(4..6));
    store(&mut tier, 4..6);
    tier.back(device, Owner::NOBODY, &chain(4..6));
    store(&mut tier, 20..40);
    assert_eq!(in_memory(&tier)[..2], [4, 5]);
}

#[test]
fn what_was_removed_or_has_moved_to_a_peer_is_not_written_back() {
    let (mut tier, ..) = after_pressure();
    assert!(tier.remove(&chain([4])[0]));
    for key in keys(5..7) {
        tier.cede(&key);
    }
    tier.note_load(&chain([6]), 1);
    let wanted: Vec<_> = chain(3..8).iter().map(|block| tier.begin_write_back(block)).collect();
    assert_eq!(wanted, [false, false, false, true, true]);
}

#[test]
fn a_prompt_that_has_moved_makes_room_first_but_not_the_prefix_that_others_use() {
    let (mut tier, ..) = tier();
    store(&mut tier, 0..8);
    tier.note_load(&chain(2..8), 6);
    tier.note_load(&chain(2..4), 2);
    tier.cede_front(&keys(2..7), &keys([7])[0]);
    tier.cede(&keys([7])[0]);
    store(&mut tier, 8..13);
    assert_eq!(in_memory(&tier), [1, 2, 3, 8, 9, 10, 11, 12]);
}

#[test]
fn a_pushed_block_stays_when_it_is_pushed_to_a_further_node() {
    let (mut tier, ..) = tier();
    store(&mut tier, 0..8);
    tier.note_push(&chain([6]));
    for key in keys(6..8) {
        tier.cede(&key);
    }
    store(&mut tier, 8..10);
    assert_eq!(in_memory(&tier), [1, 2, 3, 4, 5, 6, 8, 9]);
}

#[test]
fn a_write_back_does_not_evict_those_of_its_blocks_that_are_here() {
    let (mut tier, device, _) = after_pressure();
    tier.back(device, Owner::NOBODY, &chain([0]));
    assert_eq!(chain([0, 4]).iter().map(|block| tier.begin_write_back(block)).collect::<Vec<_>>(), [false, true]);
    store(&mut tier, [4]);
    assert_eq!(in_memory(&tier)[..4], [0, 2, 3, 4]);
}

proptest! {
    #[test]
    fn the_log_of_changes_follows_what_is_listed(steps in prop::collection::vec((0..9, 0_u8..16, 0_usize..2), 1..200)) {
        let (mut tier, first, _recalls) = tier();
        let mut devices = [first, tier.add_device(8, Box::new(drop)).unwrap()];
        let mut reported = HashSet::new();
        for (step, number, device) in steps {
            let blocks = chain(number..number + 3);
            match step {
                0 | 1 => store(&mut tier, number..number + 3),
                2 => tier.back(devices[device], Owner::NOBODY, &blocks),
                3 => tier.withdraw(devices[device], &blocks),
                4 => _ = tier.remove(&blocks[0]),
                5 => tier.cede(&blocks[0].index_key()),
                6 => _ = tier.recall(&keys(number..number + 3)),
                7 => tier.note_load(&blocks, 2),
                _ => {
                    tier.remove_device(devices[device]);
                    devices[device] = tier.add_device(8, Box::new(drop)).unwrap();
                }
            }
            for change in tier.changes().take().unwrap() {
                match change {
                    TierChange::Stored(block) => prop_assert!(reported.insert(block)),
                    TierChange::Removed(block) => prop_assert!(reported.remove(&block)),
                }
            }
            prop_assert_eq!(&reported, &tier.listed().collect());
            prop_assert_eq!(reported.len(), tier.held().complete + tier.held().on_device);
        }
    }
}
