//! Frames of the transport: each is refused, or decoded so that encoding it again gives the same frame.

use weft_transport_proto::Frame;

pub(super) fn check(bytes: [u8; Frame::LEN]) {
    if let Ok(frame) = Frame::decode(&bytes) {
        assert_eq!(Frame::decode(&frame.encode()), Ok(frame));
    }
}
