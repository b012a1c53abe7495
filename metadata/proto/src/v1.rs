//! Version 1 of the metadata service.
//!
//! | method | answered by | purpose |
//! |---|---|---|
//! | `Join`, `KeepAlive`, `Leave` | leader | membership of node daemons in the roster |
//! | `PutEndpoint`, `RemoveEndpoint`, `ForgetEndpoint` | leader | membership of engine replicas in the roster |
//! | `Report` | leader, after commit | numbered reports of blocks stored and removed |
//! | `Digests` | leader | compares the blocks a holder has with those the directory lists for it |
//! | `Allowance` | leader | how many of its blocks a node may list |
//! | `Lookup`, `Locate`, `LastCopies`, `Roster` | any member | reads of applied state |
//! | `Watch` | any member | a snapshot, then every applied change, in log order |
//! | `Status` | any member | state of the member, its group and the directory, for operators |
//! | `Backup` | any member | its applied state as a snapshot file, for operators |
//! | `ChangeMembers`, `TransferLeader` | leader | changes to the Raft group itself, for operators |
//! | `Operate` | leader, after commit | operator changes to tenants, keys, leases and the deny list |
//! | `Replace` | leader, after commit | compare-and-swap of a tenant or sharing group |
//! | `Tenants`, `Leases`, `Audit`, `Revoked` | any member | reads of what operators have set |
//!
//! Methods that only the leader can serve answer with a [`Reply`]: reaching the wrong member is an answer, not an
//! error.
//!
//! Messages are encoded by [`weft_types::codec`], except for the hot ones, which have fixed layouts documented on the
//! type: [`ReportRequest`], [`LookupRequest`], [`DigestsRequest`], [`WatchItem`]. Every request begins with the number of
//! the Raft group that it is for, its shard.

mod allowance;
mod backup;
mod block_list;
mod digests;
mod locate;
mod lookup;
mod members;
pub mod method;
mod nodes;
mod operate;
mod reply;
mod report;
mod selection;
mod shard;
mod status;
mod watch;

pub use allowance::{Allowance, AllowanceRequest, Census, Levels};
pub use backup::{BackupPiece, BackupRequest};
pub use block_list::BlockList;
pub use digests::{DigestsRequest, GroupDigests, HolderDigests};
pub use locate::{Lead, LocateRequest, LocateResponse};
pub use lookup::{
    HolderMatch, LastCopiesRequest, LastCopiesResponse, LookupRequest, LookupResponse, RosterRequest, RosterResponse,
};
pub use members::{ChangeMembersRequest, MembersChange, NewMember, TransferLeaderRequest};
pub use nodes::{JoinRequest, Joined, KeepAliveRequest, LeaveRequest, PutEndpointRequest, RemoveEndpointRequest};
pub use operate::{
    AuditRequest, AuditResponse, LeaseStatus, LeasesRequest, LeasesResponse, OperateRequest, ReplaceRequest,
    RevokedRequest, RevokedResponse, RevokedStatus, TenantStatus, TenantsRequest, TenantsResponse,
};
pub use reply::Reply;
pub use report::ReportRequest;
pub use selection::{Selection, WatchFilter};
pub use status::{MemberState, MemberStatus, StatusRequest, StatusResponse, TierStatus};
pub use watch::{CutOff, WatchItem, WatchRequest, WatchScope};
