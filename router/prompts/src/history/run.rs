//! A few consecutive chunks of a prompt, with the endpoints that were sent them, in one line of a processor's cache.
//!
//! A run is found by the fingerprint of its first chunk. It goes on as the first prompt did that got so far. Where a later
//! prompt differs, another run begins. So does one at every eighth chunk of a prompt, so that a search can begin there.

use weft_engines::endpoint::Number;

/// 16 bits of the fingerprints of all chunks but the first; zero after the last. If two continuations are mistaken for each
/// other, an endpoint seems to have a few chunks more.
pub(super) type Tags = [u16; Run::CHUNKS - 1];
/// The endpoints that were sent the first chunk, the latest first; zero stands for none.
pub(super) type Holders = [Number; Run::HOLDERS];
/// For each of these, how many of the chunks it was sent.
pub(super) type Reaches = [u8; Run::HOLDERS];

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Run {
    pub(super) tags: Tags,
    pub(super) holders: Holders,
    pub(super) reaches: Reaches,
}

impl Run {
    pub(super) const CHUNKS: usize = 8;
    /// Endpoints that are remembered. A chunk that was sent to that many is common to most prompts, and counts as held
    /// everywhere: at worst, some endpoint computes it once.
    pub(super) const HOLDERS: usize = 12;

    /// How many of these chunks it has. The first is its own. `space`: as in [`space`](super::space).
    pub(super) fn common(&self, space: u64, chunks: &[u64]) -> usize {
        1 + self.tags.iter().zip(&chunks[1..]).take_while(|(own, chunk)| **own == tag(**chunk ^ space)).count()
    }

    /// Whether it has no more chunks than these. Then no other run goes on from there, either.
    pub(super) fn ends_after(&self, chunks: usize) -> bool {
        self.tags.get(chunks - 1).is_none_or(|next| *next == 0)
    }

    /// Takes those of these chunks that go on from its end. Returns how many of them it has then.
    pub(super) fn extend(&mut self, space: u64, chunks: &[u64]) -> usize {
        let common = self.common(space, chunks);
        for (own, chunk) in self.tags.iter_mut().zip(&chunks[1..]).skip(common - 1) {
            if *own != 0 {
                return common;
            }
            *own = tag(chunk ^ space);
        }
        chunks.len()
    }

    /// The endpoints, each with how many of the first `common` chunks it was sent.
    pub(super) fn held(&self, common: usize) -> impl Iterator<Item = (Number, usize)> {
        let all = self.holders.into_iter().zip(self.reaches).filter(|(holder, _)| *holder != 0);
        all.map(move |(holder, reach)| (holder, common.min(reach.into())))
    }

    /// How many of the first `common` chunks count as held everywhere.
    pub(super) fn everywhere(&self, common: usize) -> usize {
        common.min(self.reaches.into_iter().min().unwrap_or(0).into())
    }

    /// Makes an endpoint the latest holder of so many chunks. If there is no room, it replaces the earliest of those
    /// with the fewest. Returns how many of these chunks it had before.
    pub(super) fn add(&mut self, endpoint: Number, chunks: usize) -> usize {
        let own = self.place(endpoint);
        let before = own.map_or(0, |place| self.reaches[place]);
        let place = own.or_else(|| (0..Self::HOLDERS).rev().min_by_key(|place| self.reaches[*place])).unwrap_or(0);
        self.holders.copy_within(..place, 1);
        self.reaches.copy_within(..place, 1);
        self.holders[0] = endpoint;
        self.reaches[0] = before.max(chunks as u8);
        chunks.min(before.into())
    }

    /// An endpoint has at most so many of the chunks.
    pub(super) fn limit(&mut self, endpoint: Number, chunks: usize) {
        let Some(place) = self.place(endpoint) else { return };
        self.reaches[place] = self.reaches[place].min(chunks as u8);
        if chunks == 0 {
            self.holders[place] = 0;
        }
    }

    fn place(&self, endpoint: Number) -> Option<usize> {
        self.holders.iter().position(|holder| *holder == endpoint)
    }
}

fn tag(key: u64) -> u16 {
    (key as u16).max(1)
}
