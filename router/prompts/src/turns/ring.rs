//! The latest turns, by their keys. Every request passes this, so it allocates nothing for one, and a key displaces any other
//! in its slot.

use super::turn::Turn;

/// Most turns, in 16 MB: those of ten minutes at 100 requests a second.
const TURNS_MAX: usize = 1 << 16;
const SLOTS: usize = 8 * TURNS_MAX;

#[derive(Debug)]
pub(super) struct Ring {
    /// Each with whether it came to this router.
    turns: Vec<(Turn, bool)>,
    /// Number of the next turn.
    next: u64,
    /// The position of a turn, and above it 16 bits of its key.
    slots: Vec<u32>,
}

impl Default for Ring {
    fn default() -> Self {
        Self { turns: Vec::with_capacity(TURNS_MAX), next: 0, slots: vec![0; SLOTS] }
    }
}

impl Ring {
    /// The latest turn with this key.
    pub(super) fn get(&self, key: u64) -> Option<&Turn> {
        let at = (key != 0).then(|| self.slots[key as usize % SLOTS] ^ label(key))?;
        let (turn, _) = self.turns.get(at as usize)?;
        turn.keys.all().any(|own| own == key).then_some(turn)
    }

    pub(super) fn add(&mut self, turn: Turn, is_own: bool) {
        let at = self.next as usize % TURNS_MAX;
        self.next += 1;
        for key in turn.keys.all() {
            self.slots[key as usize % SLOTS] = label(key) | at as u32;
        }
        match self.turns.get_mut(at) {
            Some(oldest) => *oldest = (turn, is_own),
            None => self.turns.push((turn, is_own)),
        }
    }

    /// This router's own among the last `max` turns from a number on, and the next number.
    pub(super) fn own_from(&self, number: u64, max: u64) -> (Vec<Turn>, u64) {
        let numbers = number.max(self.next.saturating_sub(max))..self.next;
        let turns = numbers.map(|number| self.turns[number as usize % TURNS_MAX]);
        (turns.filter_map(|(turn, is_own)| is_own.then_some(turn)).collect(), self.next)
    }
}

fn label(key: u64) -> u32 {
    (key >> 48 << 16) as u32
}
