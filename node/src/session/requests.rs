//! The requests of an attached engine: it reserves slots and commits blocks, loads prefixes and releases them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncRead;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use weft_attach::{
    AnnouncePrefill, Commit, Committed, Detach, Frame, FrameError, FrameReader, Load, LoadAfter, LoadWithin, Loading,
    Replace, Reserve, Reserved, ReservedBlock, Revise, ToEngine, ToNode,
};
use weft_report::Use;
use weft_store::{Ledger, Reservation};
use weft_types::PartId;

use super::device::SessionDevice;
use super::identity::SessionIdentity;
use super::load::{InnerEnds, PendingLoad, Wanted, count};
use super::{SessionError, Shared};
use crate::arenas::ArenaLease;
use crate::clear;
use crate::descriptions::Reader;
use crate::fetch::Limits;
use crate::hit::Hit;
use crate::report::DeviceHeld;

/// Most slots that one engine may have reserved: 4,096. Its client reserves 256 at a time.
const RESERVED_MAX: usize = 4096;

/// Most loads of one engine that may wait for the disk or for peers: 256, more than a batch has requests. Further loads
/// get only what is in host memory.
const WAITING_LOADS_MAX: usize = 256;

/// Most commits of one engine whose answers wait for checksums: 256, far more than a client has in flight. Only an
/// engine that reads no answers can reach that, and then its next request has to wait.
const LATE_ANSWERS_MAX: usize = 256;

/// Tokens a second that an extended load has to bring while the engine's speed is unknown: as SGLang 1.0 demands of its
/// prefetches, with 0.25 s for 1,024 tokens.
const TOKENS_PER_S_MIN: u32 = 4096;

/// Signs of life within the deadline of an extended load.
const SIGNS: u32 = 4;

/// An attached engine, and the slots that it holds.
pub(super) struct Engine {
    arena: ArenaLease,
    /// Slots that it has reserved or pinned. `None` once the session has ended: a load that finishes later drops its
    /// pins itself.
    ledger: Arc<Mutex<Option<Ledger>>>,
    device: Arc<Mutex<DeviceHeld>>,
    waiting_loads: Arc<Semaphore>,
    late_answers: Arc<Semaphore>,
    /// Prompt tokens that it computes a second, as it reported; 0 if it did not.
    prefill: AtomicU32,
    /// See [`weft_attach::Profile`].
    extends_loads: AtomicBool,
    pub(super) identity: SessionIdentity,
    reader: Reader,
}

impl Engine {
    /// An engine of the user `uid` that reads and writes this part of every block.
    pub(super) fn new(
        arena: ArenaLease,
        part: PartId,
        device: Arc<Mutex<DeviceHeld>>,
        identity: SessionIdentity,
        uid: u32,
    ) -> Self {
        Self {
            arena,
            ledger: Arc::new(Mutex::new(Some(Ledger::new(part)))),
            device,
            waiting_loads: Arc::new(Semaphore::new(WAITING_LOADS_MAX)),
            late_answers: Arc::new(Semaphore::new(LATE_ANSWERS_MAX)),
            prefill: AtomicU32::new(0),
            extends_loads: AtomicBool::new(false),
            identity,
            reader: Reader::of(uid),
        }
    }

    pub(super) fn arena(&self) -> &ArenaLease {
        &self.arena
    }

    /// Ends the engine's session, and returns the slots that it still holds.
    pub(super) fn into_ledger(self) -> (ArenaLease, Ledger) {
        let ledger = self.ledger.lock().take().unwrap_or_default();
        (self.arena, ledger)
    }

