//! Index of the blocks on disk: a hash table, and a list of records for each segment.
//!
//! Each block is stored once, in the list of its segment; the hash table holds its position there, in 8 bytes. A footer
//! is written from its segment's list, and a segment is dropped without a walk over the others. Lists and table grow in
//! small steps, so that the index never takes more than [`INDEXED_BYTES`] a record.

use weft_types::{BlockHash, Checksum, Owner};

use super::cut::Cut;
use super::format::{FooterEntry, pages};
use super::tier::SegmentHeld;
use crate::{ChangeLog, LeasedKeys, PlaceTable, TierChange};

/// Most memory that a record takes in the index, in bytes: 48 in its list, and up to 13 in the table.
pub const INDEXED_BYTES: u64 = 64;

/// Bits of a place that are the position in a list. The others are the number of the segment.
pub(super) const ENTRY_BITS: u32 = 24;

/// Segment numbers that a place has room for: 65,536, each of which takes 40 bytes of memory.
pub(super) const NUMBERS_MAX: u32 = 1 << (PlaceTable::PLACE_BITS - ENTRY_BITS);

/// Changes kept for the reporter. It takes them every few milliseconds; after an overflow, everything held is reported
/// anew.
const CHANGES_MAX: usize = 1 << 18;

/// Index of every block on disk.
#[derive(Debug)]
pub(super) struct Index {
    places: PlaceTable,
    /// Number of records in all lists.
    records: u64,
    /// By segment number.
    segments: Vec<Segment>,
    /// How many segments may exist.
    segments_max: usize,
    bytes: u64,
    /// Bytes that these blocks would take more without compression.
    saved_bytes: u64,
    /// Contracts of all blocks that were indexed since the start.
    contracts: Interned<Checksum>,
    owners: Interned<Owner>,
    /// Bytes of each owner's blocks.
    owned: Vec<u64>,
    changes: ChangeLog,
    cut: Cut,
}

/// Position of a block in the list of its segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentPlace {
    pub(super) segment: u32,
    pub(super) entry: u32,
}

impl SegmentPlace {
    fn packed(self) -> u64 {
        u64::from(self.segment) << ENTRY_BITS | u64::from(self.entry)
    }

    fn unpacked(place: u64) -> Self {
        Self { segment: (place >> ENTRY_BITS) as u32, entry: (place % (1 << ENTRY_BITS)) as u32 }
    }
}

/// Where to read a block, as found by a lookup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FoundOnDisk {
    pub(super) place: SegmentPlace,
    pub(super) generation: u64,
    pub(super) page: u32,
    /// Bytes of its data as stored.
    pub(super) bytes: u32,
    pub(super) compressed: bool,
}

/// A block record in a segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) block: BlockHash,
    pub(super) contract: Checksum,
    pub(super) owner: Owner,
    /// Whether lookups find the block in this record.
    pub(super) is_found: bool,
    pub(super) turn: Turn,
}

/// Order of writes: generation of the segment, then position in its list.
pub(super) type Turn = (u64, usize);

/// A segment and its records.
#[derive(Debug)]
struct Segment {
    generation: u64,
    state: SegmentState,
    entries: Vec<Entry>,
}

/// State of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SegmentState {
    /// Not created yet.
    Absent,
    /// Created, and free to be begun.
    Free,
    /// Being written.
    Active,
    /// Written and readable.
    Sealed,
    /// The device failed on it: not used until the next start.
    Failed,
}

