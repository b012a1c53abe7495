//! Tokens of the responses that engines store, each with its prompt. A request that continues one has only what it adds.

use lru::LruCache;
use memchr::{memchr, memmem};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// Most responses, in 16 MB. For an older one, or one of another router, the engine's copy counts.
const RESPONSES_MAX: usize = 1 << 18;

/// Stands for the id of a response.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ResponseKey(u64);

impl ResponseKey {
    pub(crate) fn of(id: &[u8]) -> Self {
        Self(xxh3_64(id))
    }

    /// That of a response which begins with these bytes. Its id is its first member, also in a stream.
    pub(crate) fn read(first: &[u8]) -> Option<Self> {
        const NAME: &[u8] = br#""id":"#;
        let id = first[memmem::find(first, NAME)? + NAME.len()..].trim_ascii_start().strip_prefix(b"\"")?;
        Some(Self::of(&id[..memchr(b'"', id)?]))
    }
}

/// The lengths of the latest responses.
#[derive(Debug)]
pub(crate) struct ResponseLengths(Mutex<LruCache<ResponseKey, u32>>);

impl Default for ResponseLengths {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl ResponseLengths {
    pub(crate) fn get(&self, response: ResponseKey) -> Option<u32> {
        self.0.lock().get(&response).copied()
    }

    pub(crate) fn set(&self, response: ResponseKey, tokens: u32) {
        let mut lengths = self.0.lock();
        lengths.put(response, tokens);
        if lengths.len() > RESPONSES_MAX {
            lengths.pop_lru();
        }
    }
}
