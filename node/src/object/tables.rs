//! The tables of packs in memory: where each block is. As in the index of the disk tier, each block is stored once, in the
//! list of its pack, and a hash table holds its position there.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_store::PlaceTable;
use weft_store::disk::format::FooterEntry;
use weft_types::IndexKey;

/// Most memory that a block takes, in bytes: 24 in its list, and up to 13 in the hash table.
const BLOCK_BYTES: u64 = 40;

/// Memory that a pack takes besides its blocks, here and in the list of all packs.
const PACK_BYTES: u64 = 256;

/// Bits of a place that are the position in a list: a table is read only if it has fewer than 300 entries.
const ENTRY_BITS: u32 = 9;

/// Position of a block in the bucket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct BucketPlace {
    pub(super) pack: Arc<str>,
    /// Page of its record.
    pub(super) page: u32,
    /// Bytes of its data: fewer than the block has if it is compressed.
    pub(super) bytes: u32,
}

/// The blocks of some packs.
#[derive(Debug, Default)]
pub(super) struct Tables {
    /// Positions in `lists` by name, which sorts the oldest first.
    numbers: BTreeMap<Arc<str>, usize>,
    lists: Vec<List>,
    /// Positions in `lists` that are not in use.
    free: Vec<usize>,
    places: PlaceTable,
    /// Number of entries in all lists.
    entries: u64,
}

#[derive(Debug, Default)]
struct List {
    pack: Arc<str>,
    entries: Box<[Entry]>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    key: IndexKey,
    page: u32,
    bytes: u32,
}

impl BucketPlace {
    /// Where this pack has the block.
    pub(super) fn of(pack: &Arc<str>, entry: &FooterEntry) -> Self {
        Self { pack: Arc::clone(pack), page: entry.page, bytes: entry.bytes }
    }
}

impl Tables {
    /// Adds the table of a pack that has none here. Of several copies of a block, the latest is found.
    pub(super) fn insert(&mut self, pack: &Arc<str>, table: &[FooterEntry]) {
        if table.is_empty() {
            return;
        }
        let entry = |entry: &FooterEntry| Entry { key: entry.block.index_key(), page: entry.page, bytes: entry.bytes };
        let number = self.free.pop().unwrap_or(self.lists.len());
        self.lists.resize_with(self.lists.len().max(number + 1), List::default);
        let entries = table.iter().take(1 << ENTRY_BITS).map(entry).collect();
        self.lists[number] = List { pack: Arc::clone(pack), entries };
        self.numbers.insert(Arc::clone(pack), number);
        for at in 0..self.lists[number].entries.len() {
            let key = self.lists[number].entries[at].key;
            if self.find(&key).is_none_or(|known| known.pack <= *pack) {
                self.remove_block(&key);
                self.places.insert(key.name(), place(number, at));
            }
            self.entries += 1;
        }
    }

    /// Removes the table of a pack, if it is here.
    pub(super) fn remove(&mut self, pack: &str) {
        self.hide(pack);
        let Some(number) = self.numbers.remove(pack) else { return };
        self.entries -= std::mem::take(&mut self.lists[number]).entries.len() as u64;
        self.free.push(number);
    }

    /// Keeps the blocks of a pack from being found. [`Tables::keys`] still lists them.
    pub(super) fn hide(&mut self, pack: &str) {
        let Some(number) = self.numbers.get(pack) else { return };
        for (at, entry) in self.lists[*number].entries.iter().enumerate() {
            self.places.remove(entry.key.name(), |other| other == place(*number, at));
        }
    }

    /// Looks up a block.
    pub(super) fn find(&self, key: &IndexKey) -> Option<BucketPlace> {
        let place = self.places.find(key.name(), |place| at(&self.lists, place).1.key == *key)?;
        let (list, entry) = at(&self.lists, place);
        Some(BucketPlace { pack: Arc::clone(&list.pack), page: entry.page, bytes: entry.bytes })
    }

    /// Keeps a block from being found; `false` if it was not.
    pub(super) fn remove_block(&mut self, key: &IndexKey) -> bool {
        self.places.remove(key.name(), |place| at(&self.lists, place).1.key == *key).is_some()
    }

    /// All blocks in the table of a pack.
    pub(super) fn keys(&self, pack: &str) -> impl Iterator<Item = &IndexKey> {
        let list = self.numbers.get(pack).map(|number| &self.lists[*number]);
        list.into_iter().flat_map(|list| &list.entries).map(|entry| &entry.key)
    }

    /// The oldest pack whose table is here.
    pub(super) fn oldest(&self) -> Option<Arc<str>> {
        self.numbers.keys().next().cloned()
    }

    /// Number of blocks that can be found.
    pub(super) fn blocks(&self) -> usize {
        self.places.len()
    }

    /// Most memory that these tables take.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.entries * BLOCK_BYTES + self.numbers.len() as u64 * PACK_BYTES
    }
}

fn place(number: usize, at: usize) -> u64 {
    (number as u64) << ENTRY_BITS | at as u64
}

fn at(lists: &[List], place: u64) -> (&List, &Entry) {
    let list = &lists[(place >> ENTRY_BITS) as usize];
    (list, &list.entries[(place % (1 << ENTRY_BITS)) as usize])
}
