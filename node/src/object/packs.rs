//! This node's index of the blocks in the bucket, built from the tables of the packs.
//!
//! Keys are half of a block hash. A read compares the full hash with the record.
//!
//! The index has a limit of memory. Beyond it, the blocks of the oldest packs are forgotten, but the packs are not deleted:
//! other nodes may have more memory.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use weft_store::disk::format::FooterEntry;
use weft_types::{Checksum, IndexKey};

use super::pack::{LINGER, PACK_BYTES, names_of};
use super::tables::{BucketPlace, Tables};
use crate::breaker::Breaker;

/// Packs that any bucket may have: 512 Ki, which take one request per thousand to list.
const PACKS_MAX: u64 = 512 << 10;

/// Larger buckets may have a pack for each 16 MiB, half of a full one.
const BYTES_PER_PACK: u64 = 16 << 20;

/// Failed puts that are remembered: the last 1,024. A pack that still arrives does so within minutes.
const GIVEN_UP_MAX: usize = 1024;

/// Clears of some blocks that are remembered: the last 16, of up to 2 MiB each. An older one counts as a clear of all.
const ERASED_MAX: usize = 16;

/// Time after a clear in which packs that were made before it may still be discovered: 5 minutes, the timeout of a
/// listing, and longer than a put takes. After that, the time in a pack's name is not compared any more: it comes from
/// its writer's clock, and if that is behind ours, all of its new packs would look old.
const LATE_FOR: Duration = Duration::from_secs(300);

/// All packs that this node knows.
#[derive(Debug, Default)]
pub(super) struct Packs {
    /// By name, which sorts the oldest first.
    packs: BTreeMap<Arc<str>, Pack>,
    /// The blocks of the newest packs.
    tables: Tables,
    memory_max: u64,
    /// Number of packs whose blocks were forgotten.
    forgotten: usize,
    bytes: u64,
    saved_bytes: u64,
    /// Packs that are being deleted. Those that stay here could not be deleted: they may be locked.
    deleting: BTreeSet<Arc<str>>,
    /// Packs whose table could not be read, and when to try again. Until then they count as empty.
    unread: BTreeMap<Arc<str>, Unread>,
    /// The whole bucket has been listed once: packs that are still unknown arrived later.
    pub(super) complete: bool,
    /// Time of the last clear of whole contracts, also in the form that pack names begin with.
    cleared: Option<(Instant, String)>,
    /// The same for the last clears of some blocks, with these.
    erased: VecDeque<(Instant, String, Arc<HashSet<IndexKey>>)>,
    /// Packs that this node failed to write, as far as it knows. They may still arrive.
    given_up: BTreeSet<Arc<str>>,
}

/// A pack whose table could not be read yet.
#[derive(Clone, Copy, Default, Debug)]
struct Unread {
    retries: Breaker,
    /// It existed at the last clear, so it may have cleared blocks.
    was_cleared: bool,
}

#[derive(Debug)]
struct Pack {
    bytes: u64,
    /// Bytes that its blocks would take more without compression.
    saved_bytes: u64,
    /// `None` if the pack has no readable blocks.
    contract: Option<Checksum>,
    /// The index had no room for its blocks.
    is_forgotten: bool,
}

/// Most packs in a bucket of this size. Beyond that the oldest are deleted, as they are beyond the size.
pub(super) fn packs_max(size: u64) -> usize {
    usize::try_from(PACKS_MAX.max(size / BYTES_PER_PACK)).unwrap_or(usize::MAX)
}

fn is_before(name: &str, time: &str) -> bool {
    name.split('-').next() <= Some(time)
}

impl Packs {
    /// No packs yet. Their blocks may take so much memory.
    pub(super) fn new(memory_max: u64) -> Self {
        Self { memory_max, ..Self::default() }
    }

    /// Whether the pack is indexed.
    pub(super) fn knows(&self, name: &str) -> bool {
        self.packs.contains_key(name)
    }

