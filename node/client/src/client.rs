//! The client, which has the current link and offers it to callers.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio_util::sync::{CancellationToken, DropGuard};
use weft_attach::{
    BLOCKS_PER_MESSAGE_MAX, Detach, INNER_ENDS_MAX, InnerEnd, Load, LoadAfter, LoadWithin, LoadedAfter, LoadedWithin,
    Profile, Region, Reserve, ToEngine, ToNode,
};
use weft_numbers::Numbers;
use weft_types::{BlockHash, Contract, EndpointId, Incarnation, Owner};

use crate::link::{ClientState, Link, node_micros};
use crate::replace;
use crate::store::{self, Fill, Stored};
use crate::supervisor::supervise;
use crate::{AttachError, IdentityReport, LoadedBlock, LoadedPrefix};

/// Longest wait of a new client for the answer to its identity: longer than a node takes to give up on its peers.
const IDENTIFIED_WAIT: Duration = Duration::from_secs(5);

/// Oldest version of the socket's protocol that has [`ToNode::LoadUsable`].
const TAILS_SINCE: u16 = 3;

/// Oldest version that has [`ToNode::LoadAfter`].
const SKIP_SINCE: u16 = 5;

/// First version of the protocol in which a hit may end inside a block.
const INNER_SINCE: u16 = 10;

/// How to attach.
#[derive(Clone, Debug)]
pub struct AttachConfig {
    /// The node's unix socket.
    pub socket: PathBuf,
    /// Configured name of this engine.
    pub endpoint: EndpointId,
    /// Base URL of this engine's OpenAI API, as routers reach it.
    pub url: String,
    /// Boot counter of this engine.
    pub incarnation: Incarnation,
    /// This engine's contract.
    pub contract: Contract,
    /// Longest wait for an answer of the daemon. Loads have deadlines of their own, and the welcome may always take
    /// ten seconds.
    pub deadline: Duration,
}

/// An attached engine. Clone is cheap. While the daemon is gone, every load is a miss and every store is refused. The
/// client re-attaches on its own, and reports the content of the device tier to the new daemon.
///
/// Dropping the last clone closes the connection; blocks that are still held stay readable.
#[derive(Clone, Debug)]
pub struct NodeClient {
    link: Arc<ArcSwapOption<Link>>,
    pub(crate) state: Arc<ClientState>,
    deadline: Duration,
    has_tails: bool,
    pub(crate) owner: Owner,
    is_writing_back: bool,
    numbers: Arc<Numbers>,
    stop: CancellationToken,
    _stop_when_dropped: Arc<DropGuard>,
}

impl NodeClient {
    /// Attaches to the daemon. Afterwards, a task of the current tokio runtime keeps the client attached.
    ///
    /// # Errors
    /// The daemon does not run or refuses the engine, or its memory cannot be mapped.
    pub async fn attach(config: AttachConfig) -> Result<Self, AttachError> {
        Self::attach_as(config, None, Arc::default()).await
    }

    /// Like [`Self::attach`], for a process that has the KV cache of one rank of an engine: it loads and stores that
    /// rank's part of every block. The engine itself attaches separately. `url` and `incarnation` are not used here.
    ///
    /// # Errors
    /// As [`Self::attach`].
    pub async fn join(config: AttachConfig, rank: u16) -> Result<Self, AttachError> {
        Self::attach_as(config, Some(rank), Arc::default()).await
    }

