//! Chaos tests with real processes: a whole weft runs under load, each process in a network namespace with its own
//! address, while networks, processes and disks fail by a schedule that is drawn from a seed.
//!
//! ```text
//!  seed ─► schedule ─► World ─┬─ Network: namespaces, a bridge; cuts, loss (nftables), bandwidth (tc), delay, reordering (TUN)
//!                             ├─ processes: SIGKILL, SIGSTOP, SIGTERM; clock jumps; expired certificates
//!                             └─ disks: full, failing, with flipped bits, lost
//!          Load: weft bench trace ─► Balancer ─► routers ─► engines, which compare every byte they load
//!          Operators ─► metadata: budgets, leases; every call is recorded
//!          Clears ─► nodes: prompts that must stay away
//!            └─► once all is mended: the state of every member ─► Verdict ─► Report, picture
//! ```
//! Nothing may fail: every request is answered except those that a router or an engine was answering when it was
//! killed, and every loaded byte is correct. There must be an order of all calls by operators that explains both their
//! answers and the final state of every member, so no acknowledged lease or budget is lost.
//!
//! # Absent on purpose
//! - power cuts of a member, and devices that lose synced data: `make crash`; thousands of event orders: `make sim`.

mod balancer;
mod clears;
mod clock;
mod disk;
pub mod fault;
mod group;
mod http;
mod late;
mod load;
mod network;
mod operators;
pub mod picture;
pub mod place;
mod plan;
pub mod report;
mod rules;
pub mod schedule;
pub mod soak;
mod storm;
pub mod verdict;
mod world;

pub use soak::Soak;
pub use storm::Storm;

use anyhow::Context;

/// Checks that this machine allows network namespaces, and has the tools for disk errors and clock jumps.
///
/// # Errors
/// The reason why it does not, and what to do.
pub fn possible() -> anyhow::Result<()> {
    for tool in ["strace", "faketime"] {
        let found = std::process::Command::new(tool).arg("--version").output();
        found.with_context(|| format!("cannot start {tool}: apt-get install {tool}"))?;
    }
    network::Network::make().map(drop)
}
