//! Golden bytes of compressed blocks. Changing them changes what nodes store, which belongs in the release notes.

use weft_compress::Compressor;

/// Bytes in hexadecimal digits, and how often they follow each other.
type Field = (&'static str, usize);

fn bytes(fields: &[Field]) -> Vec<u8> {
    fields.iter().flat_map(|(digits, times)| hex::decode(digits).expect("hexadecimal digits").repeat(*times)).collect()
}

/// Decompresses both ways.
#[track_caller]
fn is(compressed: &[Field], block: &[Field]) {
    let compressed = bytes(compressed);
    let block = bytes(block);
    for compressor in [Compressor::default(), Compressor::portable()] {
        let mut restored = vec![0xaa; block.len()];
        compressor.decompress(&compressed, &mut restored).expect("a compressed block");
        assert_eq!(hex::encode(restored), hex::encode(&block));
    }
}

#[test]
fn bf16() {
    is(
        &[
            ("01", 1),
            ("01", 1),
            // Exponents by rank. That of 1 is the most frequent; those of 2 and 0 have none.
            ("7f7e7d7c7b7a797877767574737271", 1),
            // Mantissas and signs.
            ("00010000", 1),
            ("00", 60),
            // Level 1: the ranks 0, 1, 2, other, other; then only 0.
            ("0001020303", 1),
            ("00", 11),
            // Levels 2 to 5, and the two other exponents.
            ("0f", 4),
            ("8000", 1),
        ],
        // 1, -0.5, 0.25, 2 and 0, then only 1.
        &[("803f00bf803e00400000", 1), ("803f", 59)],
    );
}

#[test]
fn fp16() {
    // 1 and -1.875.
    is(
        &[
            ("02", 1),
            ("01", 1),
            ("0f0e0d0c0b0a090807060504030201", 1),
            // Signs, and all of the mantissas but three bits; two of these, the third.
            ("0001", 32),
            ("00ff", 8),
            ("00ff", 4),
            ("00", 16),
        ],
        &[("003c80bf", 32)],
    );
}

#[test]
fn fp8_with_4_bits_of_exponent() {
    // 1 and -1.125.
    is(&[("03", 1), ("01", 1), ("070f0e0d0c0b0a0908060504030201", 1), ("0033", 32), ("00", 32)], &[("38b9", 64)]);
}

#[test]
fn fp8_with_5_bits_of_exponent() {
    // 1 and -1.75.
    is(
        &[("04", 1), ("01", 1), ("0f0e0d0c0b0a090807060504030201", 1), ("00ff", 16), ("00ff", 8), ("00", 32)],
        &[("3cbf", 64)],
    );
}

#[test]
fn a_chunk_that_does_not_shrink_and_half_a_value() {
    let block: &[Field] = &[("803f", 8192), ("12345678", 1), ("9a", 1)];
    let compressed: &[Field] = &[
        ("01", 1),
        ("01", 1),
        ("7f7e7d7c7b7a797877767574737271", 1),
        ("00", 8192 + 8192 / 4),
        ("00", 1),
        ("12345678", 1),
        ("9a", 1),
    ];
    is(compressed, block);
    let mut written = Vec::new();
    assert!(Compressor::default().compress(&bytes(block), &mut written), "it shrinks");
    assert!(written == bytes(compressed));
}