    /// Like [`Self::attach`], or with `rank` like [`Self::join`], for an engine that reports its identity. If it has one
    /// already, this waits for [`IdentityReport::inherits`], unless the daemon hangs.
    ///
    /// # Errors
    /// As [`Self::attach`].
    pub async fn attach_as(
        config: AttachConfig,
        rank: Option<u16>,
        identity: Arc<IdentityReport>,
    ) -> Result<Self, AttachError> {
        let state = Arc::new(ClientState { rank, identity, ..ClientState::default() });
        let link = Link::open(&config, &state).await?;
        let link = Arc::new(ArcSwapOption::new(Some(link)));
        let stop = CancellationToken::new();
        let deadline = config.deadline;
        let has_tails = config.contract.model_key.hit_rule().has_tails();
        tokio::spawn(supervise(config, Arc::clone(&state), Arc::downgrade(&link), stop.clone()));
        let guard = Arc::new(stop.clone().drop_guard());
        _ = tokio::time::timeout(IDENTIFIED_WAIT, state.identity.settled()).await;
        Ok(Self {
            link,
            state,
            deadline,
            has_tails,
            owner: Owner::NOBODY,
            is_writing_back: false,
            numbers: Arc::default(),
            stop,
            _stop_when_dropped: guard,
        })
    }

    /// The same attachment, for blocks of this owner, to which their memory is accounted. Without this call, blocks
    /// have no owner.
    #[must_use]
    pub fn of(&self, owner: Owner) -> Self {
        Self { owner, ..self.clone() }
    }

    /// The same attachment, whose stores are write-backs of [backed](Self::back) blocks.
    #[must_use]
    pub fn writing_back(&self) -> Self {
        Self { is_writing_back: true, ..self.clone() }
    }

    /// The same attachment, whose stores end at the first block in which one of these numbers is NaN or infinite.
    #[must_use]
    pub fn with_numbers(self, numbers: Arc<Numbers>) -> Self {
        Self { numbers, ..self }
    }

    /// Tells this daemon and each later one what the engine is like. Never blocks.
    pub fn set_profile(&self, profile: Profile) {
        *self.state.profile.lock() = profile;
        if let Some(link) = self.link() {
            link.send_profile();
        }
    }

    /// Whether the daemon can be used now.
    #[must_use]
    pub fn is_attached(&self) -> bool {
        self.live().is_some()
    }

    /// Pins the longest leading run of `blocks` that the node has or can fetch before the deadline. Never fails: a miss
    /// is an empty answer. Requests at most the first 16,384 blocks of a prefix.
    pub async fn load(&self, blocks: &[BlockHash], deadline: Duration) -> Vec<LoadedBlock> {
        let Some(link) = self.live().filter(|_| !blocks.is_empty()) else { return Vec::new() };
        match link.load(&ToNode::Load(self.load_of(blocks, deadline)), deadline).await {
            Some(ToEngine::Loaded(loaded)) => LoadedBlock::run(&link, loaded.blocks, blocks.len()),
            _ => Vec::new(),
        }
    }

    /// Pins the longest usable prefix of `blocks`, which begin at token 0, with its tails ([`weft_types::HitRule`]). For a
    /// contract without tails, this is [`Self::load`]. With tails, it is a miss at a node that does not know them.
    pub async fn load_usable(&self, blocks: &[BlockHash], deadline: Duration) -> LoadedPrefix {
        if !self.has_tails {
            return self.load(blocks, deadline).await.into();
        }
        let Some(link) = self.live().filter(|link| link.version() >= TAILS_SINCE) else {
            return LoadedPrefix::default();
        };
        match link.load(&ToNode::LoadUsable(self.load_of(blocks, deadline)), deadline).await {
            Some(ToEngine::LoadedUsable(loaded)) => LoadedPrefix::new(&link, loaded, blocks.len()),
            _ => LoadedPrefix::default(),
        }
    }

    /// As [`Self::load_usable`], for an engine that has the first `skip` blocks: the result begins after them. Only a node
    /// of an earlier release fetches them.
    pub async fn load_after(&self, blocks: &[BlockHash], skip: usize, deadline: Duration) -> LoadedPrefix {
        let Some(link) = self.live().filter(|link| link.version() >= SKIP_SINCE) else {
            let mut whole = self.load_usable(blocks, deadline).await;
            whole.blocks.drain(..skip.min(whole.blocks.len()));
            whole.matched = whole.matched.saturating_sub(skip);
            return whole;
        };
        match link.load(&ToNode::LoadAfter(self.load_after_of(blocks, skip, deadline)), deadline).await {
            Some(ToEngine::LoadedAfter(loaded)) => self.take_prefix(&link, loaded, blocks.len().saturating_sub(skip)),
            _ => LoadedPrefix::default(),
        }
    }

