//! One load of an engine: finds a prefix in host memory, fetches the rest, counts it, and hands the pins over.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;
use weft_attach::{
    INNER_ENDS_MAX, InnerEnd, Load, Loaded, LoadedAfter, LoadedSlot, LoadedUsable, LoadedWithin, Source, ToEngine,
};
use weft_report::Use;
use weft_store::{Arena, Ledger, PinnedBlock};
use weft_types::{BlockHash, ModelKey};

use super::Shared;
use super::turn::Turn;
use crate::fetch::{Fetcher, Limits};
use crate::hit::{End, Hit, HitSearch};
use crate::metrics::Metrics;

/// What an engine asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Wanted {
    /// The leading run.
    Run,
    /// The longest usable prefix.
    Usable,
    /// That prefix, without so many leading blocks, which the engine has. For `reads_need`, see
    /// [`weft_attach::Profile`].
    After { skip: usize, reads_need: bool, inner: Option<InnerEnds> },
}

/// See [`weft_attach::LoadWithin`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct InnerEnds {
    pub(super) ends: Vec<InnerEnd>,
    pub(super) had_tokens: u32,
}

impl Wanted {
    /// The inner ends of the prompt, and the tokens that the engine has.
    fn inner_ends(&self) -> (&[InnerEnd], u32) {
        match self {
            Self::After { inner: Some(InnerEnds { ends, had_tokens }), .. } => {
                (&ends[..ends.len().min(INNER_ENDS_MAX)], *had_tokens)
            }
            _ => (&[], 0),
        }
    }
}

/// A load that is not answered yet.
pub(super) struct PendingLoad {
    arena: Arc<Arena>,
    load: Load,
    wanted: Wanted,
    skipped: usize,
    search: Search,
    begun: Instant,
}

/// What is pinned so far, from the first block that is not skipped.
enum Search {
    Run(Vec<(PinnedBlock, Source)>),
    WithTails(HitSearch),
}

impl PendingLoad {
    /// Pins what is in host memory.
    pub(super) fn begin(arena: Arc<Arena>, load: Load, wanted: Wanted) -> Self {
        let begun = Instant::now();
        let skipped = if let Wanted::After { skip, .. } = wanted { skip.min(load.blocks.len()) } else { 0 };
        arena.tier().link(&load.blocks);
        let rest = &load.blocks[skipped..];
        // Its ranks then ask for the same blocks again, as a run.
        if wanted != Wanted::Run {
            arena.tier().note_prompt(rest);
        }
        let size = arena.contract().model_key.block_tokens.tokens();
        let (ends, had_tokens) = wanted.inner_ends();
        let end = |inner: &InnerEnd| {
            Some(End { blocks: (inner.tokens as usize / size).checked_sub(skipped)?, inner: Some(*inner) })
        };
        let inner_ends = ends.iter().filter(|inner| inner.tokens > had_tokens).filter_map(end).collect();
        let search = match wanted != Wanted::Run && arena.contract().model_key.hit_rule().has_tails() {
            true => Search::WithTails(HitSearch::new(Arc::clone(&arena), rest.to_vec(), inner_ends)),
            false => Search::Run(arena.pin_leading(rest).into_iter().map(|block| (block, Source::Host)).collect()),
        };
        Self { arena, load, wanted, skipped, search, begun }
    }

    /// Whether nothing is left to fetch.
    pub(super) fn is_complete(&self) -> bool {
        match &self.search {
            Search::Run(run) => self.skipped + run.len() == self.load.blocks.len(),
            Search::WithTails(search) => search.usable == search.last_end(),
        }
    }

    pub(super) async fn fetch(&mut self, fetcher: &Arc<Fetcher>, limits: Limits) {
        let (before, rest) = self.load.blocks.split_at(self.skipped);
        match &mut self.search {
            Search::Run(run) => fetcher.extend_after(&self.arena, self.load.owner, before, rest, run, limits).await,
            Search::WithTails(search) => fetcher.extend_usable(before, search, self.load.owner, limits).await,
        }
    }

