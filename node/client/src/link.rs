//! A connection to the daemon, with its region, the calls in flight, and the slots that are to be given back.
//!
//! Two tasks drive it: one reads answers and wakes their callers; the other writes what callers could not write
//! themselves, and gives slots back while there are no calls. An answer whose caller has gone is undone (pins released,
//! reservations given up), so that a cancelled future leaks nothing.

use std::collections::HashMap;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use weft_attach::{
    AttachmentId, BLOCKS_PER_MESSAGE_MAX, Commit, CommitSlot, Frame, FrameError, FrameReader, Hello, Join, LoadedAfter,
    LoadedWithin, OLDEST, Prefill, Profile, Region, Release, ReservedBlock, SlotRef, SocketReader, SocketWriter,
    ToEngine, ToNode, Welcome, recv_with_descriptors, send_with_descriptors, split,
};

use crate::backing::Backing;
use crate::client::AttachConfig;
use crate::device::DeviceTier;
use crate::error::AttachError;
use crate::identity::IdentityReport;
use crate::outbox::Outbox;
use crate::pending_call::PendingCall;
use crate::revision::Revision;
use crate::silence::Silence;

/// Maximum number of calls in flight on a connection: 1,024, far more than an engine has requests in its batch. Any
/// further call is a miss.
const CALLS_MAX: usize = 1024;

/// Longest wait for the welcome. After a restart, the daemon first waits 2.5 s for its earlier engines. Then it creates
/// the region, for at most 5 s, and waits up to 2 s for metadata.
const WELCOME_WAIT: Duration = Duration::from_secs(10);

/// Oldest version of the socket's protocol that has profiles and backed blocks.
const PROFILE_SINCE: u16 = 6;

/// Oldest version that has [`Profile::reads_need`].
const NEED_SINCE: u16 = 9;

/// State that outlives the link to a daemon, and is used for the next one.
#[derive(Debug, Default)]
pub(crate) struct ClientState {
    /// The rank of this process; `None` for the engine itself, which is also the first rank.
    pub(crate) rank: Option<u16>,
    /// The device tier, which is reported to each new daemon.
    pub(crate) device: Mutex<DeviceTier>,
    /// Notified when there are changes of the device tier, or of the weights, to report.
    pub(crate) changed: Notify,
    /// Prompt tokens per second that the engine computes; 0 if unknown.
    pub(crate) prefill: AtomicU32,
    /// What the engine is like, which is reported to each new daemon.
    pub(crate) profile: Mutex<Profile>,
    pub(crate) backing: Backing,
    /// The revision of the engine's weights, which is reported to each new daemon.
    pub(crate) revision: Mutex<Revision>,
    /// The engine's identity, which is reported to each new daemon.
    pub(crate) identity: Arc<IdentityReport>,
    /// Whether a block with NaN or infinity was logged.
    pub(crate) has_non_finite: AtomicBool,
    /// The memory that is shared with the daemon. A later daemon can take it over.
    pub(crate) memory: Mutex<Option<Arc<OwnedFd>>>,
}

/// One attachment.
#[derive(Debug)]
pub(crate) struct Link {
    attachment: AttachmentId,
    /// Version of the socket's protocol that the node understands.
    version: u16,
    region: Arc<Region>,
    outbox: Outbox,
    calls: Mutex<Calls>,
    returned: Mutex<Returned>,
    returned_some: Notify,
    closed: CancellationToken,
    /// Whether either side has announced that it will end the connection.
    ending: AtomicBool,
    silence: Mutex<Silence>,
    state: Arc<ClientState>,
}

#[derive(Debug, Default)]
struct Calls {
    last: u32,
    waiting: HashMap<u32, oneshot::Sender<ToEngine>>,
}

#[derive(Debug, Default)]
struct Returned {
    pins: Vec<SlotRef>,
    reservations: Vec<SlotRef>,
}

impl Link {
    /// Connects, and performs the handshake. The two tasks run until either side closes the link.
    pub(crate) async fn open(config: &AttachConfig, state: &Arc<ClientState>) -> Result<Arc<Self>, AttachError> {
        let after = WELCOME_WAIT.max(config.deadline);
        let deadline = |_| AttachError::Deadline { socket: config.socket.clone(), after };
        let kept = state.memory.lock().clone();
        let (stream, welcome, region, memory) =
            timeout(after, handshake(config, state.rank, kept)).await.map_err(deadline)??;
        let halves = split(stream)
            .map_err(|error| AttachError::Protocol { socket: config.socket.clone(), source: error.into() })?;
        *state.memory.lock() = Some(Arc::new(memory));
        state.device.lock().reset();
        state.revision.lock().reset();
        state.identity.reset();
        state.changed.notify_one();
        Ok(Self::begin(state, halves, welcome, region))
    }

