//! The node daemon: keeps KV blocks in shared memory, for its engines and for its peers.
//!
//! ```text
//!   engines ── unix socket ──► Session ──► Arenas (host tier) ◄── ServedBlocks ◄── QUIC ── peers
//!                                 │            │    ▲
//!                                 │  changes ──┘    │ lands in
//!                                 ▼                 │
//!                              Fetcher ── lookup ─► Directory, then peers
//!                                 ├── first ─► Disk ◄── blocks used or about to be evicted, from the arenas ──┐
//!                                 └── last ──► Objects: a bucket of all nodes ◄──────────────────────────────┘
//!   caches ── Redis protocol ──► resp ──► Arenas, Fetcher
//!                              Reporter ──────────► metadata: join, endpoints, reports
//!                                 └────────────────── Events ◄── KV-cache events of engines: what their devices hold
//!   operators ── QUIC ──► Inventory, Clear ─► Arenas, but for what leases pin ◄── followed from metadata
//!                         Drain ─► Giver ── offers ─► peers, which fetch what they want
//!   other nodes ── QUIC ──► Notices ─► Healing, Clears: wrong and cleared blocks stay away
//! ```
//!
//! # Invariants
//! - a block is served only if all 32 bytes of its hash match. If it came from a peer or from disk, its data was
//!   verified against its writer's checksum before it could be found;
//! - an engine waits for metadata only when it attaches for the first time, and then for two seconds at most. It
//!   learns within seconds whether its identity inherits;
//! - blocks that a lease pins are not evicted, as long as leases pin no more than half of a contract's memory here;
//! - a tenant that has used up its quota makes room for new blocks among its own;
//! - whatever fails ends in a miss. It costs one deadline, and is then left alone for a while.

mod accounting;
mod admission;
mod arenas;
mod at_rest;
mod attached_engines;
mod boot;
mod breaker;
mod checked_form;
mod clear;
mod collectors;
mod config;
mod conversations;
mod descriptions;
mod directory;
mod disk;
mod drain;
mod events;
mod fetch;
#[cfg(test)]
mod fixtures;
mod folders;
mod gather;
mod handover;
mod healing;
mod heirs;
mod hit;
mod holds;
mod host_share;
mod identities;
mod inspect;
mod inventory;
mod json_file;
mod keep;
mod known_contracts;
mod leases;
mod lending;
mod limits;
mod metrics;
mod network;
mod node;
mod notices;
mod object;
mod other_nodes;
mod owner;
mod quarantine;
mod recall;
mod report;
mod resp;
mod selection;
mod serve;
mod session;
mod tasks;
mod tenants;
mod test_block;
pub mod testing;
mod tiers;

pub use at_rest::AtRestFault;
pub use boot::BootError;
pub use clear::{
    Clear, ClearForGood, ClearForGoodRequest, ClearNumbers, ClearRequest, ClearResponse, GetClears, GetClearsRequest,
    GetClearsResponse, ListClears, ListClearsRequest, ListClearsResponse,
};
pub use config::{AtRestConfig, Config, DiskConfig, DrainConfig, EngineConfig, ServesConfig};
pub use conversations::read_conversations;
pub use disk::{DiskFault, DriveRecord};
pub use drain::{Drain, DrainPhase, DrainProgress, DrainRequest};
pub use events::EventsFault;
pub use folders::{Folders, FoldersFault};
pub use handover::{NotTaken, Offer, OfferRequest, OfferResponse};
pub use healing::{AskFaults, AskWriter, Fault, Faults, WriterRequest, WriterResponse, Written};
pub use heirs::{AskHeir, AskLayout, HeirRecord, HeirRequest, LayoutRequest, UsedLayout};
pub use holds::{Holds, HoldsRequest, HoldsResponse, Presence};
pub use identities::{AskIdentities, Difference, EngineIdentity, Identities};
pub use inspect::{
    DiskInspected, FlightInspected, Inspect, InspectRequest, InspectResponse, ObjectInspected, RegionInspected,
};
pub use inventory::{
    AskClock, AskCompression, Clock, CompressedTier, CompressedTiers, Inventory, InventoryRequest, InventoryResponse,
};
pub use keep::{AskPromised, PromisedBlocks};
pub use known_contracts::{AskContracts, AskRevisions, ContractsRequest, ContractsResponse, RevisionsResponse};
pub use lending::{Lodge, LodgeRequest, LodgeResponse};
pub use limits::{AskShortfalls, Shortfall, Shortfalls};
pub use network::{CheckRails, RailsRequest, RailsResponse};
pub use node::{BindError, Node};
pub use notices::{EngineStart, NoticeSet, ShareNotices, ShareRequest, ShareResponse};
pub use object::{AskBucket, BucketRequest, BucketResponse, ObjectConfig, ObjectFault};
pub use owner::{Cluster, OwnerFault};
pub use recall::{Prepare, PrepareRequest, Prepared};
pub use resp::{RespConfig, RespFault, RespTls, RespUser};
pub use tenants::TenantUse;
pub use test_block::{TestFetch, TestFetchRequest, TestFetchResponse};
pub use weft_store::disk::AdmissionRule;
