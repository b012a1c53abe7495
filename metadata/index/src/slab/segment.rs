//! Access to single slots of a segment.

use std::ops::Range;

use super::runs::{Boundaries, bits_after_first, stretches};
use super::{LINE_SLOTS, SEGMENT_SLOTS, SPAN_SLOTS};
use crate::atomic::{AtomicU32, AtomicU64, Ordering, fence};
use crate::key::{Fingerprint, Key};
use crate::sets::SetId;

#[cfg(not(feature = "shuttle"))]
const _: () = assert!(size_of::<CacheLine>() == 64, "21 bytes a block, as 100 million of them depend on");

/// [`SEGMENT_SLOTS`] slots.
pub(crate) struct Segment {
    pub(super) lines: [CacheLine; SEGMENT_SLOTS / LINE_SLOTS],
    pub(super) boundaries: [Boundaries; SEGMENT_SLOTS / SPAN_SLOTS],
    /// First halves of the keys.
    pub(super) highs: [AtomicU64; SEGMENT_SLOTS],
}

#[repr(align(64))]
pub(super) struct CacheLine {
    pub(super) sums: [AtomicU64; LINE_SLOTS],
    tags: [AtomicU32; LINE_SLOTS],
    /// Incremented before keys of these slots change.
    version: AtomicU32,
}

/// The set of a slot, and whether its sum begins a new run.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Tag(u32);

impl Tag {
    const BEGINS: u32 = 1 << 31;

    /// Whether the slot's sum has only the fingerprint of its own block.
    const fn begins(self) -> bool {
        self.0 & Self::BEGINS != 0
    }

    const fn set(self) -> SetId {
        SetId::from_bits(self.0 & !Self::BEGINS)
    }

    /// The tag with another set.
    const fn with(self, set: SetId) -> Self {
        Self(self.0 & Self::BEGINS | set.to_bits())
    }
}

impl Segment {
    pub(super) const fn new() -> Self {
        Self {
            lines: [const { CacheLine::new() }; SEGMENT_SLOTS / LINE_SLOTS],
            boundaries: [const { Boundaries::new() }; SEGMENT_SLOTS / SPAN_SLOTS],
            highs: [const { AtomicU64::new(0) }; SEGMENT_SLOTS],
        }
    }

    /// The set of a slot if it has the block with this fingerprint, else [`SetId::FREE`]. For readers;
    /// [`Segment::write`] explains why the result is consistent.
    #[inline]
    pub(crate) fn read(&self, at: usize, fingerprint: Fingerprint) -> SetId {
        let (line, lane) = self.line(at);
        let mut before = line.version.load(Ordering::Acquire);
        loop {
            let tag = line.tag(lane);
            let same = self.fingerprint_with(at, tag) == fingerprint;
            fence(Ordering::Acquire);
            // For the first slot of a line, the sum before it is in another line. That sum changes only after the slot
            // was freed, which changes its tag.
            let kept = line.tag(lane) == tag;
            let after = line.version.load(Ordering::Relaxed);
            if kept && after == before {
                return if same { tag.set() } else { SetId::FREE };
            }
            before = line.version.load(Ordering::Acquire);
        }
    }

    /// The set of a slot, whatever its key.
    #[inline]
    pub(crate) fn set(&self, at: usize) -> SetId {
        let (line, lane) = self.line(at);
        line.tag(lane).set()
    }

    /// Writes blocks with this set into free slots. `keys` has the first half and the fingerprint of each key. For the
    /// writer.
    ///
    /// Between two loads of a reader, a slot may be freed and get another key. So the line's version is incremented
    /// before its keys change. If a reader finds the same version before and after its other loads, no key of the line
    /// has begun to change in between. A change that began earlier is complete, since the tag says *free* until then.
    #[inline]
    pub(super) fn write(&self, slots: Range<usize>, set: SetId, keys: impl Iterator<Item = (u64, Fingerprint)>) {
        // The blocks continue the run before them if it has the same set.
        let at = slots.start;
        let goes_on = at > 0 && self.set(at - 1) == set;
        let (mut sum, mut tag) = if goes_on { (self.sum(at - 1), Tag(0)) } else { (0, Tag(Tag::BEGINS)) };
        let mut keys = self.highs[slots.clone()].iter().zip(keys);
        for (line, lanes) in self.lines(slots.clone()) {
            line.version.store(line.version.load(Ordering::Relaxed).wrapping_add(1), Ordering::Release);
            fence(Ordering::Release);
            let cells = line.sums[lanes.clone()].iter().zip(&line.tags[lanes]);
            for ((sum_at, tag_at), (high_at, (high, fingerprint))) in cells.zip(&mut keys) {
                sum = sum.wrapping_add(fingerprint.to_bits());
                sum_at.store(sum, Ordering::Relaxed);
                high_at.store(high, Ordering::Relaxed);
                // This store publishes the block to readers.
                tag_at.store(tag.with(set).0, Ordering::Release);
                tag = Tag(0);
            }
        }
        for slots in stretches(slots) {
            let boundaries = self.boundaries_by(slots.start);
            boundaries.store(boundaries.load(Ordering::Relaxed) & !bits_after_first(&slots), Ordering::Release);
            self.join(slots.start);
        }
    }

