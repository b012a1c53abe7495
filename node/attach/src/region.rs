//! A shared region: a memfd cut into slots, mapped by the daemon that created it and by every engine it was handed to.
//!
//! The daemon creates it sealed against shrinking and growing, so that no process can make another fault on a page that
//! went away. It hands out two descriptors: a writable one for stores, and a read-only one (reopened through
//! `/proc/self/fd`) through which engines map what they load. A stray write through a loaded block is then a
//! segmentation fault in the process that did it, and not another engine's wrong answer.
//!
//! [`Region::populate`] faults the pages in, a number of slots at a time, on a thread that may block. A slot is only
//! used after that.
//!
//! A region does not know which slots are reserved or pinned. Its borrow words only say whether this process reads or
//! writes a slot right now, since a reference to bytes that somebody else writes would be undefined behaviour.

use std::any::Any;
use std::ops::{Deref, DerefMut, Range};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use rustix::fs::{
    FallocateFlags, MemfdFlags, Mode, OFlags, SealFlags, fallocate, fcntl_add_seals, fcntl_get_seals, fstat, ftruncate,
    memfd_create, open,
};
use rustix::io::Errno;
use weft_types::Checksum;

use crate::geometry::REGION_ALIGN;
use crate::given_out::GivenOut;
use crate::journal::{Header, SlotJournal};
use crate::lives::Claim;
use crate::mapping::{Mapping, can_populate};
use crate::memory::Memory;
use crate::{AttachmentId, Geometry, GeometryError, SlotIndex, lives};

/// Borrow word of a slot that is being written; any smaller number counts readers.
const WRITER: u32 = u32::MAX;

/// Seals that every region carries.
const SEALS: SealFlags = SealFlags::SHRINK.union(SealFlags::GROW).union(SealFlags::SEAL);

/// Why a region could not be made or mapped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RegionError {
    /// A system call failed.
    #[error("cannot {operation} a region of {bytes} bytes: {source}; check memory limits (cgroup, RLIMIT_AS)")]
    System {
        /// What was attempted.
        operation: &'static str,
        /// Size of the region in bytes.
        bytes: u64,
        /// Error of the system call.
        #[source]
        source: Errno,
    },
    /// The descriptor handed over is not what the geometry says.
    #[error("the received file descriptor is not a region of {expected} bytes: it has {got} bytes, sealed: {sealed}")]
    NotARegion {
        /// Number of bytes that the geometry requires.
        expected: u64,
        /// Size of the file behind the descriptor.
        got: u64,
        /// Whether it is sealed against shrinking.
        sealed: bool,
    },
    /// Memory that an engine kept from an earlier daemon cannot be taken over.
    #[error("cannot take over the memory that an engine kept: {0}")]
    NotAdopted(&'static str),
    /// The geometry is invalid.
    #[error(transparent)]
    Geometry(#[from] GeometryError),
}

/// Why a slot cannot be borrowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BorrowError {
    /// The region has no such slot.
    #[error("{slot:?} of a region of {slots} slots")]
    OutOfRange {
        /// The requested slot.
        slot: SlotIndex,
        /// Number of slots in the region.
        slots: u32,
    },
    /// This process is reading or writing the slot.
    #[error("{slot:?} is in use by this process")]
    InUse {
        /// The slot.
        slot: SlotIndex,
    },
}

/// A mapped region. It stays mapped while any slot of it is borrowed.
#[derive(Debug)]
pub struct Region {
    geometry: Geometry,
    /// The bytes of each block that this process reads and writes.
    window: Range<u64>,
    /// Only set in the daemon that owns the region.
    owned: Option<Owned>,
    huge: bool,
    memory: Arc<Memory>,
    /// See [`Region::companion`].
    companion: OnceLock<Box<dyn Any + Send + Sync>>,
    /// One borrow word per slot: the number of readers in this process, or [`WRITER`].
    borrows: Box<[AtomicU32]>,
    /// One more than the highest slot that this process has borrowed.
    reached: AtomicU32,
}

#[derive(Debug)]
struct Owned {
    /// The memory. Descriptors for engines are reopened from it.
    memfd: OwnedFd,
    /// Number of daemons that owned the region before this one.
    life: u32,
    given_out: GivenOut,
    /// Keeps other daemons out.
    _claim: Claim,
}

/// Read access to a pinned slot. It keeps the region mapped, but not the slot pinned, which is up to the caller.
#[derive(Debug)]
pub struct SlotReader {
    region: Arc<Region>,
    slot: SlotIndex,
}

