//! Errors of the GPU and its driver.

use crate::found::Absent;
use crate::shape::CacheError;

/// A driver call failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the GPU driver failed in {call}: {name} ({code})")]
pub struct Refused {
    /// Name of the call.
    pub call: &'static str,
    /// The `CUresult`.
    pub code: u32,
    /// The driver's name for the code.
    pub name: String,
}

/// Why an operation on a GPU failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GpuError {
    /// No GPU can be used.
    #[error(transparent)]
    Absent(#[from] Absent),
    /// A driver call failed.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The cache or a row is invalid.
    #[error(transparent)]
    Cache(#[from] CacheError),
}
