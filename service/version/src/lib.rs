//! The version of this program, and the commit that it was built from.
//!
//! Only the programs' own crate is compiled with the commit, and tells it when it starts. Otherwise each commit would rebuild
//! every crate.

use std::sync::OnceLock;

/// Number of the release, such as `0.2.0`.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets what [`commit`] returns. Only the first call counts.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The first digits of the commit, or `unknown`.
#[must_use]
pub fn commit() -> &'static str {
    COMMIT.get().unwrap_or(&"unknown")
}

/// Both, as people read them: `0.2.0 (48ee7d3d)`.
#[must_use]
pub fn described() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    TEXT.get_or_init(|| format!("{VERSION} ({})", commit()))
}
