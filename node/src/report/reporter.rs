//! The reporter: a task that owns this node's membership in the roster, and the outboxes of all its holders.
//!
//! It waits for the next [`Event`], applies it, and then brings metadata up to date: joins if necessary, registers
//! endpoints that have no grant, and sends reports that are not acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use weft_index::Report;
use weft_metadata_client::{Allowance, AllowanceRequest, MetadataClient, MetadataError};
use weft_types::{BlockHash, Contract, EndpointId, EndpointSpec, HolderKey, ModelKey, NodeSpec, Tier};

use super::Openings;
use super::allowance::{Sampling, keep_asking};
use super::comparison::{Compared, compare};
use super::contents::HostContents;
use super::device::DeviceHeld;
use super::holders::{DiskSide, Endpoint, Holder, Holders};
use super::keep_alive::keep_alive;
use super::pace::Pace;
use super::return_period::ReturnPeriod;
use crate::arenas::Arenas;
use crate::gather::Gather;
use crate::metrics::Metrics;
use crate::tasks::Tasks;
use crate::tiers::Tiers;

/// Weight of the reports in one call: half of the 1 MiB that metadata accepts, so that the reports of two nodes fit
/// into one log entry.
const CALL_WEIGHT_MAX: usize = 1 << 19;

/// Pause after metadata did not answer. The call itself has already waited for its deadline.
const RETRY: Duration = Duration::from_millis(200);

/// Capacity of the queue of attachments and detachments. Engines come and go a few times per minute.
const COMMANDS_MAX: usize = 256;

/// Answer of metadata to an engine. The error is the reason why it was refused, at once or later.
pub(crate) type Verdict = Result<(), String>;

/// An attached engine.
#[derive(Debug)]
pub(crate) struct Attached {
    /// Number of its session. A later session of the same endpoint replaces this one.
    pub(crate) session: u64,
    /// Description of the endpoint.
    pub(crate) spec: EndpointSpec,
    /// Blocks that it holds in device memory.
    pub(crate) device: Arc<Mutex<DeviceHeld>>,
    /// Its model key, which changes with its weights.
    pub(crate) key: watch::Receiver<ModelKey>,
    /// Answer of metadata; `None` until there is one.
    pub(crate) verdict: watch::Sender<Option<Verdict>>,
}

impl Attached {
    /// Whether the engine's connector has turned itself off.
    fn is_off(&self) -> bool {
        self.spec.contracts.iter().any(Contract::is_off)
    }

    /// Whether this says that the engine of `client` has turned its connector off since it attached.
    fn supersedes(&self, client: &Self) -> bool {
        let is_same_engine = self.spec.url == client.spec.url && self.spec.incarnation >= client.spec.incarnation;
        is_same_engine && self.is_off() && !client.is_off()
    }
}

#[derive(Debug)]
enum Command {
    Attach(Attached),
    Detach { endpoint: EndpointId, session: u64, returns: bool },
    Leave { within: Duration, done: oneshot::Sender<()> },
}

/// Handle to the reporter. Clone is cheap.
#[derive(Clone, Debug)]
pub(crate) struct ReporterHandle {
    commands: mpsc::Sender<Command>,
    changed: Arc<Notify>,
    pub(crate) gather: Arc<Gather>,
    openings: Arc<Openings>,
}

/// What the reporter reports.
pub(crate) struct Sources {
    pub(crate) tiers: Tiers,
    pub(crate) openings: Arc<Openings>,
    /// Notified whenever there is something to report.
    pub(crate) changed: Arc<Notify>,
}

/// Timing of the reporter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    /// Timeout of each request to metadata.
    pub(crate) deadline: Duration,
    /// Time between two comparisons of one holder; zero: only after a loss.
    pub(crate) anti_entropy: Duration,
}

/// State of the reporter task.
pub(crate) struct Reporter {
    metadata: MetadataClient,
    node: NodeSpec,
    metrics: Metrics,
    deadline: Duration,
    pace: Pace,
    lease: watch::Sender<Option<Duration>>,
    holders: Holders,
    sampling: Sampling,
    /// The latest counts of the blocks, for the task that tells the leader; `None` before the first grant.
    counts: watch::Sender<Option<AllowanceRequest>>,
    allowances: watch::Receiver<Option<Allowance>>,
    arenas: Arc<Arenas>,
    /// Endpoints whose engine is gone, and which have to be removed from metadata.
    gone: Vec<EndpointSpec>,
    /// Clients that are still attached, although their engine is listed as running without weft.
    superseded: BTreeMap<EndpointId, Attached>,
    return_period: ReturnPeriod,
    /// Metadata did not answer the last time. Used to log only the beginning and the end of an outage.
    failing: bool,
}