    /// As [`Self::load_after`], for a hit that may also have one of these inner `ends`, beyond the `had_tokens` of the engine.
    pub async fn load_within(
        &self,
        blocks: &[BlockHash],
        skip: usize,
        (ends, had_tokens): (&[InnerEnd], u32),
        deadline: Duration,
    ) -> LoadedPrefix {
        let Some(link) = self.live().filter(|link| link.version() >= INNER_SINCE && !ends.is_empty()) else {
            return self.load_after(blocks, skip, deadline).await;
        };
        let ends = ends[ends.len().saturating_sub(INNER_ENDS_MAX)..].to_vec();
        let request = LoadWithin { after: self.load_after_of(blocks, skip, deadline), ends, had_tokens };
        let Some(ToEngine::LoadedWithin(LoadedWithin { end, after })) =
            link.load(&ToNode::LoadWithin(request), deadline).await
        else {
            return LoadedPrefix::default();
        };
        let hit = self.take_prefix(&link, after, blocks.len().saturating_sub(skip) + usize::from(end.is_some()));
        LoadedPrefix { inner_end: end.filter(|_| !hit.blocks.is_empty()), ..hit }
    }

    fn load_after_of(&self, blocks: &[BlockHash], skip: usize, deadline: Duration) -> LoadAfter {
        LoadAfter { load: self.load_of(blocks, deadline), skip: u32::try_from(skip).unwrap_or(u32::MAX) }
    }

    fn take_prefix(&self, link: &Arc<Link>, loaded: LoadedAfter, asked: usize) -> LoadedPrefix {
        let LoadedAfter { hit, stored, has_room, wants_backing, needs_backing } = loaded;
        self.state.backing.is_needed.store(needs_backing, Ordering::Relaxed);
        self.state.backing.is_wanted.store(wants_backing, Ordering::Relaxed);
        LoadedPrefix { stored: stored as usize, has_room, ..LoadedPrefix::new(link, hit, asked) }
    }

    fn load_of(&self, blocks: &[BlockHash], deadline: Duration) -> Load {
        let blocks = blocks[..blocks.len().min(BLOCKS_PER_MESSAGE_MAX)].to_vec();
        Load { blocks, deadline_us: node_micros(deadline), owner: self.owner }
    }

    /// Stores the blocks the node lacks: reserve → `fill(position in blocks, slot bytes)` → commit with checksum.
    /// `blocks` is a prefix, or a run of one. When a block is refused, so are all blocks after it.
    ///
    /// `fill` runs inside this future, once for each block that is written, and must write every byte.
    pub async fn store<F: FnMut(usize, &mut [u8]) + Send>(&self, blocks: &[BlockHash], mut fill: F) -> Stored {
        self.store_by(blocks, &mut Fill::Each(&mut fill)).await
    }

    /// Like [`Self::store`], for callers that copy many blocks at once: `fill` gets a batch of positions and slots, and
    /// returns whether it wrote every byte of all. If not, the batch and the rest are refused.
    pub async fn store_together<F: FnMut(&mut [(usize, &mut [u8])]) -> bool + Send>(
        &self,
        blocks: &[BlockHash],
        mut fill: F,
    ) -> Stored {
        self.store_by(blocks, &mut Fill::Together(&mut fill)).await
    }

    /// For callers that store a prefix piece by piece. Called before each piece but the first, with all blocks up to
    /// the end of the piece, of which `stored` are stored already, it ensures that the prefix is evicted from its end.
    /// Returns how many of the blocks are worth storing: those that there are slots for, since no load could have more.
    /// Never blocks.
    #[must_use]
    pub fn extend(&self, blocks: &[BlockHash], stored: usize) -> usize {
        self.live().map_or(0, |link| store::extend(&link, blocks.len(), stored, || &blocks[..stored]))
    }

