//! The router's name for a request, in the log, in `weft explain` and in a header of the answer.

use arrayvec::ArrayString;

/// Sixteen hexadecimal digits.
pub(crate) type RequestId = ArrayString<16>;

/// A random id.
pub(crate) fn new() -> RequestId {
    let number: u64 = rand::random();
    let digits = std::array::from_fn(|place| b"0123456789abcdef"[(number >> (4 * place)) as usize % 16]);
    RequestId::from_byte_string(&digits).expect("hexadecimal digits are ASCII")
}
