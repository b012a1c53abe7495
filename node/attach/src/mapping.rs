//! Mapped memory: a [`Mapping`] is a shared mapping of a memfd, unmapped when dropped.
//!
//! Only `region.rs`, which has a borrow word per slot, and `journal.rs`, which has a mapping of its own, borrow slices
//! of it; `given_out.rs` borrows atomics, of bytes that neither of the others borrows. The four files together make the
//! crate's API safe.

use std::ffi::c_void;
use std::io;
use std::os::fd::BorrowedFd;
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::AtomicU32;

use nix::libc;
use rustix::io::Errno;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap, mmap_anonymous, munmap};

use crate::geometry::REGION_ALIGN;
use crate::memory::Span;

/// Size of a huge page on x86-64 and aarch64.
const HUGE_PAGE: usize = REGION_ALIGN as usize;

/// Size of the smallest page on x86-64 and aarch64.
const PAGE: usize = 4096;

/// Size of the largest one that is no huge page. Grace hosts often have it.
const PAGE_MAX: usize = 1 << 16;

/// A shared mapping of a memfd.
#[derive(Debug)]
pub(crate) struct Mapping {
    base: NonNull<u8>,
    len: usize,
    writable: bool,
}

// SAFETY: a mapping is plain memory owned by this value. All access to it goes through `slice` and `slice_mut`, whose
// callers hold the borrow word of the slot.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Maps `len` bytes of `memfd`, from the first on.
    pub(crate) fn new(memfd: BorrowedFd<'_>, len: usize, writable: bool) -> Result<Self, Errno> {
        Self::at(memfd, 0, len, writable)
    }

    /// As [`Mapping::new`], from byte `offset` on.
    pub(crate) fn at(memfd: BorrowedFd<'_>, offset: u64, len: usize, writable: bool) -> Result<Self, Errno> {
        let access = if writable { ProtFlags::READ | ProtFlags::WRITE } else { ProtFlags::READ };
        // SAFETY: the address is only a hint, which the kernel follows if the range is free: no existing memory is
        // touched.
        let base = unsafe { mmap(aligned_place(len), len, access, MapFlags::SHARED, memfd, offset) }?;
        let base = NonNull::new(base.cast()).ok_or(Errno::NOMEM)?;
        Ok(Self { base, len, writable })
    }

    /// Its addresses.
    pub(crate) fn span(&self) -> Span {
        Span { base: self.base.as_ptr().expose_provenance(), bytes: self.len }
    }

    /// Asks for transparent huge pages. If the kernel has none, it returns an error, and the mapping is unchanged.
    pub(crate) fn advise_huge(&self) -> Result<(), Errno> {
        self.advise(0, self.len, Advice::LinuxHugepage)
    }

    /// Faults the pages of a range in, writable, without changing what they hold. `offset` is a multiple of
    /// [`HUGE_PAGE`].
    pub(crate) fn populate(&self, offset: usize, len: usize) -> Result<(), Errno> {
        self.collapse(offset, len);
        match self.advise(offset, len, Advice::LinuxPopulateWrite) {
            // Kernels before 5.14 do not know the advice: pages then come with first use.
            Err(Errno::INVAL) => Ok(()),
            populated => populated,
        }
    }

    /// Moves a range to huge pages, if the kernel supports it and has some, whatever its setting for shared memory.
    /// Huge pages are faulted in faster, and a disk reads into them several times as fast (docs/adr/0025).
    fn collapse(&self, offset: usize, len: usize) {
        // In each range that becomes a huge page, at least one page must be present.
        let mut starts = (offset..offset + len).step_by(HUGE_PAGE);
        if starts.any(|start| self.advise(start, 1, Advice::LinuxPopulateWrite).is_err()) {
            return;
        }
        let range = self.range(offset, len);
        // SAFETY: the range lies inside this mapping, and its pages hold afterwards what they held before.
        if unsafe { libc::madvise(range.as_ptr().cast(), len, libc::MADV_COLLAPSE) } != 0 {
            tracing::debug!(error = %io::Error::last_os_error(), "cannot use huge pages for shared memory");
        }
    }

    fn advise(&self, offset: usize, len: usize, advice: Advice) -> Result<(), Errno> {
        let range = self.range(offset, len);
        // SAFETY: the range lies inside this mapping, and neither advice changes the content of its pages.
        unsafe { madvise(range.as_ptr().cast::<c_void>(), len, advice) }
    }

    /// Whether all pages of a range are in memory, and those before it up to a multiple of [`PAGE_MAX`]: the kernel
    /// refuses an address within a page. Reserved huge pages count only if this process has touched them.
    pub(crate) fn is_resident(&self, offset: usize, len: usize) -> bool {
        let (offset, len) = (offset - offset % PAGE_MAX, len + offset % PAGE_MAX);
        let range = self.range(offset, len);
        // Where pages are larger than the smallest, the kernel leaves the end as it is.
        let mut pages = vec![1_u8; len.div_ceil(PAGE)];
        // SAFETY: the range lies inside this mapping, and the vector has a byte for each page of it.
        let asked = unsafe { libc::mincore(range.as_ptr().cast(), len, pages.as_mut_ptr()) };
        asked == 0 && pages.iter().all(|page| page & 1 == 1)
    }

    /// Borrows a range.
    ///
    /// # Safety
    /// While the slice lives nobody in this process holds a `slice_mut` that overlaps it, and no other process writes
    /// to it: its slot is pinned (or reserved by us).
    pub(crate) unsafe fn slice(&self, offset: usize, len: usize) -> &[u8] {
        let range = self.range(offset, len);
        // SAFETY: the range is mapped and readable, memfd pages start out as zeroes, and the caller keeps writers away.
        unsafe { std::slice::from_raw_parts(range.as_ptr(), len) }
    }

    /// Borrows a range for writing.
    ///
    /// # Safety
    /// While the slice lives nobody in this process holds another slice that overlaps it, through this mapping or any
    /// other of the same memfd, and no other process touches it: its slot is reserved by us.
    #[expect(clippy::mut_from_ref, reason = "exclusive use is the caller's promise, kept by the slot's borrow word")]
    pub(crate) unsafe fn slice_mut(&self, offset: usize, len: usize) -> &mut [u8] {
        assert!(self.writable, "a read-only mapping is never written");
        let range = self.range(offset, len);
        // SAFETY: the range is mapped and writable, and the caller keeps everybody else away.
        unsafe { std::slice::from_raw_parts_mut(range.as_ptr(), len) }
    }

    /// Borrows `count` words from byte `offset` on as atomics.
    ///
    /// # Safety
    /// Nobody ever has a slice of these bytes, through this mapping or any other of the same memfd.
    pub(crate) unsafe fn words(&self, offset: usize, count: usize) -> &[AtomicU32] {
        assert!(self.writable, "a read-only mapping is never written");
        let words = self.range(offset, count * size_of::<AtomicU32>()).cast::<AtomicU32>();
        assert!(words.is_aligned(), "words lie at multiples of their size");
        // SAFETY: the range is mapped, writable and aligned, memfd pages start out as zeroes, and the caller ensures
        // that they are only ever used as atomics.
        unsafe { std::slice::from_raw_parts(words.as_ptr(), count) }
    }

    /// # Panics
    /// When the range does not lie inside the mapping.
    fn range(&self, offset: usize, len: usize) -> NonNull<u8> {
        assert!(offset.checked_add(len).is_some_and(|end| end <= self.len), "range inside the mapping");
        // SAFETY: the assertion above keeps the result inside the mapped range.
        unsafe { self.base.add(offset) }
    }
}

