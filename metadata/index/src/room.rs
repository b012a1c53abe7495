//! Bitmap of free slots. Slots are allocated onwards from the last one, and where there is room for all blocks that are
//! stored together, so that these get consecutive slots.

use std::ops::Range;

use crate::slab::{SEGMENT_SLOTS, Slot};

/// Number of nearby segments to choose from. If none of them has a long enough free run, the one with the longest is
/// used.
const CHOICE: usize = 64;

/// Bits in a word.
const WORD: usize = u64::BITS as usize;

/// Words for the slots of a segment.
const SEGMENT_WORDS: usize = SEGMENT_SLOTS / WORD;

#[derive(Default)]
pub(crate) struct Room {
    /// A set bit is a free slot.
    words: Vec<u64>,
    /// For each segment, an upper bound on the length of its free runs, if it is less than [`WORD`].
    longest: Vec<u8>,
    free: usize,
    /// Segment in which the next search begins.
    at: usize,
}

impl Room {
    /// Total number of slots.
    pub(crate) fn slots(&self) -> usize {
        self.words.len() * WORD
    }

    pub(crate) fn free(&self) -> usize {
        self.free
    }

    pub(crate) fn bytes(&self) -> usize {
        self.words.capacity() * size_of::<u64>() + self.longest.capacity()
    }

    /// Upper bound on the bytes that another segment adds, if the lists double.
    pub(crate) fn growth_bytes(&self) -> usize {
        self.bytes() + SEGMENT_SLOTS / 8 + 8
    }

    /// Adds the slots of another segment. The next slots are taken from it.
    pub(crate) fn add_segment(&mut self) {
        self.at = self.longest.len();
        self.words.resize(self.words.len() + SEGMENT_WORDS, u64::MAX);
        self.longest.push(WORD as u8);
        self.free += SEGMENT_SLOTS;
    }

    /// Bitmap of the slots in this stretch of 64 that are not free.
    pub(crate) fn taken(&self, stretch: usize) -> u64 {
        !self.words[stretch]
    }

    /// Whether this slot is free.
    #[inline]
    pub(crate) fn is_free(&self, slot: Slot) -> bool {
        self.words[slot as usize / WORD] >> (slot as usize % WORD) & 1 == 1
    }

    /// Takes up to `wanted` consecutive slots, at most 64. Prefers those from `slot` on if enough are free there, then
    /// the next free run that is long enough, then the longest one nearby.
    pub(crate) fn take(&mut self, slot: Slot, wanted: usize) -> Option<Range<Slot>> {
        if self.free == 0 {
            return None;
        }
        let mut begin = slot as usize;
        if self.free_from(begin) < wanted {
            begin = self.run_for(wanted);
        }
        let count = self.free_from(begin).min(wanted);
        let slots = number(begin)..number(begin + count);
        self.mark(&slots, |word, bits| word & !bits);
        self.free -= count;
        Some(slots)
    }

    /// Number of free slots from this one on, up to 64, and only in its segment.
    #[inline]
    fn free_from(&self, slot: usize) -> usize {
        let word = slot / WORD;
        let bit = slot % WORD;
        let Some(bits) = self.words.get(word) else { return 0 };
        let free = (bits >> bit).trailing_ones() as usize;
        if free < WORD - bit || (word + 1).is_multiple_of(SEGMENT_WORDS) {
            return free;
        }
        free + self.words[word + 1].trailing_ones().min(bit as u32) as usize
    }

    /// Changes the bits of these slots.
    #[inline]
    fn mark(&mut self, slots: &Range<Slot>, change: impl Fn(u64, u64) -> u64) {
        let mut at = slots.start as usize;
        let end = slots.end as usize;
        while at < end {
            let bits = (end - at).min(WORD - at % WORD);
            let word = &mut self.words[at / WORD];
            *word = change(*word, u64::MAX >> (WORD - bits) << (at % WORD));
            at += bits;
        }
    }

    /// Finds the first slot of a free run for [`Room::take`]. At least one slot must be free.
    fn run_for(&mut self, wanted: usize) -> usize {
        loop {
            self.at = self.choose(wanted);
            let (begin, length) = self.longest_run(self.at, wanted);
            if length >= wanted {
                return begin;
            }
            // This fits a byte: the run is shorter than `wanted`, which is at most 64.
            let expected = std::mem::replace(&mut self.longest[self.at], length as u8);
            if length == usize::from(expected) {
                return begin;
            }
        }
    }

    /// Chooses the next segment that may have a long enough free run. If there is none nearby, chooses the one that may
    /// have the longest.
    fn choose(&self, wanted: usize) -> usize {
        let segments = self.longest.len();
        let longest =
            |segments: Range<usize>| self.longest[segments].iter().fold(0, |longest, length| longest.max(*length));
        let near = self.at..segments.min(self.at + CHOICE);
        let most = match longest(near.clone()).max(longest(0..self.at.min(CHOICE - near.len()))) {
            0 => longest(0..segments),
            most => most,
        };
        let enough = most.min(wanted as u8);
        let mut onwards = (self.at..segments).chain(0..self.at);
        onwards.find(|segment| self.longest[*segment] >= enough).unwrap_or(self.at)
    }