    fn has_read(&self, name: &str) -> bool {
        self.knows(name) && !self.unread.contains_key(name)
    }

    /// Indexes a pack of this size. If two packs have a block, the newer one is used, because it stays longer. If one
    /// pack has it twice, the later copy is.
    pub(super) fn insert(&mut self, name: &Arc<str>, bytes: u64, entries: &[FooterEntry]) {
        if self.has_read(name) {
            return;
        }
        self.unread.remove(name);
        self.tables.insert(name, entries);
        let saved_bytes = entries.iter().map(|entry| u64::from(entry.block_bytes.saturating_sub(entry.bytes))).sum();
        self.bytes += bytes;
        self.saved_bytes += saved_bytes;
        let contract = entries.first().map(|entry| entry.contract);
        let unread = self.packs.insert(Arc::clone(name), Pack { bytes, saved_bytes, contract, is_forgotten: false });
        self.bytes -= unread.map_or(0, |pack| pack.bytes);
        while self.tables.memory_bytes() > self.memory_max
            && let Some(oldest) = self.tables.oldest()
        {
            self.tables.remove(&oldest);
            if let Some(pack) = self.packs.get_mut(&oldest) {
                pack.is_forgotten = true;
                self.forgotten += 1;
            }
        }
    }

    /// Records that the table of a pack could not be read. The pack still counts towards the size, and is due again
    /// after a pause that doubles each time.
    pub(super) fn put_off(&mut self, name: &Arc<str>, bytes: u64, now: Instant, pause: Duration) {
        if self.has_read(name) {
            return;
        }
        let mut unread = self.unread.get(name).copied().unwrap_or_default();
        unread.was_cleared |= self.is_late(name, now);
        unread.retries.record_timeout(now, pause, pause, pause);
        self.insert(name, bytes, &[]);
        self.unread.insert(Arc::clone(name), unread);
    }

    /// Packs whose table should be read again now, with their sizes.
    pub(super) fn due(&self, now: Instant) -> Vec<(Arc<str>, u64)> {
        let due = self.unread.iter().filter(|(_, unread)| unread.retries.allows(now));
        due.filter_map(|(name, _)| Some((Arc::clone(name), self.packs.get(name)?.bytes))).collect()
    }

    /// Records a clear of these blocks, or of any, at `now`, which is `name` in the form that pack names begin with.
    /// Before the first full listing, late packs cannot be distinguished from old ones, so nothing is recorded.
    pub(super) fn clear(&mut self, now: Instant, name: String, blocks: Option<Arc<HashSet<IndexKey>>>) {
        if !self.complete {
            return;
        }
        for unread in self.unread.values_mut() {
            unread.was_cleared = true;
        }
        let Some(blocks) = blocks else {
            self.cleared = Some((now, name));
            return;
        };
        self.erased.retain(|(_, _, earlier)| *earlier != blocks);
        self.erased.push_back((now, name, blocks));
        if self.erased.len() > ERASED_MAX {
            self.cleared = self.cleared.take().max(self.erased.pop_front().map(|(at, name, _)| (at, name)));
        }
    }

    /// Those blocks of a pack that was not read yet which a recent clear has named after the pack was made.
    pub(super) fn late_blocks(&self, name: &str, entries: &[FooterEntry], now: Instant) -> HashSet<IndexKey> {
        let applies = |at: &Instant, cleared: &str| now.duration_since(*at) < LATE_FOR && is_before(name, cleared);
        let recent: Vec<_> = self.erased.iter().filter(|(at, cleared, _)| applies(at, cleared)).collect();
        let keys = entries.iter().map(|entry| entry.block.index_key());
        keys.filter(|key| !self.has_read(name) && recent.iter().any(|(_, _, blocks)| blocks.contains(key))).collect()
    }

