//! A user's trace or log: it is refused, or all its rows have a prompt and a time.

use std::io::Cursor;
use std::path::Path;

use weft_trace::{Entry, Options, stream};

pub(super) fn check(bytes: &[u8]) {
    let mut check = |entry: Entry| assert!(entry.row.input_length > 0 && entry.block_tokens > 0 && entry.time >= 0.0);
    let _ = stream(Path::new("trace"), Box::new(Cursor::new(bytes.to_vec())), &Options::default(), &mut check);
}
