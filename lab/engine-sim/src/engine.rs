//! Processing of a request by the engine.
//!
//! ```text
//!   prompt ─► names of all blocks, ─► load what the device lacks ─► steps of the accelerator ─► tokens
//!             also of the answer's    (deadline; bytes compared)                                  └─► store (behind the request)
//! ```
//!
//! A request that loads blocks waits for them in the accelerator's queue, while others run. When it can run, the device is
//! looked up again: blocks that others computed meanwhile are used, and blocks that were evicted meanwhile are computed.
//!
//! # Invariants
//! - At least one token of a prompt is computed. If all of a prompt is cached, its last block is computed again.
//! - When a request ends, even by dropping its future, its memory and its place in the queue are released.
//! - Loaded bytes are verified before any of their blocks counts as a hit.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::error;
use weft_node_client::{LoadSource, LoadedBlock, LoadedPrefix, NodeClient};
use weft_types::{BlockHash, BlockHasher, Owner, RequestTag};

use crate::accelerator::{Accelerator, AcceleratorPlace, Settings};
use crate::answer::{Completion, Vocabulary};
use crate::config::Config;
use crate::kv::{self, KvMismatch};
use crate::metrics::{Finish, Metrics};
use crate::usage::{Source, Usage};
use crate::writer::{self, WriteJob, Writer};

/// Without a `load_deadline`, a load ends when no block has arrived for so long.
const STALL: Duration = Duration::from_secs(2);

/// A client's request, in tokens.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) prompt: Vec<u32>,
    /// Salt of the tenant; `None` for the engine's own salt.
    pub(crate) salt: Option<String>,
    /// The router's name for it at the node.
    pub(crate) tag: Option<RequestTag>,
    /// Maximum number of generated tokens; `None` for the natural length of the answer.
    pub(crate) max_tokens: Option<usize>,
    /// Continue past the natural end, up to `max_tokens`.
    pub(crate) ignore_eos: bool,
}

/// Why a request was not answered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EngineError {
    #[error(
        "prompt and output need {needed} tokens of KV memory, the device holds {capacity}: \
         shorten the prompt or lower max_tokens"
    )]
    TooLong { needed: usize, capacity: usize },
    #[error("the queue is full ({waiting_max} requests): try another replica, or try again later")]
    Busy { waiting_max: usize },
    #[error("the loaded KV cache differs from what was stored: {0}")]
    Corrupt(#[from] KvMismatch),
}

/// An engine replica without its HTTP API.
#[derive(Debug)]
pub(crate) struct Engine {
    pub(crate) config: Config,
    pub(crate) metrics: Arc<Metrics>,
    settings: Settings,
    hasher: BlockHasher,
    vocabulary: Vocabulary,
    pub(crate) accelerator: Arc<Accelerator>,
    driver: JoinHandle<()>,
    node: Option<NodeClient>,
    /// `None` without a node, and after [`Engine::close`].
    writer: Mutex<Option<JoinHandle<()>>>,
    jobs: mpsc::Sender<WriteJob>,
}

/// An accepted request.
#[derive(Debug)]
pub(crate) struct Sequence {
    engine: Arc<Engine>,
    place: AcceleratorPlace,
    owner: Owner,
    tag: Option<RequestTag>,
    /// Full blocks of prompt and answer.
    blocks: Arc<[BlockHash]>,
    /// Positions of the prompt's blocks that have to be loaded.
    missing: Range<usize>,
    /// Number of leading blocks that were stored.
    stored: usize,
    answer: Completion,
    prompt_tokens: usize,
    output_tokens: usize,
    /// Empty until the first token.
    pub(crate) usage: Usage,
    finish: Finish,
    arrived: Instant,
}

/// Blocks that were loaded through the node.
#[derive(Debug, Default)]
struct Loaded {
    sources: Vec<LoadSource>,
    /// Bytes of the blocks, all of which were verified.
    verified_bytes: u64,
    /// As in [`LoadedPrefix`].
    stored: usize,
    has_room: bool,
}

impl Engine {
    pub(crate) fn new(
        config: Config,
        settings: Settings,
        vocabulary: Vocabulary,
        metrics: Metrics,
        node: Option<NodeClient>,
    ) -> Arc<Self> {
        let metrics = Arc::new(metrics);
        let (jobs, queued) = writer::queue();
        let accelerator = Accelerator::new(settings, node.clone().map(|node| (node, jobs.clone())), metrics.clone());
        let device = if config.write_back { Arc::downgrade(&accelerator) } else { Weak::new() };
        let may_back = move |block: &BlockHash| device.upgrade().is_some_and(|device| device.keeps(block));
        Arc::new(Self {
            hasher: BlockHasher::new(&config.model_key),
            driver: tokio::spawn(accelerator.clone().drive()),
            accelerator,
            writer: Mutex::new(node.clone().map(|node| tokio::spawn(Writer::run(node, queued, may_back)))),
            jobs,
            node,
            settings,
            vocabulary,
            metrics,
            config,
        })
    }

