//! Compressed blocks, with the length of the block in front: each is refused, or decompressed to the same bytes with and
//! without vector instructions. What follows the length is also compressed as if it were a block, and has to come back.

use weft_compress::Compressor;

/// Longest block to decompress to: two chunks, and some more.
const BLOCK_BYTES_MAX: usize = 40_000;

pub(super) fn check(input: &[u8]) {
    let Some((block_bytes, bytes)) = input.split_first_chunk() else { return };
    let compressors = [Compressor::default(), Compressor::portable()];
    let [one, other] = compressors.map(|compressor| {
        let mut block = vec![0; usize::from(u16::from_le_bytes(*block_bytes)) % BLOCK_BYTES_MAX];
        compressor.decompress(bytes, &mut block).map(|()| block)
    });
    assert_eq!(one, other);

    let [one, other] = compressors.map(|compressor| {
        let mut compressed = Vec::new();
        compressor.compress(bytes, &mut compressed).then_some(compressed)
    });
    assert_eq!(one, other);
    if let Some(compressed) = one {
        assert!(compressed.len() < bytes.len());
        let mut block = vec![0; bytes.len()];
        assert_eq!(Compressor::default().decompress(&compressed, &mut block), Ok(()));
        assert!(block == bytes);
    }
}