    /// As [`Self::extend`], for a prefix of so many `blocks`. `front` returns its `stored` ones, and is rarely called.
    pub fn extend_lazily(&self, blocks: usize, stored: usize, front: impl FnOnce() -> Vec<BlockHash>) -> usize {
        self.live().map_or(0, |link| store::extend(&link, blocks, stored, front))
    }

    /// Stores a block whose hash does not depend on its content, in place of whatever the node has under that hash.
    /// `content` is the whole block. Returns `false` if the node may not have it.
    pub async fn replace(&self, block: &BlockHash, content: &[u8]) -> bool {
        match self.live().filter(|link| !link.is_ending()) {
            Some(link) => replace::replace(&link, self.owner, block, content, self.deadline).await,
            None => false,
        }
    }

    async fn store_by(&self, blocks: &[BlockHash], fill: &mut Fill<'_>) -> Stored {
        let write_back = |blocks| ToNode::WriteBack(Reserve { blocks, owner: self.owner });
        match self.live() {
            // A node that drains still takes these, to hand them over.
            Some(link) if self.is_writing_back && link.takes_profile() => {
                store::store(&link, &write_back, blocks, fill, &self.numbers, self.deadline).await
            }
            Some(link) if !link.is_ending() => {
                store::store(&link, &store::of(self.owner), blocks, fill, &self.numbers, self.deadline).await
            }
            _ => Stored { refused: blocks.len(), ..Stored::default() },
        }
    }

    /// The memory shared with the current daemon, for registering it with a device.
    #[must_use]
    pub fn region(&self) -> Option<Arc<Region>> {
        self.live().map(|link| Arc::clone(link.region()))
    }

    /// Reports changes of this engine's device tier (rank 0), in order. Never blocks. The client remembers which blocks
    /// are held, up to a million, and reports them again to a restarted daemon.
    pub fn device_changed(&self, stored: &[BlockHash], removed: &[BlockHash]) {
        self.state.device.lock().change(stored, removed);
        self.state.changed.notify_one();
    }

    /// Reports how many prompt tokens per second this engine computes, by its own measurements. Never blocks. The node
    /// then does not load what would be computed sooner. Until it knows the speed, it loads everything that arrives in
    /// time.
    pub fn computes(&self, tokens_per_s: u32) {
        let before = self.state.prefill.load(Ordering::Relaxed);
        // A change of a tenth or less makes no difference.
        if tokens_per_s.abs_diff(before) > before / 10 {
            self.state.prefill.store(tokens_per_s, Ordering::Relaxed);
            if let Some(link) = self.live() {
                link.send_prefill();
            }
        }
    }

    /// Reports that the engine's weights have changed, and the revision under which its blocks are stored from now on
    /// (that of [`weft_types::ModelKey`]). Routers then look them up under it. Never blocks.
    pub fn revise(&self, revision: &str) {
        self.state.revision.lock().change(revision);
        self.state.changed.notify_one();
    }

    /// Detaches for good: the endpoint leaves the roster, and the client stays detached. Blocks that are still held
    /// stay readable.
    pub async fn detach(&self) {
        if let Some(link) = self.live() {
            link.end_soon();
            drop(link.call(&ToNode::Detach(Detach {}), self.deadline).await);
        }
        self.stop.cancel();
        *self.state.memory.lock() = None;
    }

    /// The connection to the daemon, even while calls are paused.
    pub(crate) fn link(&self) -> Option<Arc<Link>> {
        self.link.load_full().filter(|link| !link.closed().is_cancelled())
    }

    pub(crate) fn live(&self) -> Option<Arc<Link>> {
        self.link().filter(|link| !link.is_paused())
    }
}