    /// Queues a request.
    pub(crate) fn accept(self: &Arc<Self>, job: &Job) -> Result<Sequence, EngineError> {
        let arrived = Instant::now();
        let answer = self.vocabulary.completion(&job.prompt);
        let (output_tokens, finish) = job.output(answer.natural_tokens());
        let needed = job.prompt.len().saturating_add(output_tokens);
        let capacity = self.capacity();
        if needed > capacity {
            return Err(EngineError::TooLong { needed, capacity });
        }

        let salt = job.salt.as_deref().unwrap_or(&self.config.model_key.salt);
        let mut chain = self.hasher_for(salt).growing_prefix();
        chain.extend(&job.prompt);
        // The KV cache of the last token is never computed.
        chain.extend(&answer.clone().take(output_tokens - 1).collect::<Vec<_>>());
        let blocks: Arc<[BlockHash]> = chain.into_hashes().into();
        let reusable = (job.prompt.len() - 1) / self.block_tokens();
        let missing = match self.node {
            Some(_) => self.accelerator.leading(&blocks[..reusable])..reusable,
            None => 0..0,
        };
        let tokens = |count| u32::try_from(count).expect("what fits into the memory has fewer than 4 billion tokens");
        let place = self
            .accelerator
            .add(tokens(job.prompt.len()), tokens(output_tokens), blocks.clone(), self.node.as_ref().map(|_| &missing))
            .ok_or(EngineError::Busy { waiting_max: self.config.waiting_max })?;
        if let Some((node, tag)) = self.node.as_ref().zip(job.tag) {
            node.announce_prompt(
                tag,
                tokens(job.prompt.len()),
                &blocks[..job.prompt.len() / self.block_tokens()],
                true,
            );
        }
        Ok(Sequence {
            engine: self.clone(),
            place,
            owner: Owner::of_salt(salt),
            tag: job.tag,
            blocks,
            missing,
            stored: 0,
            answer,
            prompt_tokens: job.prompt.len(),
            output_tokens,
            usage: Usage::default(),
            finish,
            arrived,
        })
    }

    /// Most tokens of a prompt and its answer.
    pub(crate) fn capacity(&self) -> usize {
        self.settings.limits.blocks * self.block_tokens()
    }

    fn block_tokens(&self) -> usize {
        self.config.model_key.block_tokens.tokens()
    }

    /// Stops the accelerator, and stores all queued blocks. This does not rely on dropping the engine, because closed
    /// connections may still hold a reference for a moment.
    pub(crate) async fn close(&self) {
        self.driver.abort();
        let writer = self.writer.lock().take();
        if let Some(writer) = writer {
            drop(self.jobs.send(WriteJob::Finish).await);
            // In a process that runs roles, a panic of the task aborts the process. In tests, it has been printed.
            drop(writer.await);
        }
    }

    fn hasher_for(&self, salt: &str) -> BlockHasher {
        match salt == self.config.model_key.salt {
            true => self.hasher.clone(),
            false => BlockHasher::new(&self.config.model_key.with_salt(salt)),
        }
    }

    /// Loads the blocks of a prompt that follow the first `skipped`, and verifies their bytes.
    async fn load(&self, owner: Owner, prompt: &[BlockHash], skipped: usize) -> Result<Loaded, EngineError> {
        let Some(node) = &self.node else { return Ok(Loaded::default()) };
        let deadline = self.config.load_deadline.unwrap_or(STALL);
        let LoadedPrefix { blocks: arrived, stored, has_room, .. } =
            node.of(owner).load_after(prompt, skipped, deadline).await;
        let sources = arrived.iter().map(LoadedBlock::source).collect();
        let wanted = prompt[skipped..].to_vec();
        let block_bytes = self.config.block_bytes();
        let verified = tokio::task::spawn_blocking(move || verify(&wanted, block_bytes, &arrived)).await;
        match verified.expect("comparing bytes does not panic") {
            Ok(verified_bytes) => {
                self.metrics.verified_bytes.inc_by(verified_bytes);
                Ok(Loaded { sources, verified_bytes, stored, has_room })
            }
            Err(mismatch) => {
                self.metrics.mismatched_blocks.inc();
                error!(endpoint = %self.config.endpoint, %mismatch, "a loaded block has wrong bytes: the request fails");
                Err(mismatch.into())
            }
        }
    }

    fn store(&self, owner: Owner, blocks: &[BlockHash], skipped: usize) {
        let job = || WriteJob::Store { owner, blocks: blocks.to_vec(), skipped };
        if self.node.is_some() && !blocks.is_empty() && self.jobs.try_send(job()).is_err() {
            self.metrics.skipped_stores.inc_by((blocks.len() - skipped) as u64);
        }
    }

    /// Stores what the node lacks of a prompt. As vLLM's connector, it stores a hit again only if new blocks follow, if that
    /// evicts nothing, or if a router relies on it.
    fn store_prompt(&self, owner: Owner, prompt: &[BlockHash], hit: usize, loaded: &Loaded, is_tagged: bool) {
        let fills_gap = prompt.len() > hit || loaded.has_room || is_tagged;
        self.store(owner, prompt, if fills_gap { loaded.stored.min(hit) } else { hit });
    }
}

