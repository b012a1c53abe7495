//! The connection of an engine, from its hello to its end.
//!
//! # Invariants
//! - an engine can give back only what it took (its [`weft_store::Ledger`]); one that loses track of its slots is
//!   disconnected;
//! - requests are answered in order, except for those that wait for the disk, for peers or for checksums;
//! - however the connection ends, its slots are accounted for. Its endpoint leaves the roster, unless the connection
//!   ended because the node stops, or has the engine attach again.

mod device;
mod handshake;
mod identity;
mod load;
mod off;
mod refusals;
mod requests;
mod turn;
mod verdicts;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use prometheus::IntGauge;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use weft_attach::{
    AttachmentId, Draining, Frame, FrameError, FrameReader, FrameWriter, Off, PeerProcess, SocketPolicy, SocketWriter,
    ToEngine, split,
};
use weft_types::{EndpointId, Incarnation, NodeId};

pub(crate) use self::refusals::Refusals;
use self::requests::Engine;
use crate::accounting::Accounting;
use crate::attached_engines::AttachedEngines;
use crate::conversations::Conversations;
use crate::descriptions::Descriptions;
use crate::events::Events;
use crate::fetch::Fetcher;
use crate::healing::Healing;
use crate::heirs::Heirs;
use crate::known_contracts::KnownContracts;
use crate::metrics::Metrics;
use crate::quarantine::Quarantine;
use crate::report::{ReporterHandle, Verdict, refused};
use crate::tiers::Tiers;

/// Answers that are queued for a slow engine. When the queue is full, the session reads no further requests: then the
/// engine's own socket fills, and its calls time out.
const ANSWERS_MAX: usize = 256;

/// Bytes that are gathered before they are written.
const WRITE_BYTES: usize = 256 << 10;

/// Longest wait for the hello on a new connection.
const HELLO_WAIT: Duration = Duration::from_secs(5);

/// What every session needs from the node.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    /// When all engines that were attached before a restart should be back. Engines that kept no memory have to wait
    /// until then. Set when a restarted node lets engines in.
    pub(crate) returned_by: OnceLock<Instant>,
    pub(crate) policy: SocketPolicy,
    pub(crate) tiers: Tiers,
    pub(crate) quarantine: Arc<Quarantine>,
    pub(crate) fetcher: Arc<Fetcher>,
    /// `None` without `metadata`.
    pub(crate) reporter: Option<ReporterHandle>,
    pub(crate) engines: Arc<AttachedEngines>,
    pub(crate) contracts: Arc<KnownContracts>,
    pub(crate) heirs: Arc<Heirs>,
    pub(crate) healing: Arc<Healing>,
    pub(crate) conversations: Arc<Conversations>,
    pub(crate) accounting: Arc<Accounting>,
    pub(crate) refusals: Refusals,
    pub(crate) events: Events,
    pub(crate) descriptions: Arc<Descriptions>,
    pub(crate) metrics: Metrics,
    /// Cancelled when the node begins to drain: stores are refused from then on.
    pub(crate) draining: CancellationToken,
    /// Cancelled when the node stops: sessions end.
    pub(crate) stop: CancellationToken,
}

