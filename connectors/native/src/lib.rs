//! `weft_kv._native`: the node client for Python, under the typed package `weft_kv`.
//!
//! ```text
//!   Client ──► Lookup   pins a prefix at the node, in the background, to be copied when the engine has room for it
//!          ──► store    rows of a buffer become blocks
//!   GpuCopier           the same, between the node's memory and an engine's cache on a GPU, without a buffer between
//!   TierFeed            what the node stores and evicts, for an engine's KV-cache events
//!   ValueClient         values by key, as a node's Redis port has them
//!   BlockHasher         weft block hash v1, of tokens, or of what an engine names its blocks
//! ```
//!
//! # Invariants
//! - calls that wait release the interpreter lock, and end at a deadline at the latest;
//! - a daemon that dies, hangs or refuses never raises: a load is a miss, a store is refused. Only misuse raises: a
//!   hash of 31 bytes, a buffer that is too short;
//! - the memory shared with the node is never handed to Python: bytes are copied from and to buffers of the caller,
//!   whose length was checked, or between it and addresses that an engine gives (`gpu`, `pieces`).

mod attachment;
mod buffer;
mod checksum;
mod client;
mod contract;
mod deviation;
mod gpu;
mod hasher;
mod hashes;
mod identity;
mod layout;
mod lookup;
mod numbers;
mod off;
mod page_copier;
mod permit;
mod pieces;
mod tier_feed;
mod values;
mod verdicts;

use pyo3::prelude::*;

/// The extension module.
#[pymodule]
mod _native {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::checksum::checksum_of;
    #[pymodule_export]
    use crate::client::{Client, Stored};
    #[pymodule_export]
    use crate::contract::Contract;
    #[pymodule_export]
    use crate::deviation::deviations_of;
    #[pymodule_export]
    use crate::gpu::GpuCopier;
    #[pymodule_export]
    use crate::hasher::BlockHasher;
    #[pymodule_export]
    use crate::identity::Identity;
    #[pymodule_export]
    use crate::lookup::Lookup;
    #[pymodule_export]
    use crate::numbers::NumberLayouts;
    #[pymodule_export]
    use crate::page_copier::PageCopier;
    #[pymodule_export]
    use crate::permit::Permit;
    #[pymodule_export]
    use crate::tier_feed::TierFeed;
    #[pymodule_export]
    use crate::values::ValueClient;
    #[pymodule_export]
    use crate::verdicts::Verdicts;

    #[pymodule_export]
    use crate::layout::chooses_newest;
    #[pymodule_export]
    use crate::off::report_off;

    #[pymodule_export]
    use crate::log_to_stderr;

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        module.add("__version__", env!("CARGO_PKG_VERSION"))
    }
}

/// Writes the client's log to stderr, from `level` up. Only the first call has an effect.
#[pyfunction]
fn log_to_stderr(level: &str) -> PyResult<()> {
    let level: tracing::level_filters::LevelFilter = level.parse().map_err(|_| {
        pyo3::exceptions::PyValueError::new_err(format!("'{level}' is not a log level: expected info, warn, …"))
    })?;
    let subscriber = tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_max_level(level)
        .with_target(false);
    // Fails if the embedding program has set a subscriber: then that one gets the log.
    drop(subscriber.try_init());
    Ok(())
}
