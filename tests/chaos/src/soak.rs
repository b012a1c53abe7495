//! A long run with few faults, which checks that no resource use grows.
//!
//! ```text
//!   Load ─► routers ─► engines ◄─► nodes ◄─► members        the last process of each kind is a witness, which always runs
//!                                                           and is measured; the others restart (schedule::churn)
//! ```

pub mod flat;
pub mod picture;
mod warm_up;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rustix::thread::disable_transparent_huge_pages;
use serde::Serialize;
use tokio::time::{Instant, interval};

use self::flat::{Growth, Sample};
use self::warm_up::warm_up;
use crate::balancer::Balancer;
use crate::group::Group;
use crate::http;
use crate::load::{Load, unix_now};
use crate::place::Place;
use crate::report::{Happened, Report};
use crate::schedule;
use crate::storm::run_schedule;
use crate::verdict::{Evidence, Verdict};
use crate::world::World;

/// Requests per second. The machine stays usable for other work.
const RATE: f64 = 1.0;
/// Interval between measurements of every witness.
const LOOK: Duration = Duration::from_secs(10);

/// Settings of a soak.
#[derive(Debug)]
pub struct Soak {
    /// Seed for the restarts and the load.
    pub seed: u64,
    /// Duration of the load.
    pub span: Duration,
    /// The executable under test.
    pub weft: PathBuf,
    /// Folder with the tokenizer of the simulated engines.
    pub model: PathBuf,
    /// Folder for configuration, logs, data and the report.
    pub state: PathBuf,
}

/// A process that runs all the time, and is measured.
#[derive(Clone, Debug)]
pub(crate) struct Witness {
    pub(crate) name: String,
    pub(crate) pid: u32,
    pub(crate) metrics: String,
}

/// The result that is written to `soak.json`.
#[derive(Debug, Serialize)]
pub struct Soaked {
    /// Report of the load and the restarts.
    pub report: Report,
    /// Measurements of each witness.
    pub witnesses: BTreeMap<String, Witnessed>,
}

/// Measurements of one witness.
#[derive(Debug, Serialize)]
pub struct Witnessed {
    /// Comparison of the last two thirds of the run.
    pub growth: Growth,
    /// All samples.
    pub samples: Vec<Sample>,
}

impl Soak {
    /// Runs the soak, and reports events to `progress`, one line each.
    ///
    /// # Errors
    /// The soak could not be completed. Checks that failed are in the report instead.
    pub async fn run(&self, progress: impl Fn(&str)) -> Result<Soaked> {
        // Huge pages may double a heap's resident memory, which would hide a slow growth. Children inherit this.
        disable_transparent_huge_pages(true).context("could not turn off transparent huge pages")?;
        let mut world = World::start(&self.weft, &self.model, &self.state, self.seed).await?;
        let group = Group::of(world.plan())?;
        let routers = world.plan().routers();
        progress("filling the records of the router that is measured, for five minutes");
        warm_up(&self.weft, *routers.last().context("there is no router")?).await?;
        let balancer = Balancer::start(routers).await?;
        let mut load = Load::start(&self.weft, &balancer.url(), (self.span, RATE), self.seed, &self.state)?;
        let begun = load.begun().await?;
        let start = Instant::now() - Duration::from_secs_f64((unix_now() - begun).max(0.0));
        let witnesses: Vec<Witness> = Place::witnesses().map(|place| world.witness(place)).collect::<Result<_>>()?;
        let samples: Arc<Mutex<BTreeMap<String, Vec<Sample>>>> = Arc::default();
        let looking = tokio::spawn(look(witnesses.clone(), start, Arc::clone(&samples)));

        let events = schedule::churn(self.seed, self.span);
        let happened: Vec<Happened> = run_schedule(&mut world, &load, &events, start, &progress).await?;
        world.wait_until_ready().await?;
        let wanted = load.requests;
        let requests = load.finish().await?;
        looking.abort();
        // There are no loads or stores any more, so slots that are still held have leaked.
        let lacking = group.lacking().await?;
        for witness in &witnesses {
            let last = sample(witness, start).await?;
            samples.lock().entry(witness.name.clone()).or_default().push(last);
        }
        world.reap();
        let evidence = Evidence {
            wanted,
            seen: world.all_seen().await?,
            histories: None,
            lacking,
            returned: Vec::new(),
            ended: std::mem::take(&mut world.ended),
            requests,
        };
        let mut verdict = Verdict::of(&evidence);
        let mut witnessed = BTreeMap::new();
        for (name, samples) in std::mem::take(&mut *samples.lock()) {
            let growth = Growth::of(&samples);
            verdict.failures.extend(growth.faults().into_iter().map(|fault| format!("{name}: {fault}")));
            witnessed.insert(name, Witnessed { growth, samples });
        }
        let report = Report::of((self.seed, self.span), happened, (begun, &evidence.requests), verdict);
        Ok(Soaked { report, witnesses: witnessed })
    }
}

async fn look(witnesses: Vec<Witness>, start: Instant, samples: Arc<Mutex<BTreeMap<String, Vec<Sample>>>>) {
    let mut ticks = interval(LOOK);
    loop {
        ticks.tick().await;
        for witness in &witnesses {
            // If a witness does not answer, try again next time. Other checks judge whether it serves.
            if let Ok(sample) = sample(witness, start).await {
                samples.lock().entry(witness.name.clone()).or_default().push(sample);
            }
        }
    }
}

async fn sample(witness: &Witness, start: Instant) -> Result<Sample> {
    let process = PathBuf::from(format!("/proc/{}", witness.pid));
    let status = fs::read_to_string(process.join("status")).with_context(|| format!("{} is gone", witness.name))?;
    let field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or_default()
    };
    let count = |series: &'static str| http::metric(&witness.metrics, series);
    Ok(Sample {
        at_s: start.elapsed().as_secs_f64(),
        memory_mib: (field("RssAnon:") + field("RssShmem:")) as f64 / 1024.0,
        descriptors: fs::read_dir(process.join("fd"))?.count() as u64,
        threads: field("Threads:"),
        connections: count("weft_transport_connections{").await?,
        in_flight: count("weft_router_in_flight_requests").await?,
        held_slots: count("weft_node_host_slots{state=\"reserved\"}").await?
            + count("weft_node_host_slots{state=\"pinned\"}").await?,
        diverged_blocks: count("weft_node_divergence_blocks{").await?,
    })
}
