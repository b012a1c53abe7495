//! In-memory index of the log: the position of each entry on disk, and the most recent entries themselves. Pure.
//!
//! # Invariants
//! - `places` has consecutive indices, which start right after `purged` if anything was purged;
//! - `tail` has the last `tail.len()` entries of `places`, including all that are not on disk yet.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::log::record;
use crate::raft::{Entry, LogId};
use crate::volume::VolumeFile;

/// Position of a record on disk.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    pub(crate) file: Arc<dyn VolumeFile>,
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
}

/// One entry of the log; `location` is `None` until it is durable.
#[derive(Clone, Debug)]
struct EntryPlace {
    id: LogId,
    location: Option<Location>,
    /// Total size of the entries up to this one, counted from an arbitrary start: only differences are meaningful.
    end: u64,
}

/// An entry that was found in memory, or its position on disk.
#[derive(Debug)]
pub(crate) enum FoundEntry {
    Entry(Entry),
    OnDisk(LogId, Location),
}

#[derive(Debug)]
pub(crate) struct Contents {
    places: VecDeque<EntryPlace>,
    purged: Option<LogId>,
    tail: VecDeque<Entry>,
    tail_bytes: usize,
    tail_bytes_max: usize,
}

impl Contents {
    pub(crate) fn new(tail_bytes_max: usize) -> Self {
        Self { places: VecDeque::new(), purged: None, tail: VecDeque::new(), tail_bytes: 0, tail_bytes_max }
    }

    pub(crate) fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// Id of the last entry, or of the last purged one if there are no entries.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.places.back().map(|place| place.id).or(self.purged)
    }

    pub(crate) fn first_index(&self) -> Option<u64> {
        self.places.front().map(|place| place.id.index)
    }

    /// Id of the first entry whose index is at least `index`.
    pub(crate) fn first_from(&self, index: u64) -> Option<LogId> {
        self.places.get(self.position(index).unwrap_or(0)).map(|place| place.id)
    }

    /// Index that the next entry must have. `None`: the log is new, and takes any.
    pub(crate) fn next_index(&self) -> Option<u64> {
        self.last().map(|id| id.index + 1)
    }

    pub(crate) fn entries(&self) -> usize {
        self.places.len()
    }

    /// Adds a new entry, which is not on disk yet.
    pub(crate) fn push(&mut self, entry: Entry) {
        let bytes = record::entry_bytes(&entry);
        self.tail_bytes += bytes;
        self.places.push_back(EntryPlace { id: entry.log_id, location: None, end: self.end_after(bytes) });
        self.tail.push_back(entry);
    }

    /// Adds an entry that was found on disk at start.
    pub(crate) fn push_recovered(&mut self, id: LogId, location: Location) {
        self.places.push_back(EntryPlace { id, end: self.end_after(location.bytes), location: Some(location) });
    }

    fn end_after(&self, bytes: usize) -> u64 {
        self.places.back().map_or(0, |place| place.end) + bytes as u64
    }

    /// Index of the last entry that may be purged so that at least `keep` bytes of entries up to index `covered`
    /// remain. `None`: all must be kept.
    pub(crate) fn purgeable(&self, covered: u64, keep: u64) -> Option<u64> {
        let last = self.position(covered)?.min(self.places.len() - 1);
        let end = self.places[last].end;
        let many = self.places.partition_point(|place| place.end + keep <= end);
        Some(self.places.get(many.checked_sub(1)?)?.id.index)
    }

    /// Drops all entries found so far, since the entries that followed them were in segments that are removed.
    pub(crate) fn forget_recovered(&mut self) {
        self.places.clear();
    }

    /// Records the position of an entry that is now durable, so that it may be dropped from memory. Ignored if the
    /// entry was truncated meanwhile.
    pub(crate) fn place(&mut self, id: LogId, location: Location) {
        if let Some(at) = self.position(id.index)
            && let Some(place) = self.places.get_mut(at)
            && place.id == id
        {
            place.location = Some(location);
        }
        self.trim();
    }

    /// Drops the entries from index `since` on.
    pub(crate) fn truncate(&mut self, since: u64) {
        while self.places.back().is_some_and(|place| place.id.index >= since) {
            self.places.pop_back();
        }
        while let Some(entry) = self.tail.pop_back_if(|entry| entry.log_id.index >= since) {
            self.tail_bytes -= record::entry_bytes(&entry);
        }
    }

    /// Drops the entries up to `upto`. The log need not have had that entry.
    pub(crate) fn purge(&mut self, upto: LogId) {
        if self.purged.is_none_or(|purged| purged.index < upto.index) {
            self.purged = Some(upto);
        }
        while self.places.front().is_some_and(|place| place.id.index <= upto.index) {
            self.places.pop_front();
        }
        while let Some(entry) = self.tail.pop_front_if(|entry| entry.log_id.index <= upto.index) {
            self.tail_bytes -= record::entry_bytes(&entry);
        }
    }

    /// The available entries of `range`, in order, up to `bytes_max` bytes in total, but at least one if there is any.
    pub(crate) fn find(&self, range: Range<u64>, bytes_max: usize) -> Vec<FoundEntry> {
        let tail_first = self.tail.front().map_or(u64::MAX, |entry| entry.log_id.index);
        let mut found = Vec::new();
        let mut bytes = 0;
        let start = self.first_index().map_or(range.start, |first| first.max(range.start));
        for index in start..range.end {
            let Some(place) = self.position(index).and_then(|at| self.places.get(at)) else { break };
            let (size, item) = match &place.location {
                _ if index >= tail_first => {
                    let entry = &self.tail[usize::try_from(index - tail_first).expect("the tail is in memory")];
                    (record::entry_bytes(entry), FoundEntry::Entry(entry.clone()))
                }
                Some(location) => (location.bytes, FoundEntry::OnDisk(place.id, location.clone())),
                None => unreachable!("an entry that is not on disk is in the tail"),
            };
            bytes += size;
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            found.push(item);
        }
        found
    }

    fn position(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.first_index()?)?).ok()
    }

    /// Drops the oldest entries from memory, as far as they are on disk.
    fn trim(&mut self) {
        while self.tail_bytes > self.tail_bytes_max
            && let Some(entry) = self.tail.front()
            && self.is_on_disk(entry.log_id.index)
        {
            self.tail_bytes -= record::entry_bytes(entry);
            self.tail.pop_front();
        }
    }

    /// Whether an entry that is in memory is also on disk.
    fn is_on_disk(&self, index: u64) -> bool {
        let at = self.places.front().map_or(0, |first| index - first.id.index);
        let place = usize::try_from(at).ok().and_then(|at| self.places.get(at));
        place.is_some_and(|place| place.location.is_some())
    }
}
