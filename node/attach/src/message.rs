//! The messages between an engine and its node over the unix socket.
//!
//! Every message is one [`crate::Frame`]: a fixed header with the message's [`Kind`], then the message encoded by
//! `weft_types::codec`. A request has a call number, which its answer repeats. Messages without an answer have 0.
//!
//! | engine → node | answer |
//! |---|---|
//! | [`Hello`], [`Join`] | [`Welcome`] with two descriptors, or [`Refused`] |
//! | [`Reserve`] | [`Reserved`] |
//! | [`Reserve`] as [`Kind::WriteBack`] | [`Reserved`] |
//! | [`Commit`] | [`Committed`] |
//! | [`Load`] | [`Loaded`] |
//! | [`Load`] as [`Kind::LoadUsable`] | [`LoadedUsable`] |
//! | [`LoadAfter`] | [`LoadedAfter`] |
//! | [`LoadWithin`] | [`LoadedWithin`] |
//! | [`ChooseLayout`] | [`ChosenLayout`], then the node closes |
//! | [`Describe`] | [`Described`] |
//! | [`Release`], [`Touch`], [`DeviceChanged`], [`Replace`], [`Prefill`], [`Revise`], [`Counts`], [`Mismatch`] | none |
//! | [`Identify`] | [`Identified`], without a call number |
//! | [`AnnouncePrompt`], [`AnnouncePrefill`], [`AnnounceResponse`], [`Profile`], [`Back`], [`Withdraw`], [`Checked`] | none |
//! | [`Off`] | [`ServingQuery`], which the engine may answer with [`Serving`] |
//! | [`Detach`] | [`Detach`], then the node closes |
//! | – | [`Draining`], [`Loading`], [`Recall`] and [`Verdicts`], at any time |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use weft_types::codec::{self, DecodeError};
use weft_types::{BlockHash, Checksum, Contract, EndpointId, Incarnation, NodeId, Owner};

use crate::backing::{Back, Recall, Withdraw};
use crate::inner::{LoadWithin, LoadedWithin};
use crate::layout::{ChooseLayout, ChosenLayout};
use crate::verdicts::{Checked, Verdicts};
use crate::{
    AnnouncePrefill, AnnouncePrompt, AnnounceResponse, Describe, Described, Frame, Geometry, Identity, SlotIndex,
    hashes,
};

/// Version of the engine socket's protocol. A release that adds a message, or appends a field to one
/// ([`codec::appended`]), increments it, and uses the addition only with peers that understand it: an engine's hello
/// has the oldest version that the engine can work with, and the node's welcome the newest that the node understands.
///
/// 2 adds [`Revise`]; 3 adds [`Identify`], [`Counts`], [`Mismatch`], [`ServingQuery`] and [`Kind::LoadUsable`]; 4 adds
/// [`Describe`], [`AnnouncePrompt`] and [`AnnounceResponse`]; 5 adds [`LoadAfter`]; 6 adds [`Profile`], [`Loading`]
/// and the messages of [`Back`]ed blocks; 7 adds [`Lineage`], [`Checked`] and [`Verdicts`]; 8 adds [`AnnouncePrefill`];
/// 9 adds [`Profile::reads_need`] and [`LoadedAfter::needs_backing`]; 10 adds [`LoadWithin`] and [`ChooseLayout`].
pub const VERSION: u16 = 10;

/// Oldest version that engines of this release can work with.
pub const OLDEST: u16 = 1;

/// Blocks in one message: 16,384. A prompt of a million tokens has 15,625 blocks of 64, and a message stays at 512 KiB.
pub const BLOCKS_PER_MESSAGE_MAX: usize = 16_384;