    /// Frees slots. For the writer.
    #[inline]
    pub(crate) fn free(&self, slots: Range<usize>) {
        for slots in stretches(slots) {
            self.mark_boundaries(&slots);
            self.store_set(slots, SetId::FREE);
        }
    }

    /// Changes the set of occupied slots, which must all have the same one. For the writer.
    #[inline]
    pub(crate) fn change_set(&self, slots: Range<usize>, set: SetId) {
        for slots in stretches(slots) {
            let boundaries = self.boundaries_by(slots.start);
            let joined = bits_after_first(&slots) & !boundaries.load(Ordering::Relaxed);
            self.mark_boundaries(&slots);
            self.store_set(slots.clone(), set);
            boundaries.store(boundaries.load(Ordering::Relaxed) & !joined, Ordering::Release);
            self.join(slots.start);
            self.join(slots.end);
        }
    }

    #[inline]
    fn store_set(&self, slots: Range<usize>, set: SetId) {
        for (line, lanes) in self.lines(slots) {
            for tag in &line.tags[lanes] {
                tag.store(Tag(tag.load(Ordering::Relaxed)).with(set).0, Ordering::Release);
            }
        }
    }

    /// Whether the next slot's sum continues the sum of this free slot, which therefore cannot be reused yet. For the
    /// writer.
    #[inline]
    pub(crate) fn is_needed(&self, at: usize) -> bool {
        let behind = at + 1;
        if behind == SEGMENT_SLOTS {
            return false;
        }
        let (line, lane) = self.line(behind);
        let tag = line.tag(lane);
        tag.set() != SetId::FREE && !tag.begins()
    }

    /// Whether a slot has this key. Meaningless if the slot is free. For the writer.
    #[inline]
    pub(super) fn has(&self, at: usize, key: Key, fingerprint: Fingerprint) -> bool {
        self.fingerprint(at) == fingerprint && self.high(at) == key.high
    }

    /// The first half of a slot's key.
    #[inline]
    pub(crate) fn high(&self, at: usize) -> u64 {
        self.highs[at].load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn fingerprint(&self, at: usize) -> Fingerprint {
        let (line, lane) = self.line(at);
        self.fingerprint_with(at, line.tag(lane))
    }

    /// The fingerprint of the block in a slot with this tag.
    #[inline]
    fn fingerprint_with(&self, at: usize, tag: Tag) -> Fingerprint {
        Fingerprint::from_bits(self.sum(at).wrapping_sub(self.base_with(at, tag)))
    }

    /// The sum that a slot's own sum continues, or 0 if it begins a new one.
    #[inline]
    pub(super) fn base(&self, at: usize) -> u64 {
        let (line, lane) = self.line(at);
        self.base_with(at, line.tag(lane))
    }

    #[inline]
    fn base_with(&self, at: usize, tag: Tag) -> u64 {
        if tag.begins() || at == 0 { 0 } else { self.sum(at - 1) }
    }

    #[inline]
    pub(super) fn sum(&self, at: usize) -> u64 {
        let (line, lane) = self.line(at);
        line.sums[lane].load(Ordering::Relaxed)
    }

    /// Whether a slot continues the run of the slot before it.
    #[inline]
    pub(super) fn continues_run(&self, at: usize) -> bool {
        let (line, lane) = self.line(at);
        let tag = line.tag(lane);
        at > 0 && !tag.begins() && tag.set() != SetId::FREE && tag.set() == self.set(at - 1)
    }

    /// The lines of these slots, each with the range of the slots in it.
    #[inline]
    pub(super) fn lines(&self, slots: Range<usize>) -> impl DoubleEndedIterator<Item = (&CacheLine, Range<usize>)> {
        (slots.start / LINE_SLOTS..slots.end.div_ceil(LINE_SLOTS)).map(move |number| {
            let at = number * LINE_SLOTS;
            (&self.lines[number], slots.start.saturating_sub(at)..LINE_SLOTS.min(slots.end - at))
        })
    }

    #[inline]
    fn line(&self, at: usize) -> (&CacheLine, usize) {
        (&self.lines[at / LINE_SLOTS], at % LINE_SLOTS)
    }
}

impl CacheLine {
    const fn new() -> Self {
        Self {
            sums: [const { AtomicU64::new(0) }; LINE_SLOTS],
            tags: [const { AtomicU32::new(SetId::FREE.to_bits()) }; LINE_SLOTS],
            version: AtomicU32::new(0),
        }
    }

    #[inline]
    fn tag(&self, lane: usize) -> Tag {
        Tag(self.tags[lane].load(Ordering::Acquire))
    }
}
