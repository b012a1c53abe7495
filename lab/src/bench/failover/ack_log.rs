//! Measures how long clients have no write acknowledged after a kill.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Records when the writes of each client were acknowledged. It reads no clock: callers pass the times.
#[derive(Debug)]
pub(crate) struct AckLog {
    noted: Mutex<Noted>,
    all: Notify,
}

/// Time without acknowledgements after a kill.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Outage {
    /// Until the first client had an acknowledgement.
    pub(crate) first: Duration,
    /// Until the last client had one.
    pub(crate) last: Duration,
}

#[derive(Debug)]
struct Noted {
    writes: u64,
    /// When the signal was about to be sent, and when the process was gone.
    kill: Option<(Instant, Instant)>,
    /// First acknowledgement of each client since the kill.
    next: Vec<Option<Instant>>,
}

impl AckLog {
    pub(crate) fn new(clients: usize) -> Self {
        let noted = Noted { writes: 0, kill: None, next: vec![None; clients] };
        Self { noted: Mutex::new(noted), all: Notify::new() }
    }

    /// Begins an outage: the leader was killed at `killed`, and its process was gone at `gone`.
    pub(crate) fn begin(&self, killed: Instant, gone: Instant) {
        let mut noted = self.noted.lock();
        noted.kill = Some((killed, gone));
        noted.next.fill(None);
    }

    /// Records that a client's write was acknowledged. A write begun before the leader was gone does not end the
    /// outage: its answer may have been on its way already.
    pub(crate) fn acknowledged(&self, client: usize, begun: Instant, done: Instant) {
        let mut noted = self.noted.lock();
        noted.writes += 1;
        if noted.kill.is_some_and(|(_, gone)| begun >= gone) {
            noted.next[client].get_or_insert(done);
            if noted.outage().is_some() {
                self.all.notify_one();
            }
        }
    }

    /// Waits until every client has had an acknowledgement since the kill.
    pub(crate) async fn outage_over(&self) -> Outage {
        loop {
            if let Some(outage) = self.outage() {
                return outage;
            }
            self.all.notified().await;
        }
    }

    /// Number of acknowledgements in all.
    pub(crate) fn writes(&self) -> u64 {
        self.noted.lock().writes
    }

    fn outage(&self) -> Option<Outage> {
        self.noted.lock().outage()
    }
}

impl Noted {
    fn outage(&self) -> Option<Outage> {
        let (killed, _) = self.kill?;
        let next = self.next.iter().copied().collect::<Option<Vec<_>>>()?;
        let since = |at: &Instant| *at - killed;
        Some(Outage { first: next.iter().map(since).min()?, last: next.iter().map(since).max()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_ends_with_writes_that_were_begun_after_it() {
        let acks = AckLog::new(2);
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        acks.acknowledged(0, at(0), at(1));
        assert_eq!(acks.outage(), None, "nobody was killed");
        acks.begin(at(10), at(12));
        acks.acknowledged(0, at(11), at(13));
        acks.acknowledged(1, at(13), at(900));
        assert_eq!(acks.outage(), None, "the first client's answer may have been on its way");
        acks.acknowledged(0, at(13), at(1000));
        acks.acknowledged(1, at(900), at(1100));
        let first = Duration::from_millis(890);
        let last = Duration::from_millis(990);
        assert_eq!(acks.outage(), Some(Outage { first, last }));
        assert_eq!(acks.writes(), 5);
        acks.begin(at(2000), at(2001));
        assert_eq!(acks.outage(), None, "the next one begins anew");
    }
}