/// Write access to a reserved slot.
#[derive(Debug)]
pub struct SlotWriter {
    region: Arc<Region>,
    slot: SlotIndex,
}

impl Region {
    /// Creates and maps a region: on reserved huge pages if there are enough of them, otherwise on ordinary shared
    /// memory with transparent huge pages where the kernel supports them. The pages are not faulted in yet: see
    /// [`Region::populate`].
    ///
    /// # Errors
    /// The memory cannot be created or mapped, for lack of memory or of permission.
    pub fn create(name: &str, geometry: Geometry) -> Result<Arc<Self>, RegionError> {
        let geometry = geometry.validate()?;
        // Huge pages are reserved when they are mapped, even if a control group does not allow their use. Unless the
        // kernel can tell, the first write would end the process.
        let huge = if can_populate() { Self::create_on(name, geometry, true).ok() } else { None };
        huge.map_or_else(|| Self::create_on(name, geometry, false), Ok).map(Arc::new)
    }

    fn create_on(name: &str, geometry: Geometry, huge: bool) -> Result<Self, RegionError> {
        let bytes = geometry.region_bytes();
        let failed = |operation| move |source| RegionError::System { operation, bytes, source };
        let pages = if huge { MemfdFlags::HUGETLB | MemfdFlags::HUGE_2MB } else { MemfdFlags::empty() };
        let memfd = create_memfd(name, pages).map_err(failed("create"))?;
        ftruncate(&memfd, bytes + geometry.journal_bytes()).map_err(failed("size"))?;
        fcntl_add_seals(&memfd, SEALS).map_err(failed("seal"))?;
        // Huge pages are reserved when they are first mapped, and stay reserved. This includes the journal's: without
        // them, the region is not created on huge pages.
        let journal = open_journal(&memfd, geometry)?;
        if huge {
            // A control group may allow no huge pages, as in a pod that did not request any. They are reserved all the
            // same, and a process that writes to one is killed. Populating the journal returns an error instead.
            journal.populate().map_err(failed("populate"))?;
        }
        Self::own(geometry, memfd, 0, huge)
    }

    /// Sizes of the region that an engine kept when an earlier daemon ended, if its blocks have this size.
    ///
    /// # Errors
    /// No region for such blocks has the size of this memory.
    pub fn geometry_of(kept: &OwnedFd, block_bytes: u64) -> Result<Geometry, RegionError> {
        let bytes = fstat(kept).map_or(0, |stat| u64::try_from(stat.st_size).unwrap_or(0));
        Geometry::of_file(block_bytes, bytes).ok_or(RegionError::NotAdopted("it was made for blocks of another size"))
    }

    /// Takes over the memory of an earlier daemon, which an engine kept when that daemon ended, and the journal of its
    /// content. `contract` must be the one that was passed to [`Region::journal`]. Slots in [`Region::given_out`] must
    /// not be written before [`Region::await_earlier_lives`] has returned.
    ///
    /// # Errors
    /// The memory is not a region of this geometry and contract, or another daemon owns it.
    pub fn adopt(
        kept: &OwnedFd,
        geometry: Geometry,
        contract: Checksum,
    ) -> Result<(Arc<Self>, SlotJournal), RegionError> {
        let geometry = geometry.validate()?;
        is_region(kept, geometry, geometry.region_bytes() + geometry.journal_bytes())?;
        let unlike = || RegionError::NotAdopted("it was created for another contract or size, or by another release");
        let before = open_journal(kept, geometry)?.header(geometry).filter(|header| header.contract == contract);
        let life = before.ok_or_else(unlike)?.life.checked_add(1).ok_or_else(unlike)?;
        let huge =
            fstat(kept).is_ok_and(|stat| u64::try_from(stat.st_blksize).is_ok_and(|bytes| bytes == REGION_ALIGN));
        let region = Arc::new(Self::own(geometry, reopen(kept.as_fd(), geometry, OFlags::RDWR)?, life, huge)?);
        let journal = region.journal(contract)?;
        Ok((region, journal))
    }