/// Kinds of message. Numbers are wire identity: append, never renumber, never reuse.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u16)]
#[non_exhaustive]
pub enum Kind {
    /// First message of an engine.
    Hello = 1,
    /// The engine is attached.
    Welcome = 2,
    /// The engine is not attached; the connection closes.
    Refused = 3,
    /// Asks for slots.
    Reserve = 4,
    /// Grants slots.
    Reserved = 5,
    /// Slots are filled, or given up.
    Commit = 6,
    /// The committed blocks can be found from now on.
    Committed = 7,
    /// Asks for the leading run of a prefix.
    Load = 8,
    /// The leading run, pinned.
    Loaded = 9,
    /// Releases pins.
    Release = 10,
    /// A prefix was used.
    Touch = 11,
    /// The engine's device tier changed.
    DeviceChanged = 12,
    /// The engine detaches.
    Detach = 13,
    /// The node is shutting down.
    Draining = 14,
    /// First message of a further rank of an engine.
    Join = 15,
    /// How fast the engine computes prompts.
    Prefill = 16,
    /// A block is about to be stored anew.
    Replace = 17,
    /// First message of an engine that runs without weft.
    Off = 18,
    /// The engine's weights have changed.
    Revise = 19,
    /// The engine's identity.
    Identify = 20,
    /// Whether an identity inherits.
    Identified = 21,
    /// What the engine has counted.
    Counts = 22,
    /// The engine has computed other KV than it could have loaded.
    Mismatch = 23,
    /// Asks an engine that runs without weft what it serves.
    ServingQuery = 24,
    /// What an engine that runs without weft serves.
    Serving = 25,
    /// Asks for the longest usable prefix of blocks that begin at token 0.
    LoadUsable = 26,
    /// The longest usable prefix, pinned with its tails.
    LoadedUsable = 27,
    /// Describes blocks, and asks which described blocks the node has.
    Describe = 28,
    /// Changes of the described blocks that the node has.
    Described = 29,
    /// The blocks of a tagged request's prompt.
    AnnouncePrompt = 30,
    /// The blocks of its response.
    AnnounceResponse = 31,
    /// Asks for what follows the engine's own blocks in the longest usable prefix.
    LoadAfter = 32,
    /// Those blocks, pinned with their tails.
    LoadedAfter = 33,
    /// The size of the engine's device, and how its loads end.
    Profile = 34,
    /// The node works on a load.
    Loading = 35,
    /// The engine backs blocks.
    Back = 36,
    /// It no longer does.
    Withdraw = 37,
    /// Asks for slots for backed blocks. Those that the node does not want count as present.
    WriteBack = 38,
    /// The node wants backed blocks now.
    Recall = 39,
    /// The engine has compared a block with what it computes.
    Checked = 40,
    /// Which blocks the engine has to avoid or to check.
    Verdicts = 41,
    /// Where the tokens of a prompt come from.
    AnnouncePrefill = 42,
    /// As `LoadAfter`, for a hit that may end inside a block.
    LoadWithin = 43,
    /// Its answer.
    LoadedWithin = 44,
    /// Which of two layouts an engine should attach with.
    ChooseLayout = 45,
    /// Its answer.
    ChosenLayout = 46,
}

/// ID of an attachment, composed of the daemon's boot counter and a count. It is never reused.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AttachmentId(pub u64);

/// A slot and its generation, which is incremented with every reservation, so that a late message about an earlier
/// block of the slot is recognised.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct SlotRef {
    /// The slot.
    pub slot: SlotIndex,
    /// Generation of the slot.
    pub generation: u32,
}

/// First message of an engine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// Oldest [`VERSION`] that the engine can work with.
    pub version: u16,
    /// Configured name of the engine.
    pub endpoint: EndpointId,
    /// Boot counter of the engine.
    pub incarnation: Incarnation,
    /// Base URL of its OpenAI API, as routers reach it.
    pub url: String,
    /// The engine's contract.
    pub contract: Contract,
}

/// First message of a further process of an engine: a rank that has a KV cache of its own. It gets the same memory, and
/// reads and writes its part of every block. The rest of the cluster does not see it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Join {
    /// As in [`Hello`].
    pub version: u16,
    /// The engine's name.
    pub endpoint: EndpointId,
    /// Number of this rank, as in the contract.
    pub rank: u16,
    /// The engine's contract.
    pub contract: Contract,
}

/// The engine is attached. Two descriptors come with it: writable, then read-only.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Welcome {
    /// [`VERSION`] of the node.
    pub version: u16,
    /// The node.
    pub node: NodeId,
    /// Boot counter of the node.
    pub incarnation: Incarnation,
    /// ID of the new attachment.
    pub attachment: AttachmentId,
    /// Sizes of the region.
    pub geometry: Geometry,
}

