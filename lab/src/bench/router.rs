//! What the router costs: chats through it beside the same chats through haproxy, which reads no body, and through
//! other routers.
//!
//! One process is measured at a time, alone on a core; clients and engines are ours, on another. CPU time is what the
//! scheduler counted of the process, so that neither is in it. Our router and others run side by side and take turns of
//! a second, so that a noisy machine slows both down, and the median of their ratios counts.

mod chats;
mod client;
mod cores;
mod dynamo;
mod engines;
mod http1;
mod load;
mod proxies;
mod streams;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;

use self::chats::{Chats, Shape};
use self::cores::Cores;
use self::engines::Engines;
use self::load::{Load, Seen};
use self::proxies::{Kind, Others, Proxy, Rival, has_haproxy, policy};
use super::measure::Effort;
use super::outcome::Bar;
use super::peers::ensure_installed;
use super::{CommonArgs, Measured, params};
use crate::median::median;
use crate::up::write_model;

/// Arguments of `weft bench router`.
#[derive(Debug, clap::Args)]
pub(crate) struct RouterArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Folder with virtual environments `vllm-router`, `sglang-router` and `dynamo`, to measure them too
    /// (`make peers`).
    #[arg(long, value_name = "FOLDER")]
    peers: Option<PathBuf>,
    /// Another build of the program `weft`, such as that of the last release, to measure its router too.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Folder of a chat model, to tokenise prompts as it does; default: as the simulated model does.
    #[arg(long)]
    model_folder: Option<PathBuf>,
}

const ENGINES: usize = 4;
/// Engines of larger fleets: what a request costs there is compared with what it costs in front of [`ENGINES`].
const FLEETS: [usize; 3] = [64, 1024, 4096];
/// Requests a second at which latency is measured: no queue anywhere.
const CALM_RATE: f64 = 200.0;
/// Events of a stream: more than come until a measured window ends, so that no request is in it.
const EVENTS: usize = 1024;
/// Milliseconds between the events of a paced stream, as in a fast engine. Each of them wakes an idle proxy, and a slow
/// one does not save work by receiving two at once.
const PAUSE_MS: u64 = 10;
/// What an idle stream may take: 10,000 of them, 640 MB.
const STREAM_KIB: f64 = 64.0;

/// Measures beside peers.
pub(crate) async fn run(args: RouterArgs) -> anyhow::Result<()> {
    let RouterArgs { common, peers, baseline, model_folder } = args;
    let others = Others { peers, baseline };
    let effort = Effort { quick: common.quick };
    super::finish("router", super::on_a_thread(move || measure_with(effort, others, model_folder)).await?, &common)
}

/// Measures beside haproxy, where there is one.
pub(crate) fn measure(effort: Effort) -> anyhow::Result<Measured> {
    measure_with(effort, Others::default(), None)
}

fn measure_with(effort: Effort, others: Others, model: Option<PathBuf>) -> anyhow::Result<Measured> {
    let groups = groups(&others)?;
    let kinds = groups.concat();
    let bench = Bench::new(effort, others, model)?;
    let mut figures = vec![Figures::default(); kinds.len()];
    for _ in 0..if effort.quick { 1 } else { 3 } {
        let mut rest = &mut figures[..];
        for group in &groups {
            let (measured, others) = rest.split_at_mut(group.len());
            bench.round(group, measured)?;
            rest = others;
        }
    }
    let said = json!({
        "policy": policy(Kind::Approximate), "exact_policy": policy(Kind::Exact), "haproxy": kinds.contains(&Kind::Haproxy),
        "engines": ENGINES, "events": EVENTS, "idle_streams": bench.streams,
        "body_bytes": bench.busy.chats.mean_bytes(), "line_bytes": bench.paced.chats.mean_bytes(),
        "long_body_bytes": bench.long.chats.mean_bytes(),
    });
    let mut bars = bars(&kinds, &figures);
    bars.extend(client::bars(bench.engines.addrs[0], effort)?);
    Ok(Measured { params: params(said), bars })
}

/// What is measured: our router, haproxy if it is installed, and the others that were given. Those of a group
/// run at the same time and take turns.
fn groups(others: &Others) -> anyhow::Result<Vec<Vec<Kind>>> {
    let mut groups = vec![vec![Kind::Approximate], vec![Kind::Exact]];
    groups[0].extend(has_haproxy().then_some(Kind::Haproxy));
    groups.extend(FLEETS.map(|count| vec![Kind::Fleet(count)]));
    if let Some(program) = &others.baseline {
        ensure!(program.is_file(), "there is no file {}: expected a build of the program weft", program.display());
        groups[0].push(Kind::Baseline { is_exact: false });
        groups[1].push(Kind::Baseline { is_exact: true });
    }
    if let Some(folder) = &others.peers {
        ensure_installed(
            Rival::ALL.map(|rival| rival.peer.program(folder)).into_iter().chain([dynamo::program(folder)]),
        )?;
        groups[0].extend(Rival::ALL.map(Kind::Rival));
        groups.push(vec![Kind::Dynamo]);
    }
    Ok(groups)
}