    /// Answers requests until the engine detaches or its connection ends.
    pub(super) async fn serve(
        &self,
        shared: &Arc<Shared>,
        frames: &mut FrameReader<impl AsyncRead + Unpin>,
        answers: &mpsc::Sender<Frame>,
    ) -> Result<(), SessionError> {
        // Creates the series of its model, at zero.
        count(&shared.metrics, &self.arena, &Hit::default(), 0);
        let mut before_first = Some(self.identity.introduced.clone().drop_guard());
        let mut device = None;
        let mut reads_need = false;
        loop {
            let frame = frames.read().await?;
            let unexpected = || FrameError::Unexpected { kind: frame.kind };
            let request =
                ToNode::decode(frame.kind, &frame.message).map_err(FrameError::from)?.ok_or_else(unexpected)?;
            let answer = match request {
                ToNode::Reserve(reserve) => Some(self.reserve(shared, &reserve)),
                ToNode::WriteBack(reserve) => Some(self.write_back(shared, &reserve)),
                ToNode::Profile(profile) => {
                    self.extends_loads.store(profile.extends_loads, Ordering::Relaxed);
                    reads_need = profile.reads_need;
                    if profile.device_blocks > 0 && device.is_none() {
                        let recalled = shared.metrics.recalled_blocks.clone();
                        device = SessionDevice::add(&self.arena, profile.device_blocks, answers, recalled);
                    }
                    None
                }
                // Before its first load or store, an engine only repeats what it has backed earlier.
                ToNode::Back(message) if !self.identity.is_in_use() => {
                    // Locked meanwhile, so that a clear which begins now finds the blocks.
                    let clears = shared.tiers.arenas.recent_clears.lock();
                    device
                        .as_ref()
                        .inspect(|device| device.back_again(message, &clears.missed_by(&self.identity.endpoint)));
                    None
                }
                ToNode::Back(message) => {
                    device.as_ref().inspect(|device| device.back(&message));
                    None
                }
                ToNode::Withdraw(message) => {
                    device.as_ref().inspect(|device| device.withdraw(&message));
                    None
                }
                ToNode::Commit(commit) => self.commit(shared, &commit, frame.call, answers).await?,
                ToNode::Load(load) => self.load(shared, load, Wanted::Run, frame.call, answers),
                ToNode::LoadUsable(load) => self.load(shared, load, Wanted::Usable, frame.call, answers),
                ToNode::LoadAfter(LoadAfter { load, skip }) => {
                    let wanted = Wanted::After { skip: skip as usize, reads_need, inner: None };
                    self.load(shared, load, wanted, frame.call, answers)
                }
                ToNode::LoadWithin(LoadWithin { after: LoadAfter { load, skip }, ends, had_tokens }) => {
                    let inner = Some(InnerEnds { ends, had_tokens });
                    self.load(
                        shared,
                        load,
                        Wanted::After { skip: skip as usize, reads_need, inner },
                        frame.call,
                        answers,
                    )
                }
                ToNode::Describe(request) => {
                    Some(ToEngine::Described(shared.descriptions.answer(&self.reader, request)))
                }
                ToNode::Release(release) => {
                    self.with_ledger(|ledger| ledger.release(&self.arena, &release.slots))?;
                    None
                }
                ToNode::Touch(touch) => {
                    self.arena.tier().touch(&touch.blocks);
                    None
                }
                ToNode::DeviceChanged(changed) => {
                    self.device.lock().apply(&changed);
                    if let Some(reporter) = &shared.reporter {
                        reporter.changed();
                    }
                    None
                }
                ToNode::Replace(replace) => {
                    self.replace(shared, &replace);
                    None
                }
                ToNode::Prefill(prefill) => {
                    self.prefill.store(prefill.tokens_per_s, Ordering::Relaxed);
                    None
                }
                ToNode::Revise(Revise { revision }) => {
                    self.identity.revise(shared, &revision);
                    None
                }
                ToNode::Identify(request) => {
                    self.identity.identify(shared, request)?;
                    None
                }
                ToNode::Mismatch(mismatch) => {
                    self.identity.note_mismatch(shared, &mismatch);
                    None
                }
                ToNode::Checked(checked) => {
                    self.identity.start(shared).inspect(|engine| shared.healing.add_check(engine, checked));
                    None
                }
                ToNode::Counts(counts) => {
                    shared.metrics.identity.add(&counts);
                    None
                }
                ToNode::AnnouncePrompt(prompt) => {
                    shared.conversations.add_prompt(prompt);
                    None
                }
                ToNode::AnnounceResponse(response) => {
                    shared.conversations.add_response(response);
                    None
                }
                ToNode::AnnouncePrefill(prefill) => {
                    self.count_prefill(shared, prefill);
                    None
                }
                ToNode::Detach(_) => {
                    send(answers, ToEngine::Detach(Detach {}), frame.call).await;
                    return Ok(());
                }
                _ => return Err(unexpected().into()),
            };
            drop(before_first.take());
            if let Some(answer) = answer.filter(|_| frame.call != 0) {
                send(answers, answer, frame.call).await;
            }
        }
    }

