//! The engines of a plan: how they do with and without weft, and how many are needed.

use std::borrow::Cow;
use std::thread;

use serde::{Serialize, Serializer};
use weft_command::fault::Fault;
use weft_engine_model::KvSize;
use weft_route_sim::{Disk, Host, Run, Setup, Workload, rule, simulate};
use weft_types::ByteSize;

use super::source::Load;
use crate::replay::progress_bar;

/// Time until routers know of a stored block: nodes report changes every 5 ms, and the metadata members agree on them.
pub(super) const INDEX_LAG_S: f64 = 0.02;
/// Speed of loads from host memory to a GPU, in bytes per second: PCIe 4.0 x16 reaches some 25 GB/s, with large copies.
const HOST_BYTES_PER_S: f64 = 20e9;
/// Longest waits that still count as equal, as a factor: runs differ by chance.
const EQUAL: f64 = 1.02;
/// Mean time to first token that people put up with, as a multiple of what an idle engine takes to compute a prompt. With
/// half of it spent in queues, engines are well used, and a peak does not stop them.
const QUEUE: f64 = 2.0;
/// Most engines of a plan, as of a cluster.
pub(super) const ENGINES_MAX: usize = 4096;
/// Engines that are simulated for a larger fleet, rounded up to two or more whole hosts. With more, a sample would last
/// too short a time to fill their caches.
const SIMULATED: usize = 16;
/// Precision of the search for the fewest engines, as a share of them.
const PRECISION: f64 = 0.04;
/// Most simulations at a time: each takes some hundred MB.
const THREADS_MAX: usize = 4;
/// Routing rules that do not look at prompts.
const BLIND: [&str; 3] = ["round-robin", "least-requests", "least-tokens"];
/// Seed of all runs, so that the same plan has the same result.
const SEED: u64 = 1;

/// Engines with their hosts.
#[derive(Clone, Debug)]
pub(super) struct Fleet {
    /// It may have more replicas than can be simulated.
    pub(super) setup: Setup,
    /// Routing rule without weft.
    pub(super) routing: String,
    pub(super) disk_bytes_per_s: f64,
    pub(super) disk_writes_per_day: f64,
    /// The KV cache according to the model's configuration, if there is one.
    pub(super) kv_size: Option<KvSize>,
    /// Room that windows and recurrent states take, in bytes for each stored token.
    pub(super) tail_bytes: f64,
}

/// A size as people write it: disks are sold in decimal units.
pub(super) fn size(size: ByteSize) -> String {
    const DECIMAL: [(&str, u64); 3] = [("TB", 1_000_000_000_000), ("GB", 1_000_000_000), ("MB", 1_000_000)];
    let binary = size.to_string();
    let is_long = binary.len() > "1023GiB".len();
    let decimal = DECIMAL.iter().find(|(_, scale)| size.bytes() > 0 && size.bytes().is_multiple_of(*scale));
    match decimal.filter(|_| is_long) {
        Some((unit, scale)) => format!("{}{unit}", size.bytes() / scale),
        None => binary,
    }
}

/// What a host has for KV caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Size {
    #[serde(serialize_with = "bytes")]
    pub(super) host_memory: ByteSize,
    #[serde(serialize_with = "bytes")]
    pub(super) disk: ByteSize,
}

/// Sizes in JSON are numbers.
fn bytes<S: Serializer>(size: &ByteSize, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(size.bytes())
}

/// A change that is compared with the engines as they are.
#[derive(Clone, Copy, Debug)]
pub(super) enum Case {
    /// weft, with nodes of this size.
    Size(Size),
    /// Requests of which this share of each prompt is the same.
    Common(f64),
}

/// What a run showed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Figures {
    /// Share of prompt tokens that were not computed.
    pub(super) hit_rate: f64,
    /// Time to first token, in seconds.
    pub(super) ttft_mean_s: f64,
    pub(super) ttft_p50_s: f64,
    pub(super) ttft_p90_s: f64,
    pub(super) ttft_p99_s: f64,
}

impl Figures {
    fn of(run: &Run) -> Self {
        Self {
            hit_rate: run.hit_rate(),
            ttft_mean_s: run.mean_s(),
            ttft_p50_s: run.quantile_s(0.5),
            ttft_p90_s: run.quantile_s(0.9),
            ttft_p99_s: run.quantile_s(0.99),
        }
    }

