//! The methods and their numbers.

use weft_index::ReportAck;
use weft_types::{HolderGrant, MemberId, Operated, methods};

use super::{
    AllowanceRequest, AuditRequest, AuditResponse, BackupPiece, BackupRequest, ChangeMembersRequest, DigestsRequest,
    HolderDigests, JoinRequest, Joined, KeepAliveRequest, LastCopiesRequest, LastCopiesResponse, LeasesRequest,
    LeasesResponse, LeaveRequest, LocateRequest, LocateResponse, LookupRequest, LookupResponse, MembersChange,
    OperateRequest, PutEndpointRequest, RemoveEndpointRequest, ReplaceRequest, Reply, ReportRequest, RevokedRequest,
    RevokedResponse, RosterRequest, RosterResponse, StatusRequest, StatusResponse, TenantsRequest, TenantsResponse,
    TransferLeaderRequest, WatchItem, WatchRequest,
};

// Method numbers 20 to 49 belong to the metadata service.
methods! {
    /// A node daemon joins the roster, or joins it again.
    pub Join = 20, "join": JoinRequest => Reply<Joined>;
    /// Renews a node's liveness lease. `false`: the roster lacks the node or has another incarnation of it; join again.
    pub KeepAlive = 21, "keep_alive": KeepAliveRequest => Reply<bool>;
    /// Removes a node that shuts down in an orderly way.
    pub Leave = 22, "leave": LeaveRequest => Reply<()>;
    /// Adds or updates an engine replica. Answered with the grants of its device holders, by rank.
    pub PutEndpoint = 23, "put_endpoint": PutEndpointRequest => Reply<Vec<HolderGrant>>;
    /// Removes an engine replica.
    pub RemoveEndpoint = 24, "remove_endpoint": RemoveEndpointRequest => Reply<()>;
    /// Applies numbered reports. Answered after commit, with one ack per report, in order.
    pub Report = 25, "report": ReportRequest => Reply<Vec<ReportAck>>;
    /// Finds how many leading blocks of a prompt each holder has.
    pub Lookup = 26, "lookup": LookupRequest => LookupResponse;
    /// Reads the nodes, endpoints, holders and contracts.
    pub Roster = 27, "roster": RosterRequest => RosterResponse;
    /// Subscribes to all changes of the directory.
    pub Watch = 28, "watch": WatchRequest => WatchItem;
    /// Reads the state of the member, its group and the directory.
    pub Status = 29, "status": StatusRequest => StatusResponse;
    /// Compares the blocks a holder has with those the directory lists for it. `None`: this grant of the holder is no
    /// longer current; join (or put the endpoint) again.
    pub Digests = 30, "digests": DigestsRequest => Reply<Option<HolderDigests>>;
    /// Tells the leader how many blocks a node holds. Answered with how many of them it may list.
    pub Allowance = 31, "allowance": AllowanceRequest => Reply<super::Allowance>;
    /// Like [`Lookup`], for a node that fetches: also names the nodes that may have more than they list.
    pub Locate = 32, "locate": LocateRequest => LocateResponse;
    /// Removes an engine replica that a router has found lost. Refused while a node reports for it.
    pub ForgetEndpoint = 33, "forget_endpoint": RemoveEndpointRequest => Reply<()>;
    /// Adds, removes or replaces a member of the Raft group.
    pub ChangeMembers = 40, "change_members": ChangeMembersRequest => Reply<MembersChange>;
    /// Transfers leadership. Answered with the new leader.
    pub TransferLeader = 41, "transfer_leader": TransferLeaderRequest => Reply<MemberId>;
    /// Lists tenants and sharing groups, without their secrets.
    pub Tenants = 44, "tenants": TenantsRequest => TenantsResponse;
    /// Lists leases, without their blocks.
    pub Leases = 45, "leases": LeasesRequest => LeasesResponse;
    /// Lists the most recent operator requests.
    pub Audit = 46, "audit": AuditRequest => AuditResponse;
    /// Finds the blocks of a node that no other node holds, which are lost if it goes.
    pub LastCopies = 48, "last_copies": LastCopiesRequest => LastCopiesResponse;
    /// Lists the revoked certificates.
    pub Revoked = 47, "revoked": RevokedRequest => RevokedResponse;
    /// Executes an operator's request, once per request number however often it is sent.
    pub Operate = 43, "operate": OperateRequest => Reply<Operated> {
        /// The longest request grants a lease of 65,536 blocks, which takes half as much.
        const REQUEST_BYTES_MAX: usize = 2 << 20;
    };
    /// Like [`Operate`], but refused if the replaced value has changed since it was read.
    pub Replace = 49, "replace": ReplaceRequest => Reply<Operated> {
        /// The longest request has two sharing groups of 32 public prefixes, which take a tenth.
        const REQUEST_BYTES_MAX: usize = 64 << 10;
    };
    /// Streams the bytes of a snapshot taken now, for a backup. Ends when all were sent.
    pub Backup = 42, "backup": BackupRequest => BackupPiece {
        const RESPONSE_BYTES_MAX: usize = BackupPiece::BYTES_MAX;
    };
}
