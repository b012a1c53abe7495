//! How far two rows of numbers are apart: the sum of their differences, over the mean of the sums of their magnitudes.

use crate::NumberType;

/// Sums that are kept apart, so that the compiler uses vector instructions.
const LANES: usize = 16;

const F32_MANTISSA_BITS: u32 = f32::MANTISSA_DIGITS - 1;

impl NumberType {
    /// The deviation of two rows of equal length: 0 for equal numbers, and about 1.4 for unrelated ones. It is infinite if
    /// a number is finite in only one of them.
    #[must_use]
    pub fn deviation(self, ours: &[u8], theirs: &[u8]) -> f64 {
        match self.bytes {
            1 => self.compare(ours, theirs, |[byte]| byte.into()),
            2 => self.compare(ours, theirs, |number| u16::from_le_bytes(number).into()),
            _ => self.compare(ours, theirs, u32::from_le_bytes),
        }
    }

    fn compare<const BYTES: usize>(self, ours: &[u8], theirs: &[u8], bits: impl Fn([u8; BYTES]) -> u32) -> f64 {
        let mut differences = [0.0; LANES];
        let mut magnitudes = [0.0; LANES];
        let mut is_one_finite = false;
        let [ours, theirs] = [ours, theirs].map(|row| row.as_chunks::<BYTES>().0.chunks(LANES));
        for (ours, theirs) in ours.zip(theirs) {
            let sums = differences.iter_mut().zip(&mut magnitudes);
            for ((difference, magnitude), (one, other)) in sums.zip(ours.iter().zip(theirs)) {
                let (one, one_is_finite) = self.scaled::<BYTES>(bits(*one));
                let (other, other_is_finite) = self.scaled::<BYTES>(bits(*other));
                is_one_finite |= one_is_finite != other_is_finite;
                *difference += (one - other).abs();
                *magnitude += one.abs() + other.abs();
            }
        }
        if is_one_finite {
            return f64::INFINITY;
        }
        2.0 * differences.iter().sum::<f64>() / magnitudes.iter().sum::<f64>().max(f64::MIN_POSITIVE)
    }

    /// A number, or 0, and whether it is finite. The bias of its exponent is ignored, which scales all numbers alike.
    fn scaled<const BYTES: usize>(self, bits: u32) -> (f64, bool) {
        let is_finite = bits & self.mask != self.pattern;
        let sign = 8 * BYTES - 1;
        let magnitude = (bits & !(1 << sign)).wrapping_shl(F32_MANTISSA_BITS.wrapping_sub(self.mantissa_bits));
        let wide = if is_finite { (bits >> sign << 31) | magnitude } else { 0 };
        (f32::from_bits(wide).into(), is_finite)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deviation(ours: &[f32], theirs: &[f32]) -> f64 {
        let bytes = |row: &[f32]| row.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
        "float32".parse::<NumberType>().unwrap().deviation(&bytes(ours), &bytes(theirs))
    }

    #[test]
    fn differences_count_beside_the_magnitudes_of_finite_numbers() {
        let found = [
            deviation(&[0.0; 3], &[-0.0; 3]),
            deviation(&[3.0; 33], &[1.0; 33]),
            deviation(&[f32::MAX; 40], &[f32::MIN; 40]),
            deviation(&[f32::NAN, 3.0], &[f32::INFINITY, 5.0]),
            deviation(&[f32::NAN, 1.0], &[0.0, 1.0]),
        ];
        assert_eq!(found.to_vec(), [0.0, 1.0, 2.0, 0.5, f64::INFINITY]);
    }
}
