//! The prompts that were sent last, for other routers to fetch.

use std::collections::VecDeque;

use weft_engines::endpoint::Number;

use crate::fingerprints::Fingerprints;

/// Records that an endpoint was sent a prompt.
#[derive(Clone, Debug)]
pub struct Note {
    /// One more than the number of the note before. The first is random, so that notes of different processes are not
    /// mistaken for each other.
    pub number: u64,
    /// Zero, which is no endpoint, once the endpoint refused the prompt.
    pub endpoint: Number,
    /// Another router sent the prompt, and reported it here.
    is_heard: bool,
    space: u64,
    prompt: Fingerprints,
}

#[derive(Debug, Default)]
pub(super) struct Notes {
    last: VecDeque<Note>,
    /// Chunks of all notes, plus one for each note.
    chunks: usize,
}

impl Note {
    /// The prompt's chunks, as keys of the history.
    pub fn chunks(&self) -> Vec<u64> {
        self.prompt.chunks().iter().map(|chunk| chunk ^ self.space).collect()
    }
}

impl Notes {
    /// Maximum of [`Notes::chunks`]: some 8 million tokens, in one megabyte, or in eight where prompts are short. A
    /// router that has just started learns this much from the others.
    const CHUNKS_MAX: usize = 1 << 17;

    pub(super) fn add(&mut self, space: u64, prompt: Fingerprints, endpoint: Number, is_heard: bool) {
        if prompt.chunks().is_empty() {
            return;
        }
        let number = self.last.back().map_or_else(|| rand::random::<u32>().into(), |last| last.number + 1);
        self.chunks += prompt.chunks().len() + 1;
        self.last.push_back(Note { number, endpoint, is_heard, space, prompt });
        while self.chunks > Self::CHUNKS_MAX {
            self.chunks -= self.last.pop_front().map_or(0, |old| old.prompt.chunks().len() + 1);
        }
    }

    /// Clears the note of a prompt that an endpoint refused: routers that have not fetched it yet need not know of it.
    pub(super) fn refused(&mut self, prompt: &Fingerprints, endpoint: Number) {
        let sent = self.last.iter_mut().rfind(|note| note.endpoint == endpoint && note.prompt == *prompt);
        if let Some(note) = sent {
            note.endpoint = 0;
        }
    }

    /// Notes after the one with this number; all, if there is no such note. Those from other routers are only for a
    /// router that has fetched nothing from here yet, and asks with 0: if it has just restarted, it gets back what it
    /// sent itself before.
    pub(super) fn after(&self, number: u64) -> Vec<Note> {
        let heard = self.last.binary_search_by_key(&number, |note| note.number).map_or(0, |at| at + 1);
        self.last.range(heard..).filter(|note| number == 0 || !note.is_heard).cloned().collect()
    }
}