    fn own(geometry: Geometry, memfd: OwnedFd, life: u32, huge: bool) -> Result<Self, RegionError> {
        let bytes = geometry.region_bytes();
        let failed = |operation| move |source| RegionError::System { operation, bytes, source };
        let claim = Claim::new(reopen(memfd.as_fd(), geometry, OFlags::RDWR)?)
            .map_err(|_| RegionError::NotAdopted("another daemon uses it"))?;
        lives::begin(&memfd, life).map_err(not_locked(bytes))?;
        let write = Mapping::new(memfd.as_fd(), to_len(bytes)?, true).map_err(failed("map"))?;
        if !huge && let Err(error) = write.advise_huge() {
            tracing::debug!(%error, "transparent huge pages are not available for shared memory");
        }
        let window = 0..geometry.block_bytes;
        let given_out = GivenOut::new(map_journal(&memfd, geometry)?, geometry.slots);
        let owned = Some(Owned { memfd, life, given_out, _claim: claim });
        let memory = Arc::new(Memory { write, read: None });
        let companion = OnceLock::new();
        let borrows = words(geometry);
        Ok(Self { geometry, window, owned, huge, memory, companion, borrows, reached: AtomicU32::new(0) })
    }

    /// Begins the journal of what the slots hold. Only for the daemon that owns the region, and only once. `contract`
    /// identifies the contract of the blocks.
    ///
    /// # Errors
    /// This process only opened the region, or the journal cannot be mapped.
    pub fn journal(&self, contract: Checksum) -> Result<SlotJournal, RegionError> {
        let owned = self.owned.as_ref().ok_or(RegionError::NotAdopted("this process is not a daemon"))?;
        let mut journal = open_journal(&owned.memfd, self.geometry)?;
        journal.begin(Header { contract, geometry: self.geometry, life: owned.life });
        Ok(journal)
    }

    /// Records that an engine gets a slot. The daemon calls this before it tells the engine.
    pub fn give_out(&self, slot: SlotIndex) {
        if let Some(owned) = &self.owned {
            owned.given_out.add(slot);
        }
    }

    /// Records that engines have returned a slot this many times.
    pub fn take_back(&self, slot: SlotIndex, times: u32) {
        if let Some(owned) = &self.owned {
            owned.given_out.subtract(slot, times);
        }
    }

    /// The slots that engines have, and how many times each was given out. May include slots that have been returned.
    pub fn given_out(&self) -> impl Iterator<Item = (SlotIndex, u32)> {
        self.owned.iter().flat_map(|owned| owned.given_out.all())
    }

    /// Waits until no process has this memory open or mapped from an earlier daemon. Until then, engines may still read
    /// or write the slots that the earlier daemon gave out. Blocks; returns at once if this process created the region.
    ///
    /// # Errors
    /// The lock that shows this cannot be taken.
    pub fn await_earlier_lives(&self) -> Result<(), RegionError> {
        let Some(owned) = &self.owned else { return Ok(()) };
        lives::await_end_of_earlier(&owned.memfd, owned.life)
            .map_err(|_| RegionError::NotAdopted("cannot find out which other processes use it"))
    }

    /// IDs of the processes that [`Region::await_earlier_lives`] waits for, as far as this process may inspect them.
    /// Reads `/proc` for every open file of the host, so it is only meant for logging a wait that takes too long.
    #[must_use]
    pub fn earlier_holders(&self) -> Vec<u32> {
        self.owned.as_ref().map(|owned| lives::holders_of_earlier(&owned.memfd, owned.life)).unwrap_or_default()
    }

    /// Maps a region that another process created: `writable` for stores, `readable` for loads.
    ///
    /// # Errors
    /// The descriptors are not a sealed region of this geometry, or cannot be mapped.
    pub fn open(geometry: Geometry, writable: &OwnedFd, readable: &OwnedFd) -> Result<Arc<Self>, RegionError> {
        Self::open_part(geometry, 0..geometry.block_bytes, writable, readable)
    }

    /// Like [`Region::open`], for a process that reads and writes only the bytes `window` of every block. Other
    /// processes may write the other bytes at the same time.
    ///
    /// # Errors
    /// As for [`Region::open`], or `window` does not lie in a block.
    pub fn open_part(
        geometry: Geometry,
        window: Range<u64>,
        writable: &OwnedFd,
        readable: &OwnedFd,
    ) -> Result<Arc<Self>, RegionError> {
        let geometry = geometry.validate()?;
        if window.start > window.end || window.end > geometry.block_bytes {
            return Err(GeometryError::Contradiction(geometry).into());
        }
        let bytes = geometry.region_bytes();
        let failed = |operation| move |source| RegionError::System { operation, bytes, source };
        is_region(writable, geometry, bytes)?;
        is_region(readable, geometry, bytes)?;
        let write = Mapping::new(writable.as_fd(), to_len(bytes)?, true).map_err(failed("map"))?;
        let read = Mapping::new(readable.as_fd(), to_len(bytes)?, false).map_err(failed("map read-only"))?;
        let memory = Arc::new(Memory { write, read: Some(read) });
        let companion = OnceLock::new();
        let borrows = words(geometry);
        let reached = AtomicU32::new(0);
        Ok(Arc::new(Self { geometry, window, owned: None, huge: false, memory, companion, borrows, reached }))
    }

