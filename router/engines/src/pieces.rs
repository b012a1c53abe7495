//! Bodies of requests to engines, which are not copied when the router inserts something.

use bytes::buf::Chain;
use bytes::{Buf, Bytes};
use memchr::{memchr, memmem};

/// A body for an engine: what the client sent, which is not copied, around what the router inserts.
#[derive(Clone, Debug, Default)]
pub struct Pieces([Bytes; 4]);

impl Pieces {
    /// What the router inserts, between two parts of what the client sent.
    pub fn around(before: Bytes, ours: Bytes, after: Bytes) -> Self {
        Self([Bytes::new(), before, ours, after])
    }

    /// The same object, with these members inserted before its own.
    pub fn with(&self, members: &str) -> Self {
        let [first, before, ours, after] = self.0.clone();
        if let Some(earlier) = first.strip_prefix(b"{") {
            return Self([[b"{", members.as_bytes(), b",", earlier].concat().into(), before, ours, after]);
        }
        let inside = memchr(b'{', &before).map_or(0, |at| at + 1);
        Self([format!("{{{members},").into(), before.slice(inside..), ours, after])
    }

    /// The rest of the piece in which this text first occurs.
    pub fn after(&self, text: &str) -> Option<&[u8]> {
        self.0.iter().find_map(|piece| Some(&piece[memmem::find(piece, text.as_bytes())? + text.len()..]))
    }

    /// Length of the whole body, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// A reader of all pieces, one after the other.
    pub fn read(&self) -> Reading {
        let [first, before, ours, after] = self.0.clone();
        first.chain(before).chain(ours).chain(after)
    }
}

/// Reads [`Pieces`] once.
pub(crate) type Reading = Chain<Chain<Chain<Bytes, Bytes>, Bytes>, Bytes>;

impl From<Bytes> for Pieces {
    fn from(whole: Bytes) -> Self {
        Self([Bytes::new(), whole, Bytes::new(), Bytes::new()])
    }
}
