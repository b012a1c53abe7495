//! The allocator of the program `weft`: mimalloc, but a thread first takes the blocks that it has freed last.
//!
//! Those are still in its processor's cache. mimalloc hands a freed block out again only after all others of its page
//! (docs/adr/0015).
//!
//! # Invariants
//! - every block comes from mimalloc, with the size of its class if it has one, so any thread may keep it or give it back;
//! - a thread keeps less than 20 MiB, and nothing once it has ended.
//!
//! # Absent on purpose
//! - locks and atomics: threads share nothing here.

#![expect(unsafe_code, reason = "an allocator")]

mod class;
mod kept;
mod purge;

use std::alloc::{GlobalAlloc, Layout};
use std::ptr::NonNull;

use libmimalloc_sys::{
    mi_free, mi_malloc, mi_malloc_aligned, mi_realloc, mi_realloc_aligned, mi_zalloc, mi_zalloc_aligned,
};

use crate::class::Class;
use crate::kept::Kept;
pub use crate::purge::purge_periodically;

/// For `#[global_allocator]`.
#[derive(Clone, Copy, Debug)]
pub struct Allocator;

thread_local! {
    /// Rust registers its destructor without the global allocator.
    static KEPT: Kept = const { Kept::new() };
}

/// The size to ask `mi_malloc` for; `None`: its blocks are not aligned enough. mimalloc's functions for aligned blocks would
/// add to the size, which takes the next class, and a quarter more memory.
fn plain_size(layout: Layout) -> Option<usize> {
    (layout.align() <= Class::ALIGN).then(|| Class::of(layout).map_or(layout.size(), Class::size))
}

// SAFETY: blocks are mimalloc's, and at least as large and as aligned as was asked for. One that is kept is not in use, and
// is handed out once. Nothing here panics or allocates.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let kept = Class::of(layout).and_then(|class| KEPT.try_with(|kept| kept.take(class)).ok().flatten());
        // SAFETY: these take any size, and any power of two as alignment.
        let new = || unsafe {
            plain_size(layout).map_or_else(|| mi_malloc_aligned(layout.size(), layout.align()), |size| mi_malloc(size))
        };
        kept.map_or_else(|| new().cast(), NonNull::as_ptr)
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        let block = unsafe {
            plain_size(layout).map_or_else(|| mi_zalloc_aligned(layout.size(), layout.align()), |size| mi_zalloc(size))
        };
        block.cast()
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller gives up a block that was allocated here with this layout, and so with the size of its class.
        let keep = |(class, block)| KEPT.try_with(|kept| unsafe { kept.put(class, block) }) == Ok(true);
        if !Class::of(layout).zip(NonNull::new(block)).is_some_and(keep) {
            // SAFETY: the same, and it was not kept.
            unsafe { mi_free(block.cast()) }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the block is mimalloc's, and the caller's new size is valid for this alignment.
        unsafe {
            match plain_size(Layout::from_size_align_unchecked(size, layout.align())) {
                Some(size) => mi_realloc(block.cast(), size).cast(),
                None => mi_realloc_aligned(block.cast(), size, layout.align()).cast(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    #[test]
    fn the_block_that_was_freed_last_is_used_next() {
        for bytes in [1, 100, 4_000, 60_000] {
            let [first, second] = [(); 2].map(|()| Vec::<u8>::with_capacity(bytes));
            let places = [second.as_ptr(), first.as_ptr()];
            drop((first, second));
            let again = [(); 2].map(|()| Vec::<u8>::with_capacity(bytes));
            assert_eq!(again.each_ref().map(Vec::as_ptr), places, "{bytes}");
        }
    }

    #[test]
    fn blocks_are_aligned_as_asked_for() {
        for (size, align) in (0..20).flat_map(|bits| [1, 16, 32, 4096].map(|align| (3 << bits, align))) {
            let [layout, grown] = [size, 2 * size].map(|size| Layout::from_size_align(size, align).unwrap());
            // SAFETY: no size is zero, and each block is freed once, with its layout.
            unsafe {
                for block in [Allocator.alloc(layout), Allocator.alloc_zeroed(layout)] {
                    assert!(block.addr().is_multiple_of(align.max(Class::ALIGN)), "{layout:?}");
                    let block = Allocator.realloc(block, layout, grown.size());
                    assert!(block.addr().is_multiple_of(align.max(Class::ALIGN)), "{grown:?}");
                    Allocator.dealloc(block, grown);
                }
            }
        }
    }

    /// Blocks grow and shrink across classes, and half of them are freed by another thread, which allocates, too.
    #[test]
    fn no_block_is_handed_out_twice_or_too_small() {
        let is_whole = |(mark, block): &(u8, Vec<u8>)| *block == vec![*mark; block.len()];
        let (sender, receiver) = mpsc::sync_channel(8);
        let other = thread::spawn(move || receiver.iter().all(|block| is_whole(&block)));
        let mut dice = StdRng::seed_from_u64(1);
        let mut blocks = vec![(0, Vec::new()); 200];
        for _ in 0..20_000 {
            let slot = &mut blocks[dice.random_range(0..200)];
            assert!(is_whole(slot));
            let bytes = 2_f64.powf(dice.random_range(0.0..18.0)) as usize;
            let mark = dice.random();
            match dice.random_range(0..3) {
                0 => *slot = (mark, vec![mark; bytes]),
                1 => sender.send(std::mem::replace(slot, (mark, vec![mark; bytes]))).unwrap(),
                _ => {
                    slot.1.resize(bytes, slot.0);
                    slot.1.shrink_to_fit();
                }
            }
        }
        drop(sender);
        assert!(other.join().unwrap());
    }

    #[test]
    fn a_thread_may_allocate_while_it_ends() {
        struct Late;
        impl Drop for Late {
            fn drop(&mut self) {
                assert_eq!(std::hint::black_box(vec![7_u8; 100])[99], 7);
            }
        }
        thread_local!(static LATE: Late = const { Late });
        thread::spawn(|| LATE.with(|_| drop(vec![1_u8; 100]))).join().unwrap();
    }
}
