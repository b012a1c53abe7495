//! Errors that keep a node from starting.

use std::path::PathBuf;

use weft_attach::ListenError;
use weft_service::admin::AdminError;
use weft_service::config::ConfigError;
use weft_service::exit::{self, Fault};
use weft_transport::IdentityError;
use weft_types::{ByteSize, NodeId, Role};

use super::memory::sum;
use crate::at_rest::AtRestFault;
use crate::boot::BootError;
use crate::disk::DiskFault;
use crate::events::EventsFault;
use crate::object::ObjectFault;
use crate::owner::OwnerFault;
use crate::resp::RespFault;

/// Why a node could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// `metadata` is set without `identity`.
    #[error(
        "metadata is set, but identity is not, which mutual TLS requires: issue a certificate with `weft certs issue`"
    )]
    NoIdentity,
    /// The certificate belongs to another process.
    #[error("the certificate is for {role} '{name}', but this is node '{node}': give each process its own certificate")]
    WrongIdentity {
        /// Role in the certificate.
        role: Role,
        /// Name in the certificate.
        name: String,
        /// Name in the configuration.
        node: NodeId,
    },
    /// Less memory than any engine needs.
    #[error("{setting} is {asked}: expected at least 2MiB")]
    LittleMemory {
        /// Name of the setting.
        setting: &'static str,
        /// Size as configured.
        asked: ByteSize,
    },
    /// An index has too little memory to be of use, or more than there is.
    #[error("{setting} is {asked}: expected at least 1MiB, and no more than the host has")]
    IndexMemory {
        /// Name of the setting.
        setting: &'static str,
        /// Size as configured.
        asked: ByteSize,
    },
    /// More host memory than the host has.
    #[error(
        "host_memory is {asked}, but this host has only {}: leave some for the engines and the system",
        in_gib(*.total)
    )]
    HostMemory {
        /// Size as configured.
        asked: ByteSize,
        /// Memory of the host.
        total: ByteSize,
    },
    /// More host memory than the control groups of this process allow.
    #[error(
        "host_memory is {asked}, and the node may need {} more: together {}, above the limit {limit} of the control \
         group {group}, where the kernel kills it. Lower host_memory, or raise the limit (the container's, or \
         `MemoryMax` of the unit)",
        listed(.beside),
        together(*.asked, .beside)
    )]
    GroupMemory {
        /// Size as configured.
        asked: ByteSize,
        /// What else the node may take, and for what.
        beside: Vec<(&'static str, ByteSize)>,
        /// Limit of the group.
        limit: ByteSize,
        /// Path of the group.
        group: PathBuf,
    },
    /// The memory is on reserved huge pages, which the kernel is too old for.
    #[error(
        "host_memory is {asked}, above the limit {limit} of the control group {group}, unless it is on reserved huge \
         pages. A node uses them with Linux 5.14 or later, and this is {kernel}: before, the kernel ends a node that may \
         not use them. Upgrade the kernel, or raise the limit and release the huge pages"
    )]
    OldKernel {
        /// Size as configured.
        asked: ByteSize,
        /// Limit of the group.
        limit: ByteSize,
        /// Path of the group.
        group: PathBuf,
        /// Release of the kernel, as `uname -r` prints it.
        kernel: String,
    },
    /// More memory for one contract than engines can have.
    #[error("contract_memory is {asked}: expected at most {left}, which is host_memory without resp.memory")]
    ContractMemory {
        /// Size as configured.
        asked: ByteSize,
        /// Memory that engines can have.
        left: ByteSize,
    },
    /// Identity files could not be read.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The identity files do not contain a valid identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The engine socket belongs to another cluster.
    #[error(transparent)]
    Owner(#[from] OwnerFault),
    /// The boot counter could not be raised.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// There is no master key to encrypt blocks with.
    #[error(transparent)]
    AtRest(#[from] AtRestFault),
    /// The disk tier cannot be started.
    #[error(transparent)]
    Disk(#[from] DiskFault),
    /// The object tier cannot be started.
    #[error(transparent)]
    Object(#[from] ObjectFault),
    /// The configured engines cannot be followed.
    #[error(transparent)]
    Events(#[from] EventsFault),
    /// The Redis port cannot be opened.
    #[error(transparent)]
    Resp(#[from] RespFault),
    /// A fabric socket could not be bound.
    #[error(transparent)]
    Fabric(#[from] weft_transport::BindError),
    /// The engine socket could not be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The admin port could not be bound.
    #[error(transparent)]
    Admin(#[from] AdminError),
}

impl Fault for BindError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::NoIdentity
            | Self::WrongIdentity { .. }
            | Self::LittleMemory { .. }
            | Self::IndexMemory { .. }
            | Self::HostMemory { .. }
            | Self::GroupMemory { .. }
            | Self::OldKernel { .. }
            | Self::ContractMemory { .. }
            | Self::Config(_)
            | Self::Events(_)
            | Self::AtRest(_)
            | Self::Owner(OwnerFault::OtherCluster { .. } | OwnerFault::Damaged { .. })
            | Self::Boot(BootError::Owner(OwnerFault::OtherCluster { .. } | OwnerFault::Damaged { .. }))
            | Self::Disk(DiskFault::Store(_) | DiskFault::Owner(_))
            | Self::Listen(ListenError::NoSocket { .. } | ListenError::TooLong { .. })
            | Self::Object(_)
            | Self::Identity(_) => exit::CONFIG,
            Self::Resp(fault) if fault.is_of_configuration() => exit::CONFIG,
            _ => exit::UNAVAILABLE,
        }
    }
}

fn listed(parts: &[(&str, ByteSize)]) -> String {
    parts.iter().map(|(part, size)| format!("{size} {part}")).collect::<Vec<_>>().join(", ")
}

fn together(asked: ByteSize, parts: &[(&str, ByteSize)]) -> ByteSize {
    ByteSize::from_bytes(asked.bytes() + sum(parts))
}

/// In GiB, with one decimal: the memory of a host is seldom a whole number of them.
fn in_gib(size: ByteSize) -> String {
    let tenths = ((size.bytes() >> 20) * 10) >> 10;
    format!("{}.{} GiB", tenths / 10, tenths % 10)
}
