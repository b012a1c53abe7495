//! Input of a client of the Redis port: it is refused, or decoded to the same commands however the bytes are split into
//! reads.

use bytes::{Bytes, BytesMut};
use weft_resp::{ARGUMENTS_BYTES_MAX, Decoder, Item};

/// Decodes all items, joins the pieces of each value, and returns the error that ended them, if any.
fn decoded<'a>(reads: impl Iterator<Item = &'a [u8]>) -> (Vec<Item>, Option<String>) {
    let mut decoder = Decoder::new();
    let mut input = BytesMut::new();
    let mut items: Vec<Item> = Vec::new();
    for read in reads {
        input.extend_from_slice(read);
        loop {
            match decoder.next(&mut input) {
                Ok(Some(Item::Chunk(more))) => match items.last_mut() {
                    Some(Item::Chunk(value)) => *value = Bytes::from([&value[..], &more[..]].concat()),
                    _ => items.push(Item::Chunk(more)),
                },
                Ok(Some(item)) => items.push(item),
                Ok(None) => break,
                Err(error) => return (items, Some(error.to_string())),
            }
        }
    }
    (items, None)
}

pub(super) fn check(bytes: &[u8]) {
    let whole = decoded(std::iter::once(bytes));
    for item in &whole.0 {
        if let Item::Command(arguments) = item {
            assert!(arguments.iter().map(Bytes::len).sum::<usize>() <= ARGUMENTS_BYTES_MAX);
        }
    }
    assert_eq!(decoded(bytes.chunks(1)), whole);
    assert_eq!(decoded(bytes.chunks(7)), whole);
}
