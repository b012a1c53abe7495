//! The freed blocks that one thread keeps.

use std::cell::Cell;
use std::ptr::NonNull;

use libmimalloc_sys::mi_free;

use crate::class::Class;

/// A stack of blocks for each class.
pub(crate) struct Kept([Cell<Stack>; Class::COUNT]);

#[derive(Clone, Copy)]
struct Stack {
    /// Each block begins with the address of the next one.
    top: Option<NonNull<u8>>,
    len: usize,
}

impl Kept {
    /// Most blocks of a class, and their most bytes. More would not be in a processor's cache anyway.
    const BLOCKS_MAX: usize = 64;
    const BYTES_MAX: usize = 1 << 20;

    pub(crate) const fn new() -> Self {
        Self([const { Cell::new(Stack { top: None, len: 0 }) }; Class::COUNT])
    }

    /// The block of this class that was put last.
    pub(crate) fn take(&self, class: Class) -> Option<NonNull<u8>> {
        let stack = &self.0[class.index()];
        let Stack { top, len } = stack.get();
        // SAFETY: `put` has written the next address there, and nobody else has the block.
        stack.set(Stack { top: unsafe { top?.cast().read() }, len: len - 1 });
        top
    }

    /// Keeps a block if there is room. Returns whether there was.
    ///
    /// # Safety
    /// `mi_malloc` has allocated the block with the size of this class, and nobody else uses it any more.
    pub(crate) unsafe fn put(&self, class: Class, block: NonNull<u8>) -> bool {
        let stack = &self.0[class.index()];
        let Stack { top, len } = stack.get();
        let has_room = len < Self::BLOCKS_MAX && (len + 1) * class.size() <= Self::BYTES_MAX;
        if has_room {
            // SAFETY: the block is ours, and every class is large and aligned enough for an address.
            unsafe { block.cast().write(top) };
            stack.set(Stack { top: Some(block), len: len + 1 });
        }
        has_room
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        for class in Class::all() {
            while let Some(block) = self.take(class) {
                // SAFETY: see `put`.
                unsafe { mi_free(block.as_ptr().cast()) };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use libmimalloc_sys::mi_malloc;

    use super::*;

    #[test]
    fn a_thread_that_only_frees_keeps_less_than_20_mib() {
        let kept = Kept::new();
        // SAFETY: each block is new, and has the size of its class.
        let put = |class: Class| unsafe { kept.put(class, NonNull::new(mi_malloc(class.size()).cast()).unwrap()) };
        let bytes = |class: Class| (0..1000).take_while(|_| put(class)).count() * class.size();
        let bytes: usize = Class::all().map(bytes).sum();
        assert!((1..20 << 20).contains(&bytes), "{bytes}");
    }
}
