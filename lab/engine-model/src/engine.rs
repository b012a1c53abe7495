//! The scheduler of an engine: which requests run in a step, and with how many tokens.

use std::collections::VecDeque;
use std::hash::Hash;
use std::ops::Range;
use std::sync::Arc;

use crate::memory::{Changes, Memory};
use crate::speeds::{Speeds, Work};

/// weft's connector writes back what so many steps would evict, but at most one in so many blocks (`write_backs.py`).
const AHEAD_STEPS: usize = 3;
const AHEAD_SHARE: usize = 16;

/// What an engine has room for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Tokens that a step computes at most: vLLM's `max_num_batched_tokens`.
    pub step_tokens: u32,
    /// Requests that run at the same time: vLLM's `max_num_seqs`.
    pub requests: u32,
    /// Tokens in a block of KV memory.
    pub block_tokens: u32,
    /// Blocks of KV memory.
    pub blocks: usize,
    /// Whether each step is planned during the one before, so that a request which arrives at a busy engine misses the next
    /// step, too. On GPUs, that is the default of vLLM 0.32 (`--async-scheduling`) and of SGLang 0.5 (its overlap scheduler).
    pub plans_ahead: bool,
}

/// A request. `B` is the name of a block: two blocks with the same name have the same tokens and the same prefix.
#[derive(Clone, Debug)]
pub struct Request<B> {
    /// Any number that no other request at this engine has.
    pub number: u64,
    /// Requests with a lower one go first; of equal ones, the first to arrive.
    pub turn: u64,
    /// Tokens of the prompt, at least 1.
    pub prompt_tokens: u32,
    /// Tokens of the answer, at least 1.
    pub output_tokens: u32,
    /// Names of the full blocks of prompt and answer, as far as they are known.
    pub blocks: Arc<[B]>,
    /// The request waits until [`Engine::loaded`] says that its blocks have come from elsewhere.
    pub loads: bool,
}

/// Where the cached part of a prompt was, in blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Sources {
    /// In the engine's own memory.
    pub device: usize,
    /// Loaded from elsewhere.
    pub loaded: usize,
}

/// What a request got in a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// The request.
    pub number: u64,
    /// Tokens of its answer that are new.
    pub tokens: u32,
    /// With the first token: where the cached part of the prompt was.
    pub first: Option<Sources>,
    /// The answer is complete.
    pub has_ended: bool,
}

/// An engine with its queue and its memory.
#[derive(Debug)]
pub struct Engine<B> {
    speeds: Speeds,
    limits: Limits,
    memory: Memory<B>,
    /// In the order in which they will run.
    waiting: VecDeque<Sequence<B>>,
    /// In the order in which they began to run.
    running: Vec<Sequence<B>>,
    step: Option<Step>,
    /// Counts arrivals of requests, and of the blocks that they waited for.
    arrived: u64,
    /// That count when the last step began.
    planned: u64,
    progress: Vec<Progress>,
    outdated: Vec<(u64, usize)>,
}

/// Steps that are computed now. There is more than one only while nothing but their duration changes.
#[derive(Clone, Copy, Debug)]
struct Step {
    steps: u32,
    /// What the first one computes.
    work: Work,
}

/// A request with its state.
#[derive(Debug)]
struct Sequence<B> {
    request: Request<B>,
    /// [`Engine::arrived`] when it came, and when it was ready to run.
    arrival: u64,
    ready: u64,
    /// Blocks that were loaded for it, by their position in the prompt.
    loaded: Range<usize>,
    /// See [`Engine::watch`].
    is_watched: bool,
    /// Where it found its cached part when it first ran. What it finds of its own work after it was sent back to the queue
    /// was not spared.
    sources: Option<Sources>,
    /// Tokens whose KV cache is in memory.
    computed: u32,
    /// Tokens of the answer so far.
    generated: u32,
    /// Tokens that the current step computes.
    scheduled: u32,
    /// Slots of its leading blocks.
    named: Vec<u32>,
    /// Further blocks that it has.
    unnamed: usize,
}

impl<B> Sequence<B> {
    /// Tokens that have to be computed before the next one can be generated: a single one while it decodes.
    fn missing(&self) -> u32 {
        self.request.prompt_tokens + self.generated - self.computed
    }

    /// Whether the device has lost blocks since its lookup, or has got the one at which that ended.
    fn has_outdated_lookup(&self, block_tokens: u32) -> bool {
        let reused = self.named.len();
        let has_moved = reused < self.loaded.start || reused > self.loaded.end;
        self.is_watched && self.sources.is_none() && has_moved && self.missing() > block_tokens
    }