/// What is sent to each, and by what.
struct Bench {
    cores: Cores,
    engines: Engines,
    folder: tempfile::TempDir,
    model: PathBuf,
    others: Others,
    busy: Load,
    calm: Load,
    /// Streams with pauses between their events.
    paced: Load,
    /// Streams without.
    unpaced: Load,
    long: Load,
    cold: Load,
    /// Idle streams.
    streams: usize,
    /// Turns of each load that count.
    turns: usize,
}

impl Bench {
    fn new(effort: Effort, others: Others, model: Option<PathBuf>) -> anyhow::Result<Self> {
        let cores = Cores::new();
        let warm = Duration::from_millis(200);
        let window = Duration::from_millis(if effort.quick { 500 } else { 1000 });
        let load =
            |shape, connections| Load { chats: Arc::new(Chats::new(shape)), connections, rate: None, warm, window };
        let streaming =
            |pause_ms, connections| load(Shape { events: Some(EVENTS), pause_ms, ..Shape::LINE }, connections);
        let busy = load(Shape::CHAT, 32);
        let folder = tempfile::tempdir().context("cannot make a folder for configurations")?;
        Ok(Self {
            cores,
            engines: Engines::start(cores, ENGINES)?,
            model: model.map_or_else(|| shipped_model(folder.path()), Ok)?,
            folder,
            others,
            calm: Load { rate: Some(CALM_RATE), ..busy.clone() },
            paced: streaming(PAUSE_MS, 64),
            unpaced: streaming(0, 256),
            long: Load { warm: Duration::from_secs(2), ..load(Shape::LONG, 1) },
            cold: load(Shape::COLD, 1),
            busy,
            streams: streams::count(effort.quick),
            turns: if effort.quick { 4 } else { 5 },
        })
    }

    /// Starts a group and puts each load on its members in turns.
    fn round(&self, group: &[Kind], figures: &mut [Figures]) -> anyhow::Result<()> {
        let start = |kind: &Kind| {
            Proxy::start(*kind, &self.engines.addrs, self.folder.path(), &self.model, &self.others, self.cores)
        };
        let proxies = group.iter().map(start).collect::<anyhow::Result<Vec<_>>>()?;
        let mut members: Vec<_> = group.iter().zip(proxies).zip(figures).collect();
        for turn in 0..=self.turns {
            for ((kind, proxy), figures) in &mut members {
                let a_request = self.cpu_per_request(**kind, proxy, &self.busy)?;
                // In the first turn tables fill and memory is touched for the first time, which no request has to pay.
                if turn > 0 {
                    figures.requests.push(a_request);
                }
            }
        }
        for ((kind, proxy), figures) in &mut members {
            if **kind == Kind::Exact {
                figures.long.push(self.cpu_per_request(**kind, proxy, &self.long)? / 1e3);
                figures.cold.push(self.cpu_per_request(**kind, proxy, &self.cold)? / 1e3);
            }
        }
        if !group.contains(&Kind::Approximate) {
            return Ok(());
        }
        // The others end here: even without requests, they would slow down what shares their core.
        members.retain(|((kind, _), _)| matches!(kind, Kind::Approximate | Kind::Haproxy | Kind::Baseline { .. }));
        for _ in 0..self.turns {
            let direct = self.calm.run(self.cores, self.engines.addrs[0], || Ok(Duration::ZERO))?;
            for ((kind, proxy), figures) in &mut members {
                figures.paced.push(self.cpu_per_event(**kind, proxy, &self.paced)?);
                figures.unpaced.push(self.cpu_per_event(**kind, proxy, &self.unpaced)?);
                let calm = self.run(**kind, proxy, &self.calm)?;
                figures.added.push((calm.latencies.quantile(0.5) - direct.latencies.quantile(0.5)) * 1e6);
            }
        }
        let ((_, ours), figures) = &mut members[0];
        let bytes = streams::bytes_each(self.cores, ours.addr, self.streams, || ours.resident());
        figures.stream.push(bytes.context("idle streams failed")? / 1024.0);
        Ok(())
    }

    fn run(&self, kind: Kind, proxy: &Proxy, load: &Load) -> anyhow::Result<Seen> {
        load.run(self.cores, proxy.addr, || proxy.cpu()).with_context(|| format!("{kind:?} failed under load"))
    }

    /// Microseconds.
    fn cpu_per_request(&self, kind: Kind, proxy: &Proxy, load: &Load) -> anyhow::Result<f64> {
        let seen = self.run(kind, proxy, load)?;
        Ok(micros(seen.cpu) / seen.requests.max(1) as f64)
    }

    /// Microseconds.
    fn cpu_per_event(&self, kind: Kind, proxy: &Proxy, load: &Load) -> anyhow::Result<f64> {
        let seen = self.run(kind, proxy, load)?;
        Ok(micros(seen.cpu) / seen.events.max(1) as f64)
    }
}