#[derive(PartialEq, Eq)]
enum Put {
    Done,
    /// The node has to join again before the next attempt.
    Again,
}

enum Event {
    Command(Option<Command>),
    Changed,
    Unknown,
    Retry,
    Turn,
    Allowance,
}

/// When to update metadata again.
#[derive(PartialEq, Eq)]
enum Next {
    Now,
    Later,
    WhenSomethingHappens,
}

impl ReporterHandle {
    /// Attaches an engine. The verdict is sent through [`Attached::verdict`].
    pub(crate) async fn attach(&self, attached: Attached) {
        // Fails only when the reporter has ended with the node.
        drop(self.commands.send(Command::Attach(attached)).await);
    }

    /// Detaches an engine. If it `returns`, because this node has it attach again, it stays listed meanwhile: it still
    /// serves.
    pub(crate) async fn detach(&self, endpoint: EndpointId, session: u64, returns: bool) {
        drop(self.commands.send(Command::Detach { endpoint, session, returns }).await);
    }

    /// Tells the reporter that there are changes to report, which routers wait for.
    pub(crate) fn changed(&self) {
        self.gather.hurry();
        self.changed.notify_one();
    }

    /// Notes that an engine has asked for a prompt, and got so many of its blocks.
    pub(crate) fn note_load(&self, prompt: &[BlockHash], found: usize) {
        self.openings.note(prompt, found);
    }

    /// Leaves the roster, and stops the reporter.
    pub(crate) async fn leave(&self, within: Duration) {
        let (done, left) = oneshot::channel();
        if self.commands.send(Command::Leave { within, done }).await.is_ok() {
            drop(left.await);
        }
    }
}

/// Resolves with the reason when metadata refuses the endpoint, however late.
pub(crate) async fn refused(verdict: &mut watch::Receiver<Option<Verdict>>) -> String {
    let verdict = verdict.wait_for(|verdict| matches!(verdict, Some(Err(_)))).await;
    match verdict.map(|verdict| verdict.clone()) {
        Ok(Some(Err(reason))) => reason,
        // There is no reporter, or it has ended: nothing can be refused any more.
        _ => std::future::pending().await,
    }
}

impl Reporter {
    /// Starts the reporter and the tasks that ask for leases and allowances. They end with [`ReporterHandle::leave`] or with the node.
    pub(crate) fn spawn(
        metadata: MetadataClient,
        node: NodeSpec,
        Sources { tiers, openings, changed }: Sources,
        metrics: Metrics,
        terms: Terms,
        tasks: &Tasks,
    ) -> ReporterHandle {
        let (commands, received) = mpsc::channel(COMMANDS_MAX);
        let (lease, leased) = watch::channel(None);
        let unknown = Arc::new(Notify::new());
        tasks.spawn(keep_alive(metadata.clone(), node.id.clone(), node.incarnation, leased, Arc::clone(&unknown)));
        let (counts, counted) = watch::channel(None);
        let (answers, allowances) = watch::channel(None);
        tasks.spawn(keep_asking(metadata.clone(), counted, answers));
        let disk = tiers.disk.map(|disk| DiskSide::new(disk, Arc::clone(&tiers.arenas), Arc::clone(&openings)));
        let host = Arc::new(HostContents { arenas: Arc::clone(&tiers.arenas), openings: Arc::clone(&openings) });
        let reporter = Self {
            metadata,
            node,
            metrics,
            deadline: terms.deadline,
            pace: Pace::new(terms.anti_entropy, Instant::now(), rand::random()),
            lease,
            arenas: Arc::clone(&tiers.arenas),
            holders: Holders { host: Holder::new(Tier::Host, host), disk, endpoints: BTreeMap::new() },
            sampling: Sampling::default(),
            counts,
            allowances,
            gone: Vec::new(),
            superseded: BTreeMap::new(),
            return_period: ReturnPeriod::new(terms.anti_entropy, Instant::now()),
            failing: false,
        };
        reporter.update_divergence_metrics();
        let gather = Arc::<Gather>::default();
        tasks.tracker.spawn(reporter.run(
            received,
            Arc::clone(&changed),
            Arc::clone(&gather),
            unknown,
            tasks.stop.clone(),
        ));
        ReporterHandle { commands, changed, gather, openings }
    }