    fn order(&self) -> (u64, u64) {
        (self.request.turn, self.arrival)
    }
}

impl<B: Copy + Eq + Hash> Engine<B> {
    /// An idle engine with an empty memory.
    #[must_use]
    pub fn new(speeds: Speeds, limits: Limits) -> Self {
        Self {
            speeds,
            limits,
            memory: Memory::new(limits.blocks),
            waiting: VecDeque::new(),
            running: Vec::new(),
            step: None,
            arrived: 0,
            planned: 0,
            progress: Vec::new(),
            outdated: Vec::new(),
        }
    }

    /// Whether a request of so many tokens, with its answer, can ever run. One that does not fit must not be added.
    #[must_use]
    pub fn fits(&self, tokens: u64) -> bool {
        tokens.div_ceil(u64::from(self.limits.block_tokens)) <= self.memory.capacity() as u64
    }

    /// Adds a request. It can run from the next step on that is not [planned](Limits::plans_ahead) yet.
    pub fn add(&mut self, request: Request<B>) {
        self.arrived += 1;
        let sequence = Sequence {
            request,
            arrival: self.arrived,
            ready: self.arrived,
            loaded: 0..0,
            is_watched: false,
            sources: None,
            computed: 0,
            generated: 0,
            scheduled: 0,
            named: Vec::new(),
            unnamed: 0,
        };
        self.queue(sequence);
    }

    /// Reports that these blocks of a waiting request's prompt have come from elsewhere, by their position.
    pub fn loaded(&mut self, number: u64, blocks: Range<usize>) {
        if let Some(sequence) = self.waiting.iter_mut().find(|sequence| sequence.request.number == number) {
            self.arrived += 1;
            sequence.ready = self.arrived;
            sequence.loaded = blocks;
            sequence.request.loads = false;
        }
    }

    /// A waiting request is looked up from this block on. If that is [outdated](Self::take_outdated) by its turn, it waits for
    /// another load, as with weft's connector (`lookups.py`).
    pub fn watch(&mut self, number: u64, first_block: usize) {
        if let Some(sequence) = self.waiting.iter_mut().rfind(|sequence| sequence.request.number == number) {
            sequence.loaded = first_block..first_block;
            sequence.is_watched = true;
        }
    }

    /// The requests that have to be looked up again, each with the first block that it lacks.
    pub fn take_outdated(&mut self) -> Vec<(u64, usize)> {
        std::mem::take(&mut self.outdated)
    }

    /// Removes a request that nobody waits for any more.
    pub fn cancel(&mut self, number: u64) {
        self.waiting.retain(|sequence| sequence.request.number != number);
        if let Some(at) = self.running.iter().position(|sequence| sequence.request.number == number) {
            let sequence = self.running.remove(at);
            self.memory.release(&sequence.named, sequence.unnamed);
        }
    }

    /// Begins a step, and returns how long it takes, in seconds. `None` if no request can run. As long as requests only
    /// decode, up to `most` steps are begun at once.
    pub fn begin(&mut self, most: u32) -> Option<f64> {
        assert!(self.step.is_none(), "the step before has to end first");
        let mut work = Work::default();
        let mut budget = self.limits.step_tokens;
        let has_preempted = self.continue_running(&mut budget, &mut work);
        let planned = std::mem::replace(&mut self.planned, self.arrived);
        let known = if self.limits.plans_ahead && work.requests > 0 { planned } else { self.arrived };
        if !has_preempted {
            self.admit(known, &mut budget, &mut work);
        }
        if work.requests == 0 {
            return None;
        }
        let steps = if work.prompt_tokens == 0 && known == self.arrived { self.steps_alike(most) } else { 1 };
        self.step = Some(Step { steps, work });
        Some(self.speeds.seconds(&work, steps))
    }

    /// Lets the steps that are under way end with the one that runs after `elapsed` seconds, so that a new request need
    /// not wait for the others. Returns how long they take now, from the beginning of the first one.
    pub fn cut(&mut self, elapsed: f64) -> Option<f64> {
        let step = self.step.as_mut()?;
        step.steps = self.speeds.steps_within(&step.work, elapsed).clamp(1, step.steps);
        Some(self.speeds.seconds(&step.work, step.steps))
    }