    /// Sizes of the region.
    #[must_use]
    pub fn geometry(&self) -> Geometry {
        self.geometry
    }

    /// The mapped memory. While it is held, the memory stays mapped even if the region is dropped, and a later daemon
    /// waits for it in [`Region::await_earlier_lives`].
    #[must_use]
    pub fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    /// A value that another crate keeps with the region: its registration with a device. It is created on first use,
    /// and dropped with the region.
    ///
    /// # Panics
    /// If an earlier call had another `T`.
    pub fn companion<T: Default + Send + Sync + 'static>(&self) -> &T {
        let companion = self.companion.get_or_init(|| Box::new(T::default()));
        companion.downcast_ref().expect("one kind of companion")
    }

    /// Whether the region is on reserved huge pages. Always `false` in a process that only opened it.
    #[must_use]
    pub fn is_huge(&self) -> bool {
        self.huge
    }

    /// The writable descriptor, if this process owns the region.
    #[must_use]
    pub fn writable(&self) -> Option<BorrowedFd<'_>> {
        self.owned.as_ref().map(|owned| owned.memfd.as_fd())
    }

    /// A writable descriptor of the same memory, to hand out to this attachment alone.
    ///
    /// # Errors
    /// This process only opened the region, or `/proc` is not mounted.
    pub fn writable_for(&self, attachment: AttachmentId) -> Result<OwnedFd, RegionError> {
        let owned = self.owned.as_ref().ok_or(RegionError::NotAdopted("this process is not a daemon"))?;
        let memfd = reopen(owned.memfd.as_fd(), self.geometry, OFlags::RDWR)?;
        let locked = lives::begin(&memfd, owned.life).and_then(|()| lives::attach(&memfd, attachment));
        locked.map_err(not_locked(self.geometry.region_bytes()))?;
        Ok(memfd)
    }

    /// Whether any process still has the descriptor of this attachment open or mapped.
    #[must_use]
    pub fn is_kept_by(&self, attachment: AttachmentId) -> bool {
        self.owned.as_ref().is_some_and(|owned| lives::is_attached(&owned.memfd, attachment))
    }

    /// Whether any process still has the descriptor of any attachment open or mapped.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.owned.as_ref().is_some_and(|owned| lives::has_attachments(&owned.memfd))
    }

    /// Number of attachments whose descriptor any process still has open or mapped.
    #[must_use]
    pub fn attachments(&self) -> usize {
        self.owned.as_ref().map_or(0, |owned| lives::count_attachments(&owned.memfd))
    }

    /// IDs of the processes that have the descriptor of any attachment open, as far as this process may inspect them.
    /// As slow as [`Region::earlier_holders`].
    #[must_use]
    pub fn attachment_holders(&self) -> Vec<u32> {
        self.owned.as_ref().map(|owned| lives::holders_of_attachments(&owned.memfd)).unwrap_or_default()
    }

    /// A read-only descriptor of the same memory, to hand out.
    ///
    /// # Errors
    /// This process only opened the region, or `/proc` is not mounted.
    pub fn readable(&self) -> Result<OwnedFd, RegionError> {
        let owned = self.owned.as_ref().ok_or(RegionError::NotAdopted("this process is not a daemon"))?;
        reopen(owned.memfd.as_fd(), self.geometry, OFlags::RDONLY)
    }

    /// Faults in the pages of `count` slots from `first` on. Blocks for as long as the kernel needs to clear them,
    /// about 0.3 s a GiB.
    ///
    /// # Errors
    /// Not enough memory. The slots before the failure are populated.
    pub fn populate(&self, first: SlotIndex, count: u32) -> Result<(), RegionError> {
        let last = SlotIndex(first.0.saturating_add(count).saturating_sub(1));
        let (Some(start), Some(end)) = (self.geometry.offset(first), self.geometry.offset(last)) else { return Ok(()) };
        let bytes = end + self.geometry.slot_bytes - start;
        let failed = |source| RegionError::System { operation: "populate", bytes, source };
        // madvise wants page-aligned ranges, which for huge pages are 2 MiB: widen to the pages that the slots touch.
        let start = start / REGION_ALIGN * REGION_ALIGN;
        let end = (end + self.geometry.slot_bytes).next_multiple_of(REGION_ALIGN);
        self.memory.write.populate(to_len(start)?, to_len(end - start)?).map_err(failed)
    }

    /// Whether a run of slots is populated, as far as this process can tell without faulting pages in. Those of huge
    /// pages count only once this process has borrowed a slot at or behind the end of the run.
    #[must_use]
    pub fn is_populated(&self, slots: Range<u32>) -> bool {
        // The daemon populates slots in order, and gives out no others.
        if slots.end <= self.reached.load(Ordering::Relaxed) {
            return true;
        }
        let bytes = |slot: u32| to_len(u64::from(slot) * self.geometry.slot_bytes);
        let (Ok(start), Ok(end)) = (bytes(slots.start), bytes(slots.end.min(self.geometry.slots))) else {
            return false;
        };
        self.memory.write.is_resident(start, end.saturating_sub(start))
    }

    /// Borrows a slot that is pinned, to read it.
    ///
    /// # Errors
    /// No such slot, or this process is writing it.
    pub fn read(self: &Arc<Self>, slot: SlotIndex) -> Result<SlotReader, BorrowError> {
        let taken = self.word(slot)?.try_update(Ordering::Acquire, Ordering::Relaxed, |readers| {
            readers.checked_add(1).filter(|readers| *readers != WRITER)
        });
        taken.map_err(|_| BorrowError::InUse { slot })?;
        self.reached.fetch_max(slot.0 + 1, Ordering::Relaxed);
        Ok(SlotReader { region: Arc::clone(self), slot })
    }

    /// Borrows a slot that is reserved, to write it.
    ///
    /// # Errors
    /// No such slot, or this process is reading or writing it.
    pub fn write(self: &Arc<Self>, slot: SlotIndex) -> Result<SlotWriter, BorrowError> {
        let taken = self.word(slot)?.compare_exchange(0, WRITER, Ordering::Acquire, Ordering::Relaxed);
        taken.map_err(|_| BorrowError::InUse { slot })?;
        self.reached.fetch_max(slot.0 + 1, Ordering::Relaxed);
        Ok(SlotWriter { region: Arc::clone(self), slot })
    }

    fn word(&self, slot: SlotIndex) -> Result<&AtomicU32, BorrowError> {
        self.borrows.get(slot.index()).ok_or(BorrowError::OutOfRange { slot, slots: self.geometry.slots })
    }

    /// The bytes of each block that this process reads and writes.
    #[must_use]
    pub fn window(&self) -> Range<u64> {
        self.window.clone()
    }

    /// Whether this process reads and writes whole blocks.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.window == (0..self.geometry.block_bytes)
    }

    /// Offset and length of this process's part of a slot's block. The slot was checked when it was borrowed.
    fn block(&self, slot: SlotIndex) -> (usize, usize) {
        let offset = u64::from(slot.0) * self.geometry.slot_bytes + self.window.start;
        let fits = "the mapping has this length, so it fits an address";
        let len = self.window.end - self.window.start;
        (usize::try_from(offset).expect(fits), usize::try_from(len).expect(fits))
    }
}