/// Why a session ended, unless the engine detached.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error("no hello within {HELLO_WAIT:?}")]
    Silent,
    /// `is_usual`: as when memory is divided. The engine releases its memory, or waits for that of others, and attaches
    /// again.
    #[error("{reason}")]
    Refused { reason: String, retry: bool, is_usual: bool },
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Ledger(#[from] weft_store::LedgerError),
    #[error(transparent)]
    Digest(#[from] weft_attach::InvalidDigest),
    #[error("metadata refused the endpoint: {0}")]
    Verdict(String),
    #[error("the node is stopping")]
    Stopped,
    #[error("its arena was given up: the engine attaches again")]
    ArenaGivenUp,
    /// The engine does not attach.
    #[error("its connector has turned itself off: {}", .0.reason)]
    Off(Off),
    /// The engine has only asked for its layout.
    #[error("it has its answer")]
    Answered,
}

/// Serves a new connection until it ends.
pub(crate) async fn serve(shared: Arc<Shared>, mut stream: UnixStream, session: u64) {
    let attachment = AttachmentId((shared.incarnation.get() << 32) | session);
    let mut endpoint = None;
    let outcome = match handshake::perform(&shared, &mut stream, attachment).await {
        Ok(Some(attached)) => {
            endpoint = Some(attached.endpoint.to_string());
            attached.run(&shared, stream).await
        }
        Ok(None) | Err(SessionError::Answered) => return,
        Err(SessionError::Off(off)) => return off::show(&shared, stream, session, off).await,
        Err(error) => Err(error),
    };
    match outcome {
        Ok(()) => {}
        Err(SessionError::Stopped) => tracing::debug!(attachment = attachment.0, "engine session ended with the node"),
        Err(SessionError::Frame(FrameError::Closed)) => {
            tracing::info!(attachment = attachment.0, endpoint, "engine gone")
        }
        Err(error @ SessionError::ArenaGivenUp) => {
            tracing::info!(attachment = attachment.0, endpoint, %error, "engine session ended")
        }
        Err(error) => tracing::warn!(attachment = attachment.0, endpoint, %error, "engine session ended"),
    }
}

/// An engine that was admitted.
struct Attachment {
    id: AttachmentId,
    endpoint: EndpointId,
    peer: PeerProcess,
    engine: Engine,
    verdict: watch::Receiver<Option<Verdict>>,
    /// `None` for a further rank: engines are counted, not their ranks.
    _counted: Option<Counted>,
    /// Follows the engine's events while it is attached.
    _following: Option<DropGuard>,
}

/// Counts an engine as attached until it is dropped.
struct Counted(IntGauge);

impl Counted {
    fn among(attached: &IntGauge) -> Self {
        attached.inc();
        Self(attached.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Attachment {
    async fn run(mut self, shared: &Arc<Shared>, stream: UnixStream) -> Result<(), SessionError> {
        let (read, write) = match split(stream) {
            Ok(halves) => halves,
            Err(error) => {
                self.end(shared).await;
                return Err(FrameError::from(error).into());
            }
        };
        let (answers, outgoing) = mpsc::channel(ANSWERS_MAX);
        let writer = tokio::spawn(write_answers(write, outgoing));
        let outcome = {
            let mut frames = FrameReader::new(read);
            let requests = self.engine.serve(shared, &mut frames, &answers);
            tokio::select! {
                end = requests => end,
                never = self.engine.identity.answer(shared, &answers) => never,
                reason = refused(&mut self.verdict) => Err(SessionError::Verdict(reason)),
                () = announce(shared, &answers) => Err(SessionError::Stopped),
                () = self.engine.arena().given_up() => Err(SessionError::ArenaGivenUp),
            }
        };
        if matches!(outcome, Err(SessionError::ArenaGivenUp)) {
            // Closes the connection at once, so that loads that are still being answered are misses.
            writer.abort();
        }
        drop(answers);
        self.end(shared).await;
        // Writes the last answers (to a detach, say) before the connection is closed. If the engine does not read them,
        // it is gone, and its socket fails.
        drop(tokio::time::timeout(HELLO_WAIT, writer).await);
        outcome
    }

    async fn end(self, shared: &Arc<Shared>) {
        shared.engines.remove(self.id.0);
        if self.engine.identity.is_in_use() && !self.engine.identity.is_further_rank {
            shared.tiers.arenas.recent_clears.lock().detach(self.endpoint.clone(), Instant::now().into_std());
        }
        if let Some(reporter) = &shared.reporter {
            let returns = self.engine.arena().is_given_up();
            reporter.detach(self.endpoint, self.id.0, returns).await;
        }
        let (arena, ledger) = self.engine.into_ledger();
        shared.quarantine.take(self.id, self.peer, arena, ledger);
    }
}

/// Tells the engine that the node drains; resolves when the node stops.
async fn announce(shared: &Shared, answers: &mpsc::Sender<Frame>) {
    shared.draining.cancelled().await;
    // An engine with a full queue of answers learns of it when the connection closes.
    drop(answers.try_send(ToEngine::Draining(Draining {}).frame(0)));
    shared.stop.cancelled().await;
}

async fn write_answers(socket: SocketWriter, mut outgoing: mpsc::Receiver<Frame>) {
    let mut writer = FrameWriter::new(socket);
    while let Some(frame) = outgoing.recv().await {
        writer.push(&frame);
        while writer.pending_bytes() < WRITE_BYTES
            && let Ok(frame) = outgoing.try_recv()
        {
            writer.push(&frame);
        }
        if let Err(error) = writer.flush().await {
            tracing::debug!(%error, "cannot write to the engine");
            return;
        }
    }
}
