//! The sampled blocks of each contract, and the room that it has here.

use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use weft_report::{Capacity, ExcerptRequest, Labels, Ledger, Sample, Sampler, Span, Tally, Use};
use weft_store::Arena;
use weft_types::{BlockHash, ByteSize, ContractId};

use crate::tiers::Tiers;

/// Most contracts that are sampled: one for each GPU of a host.
const CONTRACTS_MAX: NonZeroUsize = NonZeroUsize::new(8).expect("it is not 0");

/// The samplers, each with the engines' counts. They outlive arenas, which end with their engines.
#[derive(Debug)]
pub(super) struct Samples {
    tiers: Tiers,
    host_memory: ByteSize,
    by_contract: Mutex<LruCache<ContractId, (Sampler, Ledger)>>,
}

/// The name under which clients know an arena's model.
pub(super) fn model_name(arena: &Arena) -> &str {
    let contract = arena.contract();
    contract.aliases.first().unwrap_or(&contract.model_key.model)
}

impl Samples {
    pub(super) fn new(tiers: Tiers, host_memory: ByteSize) -> Self {
        Self { tiers, host_memory, by_contract: Mutex::new(LruCache::new(CONTRACTS_MAX)) }
    }

    pub(super) fn add_uses(&self, now: Duration, arena: &Arena, blocks: &[BlockHash], use_at: impl Fn(usize) -> Use) {
        self.with(arena, |(sampler, _)| sampler.note(now.as_millis() as u64, blocks, use_at));
    }

    pub(super) fn add_prefill(&self, now: u64, arena: &Arena, tally: &Tally) {
        self.with(arena, |(_, ledger)| ledger.add(now, Labels::default(), tally));
    }

    /// Those of the contracts that have an arena.
    pub(super) fn all(&self, now: Duration, request: ExcerptRequest) -> Vec<Sample> {
        let arenas = self.tiers.arenas.all();
        let all_bytes = arenas.iter().map(|arena| memory_bytes(arena)).sum();
        let sample = |arena: &Arena| {
            let capacity = self.capacity(arena, all_bytes);
            let by_contract = self.by_contract.lock();
            let (sampler, ledger) =
                by_contract.peek(&arena.contract().id()).filter(|(_, it)| it.total().requests > 0)?;
            let since = request.span.since.min(now.as_secs().saturating_sub(sampler.counts_from()));
            let periods = Span { since, ..request.span }.periods(now.as_secs());
            let counted: Tally = ledger.rows(&periods).iter().map(|(_, tally)| tally).sum();
            let mut sample = sampler.sample(now.as_millis() as u64, &periods, request.references_max() / arenas.len());
            sample.model = model_name(arena).to_owned();
            sample.block_tokens = arena.contract().model_key.block_tokens.get();
            sample.capacity = capacity;
            sample.tokens = counted.tokens();
            sample.hit_tokens = counted.hit_tokens();
            Some(sample)
        };
        arenas.iter().filter_map(|arena| sample(arena)).collect()
    }

    /// Arenas of `all_bytes` are taken to share the drives as they share memory.
    fn capacity(&self, arena: &Arena, all_bytes: u64) -> Capacity {
        let geometry = arena.region().geometry();
        let memory_bytes = memory_bytes(arena);
        let drives = self.tiers.disk.as_ref().map_or(0, |disk| disk.capacity().bytes());
        let drive_bytes = (drives as f64 * memory_bytes as f64 / all_bytes as f64) as u64;
        // Drives compress blocks.
        let stats = self.tiers.disk.as_ref().and_then(|disk| disk.stats()).filter(|_| memory_bytes == all_bytes);
        let stored = stats.and_then(|(stats, _)| stats.stored_bytes.checked_div(stats.stored_blocks));
        Capacity {
            // SGLang only asks for what it lacks.
            device_blocks: if arena.contract().model_key.is_of_sglang() {
                0
            } else {
                arena.tier().device_capacity() as u64
            },
            memory_blocks: geometry.slots.into(),
            memory_bytes,
            drive_blocks: drive_bytes / stored.unwrap_or(geometry.block_bytes).max(1),
            drive_bytes,
        }
    }

    fn with(&self, arena: &Arena, change: impl FnOnce(&mut (Sampler, Ledger))) {
        let new = || (Sampler::new(self.host_memory.bytes() / arena.region().geometry().slot_bytes), Ledger::default());
        change(self.by_contract.lock().get_or_insert_mut(arena.contract().id(), new));
    }
}

fn memory_bytes(arena: &Arena) -> u64 {
    let geometry = arena.region().geometry();
    geometry.slot_bytes * u64::from(geometry.slots)
}
