//! Classes of blocks: those of one class stand in for each other.

use std::alloc::Layout;

/// Sizes are multiples of 16 bytes up to 128, and then four for each doubling. mimalloc rounds up as far, so they waste
/// nothing more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Class(usize);

impl Class {
    /// The largest has 128 KiB: twice the buffer of an HTTP connection.
    pub(crate) const COUNT: usize = 48;
    /// Alignment of all blocks, in bytes: what `mi_malloc` gives those of this size or more (`MI_MAX_ALIGN_SIZE`).
    pub(crate) const ALIGN: usize = 16;

    /// The smallest class for this layout; `None`: it is too large, or needs more alignment.
    pub(crate) fn of(layout: Layout) -> Option<Self> {
        let last = layout.size().saturating_sub(1);
        let doublings = (last | 64).ilog2() as usize - 6;
        let index = 4 * doublings + (last >> (4 + doublings));
        (index < Self::COUNT && layout.align() <= Self::ALIGN).then_some(Self(index))
    }

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT).map(Self)
    }

    /// Less than [`Class::COUNT`].
    pub(crate) fn index(self) -> usize {
        self.0
    }

    /// Size of its blocks, in bytes.
    pub(crate) fn size(self) -> usize {
        let doublings = (self.0 / 4).saturating_sub(1);
        (self.0 - 4 * doublings + 1) << (4 + doublings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_size_has_the_smallest_class_that_holds_it() {
        let of = |size, align| Class::of(Layout::from_size_align(size, align).unwrap());
        for size in 1..=128 << 10 {
            assert_eq!(of(size, 8), Class::all().find(|class| class.size() >= size), "{size}");
        }
        assert_eq!([of((128 << 10) + 1, 1), of(isize::MAX as usize, 1), of(64, 32)], [None; 3]);
    }
}
