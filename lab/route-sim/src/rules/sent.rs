//! What routers know of engines that do not report their caches: the prompts that they sent there.

use weft_engines::endpoint::KeptShare;
use weft_prompts::fingerprints::Fingerprints;
use weft_prompts::history::History;

use crate::{Request, View};

/// The history of each router, which they exchange as real ones do.
pub(super) struct Sent {
    histories: Vec<History>,
    /// For each router, the last note that it has from each of the others.
    heard: Vec<Vec<u64>>,
    /// The number that stands for each replica in the histories.
    numbers: Vec<u16>,
    /// What each router has learnt of each replica.
    kept: Vec<Vec<KeptShare>>,
}

impl Sent {
    pub(super) fn new(routers: usize, replicas: usize) -> Self {
        Self {
            histories: (0..routers).map(|_| History::new(routers > 1)).collect(),
            heard: vec![vec![0; routers]; routers],
            numbers: (1..).take(replicas).collect(),
            kept: (0..routers).map(|_| (0..replicas).map(|_| KeptShare::default()).collect()).collect(),
        }
    }

    /// Leading tokens of the prompt that each replica is taken to have. `dice`: any random number.
    pub(super) fn leading_tokens(&self, view: &View<'_>, dice: u32) -> Vec<u32> {
        let prompt = fingerprints(view.request, view.block_tokens);
        let sent = self.histories[view.router].leading_tokens(0, &prompt);
        self.numbers.iter().zip(&self.kept[view.router]).map(|(number, kept)| kept.of(sent(*number), || dice)).collect()
    }

    /// The prompt is sent to this replica. Returns how many leading tokens of it the replica was sent before.
    pub(super) fn add(&self, view: &View<'_>, replica: usize) -> u32 {
        let prompt = fingerprints(view.request, view.block_tokens);
        Fingerprints::tokens_of(self.histories[view.router].sent(0, &prompt, self.numbers[replica]))
    }

    /// Of `sent` tokens that a replica was sent before, it had so many.
    pub(super) fn found(&self, router: usize, replica: usize, tokens: u32, sent: u32) {
        self.kept[router][replica].found(tokens, sent);
    }

    pub(super) fn exchange(&mut self) {
        for (to, heard) in self.heard.iter_mut().enumerate() {
            for (from, last) in heard.iter_mut().enumerate().filter(|(from, _)| *from != to) {
                for note in self.histories[from].notes_after(*last) {
                    *last = note.number;
                    self.histories[to].record_remote(&Fingerprints::from(note.chunks()), note.endpoint);
                }
            }
        }
    }
}

/// Stands for the fingerprints of a prompt with these blocks.
fn fingerprints(request: &Request, block_tokens: u32) -> Fingerprints {
    let chunks = u64::from(block_tokens / Fingerprints::CHUNK_TOKENS);
    // Zero is no fingerprint.
    let of = |block: u32| (0..chunks).map(move |chunk| (u64::from(block) + 1) * chunks + chunk);
    Fingerprints::from(request.blocks.iter().copied().flat_map(of).collect::<Vec<_>>())
}