    fn count_prefill(&self, shared: &Shared, prefill: AnnouncePrefill) {
        let hit_blocks = prefill.counts.hit_tokens() / self.arena.contract().model_key.block_tokens.get();
        let computed = prefill.tag.map(|tag| shared.conversations.blocks_after(tag, hit_blocks as usize));
        let unused = computed.iter().flatten().take_while(|block| shared.fetcher.has(&self.arena, block)).count();
        shared.accounting.add_prefill(&self.arena, self.prefill.load(Ordering::Relaxed), unused, prefill);
    }

    fn reserve(&self, shared: &Arc<Shared>, reserve: &Reserve) -> ToEngine {
        self.identity.note_use(shared);
        let max = if shared.draining.is_cancelled() { 0 } else { RESERVED_MAX };
        let now = Instant::now().into_std();
        let reserved = self.with_ledger(|ledger| ledger.reserve(&self.arena, reserve.owner, &reserve.blocks, max, now));
        // Each rank of an engine stores its part of the same blocks.
        if self.with_ledger(|ledger| ledger.part()) == PartId(0) {
            shared.accounting.add_uses(&self.arena, &reserve.blocks, |_| Use::Stored);
        }
        if let Some(engine) = self.identity.start(shared) {
            let granted =
                reserve.blocks.iter().zip(&reserved).filter(|(_, one)| matches!(one, Reservation::Granted(_)));
            shared.healing.writers.add(engine, granted.map(|(block, _)| block));
        }
        Self::answer_reservations(shared, reserved)
    }

    fn write_back(&self, shared: &Shared, Reserve { blocks, owner }: &Reserve) -> ToEngine {
        let now = Instant::now().into_std();
        let reserved = self.with_ledger(|ledger| ledger.reserve_backed(&self.arena, *owner, blocks, RESERVED_MAX, now));
        Self::answer_reservations(shared, reserved)
    }

    fn answer_reservations(shared: &Shared, reserved: Vec<Reservation>) -> ToEngine {
        let mut blocks = Vec::with_capacity(reserved.len());
        for reservation in reserved {
            blocks.push(match reservation {
                Reservation::Granted(at) => ReservedBlock::Slot(at),
                Reservation::Present | Reservation::Pending => ReservedBlock::Present,
                Reservation::Full => ReservedBlock::Full,
            });
        }
        let refused = blocks.iter().filter(|block| **block == ReservedBlock::Full).count();
        shared.metrics.refused_blocks.inc_by(refused as u64);
        ToEngine::Reserved(Reserved { blocks })
    }

    /// Removes a block that is about to be stored again, unless its content stays the same.
    fn replace(&self, shared: &Shared, replace: &Replace) {
        let before = self.arena.pin(&replace.block);
        if before.is_none_or(|before| before.checksum() != replace.checksum) {
            clear::remove(&shared.tiers, &self.arena, &replace.block);
        }
    }

    /// Answers at once, unless this completes blocks of which other ranks have written parts. In that case, the answer
    /// is sent once their checksums are computed.
    async fn commit(
        &self,
        shared: &Shared,
        commit: &Commit,
        call: u32,
        answers: &mpsc::Sender<Frame>,
    ) -> Result<Option<ToEngine>, SessionError> {
        let done = self.with_ledger(|ledger| ledger.commit(&self.arena, &commit.slots))?;
        let complete = if self.arena.contract().parts.len() == 1 { done.blocks } else { done.whole.len() };
        if let Some(since) = done.since.filter(|_| done.blocks > 0) {
            shared.metrics.operations.host_store.observe(Instant::from_std(since).elapsed().as_secs_f64());
        }
        if let Some(reporter) = &shared.reporter {
            reporter.gather.hurry();
        }
        shared.metrics.stored_blocks.inc_by(complete as u64);
        shared.metrics.stored_bytes.inc_by(complete as u64 * self.arena.region().geometry().block_bytes);
        let answer = ToEngine::Committed(Committed { blocks: u32::try_from(done.blocks).unwrap_or(u32::MAX) });
        if done.whole.is_empty() {
            return Ok(Some(answer));
        }
        let arena = Arc::clone(&self.arena);
        // Started here, so that it is done even if the answer is never awaited.
        let sealing = spawn_blocking(move || arena.seal(&done.whole));
        let sealed = async move {
            drop(sealing.await);
            answer
        };
        self.answer_later(sealed, call, answers).await;
        Ok(None)
    }

