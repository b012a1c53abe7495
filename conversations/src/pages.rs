//! Lists of chained hashes in pages, so that a common prefix is stored once.

use std::iter::successors;
use std::sync::Arc;

use hashbrown::HashMap;
use weft_types::BlockHash;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Hashes in a page. A list copies half a page of its prefix on average, and waits for memory once a page when it is read.
pub(crate) const PAGE: usize = 16;

/// A hash that also stands for all before it.
pub(crate) trait Chained: Copy {
    fn name(&self) -> u64;
}

impl Chained for u64 {
    fn name(&self) -> u64 {
        *self
    }
}

impl Chained for BlockHash {
    fn name(&self) -> u64 {
        Self::name(self)
    }
}

#[derive(Debug)]
pub(crate) struct Page<T> {
    pub(crate) id: u64,
    pub(crate) hashes: [T; PAGE],
    before: Option<Arc<Self>>,
}

impl<T> Drop for Page<T> {
    /// Thousands of nested calls would overflow the stack.
    fn drop(&mut self) {
        while let Some(mut before) = self.before.take().and_then(Arc::into_inner) {
            self.before = before.before.take();
        }
    }
}

/// Full pages, and the hashes after them.
#[derive(Debug)]
pub(crate) struct List<T> {
    last: Option<Arc<Page<T>>>,
    pub(crate) rest: Box<[T]>,
    pub(crate) len: usize,
}

impl<T: Chained> List<T> {
    /// From the last one to the first.
    pub(crate) fn pages(&self) -> impl Iterator<Item = &Page<T>> {
        successors(self.last.as_deref(), |page| page.before.as_deref())
    }

    pub(crate) fn to_vec(&self) -> Vec<T> {
        self.after(|_| false).1
    }

    /// Id of the last page that `is_known`, and the hashes after it.
    pub(crate) fn after(&self, mut is_known: impl FnMut(u64) -> bool) -> (Option<u64>, Vec<T>) {
        let mut parts = vec![&self.rest[..]];
        let mut known = None;
        for page in self.pages() {
            if is_known(page.id) {
                known = Some(page.id);
                break;
            }
            parts.push(&page.hashes);
        }
        parts.reverse();
        (known, parts.concat())
    }
}

/// All pages that lists have, each with the number of pages and lists that follow it directly.
#[derive(Debug)]
pub(crate) struct Pages<T>(HashMap<u64, (Arc<Page<T>>, u32)>);

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T: Chained> Pages<T> {
    /// Memory of all pages, with their counters and their entries in the map.
    pub(crate) fn bytes(&self) -> usize {
        self.0.len() * (size_of::<Page<T>>() + 64)
    }

    /// Makes a list, which has to be [released](Self::release). Also returns the id of the last page that was here before.
    pub(crate) fn share(&mut self, hashes: &[T]) -> (List<T>, Option<u64>) {
        let (full, rest) = hashes.as_chunks::<PAGE>();
        let following = |id: &mut u64, page: &[T; PAGE]| {
            *id = xxh3_64_with_seed(&page[PAGE - 1].name().to_le_bytes(), *id);
            Some(*id)
        };
        let ids: Vec<u64> = full.iter().scan(0, following).collect();
        let known = ids.partition_point(|id| self.0.contains_key(id));
        let shared = ids[..known].last().copied();
        let mut last = None;
        if let Some((page, followers)) = shared.and_then(|id| self.0.get_mut(&id)) {
            *followers += 1;
            last = Some(Arc::clone(page));
        }
        for (&id, &hashes) in ids.iter().zip(full).skip(known) {
            let page = Arc::new(Page { id, hashes, before: last });
            self.0.insert(id, (Arc::clone(&page), 1));
            last = Some(page);
        }
        (List { last, rest: rest.into(), len: hashes.len() }, shared)
    }

    /// Drops the pages that no other list has.
    pub(crate) fn release(&mut self, list: &List<T>) {
        for page in list.pages() {
            if let Some((_, followers @ 2..)) = self.0.get_mut(&page.id) {
                *followers -= 1;
                return;
            }
            self.0.remove(&page.id);
        }
    }

    /// An early hash of the part of a list that no other one has.
    pub(crate) fn own(&self, list: &List<T>) -> Option<T> {
        let is_own = |page: &&Page<T>| self.0.get(&page.id).is_some_and(|(_, followers)| *followers == 1);
        let first = list.pages().take_while(is_own).last();
        first.map_or(&list.rest[..], |page| &page.hashes).last().copied()
    }

    /// Undoes [`List::after`]; `None`: that page is not here.
    pub(crate) fn complete(&self, known: Option<u64>, after: Vec<T>) -> Option<Vec<T>> {
        let Some(known) = known else { return Some(after) };
        let (page, _) = self.0.get(&known)?;
        Some(List { last: Some(Arc::clone(page)), rest: after.into(), len: 0 }.to_vec())
    }
}
