//! How long a node collects changes before it reports them.
//!
//! A report costs every member a write to its log, whatever its size. While blocks stream in from a peer, reports would follow
//! each other without a pause, and cost the members more than the nodes spend on encryption. Nobody waits for those: the
//! blocks are listed at the peer. So they become rarer as a flight goes on.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Shortest time: little compared with any request, but enough for several changes to share a log entry.
const SHORTEST: Duration = Duration::from_millis(5);

/// Longest time beyond that.
const LULL_MAX: Duration = Duration::from_millis(100);

/// Shared by the reporter and those who cause changes.
#[derive(Debug, Default)]
pub(crate) struct Gather {
    /// Starts of the lulls.
    lulls: Mutex<BTreeSet<Instant>>,
    hurried: Notify,
}

/// While this lasts, changes are collected for as long as it has lasted.
#[derive(Debug)]
pub(crate) struct Lull<'a> {
    gather: &'a Gather,
    began: Instant,
}

impl Gather {
    /// Begins a lull.
    pub(crate) fn lull(&self) -> Lull<'_> {
        let began = Instant::now();
        self.lulls.lock().insert(began);
        Lull { gather: self, began }
    }

    /// Somebody waits for the next report.
    pub(crate) fn hurry(&self) {
        self.hurried.notify_one();
    }

    /// Resolves when the changes so far should be reported.
    pub(crate) async fn wait(&self) {
        sleep(SHORTEST).await;
        let youngest = self.lulls.lock().last().map(Instant::elapsed);
        match youngest {
            Some(age) => drop(timeout(age.min(LULL_MAX), self.hurried.notified()).await),
            // No hurry may be left over for a later lull.
            None => drop(self.hurried.notified().now_or_never()),
        }
    }
}

impl Drop for Lull<'_> {
    fn drop(&mut self) {
        self.gather.lulls.lock().remove(&self.began);
        self.gather.hurry();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reports_become_rarer_during_a_lull_unless_somebody_waits() {
        let gather = Gather::default();
        let wait_ms = async || {
            let began = Instant::now();
            gather.wait().await;
            began.elapsed().as_millis()
        };
        assert_eq!(wait_ms().await, 5);
        let lull = gather.lull();
        let mut waits = Vec::new();
        for _ in 0..6 {
            waits.push(wait_ms().await);
        }
        assert_eq!(waits, [10, 20, 40, 80, 105, 105]);
        gather.hurry();
        assert_eq!([wait_ms().await, wait_ms().await], [5, 105]);
        let ending = async {
            sleep(Duration::from_millis(30)).await;
            drop(lull);
        };
        assert_eq!(tokio::join!(wait_ms(), ending).0, 30);
    }
}
