//! Compares curves with what a node's own tier does at each size.

use weft_store::{HitYield, HostTier, Reservation};
use weft_types::{BlockHash, Checksum};
use xxhash_rust::xxh3::xxh3_128;

use super::*;
use crate::sample::Sampler;

/// Questions on documents of unequal popularity, after a common system prompt. Each goes to one of two hosts, which have
/// so many slots together.
fn serve(slots: u32, references_max: usize) -> Curve {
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
    let sample = |(sampler, tokens, hit_tokens): (Sampler, _, _)| Sample {
        block_tokens: 1,
        capacity,
        tokens,
        hit_tokens,
        ..sampler.sample(3_000, &(0..4), references_max)
    };
    Curve::of(&hosts.map(sample)).unwrap()
}

#[test]
fn a_sample_predicts_half_and_twice_the_memory_within_three_points() {
    let curve = serve(8_192, 8_000);
    assert_eq!((curve.sampled_one_in, curve.memory[3].is_present, curve.memory[4].bytes), (16, true, 2 << 30));
    for (point, slots) in [(2, 4_096), (4, 16_384)] {
        let actual = serve(slots, 100).memory[3].hit_rate;
        let predicted = curve.memory[point].hit_rate;
        assert!((actual - curve.memory[3].hit_rate).abs() > 0.06, "the size matters");
        assert!((predicted - actual).abs() < 0.03, "{predicted} instead of {actual} with {slots} slots");
    }
    let ample = curve.drives[4];
    assert!((ample.hit_rate - curve.memory[3].hit_rate - curve.evicted_share).abs() < 0.03, "{curve:?}");
    assert!((ample.drive_rate - curve.evicted_share).abs() < 0.03);
}