    /// Answers at once if the whole prefix is in host memory, or if there is no source for the rest. Otherwise, a task
    /// answers later.
    fn load(
        &self,
        shared: &Arc<Shared>,
        load: Load,
        wanted: Wanted,
        call: u32,
        answers: &mpsc::Sender<Frame>,
    ) -> Option<ToEngine> {
        self.identity.note_use(shared);
        let limits = self.limits(Duration::from_micros(load.deadline_us).min(Limits::LONGEST));
        // A further rank requests the same blocks as the first one.
        let is_counted = !self.identity.is_further_rank;
        let mut load = PendingLoad::begin(Arc::clone(&self.arena), load, wanted);
        let may_find_more =
            !load.is_complete() && (shared.fetcher.has_sources() || self.arena.tier().held().on_device > 0);
        let (true, Ok(permit)) = (may_find_more, Arc::clone(&self.waiting_loads).try_acquire_owned()) else {
            return Some(load.finish(shared, &self.ledger, is_counted));
        };
        let shared = Arc::clone(shared);
        let ledger = Arc::clone(&self.ledger);
        let answers = answers.clone();
        let is_extended = self.extends_loads.load(Ordering::Relaxed);
        tokio::spawn(async move {
            let _permit = permit;
            tokio::select! {
                () = load.fetch(&shared.fetcher, limits) => {}
                () = show_life(&answers, limits.stall / SIGNS), if is_extended => {}
            }
            send(&answers, load.finish(&shared, &ledger, is_counted), call).await;
        });
        None
    }

    /// The limits of a load that begins now.
    fn limits(&self, deadline: Duration) -> Limits {
        let block_tokens = self.arena.contract().model_key.block_tokens.get();
        let block_at = |tokens_per_s| Duration::from_secs(block_tokens.into()).checked_div(tokens_per_s);
        let computing = block_at(self.prefill.load(Ordering::Relaxed));
        if !self.extends_loads.load(Ordering::Relaxed) {
            return Limits { computing, ..Limits::by(Instant::now() + deadline) };
        }
        let credit = block_at(TOKENS_PER_S_MIN).filter(|_| computing.is_none()).unwrap_or(Limits::LONGEST);
        Limits { deadline: Instant::now() + Limits::LONGEST, stall: deadline, credit, computing }
    }

    /// Spawns a task that answers when `work` is done. Waits while there are [`LATE_ANSWERS_MAX`] of these.
    async fn answer_later(
        &self,
        work: impl Future<Output = ToEngine> + Send + 'static,
        call: u32,
        answers: &mpsc::Sender<Frame>,
    ) {
        // Never fails: the semaphore is not closed.
        let permit = Arc::clone(&self.late_answers).acquire_owned().await;
        let answers = answers.clone();
        tokio::spawn(async move {
            send(&answers, work.await, call).await;
            drop(permit);
        });
    }

    fn with_ledger<T>(&self, act: impl FnOnce(&mut Ledger) -> T) -> T {
        act(self.ledger.lock().get_or_insert_default())
    }
}

/// Tells the engine that its load goes on, until its connection is closed.
async fn show_life(answers: &mpsc::Sender<Frame>, every: Duration) {
    while !answers.is_closed() {
        sleep(every).await;
        drop(answers.try_send(ToEngine::Loading(Loading {}).frame(0)));
    }
}

async fn send(answers: &mpsc::Sender<Frame>, answer: ToEngine, call: u32) {
    // This fails only if the connection is closed.
    drop(answers.send(answer.frame(call)).await);
}

#[cfg(test)]
mod tests;
