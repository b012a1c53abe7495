//! KV bytes of blocks. A block's bytes are the extendable output of BLAKE3, with the block's hash as the key.
//!
//! A block's hash covers its tokens, its whole prefix and its model key. Every byte of the output depends on every byte
//! of the hash, and on its position. So the bytes of another block, or of the same block under another prefix, shifted
//! bytes and torn writes are all detected. The expected bytes of any block can be generated again at any time and need
//! not be kept. This runs at 1 GB/s or more (3 GB/s with AVX-512), so that it does not limit a replay.

use blake3::OutputReader;
use weft_types::BlockHash;

/// Bytes that are generated and compared at a time. They fit into the first-level cache.
const CHUNK_BYTES: usize = 8 << 10;

/// A loaded block whose bytes do not match its hash.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KvMismatch {
    /// The block has a different size.
    #[error("block {block} was loaded with {got} bytes, the contract says {expected}")]
    Length {
        /// The block.
        block: BlockHash,
        /// Size of a block according to the contract.
        expected: usize,
        /// Number of bytes that were loaded.
        got: usize,
    },
    /// The block has different bytes.
    #[error("block {block} differs at byte {offset}: expected {expected:#04x}, got {got:#04x}")]
    Byte {
        /// The block.
        block: BlockHash,
        /// Offset of the first byte that differs.
        offset: usize,
        /// The correct byte.
        expected: u8,
        /// The byte that was loaded.
        got: u8,
    },
}

/// Fills `slot` with the KV bytes of `block`.
pub fn fill(block: &BlockHash, slot: &mut [u8]) {
    stream(block).fill(slot);
}

/// Compares all bytes of a loaded block with the expected ones.
///
/// # Errors
/// Returns the first difference.
pub fn verify(block: &BlockHash, block_bytes: usize, loaded: &[u8]) -> Result<(), KvMismatch> {
    if loaded.len() != block_bytes {
        return Err(KvMismatch::Length { block: *block, expected: block_bytes, got: loaded.len() });
    }
    let mut stream = stream(block);
    let mut expected = [0; CHUNK_BYTES];
    for (number, chunk) in loaded.chunks(CHUNK_BYTES).enumerate() {
        let expected = &mut expected[..chunk.len()];
        stream.fill(expected);
        if expected != chunk {
            let at = expected.iter().zip(chunk).position(|(a, b)| a != b).expect("unequal slices differ somewhere");
            let offset = number * CHUNK_BYTES + at;
            return Err(KvMismatch::Byte { block: *block, offset, expected: expected[at], got: chunk[at] });
        }
    }
    Ok(())
}

fn stream(block: &BlockHash) -> OutputReader {
    blake3::Hasher::new_keyed(block.as_bytes()).finalize_xof()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: usize = 3 * CHUNK_BYTES + 40;

    fn filled(block: &BlockHash) -> Vec<u8> {
        let mut bytes = vec![0; BYTES];
        fill(block, &mut bytes);
        bytes
    }

    #[test]
    fn a_block_verifies_as_it_was_filled() {
        let block = BlockHash::from_bytes([7; 32]);
        assert_eq!(verify(&block, BYTES, &filled(&block)), Ok(()));
    }

    #[test]
    fn any_flipped_byte_is_found_with_its_offset() {
        let block = BlockHash::from_bytes([7; 32]);
        for offset in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, BYTES - 1] {
            let mut bytes = filled(&block);
            let expected = bytes[offset];
            bytes[offset] ^= 0x10;
            let mismatch = KvMismatch::Byte { block, offset, expected, got: bytes[offset] };
            assert_eq!(verify(&block, BYTES, &bytes), Err(mismatch));
        }
    }

    #[test]
    fn every_byte_of_the_hash_changes_the_block() {
        let block = BlockHash::from_bytes([7; 32]);
        for changed in 0..BlockHash::LEN {
            let mut other = *block.as_bytes();
            other[changed] ^= 1;
            assert!(verify(&BlockHash::from_bytes(other), BYTES, &filled(&block)).is_err(), "hash byte {changed}");
        }
    }

    #[test]
    fn shifted_and_short_blocks_are_refused() {
        let block = BlockHash::from_bytes([9; 32]);
        let mut bytes = filled(&block);
        bytes.rotate_left(64);
        assert!(matches!(verify(&block, BYTES, &bytes), Err(KvMismatch::Byte { offset: 0, .. })));
        assert!(matches!(verify(&block, BYTES, &bytes[1..]), Err(KvMismatch::Length { .. })));
    }
}