/// The engine is not attached.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Refused {
    /// What is wrong, and how to fix it.
    pub reason: String,
    /// Whether the same request may succeed later.
    pub retry: bool,
}

/// Asks for a slot for each block that the node lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reserve {
    /// In the order of the prefix.
    #[serde(with = "hashes")]
    pub blocks: Vec<BlockHash>,
    /// Owner of the blocks.
    pub owner: Owner,
}

/// Answer to [`Reserve`], block by block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reserved {
    /// In the order of the request.
    pub blocks: Vec<ReservedBlock>,
}

/// Outcome of one reservation. Numbers are wire identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReservedBlock {
    /// 0: write the block to this slot, then commit.
    Slot(SlotRef),
    /// 1: the node has the block, or another process is writing it.
    Present,
    /// 2: no slot could be freed.
    Full,
}

/// Slots that were reserved and are now filled (or given up).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Commit {
    /// In the order of the prefix.
    pub slots: Vec<CommitSlot>,
}

/// One slot of a [`Commit`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommitSlot {
    /// The reserved slot.
    pub slot: SlotRef,
    /// Checksum of the block's bytes; `None` gives the reservation back. A rank that writes only a part of the block
    /// may send any value: the node computes the checksum of the whole block when the last part is there.
    pub checksum: Option<Checksum>,
}

/// Answer to [`Commit`]: what was committed can be found from now on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Committed {
    /// Number of committed blocks.
    pub blocks: u32,
}

/// Asks for the longest leading run of a prefix that is here or arrives in time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Load {
    /// The prefix, from the first block that the engine needs.
    #[serde(with = "hashes")]
    pub blocks: Vec<BlockHash>,
    /// How long the node may take, in microseconds.
    pub deadline_us: u64,
    /// Owner of the blocks. Those that the node has to fetch are accounted to it.
    pub owner: Owner,
}

/// Answer to [`Load`]: the run, each block pinned once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Loaded {
    /// From the first requested block on, without gaps.
    pub blocks: Vec<LoadedSlot>,
}

/// Answer to [`Kind::LoadUsable`]: what a hit needs by the contract's [`weft_types::HitRule`], each slot pinned once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoadedUsable {
    /// From token 0, without gaps.
    pub blocks: Vec<LoadedSlot>,
    /// Slots of the tails at their end.
    pub tails: Vec<LoadedSlot>,
    /// Number of leading blocks that exist anywhere, with or without tails.
    pub matched: u32,
}

/// As [`Kind::LoadUsable`], for an engine that has the front of the prompt. That counts as used, but is not fetched.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoadAfter {
    /// The prompt, from token 0.
    pub load: Load,
    /// Leading blocks that the engine has, with their tails.
    pub skip: u32,
}

/// Answer to [`LoadAfter`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoadedAfter {
    /// As if the prompt began after the skipped blocks.
    pub hit: LoadedUsable,
    /// Length of the usable prefix from token 0 that is in the node's own tiers.
    pub stored: u32,
    /// Whether the skipped blocks that follow it fit into host memory without evicting others.
    pub has_room: bool,
    /// Whether the engine should [`Back`] blocks.
    #[serde(with = "codec::appended")]
    pub wants_backing: bool,
    /// Whether that gains so many hits that it is worth waiting for write-backs. Only with [`Profile::reads_need`].
    #[serde(with = "codec::appended")]
    pub needs_backing: bool,
}

/// What an engine, or a rank of one, says of itself after the welcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Profile {
    /// Blocks for which its device has room; 0 if that is unknown, or another process says it.
    pub device_blocks: u32,
    /// The deadline of each of its loads counts from the last block that has arrived.
    pub extends_loads: bool,
    /// It can read [`LoadedAfter::needs_backing`].
    #[serde(with = "codec::appended")]
    pub reads_need: bool,
}

/// Sent several times within each such deadline, so that the engine can tell a long load from a node that hangs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Loading {}

