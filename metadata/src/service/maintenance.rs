//! Periodic work. The leader expires nodes, removes endpoints whose node never came back, expires leases, sweeps,
//! agrees on limits, and completes a membership change that its predecessor left half made. Every member starts a
//! snapshot when enough bytes were applied since the last one, and purges the log before it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use weft_metadata_state::{Command, Limits, Outcome};
use weft_service::log_limit::OnceAMinute;

use super::absent_nodes::AbsentNodes;
use super::liveness::Liveness;
use crate::group::{Group, ProposeError};
use crate::log::LogStore;
use crate::membership_changes::MembershipChanges;
use crate::metrics::Metrics;

/// Interval between two rounds: a twentieth of the default lease, which is how late an expiry can be.
const EVERY: Duration = Duration::from_millis(100);

/// Rounds further apart than this mean that the process was not running (its host was suspended or starved), and so
/// could not receive keep-alives either. Shorter delays are caused by this work itself.
const LATE: Duration = Duration::from_millis(500);

/// Number of keys visited by one sweep command, which takes a few milliseconds to apply.
const SWEEP_BUDGET: u32 = 65_536;

/// The periodic work of one member.
#[derive(Debug)]
pub(crate) struct Maintenance {
    pub(crate) group: Group,
    pub(crate) log: LogStore,
    pub(crate) liveness: Arc<Liveness>,
    pub(crate) absent_nodes: AbsentNodes,
    /// The directory's count of refused blocks in the last round.
    pub(crate) refused: Option<u64>,
    /// Rate limit of the warning about refused blocks.
    pub(crate) refusals: OnceAMinute,
    pub(crate) members: MembershipChanges,
    /// Configured limits, which the group has to agree on.
    pub(crate) limits: Limits,
    /// Size of applied commands after which a snapshot is written.
    pub(crate) snapshot_bytes: u64,
    /// Size of the log that is kept from before the last snapshot.
    pub(crate) keep_bytes: u64,
    pub(crate) metrics: Metrics,
}

impl Maintenance {
    /// Runs until `closing`.
    pub(crate) async fn run(mut self, closing: CancellationToken) {
        let mut ticks = tokio::time::interval(EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut led = None;
        let mut last_round = Instant::now();
        while closing.run_until_cancelled(ticks.tick()).await.is_some() {
            // Time without leadership counts too: no leases are renewed then, and the member may lead again in the same
            // term.
            let missed = last_round.elapsed().saturating_sub(if led.is_some() { LATE } else { Duration::ZERO });
            if !missed.is_zero() {
                self.liveness.forgive(missed, Instant::now());
            }
            last_round = Instant::now();
            self.log.settle().await;
            self.snapshot().await;
            self.purge().await;
            let leads = self.group.leadership();
            if leads != led {
                match leads {
                    Some(term) => info!(term, "this member is now the leader of the metadata group"),
                    None => info!("this member is no longer the leader of the metadata group"),
                }
                led = leads;
            }
            self.metrics.observe(&self.group.metrics(), leads.is_some());
            self.look_at_directory(leads.is_some());
            let Some(leadership) = leads else { continue };
            let done = tokio::select! {
                biased;
                done = self.lead(leadership) => done,
                () = closing.cancelled() => return,
            };
            if let Err(error) = done {
                debug!(%error, "periodic work failed, retrying later");
            }
        }
    }

    /// Updates the directory's metrics. The leader warns if the directory is full, since reports are not refused then.
    fn look_at_directory(&mut self, leads: bool) {
        let state = self.group.machine.state();
        self.metrics.observe_directory(&state.directory);
        let refused = state.directory.refused_blocks();
        let blocks_max = state.directory.blocks_max();
        drop(state);
        let is_full = self.refused.replace(refused).is_some_and(|before| before < refused);
        if is_full && leads && self.refusals.is_due() {
            warn!(
                blocks_max,
                "the directory is full, so routers cannot find new blocks: upgrade all nodes, so that they list a \
                 sample, or raise `blocks_max` of every member"
            );
        }
    }

    async fn lead(&mut self, leadership: u64) -> Result<(), ProposeError> {
        self.members.complete_half_made().await;
        self.expire(leadership).await?;
        self.forget_endpoints(leadership).await?;
        self.end_leases().await?;
        self.sweep().await?;
        self.agree_on_limits().await
    }

    async fn expire(&self, leadership: u64) -> Result<(), ProposeError> {
        let roster = self.group.machine.read_view().roster.clone();
        let expired = self.liveness.expired(leadership, roster.nodes.values(), Instant::now());
        for (node, incarnation) in expired {
            // It may have come back while those before it were expired.
            if self.liveness.left(leadership, &node, Instant::now()).is_some() {
                continue;
            }
            warn!(%node, %incarnation, lease = ?self.liveness.term(),
                "a node's lease expired: removing its blocks from the index");
            self.metrics.expired_nodes.inc();
            self.group.propose(|at| Command::Expire { at, node, incarnation }).await?;
        }
        Ok(())
    }

    async fn forget_endpoints(&mut self, leadership: u64) -> Result<(), ProposeError> {
        let roster = self.group.machine.read_view().roster.clone();
        for endpoint in self.absent_nodes.overdue(leadership, &roster, Instant::now()) {
            info!(%endpoint, "removing an endpoint whose node has been gone for too long");
            self.group.propose(|at| Command::ForgetEndpoint { at, endpoint }).await?;
        }
        Ok(())
    }

    /// Expires leases of tenants, up to a bound, so that other work is not delayed.
    async fn end_leases(&self) -> Result<(), ProposeError> {
        let next_end = self.group.machine.state().directory.accounts().leases().next_end();
        if next_end.is_some_and(|until| until <= self.group.log_time()) {
            self.group.propose(|at| Command::ExpireLeases { at }).await?;
        }
        Ok(())
    }

    async fn sweep(&self) -> Result<(), ProposeError> {
        if self.group.machine.read_view().sweep_due {
            self.group.propose(|at| Command::Sweep { at, budget: SWEEP_BUDGET }).await?;
        }
        Ok(())
    }

    async fn agree_on_limits(&self) -> Result<(), ProposeError> {
        let (limits, agreed) = (self.limits, self.group.machine.read_view().limits);
        if limits == agreed {
            return Ok(());
        }
        info!(?limits, ?agreed, "proposing this member's limits");
        match self.group.propose(|at| Command::SetLimits { at, limits }).await? {
            Outcome::Refused(reason) => warn!(reason, "the directory refused the configured limits"),
            _ => info!(?limits, "limits agreed"),
        }
        Ok(())
    }

    async fn snapshot(&self) {
        if self.group.machine.unsnapshotted_bytes() > self.snapshot_bytes
            && let Err(error) = self.group.raft.trigger().snapshot().await
        {
            debug!(%error, "cannot take a snapshot: this member has stopped");
        }
    }

    /// Purges entries that the newest snapshot covers, except for the last `keep_bytes`. openraft itself limits only
    /// the number of entries, and a single one may have a mebibyte.
    async fn purge(&self) {
        let covered = self.group.machine.snapshot_index();
        if let Some(upto) = covered.and_then(|covered| self.log.purgeable(covered, self.keep_bytes))
            && let Err(error) = self.group.raft.trigger().purge_log(upto).await
        {
            debug!(%error, "cannot purge the log: this member has stopped");
        }
    }
}
