//! Compares curves with what a node's own tier does at each size.

use weft_store::{HitYield, HostTier, Reservation};
use weft_types::{BlockHash, Checksum};
use xxhash_rust::xxh3::xxh3_128;

use super::*;
use crate::sample::{Capacity, Sampler};

/// Questions on documents of unequal popularity, after a common system prompt. Each goes to one of two hosts, which have
/// so many slots together.
fn serve(slots: u32, references_max: usize) -> [Host; 2] {
    let random = |of: [u64; 2]| xxh3_128(of.map(u64::to_le_bytes).as_flattened());
    let text = |name, blocks| {
        (0..blocks).map(move |at| BlockHash::from_bytes(random([name, at]).to_le_bytes().repeat(2).try_into().unwrap()))
    };
    let mut tier = HostTier::new(slots, Box::new(HitYield::new(slots)));
    tier.set_ready(slots);
    let mut hosts = [(); 2].map(|()| (Sampler::new(u64::from(slots / 2)), 0, 0));
    for request in 0..3_000 {
        let document = 1 + (random([0, !request]) as u64 % 1_000).pow(3) / 1_000_000;
        let prompt: Vec<_> = text(0, 5).chain(text(document, 30)).chain(text(!request, 3)).collect();
        let found = tier.pin_leading(&prompt);
        let reserved: Vec<_> = prompt[found.len()..].iter().map(|block| tier.reserve(block)).collect();
        for reservation in reserved.into_iter().rev() {
            if let Reservation::Granted(slot) = reservation {
                tier.commit(slot, Checksum::from_u64(0)).unwrap();
            }
        }
        for pinned in &found {
            tier.unpin(pinned.slot).unwrap();
        }
        tier.touch(&prompt);
        let (sampler, blocks, hits) = &mut hosts[request as usize % 2];
        sampler.note(request, &prompt, |at| if at < found.len() { Use::Found } else { Use::Missed });
        sampler.note(request, &prompt[found.len()..], |_| Use::Stored);
        *blocks += prompt.len() as u64;
        *hits += found.len() as u64;
    }
    let capacity = Capacity { memory_blocks: u64::from(slots / 2), memory_bytes: 1 << 30, ..Capacity::default() };
    hosts.map(|(sampler, tokens, hit_tokens)| Host {
        sample: Sample {
            block_tokens: 1,
            capacity,
            tokens,
            hit_tokens,
            ..sampler.sample(3_000, &(0..4), references_max)
        },
        writes: WriteLimit::default(),
        uptime_seconds: 3,
    })
}

fn curve_of(slots: u32, references_max: usize) -> Curve {
    Curve::of(&serve(slots, references_max)).unwrap()
}

#[test]
fn a_sample_predicts_half_and_twice_the_memory_within_three_points() {
    let curve = curve_of(8_192, 8_000);
    assert_eq!((curve.sampled_one_in, curve.memory[3].is_present, curve.memory[4].bytes), (16, true, 2 << 30));
    for (point, slots) in [(2, 4_096), (4, 16_384)] {
        let actual = curve_of(slots, 100).memory[3].hit_rate;
        let predicted = curve.memory[point].hit_rate;
        assert!((actual - curve.memory[3].hit_rate).abs() > 0.06, "the size matters");
        assert!((predicted - actual).abs() < 0.03, "{predicted} instead of {actual} with {slots} slots");
    }
    let ample = curve.drives[4];
    assert!((ample.hit_rate - curve.memory[3].hit_rate - curve.evicted_share).abs() < 0.03, "{curve:?}");
    assert!((ample.drive_rate - curve.evicted_share).abs() < 0.03);
}

#[test]
fn caches_that_work_like_smaller_ones_gain_all_that_they_have_lost() {
    let mut hosts = serve(8_192, 8_000);
    for host in &mut hosts {
        host.sample.capacity.memory_blocks = 7_000;
    }
    let ample = Curve::of(&hosts).unwrap().memory[6].hit_rate;
    let actual = curve_of(1 << 16, 100).memory[3].hit_rate;
    assert!((ample - actual).abs() < 0.02, "{ample} instead of {actual}");
}

#[test]
fn drives_bring_their_hits_only_until_their_budget_is_spent() {
    let drives = |uptime_seconds| {
        let hosts = serve(8_192, 8_000).map(|host| Host { uptime_seconds, ..host });
        let drives = Curve::of(&hosts).unwrap().drives;
        (drives[3].hit_rate - drives[0].hit_rate, drives[3].is_temporary)
    };
    let [(at_first, is_temporary), (later, is_still_temporary)] = [3, 3_600].map(drives);
    assert!(at_first > 0.1 && later < at_first / 5.0, "{at_first}, {later}");
    assert!(is_temporary && !is_still_temporary);
}
