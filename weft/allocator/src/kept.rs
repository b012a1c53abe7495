//! The freed blocks that one thread keeps.

use std::cell::Cell;
use std::ptr::NonNull;

use libmimalloc_sys::mi_free;

use crate::class::Class;

/// A stack of blocks for each class.
pub(crate) struct Kept {
    stacks: [Cell<Stack>; Class::COUNT],
    /// Blocks that were offered since the stacks were emptied.
    offers: Cell<u32>,
}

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
    /// After so many offers, the stacks are emptied. Else they would fill for hours with blocks that the thread never asks
    /// for: those that other threads allocate, and those that have grown to their size.
    const OFFERS_MAX: u32 = 1 << 15;

    pub(crate) const fn new() -> Self {
        Self { stacks: [const { Cell::new(Stack { top: None, len: 0 }) }; Class::COUNT], offers: Cell::new(0) }
    }

    /// The block of this class that was put last.
    pub(crate) fn take(&self, class: Class) -> Option<NonNull<u8>> {
        let stack = &self.stacks[class.index()];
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
        if self.offers.replace(self.offers.get() + 1) == Self::OFFERS_MAX {
            self.empty();
        }
        let stack = &self.stacks[class.index()];
        let Stack { top, len } = stack.get();
        let has_room = len < Self::BLOCKS_MAX && (len + 1) * class.size() <= Self::BYTES_MAX;
        if has_room {
            // SAFETY: the block is ours, and every class is large and aligned enough for an address.
            unsafe { block.cast().write(top) };
            stack.set(Stack { top: Some(block), len: len + 1 });
        }
        has_room
    }

    #[cold]
    fn empty(&self) {
        self.offers.set(0);
        for class in Class::all() {
            while let Some(block) = self.take(class) {
                // SAFETY: see `put`.
                unsafe { mi_free(block.as_ptr().cast()) };
            }
        }
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.empty();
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

    #[test]
    fn a_block_that_the_thread_does_not_ask_for_is_given_back() {
        let kept = Kept::new();
        let [common, rare] = [0, 40].map(|at| Class::all().nth(at).unwrap());
        // SAFETY: each block is new or was just taken, and has the size of its class.
        let use_once = |class: Class| unsafe {
            let block = kept.take(class).or_else(|| NonNull::new(mi_malloc(class.size()).cast()));
            assert!(kept.put(class, block.unwrap()));
        };
        use_once(rare);
        for _ in 0..Kept::OFFERS_MAX {
            use_once(common);
        }
        assert_eq!(kept.take(rare), None);
    }
}