    /// Whether people wait no longer than in another run, on average and where one in ten waits longer.
    fn is_as_fast_as(&self, other: &Self) -> bool {
        self.ttft_mean_s <= EQUAL * other.ttft_mean_s && self.ttft_p90_s <= EQUAL * other.ttft_p90_s
    }
}

impl Fleet {
    /// The same with so many engines.
    pub(super) fn of(&self, engines: usize) -> Self {
        Self { setup: Setup { replicas: engines, ..self.setup }, ..self.clone() }
    }

    /// Has one checkpoint for each request take room in all caches, spread over the tokens that the request adds.
    pub(super) fn add_tails(&mut self, workload: &Workload, gpus: u32) {
        let Some(size) = &self.kv_size else { return };
        let requests = &workload.requests;
        let prompts: f64 = requests.iter().map(|request| f64::from(request.input_tokens)).sum();
        let added = (prompts * (1.0 - workload.bound()) / requests.len() as f64).max(1.0);
        self.tail_bytes = size.tail_bytes(added) / added;
        let tokens = &mut self.setup.engine.device_tokens;
        let beside_tails = *tokens as f64 / (1.0 + self.tail_bytes / size.token_bytes(gpus));
        // A running request has one tail, however long it is.
        let lengths = requests.iter().map(|request| u64::from(request.input_tokens) + u64::from(request.output_tokens));
        let longest = lengths.max().unwrap_or(0) + 2 * u64::from(workload.block_tokens);
        *tokens = longest.max(beside_tails as u64).min(*tokens);
    }

    /// Engines that are simulated for all of them.
    pub(super) fn simulated(&self, load: &Load) -> usize {
        let Setup { replicas, node_replicas, .. } = self.setup;
        if load.share == 1.0 && replicas <= Setup::REPLICAS_MAX {
            return replicas;
        }
        let hosts = SIMULATED.div_ceil(node_replicas).max(2);
        hosts.saturating_mul(node_replicas).min(Setup::REPLICAS_MAX).min(replicas)
    }

    /// Length of the simulation, as a multiple of the log's: so that each engine has the load that it has in the fleet.
    pub(super) fn times(&self, load: &Load) -> f64 {
        load.share * self.setup.replicas as f64 / self.simulated(load) as f64
    }

    /// Runs the engines with a change, or as they are.
    fn run(&self, case: Option<Case>, load: &Load) -> anyhow::Result<Run> {
        let mut setup = Setup { replicas: self.simulated(load), ..self.setup };
        let parts = self.setup.replicas as f64 / setup.replicas as f64;
        let mut name = self.routing.as_str();
        if let Some(Case::Size(size)) = case {
            // Each engine has as much as in the fleet, whose last host may have fewer engines.
            let hosts = self.setup.nodes() as f64 / (parts * setup.nodes() as f64);
            let tokens =
                |size: ByteSize| (hosts * size.bytes() as f64 / (setup.engine.kv_bytes + self.tail_bytes)) as u64;
            let disk = Disk {
                tokens: tokens(size.disk),
                writes_per_day: self.disk_writes_per_day,
                bytes_per_s: self.disk_bytes_per_s,
            };
            let host = Host { tokens: tokens(size.host_memory), bytes_per_s: HOST_BYTES_PER_S };
            setup = Setup { host: Some(host), disk: (size.disk.bytes() > 0).then_some(disk), ..setup };
            name = "weft";
        } else {
            setup.peer_bytes_per_s = 0.0;
        }
        let mut workload = Cow::Borrowed(&load.sample.workload);
        if load.share < 1.0 || parts > 1.0 {
            workload = Cow::Owned(load.sample.over(self.times(load), if BLIND.contains(&name) { parts } else { 1.0 }));
        }
        if let Some(Case::Common(share)) = case {
            workload = Cow::Owned(workload.with_common(share));
        }
        let mut rule = rule(name, &setup, &workload).expect("the parser knows all rules");
        Ok(simulate(&setup, &workload, &mut *rule, SEED)?)
    }

    /// Runs the engines on their own.
    pub(super) fn alone(&self, load: &Load) -> anyhow::Result<Figures> {
        Ok(Figures::of(&self.run(None, load)?))
    }