/// Compares loaded blocks with the expected bytes of the requested ones, in order. Returns the number of verified
/// bytes.
fn verify(wanted: &[BlockHash], block_bytes: usize, loaded: &[LoadedBlock]) -> Result<u64, KvMismatch> {
    for (block, loaded) in wanted.iter().zip(loaded) {
        kv::verify(block, block_bytes, loaded.bytes())?;
    }
    Ok((loaded.len() * block_bytes) as u64)
}

impl Job {
    /// Number of tokens to generate, and the reason why the answer ends there.
    fn output(&self, natural: usize) -> (usize, Finish) {
        match self.max_tokens {
            Some(max) if self.ignore_eos || max < natural => (max, Finish::Length),
            _ => (natural, Finish::Stop),
        }
    }
}

impl Sequence {
    /// Waits for the first token, unless it has come already.
    pub(crate) async fn first(&mut self) -> Result<(), EngineError> {
        if self.usage.prompt_tokens > 0 {
            return Ok(());
        }
        let mut loaded = Loaded::default();
        let mut took = Duration::ZERO;
        loop {
            let Range { start, end } = self.missing;
            if start < end {
                let begun = Instant::now();
                loaded = self.engine.load(self.owner, &self.blocks[..end], start).await?;
                took = begun.elapsed();
                self.place.loaded(start..start + loaded.sources.len());
            }
            let Some(first) = self.place.lacks_from().await else { break };
            self.missing.start = first;
        }
        let first = self.missing.start;
        let cached = self.place.reach(1).await;
        let mut sources = vec![Source::Device; cached.device];
        // The first loaded ones may have been computed meanwhile, for another request.
        let used = loaded.sources.iter().skip(cached.device.saturating_sub(first)).take(cached.loaded);
        sources.extend(used.map(|source| Source::Loaded(*source)));
        self.usage = Usage::of_prompt(self.prompt_tokens, self.engine.block_tokens(), &sources, loaded.verified_bytes);
        self.engine.metrics.first_token(&self.usage, self.arrived.elapsed().as_secs_f64());
        if let Some(node) = &self.engine.node {
            node.of(self.owner).announce_prefill(self.tag, self.usage.counts(took));
        }
        self.store_prompt(sources.len(), &loaded);
        Ok(())
    }

    fn store_prompt(&mut self, hit: usize, loaded: &Loaded) {
        self.stored = self.prompt_tokens / self.engine.block_tokens();
        let Self { owner, stored, tag, .. } = *self;
        let on_device = self.missing.start;
        if on_device == 0 || !self.missing.is_empty() {
            return self.engine.store_prompt(owner, &self.blocks[..stored], hit, loaded, tag.is_some());
        }
        // The node is asked also if the device has everything, but the request does not wait for that.
        let engine = self.engine.clone();
        let blocks = self.blocks.clone();
        tokio::spawn(async move {
            let loaded = engine.load(owner, &blocks[..on_device], on_device).await.unwrap_or_default();
            engine.store_prompt(owner, &blocks[..stored], hit, &loaded, tag.is_some());
        });
    }

    /// Waits for the next tokens: the first one alone, then as many as an event has. Returns `None` after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<u32>>, EngineError> {
        self.first().await?;
        let most = if self.generated() == 0 { 1 } else { self.engine.config.event_tokens };
        let tokens = most.min(self.output_tokens - self.generated());
        if tokens == 0 {
            return Ok(None);
        }
        let reached = self.generated() + tokens;
        self.place.reach(u32::try_from(reached).expect("an answer has fewer than 4 billion tokens")).await;
        self.usage.completion_tokens = reached as u64;
        self.engine.metrics.generation_tokens.inc_by(tokens as u64);
        self.store();
        Ok(Some(self.answer.by_ref().take(tokens).collect()))
    }

    /// Why the answer ended; `None` while tokens are still to come.
    pub(crate) fn finish(&self) -> Option<Finish> {
        (self.generated() == self.output_tokens).then_some(self.finish)
    }

    fn generated(&self) -> usize {
        self.usage.completion_tokens as usize
    }

    /// Stores blocks that have been computed. The KV cache of a token is computed together with the next token.
    fn store(&mut self) {
        let full = (self.prompt_tokens + self.generated() - 1) / self.engine.block_tokens();
        self.engine.store(self.owner, &self.blocks[self.stored..full], 0);
        self.stored = full;
    }
}

impl Drop for Sequence {
    fn drop(&mut self) {
        if let Some((node, tag)) = self.engine.node.as_ref().zip(self.tag) {
            let of_prompt = self.prompt_tokens / self.engine.block_tokens();
            node.announce_response(tag, self.blocks.get(of_prompt..self.stored).unwrap_or_default());
        }
        let finish = self.finish().unwrap_or(Finish::Abort);
        self.engine.metrics.finished(finish, self.arrived.elapsed().as_secs_f64());
    }
}