    /// When the step that runs after `elapsed` seconds began, counted from the first of those that are under way.
    #[must_use]
    pub fn step_began(&self, elapsed: f64) -> Option<f64> {
        let step = self.step.as_ref()?;
        let before = self.speeds.steps_within(&step.work, elapsed).clamp(1, step.steps) - 1;
        Some(if before == 0 { 0.0 } else { self.speeds.seconds(&step.work, before) })
    }

    /// Ends the step, and returns what the requests got.
    pub fn end(&mut self) -> &[Progress] {
        self.progress.clear();
        let Some(Step { steps, .. }) = self.step.take() else { return &self.progress };
        for sequence in &mut self.running {
            let tokens = std::mem::take(&mut sequence.scheduled);
            if tokens == 0 {
                continue;
            }
            // In all further steps, it decodes.
            sequence.computed += tokens + steps - 1;
            cover(&mut self.memory, sequence, self.limits.block_tokens, sequence.computed);
            if sequence.computed < sequence.request.prompt_tokens + sequence.generated + steps - 1 {
                continue;
            }
            let first = (sequence.generated == 0).then(|| sequence.sources.unwrap_or_default());
            sequence.generated += steps;
            let has_ended = sequence.generated >= sequence.request.output_tokens;
            self.progress.push(Progress { number: sequence.request.number, tokens: steps, first, has_ended });
        }
        let memory = &mut self.memory;
        self.running.retain(|sequence| {
            let has_ended = sequence.generated >= sequence.request.output_tokens;
            if has_ended {
                memory.release(&sequence.named, sequence.unnamed);
            }
            !has_ended
        });
        &self.progress
    }

    /// Blocks that entered and left the memory since the last call.
    pub fn take_changes(&mut self) -> Changes<B> {
        let Limits { step_tokens, block_tokens, blocks, .. } = self.limits;
        self.memory.look_ahead((AHEAD_STEPS * step_tokens.div_ceil(block_tokens) as usize).min(blocks / AHEAD_SHARE));
        self.memory.take_changes()
    }

    /// Whether a block is in KV memory, and has not been [leaving](Changes::leaving) since it was last used.
    #[must_use]
    pub fn keeps(&self, block: &B) -> bool {
        self.memory.keeps(block)
    }