    async fn run(
        mut self,
        mut commands: mpsc::Receiver<Command>,
        changed: Arc<Notify>,
        gather: Arc<Gather>,
        unknown: Arc<Notify>,
        stop: CancellationToken,
    ) {
        let mut retry = Some(Instant::now());
        // Time since which there are changes that metadata has not acknowledged.
        let mut behind = None;
        loop {
            let event = tokio::select! {
                () = stop.cancelled() => return,
                command = commands.recv() => Event::Command(command),
                () = unknown.notified() => Event::Unknown,
                () = changed.notified(), if retry.is_none() => Event::Changed,
                () = wait_until(retry.or(self.return_period.end())) => Event::Retry,
                () = wait_until(self.pace.next()) => Event::Turn,
                Ok(()) = self.allowances.changed() => Event::Allowance,
            };
            match event {
                Event::Command(None) => return,
                Event::Command(Some(Command::Leave { within, done })) => {
                    self.leave(within).await;
                    // The caller may have stopped waiting.
                    let _ = done.send(());
                    return;
                }
                Event::Command(Some(Command::Attach(attached))) => self.attach(attached),
                Event::Command(Some(Command::Detach { endpoint, session, returns })) => {
                    self.detach(&endpoint, session, returns);
                }
                Event::Unknown => self.forget_grants(),
                Event::Changed => {
                    behind.get_or_insert_with(Instant::now);
                    gather.wait().await;
                }
                Event::Retry => {}
                Event::Turn => self.turn(),
                Event::Allowance => {
                    let allowance = *self.allowances.borrow_and_update();
                    self.allow(allowance);
                }
            }
            let updated = self.update().await;
            let waiting = self.waiting();
            self.metrics.reports_waiting.set(waiting);
            if updated.is_ok()
                && waiting == 0
                && let Some(since) = behind.take()
            {
                self.metrics.report_seconds.observe(since.elapsed().as_secs_f64());
            }
            retry = match updated {
                Ok(next) => {
                    if std::mem::take(&mut self.failing) {
                        tracing::info!("metadata has received all reports of this node again");
                    }
                    match next {
                        Next::Now => Some(Instant::now()),
                        Next::Later => Some(Instant::now() + RETRY),
                        Next::WhenSomethingHappens => None,
                    }
                }
                Err(error) => {
                    self.record_failure(&error);
                    Some(Instant::now() + RETRY)
                }
            };
        }
    }

    fn record_failure(&mut self, error: &MetadataError) {
        self.metrics.reports.unanswered.inc();
        if !std::mem::replace(&mut self.failing, true) {
            tracing::warn!(%error, "cannot report this node's blocks to metadata: retrying until it succeeds");
        }
        // Engines do not wait for metadata: they may attach now, and are refused later if necessary.
        for endpoint in self.holders.endpoints.values() {
            accept(&endpoint.attached);
        }
    }

    fn waiting(&self) -> i64 {
        let waiting: usize = self.holders.all().map(|holder| holder.outbox.waiting()).sum();
        i64::try_from(waiting).unwrap_or(i64::MAX)
    }

    fn attach(&mut self, attached: Attached) {
        let id = attached.spec.id.clone();
        if self.holders.endpoints.get(&id).is_some_and(|known| attached.supersedes(&known.attached))
            && let Some(client) = self.holders.endpoints.remove(&id)
        {
            self.set_aside(client.attached);
        }
        if let Some(known) = self.holders.endpoints.get(&id) {
            if known.attached.supersedes(&attached) {
                return self.set_aside(attached);
            }
            // A restarted engine replaces its previous incarnation, but two engines with the same name must not keep
            // replacing each other. One that runs without weft never replaces one that uses it.
            let precedence = |engine: &Attached| (!engine.is_off(), engine.spec.incarnation);
            if precedence(&known.attached) >= precedence(&attached) {
                let reason = format!(
                    "another engine is attached as endpoint {id}, at incarnation {}: give each engine its own name, \
                     and a higher incarnation after a restart",
                    known.attached.spec.incarnation,
                );
                return refuse(&attached, reason);
            }
            refuse(&known.attached, format!("a later incarnation of endpoint {id} attached"));
            self.gone.push(known.attached.spec.clone());
        }
        // A higher incarnation replaces the previous one in metadata. If the previous one has a higher incarnation,
        // such as after the clock was set back, it has to be removed first.
        self.gone.retain(|gone| gone.id != id || gone.incarnation > attached.spec.incarnation);
        self.holders.endpoints.insert(id, Endpoint::new(attached));
    }

