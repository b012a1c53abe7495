//! What an operator says about RDMA.

use serde::{Deserialize, Serialize};

/// Blocks are fetched by RDMA from nodes that have it, too. They are not encrypted on their way. Whatever fails goes over
/// TLS, and `weft doctor` says why.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RdmaConfig {
    /// Devices to use, such as `["mlx5_0", "mlx5_1"]`, or single ports, such as `mlx5_0:1`; in the same order on all hosts.
    /// Default: all active ports.
    pub devices: Vec<String>,
    /// Index of the GID of each port, as in `NCCL_IB_GID_INDEX`. Default: for RoCE, the first one of version 2, with an IPv4
    /// address if there is any; for InfiniBand, 0.
    pub gid_index: Option<u8>,
    /// Traffic class of the packets, as in `NCCL_IB_TC`: four times the DSCP that the network keeps free of loss. Default 0.
    pub traffic_class: u8,
}
