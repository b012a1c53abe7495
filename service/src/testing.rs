//! Test helpers for all crates: waiting with a timeout whose error names the waiting line, addresses whose ports no
//! other test takes, and a record of tests that could not run.

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write;
use std::net::Ipv4Addr;
use std::panic::Location;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Says that the running test lacks a prerequisite, and notes it in the file `SKIPS`, which `make test` shows at its end.
///
/// # Panics
/// If that file cannot be written.
pub fn skipped(why: impl Display) {
    let test = std::thread::current();
    let line = format!("{} {}\n", test.name().unwrap_or("unnamed"), why.to_string().replace('\n', " "));
    _ = write!(std::io::stderr(), "SKIPPED: {line}");
    if let Some(skips) = std::env::var_os("SKIPS") {
        let file = OpenOptions::new().create(true).append(true).open(skips);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("SKIPS names a file that can be written");
    }
}

/// Timeout of [`in_time`]. Far longer than anything takes even on a slow machine: it only ends tests that hang.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Waits for a future, for at most [`PATIENCE`].
///
/// # Panics
/// If the future does not resolve in time. The message contains `what` was awaited, and the line of the caller.
#[track_caller]
pub fn in_time<T>(what: impl Display, coming: impl Future<Output = T>) -> impl Future<Output = T> {
    let line = Location::caller();
    async move {
        let came = tokio::time::timeout(PATIENCE, coming).await;
        came.unwrap_or_else(|_| panic!("{line}: waited {PATIENCE:?} for {what}"))
    }
}

/// A loopback address that no other test or test run uses. A port that is free there stays free: a test can name it
/// before anything listens, or bind it again.
#[must_use]
pub fn own_ip() -> Ipv4Addr {
    static CALLS: AtomicU32 = AtomicU32::new(1);
    let number = std::process::id().wrapping_mul(64).wrapping_add(CALLS.fetch_add(1, Ordering::Relaxed));
    let [_, high, middle, low] = number.to_be_bytes();
    Ipv4Addr::new(127, high, middle, low)
}