    fn begin(
        state: &Arc<ClientState>,
        (read, write): (SocketReader, SocketWriter),
        welcome: Welcome,
        region: Arc<Region>,
    ) -> Arc<Self> {
        let link = Arc::new(Self {
            attachment: welcome.attachment,
            version: welcome.version,
            region,
            outbox: Outbox::new(write),
            calls: Mutex::default(),
            returned: Mutex::default(),
            returned_some: Notify::new(),
            closed: CancellationToken::new(),
            ending: AtomicBool::new(false),
            silence: Mutex::new(Silence::new(Instant::now())),
            state: Arc::clone(state),
        });
        tokio::spawn(Arc::clone(&link).read(read));
        tokio::spawn(Arc::clone(&link).write());
        link.send_prefill();
        link.send_profile();
        state.backing.report(&link);
        link
    }

    /// Version of the socket's protocol that the node understands.
    pub(crate) fn version(&self) -> u16 {
        self.version
    }

    /// Counts a block that is not stored, since it has NaN or infinity.
    pub(crate) fn count_non_finite(&self) {
        if !self.state.has_non_finite.swap(true, Ordering::Relaxed) {
            tracing::error!(
                "the engine has computed NaN or infinity: such blocks are not stored, and only this one is logged"
            );
        }
        self.state.identity.count_non_finite();
    }

    /// ID of the attachment, which no other link has.
    pub(crate) fn attachment(&self) -> AttachmentId {
        self.attachment
    }

    /// The shared memory.
    pub(crate) fn region(&self) -> &Arc<Region> {
        &self.region
    }

    /// Whether either side has announced that it will end the connection, which takes no stores then.
    pub(crate) fn is_ending(&self) -> bool {
        self.ending.load(Ordering::Relaxed)
    }

    /// Marks the connection as about to end.
    pub(crate) fn end_soon(&self) {
        self.ending.store(true, Ordering::Relaxed);
    }

    /// Whether calls are paused, because the daemon did not answer.
    pub(crate) fn is_paused(&self) -> bool {
        self.silence.lock().is_paused(Instant::now())
    }

    /// Cancelled when the connection is closed, or is to be closed.
    pub(crate) fn closed(&self) -> &CancellationToken {
        &self.closed
    }

    /// Sends a request, and waits for its answer. `None` if there is none in time.
    pub(crate) async fn call(&self, request: &ToNode, deadline: Duration) -> Option<ToEngine> {
        self.start_call(request)?.within(deadline).await
    }

    /// As [`Link::call`]. If loads are extended, the node ends them, and the deadline only ends the wait for a silent one.
    pub(crate) async fn load(&self, request: &ToNode, deadline: Duration) -> Option<ToEngine> {
        let call = self.start_call(request)?;
        let is_extended = self.takes_profile() && self.state.profile.lock().extends_loads;
        if is_extended { call.until_silent_for(deadline).await } else { call.within(deadline).await }
    }

    /// When something last arrived from the daemon.
    pub(crate) fn last_received(&self) -> Instant {
        self.silence.lock().last_received
    }

    /// Whether the node knows of profiles and backed blocks.
    pub(crate) fn takes_profile(&self) -> bool {
        self.version >= PROFILE_SINCE
    }

    /// Reports what the engine is like, if it has said so.
    pub(crate) fn send_profile(&self) {
        let mut profile = *self.state.profile.lock();
        profile.reads_need &= self.version >= NEED_SINCE;
        if self.takes_profile() && profile != Profile::default() {
            self.send(&ToNode::Profile(profile));
        }
    }

