//! A hash table from blocks to their places in lists that its owner keeps, for tens of millions of blocks.
//!
//! A table that doubles needs three times its memory for a moment, and is then more than half empty. This one has 256
//! parts, each of which grows by a quarter on its own. So its memory is known: 10 to 12.5 bytes a block.
//!
//! A word holds a place and 24 bits of the block's name, which say where the word belongs in its part. So growing and
//! removing read no list. Parts are probed linearly, and a removal closes its gap.

/// Parts of a table, as a power of two.
const PART_BITS: u32 = 8;

/// Bits of a name that a word holds.
const TAG_BITS: u32 = u64::BITS - PlaceTable::PLACE_BITS;

/// Places of blocks, by [name](weft_types::BlockHash::name). Several blocks may have the same name.
#[derive(Debug)]
pub struct PlaceTable {
    parts: Vec<Part>,
    len: usize,
}

/// At most four fifths of the words are used; the others are 0.
#[derive(Debug, Default)]
struct Part {
    words: Box<[u64]>,
    len: usize,
}

impl PlaceTable {
    /// A place is a number of so many bits, not all of which are set.
    pub const PLACE_BITS: u32 = 40;

    /// Makes room for so many blocks in all.
    pub fn reserve(&mut self, blocks: usize) {
        let mean = blocks >> PART_BITS;
        for part in &mut self.parts {
            // Four standard deviations more, or half of the parts would grow at once.
            part.make_room(mean + 4 * mean.isqrt());
        }
    }

    /// The place of a block with this name for which `is_it` holds.
    pub fn find(&self, name: u64, is_it: impl Fn(u64) -> bool) -> Option<u64> {
        let (part, tag) = split(name);
        let part = &self.parts[part];
        part.position(tag, is_it).map(|at| place_of(part.words[at]))
    }

    /// Adds the place of a block that has none.
    pub fn insert(&mut self, name: u64, place: u64) {
        debug_assert!(place + 1 < 1 << Self::PLACE_BITS);
        let (part, tag) = split(name);
        let part = &mut self.parts[part];
        if !part.has_room(part.len + 1) {
            part.make_room(part.len + part.len / 4 + 4);
        }
        part.put(tag << Self::PLACE_BITS | (place + 1));
        part.len += 1;
        self.len += 1;
    }

    /// Removes what [`PlaceTable::find`] finds, and returns it.
    pub fn remove(&mut self, name: u64, is_it: impl Fn(u64) -> bool) -> Option<u64> {
        let (part, tag) = split(name);
        let part = &mut self.parts[part];
        let at = part.position(tag, is_it)?;
        let place = place_of(part.words[at]);
        part.close_gap(at);
        part.len -= 1;
        self.len -= 1;
        Some(place)
    }

    /// Number of blocks.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no blocks.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Memory that the table takes, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.parts.iter().map(|part| size_of::<Part>() + size_of_val(&*part.words)).sum()
    }
}

impl Default for PlaceTable {
    fn default() -> Self {
        Self { parts: std::iter::repeat_with(Part::default).take(1 << PART_BITS).collect(), len: 0 }
    }
}

impl Part {
    fn has_room(&self, blocks: usize) -> bool {
        5 * blocks <= 4 * self.words.len()
    }

    fn make_room(&mut self, blocks: usize) {
        if self.has_room(blocks) {
            return;
        }
        let before = std::mem::replace(&mut self.words, vec![0; (5 * blocks).div_ceil(4)].into());
        for word in before.into_iter().filter(|word| *word != 0) {
            self.put(word);
        }
    }

    /// Where the search for a tag begins.
    fn home(&self, tag: u64) -> usize {
        ((tag * self.words.len() as u64) >> TAG_BITS) as usize
    }

    fn after(&self, at: usize) -> usize {
        if at + 1 == self.words.len() { 0 } else { at + 1 }
    }

    fn position(&self, tag: u64, is_it: impl Fn(u64) -> bool) -> Option<usize> {
        let mut at = self.home(tag);
        loop {
            let word = *self.words.get(at).filter(|word| **word != 0)?;
            if tag_of(word) == tag && is_it(place_of(word)) {
                return Some(at);
            }
            at = self.after(at);
        }
    }

    fn put(&mut self, word: u64) {
        let mut at = self.home(tag_of(word));
        while self.words[at] != 0 {
            at = self.after(at);
        }
        self.words[at] = word;
    }

    /// Empties a word, and moves those behind it forward whose search would end there.
    fn close_gap(&mut self, mut gap: usize) {
        let words = self.words.len();
        let mut at = self.after(gap);
        while self.words[at] != 0 {
            let steps_from = |from: usize| if from <= at { at - from } else { at + words - from };
            if steps_from(self.home(tag_of(self.words[at]))) >= steps_from(gap) {
                self.words[gap] = self.words[at];
                gap = at;
            }
            at = self.after(at);
        }
        self.words[gap] = 0;
    }
}

/// The part and the tag of a name. Clients may choose hashes that differ in a few bits only, so all bits are mixed.
fn split(name: u64) -> (usize, u64) {
    let mixed = name.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - PART_BITS - TAG_BITS);
    ((mixed >> TAG_BITS) as usize, mixed % (1 << TAG_BITS))
}

fn tag_of(word: u64) -> u64 {
    word >> PlaceTable::PLACE_BITS
}

fn place_of(word: u64) -> u64 {
    word % (1 << PlaceTable::PLACE_BITS) - 1
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn every_place_is_found_while_blocks_come_and_go() {
        let mut dice = ChaCha8Rng::seed_from_u64(1);
        // Three blocks have the same name.
        let names: Vec<u64> = (0..2000).flat_map(|_| [dice.random(); 3]).collect();
        let mut held = vec![false; names.len()];
        let mut table = PlaceTable::default();
        for _ in 0..200_000 {
            let block = dice.random_range(0..names.len());
            let place = block as u64;
            assert_eq!(table.find(names[block], |other| other == place), held[block].then_some(place));
            match held[block] {
                true => assert_eq!(table.remove(names[block], |other| other == place), Some(place)),
                false => table.insert(names[block], place),
            }
            held[block] = !held[block];
        }
        assert_eq!(table.len(), held.iter().filter(|held| **held).count());
    }

    #[test]
    fn memory_grows_evenly_and_not_with_turnover() {
        let mut dice = ChaCha8Rng::seed_from_u64(1);
        let names: Vec<u64> = (0..1_000_000).map(|_| dice.random()).collect();
        let mut table = PlaceTable::default();
        for (block, name) in names.iter().enumerate() {
            table.insert(*name, block as u64);
            if let Some(oldest) = block.checked_sub(300_000) {
                table.remove(names[oldest], |place| place == oldest as u64).unwrap();
            }
            if block >= 50_000 && block % 5000 == 0 {
                assert!(table.memory_bytes() <= 13 * table.len(), "{} for {}", table.memory_bytes(), table.len());
            }
        }
    }
}
