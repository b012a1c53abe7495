//! Bytes of a TCP connection after its handshake: a record is found within them, is incomplete, or is refused.

use weft_transport_proto::record::{CIPHERTEXT_BYTES_MAX, ciphertext};

pub(super) fn check(bytes: &[u8]) {
    let mut rest = bytes;
    while let Ok(Some(body)) = ciphertext(rest) {
        assert!(body.len() <= CIPHERTEXT_BYTES_MAX);
        assert_eq!(ciphertext(&rest[..body.end - 1]), Ok(None), "a record is complete only with its last byte");
        rest = &rest[body.end..];
    }
}
