//! Returns freed memory to the system, also while a process is quiet.
//!
//! mimalloc 3.7 does so only now and then while it allocates, and the blocks that threads keep spare it most of that work.
//! A member of the metadata group would hold what one burst has freed for ten minutes.

use std::time::Duration;
use std::{io, thread};

use libmimalloc_sys::mi_collect;

/// mimalloc returns only what has been free for some seconds, so a shorter interval would gain little.
const INTERVAL: Duration = Duration::from_secs(2);

/// Starts a thread that does this until the process ends.
///
/// # Errors
/// The system has refused the thread.
pub fn purge_periodically() -> io::Result<()> {
    let purge = || {
        loop {
            thread::sleep(INTERVAL);
            // SAFETY: any thread may call it at any time.
            unsafe { mi_collect(false) };
        }
    };
    thread::Builder::new().name("weft-purge".to_owned()).spawn(purge).map(drop)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::hint::black_box;

    use super::*;

    fn resident_mib() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.split_whitespace().next().unwrap().parse::<usize>().unwrap() >> 10
    }

    /// Far more than the other tests of this process use.
    #[test]
    fn memory_that_a_burst_has_freed_is_returned_without_further_work() {
        purge_periodically().unwrap();
        let burst: Vec<Vec<u8>> = (0..128).map(|_| black_box(vec![1; 2 << 20])).collect();
        let peak = resident_mib();
        drop(burst);
        let is_returned = (0..60).any(|_| {
            thread::sleep(INTERVAL / 2);
            resident_mib() + 192 < peak
        });
        assert!(is_returned, "{} of {peak} MiB are left", resident_mib());
    }
}