    fn set_aside(&mut self, client: Attached) {
        accept(&client);
        self.superseded.insert(client.spec.id.clone(), client);
    }

    fn detach(&mut self, endpoint: &EndpointId, session: u64, returns: bool) {
        self.superseded.retain(|_, client| client.session != session);
        let endpoints = &mut self.holders.endpoints;
        if endpoints.get(endpoint).is_some_and(|known| known.attached.session == session)
            && let Some(known) = endpoints.remove(endpoint)
        {
            match returns {
                true => self.return_period.begin(Instant::now()),
                false => self.gone.push(known.attached.spec),
            }
            if let Some(client) = self.superseded.remove(endpoint) {
                self.attach(client);
            }
        }
    }

    fn forget_grants(&mut self) {
        self.lease.send_replace(None);
        for holder in self.holders.all_mut() {
            holder.outbox.make_stale();
        }
    }

    /// Schedules a comparison for the holder whose turn it is.
    fn turn(&mut self) {
        let turn = self.pace.take(self.holders.all().count(), Instant::now(), rand::random());
        if let Some(holder) = self.holders.all_mut().nth(turn) {
            holder.outbox.ask_comparison();
        }
    }

    /// Brings metadata up to date by one step.
    async fn update(&mut self) -> Result<Next, MetadataError> {
        self.collect();
        // First, because new endpoints may take the names of removed ones.
        self.remove_gone().await?;
        while self.grant().await? == Put::Again {}
        self.relist().await?;
        let sent = self.send().await?;
        let next = self.compare().await?;
        self.remove_missing_engines().await?;
        Ok(match next {
            Next::WhenSomethingHappens if sent || !self.gone.is_empty() => Next::Now,
            next => next,
        })
    }

    /// Moves the changes of all holders into their outboxes.
    fn collect(&mut self) {
        self.holders.endpoints.values_mut().for_each(Endpoint::follow_weights);
        self.holders.disk.iter_mut().for_each(DiskSide::begin);
        for holder in self.holders.all_mut() {
            self.metrics.resyncs.overflow.inc_by(u64::from(holder.collect()));
        }
    }

    /// Reports the next pages of holders that have a new grant or a new level. The leader hears how many blocks there
    /// are before the first one is reported.
    async fn relist(&mut self) -> Result<(), MetadataError> {
        let counts = self.holders.counts(&self.node.id);
        self.counts.send_replace(Some(counts.clone()));
        if self.holders.all().any(|holder| holder.awaits_allowance) {
            let allowance = self.metadata.allowance(&counts, self.deadline).await?;
            self.allow(allowance);
        }
        for holder in self.holders.all_mut() {
            holder.awaits_allowance = false;
            self.metrics.resyncs.overflow.inc_by(u64::from(holder.relist()));
            self.metrics.unlisted_values.inc_by(holder.listing.take_dropped_values());
        }
        Ok(())
    }

    /// Follows an answer of the leader. One of an earlier release gives none, and the levels stay as they are.
    fn allow(&mut self, allowance: Option<Allowance>) {
        let before = self.sampling.levels();
        if let Some(allowance) = &allowance {
            self.sampling.follow(allowance, Instant::now());
        }
        let levels = self.sampling.levels();
        if levels != before {
            tracing::info!(
                memory = levels.memory.stride(),
                disk = levels.disk.stride(),
                "listing one in so many blocks, for which the directory has room (`blocks_max` of the members)"
            );
        }
        let values = allowance.map_or(u64::MAX, |allowance| allowance.values);
        let openings = allowance.map_or(Allowance::OPENINGS_MAX, |allowance| allowance.openings);
        self.metrics.openings_max.set(i64::try_from(openings).unwrap_or(i64::MAX));
        for holder in self.holders.all() {
            let level = levels.of(holder.tier);
            holder.listing.allow(level, values, openings);
            self.metrics.listing_stride.with_label_values(&[holder.tier.as_str()]).set(level.stride().into());
        }
    }

    /// Joins and registers endpoints where grants are missing. Joining again invalidates the grants of all endpoints,
    /// so those are registered again too.
    async fn grant(&mut self) -> Result<Put, MetadataError> {
        self.join().await?;
        let stale = self.holders.endpoints.iter().filter(|(_, endpoint)| endpoint.device.outbox.is_stale());
        let stale: Vec<_> = stale.map(|(id, _)| id.clone()).collect();
        for id in stale {
            if self.put(&id).await? == Put::Again {
                return Ok(Put::Again);
            }
        }
        Ok(Put::Done)
    }