    /// Sends a request, and returns its future answer. `None` if it could not be sent.
    pub(crate) fn start_call(&self, request: &ToNode) -> Option<PendingCall<'_>> {
        let (answer, receiver) = oneshot::channel();
        let call = self.register(answer)?;
        let asked = Instant::now();
        if !self.send_frame(Some(request.frame(call))) {
            self.calls.lock().waiting.remove(&call);
            return None;
        }
        Some(PendingCall::new(self, asked, receiver))
    }

    /// Records that the request sent at `asked` was not answered before its deadline.
    pub(crate) fn unanswered(&self, asked: Instant, deadline: Duration) {
        if let Some(pause) = self.silence.lock().unanswered(asked, Instant::now()) {
            tracing::warn!(
                attachment = self.attachment.0,
                ?deadline,
                ?pause,
                "the node daemon does not answer: pausing requests to it"
            );
        }
    }

    /// Gives back the slots of an answer that nobody received.
    pub(crate) fn undo(&self, answer: &ToEngine) {
        match answer {
            ToEngine::Loaded(loaded) => loaded.blocks.iter().for_each(|block| self.release(block.slot)),
            ToEngine::LoadedUsable(loaded)
            | ToEngine::LoadedAfter(LoadedAfter { hit: loaded, .. })
            | ToEngine::LoadedWithin(LoadedWithin { after: LoadedAfter { hit: loaded, .. }, .. }) => {
                for block in loaded.blocks.iter().chain(&loaded.tails) {
                    self.release(block.slot);
                }
            }
            ToEngine::Reserved(reserved) => self.give_up(granted(&reserved.blocks)),
            _ => {}
        }
    }

    /// Sends a message that has no answer. `false` if it could not be sent.
    pub(crate) fn send(&self, message: &ToNode) -> bool {
        self.send_frame(Some(message.frame(0)))
    }

    /// Sends a frame, after the slots that are given back and the changes of the device tier and of the weights. `false`
    /// if it could not be sent.
    fn send_frame(&self, frame: Option<Frame>) -> bool {
        // After the end, nothing would wake the caller, and changes of the device tier are left to the next link.
        if self.closed.is_cancelled() {
            return false;
        }
        if let Some(frame) = frame.as_ref().filter(|frame| frame.is_too_long()) {
            let kind = frame.kind;
            let bytes = frame.message.len();
            tracing::error!(kind, bytes, "message not sent: the node accepts at most 1 MiB; request fewer blocks");
            return false;
        }
        let frames = || self.background().chain(frame).collect();
        self.outbox.send(frames).unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot write to the node daemon");
            self.closed.cancel();
            false
        })
    }

    /// Reports how fast the engine computes, if that is known.
    pub(crate) fn send_prefill(&self) {
        let tokens_per_s = self.state.prefill.load(Ordering::Relaxed);
        if tokens_per_s > 0 {
            self.send(&ToNode::Prefill(Prefill { tokens_per_s }));
        }
    }

    /// Has a pin released soon.
    pub(crate) fn release(&self, slot: SlotRef) {
        self.returned.lock().pins.push(slot);
        self.returned_some.notify_one();
    }

    /// Has reservations given up soon.
    pub(crate) fn give_up(&self, slots: impl IntoIterator<Item = SlotRef>) {
        self.returned.lock().reservations.extend(slots);
        self.returned_some.notify_one();
    }

    fn register(&self, answer: oneshot::Sender<ToEngine>) -> Option<u32> {
        let mut calls = self.calls.lock();
        if calls.waiting.len() >= CALLS_MAX {
            return None;
        }
        // Numbers wrap around after four billion calls; 0 means that no answer is expected.
        calls.last = calls.last.wrapping_add(1).max(1);
        let call = calls.last;
        calls.waiting.insert(call, answer);
        Some(call)
    }

    async fn read(self: Arc<Self>, stream: SocketReader) {
        let mut frames = FrameReader::new(stream);
        let end = loop {
            let next = tokio::select! {
                next = frames.read() => next,
                () = self.closed.cancelled() => break FrameError::Closed,
            };
            self.silence.lock().received(Instant::now());
            if let Err(error) = next.and_then(|frame| self.dispatch(&frame)) {
                break error;
            }
        };
        if !self.closed.is_cancelled() && !matches!(end, FrameError::Closed) {
            tracing::warn!(error = %end, "lost the connection to the node daemon");
        }
        self.closed.cancel();
        // Dropping the senders tells every caller that no answer will come.
        self.calls.lock().waiting.clear();
    }

    fn dispatch(&self, frame: &Frame) -> Result<(), FrameError> {
        let unexpected = || FrameError::Unexpected { kind: frame.kind };
        let message = ToEngine::decode(frame.kind, &frame.message)?.ok_or_else(unexpected)?;
        if let ToEngine::Draining(_) = message {
            if !self.ending.swap(true, Ordering::Relaxed) {
                tracing::info!(
                    attachment = self.attachment.0,
                    "the node daemon is draining: it refuses stores. Once it has stopped, loads miss until a daemon is \
                     running again"
                );
            }
            return Ok(());
        }
        match message {
            ToEngine::Identified(answer) => self.state.identity.answer(answer),
            ToEngine::Recall(recall) => self.state.backing.recall(recall.blocks),
            ToEngine::Verdicts(verdicts) => self.state.identity.set_verdicts(verdicts),
            ToEngine::Loading(_) => {}
            answer => {
                let waiting = self.calls.lock().waiting.remove(&frame.call).ok_or_else(unexpected)?;
                if let Err(answer) = waiting.send(answer) {
                    self.undo(&answer);
                }
            }
        }
        Ok(())
    }

    async fn write(self: Arc<Self>) {
        loop {
            let drained = tokio::select! {
                // The end is checked first, since changes of the device tier are then left to the next link.
                biased;
                () = self.closed.cancelled() => break,
                drained = self.outbox.drain() => drained,
                () = self.returned_some.notified() => Ok(()),
                () = self.state.changed.notified() => Ok(()),
                () = self.state.identity.changed.notified() => Ok(()),
            };
            if let Err(error) = drained {
                tracing::debug!(%error, "cannot write to the node daemon");
                break;
            }
            self.send_frame(None);
        }
        self.closed.cancel();
        self.outbox.close();
    }

    /// Takes the slots that are to be given back, and the changes of the device tier and of the weights, as messages.
    fn background(&self) -> impl Iterator<Item = Frame> {
        let Returned { pins, reservations } = std::mem::take(&mut *self.returned.lock());
        let release = |slots: &[SlotRef]| ToNode::Release(Release { slots: slots.to_vec() });
        let give_up = |slots: &[SlotRef]| {
            let slots = slots.iter().map(|slot| CommitSlot { slot: *slot, checksum: None }).collect();
            ToNode::Commit(Commit { slots })
        };
        let mut messages = self.state.identity.take(self.version);
        messages.extend(pins.chunks(BLOCKS_PER_MESSAGE_MAX).map(release));
        messages.extend(reservations.chunks(BLOCKS_PER_MESSAGE_MAX).map(give_up));
        messages.extend(self.state.revision.lock().take(self.version).map(ToNode::Revise));
        messages.extend(self.state.device.lock().take().into_iter().map(ToNode::DeviceChanged));
        messages.into_iter().map(|message| message.frame(0))
    }
}