    /// Hands the pins to the engine's ledger, and returns the answer.
    pub(super) fn finish(self, shared: &Shared, ledger: &Mutex<Option<Ledger>>, is_counted: bool) -> ToEngine {
        let Self { arena, load, wanted, skipped, search, begun } = self;
        let mut hit = match search {
            Search::Run(blocks) => Hit { matched: blocks.len(), blocks, ..Hit::default() },
            Search::WithTails(search) => {
                let hit = search.finish();
                let size = arena.contract().model_key.block_tokens.tokens();
                let (inner_ends, had_tokens) = wanted.inner_ends();
                let inner = hit.inner_end.map_or(had_tokens, |end| end.tokens) as usize;
                let tokens = inner.max((skipped + hit.full_blocks()) * size);
                Turn { blocks: &load.blocks, inner_ends, hit: tokens, matched: (skipped + hit.matched) * size }
                    .note(&arena);
                hit
            }
        };
        let before = &load.blocks[..skipped];
        arena.tier().note_load(&load.blocks, skipped);
        let has = |block: &BlockHash| shared.fetcher.has(&arena, block);
        let leading = before.iter().take_while(|block| has(block)).count();
        let stored = if leading == skipped && !hit.blocks.is_empty() {
            skipped + hit.full_blocks()
        } else if !wanted.inner_ends().0.is_empty() {
            // The engine stores its next checkpoint in any case.
            leading
        } else {
            let rule = arena.contract().model_key.hit_rule();
            rule.usable(leading, |at, tail| tail.slots(&before[at]).all(|slot| has(&slot)))
        };
        let wants_backing = arena.tier().wants_backing();
        let held = arena.tier().held();
        let wanted_slots = held.complete - held.guests + held.reserved + skipped.saturating_sub(stored);
        let has_room = wanted_slots <= arena.region().geometry().slots as usize;
        if let Some(reporter) = &shared.reporter {
            reporter.note_load(&load.blocks, if leading == skipped { skipped + hit.matched } else { leading });
        }
        shared.metrics.operations.host_load.observe(begun.elapsed().as_secs_f64());
        if is_counted {
            shared.fetcher.prefetched().claim(&load.blocks[skipped..], &mut hit.blocks);
            let found = skipped + hit.full_blocks();
            // With tails, blocks may also be here and of no use.
            let late = if hit.matched == hit.full_blocks() {
                load.blocks[found..].iter().take_while(|block| has(block)).count()
            } else {
                0
            };
            shared.accounting.add_uses(&arena, &load.blocks, |at| match at.checked_sub(found) {
                None => Use::Found,
                Some(after) if after < late => Use::Late,
                Some(_) => Use::Missed,
            });
            count(&shared.metrics, &arena, &hit, load.blocks.len() - skipped);
        }
        let [matched, stored] = [hit.matched, stored].map(|blocks| u32::try_from(blocks).unwrap_or(u32::MAX));
        let end = hit.inner_end;
        let hit = LoadedUsable { blocks: adopt(ledger, hit.blocks), tails: adopt(ledger, hit.tails), matched };
        match wanted {
            Wanted::Run => ToEngine::Loaded(Loaded { blocks: hit.blocks }),
            Wanted::Usable => ToEngine::LoadedUsable(hit),
            Wanted::After { reads_need, inner, .. } => {
                let needs_backing = reads_need && arena.tier().needs_backing();
                let after = LoadedAfter { hit, stored, has_room, wants_backing, needs_backing };
                match inner {
                    Some(_) => ToEngine::LoadedWithin(LoadedWithin { end, after }),
                    None => ToEngine::LoadedAfter(after),
                }
            }
        }
    }
}

/// Hands pins to the engine, unless its session has ended.
fn adopt(ledger: &Mutex<Option<Ledger>>, run: Vec<(PinnedBlock, Source)>) -> Vec<LoadedSlot> {
    match ledger.lock().as_mut() {
        Some(ledger) => {
            run.into_iter().map(|(block, source)| LoadedSlot { slot: ledger.adopt(block), source }).collect()
        }
        None => Vec::new(),
    }
}

/// Counts the blocks that an engine requested, by where they were. Tails count only as bytes.
pub(super) fn count(metrics: &Metrics, arena: &Arena, hit: &Hit, asked: usize) {
    let ModelKey { model, block_tokens, .. } = &arena.contract().model_key;
    let from = |wanted| [&hit.blocks, &hit.tails].map(|run| run.iter().filter(|(_, source)| *source == wanted).count());
    let loaded = &metrics.loaded;
    let loaded_bytes = &metrics.loaded_bytes;
    for (source, counter, bytes, wanted) in [
        ("host", &loaded.host, &loaded_bytes.host, Some(Source::Host)),
        ("disk", &loaded.disk, &loaded_bytes.disk, Some(Source::Disk)),
        ("peer", &loaded.peer, &loaded_bytes.peer, Some(Source::Peer)),
        ("object", &loaded.object, &loaded_bytes.object, Some(Source::Object)),
        ("none", &loaded.none, &loaded_bytes.none, None),
    ] {
        let [blocks, tails] = wanted.map_or([asked.saturating_sub(hit.blocks.len()), 0], from);
        counter.inc_by(blocks as u64);
        bytes.inc_by((blocks + tails) as u64 * arena.region().geometry().block_bytes);
        let tokens = metrics.loaded_tokens.with_label_values(&[model.as_str(), source]);
        let last = hit.inner_end.zip(hit.blocks.last()).filter(|(_, (_, from))| Some(*from) == wanted);
        let unfilled = last.map_or(0, |(end, _)| block_tokens.get() - end.tokens % block_tokens.get());
        tokens.inc_by((blocks * block_tokens.tokens()) as u64 - u64::from(unfilled));
    }
}