    /// Records that a put failed or timed out, although the pack may still arrive.
    pub(super) fn give_up(&mut self, name: &Arc<str>) {
        self.given_up.insert(Arc::clone(name));
        if self.given_up.len() > GIVEN_UP_MAX {
            self.given_up.pop_first();
        }
    }

    /// Whether a pack that was not read yet was made before a recent clear, or belongs to a failed put. It may have
    /// blocks that were cleared or removed in the meantime.
    pub(super) fn is_late(&self, name: &str, now: Instant) -> bool {
        let recent = self.cleared.as_ref().filter(|(at, _)| now.duration_since(*at) < LATE_FOR);
        let was_cleared = recent.is_some_and(|(_, cleared)| is_before(name, cleared))
            || self.unread.get(name).is_some_and(|unread| unread.was_cleared);
        !self.has_read(name) && (was_cleared || self.given_up.contains(name))
    }

    /// Marks packs that are about to be deleted.
    pub(super) fn mark_deleting(&mut self, names: &[Arc<str>]) {
        self.deleting.extend(names.iter().cloned());
    }

    /// Removes a pack that no longer exists.
    pub(super) fn remove(&mut self, name: &str) {
        self.deleting.remove(name);
        self.unread.remove(name);
        self.tables.remove(name);
        let Some(pack) = self.packs.remove(name) else { return };
        self.bytes -= pack.bytes;
        self.saved_bytes -= pack.saved_bytes;
        self.forgotten -= usize::from(pack.is_forgotten);
    }

    /// Removes the pack's blocks from the index, but keeps counting its size.
    pub(super) fn hide(&mut self, name: &str) {
        self.tables.hide(name);
    }

    /// Looks up a block.
    pub(super) fn find(&self, key: &IndexKey) -> Option<BucketPlace> {
        self.tables.find(key)
    }

    /// Removes a block from the index; `false` if it was not there.
    pub(super) fn remove_block(&mut self, key: &IndexKey) -> bool {
        self.tables.remove_block(key)
    }

    /// Removes a block from the index if it is still at this place.
    pub(super) fn forget(&mut self, key: &IndexKey, place: &BucketPlace) {
        if self.find(key).as_ref() == Some(place) {
            self.tables.remove_block(key);
        }
    }

    /// Packs of these contracts (all, if empty) that have one of the wanted blocks (any, if `None`). A pack whose
    /// blocks were forgotten may have any.
    pub(super) fn with(&self, contracts: &[Checksum], wanted: Option<&HashSet<IndexKey>>) -> Vec<Arc<str>> {
        let has = |name: &str, pack: &Pack| {
            pack.contract.is_some_and(|contract| contracts.is_empty() || contracts.contains(&contract))
                && wanted
                    .is_none_or(|wanted| pack.is_forgotten || self.tables.keys(name).any(|key| wanted.contains(key)))
        };
        self.packs.iter().filter(|(name, pack)| has(name, pack)).map(|(name, _)| Arc::clone(name)).collect()
    }

    /// The oldest packs that exceed `size` bytes or [`packs_max`]. With `again`, those that could not be
    /// deleted before come last.
    pub(super) fn beyond(&self, size: u64, again: bool) -> Vec<Arc<str>> {
        let mut bytes = self.bytes;
        let mut packs = self.packs.len();
        let too_many = self.by_age().take_while(|(_, pack)| {
            let over = bytes > size || packs > packs_max(size);
            bytes -= pack.bytes;
            packs -= 1;
            over
        });
        let new = too_many.map(|(name, _)| name).filter(|name| !self.deleting.contains(*name));
        new.chain(self.deleting.iter().filter(|_| again)).cloned().collect()
    }

    /// The oldest packs that can be deleted, as many as have so many bytes.
    pub(super) fn oldest(&self, bytes: u64) -> Vec<Arc<str>> {
        let mut left = bytes;
        let oldest = self.by_age().filter(|(name, _)| !self.deleting.contains(*name)).take_while(|(_, pack)| {
            let is_needed = left > 0;
            left = left.saturating_sub(pack.bytes);
            is_needed
        });
        oldest.map(|(name, _)| Arc::clone(name)).collect()
    }

