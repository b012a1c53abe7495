//! Finds NaN and infinity among the numbers of a KV block. One such number spoils every response that attends to it.
//! Also measures how far the numbers of two blocks are apart.
//!
//! # Absent on purpose
//! - which bytes of a block are numbers of which type: only the connector knows.

mod deviation;

use std::ops::Range;
use std::str::FromStr;

/// Bytes that are scanned at a time: half of a core's first-level cache, and a multiple of each type's size.
const PIECE_BYTES: usize = 16 << 10;

/// A type of floating-point numbers, by the bits that make one of them NaN or infinite. Numbers are little-endian.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NumberType {
    bytes: usize,
    mantissa_bits: u32,
    mask: u32,
    pattern: u32,
}

/// A name that is not that of a [`NumberType`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a type of numbers: expected PyTorch's name of one, such as bfloat16 or float8_e4m3fn")]
pub struct UnknownType(String);

impl FromStr for NumberType {
    type Err = UnknownType;

    fn from_str(name: &str) -> Result<Self, UnknownType> {
        let (bytes, mantissa_bits, mask, pattern) = match name {
            "float32" => (4, 23, 0x7f80_0000, 0x7f80_0000),
            "bfloat16" => (2, 7, 0x7f80, 0x7f80),
            "float16" => (2, 10, 0x7c00, 0x7c00),
            "float8_e5m2" => (1, 2, 0x7c, 0x7c),
            "float8_e4m3fn" => (1, 3, 0x7f, 0x7f),
            "float8_e4m3fnuz" => (1, 3, 0xff, 0x80),
            "float8_e5m2fnuz" => (1, 2, 0xff, 0x80),
            _ => return Err(UnknownType(name.to_owned())),
        };
        Ok(Self { bytes, mantissa_bits, mask, pattern })
    }
}

impl NumberType {
    /// Whether all whole numbers in these bytes are finite.
    #[must_use]
    pub fn are_finite(self, bytes: &[u8]) -> bool {
        let Self { mask, pattern, .. } = self;
        match self.bytes {
            1 => none(bytes, |[byte]| byte & mask as u8 == pattern as u8),
            2 => none(bytes, |number| u16::from_le_bytes(number) & mask as u16 == pattern as u16),
            _ => none(bytes, |number| u32::from_le_bytes(number) & mask == pattern),
        }
    }
}

/// Does not end early, so that the compiler uses vector instructions.
fn none<const BYTES: usize>(bytes: &[u8], is_bad: impl Fn([u8; BYTES]) -> bool) -> bool {
    let (numbers, _) = bytes.as_chunks::<BYTES>();
    !numbers.iter().fold(false, |found, number| found | is_bad(*number))
}

/// Where the slots of a store have numbers. Slots take the layouts in turn.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Numbers(pub Vec<Vec<(Range<usize>, NumberType)>>);

impl Numbers {
    /// Whether the slot at this position of a store has only finite numbers. Ranges beyond its end count as finite.
    ///
    /// If so, `read` has got all of the slot in order, each piece while it was in the processor's cache.
    #[must_use]
    pub fn are_finite(&self, position: usize, slot: &[u8], mut read: impl FnMut(&[u8])) -> bool {
        let layout = position.checked_rem(self.0.len()).map_or(&[][..], |layout| &self.0[layout]);
        let mut unread = 0;
        for (range, kind) in layout {
            let mut scanned = range.start;
            for piece in slot.get(range.clone()).unwrap_or_default().chunks(PIECE_BYTES) {
                if !kind.are_finite(piece) {
                    return false;
                }
                scanned += piece.len();
                if scanned > unread {
                    read(&slot[unread..scanned]);
                    unread = scanned;
                }
            }
        }
        read(&slot[unread..]);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(name: &str) -> NumberType {
        name.parse().unwrap()
    }

    #[test]
    fn each_bfloat16_is_judged_like_the_float32_that_it_begins() {
        for bits in 0..=u16::MAX {
            let wide = f32::from_bits(u32::from(bits) << 16);
            assert_eq!(kind("bfloat16").are_finite(&bits.to_le_bytes()), wide.is_finite(), "{bits:x}");
            assert_eq!(kind("float32").are_finite(&wide.to_le_bytes()), wide.is_finite(), "{bits:x}");
        }
    }

    #[test]
    fn types_of_one_byte_have_their_own_patterns() {
        let bad = |name| (0..=u8::MAX).filter(|byte| !kind(name).are_finite(&[*byte])).collect::<Vec<_>>();
        assert_eq!(bad("float8_e4m3fn"), [0x7f, 0xff]);
        assert_eq!(bad("float8_e4m3fnuz"), [0x80]);
        assert_eq!(bad("float8_e5m2"), [0x7c, 0x7d, 0x7e, 0x7f, 0xfc, 0xfd, 0xfe, 0xff]);
    }

    #[test]
    fn one_number_is_found_anywhere_in_the_ranges_of_its_slot() {
        let numbers = Numbers(vec![vec![(0..500, kind("float16"))], vec![(500..1000, kind("float16"))]]);
        for at in (0..1000).step_by(2) {
            let mut slot = [0x3c; 1000];
            slot[at + 1] = 0x7c;
            assert_eq!([2, 3].map(|position| numbers.are_finite(position, &slot, |_| ())), [at >= 500, at < 500]);
        }
        assert!(Numbers::default().are_finite(0, &[0xff; 8], |_| ()));
    }

    #[test]
    fn a_number_is_found_on_either_side_of_the_end_of_a_piece() {
        let numbers = Numbers(vec![vec![(3..2 * PIECE_BYTES + 7, kind("float32"))]]);
        for at in [PIECE_BYTES - 1, PIECE_BYTES + 3, 2 * PIECE_BYTES + 3] {
            let mut slot = vec![0; 3 * PIECE_BYTES];
            slot[at..at + 4].copy_from_slice(&f32::NAN.to_le_bytes());
            assert!(!numbers.are_finite(0, &slot, |_| ()), "{at}");
        }
    }

    #[test]
    fn each_byte_is_read_once_whatever_the_ranges_are() {
        let slot: Vec<u8> = (0..101).cycle().take(3 * PIECE_BYTES).collect();
        let bounds = [0, 5, PIECE_BYTES, 2 * PIECE_BYTES + 1, slot.len(), slot.len() + 1];
        let ranges = || bounds.into_iter().flat_map(|start| bounds.map(|end| (start..end, kind("bfloat16"))));
        let pairs = ranges().flat_map(|first| ranges().map(move |second| Numbers(vec![vec![first.clone(), second]])));
        for numbers in pairs.chain([Numbers::default()]) {
            let mut read = Vec::new();
            assert!(numbers.are_finite(0, &slot, |piece| read.extend_from_slice(piece)));
            assert!(read == slot, "{numbers:?}");
        }
    }
}