/// Writes the simulated model's files into `folder`, and returns where.
fn shipped_model(folder: &Path) -> anyhow::Result<PathBuf> {
    let model = folder.join("model");
    write_model(&model)?;
    // Only Dynamo needs this file.
    let config = r#"{"architectures": ["LlamaForCausalLM"], "model_type": "llama", "eos_token_id": 2}"#;
    fs::write(model.join("config.json"), config)?;
    Ok(model)
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

/// What was measured of one kind, turn by turn.
#[derive(Clone, Default)]
struct Figures {
    /// Microseconds of CPU a request.
    requests: Vec<f64>,
    /// Microseconds of CPU an event of the paced streams.
    paced: Vec<f64>,
    /// The same of the unpaced ones.
    unpaced: Vec<f64>,
    /// Microseconds that it adds to the median latency of a request.
    added: Vec<f64>,
    /// Milliseconds of CPU a long request.
    long: Vec<f64>,
    /// The same where its prompt was never read before.
    cold: Vec<f64>,
    /// KiB of memory an idle stream.
    stream: Vec<f64>,
}

fn bars(kinds: &[Kind], figures: &[Figures]) -> Vec<Bar> {
    let of = |kind: Kind| kinds.iter().position(|other| *other == kind).map(|at| &figures[at]);
    let (Some(ours), Some(exact)) = (of(Kind::Approximate), of(Kind::Exact)) else { return Vec::new() };
    let haproxy = of(Kind::Haproxy);
    let beside_haproxy = |id, figure: fn(&Figures) -> &Vec<f64>, goal| match haproxy {
        Some(haproxy) => Bar::paired(id, figure(ours), figure(haproxy), "us").at_most(goal),
        None => Bar::value(id, median(figure(ours)), "us"),
    };
    let request = beside_haproxy("request_cpu", |figures| &figures.requests, 1.6);
    let paced = beside_haproxy("event_cpu", |figures| &figures.paced, 2.0);
    let unpaced = beside_haproxy("event_cpu_unpaced", |figures| &figures.unpaced, 2.0);
    let latency = beside_haproxy("added_p50", |figures| &figures.added, 1.3);
    let mut tokens = Bar::value("exact_request_cpu", median(&exact.requests), "us");
    if let Some(haproxy) = haproxy {
        tokens = tokens.against(median(&haproxy.requests));
    }
    let long = Bar::value("exact_long_prompt_cpu", median(&exact.long), "ms").at_most(20.0);
    let cold = Bar::value("exact_cold_prompt_cpu", median(&exact.cold), "ms").at_most(20.0);
    let stream = Bar::value("idle_stream_memory", median(&ours.stream), "KiB").at_most(STREAM_KIB);
    let mut bars = vec![request, paced, unpaced, latency, tokens, long, cold, stream];
    for count in FLEETS {
        let Some(fleet) = of(Kind::Fleet(count)) else { continue };
        let bar = Bar::value(format!("request_cpu_{count}_engines"), median(&fleet.requests), "us");
        bars.push(bar.against(median(&ours.requests)));
    }
    for (id, ours, is_exact) in [("request_cpu_baseline", ours, false), ("exact_request_cpu_baseline", exact, true)] {
        let Some(baseline) = of(Kind::Baseline { is_exact }) else { continue };
        bars.push(Bar::paired(id, &ours.requests, &baseline.requests, "us"));
    }
    // Ratios to haproxy differ between machines, so only these show whether a change has cost time.
    if let Some(baseline) = of(Kind::Baseline { is_exact: false }) {
        bars.push(Bar::paired("event_cpu_baseline", &ours.paced, &baseline.paced, "us"));
        bars.push(Bar::paired("added_p50_baseline", &ours.added, &baseline.added, "us"));
    }
    for rival in Rival::ALL {
        let Some(theirs) = of(Kind::Rival(rival)) else { continue };
        let name = rival.peer.name.replace('-', "_");
        let bar = Bar::paired(format!("request_cpu_{name}"), &ours.requests, &theirs.requests, "us");
        bars.push(bar.at_most(rival.goal));
        let bar = Bar::value(format!("exact_request_cpu_{name}"), median(&exact.requests), "us");
        bars.push(bar.against(median(&theirs.requests)));
    }
    if let Some(dynamo) = of(Kind::Dynamo) {
        let bar = Bar::value("exact_request_cpu_dynamo", median(&exact.requests), "us");
        bars.push(bar.against(median(&dynamo.requests)).at_most(0.35));
    }
    bars
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_without_the_other_routers_is_not_taken_for_none() {
        let folder = tempfile::tempdir().unwrap();
        let error = groups(&Others { peers: Some(folder.path().to_owned()), baseline: None }).unwrap_err().to_string();
        for program in ["vllm-router/bin/vllm-router", "sglang-router/bin/python", "dynamo/bin/python"] {
            assert!(error.contains(program), "{error}");
        }
        assert!(
            !groups(&Others::default())
                .unwrap()
                .concat()
                .iter()
                .any(|kind| matches!(kind, Kind::Rival(_) | Kind::Dynamo))
        );
    }
}