    /// The packs in the order in which they make room. A name says when its pack was begun, but one that did not fill took
    /// blocks for [`LINGER`] after that, such as the heads of the newest values. So recent ones of these come last.
    fn by_age(&self) -> impl Iterator<Item = (&Arc<str>, &Pack)> {
        let recent = names_of(2 * LINGER);
        let lingered = self.packs.range::<str, _>((Included(&*recent), Unbounded));
        let others = self.packs.iter().filter(move |(name, pack)| ***name < *recent || pack.bytes >= PACK_BYTES);
        others.chain(lingered.filter(|(_, pack)| pack.bytes < PACK_BYTES))
    }

    /// Whether the bucket has blocks for which the index has no room.
    pub(super) fn has_forgotten(&self) -> bool {
        self.forgotten > 0
    }

    /// Whether a bucket of this size may have no further pack.
    pub(super) fn are_too_many(&self, size: u64) -> bool {
        self.packs.len() >= packs_max(size)
    }

    /// Names of all packs, oldest first.
    pub(super) fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.packs.keys()
    }

    /// Bytes of the packs with this name or a later one.
    pub(super) fn bytes_since(&self, name: &str) -> u64 {
        self.packs.range::<str, _>((Included(name), Unbounded)).map(|(_, pack)| pack.bytes).sum()
    }

    /// Number of blocks that can be found.
    pub(super) fn blocks(&self) -> usize {
        self.tables.blocks()
    }

    /// Total size of all packs.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes that compression saves in all packs.
    pub(super) fn saved_bytes(&self) -> u64 {
        self.saved_bytes
    }
}

#[cfg(test)]
mod tests {
    use weft_types::{BlockHash, Owner};

    use super::*;

    fn key(byte: u8) -> IndexKey {
        BlockHash::from_bytes([byte; 32]).index_key()
    }

    /// Packs of 100 bytes each: name, contract and blocks.
    fn packs(all: &[(&str, u64, &[u8])]) -> Packs {
        within(u64::MAX, all)
    }

    fn within(memory_max: u64, all: &[(&str, u64, &[u8])]) -> Packs {
        let mut packs = Packs::new(memory_max);
        for (name, contract, blocks) in all {
            let entry = |(page, block): (u32, &u8)| FooterEntry {
                block: BlockHash::from_bytes([*block; 32]),
                page,
                bytes: 9,
                block_bytes: 9,
                contract: Checksum::from_u64(*contract),
                owner: Owner::NOBODY,
            };
            packs.insert(&(*name).into(), 100, &(0..).zip(*blocks).map(entry).collect::<Vec<_>>());
        }
        packs
    }

    fn names(found: &[Arc<str>]) -> String {
        found.concat()
    }

    #[test]
    fn the_newer_of_two_packs_with_a_block_is_used_in_any_order_of_discovery() {
        let a = ("a", 1, &[1, 2][..]);
        let b = ("b", 1, &[2, 3][..]);
        for order in [[a, b], [b, a]] {
            let mut packs = packs(&order);
            let found = |packs: &Packs| [1, 2, 3].map(|block| packs.find(&key(block)).map(|at| at.pack.to_string()));
            assert_eq!(found(&packs), [Some("a".into()), Some("b".into()), Some("b".into())]);
            packs.remove("a");
            assert_eq!(found(&packs), [None, Some("b".into()), Some("b".into())]);
            assert_eq!((packs.bytes(), packs.blocks()), (100, 2));
        }
    }

