//! Compressed blocks of each type of elements.

use weft_compress::Compressor;

use super::Seed;

/// Values of a block: enough to be recognised.
const VALUES: u32 = 400;

pub(crate) fn seeds() -> Vec<Seed> {
    // For each type, the bits of a value, and those of its mantissa.
    let types = [("bf16", 16, 7), ("fp16", 16, 10), ("fp8-e4m3", 8, 3), ("fp8-e5m2", 8, 2)];
    types.map(|(name, bits, mantissa)| Seed { target: "compressed", name, bytes: compressed(bits, mantissa) }).into()
}

/// Length of a block, and what it is compressed to.
fn compressed(bits: u32, mantissa: u32) -> Vec<u8> {
    let value = |number: u32| {
        let hash = blake3::hash(&number.to_le_bytes());
        let [random, levels] =
            [0, 4].map(|at| u32::from_le_bytes(std::array::from_fn(|byte| hash.as_bytes()[at + byte])));
        let exponent = 12 - levels.trailing_zeros().min(12);
        let others = random & ((1 << mantissa) - 1) | random & 1 << (bits - 1);
        (others | exponent << mantissa).to_le_bytes().into_iter().take(bits as usize / 8)
    };
    let block: Vec<u8> = (1..=VALUES).flat_map(value).collect();
    let mut bytes = u16::try_from(block.len()).expect("a small block").to_le_bytes().to_vec();
    assert!(Compressor::default().compress(&block, &mut bytes), "exponents that repeat shrink");
    bytes
}