    /// Whether a step is under way.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.step.is_some()
    }

    /// Whether the step that is under way computes prompts.
    #[must_use]
    pub fn computes_prompts(&self) -> bool {
        self.step.is_some_and(|step| step.work.prompt_tokens > 0)
    }

    /// Requests that run.
    #[must_use]
    pub fn running(&self) -> usize {
        self.running.len()
    }

    /// Requests that wait to run.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Blocks of KV memory that requests use.
    #[must_use]
    pub fn used_blocks(&self) -> usize {
        self.memory.used()
    }

    /// Whether a block is in KV memory.
    #[must_use]
    pub fn contains(&self, block: &B) -> bool {
        self.memory.contains(block)
    }

    /// Whether a running request uses the block.
    #[must_use]
    pub fn uses(&self, block: &B) -> bool {
        self.memory.is_used(block)
    }

    fn queue(&mut self, sequence: Sequence<B>) {
        let at = self.waiting.partition_point(|other| other.order() < sequence.order());
        self.waiting.insert(at, sequence);
    }

    /// Schedules the requests that run already. If memory is full, those that came last go back to the queue. Returns
    /// whether any did.
    fn continue_running(&mut self, budget: &mut u32, work: &mut Work) -> bool {
        let mut at = 0;
        let mut has_preempted = false;
        while at < self.running.len() && *budget > 0 {
            let sequence = &mut self.running[at];
            let tokens = sequence.missing().min(*budget);
            if cover(&mut self.memory, sequence, self.limits.block_tokens, sequence.computed + tokens) {
                schedule(sequence, tokens, budget, work);
                at += 1;
            } else {
                self.preempt(at);
                has_preempted = true;
            }
        }
        has_preempted
    }

    /// Moves the request that goes last back to the queue, of those from number `from` on. Its blocks stay cached until
    /// their room is needed.
    fn preempt(&mut self, from: usize) {
        let last = (from..self.running.len()).max_by_key(|at| (self.running[*at].request.turn, *at));
        let mut sequence = self.running.remove(last.unwrap_or(from));
        self.memory.release(&sequence.named, sequence.unnamed);
        sequence.named.clear();
        (sequence.unnamed, sequence.computed) = (0, 0);
        self.queue(sequence);
    }

    /// Lets waiting requests run, as far as there is room for their whole prompts (vLLM's `scheduler_reserve_full_isl`).
    /// `known`: [`Engine::arrived`] when the step was planned.
    fn admit(&mut self, known: u64, budget: &mut u32, work: &mut Work) {
        let mut at = 0;
        while at < self.waiting.len() && *budget > 0 && self.running.len() < self.limits.requests as usize {
            let sequence = &mut self.waiting[at];
            if sequence.request.loads || sequence.ready > known {
                at += 1;
                continue;
            }
            let sources = reuse(&mut self.memory, sequence, self.limits.block_tokens);
            let tokens = sequence.missing().min(*budget);
            let reach = sequence.computed + tokens;
            let fits = sequence.missing().div_ceil(self.limits.block_tokens) as usize <= self.memory.room();
            let is_outdated = fits && sequence.has_outdated_lookup(self.limits.block_tokens);
            if is_outdated {
                sequence.request.loads = true;
                self.outdated.push((sequence.request.number, sequence.named.len()));
            }
            if is_outdated || !fits || !cover(&mut self.memory, sequence, self.limits.block_tokens, reach) {
                self.memory.release(&sequence.named, sequence.unnamed);
                sequence.named.clear();
                (sequence.unnamed, sequence.computed) = (0, 0);
                if is_outdated {
                    continue;
                }
                return;
            }
            sequence.sources.get_or_insert(sources);
            schedule(sequence, tokens, budget, work);
            self.running.extend(self.waiting.remove(at));
        }
    }

    /// Number of steps in which the running requests only decode and none ends before the last one, at most `most`.
    fn steps_alike(&self, most: u32) -> u32 {
        let left = |sequence: &Sequence<B>| match sequence.generated {
            0 => 1,
            generated => sequence.request.output_tokens - generated,
        };
        let until_one_ends = self.running.iter().map(left).min().unwrap_or(1);
        let blocks_each = u32::try_from(self.memory.room() / self.running.len().max(1)).unwrap_or(u32::MAX);
        let until_full = blocks_each.saturating_mul(self.limits.block_tokens);
        until_one_ends.min(until_full).min(most).max(1)
    }
}

/// Uses the cached part of a prompt. The last token is always computed.
fn reuse<B: Copy + Eq + Hash>(memory: &mut Memory<B>, sequence: &mut Sequence<B>, block_tokens: u32) -> Sources {
    let most = ((sequence.missing() - 1) / block_tokens) as usize;
    let blocks = Arc::clone(&sequence.request.blocks);
    let mut sources = Sources::default();
    for (at, block) in blocks.iter().enumerate().take(most) {
        if let Some(slot) = memory.pin(block) {
            sequence.named.push(slot);
            sources.device += 1;
        } else if sequence.loaded.contains(&at) && memory.take(1) {
            sequence.named.push(memory.name(*block));
            sources.loaded += 1;
        } else {
            break;
        }
    }
    sequence.computed = u32::try_from(sequence.named.len()).unwrap_or(u32::MAX) * block_tokens;
    sources
}

/// Gives a request the blocks for its first `tokens` tokens, and names those that are full. Returns whether there was
/// room; if not, nothing changes.
fn cover<B: Copy + Eq + Hash>(
    memory: &mut Memory<B>,
    sequence: &mut Sequence<B>,
    block_tokens: u32,
    tokens: u32,
) -> bool {
    let needed = tokens.div_ceil(block_tokens) as usize;
    let more = needed.saturating_sub(sequence.named.len() + sequence.unnamed);
    if !memory.take(more) {
        return false;
    }
    sequence.unnamed += more;
    let full = (tokens / block_tokens) as usize;
    for block in sequence.request.blocks.iter().take(full).skip(sequence.named.len()) {
        sequence.named.push(memory.name(*block));
        sequence.unnamed -= 1;
    }
    true
}

fn schedule<B>(sequence: &mut Sequence<B>, tokens: u32, budget: &mut u32, work: &mut Work) {
    sequence.scheduled = tokens;
    *budget -= tokens;
    work.requests += 1;
    work.context_tokens += u64::from(sequence.computed + tokens);
    if sequence.generated == 0 || tokens > 1 {
        work.prompt_tokens += tokens;
        work.pairs += f64::from(tokens) * (f64::from(sequence.computed) + f64::from(tokens) / 2.0);
    }
}