/// One block of the run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoadedSlot {
    /// Slot of the block.
    pub slot: SlotRef,
    /// Where the block came from.
    pub source: Source,
}

/// Where a loaded block came from. Numbers are wire identity.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Source {
    /// 0: it was in the node's arena.
    Host,
    /// 1: the node's disk.
    Disk,
    /// 2: object storage.
    Object,
    /// 3: another node.
    Peer,
}

/// Releases pins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Release {
    /// One for each pin.
    pub slots: Vec<SlotRef>,
}

/// Marks the blocks of a prefix as recently used, the first of them as the most recent, so that a prefix is evicted
/// from its end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Touch {
    /// In the order of the prefix.
    #[serde(with = "hashes")]
    pub blocks: Vec<BlockHash>,
}

/// Changes of the engine's device tier. Removals are applied first: a block in both lists was removed, then stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeviceChanged {
    /// Whether to discard everything that was reported before.
    pub reset: bool,
    /// Blocks that are no longer resident.
    #[serde(with = "hashes")]
    pub removed: Vec<BlockHash>,
    /// Blocks that are resident now.
    #[serde(with = "hashes")]
    pub stored: Vec<BlockHash>,
}

/// Announces that the engine will store a block whose hash does not depend on its content, such as one named by a key.
/// The node removes the block that it has under that hash, unless the checksums are equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replace {
    /// Hash of the block.
    pub block: BlockHash,
    /// Checksum of the new content.
    pub checksum: Checksum,
}

/// How fast the engine computes prompts, by its own measurements, from which the node judges whether loading is worth
/// the time. Sent again when it changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Prefill {
    /// Prompt tokens per second, over all requests of a step together; 0 if unknown.
    pub tokens_per_s: u32,
}

/// The engine's weights have changed since it attached: from now on, its blocks are stored under another revision, by
/// which routers have to look them up. Sent only to nodes of [`VERSION`] 2 or later.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Revise {
    /// Revision of the weights.
    pub revision: String,
}

/// First message of an engine whose connector has turned itself off. The node shows this to operators while the
/// connection lasts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Off {
    /// Configured name of the engine.
    pub endpoint: EndpointId,
    /// What is wrong, and how to fix it.
    pub reason: String,
}

/// Answer to [`Off`]. Nodes before [`VERSION`] 3 do not send it, and close the connection on any further message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ServingQuery {}

/// What an engine that runs without weft serves. The node registers it, so that routers send it requests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Serving {
    /// As in [`Hello`], and no lower than in any hello of this engine.
    pub incarnation: Incarnation,
    /// As in [`Hello`].
    pub url: String,
    /// Names of its model in requests.
    pub models: Vec<String>,
}

/// The engine's identity: the first message after the welcome, and sent again when it changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identify {
    /// Counts the identities of the engine. The node may skip all but the last.
    pub number: u64,
    /// The identity.
    pub identity: Identity,
    /// The answer that the engine works with already, such as that of an earlier daemon.
    pub inherits: Option<bool>,
    /// An engine that has this also gets [`Verdicts`].
    #[serde(with = "codec::appended")]
    pub lineage: Option<Lineage>,
}

/// Under which other digest an identity may have blocks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Lineage {
    /// The digest that the engine would have had with release 48ee7d3d.
    pub former: Option<String>,
    /// As in the answer that the engine works with already.
    pub inherited: Option<String>,
}

/// Answer to [`Identify`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identified {
    /// As in the request.
    pub number: u64,
    /// Whether the engine hashes its blocks with the revision of its contract, instead of its digest.
    pub inherits: bool,
    /// A former digest that stands for the engine's own.
    #[serde(with = "codec::appended")]
    pub inherited: Option<String>,
}

/// What the engine has counted since its last such message, for the node's metrics.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    /// Requests that have bypassed weft.
    pub unidentified: BTreeMap<UnidentifiedReason, u64>,
    /// Verifications in which the engine computed what it could have loaded.
    pub matches: u64,
    /// Verifications in which it computed something else.
    pub mismatches: u64,
    /// Tokens that it has computed for both.
    pub verified_tokens: u64,
    /// Blocks that it has not stored, since they have NaN or infinity.
    #[serde(with = "codec::appended")]
    pub non_finite_blocks: u64,
}