/// Whether the kernel can fault pages in and return an error if there are none, as Linux can since 5.14
/// (`MADV_POPULATE_WRITE`). Before, a process learns of a missing page by a SIGBUS.
#[must_use]
pub fn can_populate() -> bool {
    const BYTES: usize = 4096;
    // SAFETY: a null hint lets the kernel choose a free range, so no existing memory is touched.
    let found = unsafe { mmap_anonymous(null_mut(), BYTES, ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE) };
    let Ok(probe) = found else { return false };
    // SAFETY: the range was mapped just now, and no other code has its address.
    let (populated, unmapped) = unsafe { (madvise(probe, BYTES, Advice::LinuxPopulateWrite), munmap(probe, BYTES)) };
    debug_assert_eq!(unmapped, Ok(()), "a whole mapping can always be unmapped");
    populated.is_ok()
}

/// Finds a free range of `len` bytes that begins at a multiple of the huge page size, without which huge pages cannot
/// be mapped as a whole. Another thread may take the range first: then the mapping is elsewhere, on ordinary pages.
fn aligned_place(len: usize) -> *mut c_void {
    let room = len.saturating_add(HUGE_PAGE);
    // SAFETY: a null hint lets the kernel choose a free range, so no existing memory is touched.
    let found = unsafe { mmap_anonymous(null_mut(), room, ProtFlags::empty(), MapFlags::PRIVATE) };
    let Ok(free) = found else { return null_mut() };
    // SAFETY: the range was mapped just now, and no other code has its address.
    let unmapped = unsafe { munmap(free, room) };
    debug_assert_eq!(unmapped, Ok(()), "a whole mapping can always be unmapped");
    free.map_addr(|address| address.next_multiple_of(HUGE_PAGE))
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and slices borrow from it, so that none is left.
        let unmapped = unsafe { munmap(self.base.as_ptr().cast(), self.len) };
        debug_assert_eq!(unmapped, Ok(()), "a whole mapping can always be unmapped");
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use rustix::fs::{MemfdFlags, ftruncate, memfd_create};

    use super::*;

    #[test]
    fn a_range_that_begins_within_a_page_is_resident_once_it_is_populated() {
        let memfd = memfd_create("weft-test", MemfdFlags::CLOEXEC).unwrap();
        ftruncate(&memfd, 2 * REGION_ALIGN).unwrap();
        let mapping = Mapping::new(memfd.as_fd(), 2 * HUGE_PAGE, true).unwrap();
        // SAFETY: nobody else has this memory.
        unsafe { mapping.slice_mut(0, HUGE_PAGE) }.fill(1);
        let is_resident = |offset| mapping.is_resident(offset + 100, PAGE_MAX);
        assert_eq!([0, PAGE_MAX, HUGE_PAGE - PAGE_MAX].map(is_resident), [true, true, false]);
    }
}
