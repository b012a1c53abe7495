//! Runs the processes under test, each at its place, and applies faults to processes and disks.

mod last_act;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use crate::disk::Errors;
use crate::fault::Fault;
use crate::load::unix_now;
use crate::network::Network;
use crate::place::Place;
use crate::plan::{CERTIFIED, DISK_MIB, Plan};
use crate::soak::Witness;
use crate::{clock, disk, http};

/// Longest wait for a process to serve, or to end: far more than it takes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// Tolerance when checking that a clock was set: answers have whole seconds, and the server caches its date for a
/// moment.
const CLOCK_SEEN: Duration = Duration::from_secs(5);
/// Interval between checks.
const LOOK: Duration = Duration::from_millis(50);
/// Metrics of a node.
const DISK_ERRORS: &str = "weft_node_disk_errors_total";
const ROTTEN_BLOCKS: &str = "weft_node_disk_blocks_total{outcome=\"corrupt\"}";
/// Environment variable that makes a debug build behave as the next release, which speaks this protocol version and the
/// previous one (`transport/src/release.rs`).
const NEXT_RELEASE: (&str, &str) = ("PROTOCOL_OF_WEFT", "3");
/// Remaining validity of a certificate that is about to expire: enough for its process to load it.
const LAST_CERTIFIED: Duration = Duration::from_secs(3);

/// Effects of the faults, and counters of processes that no longer run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    /// Times at which a router or an engine was killed, in seconds since 1970.
    pub(crate) deaths: Vec<f64>,
    /// Loaded blocks with wrong bytes.
    pub(crate) wrong_blocks: u64,
    /// Failed system calls of disk tiers during disk faults.
    pub(crate) disk_errors: u64,
    /// Blocks that disk tiers found corrupt, and did not serve.
    pub(crate) rotten_blocks: u64,
    /// Connections by the protocol version that both ends used, as counted by the final processes.
    pub(crate) handshakes: BTreeMap<u16, u64>,
}

/// All processes, networks and disks. Dropping it ends the processes and unmounts their disks.
#[derive(Debug)]
pub(crate) struct World {
    weft: PathBuf,
    network: Network,
    plan: Plan,
    running: Vec<(Place, Child)>,
    /// Processes that were told to end.
    leaving: Vec<Place>,
    /// Places where the next release runs. A restart upgrades a process, or downgrades it again.
    upgraded: BTreeSet<Place>,
    /// Active faults.
    faults: Vec<Fault>,
    /// Active disk errors.
    errors: BTreeMap<Place, Errors>,
    /// Farthest that each clock was ever set ahead, in seconds.
    ahead: BTreeMap<Place, i32>,
    /// Counters of nodes before their disks failed.
    before: BTreeMap<Place, u64>,
    /// Effects of the faults so far.
    seen: Seen,
    /// Processes that ended by themselves, with the faults at that time.
    pub(crate) ended: Vec<String>,
}

impl World {
    /// Creates networks, disks and configurations, and starts all processes.
    ///
    /// # Errors
    /// Something cannot be created, or a process does not come up.
    pub(crate) async fn start(weft: &Path, model: &Path, state: &Path, seed: u64) -> Result<Self> {
        let network = Network::make()?;
        let addrs = Place::all().map(|place| (place, network.addr(place))).collect();
        let plan = Plan::prepare(state, model.to_owned(), addrs, seed)?;
        let mut world = Self {
            weft: weft.to_owned(),
            network,
            plan,
            running: Vec::new(),
            leaving: Vec::new(),
            upgraded: Place::fabric().filter(|place| place.number() == 1).collect(),
            faults: Vec::new(),
            errors: BTreeMap::new(),
            ahead: BTreeMap::new(),
            before: BTreeMap::new(),
            seen: Seen::default(),
            ended: Vec::new(),
        };
        for place in Place::all().filter(|place| place.has_disk()) {
            disk::mount(&world.plan.disk(place), DISK_MIB)?;
        }
        for place in Place::all() {
            world.spawn(place)?;
        }
        for place in Place::all() {
            world.ready(place).await?;
        }
        Ok(world)
    }

    /// Addresses and folders of the deployment.
    #[must_use]
    pub(crate) fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns what is needed to measure a running process.
    ///
    /// # Errors
    /// The process does not run.
    pub(crate) fn witness(&mut self, place: Place) -> Result<Witness> {
        let pid = self.child(place).with_context(|| format!("{place} does not run"))?.id();
        Ok(Witness { name: place.to_string(), pid, metrics: self.plan.metrics(place) })
    }

