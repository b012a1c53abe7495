//! Finds the encrypted TLS 1.3 records (RFC 8446, section 5.2) in the bytes of a TCP connection.

use std::ops::Range;

use crate::ProtocolError;

/// Bytes before the ciphertext: content type, legacy version, and length.
pub const HEADER_BYTES: usize = 5;
/// Most plaintext in a record.
pub const PLAINTEXT_BYTES_MAX: usize = 16 << 10;
/// Most ciphertext in a record.
pub const CIPHERTEXT_BYTES_MAX: usize = PLAINTEXT_BYTES_MAX + 256;

/// Where the ciphertext of the first record is; `None` if not all of it has arrived.
///
/// # Errors
/// The bytes do not begin with an encrypted record.
pub fn ciphertext(bytes: &[u8]) -> Result<Option<Range<usize>>, ProtocolError> {
    let Some(&[kind, major, minor, high, low]) = bytes.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    if [kind, major, minor] != [23, 3, 3] {
        return Err(ProtocolError::UnknownNumber {
            what: "kind of TLS record",
            number: u16::from_be_bytes([kind, minor]),
        });
    }
    let len = usize::from(u16::from_be_bytes([high, low]));
    if len > CIPHERTEXT_BYTES_MAX {
        return Err(ProtocolError::TooLong { what: "TLS record", len: len as u64, max: CIPHERTEXT_BYTES_MAX as u64 });
    }
    Ok(Some(HEADER_BYTES..HEADER_BYTES + len).filter(|body| body.end <= bytes.len()))
}
