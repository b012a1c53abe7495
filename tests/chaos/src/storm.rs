//! Runs a storm: starts all processes, the load and the operators, injects and mends faults by the schedule, and checks
//! the result.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep_until};
use weft_metadata_client::MetadataClient;

use crate::balancer::Balancer;
use crate::clears::Clears;
use crate::fault::Kind;
use crate::group::Group;
use crate::load::{Load, unix_now};
use crate::operators::Operators;
use crate::place::Place;
use crate::report::{Happened, Report};
use crate::schedule::{self, Event, LAST_ACT};
use crate::verdict::{Evidence, Verdict};
use crate::world::World;

/// Number of operators that change budgets and leases concurrently.
const OPERATORS: usize = 3;

/// Requests per second: what simulated engines of a debug build achieve on two busy cores.
const RATE: f64 = 5.0;

/// In a shorter storm, faults may foil every clear.
const CLEARS_WITHIN: Duration = Duration::from_secs(60);

/// Settings of a storm.
#[derive(Debug)]
pub struct Storm {
    /// Seed for the faults, the load and the operators' calls.
    pub seed: u64,
    /// How long faults are injected. The load continues for another half a minute, for the last act.
    pub span: Duration,
    /// Kinds of faults to draw from. The last act happens in any case.
    pub kinds: Vec<Kind>,
    /// The executable under test.
    pub weft: PathBuf,
    /// Folder with the tokenizer of the simulated engines.
    pub model: PathBuf,
    /// Folder for configuration, logs, data and the report.
    pub state: PathBuf,
}

/// The beginning or the end of a fault.
enum Turn<'a> {
    Begins(usize, &'a Event),
    Ends(usize, &'a Event),
}

impl Storm {
    /// Runs the storm, and reports events to `progress`, one line each.
    ///
    /// # Errors
    /// The storm could not be completed. Checks that failed are in the report instead.
    pub async fn run(&self, progress: impl Fn(&str)) -> Result<Report> {
        let events = schedule::draw(self.seed, self.span, &self.kinds);
        let faults = events.len();
        let processes = Place::all().count();
        progress(&format!("seed {}: {faults} faults in {:?}; starting {processes} processes", self.seed, self.span));
        let mut world = World::start(&self.weft, &self.model, &self.state, self.seed).await?;
        let group = Group::of(world.plan())?;
        let balancer = Balancer::start(world.plan().routers()).await?;
        let span = self.span + LAST_ACT;
        let mut load = Load::start(&self.weft, &balancer.url(), (span, RATE), self.seed, &self.state)?;
        let begun = load.begun().await?;
        let start = Instant::now() - Duration::from_secs_f64((unix_now() - begun).max(0.0));
        let clients: Vec<MetadataClient> =
            (1..=OPERATORS).map(|number| group.client(&format!("operator-{number}"))).collect::<Result<_>>()?;
        let operators = Operators::start(clients, self.seed);
        let clears = Clears::start(self.weft.clone(), world.plan())?;

        let mut happened = run_schedule(&mut world, &load, &events, start, &progress).await?;
        progress("all is mended: reading back what operators were told");
        world.wait_until_ready().await?;
        let mut finished = operators.finish().await?;
        group.read_back(&mut finished).await?;
        let last_act = schedule::last_act(self.seed, start.elapsed().max(self.span));
        happened.extend(run_schedule(&mut world, &load, &[last_act], start, &progress).await?);
        // Every member had the whole state before, so the loss of any two must lose nothing.
        group.read_back(&mut finished).await?;
        progress("all is mended: waiting for the last answers");
        let wanted = load.requests;
        let requests = load.finish().await?;
        let (cleared, returned) = clears.finish().await?;
        progress(&format!("clears have dropped {cleared} blocks"));
        ensure!(cleared > 0 || self.span < CLEARS_WITHIN, "no clear has dropped a block");
        world.reap();
        let evidence = Evidence {
            wanted,
            seen: world.all_seen().await?,
            histories: Some(finished.histories),
            lacking: group.lacking().await?,
            returned,
            ended: std::mem::take(&mut world.ended),
            requests,
        };
        let verdict = Verdict::of(&evidence);
        Ok(Report::of((self.seed, span), happened, (begun, &evidence.requests), verdict))
    }
}

/// Injects and mends faults at their scheduled times. Returns them with their actual times.
pub(crate) async fn run_schedule(
    world: &mut World,
    load: &Load,
    events: &[Event],
    start: Instant,
    progress: &impl Fn(&str),
) -> Result<Vec<Happened>> {
    let mut happened: Vec<Happened> = events.iter().map(Happened::as_drawn).collect();
    for (at, turn) in turns(events) {
        sleep_until(start + at).await;
        let (number, event) = match turn {
            Turn::Begins(number, event) => {
                world.begin(&event.fault).await.with_context(|| event.fault.to_string())?;
                (number, event)
            }
            Turn::Ends(number, event) => {
                world.repair(&event.fault).await.with_context(|| format!("repairing: {}", event.fault))?;
                (number, event)
            }
        };
        let now = start.elapsed().as_secs_f64();
        let requests = load.requests()?;
        let failed = requests.iter().filter(|request| request.failure.is_some()).count();
        let what = match turn {
            Turn::Begins(..) => {
                happened[number].begins_s = now;
                event.fault.to_string()
            }
            Turn::Ends(..) => {
                happened[number].ends_s = now;
                format!("mended: {}", event.fault)
            }
        };
        progress(&format!("{now:6.1} s  {:4} requests, {failed} failed  {what}", requests.len()));
    }
    Ok(happened)
}

/// All beginnings and ends in chronological order.
fn turns(events: &[Event]) -> Vec<(Duration, Turn<'_>)> {
    let each = events.iter().enumerate();
    let mut turns: Vec<(Duration, Turn<'_>)> = each
        .flat_map(|(number, event)| {
            [(event.begins, Turn::Begins(number, event)), (event.ends, Turn::Ends(number, event))]
        })
        .collect();
    turns.sort_by_key(|(at, _)| *at);
    turns
}
