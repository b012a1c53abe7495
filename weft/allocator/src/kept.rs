//! The freed blocks that one thread keeps.

use std::alloc::GlobalAlloc;
use std::cell::Cell;
use std::ptr::NonNull;

use mimalloc::MiMalloc;

use crate::class::Class;

/// A block that is kept; it begins with the link to the next one.
type Link = Option<NonNull<u8>>;

/// A stack of blocks for each class.
pub(crate) struct Kept {
    tops: [Cell<Link>; Class::COUNT],
    bytes: Cell<usize>,
}

impl Kept {
    /// Beyond this, all blocks are given back. More would not be in a processor's cache anyway.
    const BYTES_MAX: usize = 4 << 20;

    pub(crate) const fn new() -> Self {
        Self { tops: [const { Cell::new(None) }; Class::COUNT], bytes: Cell::new(0) }
    }

    /// The block of this class that was put last.
    pub(crate) fn take(&self, class: Class) -> Link {
        let top = &self.tops[class.index()];
        let block = top.get()?;
        // SAFETY: `put` has written a link there, and nobody else has the block.
        top.set(unsafe { block.cast().read() });
        self.bytes.set(self.bytes.get() - class.layout().size());
        Some(block)
    }

    /// # Safety
    /// mimalloc has allocated the block with the layout of this class, and nobody else uses it any more.
    pub(crate) unsafe fn put(&self, class: Class, block: NonNull<u8>) {
        let bytes = class.layout().size();
        if self.bytes.get() + bytes > Self::BYTES_MAX {
            self.give_back();
        }
        let top = &self.tops[class.index()];
        // SAFETY: the block is ours, and every class is large and aligned enough for a link.
        unsafe { block.cast().write(top.replace(Some(block))) };
        self.bytes.set(self.bytes.get() + bytes);
    }

    #[cold]
    fn give_back(&self) {
        for class in Class::all() {
            while let Some(block) = self.take(class) {
                // SAFETY: see `put`.
                unsafe { MiMalloc.dealloc(block.as_ptr(), class.layout()) };
            }
        }
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.give_back();
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    #[test]
    fn a_thread_that_only_frees_keeps_no_more_than_its_limit() {
        let kept = Kept::new();
        let class = Class::all().last().unwrap();
        for _ in 0..100 {
            // SAFETY: the layout is not empty, and the block is new.
            unsafe { kept.put(class, NonNull::new(MiMalloc.alloc(class.layout())).unwrap()) };
        }
        let bytes = from_fn(|| kept.take(class)).count() * class.layout().size();
        assert!((1..=Kept::BYTES_MAX).contains(&bytes), "{bytes}");
    }
}