impl SlotReader {
    /// The borrowed slot.
    #[must_use]
    pub fn slot(&self) -> SlotIndex {
        self.slot
    }
}

impl Deref for SlotReader {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let (offset, len) = self.region.block(self.slot);
        let memory = &self.region.memory;
        let mapping = memory.read.as_ref().unwrap_or(&memory.write);
        // SAFETY: the borrow word counts this reader, so nobody in this process writes; no other process does, since
        // the slot is pinned (see the crate's invariants).
        unsafe { mapping.slice(offset, len) }
    }
}

impl AsRef<[u8]> for SlotReader {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for SlotReader {
    fn drop(&mut self) {
        self.region.borrows[self.slot.index()].fetch_sub(1, Ordering::Release);
    }
}

impl SlotWriter {
    /// Gives the pages of the slot back to the kernel, for all processes: it then reads as zeros. Reserved huge pages
    /// are only freed if they lie wholly in the slot.
    ///
    /// # Errors
    /// This process only opened the region, or the kernel refuses.
    pub fn free_pages(self) -> Result<(), RegionError> {
        let owned = self.region.owned.as_ref().ok_or(RegionError::NotAdopted("this process is not a daemon"))?;
        let bytes = self.region.geometry.slot_bytes;
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let freed = fallocate(&owned.memfd, hole, u64::from(self.slot.0) * bytes, bytes);
        freed.map_err(|source| RegionError::System { operation: "free a slot of", bytes, source })
    }