    async fn join(&mut self) -> Result<(), MetadataError> {
        let Holders { host, disk, endpoints } = &mut self.holders;
        if !host.outbox.is_stale() && disk.as_ref().is_none_or(|disk| !disk.is_stale()) {
            return Ok(());
        }
        self.metrics.resyncs.grant.inc();
        let joined = self.metadata.join(&self.node, self.deadline).await.inspect_err(|error| {
            // A copy of this node may have joined under its name, and our keep-alives must not keep that alive.
            if matches!(error, MetadataError::Refused(_)) {
                self.lease.send_replace(None);
            }
        })?;
        self.lease.send_replace(Some(joined.lease));
        let granted = |tier| {
            let key = HolderKey::Node { node: self.node.id.clone(), tier };
            joined.grants.iter().find(|grant| grant.key == key).cloned()
        };
        if let Some(grant) = granted(Tier::Host) {
            host.start(grant);
        }
        if let Some(disk) = disk {
            disk.grant(granted(Tier::Disk));
        }
        // If metadata had declared this node dead, the grants of its engines are void too.
        for endpoint in endpoints.values_mut() {
            endpoint.device.outbox.make_stale();
        }
        Ok(())
    }

    async fn put(&mut self, id: &EndpointId) -> Result<Put, MetadataError> {
        let Some(endpoint) = self.holders.endpoints.get(id) else { return Ok(Put::Done) };
        let put = self.metadata.put_endpoint(&endpoint.attached.spec, self.deadline).await;
        // The cause may be that metadata has declared this node dead. That is checked first, because joining again
        // without need would discard everything that metadata knows of the node's blocks.
        let unlisted = matches!(put, Err(MetadataError::Refused(_))) && !endpoint.refused && !self.is_listed().await?;
        let Some(endpoint) = self.holders.endpoints.get_mut(id) else { return Ok(Put::Done) };
        let grants = match put {
            Ok(grants) => grants,
            Err(error @ MetadataError::Unavailable { .. }) => return Err(error),
            Err(_) if unlisted => {
                endpoint.refused = true;
                self.holders.host.outbox.make_stale();
                return Ok(Put::Again);
            }
            Err(refused) => {
                tracing::error!(endpoint = %id, error = %refused, "metadata refused the endpoint");
                refuse(&endpoint.attached, refused.to_string());
                // An earlier incarnation may still be listed.
                self.gone.extend(self.holders.endpoints.remove(id).map(|endpoint| endpoint.attached.spec));
                return Ok(Put::Done);
            }
        };
        endpoint.refused = false;
        // The grant of rank 0: an attachment covers a single rank.
        if let Some(grant) = grants.into_iter().next() {
            endpoint.device.start(grant);
        }
        accept(&endpoint.attached);
        Ok(Put::Done)
    }

    async fn is_listed(&self) -> Result<bool, MetadataError> {
        self.metadata.keep_alive(&self.node.id, self.node.incarnation, self.deadline).await
    }

    /// Removes engines that ended while they were not attached, so that no detachment was reported.
    async fn remove_missing_engines(&mut self) -> Result<(), MetadataError> {
        // While others still have an arena that was given up, its engines may be running, but cannot attach yet.
        if !self.return_period.has_ended(Instant::now(), self.arenas.are_leaving()) {
            return Ok(());
        }
        let listed = self.metadata.roster(self.deadline).await?.endpoints.into_values();
        let here = listed.filter(|endpoint| endpoint.node.as_ref() == Some(&self.node.id));
        for endpoint in here.filter(|endpoint| !self.holders.endpoints.contains_key(&endpoint.id)) {
            tracing::info!(endpoint = %endpoint.id, "removing the endpoint of an engine that has not reconnected");
            self.gone.push(endpoint);
        }
        self.return_period.close();
        Ok(())
    }

    async fn remove_gone(&mut self) -> Result<(), MetadataError> {
        while let Some(gone) = self.gone.last() {
            self.metadata.remove_endpoint(&gone.id, gone.incarnation, self.deadline).await?;
            self.gone.pop();
        }
        Ok(())
    }

