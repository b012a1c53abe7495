//! Which rails reach one peer. A path that fails is out until a probe has found it again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use super::rail::{Path, Rail};
use crate::Target;

/// First and longest time from a failure until a path is probed again. It doubles with each further one.
const PAUSE: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];

/// A rail of this host.
#[derive(Debug)]
pub(super) struct LocalRail {
    pub(super) rail: Arc<dyn Rail>,
    /// Each fetch on it holds a clone, so the reference count tells how busy it is.
    pub(super) busy: Arc<()>,
    pub(super) bytes: IntCounter,
    pub(super) failures: IntCounter,
}

/// The paths to a peer, one for each local rail.
#[derive(Debug)]
pub(super) struct Paths {
    peer: Target,
    rails: Arc<[LocalRail]>,
    states: Mutex<Vec<State>>,
    /// Paths whose first probe has not ended.
    untried: watch::Sender<usize>,
    began: Instant,
}

#[derive(Clone, Debug, Default)]
struct State {
    /// `None` while it is out.
    path: Option<Path>,
    /// Failures since it last carried a fetch.
    failures: u32,
    /// When it is probed next; `None` while it is in use, or being probed.
    due: Option<Instant>,
}

impl Paths {
    /// Begins to probe all rails.
    pub(super) fn find(peer: Target, rails: Arc<[LocalRail]>) -> Arc<Self> {
        let count = rails.len();
        let states = Mutex::new(vec![State::default(); count]);
        let paths = Arc::new(Self { peer, rails, states, untried: watch::Sender::new(count), began: Instant::now() });
        for number in 0..count {
            let paths = Arc::clone(&paths);
            tokio::spawn(async move {
                paths.probe(number).await;
                paths.untried.send_modify(|untried| *untried -= 1);
            });
        }
        paths
    }

    /// Waits until each rail was probed once, but no longer than until `within` after the first probes began.
    pub(super) async fn tried(&self, within: Duration) {
        let mut untried = self.untried.subscribe();
        drop(tokio::time::timeout_at(self.began + within, untried.wait_for(|untried| *untried == 0)).await);
    }

    /// The best path that is up, with the number of its rail and a claim on that: a direct one if `memory` is given, then
    /// the least busy one, then one near that memory. Also begins the probes that are due.
    pub(super) fn best(self: &Arc<Self>, memory: Option<&[u8]>) -> Option<(usize, Path, Arc<()>)> {
        let now = Instant::now();
        let mut states = self.states.lock();
        for (number, state) in states.iter_mut().enumerate() {
            if state.due.take_if(|due| *due <= now).is_some() {
                let paths = Arc::clone(self);
                tokio::spawn(async move { paths.probe(number).await });
            }
        }
        let up = states.iter().enumerate().filter_map(|(number, state)| Some((number, state.path.as_ref()?)));
        let usable = up.filter(|(number, _)| memory.is_some() || !self.rails[*number].rail.is_direct());
        let (number, path) = usable.min_by_key(|(number, _)| {
            let LocalRail { rail, busy, .. } = &self.rails[*number];
            (!rail.is_direct(), Arc::strong_count(busy), memory.is_some_and(|memory| !rail.is_near(memory)))
        })?;
        Some((number, path.clone(), Arc::clone(&self.rails[number].busy)))
    }

    /// A fetch over this path has succeeded.
    pub(super) fn carried(&self, number: usize) {
        if std::mem::take(&mut self.states.lock()[number].failures) > 0 {
            info!(rail = self.rails[number].rail.name(), peer = %self.peer.addr, "a rail carries blocks again");
        }
    }

    /// A fetch over this path has failed.
    pub(super) fn broke(&self, number: usize, reason: &str) {
        // Several fetches may have been under way there.
        if self.states.lock()[number].path.take().is_some() {
            self.fail(number, reason);
        }
    }

    async fn probe(&self, number: usize) {
        match Arc::clone(&self.rails[number].rail).connect(self.peer.clone()).await {
            Ok(path) => self.states.lock()[number].path = Some(path),
            Err(reason) => self.fail(number, &reason),
        }
    }

    fn fail(&self, number: usize, reason: &str) {
        let LocalRail { rail, failures, .. } = &self.rails[number];
        failures.inc();
        let state = &mut self.states.lock()[number];
        if state.failures == 0 {
            warn!(rail = rail.name(), peer = %self.peer.addr,
                "a rail does not reach a peer, so blocks take another way (`weft doctor` tries all): {reason}");
        }
        let [first, longest] = PAUSE;
        state.due = Some(Instant::now() + (first * (1 << state.failures.min(6))).min(longest));
        state.failures += 1;
    }
}