    /// The borrowed slot.
    #[must_use]
    pub fn slot(&self) -> SlotIndex {
        self.slot
    }

    /// Copies `bytes` to `offset`.
    ///
    /// # Errors
    /// The bytes do not fit into the block. Returns how many would fit.
    pub fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), usize> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(self.len());
        let room = self.len() - start;
        let target = self[start..].get_mut(..bytes.len()).ok_or(room)?;
        target.copy_from_slice(bytes);
        Ok(())
    }
}

impl Deref for SlotWriter {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let (offset, len) = self.region.block(self.slot);
        // SAFETY: the borrow word makes this the only borrow in this process, and `self` is shared; no other process
        // touches our part of the slot while it is reserved.
        unsafe { self.region.memory.write.slice(offset, len) }
    }
}

impl DerefMut for SlotWriter {
    fn deref_mut(&mut self) -> &mut [u8] {
        let (offset, len) = self.region.block(self.slot);
        // SAFETY: the borrow word makes this the only borrow in this process, and `self` is exclusive; no other process
        // touches our part of the slot while it is reserved.
        unsafe { self.region.memory.write.slice_mut(offset, len) }
    }
}

impl Drop for SlotWriter {
    fn drop(&mut self) {
        self.region.borrows[self.slot.index()].store(0, Ordering::Release);
    }
}

fn open_journal(memfd: &OwnedFd, geometry: Geometry) -> Result<SlotJournal, RegionError> {
    Ok(SlotJournal::new(map_journal(memfd, geometry)?, geometry.slots))
}

fn map_journal(memfd: &OwnedFd, geometry: Geometry) -> Result<Mapping, RegionError> {
    let from = geometry.region_bytes();
    let bytes = geometry.journal_bytes();
    let failed = |source| RegionError::System { operation: "map the journal of", bytes: from, source };
    Mapping::at(memfd.as_fd(), from, to_len(bytes)?, true).map_err(failed)
}

fn not_locked(bytes: u64) -> impl FnOnce(nix::errno::Errno) -> RegionError {
    move |error| RegionError::System { operation: "lock", bytes, source: Errno::from_raw_os_error(error as i32) }
}

/// Opens a new file description of the memory, which has its own locks.
fn reopen(memfd: BorrowedFd<'_>, geometry: Geometry, access: OFlags) -> Result<OwnedFd, RegionError> {
    let path = format!("/proc/self/fd/{}", memfd.as_raw_fd());
    let operation = "reopen (through /proc)";
    let bytes = geometry.region_bytes();
    open(path, access | OFlags::CLOEXEC, Mode::empty()).map_err(|source| RegionError::System {
        operation,
        bytes,
        source,
    })
}

/// Creates a file in memory that can be sealed, and never executed: with `vm.memfd_noexec=2`, the kernel refuses others.
fn create_memfd(name: &str, pages: MemfdFlags) -> Result<OwnedFd, Errno> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING | pages;
    match memfd_create(name, flags | MemfdFlags::NOEXEC_SEAL) {
        // Kernels before 6.3 know neither the flag nor the setting.
        Err(Errno::INVAL) => memfd_create(name, flags),
        created => created,
    }
}

/// Checks that the memory is large enough, and sealed, so that none of its pages can go away.
fn is_region(memfd: &OwnedFd, geometry: Geometry, expected: u64) -> Result<(), RegionError> {
    let failed = |source| RegionError::System { operation: "stat", bytes: geometry.region_bytes(), source };
    let got = u64::try_from(fstat(memfd).map_err(failed)?.st_size).unwrap_or(0);
    let sealed = fcntl_get_seals(memfd).is_ok_and(|seals| seals.contains(SealFlags::SHRINK));
    if got < expected || !sealed {
        return Err(RegionError::NotARegion { expected, got, sealed });
    }
    Ok(())
}

fn words(geometry: Geometry) -> Box<[AtomicU32]> {
    (0..geometry.slots).map(|_| AtomicU32::new(0)).collect()
}

fn to_len(bytes: u64) -> Result<usize, RegionError> {
    usize::try_from(bytes).map_err(|_| RegionError::System { operation: "address", bytes, source: Errno::OVERFLOW })
}

#[cfg(test)]
mod tests;
