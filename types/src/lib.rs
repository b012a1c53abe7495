//! Types shared by all of weft: identities, block hashes, model keys, tiers, sizes, and the codec.
//!
//! Nothing here opens a socket, reads a clock or depends on a process's role. Two rules apply to every type of this
//! crate:
//! - each concept has one name and one type: a function that takes two integers of different meaning takes two types;
//! - data on the wire or on disk is encoded by [`codec`], or has a fixed layout in the crate that owns it.

pub mod codec;
pub mod rpc;

mod api_key;
mod audit;
mod block;
mod checksum;
mod contract;
mod conversation;
mod faulty_engines;
mod hit_rule;
mod ids;
mod keep;
mod lease;
mod metric;
mod model;
mod name;
mod operator;
mod owner;
mod prefetch;
mod prefill;
mod role;
mod roster;
mod salts;
mod serial;
mod size;
mod tenant;
mod tier;
mod time;
mod usage;

pub use api_key::{ApiKey, KeyHash, ParseApiKeyError, ParseKeyHashError};
pub use audit::{AuditEntry, AuditOutcome, Requester};
pub use block::{BlockHash, IndexKey, ParseHashError};
pub use checksum::{Checksum, RunningChecksum};
pub use contract::{Contract, ContractConflict, ContractId, PARTS_MAX, Part, PartId, Share, ShareError};
pub use conversation::{
    Anchor, AskPrompt, AskStored, Conversation, EnginePrompt, FindConversation, FindRequest, FindResponse,
    FollowConversations, FollowRequest, ParseTagError, PromptRequest, PromptResponse, Remember, RememberPart,
    RememberRequest, RequestTag, ReuseOutcome, StoredRequest, StoredResponse,
};
pub use faulty_engines::{AskFaultyEngines, FaultyEngines};
pub use hit_rule::{HitRule, ParseRuleError, Tail};
pub use ids::{
    EndpointId, Generation, GroupId, HolderId, HolderKey, Incarnation, KeyId, LeaseId, MemberId, NodeId, RequestId,
    TenantId,
};
pub use keep::{Keep, KeepRequest, Kept};
pub use lease::Lease;
pub use model::{BlockHasher, Chained, GrowingPrefix, ModelKey};
pub use name::{Name, ParseNameError};
pub use operator::{Operated, OperatorAction};
pub use owner::Owner;
pub use prefetch::{AskFetchSpeed, FetchSpeedRequest, FetchSpeedResponse, Prefetch, PrefetchRequest};
pub use prefill::{PrefillCounts, PrefixChange};
pub use role::{ParseRoleError, Role};
pub use roster::{EndpointSpec, HolderGrant, NodeSpec, Roster};
pub use salts::Salts;
pub use serial::{ParseSerialError, Serial};
pub use size::{BlockSize, ByteSize, ParseSizeError};
pub use tenant::{AtRestSecret, PublicPrefix, Salt, SharingGroup, Tenant, TenantSecrets, TenantSettings};
pub use tier::Tier;
pub use time::LogTime;
pub use usage::WeftUsage;
