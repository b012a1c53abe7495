//! Blocks come back as they were, and other bytes are refused or decompressed to something, on every processor alike.

use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use weft_compress::{Compressor, DecompressError};

/// Bytes of a value, and where its exponent begins.
const TYPES: [(usize, u32); 4] = [(2, 7), (2, 10), (1, 3), (1, 2)];

/// Both ways to compute the same.
fn compressors() -> [Compressor; 2] {
    [Compressor::default(), Compressor::portable()]
}

/// Values with random signs and mantissas. Each exponent is half as frequent as the next higher one, as in KV cache.
fn values((bytes, exponent_at): (usize, u32), randoms: &[u32]) -> Vec<u8> {
    let values = randoms.iter().map(|random| {
        let exponent = 12_u32.saturating_sub((random >> 16).leading_zeros() - 16);
        let others = random & !(u32::MAX << exponent_at) | random & 1 << (bytes * 8 - 1);
        others | exponent << exponent_at
    });
    values.flat_map(|value| value.to_le_bytes().into_iter().take(bytes)).collect()
}

/// Compresses and decompresses with both, and returns the compressed block if it shrank.
fn round_trip(block: &[u8]) -> Option<Vec<u8>> {
    let [one, other] = compressors().map(|compressor| {
        let mut compressed = b"before".to_vec();
        let shrunk = compressor.compress(block, &mut compressed);
        let compressed = compressed.strip_prefix(b"before").expect("what was there stays").to_vec();
        assert_eq!(shrunk, !compressed.is_empty());
        assert!(!shrunk || compressed.len() < block.len());
        compressed
    });
    assert_eq!(one, other);
    if one.is_empty() {
        return None;
    }
    for compressor in compressors() {
        let mut restored = vec![0xaa; block.len()];
        assert_eq!(compressor.decompress(&one, &mut restored), Ok(()));
        assert!(restored == block);
    }
    Some(one)
}

/// What both make of the same bytes.
fn decompressed(compressed: &[u8], block_bytes: usize) -> Result<Vec<u8>, DecompressError> {
    let [one, other] = compressors().map(|compressor| {
        let mut block = vec![0; block_bytes];
        compressor.decompress(compressed, &mut block).map(|()| block)
    });
    assert_eq!(one, other);
    one
}

#[test]
fn values_of_every_type_shrink_by_most_of_what_their_exponents_repeat() {
    let mut runner =
        TestRunner::new_with_rng(ProptestConfig::default(), TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let randoms: Vec<u32> = (0..100_000).map(|_| runner.rng().next_u32()).collect();
    // The exponents have two bits of entropy. Bits of the others, and of all.
    for (kind, (others, bits)) in TYPES.into_iter().zip([(8.0, 16.0), (11.0, 16.0), (4.0, 8.0), (3.0, 8.0)]) {
        let block = values(kind, &randoms);
        let compressed = round_trip(&block).expect("it shrinks");
        let factor = block.len() as f64 / compressed.len() as f64;
        let best = bits / (others + 2.0);
        assert!(factor < best && factor > 0.93 * best, "{kind:?}: {factor:.3}, at best {best:.3}");
    }
}

#[test]
fn zeros_between_values_take_no_more_than_these() {
    let values = values(TYPES[0], &(0..50_000).map(|number| number << 12 | 0xfff).collect::<Vec<u32>>());
    let filled_up: Vec<u8> =
        values.as_chunks::<160>().0.iter().flat_map(|head| [&head[..], &[0; 96]].concat()).collect();
    let alone = round_trip(&values).expect("it shrinks").len() as f64 / values.len() as f64;
    let together = round_trip(&filled_up).expect("it shrinks").len() as f64 / filled_up.len() as f64;
    assert!(together < alone + 0.01, "{alone:.3}, with zeros {together:.3}");
}

#[test]
fn random_bytes_and_tiny_blocks_are_left_to_the_caller() {
    let mut runner =
        TestRunner::new_with_rng(ProptestConfig::default(), TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let mut random = vec![0; 100_000];
    runner.rng().fill_bytes(&mut random);
    assert_eq!(round_trip(&random), None);
    for bytes in 0..8 {
        assert_eq!(round_trip(&vec![0; bytes]), None, "{bytes}");
    }
}

#[test]
fn a_part_that_does_not_shrink_costs_a_byte_for_each_chunk() {
    let mut runner =
        TestRunner::new_with_rng(ProptestConfig::default(), TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let mut block = values(TYPES[0], &vec![7; 100_000]);
    let mut random = vec![0; block.len() / 4];
    runner.rng().fill_bytes(&mut random);
    block.extend_from_slice(&random);
    let compressed = round_trip(&block).expect("most of it shrinks");
    assert!(compressed.len() < 200_000 * 11 / 16 + random.len(), "{}", compressed.len());
}

#[test]
fn bytes_that_end_too_early_or_too_late_or_are_unknown_are_refused() {
    let block = values(TYPES[0], &vec![7; 10_000]);
    let compressed = round_trip(&block).expect("it shrinks");
    let refused = |compressed: &[u8]| decompressed(compressed, block.len()).expect_err("it is refused");
    for end in 0..compressed.len() {
        assert_eq!(refused(&compressed[..end]), DecompressError::CutOff, "{end}");
    }
    assert_eq!(refused(&[&compressed[..], b"more"].concat()), DecompressError::Trailing(4));
    assert_eq!(refused(&[&[9], &compressed[1..]].concat()), DecompressError::Element(9));
    assert_eq!(refused(&[&[1, 8], &compressed[2..]].concat()), DecompressError::Chunk(8));
}

proptest! {
    #[test]
    fn every_block_comes_back(
        kind in prop::sample::select(&TYPES),
        randoms in prop::collection::vec(any::<u32>(), 0..20_000),
        odd in prop::collection::vec(any::<u8>(), 0..3),
        outliers in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..500),
    ) {
        let mut block = [values(kind, &randoms), odd].concat();
        for (at, byte) in outliers {
            if !block.is_empty() {
                let at = at.index(block.len());
                block[at] = byte;
            }
        }
        round_trip(&block);
    }

    #[test]
    fn damaged_bytes_never_panic(
        kind in prop::sample::select(&TYPES),
        randoms in prop::collection::vec(any::<u32>(), 100..10_000),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..100),
    ) {
        let block = values(kind, &randoms);
        let mut compressed = round_trip(&block).unwrap_or(block.clone());
        for (at, byte) in damage {
            let at = at.index(compressed.len());
            compressed[at] = byte;
        }
        let _ = decompressed(&compressed, block.len());
    }
}