    /// Returns the start and length of the first free run of a segment that is long enough, or else of its longest one.
    fn longest_run(&self, segment: usize, wanted: usize) -> (usize, usize) {
        let mut best = 0;
        let mut longest = 0;
        // Length of the free run that ends at the current slot.
        let mut length = 0;
        let first = segment * SEGMENT_WORDS;
        for (at, &word) in (first..).zip(&self.words[first..first + SEGMENT_WORDS]) {
            if word == 0 {
                length = 0;
                continue;
            }
            let mut bit = 0;
            while bit < WORD {
                let rest = word >> bit;
                let ones = rest.trailing_ones() as usize;
                length += ones;
                bit += ones;
                if length > longest {
                    (best, longest) = (at * WORD + bit - length, length);
                    if longest >= wanted {
                        return (best, longest);
                    }
                }
                if bit < WORD {
                    length = 0;
                    bit += ((rest >> ones).trailing_zeros() as usize).min(WORD - bit);
                }
            }
        }
        (best, longest)
    }

    /// Frees slots of one segment that were taken.
    #[inline]
    pub(crate) fn give(&mut self, slots: Range<Slot>) {
        if slots.is_empty() {
            return;
        }
        self.mark(&slots, |word, bits| word | bits);
        self.free += slots.len();
        // The free run that now includes these slots may begin before them.
        let word = slots.start as usize / WORD;
        let bit = slots.start as usize % WORD;
        let before = (self.words[word] << 1 << (WORD - 1 - bit)).leading_ones() as usize;
        let length = if before < bit { before + self.free_from(slots.start as usize) } else { WORD };
        let longest = &mut self.longest[word / SEGMENT_WORDS];
        *longest = (*longest).max(length.min(WORD) as u8);
    }
}

fn number(slot: usize) -> Slot {
    Slot::try_from(slot).expect("slots have 28 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A bitmap in which only these runs are free, given by first slot and length.
    fn with_free(runs: &[(usize, usize)]) -> Room {
        let mut room = Room::default();
        room.add_segment();
        room.add_segment();
        room.words.fill(0);
        room.longest.fill(0);
        (room.free, room.at) = (0, 0);
        runs.iter().for_each(|(first, length)| room.give(number(*first)..number(first + length)));
        room
    }

    /// Takes slots, and returns the first one and their number.
    fn taken(room: &mut Room, slot: Slot, wanted: usize) -> Option<(Slot, usize)> {
        room.take(slot, wanted).map(|slots| (slots.start, slots.len()))
    }

    #[test]
    fn the_next_run_that_is_long_enough_is_taken() {
        let runs = [(0, 3), (10, 1), (60, 9), (100, 20), (200, 50), (1_599, 1)];
        for (wanted, first) in [(1, 0), (3, 0), (4, 60), (9, 60), (10, 100), (21, 200), (50, 200)] {
            assert_eq!(taken(&mut with_free(&runs), Slot::MAX, wanted), Some((first, wanted)), "wanted {wanted}");
        }
        assert_eq!(taken(&mut with_free(&runs), Slot::MAX, 51), Some((200, 50)), "the longest");
        assert_eq!(taken(&mut with_free(&runs), 61, 8), Some((61, 8)), "behind the last");
        assert_eq!(taken(&mut with_free(&runs), 61, 9), Some((60, 9)), "behind the last is too little");
    }

    #[test]
    fn a_run_ends_with_its_segment() {
        let mut room = with_free(&[(1_590, 10), (1_600, 10)]);
        let mut both = [taken(&mut room, Slot::MAX, 20), taken(&mut room, Slot::MAX, 20)];
        both.sort_unstable();
        assert_eq!(both, [Some((1_590, 10)), Some((1_600, 10))]);
    }

    #[test]
    fn the_end_and_the_beginning_are_no_run() {
        let mut room = with_free(&[(0, 2), (3_190, 10)]);
        room.at = 1;
        assert_eq!(taken(&mut room, Slot::MAX, 11), Some((3_190, 10)));
    }

    #[test]
    fn every_free_slot_is_taken_once() {
        let mut room = with_free(&[(5, 1), (63, 2), (128, 64), (1_599, 1)]);
        let mut taken: Vec<Slot> = std::iter::from_fn(|| room.take(Slot::MAX, 7)).flatten().collect();
        taken.sort_unstable();
        let all: Vec<Slot> = [5, 63, 64].into_iter().chain(128..192).chain([1_599]).collect();
        assert_eq!((taken, room.free()), (all, 0));
    }
}
