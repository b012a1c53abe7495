//! Infrastructure of every weft process, independent of its role.
//!
//! ```text
//!   arguments ──► config::load ──► Telemetry ──► role: bind ──► run until shutdown::signal ──► drain ──► exit code
//! ```
//!
//! It depends on no other weft crate, so every crate may depend on it.

pub mod accept;
pub mod address;
pub mod admin;
pub mod certs;
pub mod config;
pub mod exit;
pub mod files;
pub mod log_limit;
pub mod panics;
pub mod renewal;
pub mod run;
pub mod shutdown;
pub mod telemetry;
pub mod testing;
pub mod tls;

use std::pin::Pin;

/// Return type that roles' crates use instead of `async fn`, so that the future is compiled once, in that crate, and
/// not again in every crate that uses it.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
