//! What an engine has room for, as far as it has said or shown that. It does not change while the engine runs.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use weft_policy::{Gauges, Places};

/// The size of an engine's KV memory, its number of places, and its context length.
#[derive(Debug)]
pub struct Limits {
    /// 0: it does not say so; [`Limits::UNREAD`]: it was not asked yet.
    memory_tokens: AtomicU64,
    /// 0: unknown.
    places: AtomicU32,
    /// 0: unknown.
    context_tokens: AtomicU64,
    /// What its gauges have shown; `None`: it has none that are of use.
    shown: Mutex<Option<Places>>,
    is_wanted: AtomicBool,
}

impl Limits {
    const UNREAD: u64 = u64::MAX;

    /// Tokens that fit into the engine's KV memory; 0 if that is unknown.
    pub fn memory_tokens(&self) -> u64 {
        Some(self.memory_tokens.load(Ordering::Relaxed)).filter(|tokens| *tokens != Self::UNREAD).unwrap_or(0)
    }

    /// Requests that it runs at most at the same time; `None` if that is unknown.
    pub fn places(&self) -> Option<u32> {
        Some(self.places.load(Ordering::Relaxed)).filter(|places| *places > 0)
    }

    /// Most tokens of a prompt and its response together; `None` if that is unknown.
    pub fn context_tokens(&self) -> Option<u64> {
        Some(self.context_tokens.load(Ordering::Relaxed)).filter(|tokens| *tokens > 0)
    }

    /// Records the context length that the engine lists with its models.
    pub(crate) fn set_context(&self, tokens: Option<u64>) {
        self.context_tokens.store(tokens.unwrap_or(0), Ordering::Relaxed);
    }

    /// Records that it was sent a request beside so many others. Its limits matter once it is busy, even if it is never asked
    /// for its models. And only its gauges can show whether an answer that is not `streamed` has a place.
    pub fn sent(&self, streamed: bool, beside: u32) {
        let is_wanted = if self.is_unread() { beside > 1 } else { !streamed && beside >= Places::LEAST };
        // Written only once, since every request reads the limits.
        if is_wanted && !self.is_wanted.load(Ordering::Relaxed) {
            self.is_wanted.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a request since the last call has wanted to know more, and the engine may tell it.
    pub(crate) fn take_wanted(&self) -> bool {
        self.is_wanted.swap(false, Ordering::Relaxed) && (self.is_unread() || self.shown.lock().is_some())
    }

    /// Whether the engine has yet to say how large its KV memory is.
    pub(crate) fn is_unread(&self) -> bool {
        self.memory_tokens.load(Ordering::Relaxed) == Self::UNREAD
    }

    /// Records how many tokens fit into the engine's KV memory; 0: it does not say so.
    pub(crate) fn set_memory(&self, tokens: u64) {
        self.memory_tokens.store(tokens, Ordering::Relaxed);
    }

    /// Records the number of places that the engine says it has.
    pub(crate) fn set_places(&self, places: u32) {
        *self.shown.lock() = None;
        self.places.store(places, Ordering::Relaxed);
    }

    /// Learns from its gauges; `None`: it has none.
    pub(crate) fn read(&self, gauges: Option<Gauges>) {
        let mut shown = self.shown.lock();
        if let (Some(places), Some(gauges)) = (shown.as_mut(), gauges) {
            places.read(gauges);
            self.places.store(places.get().unwrap_or(0), Ordering::Relaxed);
        } else {
            *shown = None;
        }
    }

    /// The engine may have been restarted with other limits.
    pub(super) fn forget(&self) {
        *self.shown.lock() = Some(Places::default());
        self.places.store(0, Ordering::Relaxed);
        self.set_memory(Self::UNREAD);
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            memory_tokens: Self::UNREAD.into(),
            places: 0.into(),
            context_tokens: 0.into(),
            shown: Mutex::new(Some(Places::default())),
            is_wanted: false.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_is_read_only_while_that_can_show_something() {
        let limits = Limits::default();
        let is_read_after = |streamed, beside| {
            limits.sent(streamed, beside);
            limits.take_wanted()
        };
        assert_eq!([1, 2].map(|beside| is_read_after(true, beside)), [false, true]);
        limits.set_memory(0);
        assert!(!is_read_after(true, 8), "streams show the rest");
        let are_read_after = |beside| is_read_after(false, beside);
        assert_eq!([7, 8, 0].map(are_read_after), [false, true, false]);
        limits.read(None);
        assert!(!are_read_after(8), "it has none");
        limits.forget();
        assert!(are_read_after(8), "it may be another program now");
        limits.set_memory(5_000);
        limits.set_places(32);
        limits.read(None);
        assert_eq!((are_read_after(8), limits.places()), (false, Some(32)));
    }
}