    /// Sends one batch of reports; `false` if there was nothing to send.
    async fn send(&mut self) -> Result<bool, MetadataError> {
        let mut reports = Vec::new();
        let mut senders = Vec::new();
        let mut room = CALL_WEIGHT_MAX;
        for holder in self.holders.all_mut() {
            let (batch, again) = holder.outbox.next_batch(room);
            room -= batch.iter().map(Report::weight).sum::<usize>();
            self.metrics.reports.resent.inc_by(again as u64);
            reports.extend(batch);
            senders.push((reports.len(), holder));
        }
        if reports.is_empty() {
            return Ok(false);
        }
        self.metrics.reports.sent.inc_by(reports.len() as u64);
        let acks = self.metadata.report(&reports, self.deadline).await?;
        let mut acks = acks.into_iter().enumerate().peekable();
        for (end, holder) in senders {
            while let Some((_, ack)) = acks.next_if(|(position, _)| *position < end) {
                let answered = holder.outbox.take_ack(ack);
                self.metrics.reports.acked.inc_by(answered.acknowledged as u64);
                self.metrics.resyncs.gap.inc_by(u64::from(answered.gap));
                let repaired = self.metrics.repaired_blocks.with_label_values(&[holder.tier.as_str()]);
                repaired.inc_by(answered.repaired);
            }
        }
        Ok(true)
    }

    /// Compares the holders that are due, and whose reports are all acknowledged.
    async fn compare(&mut self) -> Result<Next, MetadataError> {
        let mut next = Next::WhenSomethingHappens;
        for Holder { listing, outbox, .. } in self.holders.all_mut().filter(|holder| !holder.listing.is_relisting()) {
            match compare(&self.metadata, outbox, listing, self.deadline, &self.metrics).await? {
                Compared::Repairing => next = Next::Now,
                Compared::Early if next != Next::Now => next = Next::Later,
                Compared::Early | Compared::Done => {}
            }
        }
        self.update_divergence_metrics();
        Ok(next)
    }

    fn update_divergence_metrics(&self) {
        let mut tiers = BTreeMap::from([(Tier::Device, 0_u64)]);
        for holder in self.holders.all() {
            *tiers.entry(holder.tier).or_default() += holder.outbox.differing();
        }
        for (tier, blocks) in tiers {
            let blocks = i64::try_from(blocks).unwrap_or(i64::MAX);
            self.metrics.diverged_blocks.with_label_values(&[tier.as_str()]).set(blocks);
            // Creates the counter, so that it is exported from the start.
            self.metrics.repaired_blocks.with_label_values(&[tier.as_str()]);
        }
    }

    /// Leaves the roster. Attached engines stay listed, because they can serve without their node. The directory drops
    /// the blocks of the node, as it does when a node dies.
    async fn leave(&mut self, within: Duration) {
        self.lease.send_replace(None);
        let left = async {
            self.remove_gone().await?;
            self.metadata.leave(&self.node.id, self.node.incarnation, within).await
        };
        match tokio::time::timeout(within, left).await {
            Ok(Ok(())) => tracing::info!("left the roster"),
            Ok(Err(error)) => {
                tracing::warn!(%error, "could not leave the roster: metadata removes this node when its lease expires")
            }
            Err(_) => tracing::warn!(
                ?within,
                "could not leave the roster in time: metadata removes this node when its lease expires"
            ),
        }
    }
}

fn accept(attached: &Attached) {
    attached.verdict.send_if_modified(|verdict| verdict.is_none().then(|| *verdict = Some(Ok(()))).is_some());
}

fn refuse(attached: &Attached, reason: String) {
    attached.verdict.send_replace(Some(Err(reason)));
}

async fn wait_until(instant: Option<Instant>) {
    match instant {
        Some(instant) => tokio::time::sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use weft_index::{Change, PartitionId, Partitions, ReportForm};
    use weft_metadata_state::Command;
    use weft_types::{Generation, HolderId, Incarnation, IndexKey};

    use super::*;
    use crate::report::outbox::CHANGES_PER_REPORT;

    #[test]
    fn every_report_fits_into_a_call_and_every_call_into_a_log_entry() {
        const { assert!(CALL_WEIGHT_MAX <= Command::REPORTS_BYTES_MAX) };
        let last = PartitionId::new(Report::REPLACED_MAX as u16 - 1).unwrap();
        let replaces = Partitions::new(PartitionId::new(0).unwrap(), last);
        for replaces in [None, replaces] {
            let heaviest = Report {
                holder: HolderId::new(0),
                generation: Generation::new(0),
                incarnation: Incarnation::new(0),
                number: 1,
                form: ReportForm { replaces, continues: true },
                changes: vec![Change::Stored(IndexKey::from_bytes([0; 16])); CHANGES_PER_REPORT],
            };
            assert!(heaviest.weight() <= CALL_WEIGHT_MAX);
        }
    }
}