    /// The fewest engines without long queues: on average, people wait no longer than [`QUEUE`] says.
    pub(super) fn fewest_alone(&self, load: &Load) -> anyhow::Result<usize> {
        let engine = &self.setup.engine;
        let requests = &load.sample.workload.requests;
        let idle_s = |tokens: u32| engine.speeds.step_s + engine.compute_s(0, u64::from(tokens));
        let all_s: f64 = requests.iter().map(|request| idle_s(request.input_tokens)).sum();
        let goal_s = QUEUE * all_s / requests.len() as f64;
        let is_enough = |engines: usize| Ok(self.of(engines).alone(load)?.ttft_mean_s <= goal_s);
        // Fewer have no time for what even an infinite cache leaves to compute.
        let work_s = all_s / load.share * (1.0 - load.bound);
        let least = (work_s / load.sample.span_s()).min(ENGINES_MAX as f64 - 1.0) as usize;
        let mut few = least;
        let mut enough = least + 1;
        while !is_enough(enough)? {
            if enough == ENGINES_MAX {
                let wrong = format!(
                    "more than {enough} engines are needed for these requests: check --time-unit, plan for half the load \
                     with --speed 0.5, or set --engines"
                );
                return Err(Fault::Usage(wrong).into());
            }
            few = enough;
            enough = (2 * enough).min(ENGINES_MAX);
        }
        fewest(few + 1, enough, is_enough)
    }

    /// For each case: what these engines reach, and how many would be enough to be as fast as `alone`. In each series,
    /// which has a thread, a case has more cached than the one before it.
    pub(super) fn compare(
        &self,
        load: &Load,
        alone: &Figures,
        series: &[Vec<Case>],
    ) -> anyhow::Result<Vec<(Figures, usize)>> {
        let bar = progress_bar(series.iter().map(Vec::len).sum::<usize>() as u64, "simulating");
        bar.tick();
        let work = |cases: &Vec<Case>| {
            let mut results: Vec<(Figures, usize)> = Vec::new();
            for case in cases {
                results.push(self.judge(load, alone, *case, results.last().map(|(_, needed)| *needed))?);
                bar.inc(1);
            }
            anyhow::Ok(results)
        };
        let mut results = Vec::new();
        for series in series.chunks(thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX)) {
            let done: anyhow::Result<Vec<_>> = thread::scope(|scope| {
                let threads: Vec<_> = series.iter().map(|cases| scope.spawn(|| work(cases))).collect();
                threads.into_iter().map(|thread| thread.join().expect("a simulation does not panic")).collect()
            });
            results.extend(done?.into_iter().flatten());
        }
        bar.finish_and_clear();
        Ok(results)
    }

    /// `enough`: engines that are enough with less cached.
    fn judge(
        &self,
        load: &Load,
        alone: &Figures,
        case: Case,
        enough: Option<usize>,
    ) -> anyhow::Result<(Figures, usize)> {
        let run = self.run(Some(case), load)?;
        let figures = Figures::of(&run);
        let engines = self.setup.replicas;
        if !figures.is_as_fast_as(alone) {
            return Ok((figures, engines));
        }
        // Fewer cannot have time for the prompts that are left to compute.
        let mut high = enough.unwrap_or(engines);
        let mut low = ((run.load() * engines as f64).ceil() as usize).clamp(1, high);
        let is_enough = |engines: usize| Ok(Figures::of(&self.of(engines).run(Some(case), load)?).is_as_fast_as(alone));
        // The answer is mostly near the last one.
        let mut step = (PRECISION * high as f64).ceil() as usize;
        while enough.is_some() && low + step <= high {
            if is_enough(high - step)? {
                high -= step;
                step *= 3;
            } else {
                low = high - step + 1;
            }
        }
        Ok((figures, fewest(low, high, is_enough)?))
    }
}

/// Time from the first arrival to the last, in seconds. In a closed loop, only the first turns have one.
pub(super) fn span_s(workload: &Workload) -> f64 {
    let firsts = workload.requests.iter().filter(|request| request.first).map(|request| request.after_s);
    let last = firsts.clone().fold(0.0, f64::max);
    last - firsts.fold(last, f64::min)
}

/// The lowest number from `low` on that is enough, to within [`PRECISION`], if more are never worse. `high` is known to be enough.
fn fewest(mut low: usize, mut high: usize, is_enough: impl Fn(usize) -> anyhow::Result<bool>) -> anyhow::Result<usize> {
    while (low as f64) < (1.0 - PRECISION) * high as f64 {
        let middle = (low * high).isqrt();
        if is_enough(middle)? {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Ok(high)
}