    /// Injects a fault.
    ///
    /// # Errors
    /// The fault could not be injected.
    pub(crate) async fn begin(&mut self, fault: &Fault) -> Result<()> {
        self.reap();
        self.faults.push(fault.clone());
        match fault {
            Fault::Kill { at } => {
                if matches!(at, Place::Engine(_)) {
                    // Its counters are lost with it, so read them first.
                    self.seen.wrong_blocks += self.wrong_blocks(*at).await?;
                }
                if matches!(at, Place::Engine(_) | Place::Router(_)) {
                    self.seen.deaths.push(unix_now());
                }
                self.end(*at, Signal::KILL)
            }
            Fault::Restart { at } => {
                if !self.upgraded.remove(at) {
                    self.upgraded.insert(*at);
                }
                self.end(*at, Signal::TERM)
            }
            Fault::Freeze { places } => places.iter().try_for_each(|place| self.signal(*place, Signal::STOP)),
            Fault::FullDisk { at } => disk::fill(&self.plan.disk(*at)),
            Fault::DiskErrors { at } => {
                self.count_from(*at, DISK_ERRORS).await?;
                let pid = self.child(*at).context("it runs")?.id();
                self.errors.insert(*at, Errors::begin(pid)?);
                Ok(())
            }
            Fault::BitRot { at } => {
                self.count_from(*at, ROTTEN_BLOCKS).await?;
                disk::rot(&self.plan.tier(*at))
            }
            Fault::ClockJump { at, by_s } => self.set_clock(*at, *by_s).await,
            Fault::Expired { at } => self.plan.certify(*at, LAST_CERTIFIED),
            Fault::QuorumLost { places } => self.lose(places).await,
            _ => self.set_network(),
        }
    }

    /// Repairs a fault.
    ///
    /// # Errors
    /// The fault could not be repaired.
    pub(crate) async fn repair(&mut self, fault: &Fault) -> Result<()> {
        self.reap();
        self.faults.retain(|it| it != fault);
        match fault {
            Fault::Kill { at } | Fault::Restart { at } => {
                self.gone(*at).await?;
                self.spawn(*at)
            }
            Fault::Freeze { places } => places.iter().try_for_each(|place| self.signal(*place, Signal::CONT)),
            Fault::FullDisk { at } => {
                disk::relieve(&self.plan.disk(*at))?;
                self.spawn_if_gone(*at)
            }
            Fault::DiskErrors { at } => {
                self.errors.remove(at);
                self.spawn_if_gone(*at)?;
                self.seen.disk_errors += self.counted(*at, DISK_ERRORS).await?;
                Ok(())
            }
            Fault::BitRot { at } => {
                self.seen.rotten_blocks += self.counted(*at, ROTTEN_BLOCKS).await?;
                Ok(())
            }
            Fault::ClockJump { at, .. } => self.set_clock(*at, 0).await,
            Fault::Expired { at } => self.plan.certify(*at, CERTIFIED),
            Fault::QuorumLost { places } => self.recover_from_all_but(places).await,
            _ => self.set_network(),
        }
    }

    /// Starts a process again if it has ended, as a member does that cannot write its log.
    fn spawn_if_gone(&mut self, place: Place) -> Result<()> {
        if self.child(place).is_none() { self.spawn(place) } else { Ok(()) }
    }

    /// Sets the clock of a process, and waits until the process uses it, which the date in its answers shows. Servers
    /// cache that date until a later second, so a clock that is set back, or less far ahead than before, shows there
    /// late or never. In that case, this does not wait.
    async fn set_clock(&mut self, place: Place, ahead_s: i32) -> Result<()> {
        clock::set(&self.plan.clock_file(place), ahead_s)?;
        let furthest = self.ahead.entry(place).or_insert(0);
        if ahead_s <= *furthest {
            return Ok(());
        }
        *furthest = ahead_s;
        let begun = Instant::now();
        let url = self.plan.probe(place);
        while begun.elapsed() < PATIENCE {
            let off = http::clock(&url).await.map_or(f64::NAN, |clock| clock - unix_now() - f64::from(ahead_s));
            if off.abs() < CLOCK_SEEN.as_secs_f64() {
                return Ok(());
            }
            sleep(LOOK).await;
        }
        bail!("the clock of {place} does not go by libfaketime: apt-get install faketime")
    }

    async fn count_from(&mut self, place: Place, series: &str) -> Result<()> {
        if matches!(place, Place::Node(_)) {
            let before = self.metric(place, series).await?;
            self.before.insert(place, before);
        }
        Ok(())
    }

    /// What a node has counted since [`World::count_from`]. Other processes do not have these counters.
    async fn counted(&mut self, place: Place, series: &str) -> Result<u64> {
        let Some(before) = self.before.remove(&place) else { return Ok(0) };
        Ok(self.metric(place, series).await?.saturating_sub(before))
    }

    async fn wrong_blocks(&self, engine: Place) -> Result<u64> {
        self.metric(engine, "weft_engine_mismatched_blocks_total").await
    }

    /// Reads a metric of a running process, which may be slow to answer.
    async fn metric(&self, place: Place, series: &str) -> Result<u64> {
        let begun = Instant::now();
        loop {
            match http::metric(&self.plan.metrics(place), series).await {
                Err(_) if begun.elapsed() < PATIENCE => sleep(LOOK).await,
                answer => return answer,
            }
        }
    }