/// The slots that an answer grants.
pub(crate) fn granted(blocks: &[ReservedBlock]) -> impl Iterator<Item = SlotRef> {
    blocks.iter().filter_map(|block| match block {
        ReservedBlock::Slot(slot) => Some(*slot),
        ReservedBlock::Present | ReservedBlock::Full => None,
    })
}

/// The part of a deadline that the node may use, in microseconds. The rest is for the way back: on a busy host, either
/// side may not run for tens of milliseconds, and an answer that comes too late costs even the blocks that were in
/// memory.
pub(crate) fn node_micros(wait: Duration) -> u64 {
    let of_node = wait - (wait / 8).min(Duration::from_millis(25));
    u64::try_from(of_node.as_micros()).unwrap_or(u64::MAX)
}

async fn handshake(
    config: &AttachConfig,
    rank: Option<u16>,
    kept: Option<Arc<OwnedFd>>,
) -> Result<(UnixStream, Welcome, Arc<Region>, OwnedFd), AttachError> {
    let socket = || config.socket.clone();
    let share = config.contract.share_of(rank.unwrap_or(0))?;
    let connect = |source| AttachError::Connect { socket: socket(), source };
    let mut stream = UnixStream::connect(&config.socket).await.map_err(connect)?;
    let endpoint = config.endpoint.clone();
    let contract = config.contract.clone();
    let hello = match rank {
        Some(rank) => ToNode::Join(Box::new(Join { version: OLDEST, endpoint, rank, contract })),
        None => {
            let incarnation = config.incarnation;
            let url = config.url.clone();
            ToNode::Hello(Box::new(Hello { version: OLDEST, endpoint, incarnation, url, contract }))
        }
    };
    let protocol = |source| AttachError::Protocol { socket: socket(), source };
    let kept: Vec<_> = kept.iter().map(|memory| memory.as_fd()).collect();
    send_with_descriptors(&mut stream, &hello.frame(1), &kept).await.map_err(protocol)?;
    let (frame, descriptors) = recv_with_descriptors(&mut stream).await.map_err(protocol)?;
    match ToEngine::decode(frame.kind, &frame.message).map_err(|error| protocol(error.into()))? {
        Some(ToEngine::Refused(refused)) => {
            Err(AttachError::Refused { socket: socket(), reason: refused.reason, retry: refused.retry })
        }
        Some(ToEngine::Welcome(welcome)) => {
            let [writable, readable] = <[OwnedFd; 2]>::try_from(descriptors)
                .map_err(|other| protocol(FrameError::Descriptors { announced: 2, arrived: other.len() }))?;
            let region = Region::open_part(welcome.geometry, share.bytes, &writable, &readable)
                .map_err(|source| AttachError::Region { socket: socket(), source })?;
            log_welcome(&config.socket, &welcome);
            Ok((stream, welcome, region, writable))
        }
        _ => Err(protocol(FrameError::Unexpected { kind: frame.kind })),
    }
}

fn log_welcome(socket: &Path, welcome: &Welcome) {
    tracing::info!(
        socket = %socket.display(),
        node = %welcome.node,
        incarnation = %welcome.incarnation,
        slots = welcome.geometry.slots,
        "attached",
    );
}

#[cfg(test)]
mod tests;