    #[test]
    fn a_recent_pack_that_lingered_outlasts_full_ones_that_were_begun_later() {
        let mut packs = Packs::new(u64::MAX);
        let [old, heads, first, second] = [60, 3, 2, 1].map(|age| Arc::<str>::from(names_of(Duration::from_secs(age))));
        for (name, bytes) in [(&old, 100), (&heads, 100), (&first, PACK_BYTES), (&second, PACK_BYTES)] {
            packs.insert(name, bytes, &[]);
        }
        assert_eq!(packs.beyond(PACK_BYTES + 100, false), [old.clone(), first.clone()]);
        assert_eq!(packs.oldest(u64::MAX), [old, first, second, heads]);
    }

    #[test]
    fn packs_to_delete_are_the_oldest_or_those_with_cleared_blocks() {
        let mut packs = packs(&[("c", 2, &[3]), ("a", 1, &[1]), ("b", 1, &[2])]);
        assert_eq!([300, 299, 150, 0].map(|size| names(&packs.beyond(size, true))), ["", "a", "ab", "abc"]);
        let of = |contract| [Checksum::from_u64(contract)];
        assert_eq!((names(&packs.with(&[], None)), names(&packs.with(&of(1), None))), ("abc".into(), "ab".into()));
        let wanted = HashSet::from([key(2), key(3)]);
        assert_eq!(names(&packs.with(&of(1), Some(&wanted))), "b");
        packs.mark_deleting(&["a".into()]);
        assert_eq!([false, true].map(|again| names(&packs.beyond(150, again))), ["b", "ba"]);
    }

    #[test]
    fn an_unreadable_pack_counts_its_bytes_and_is_retried_with_growing_pauses() {
        let mut packs = packs(&[("4-a", 1, &[1])]);
        let mut now = Instant::now();
        let pause = Duration::from_secs(10);
        let name = Arc::from("4-b");
        for turn in [1, 2, 4] {
            packs.put_off(&name, 100, now, pause);
            assert_eq!((packs.bytes(), names(&packs.beyond(0, true))), (200, "4-a4-b".to_owned()));
            assert!(packs.due(now + pause * turn - Duration::from_millis(1)).is_empty());
            now += pause * turn;
            assert_eq!(packs.due(now), [(Arc::clone(&name), 100)]);
        }
        packs.complete = true;
        packs.clear(now, "5".to_owned(), None);
        now += LATE_FOR;
        packs.put_off(&name, 100, now, pause);
        assert!(packs.is_late(&name, now), "its table was never read, so it may have cleared blocks");
        packs.insert(&name, 100, &[]);
        assert_eq!((packs.bytes(), packs.due(now), packs.is_late(&name, now)), (200, Vec::new(), false));
    }

    #[test]
    fn a_pack_is_late_if_made_before_a_clear_and_discovered_after() {
        let mut packs = packs(&[("4-a", 1, &[1])]);
        let now = Instant::now();
        let late = |packs: &Packs, now| ["4-a", "4-b", "5-a", "6-a"].map(|name| packs.is_late(name, now));
        packs.clear(now, "5".to_owned(), None);
        assert_eq!(late(&packs, now), [false; 4], "before a full listing, any pack may be an old one");
        packs.complete = true;
        packs.clear(now, "5".to_owned(), None);
        assert_eq!(late(&packs, now), [false, true, true, false]);
        assert_eq!(late(&packs, now + LATE_FOR), [false; 4], "they may be new, from a node whose clock is behind");
    }

    #[test]
    fn a_full_index_forgets_the_oldest_blocks_but_deletes_no_pack_and_still_clears_them() {
        let all = [("c", 1, &[3][..]), ("a", 1, &[1]), ("b", 1, &[2])];
        let mut packs = within(packs(&all[..2]).tables.memory_bytes(), &all);
        assert_eq!([1, 2, 3].map(|block| packs.find(&key(block)).is_some()), [false, true, true]);
        assert!(packs.has_forgotten() && packs.beyond(300, true).is_empty());
        assert_eq!(names(&packs.with(&[], Some(&HashSet::from([key(1)])))), "a");
        packs.remove("a");
        assert!(!packs.has_forgotten());
    }
}