    /// Returns all effects, including the counters of running processes. Call this once all faults are mended.
    ///
    /// # Errors
    /// A process does not answer.
    pub(crate) async fn all_seen(&self) -> Result<Seen> {
        let mut seen = self.seen.clone();
        for engine in Place::engines() {
            seen.wrong_blocks += self.wrong_blocks(engine).await?;
        }
        for place in Place::fabric() {
            for version in 2..=3 {
                let series = format!("weft_transport_handshakes_total{{version=\"{version}\"}}");
                *seen.handshakes.entry(version).or_default() += self.metric(place, &series).await?;
            }
        }
        Ok(seen)
    }

    /// Starts processes that have ended, and waits until every process serves.
    ///
    /// # Errors
    /// A process does not serve in time.
    pub(crate) async fn wait_until_ready(&mut self) -> Result<()> {
        for place in Place::all() {
            if self.child(place).is_none() {
                self.spawn(place)?;
            }
            self.ready(place).await?;
        }
        Ok(())
    }

    /// Removes processes that have ended from the running ones, and records those that were not told to end.
    pub(crate) fn reap(&mut self) {
        let wrong: Vec<String> = self.faults.iter().map(Fault::to_string).collect();
        let gone = self.running.extract_if(.., |(_, child)| !matches!(child.try_wait(), Ok(None)));
        for (place, mut child) in gone {
            if let Some(asked) = self.leaving.iter().position(|it| *it == place) {
                self.leaving.remove(asked);
                continue;
            }
            // Members that cannot write their log are supposed to end.
            let disk_fails = [Fault::FullDisk { at: place }, Fault::DiskErrors { at: place }];
            if matches!(place, Place::Member(_)) && disk_fails.iter().any(|fault| self.faults.contains(fault)) {
                continue;
            }
            let status = child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
            self.ended.push(format!("{place}: {status}, with this wrong: [{}]", wrong.join("; ")));
        }
    }

    fn set_network(&mut self) -> Result<()> {
        let faults: Vec<&Fault> = self.faults.iter().collect();
        self.network.apply(&faults)
    }

    fn spawn(&mut self, place: Place) -> Result<()> {
        let log = OpenOptions::new().create(true).append(true).open(self.plan.log_file(place))?;
        let mut command = self.network.command(place, &self.weft);
        if !matches!(place, Place::Engine(_)) {
            clock::give(&mut command, &self.plan.clock_file(place))?;
        }
        if rustix::thread::transparent_huge_pages_are_disabled()? {
            // mimalloc 3.7 reads only the system's setting, and would return memory to it only in whole huge pages.
            command.env("MIMALLOC_ALLOW_THP", "0");
        }
        if self.upgraded.contains(&place) {
            command.env(NEXT_RELEASE.0, NEXT_RELEASE.1);
        }
        let child = command
            .arg(place.role())
            .arg("--config")
            .arg(self.plan.config_file(place))
            .args(["--parent", &std::process::id().to_string()])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {place}"))?;
        self.running.push((place, child));
        Ok(())
    }

    async fn ready(&mut self, place: Place) -> Result<()> {
        let begun = Instant::now();
        let url = self.plan.probe(place);
        while begun.elapsed() < PATIENCE {
            if matches!(http::get(&url).await, Ok((200, _))) {
                return Ok(());
            }
            if self.child(place).is_none_or(|child| !matches!(child.try_wait(), Ok(None))) {
                break;
            }
            sleep(LOOK).await;
        }
        let log = fs::read_to_string(self.plan.log_file(place)).unwrap_or_default();
        let tail: Vec<&str> = log.lines().rev().take(15).collect();
        bail!("{place} does not serve:\n{}", tail.into_iter().rev().collect::<Vec<_>>().join("\n"))
    }

    fn child(&mut self, place: Place) -> Option<&mut Child> {
        self.running.iter_mut().find(|(it, _)| *it == place).map(|(_, child)| child)
    }

    fn signal(&mut self, place: Place, signal: Signal) -> Result<()> {
        // A process that has ended by itself is recorded elsewhere.
        let Some(child) = self.child(place) else { return Ok(()) };
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).context("a child has a process id")?;
        kill_process(pid, signal).with_context(|| format!("cannot signal {place}"))
    }

    fn end(&mut self, place: Place, signal: Signal) -> Result<()> {
        if self.child(place).is_some() {
            self.leaving.push(place);
        }
        self.signal(place, signal)
    }

    /// Waits until a process that was told to end has ended.
    async fn gone(&mut self, place: Place) -> Result<()> {
        let begun = Instant::now();
        while self.child(place).is_some() {
            if begun.elapsed() > PATIENCE {
                bail!("{place} does not end within {PATIENCE:?}");
            }
            self.reap();
            sleep(LOOK).await;
        }
        Ok(())
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for (_, child) in &mut self.running {
            // SIGKILL also ends frozen processes.
            let _ = child.kill();
            let _ = child.wait();
        }
        for place in Place::all().filter(|place| place.has_disk()) {
            disk::unmount(&self.plan.disk(place));
        }
    }
}