impl SegmentState {
    /// Name for operators; `None` if there is no such segment yet.
    fn word(self) -> Option<&'static str> {
        match self {
            Self::Absent => None,
            Self::Free => Some("free"),
            Self::Active => Some("active"),
            Self::Sealed => Some("sealed"),
            Self::Failed => Some("failed"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    block: BlockHash,
    page: u32,
    /// As stored; 0 for a tombstone.
    bytes: u32,
    /// The part of the block's bytes that its data takes as stored, in 65,536ths; 0 if the block is not compressed.
    share: u16,
    /// Position in the list of contracts.
    contract: u16,
    /// Position in the list of owners.
    owner: u16,
    /// Reads since it was written, up to 255.
    uses: u8,
    /// Whether the hash table points here.
    live: bool,
}

impl Entry {
    /// The share of a block of `block_bytes` that is stored as `bytes`.
    fn share(bytes: u32, block_bytes: u32) -> u16 {
        if bytes >= block_bytes {
            return 0;
        }
        let share = (u64::from(bytes) << 16) / u64::from(block_bytes);
        u16::try_from(share).unwrap_or(u16::MAX).max(1)
    }

    fn is_compressed(&self) -> bool {
        self.share > 0
    }

    /// Bytes of the block before it was compressed, or slightly more.
    fn block_bytes(&self) -> u64 {
        match self.share {
            0 => self.bytes.into(),
            share => (u64::from(self.bytes) << 16) / u64::from(share),
        }
    }

    fn saved_bytes(&self) -> u64 {
        self.block_bytes() - u64::from(self.bytes)
    }
}

impl Index {
    /// An empty index of up to `segments` segments. Their numbers are below `segments` or `numbers`, whichever is
    /// higher.
    pub(super) fn new(segments: u32, numbers: u32) -> Self {
        let absent = || Segment { generation: 0, state: SegmentState::Absent, entries: Vec::new() };
        Self {
            places: PlaceTable::default(),
            records: 0,
            segments: std::iter::repeat_with(absent).take(segments.max(numbers) as usize).collect(),
            segments_max: segments as usize,
            bytes: 0,
            saved_bytes: 0,
            contracts: Interned(Vec::new()),
            owners: Interned(Vec::new()),
            owned: Vec::new(),
            changes: ChangeLog::new(CHANGES_MAX),
            cut: Cut::default(),
        }
    }

    /// Makes room for so many records that are about to be found.
    pub(super) fn expect(&mut self, records: usize) {
        self.places.reserve(records);
        if records > CHANGES_MAX {
            self.changes.overflow();
        }
    }

    /// Makes room for so many more records in the list of a segment.
    pub(super) fn expect_in(&mut self, segment: u32, records: usize) {
        self.segments[segment as usize].entries.reserve_exact(records);
    }

    /// Whether a block of this contract was indexed since the start.
    pub(super) fn knows_contract(&self, contract: Checksum) -> bool {
        self.contracts.0.contains(&contract)
    }

    /// Looks a block up.
    pub(super) fn find(&self, block: &BlockHash) -> Option<FoundOnDisk> {
        let place =
            self.places.find(block.name(), |place| self.entry(SegmentPlace::unpacked(place)).block == *block)?;
        let place = SegmentPlace::unpacked(place);
        let entry = self.entry(place);
        Some(found(place, self.segments[place.segment as usize].generation, entry))
    }

    pub(super) fn has_name(&self, name: u64) -> bool {
        self.places.find(name, |place| self.entry(SegmentPlace::unpacked(place)).block.name() == name).is_some()
    }

    /// Adds a record, which replaces an earlier one of the same block. A tombstone only removes the earlier one.
    pub(super) fn insert(&mut self, segment: u32, written: FooterEntry) {
        let known = self.forget(&written.block).is_some();
        let live = !written.is_tombstone();
        let contract = self.contracts.position(written.contract);
        let owner = self.owners.position(written.owner);
        self.owned.resize(self.owners.0.len(), 0);
        let entries = &mut self.segments[segment as usize].entries;
        let place = SegmentPlace { segment, entry: u32::try_from(entries.len()).unwrap_or(u32::MAX) };
        let FooterEntry { block, page, bytes, block_bytes, .. } = written;
        let entry =
            Entry { block, page, bytes, share: Entry::share(bytes, block_bytes), contract, owner, uses: 0, live };
        if entries.len() == entries.capacity() {
            entries.reserve_exact(entries.len() / 8 + 16);
        }
        entries.push(entry);
        self.records += 1;
        if !live {
            if known {
                self.changes.push(TierChange::Removed(written.block));
            }
            return;
        }
        self.bytes += u64::from(written.bytes);
        self.saved_bytes += entry.saved_bytes();
        self.owned[usize::from(owner)] += u64::from(written.bytes);
        self.places.insert(written.block.name(), place.packed());
        if !known {
            self.changes.push(TierChange::Stored(written.block));
        }
    }

    /// The contract of a block.
    pub(super) fn contract_of(&self, block: &BlockHash) -> Option<Checksum> {
        Some(self.contracts.0[usize::from(self.entry(self.find(block)?.place).contract)])
    }

    /// Counts a read.
    pub(super) fn used(&mut self, found: &FoundOnDisk) {
        if self.is_current(found) {
            let entry = &mut self.segments[found.place.segment as usize].entries[found.place.entry as usize];
            entry.uses = entry.uses.saturating_add(1);
        }
    }

    /// Removes a block. `false` if it was not on disk.
    pub(super) fn remove(&mut self, block: &BlockHash) -> bool {
        let removed = self.forget(block).is_some();
        if removed {
            self.changes.push(TierChange::Removed(*block));
        }
        removed
    }

    /// Removes a block whose record turned out to be bad. `false` if the block was moved or removed meanwhile.
    pub(super) fn remove_found(&mut self, block: &BlockHash, found: &FoundOnDisk) -> bool {
        self.find(block) == Some(*found) && self.remove(block)
    }

    /// Whether the record is still the current one of its block.
    pub(super) fn is_current(&self, found: &FoundOnDisk) -> bool {
        let segment = &self.segments[found.place.segment as usize];
        let entry = segment.entries.get(found.place.entry as usize);
        segment.generation == found.generation && entry.is_some_and(|entry| entry.live && entry.page == found.page)
    }

    /// Sets the state and generation of a segment.
    pub(super) fn set(&mut self, segment: u32, state: SegmentState, generation: u64) {
        let segment = &mut self.segments[segment as usize];
        (segment.state, segment.generation) = (state, generation);
    }

    /// Sets the state of a segment.
    pub(super) fn set_state(&mut self, segment: u32, state: SegmentState) {
        let segment = &mut self.segments[segment as usize];
        segment.state = state;
        segment.entries.shrink_to_fit();
    }

    /// Whether some segment that was begun earlier stays when this one is reclaimed.
    pub(super) fn is_outlived(&self, segment: u32) -> bool {
        let before = self.segments[segment as usize].generation;
        let stays = |other: &Segment| matches!(other.state, SegmentState::Sealed | SegmentState::Failed);
        self.segments.iter().any(|other| stays(other) && other.generation < before)
    }

    /// Whether a segment is in this state.
    pub(super) fn is(&self, segment: u32, state: SegmentState) -> bool {
        self.segments[segment as usize].state == state
    }

    /// The segments in this state.
    pub(super) fn all(&self, state: SegmentState) -> Vec<u32> {
        let all = (0..).zip(&self.segments).filter(|(_, segment)| segment.state == state);
        all.map(|(number, _)| number).collect()
    }

    /// The segment in this state that was begun first. Reusing the oldest first overwrites records before the
    /// tombstones that cover them.
    pub(super) fn first(&self, state: SegmentState) -> Option<u32> {
        let all = self.segments.iter().zip(0..).filter(|(segment, _)| segment.state == state);
        all.min_by_key(|(segment, _)| segment.generation).map(|(_, number)| number)
    }

    /// Number for a new segment; `None` if no more may be created.
    pub(super) fn next_absent(&self) -> Option<u32> {
        let made = self.segments.len() - self.count(SegmentState::Absent);
        self.first(SegmentState::Absent).filter(|_| made < self.segments_max)
    }

    /// Number of segments that are free, or may still be created.
    pub(super) fn unused(&self) -> usize {
        let made = self.segments.len() - self.count(SegmentState::Absent);
        self.segments_max.saturating_sub(made) + self.count(SegmentState::Free)
    }

    /// The sealed segments, oldest first.
    pub(super) fn sealed(&self) -> Vec<u32> {
        let sealed = self.segments.iter().zip(0..).filter(|(segment, _)| segment.state == SegmentState::Sealed);
        let mut sealed: Vec<_> = sealed.map(|(segment, number)| (segment.generation, number)).collect();
        sealed.sort_unstable();
        sealed.into_iter().map(|(_, number)| number).collect()
    }

    /// The sealed segments and the active one, oldest first.
    pub(super) fn written(&self) -> Vec<u32> {
        [self.sealed(), self.all(SegmentState::Active)].concat()
    }

    /// Every segment that was created, oldest first.
    pub(super) fn list(&self) -> Vec<SegmentHeld> {
        let held = |(segment, number): (&Segment, u32)| {
            let state = segment.state.word()?;
            let live = segment.entries.iter().filter(|entry| entry.live);
            let (blocks, bytes) =
                live.fold((0, 0), |(blocks, bytes), entry| (blocks + 1, bytes + u64::from(entry.bytes)));
            Some(SegmentHeld {
                segment: number,
                generation: segment.generation,
                state: state.to_owned(),
                blocks,
                bytes,
            })
        };
        let mut all: Vec<_> = self.segments.iter().zip(0..).filter_map(held).collect();
        all.sort_by_key(|segment| segment.generation);
        all
    }

    /// Number of segments, in any state.
    pub(super) fn segments(&self) -> u32 {
        u32::try_from(self.segments.len()).unwrap_or(u32::MAX)
    }

    /// Pages taken by those blocks of a segment that leases pin, record headers included.
    pub(super) fn leased_pages(&self, segment: u32, leased: &LeasedKeys) -> u64 {
        let live = self.segments[segment as usize].entries.iter().filter(|entry| entry.live);
        let leased = live.filter(|entry| leased.contains(&entry.block.index_key()));
        leased.map(|entry| 1 + pages(u64::from(entry.bytes))).sum()
    }

    /// Number of segments in this state.
    pub(super) fn count(&self, state: SegmentState) -> usize {
        self.segments.iter().filter(|segment| segment.state == state).count()
    }

    /// Blocks to rewrite before a segment is reclaimed, each with whether a lease pins it: leased ones first, then
    /// those that were read since they were written, most read first.
    pub(super) fn worth_keeping(&self, segment: u32, leased: &LeasedKeys) -> Vec<(BlockHash, FoundOnDisk, bool)> {
        let number = segment;
        let segment = &self.segments[segment as usize];
        let is_leased = |entry: &Entry| leased.contains(&entry.block.index_key());
        let live = segment.entries.iter().zip(0..).filter(|(entry, _)| entry.live);
        let worth = live.map(|(entry, at)| (entry, at, is_leased(entry)));
        let mut worth: Vec<_> = worth.filter(|(entry, _, leased)| *leased || entry.uses > 0).collect();
        worth.sort_by_key(|(entry, at, leased)| (!leased, std::cmp::Reverse(entry.uses), *at));
        let place = |(entry, at, leased): (&Entry, u32, bool)| {
            (entry.block, found(SegmentPlace { segment: number, entry: at }, segment.generation, entry), leased)
        };
        worth.into_iter().map(place).collect()
    }

    /// Drops all records of a segment; returns how many blocks were lost.
    pub(super) fn empty(&mut self, segment: u32) -> usize {
        let entries = std::mem::take(&mut self.segments[segment as usize].entries);
        self.records -= entries.len() as u64;
        let mut gone = 0;
        for (entry, number) in entries.iter().zip(0..).filter(|(entry, _)| entry.live) {
            let place = SegmentPlace { segment, entry: number };
            self.places.remove(entry.block.name(), |other| other == place.packed());
            self.bytes -= u64::from(entry.bytes);
            self.saved_bytes -= entry.saved_bytes();
            self.owned[usize::from(entry.owner)] -= u64::from(entry.bytes);
            self.changes.push(TierChange::Removed(entry.block));
            self.cut.note_removed(place, &entry.block);
            gone += 1;
        }
        self.cut.take(segment);
        gone
    }

    /// Every block record in a segment. A restart would find those again that lookups no longer find, except where
    /// [tombstones](Index::tombstones) cover them.
    pub(super) fn records(&self, segment: u32) -> Vec<Record> {
        let blocks = self.by_turns(segment).filter(|(_, entry)| entry.bytes > 0);
        let record = |(turn, entry): (Turn, &Entry)| Record {
            block: entry.block,
            contract: self.contracts.0[usize::from(entry.contract)],
            owner: self.owners.0[usize::from(entry.owner)],
            is_found: entry.live,
            turn,
        };
        blocks.map(record).collect()
    }

    /// Tombstones in a segment. Each covers the records that were written before it.
    pub(super) fn tombstones(&self, segment: u32) -> Vec<(BlockHash, Turn)> {
        let tombstones = self.by_turns(segment).filter(|(_, entry)| entry.bytes == 0);
        tombstones.map(|(turn, entry)| (entry.block, turn)).collect()
    }

    fn by_turns(&self, segment: u32) -> impl Iterator<Item = (Turn, &Entry)> {
        let Segment { generation, entries, .. } = &self.segments[segment as usize];
        entries.iter().enumerate().map(move |(place, entry)| ((*generation, place), entry))
    }

    /// Entries for a segment's footer.
    pub(super) fn footer(&self, segment: u32) -> Vec<FooterEntry> {
        let kept = self.segments[segment as usize].entries.iter().filter(|entry| entry.live || entry.bytes == 0);
        kept.map(|entry| FooterEntry {
            block: entry.block,
            page: entry.page,
            bytes: entry.bytes,
            block_bytes: u32::try_from(entry.block_bytes()).unwrap_or(u32::MAX),
            contract: self.contracts.0[usize::from(entry.contract)],
            owner: self.owners.0[usize::from(entry.owner)],
        })
        .collect()
    }

    /// Owners that have blocks here, and the bytes of these blocks.
    pub(super) fn owned(&self) -> impl Iterator<Item = (Owner, u64)> {
        self.owners.0.iter().copied().zip(self.owned.iter().copied()).filter(|(_, bytes)| *bytes > 0)
    }

    /// The oldest blocks of some owners, until they add up to `bytes`.
    pub(super) fn oldest_of(&self, theirs: impl Fn(Owner) -> bool, bytes: u64) -> Vec<BlockHash> {
        let theirs: Vec<bool> = self.owners.0.iter().map(|owner| theirs(*owner)).collect();
        let entries = self.written().into_iter().flat_map(|segment| &self.segments[segment as usize].entries);
        let mut left = bytes;
        let wanted = entries.filter(|entry| entry.live && theirs[usize::from(entry.owner)]).take_while(|entry| {
            let more = left > 0;
            left = left.saturating_sub(u64::from(entry.bytes));
            more
        });
        wanted.map(|entry| entry.block).collect()
    }

    /// Begins a consistent list of every block: [`Index::list_segment`] returns it by segment, and [`Index::end_cut`]
    /// the rest.
    pub(super) fn begin_cut(&mut self) {
        self.cut = Cut::new(self.segments.iter().map(|segment| segment.entries.len()));
    }

    /// The listed blocks that are in a segment.
    pub(super) fn list_segment(&mut self, segment: u32) -> Vec<BlockHash> {
        let entries = self.segments[segment as usize].entries.iter().take(self.cut.take(segment));
        entries.filter(|entry| entry.live).map(|entry| entry.block).collect()
    }

    /// The listed blocks that were removed before their segment was listed.
    pub(super) fn end_cut(&mut self) -> Vec<BlockHash> {
        self.cut.end()
    }

    /// Number of blocks.
    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    /// Number of records in all lists, including those that lookups no longer find: what takes memory.
    pub(super) fn entries(&self) -> u64 {
        self.records
    }

    /// Bytes of all blocks' data as stored.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes that compression saves.
    pub(super) fn saved_bytes(&self) -> u64 {
        self.saved_bytes
    }

    /// Memory that the index takes, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let lists: usize = self.segments.iter().map(|segment| segment.entries.capacity() * size_of::<Entry>()).sum();
        self.places.memory_bytes() + lists + self.segments.capacity() * size_of::<Segment>()
    }

    /// The log of changes.
    pub(super) fn changes(&mut self) -> &mut ChangeLog {
        &mut self.changes
    }

    fn entry(&self, place: SegmentPlace) -> &Entry {
        &self.segments[place.segment as usize].entries[place.entry as usize]
    }

    fn forget(&mut self, block: &BlockHash) -> Option<SegmentPlace> {
        let segments = &mut self.segments;
        let block_at = |place: SegmentPlace| segments[place.segment as usize].entries[place.entry as usize].block;
        let place = self.places.remove(block.name(), |place| block_at(SegmentPlace::unpacked(place)) == *block)?;
        let place = SegmentPlace::unpacked(place);
        self.cut.note_removed(place, block);
        let entry = &mut segments[place.segment as usize].entries[place.entry as usize];
        entry.live = false;
        self.bytes -= u64::from(entry.bytes);
        self.saved_bytes -= entry.saved_bytes();
        self.owned[usize::from(entry.owner)] -= u64::from(entry.bytes);
        Some(place)
    }
}

fn found(place: SegmentPlace, generation: u64, entry: &Entry) -> FoundOnDisk {
    let Entry { page, bytes, .. } = *entry;
    FoundOnDisk { place, generation, page, bytes, compressed: entry.is_compressed() }
}

/// Values that many blocks share, each stored once and referred to by its position. Beyond 65,536 values, the last
/// position is shared.
#[derive(Debug)]
struct Interned<T>(Vec<T>);

impl<T: PartialEq> Interned<T> {
    fn position(&mut self, value: T) -> u16 {
        let known = self.0.iter().position(|known| *known == value);
        let position = known.unwrap_or_else(|| {
            self.0.truncate(usize::from(u16::MAX));
            self.0.push(value);
            self.0.len() - 1
        });
        u16::try_from(position).unwrap_or(u16::MAX)
    }
}