/// What could not be identified about a request. Numbers are wire identity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum UnidentifiedReason {
    /// 0: the model's weights.
    Weights,
    /// 1: its adapter.
    Adapter,
    /// 2: an image, audio or video.
    Media,
    /// 3: embeddings in place of tokens.
    Embeddings,
    /// 4: a prompt that arrives in pieces.
    StreamedInput,
    /// 5: blocks in the engine's own cache, which may be from earlier weights.
    StaleCache,
}

/// After a failed verification, the engine has stopped using blocks of its own accord. It applies until the engine's next [`Identify`], and is reported to each new daemon.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mismatch {
    /// What differed, for operators.
    pub description: String,
}

/// The engine detaches, and its endpoint leaves the roster. Pins that it has not released stay until it has unmapped
/// the memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Detach {}

/// The node is shutting down. It refuses stores from now on; loaded blocks stay valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Draining {}

/// Declares the enum of the messages that one side sends, with their encoding. Each entry has the kind, the type of the
/// message, and optionally a function that wraps the decoded message.
macro_rules! messages {
    ($(#[$doc:meta])* $side:ident { $($kind:ident: $message:ty $(= $put:path)?,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        #[expect(missing_docs, reason = "each variant is the message it carries")]
        pub enum $side {
            $($kind($message),)+
        }

        impl $side {
            /// Encodes the message as a frame that starts or answers this call; 0 for none.
            #[must_use]
            pub fn frame(&self, call: u32) -> Frame {
                let (kind, message) = self.encode();
                Frame { kind: kind as u16, call, message }
            }

            /// Encodes the message, and returns it with its kind.
            #[must_use]
            pub fn encode(&self) -> (Kind, Vec<u8>) {
                match self {
                    $(Self::$kind(message) => (Kind::$kind, codec::encode(message)),)+
                }
            }

            /// Decodes a message. `None` if this side does not send messages of that kind.
            ///
            /// # Errors
            /// The bytes are not a message of that kind.
            pub fn decode(kind: u16, bytes: &[u8]) -> Result<Option<Self>, DecodeError> {
                Ok(Some(match kind {
                    $(_ if kind == Kind::$kind as u16 => Self::$kind($($put)?(codec::decode(bytes)?)),)+
                    _ => return Ok(None),
                }))
            }
        }
    };
}

messages! {
    /// A message from an engine to its node.
    ToNode {
        Hello: Box<Hello> = Box::new,
        Reserve: Reserve,
        Commit: Commit,
        Load: Load,
        Release: Release,
        Touch: Touch,
        DeviceChanged: DeviceChanged,
        Detach: Detach,
        Join: Box<Join> = Box::new,
        Prefill: Prefill,
        Replace: Replace,
        Off: Off,
        Revise: Revise,
        Identify: Identify,
        Counts: Counts,
        Mismatch: Mismatch,
        Serving: Serving,
        LoadUsable: Load,
        Describe: Describe,
        AnnouncePrompt: AnnouncePrompt,
        AnnounceResponse: AnnounceResponse,
        LoadAfter: LoadAfter,
        Profile: Profile,
        Back: Back,
        Withdraw: Withdraw,
        WriteBack: Reserve,
        Checked: Checked,
        AnnouncePrefill: AnnouncePrefill,
        LoadWithin: LoadWithin,
        ChooseLayout: ChooseLayout,
    }
}

messages! {
    /// A message from a node to an engine.
    ToEngine {
        Welcome: Welcome,
        Refused: Refused,
        Reserved: Reserved,
        Committed: Committed,
        Loaded: Loaded,
        Detach: Detach,
        Draining: Draining,
        Identified: Identified,
        ServingQuery: ServingQuery,
        LoadedUsable: LoadedUsable,
        Described: Described,
        LoadedAfter: LoadedAfter,
        Loading: Loading,
        Recall: Recall,
        Verdicts: Verdicts,
        LoadedWithin: LoadedWithin,
        ChosenLayout: ChosenLayout,
    }
}
