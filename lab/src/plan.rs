//! `weft plan`: what memory and disks for KV caches are worth, before anybody buys them.
//!
//! ```text
//!   trace, log, router,
//!   or engines' metrics ───► requests ──► engines without weft ──► first-token times to be kept
//!                                │                                             │
//!                                └──► with weft, for each size of memory and disk ──► hit rate, first token,
//!                                                                                     fewest GPUs
//! ```
//!
//! All of it is simulated in virtual time, by [`weft_route_sim`]: with the eviction policy and the disk tier of nodes, and
//! the policy of routers.

mod fleet;
mod metrics;
mod model_config;
mod picture;
mod report;
mod sampler;
mod source;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use weft_command::fault::Fault;
use weft_engine_model::{Gpu, KvSize, Model};
use weft_route_sim::{Engine, NAMES, Setup};
use weft_types::ByteSize;

use self::fleet::{ENGINES_MAX, Fleet, Size};
use self::model_config::KvDtype;
use self::report::{Engines, Report};
use self::source::{Load, Source, Taken};
use crate::replay::{Loop, speed};
use crate::up;

/// Memory of a host by default.
const HOST_MEMORY: [&str; 4] = ["128GiB", "256GiB", "512GiB", "1TiB"];
/// Fewest tokens of KV cache that an engine can do anything with: a block of a trace.
const DEVICE_TOKENS_MIN: u64 = 512;
/// GPUs of a host, as in most servers.
const HOST_GPUS: u32 = 8;

/// Arguments of `weft plan`.
#[derive(Debug, clap::Args)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// How long to watch the metrics of engines.
    #[arg(long, default_value = "1m", value_parser = humantime::parse_duration, requires = "engine")]
    watch: Duration,
    /// Share of the conversations to simulate; 1 is all. Default: as many as take a minute or two.
    #[arg(long, value_name = "SHARE", value_parser = share)]
    sample: Option<f64>,
    /// Most requests to take, starting with the earliest.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    requests: Option<u64>,
    /// Divides arrival and think times: at 2, twice as many requests arrive per second.
    #[arg(long, default_value_t = 1.0, value_parser = speed)]
    speed: f64,
    /// When the later turns of a session are sent. Default: after the answer before them, if the trace has think times.
    #[arg(long = "loop", value_enum)]
    arrivals: Option<Loop>,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
    /// Draw the results to this file.
    #[arg(long, value_name = "FILE.svg")]
    plot: Option<PathBuf>,
    #[command(flatten)]
    options: weft_trace::Options,
    #[command(flatten)]
    fleet: FleetArgs,
}

fn share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| *share > 0.0 && *share <= 1.0);
    share.ok_or_else(|| "expected a share over 0 and up to 1, such as 0.1".to_owned())
}

/// Where the requests come from.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct SourceArgs {
    /// Trace or log of requests, plain or compressed: Mooncake's format, JSON, CSV, prompts or only their lengths.
    /// `builtin` is a generated one.
    #[arg(value_name = "TRACE")]
    trace: Option<PathBuf>,
    /// Admin address of a running router, such as `10.0.0.5:7421`. It remembers its last few thousand requests.
    #[arg(long, value_name = "ADDR", value_parser = weft_service::address::resolve)]
    router: Option<std::net::SocketAddr>,
    /// URLs of today's engines, vLLM or SGLang, such as `http://10.0.0.7:8000`. Their metrics show only how many tokens
    /// they compute: a trace or a router shows more.
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    engine: Vec<String>,
}

/// The engines, and what their hosts could have.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Engines and hosts")]
struct FleetArgs {
    /// Model that the engines serve, or the one that is most like it.
    #[arg(long, default_value = "llama-3.1-8b", value_parser = Model::ALL.map(|model| model.name))]
    model: String,
    /// The config.json of the model that they serve, or its folder, for the size of its KV cache. Speeds and the size of
    /// the weights remain those of --model.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["kv_bytes", "like_up"])]
    model_config: Option<PathBuf>,
    /// Type of the KV cache of --model-config, as the engines' option of this name.
    #[arg(long, value_enum, default_value = "auto", requires = "model_config")]
    kv_cache_dtype: KvDtype,
    /// The engines draft with the MTP layers of --model-config, which have a KV cache, too.
    #[arg(long, requires = "model_config")]
    mtp: bool,
    /// GPU that they run on.
    #[arg(long, default_value = "h100", value_parser = Gpu::ALL.map(|gpu| gpu.name))]
    gpu: String,
    /// GPUs of an engine, which share the model's layers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    gpus: u32,
    /// Number of engines today. Default: the fewest that compute the first tokens without long queues.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=ENGINES_MAX as u64))]
    engines: Option<u64>,
    /// Plan for the engines of `weft up`, with its defaults for --prefill, --device-tokens and --kv-bytes: to compare a plan
    /// with real processes.
    #[arg(long, conflicts_with_all = ["model", "gpu", "gpus", "engines", "engines_per_host"])]
    like_up: bool,
    /// Engines on a host, which share its memory. Default: as many as 8 GPUs have.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    engines_per_host: Option<u64>,
    /// Prompt tokens that an engine computes per second, if it is not as fast as calculated. Its answers are as much
    /// faster or slower.
    #[arg(long)]
    prefill: Option<f64>,
    /// KV cache that fits into the memory of an engine's GPUs, in tokens, if it is not as calculated.
    #[arg(long)]
    device_tokens: Option<u64>,
    /// Bytes of KV cache per token, if they are not as calculated.
    #[arg(long)]
    kv_bytes: Option<f64>,
    /// Sizes of host memory to compare, for each host.
    #[arg(long, value_delimiter = ',', default_values = HOST_MEMORY)]
    host_memory: Vec<ByteSize>,
    /// Sizes of disk to compare, for each host, with each size of memory. `0B` is none.
    #[arg(long, value_delimiter = ',', default_values = ["0B", "4TiB"])]
    disk: Vec<ByteSize>,
    /// Speed of a host's network, in GB/s; 0 if hosts do not fetch blocks from each other.
    #[arg(long, default_value_t = 2.5)]
    peer_gbps: f64,
    /// Speed at which a host reads from its disk, in GB/s.
    #[arg(long, default_value_t = 5.0)]
    disk_gbps: f64,
    /// How often a disk may be written in a day (DWPD): `disk.write_budget` of its node, divided by its size.
    #[arg(long, default_value_t = 1.0)]
    disk_dwpd: f64,
    /// How requests are distributed today, without weft.
    #[arg(long, default_value = "round-robin", value_parser = clap::builder::PossibleValuesParser::new(NAMES.iter().filter(|name| **name != "oracle-pool")))]
    routing: String,
}

/// Reads the requests, simulates them, and reports.
pub(crate) async fn run(args: PlanArgs) -> anyhow::Result<()> {
    let fleet = args.fleet.check()?;
    let source = match (&args.source.trace, args.source.router) {
        (Some(path), _) => Source::Trace(path.clone()),
        (None, Some(router)) => Source::Router(router, source::of_router(router).await?),
        (None, None) => Source::Engines(metrics::watch(&args.source.engine, args.watch).await?),
    };
    let json = args.json;
    let plot = args.plot.clone();
    let report = crate::bench::on_a_thread(move || args.simulate(&source, fleet)).await?;
    if json {
        println!("{}", serde_json::to_string(&report)?);
    } else {
        print!("{report}");
    }
    match plot {
        Some(path) => picture::draw(&report, &path),
        None => Ok(()),
    }
}

impl PlanArgs {
    fn simulate(&self, source: &Source, mut fleet: Fleet) -> anyhow::Result<Report> {
        let taken = Taken {
            options: self.options.clone(),
            requests: self.requests.map(|requests| usize::try_from(requests).unwrap_or(usize::MAX)),
            share: self.sample,
            arrivals: self.arrivals,
            speed: self.speed,
        };
        let sizes = self.fleet.sizes()?;
        let load = Load::read(source, &taken, &fleet.setup.engine)?;
        fleet.add_tails(&load.sample.workload, self.fleet.gpus);
        if let Some(tokens) = self.fleet.device_tokens.filter(|_| fleet.kv_size.is_some()) {
            fleet.setup.engine.device_tokens = tokens;
        }
        let engines = match self.fleet.engines {
            Some(engines) => usize::try_from(engines)?,
            None if self.fleet.like_up => usize::from(up::ENGINES),
            None if !self.source.engine.is_empty() => self.source.engine.len().min(ENGINES_MAX),
            None => fleet.fewest_alone(&load)?,
        };
        Report::new(&load, &fleet.of(engines), &sizes, &self.assumed())
    }

    /// What the report has to say of the engines.
    fn assumed(&self) -> Engines {
        let FleetArgs { model, gpu, gpus, engines, like_up, .. } = &self.fleet;
        let are_guessed = engines.is_none() && self.source.engine.is_empty() && !like_up;
        let name = if *like_up { "those of `weft up`".to_owned() } else { format!("{model} on {gpu} x {gpus}") };
        Engines { name, gpus: *gpus, are_guessed }
    }
}

impl FleetArgs {
    /// The fleet, with a single engine for now.
    fn check(&self) -> anyhow::Result<Fleet> {
        let positive = [self.prefill, self.kv_bytes, Some(self.disk_gbps), Some(self.disk_dwpd)];
        let wrong = positive.iter().flatten().any(|number| !(number.is_finite() && *number > 0.0));
        if wrong || !(self.peer_gbps.is_finite() && self.peer_gbps >= 0.0) {
            let wrong =
                "--prefill, --kv-bytes, --disk-gbps and --disk-dwpd have to be over 0, and --peer-gbps at least 0";
            return Err(Fault::Usage(wrong.to_owned()).into());
        }
        let read = |path| model_config::read(path, self.kv_cache_dtype, self.mtp);
        let kv_size = self.model_config.as_deref().map(read).transpose()?;
        let engine = self.engine(kv_size.as_ref());
        if engine.device_tokens < DEVICE_TOKENS_MIN {
            let Self { model, gpu, gpus, .. } = self;
            let wrong =
                format!("{model} leaves no room for its KV cache on {gpu} x {gpus}: choose more --gpus, or others");
            return Err(Fault::Usage(wrong).into());
        }
        let per_host = match self.like_up {
            true => u64::from(up::ENGINES / up::NODES),
            false => self.engines_per_host.unwrap_or_else(|| u64::from(HOST_GPUS / self.gpus).max(1)),
        };
        let setup = Setup {
            replicas: 1,
            node_replicas: usize::try_from(per_host)?,
            engine,
            peer_bytes_per_s: self.peer_gbps * 1e9,
            index_lag_s: fleet::INDEX_LAG_S,
            ..Setup::default()
        };
        Ok(Fleet {
            setup,
            routing: self.routing.clone(),
            disk_bytes_per_s: self.disk_gbps * 1e9,
            disk_writes_per_day: self.disk_dwpd,
            kv_size,
            tail_bytes: 0.0,
        })
    }

    fn engine(&self, kv_size: Option<&KvSize>) -> Engine {
        let Self { prefill, device_tokens, kv_bytes, .. } = *self;
        if self.like_up {
            let whole = |number: Option<f64>, default| number.map_or(default, |number| number.round() as u32);
            return up::engine(whole(prefill, 20_000), device_tokens.unwrap_or(25_000), whole(kv_bytes, 256));
        }
        let model = Model::named(&self.model).expect("the parser knows all models");
        let mut engine = Engine::of(model, Gpu::named(&self.gpu).expect("the parser knows all GPUs"), self.gpus);
        if let Some(prefill) = prefill {
            engine.speeds = engine.speeds.times(prefill / engine.tokens_per_s());
        }
        if let Some(kv_bytes) = kv_size.map(|size| size.token_bytes(self.gpus)).or(kv_bytes) {
            engine.speeds.context_s *= kv_bytes / engine.kv_bytes;
            engine.device_tokens = (engine.device_tokens as f64 * engine.kv_bytes / kv_bytes) as u64;
            // Nodes store once what several GPUs have copies of.
            engine.kv_bytes = kv_size.map_or(kv_bytes, |size| size.token_bytes(1));
        }
        engine.device_tokens = device_tokens.unwrap_or(engine.device_tokens);
        engine
    }

    /// Every size of memory with every size of disk, from the smallest on.
    fn sizes(&self) -> anyhow::Result<Vec<Size>> {
        let sorted = |sizes: &[ByteSize]| {
            let mut sizes = sizes.to_vec();
            sizes.sort_unstable();
            sizes.dedup();
            sizes
        };
        let memory = sorted(&self.host_memory);
        let disks = sorted(&self.disk);
        let smallest = memory.first().copied().unwrap_or_default();
        ensure!(
            smallest.bytes() > 0,
            Fault::Usage("--host-memory 0B: a node needs some, and the first row has none anyway".to_owned())
        );
        let mut sizes = Vec::new();
        for disk in disks {
            for host_memory in memory.iter().copied() {
                sizes.push(Size { host_memory, disk });
            }
        }
        Ok(sizes)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::workload;
    use crate::workload::generate::{Mix, Shape, generate};

    #[derive(Debug, clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: PlanArgs,
    }

    fn plan(trace: &std::path::Path, options: &str) -> anyhow::Result<Report> {
        let words = ["plan", trace.to_str().unwrap()].into_iter().chain(options.split_whitespace());
        let args = Line::try_parse_from(words)?.args;
        args.simulate(&Source::Trace(trace.to_owned()), args.fleet.check()?)
    }

    #[test]
    fn more_memory_saves_more_up_to_an_infinite_cache() {
        let folder = tempfile::tempdir().unwrap();
        let trace = folder.path().join("<b>.jsonl");
        let svg = folder.path().join("plan.svg");
        let span = Duration::from_secs(60);
        let length_scale = 0.1;
        let mix = Mix { chat: 1.0, tool: 0.0, agent: 0.0 };
        let shape = Shape { seed: 1, requests: 600, span, length_scale, block_tokens: 64, mix };
        workload::write(&trace, &generate(&shape)).unwrap();
        let options = "--trace-block-tokens 64 --like-up --device-tokens 14000 --host-memory 1GiB,4MiB --disk 0B,1GB";
        let report = plan(&trace, options).unwrap();
        let [little, much, with_disk, _] = &report.rows[..] else {
            panic!("two sizes of memory, with and without a disk")
        };
        let hit_rate = |row: &report::Row| row.figures.hit_rate;
        let without = report.without_weft.hit_rate;
        let infinite = report.infinite_cache.unwrap();
        assert!(without < hit_rate(little) && hit_rate(little) + 0.02 < hit_rate(much), "{report}");
        assert!(hit_rate(little) + 0.01 < hit_rate(with_disk), "{report}");
        assert!((infinite - 0.02..=infinite + 1e-9).contains(&hit_rate(much)), "{report}");
        assert!(much.gpus_needed + much.gpus_saved == report.gpus && report.gpus == 4, "{report}");
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(
            (&json["rows"][0]["host_memory"], &json["rows"][2]["disk"]),
            (&(4 << 20).into(), &1_000_000_000.into())
        );
        picture::draw(&report, &svg).unwrap();
        let svg = std::fs::read_to_string(svg).unwrap();
        for text in ["GPUs needed", "weft, 1GB of disk", "without weft", "4MiB", "&lt;b&gt;.jsonl"] {
            assert!(svg.contains(text), "{text} is not in the picture");
        }
    }

    #[test]
    fn a_sample_has_the_hit_rates_of_the_whole_log() {
        let folder = tempfile::tempdir().unwrap();
        let trace = folder.path().join("trace.jsonl");
        let mix = Mix { chat: 0.6, tool: 0.4, agent: 0.0 };
        let span = Duration::from_secs(600);
        workload::write(
            &trace,
            &generate(&Shape { seed: 1, requests: 6000, span, length_scale: 0.1, block_tokens: 128, mix }),
        )
        .unwrap();
        let options = "--trace-block-tokens 128 --engines 1 --device-tokens 14000 --host-memory 16GiB --disk 0B";
        let [whole, half] = ["1", "0.5"].map(|share| plan(&trace, &format!("{options} --sample {share}")).unwrap());
        assert!(whole.sample.is_none() && (2500..3500).contains(&half.sample.as_ref().unwrap().requests), "{half}");
        assert_eq!((half.requests, half.infinite_cache), (6000, whole.infinite_cache));
        assert!((half.without_weft.hit_rate - whole.without_weft.hit_rate).abs() < 0.03, "{whole}{half}");
        assert!((half.rows[0].figures.hit_rate - whole.rows[0].figures.hit_rate).abs() < 0.03, "{whole}{half}");
        assert!(half.to_string().contains("whole conversations"), "{half}");
    }

    #[test]
    fn a_large_fleet_is_planned_and_requests_that_are_left_out_change_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let trace = folder.path().join("trace.jsonl");
        let row = |at: u64, input_length, hash_ids| workload::Row {
            timestamp: 1000 * at,
            input_length,
            hash_ids,
            ..Default::default()
        };
        let mut rows: Vec<_> = (0..300).map(|at| row(at, 1024, vec![0, 1 + at])).collect();
        rows.push(row(300, 512_000, vec![9; 1000]));
        workload::write(&trace, &rows).unwrap();
        let report = plan(&trace, "--engines 1024 --host-memory 128GiB --disk 0B").unwrap();
        assert_eq!((report.engines, report.requests, report.infinite_cache), (1024, 300, Some(299.0 / 600.0)));
        assert!(report.rows[0].gpus_needed < 100, "{report}");
        let text = report.to_string();
        assert!(text.contains("300 in 4m 59s, 1.0 a second") && text.contains("1 too large"), "{text}");
    }

    #[test]
    fn the_states_of_a_model_take_room_from_its_blocks() {
        let folder = tempfile::tempdir().unwrap();
        let trace = folder.path().join("trace.jsonl");
        let mix = Mix { chat: 1.0, tool: 0.0, agent: 0.0 };
        let shape =
            Shape { seed: 1, requests: 300, span: Duration::from_secs(60), length_scale: 0.1, block_tokens: 64, mix };
        workload::write(&trace, &generate(&shape)).unwrap();
        let [small, large] = [1, 1 << 22].map(|channels| {
            let config = serde_json::json!({
                "layer_types": ["conv", "attention"], "conv_L_cache": 3, "conv_dim": channels, "kv_lora_rank": 128,
            });
            std::fs::write(folder.path().join("config.json"), config.to_string()).unwrap();
            let options = "--trace-block-tokens 64 --engines 1 --device-tokens 14000 --host-memory 256MiB --disk 0B";
            plan(&trace, &format!("{options} --model-config {}", folder.path().display())).unwrap()
        });
        assert!(small.to_string().contains("256 bytes per token"), "{small}");
        assert!(large.rows[0].figures.hit_rate + 0.02 < small.rows[0].figures.hit_rate, "{small}{large}");
    }

    #[test]
    fn a_trace_without_prefixes_still_shows_what_a_hit_rate_would_be_worth() {
        let folder = tempfile::tempdir().unwrap();
        let trace = folder.path().join("azure.csv");
        let rows =
            (0..600).map(|at| format!("2023-11-16 18:{:02}:{:02}.5,{},50", at / 60, at % 60, 6000 + 13 * (at % 97)));
        let text = std::iter::once("TIMESTAMP,ContextTokens,GeneratedTokens".to_owned()).chain(rows);
        std::fs::write(&trace, text.collect::<Vec<_>>().join("\r\n")).unwrap();
        let report = plan(&trace, "--gpu l4").unwrap();
        assert!(report.infinite_cache.is_none() && report.without_weft.hit_rate == 0.0, "{report}");
        assert!(report.to_string().contains("does not say which prompts begin alike"), "{report}");
        for row in &report.rows {
            assert!((row.figures.hit_rate - row.assumed_hit_rate.unwrap()).abs() < 0.03, "{report}");
        }
        let needed: Vec<_> = report.rows.iter().map(|row| row.gpus_needed).collect();
        assert!(needed.is_sorted_by(|a, b| a >= b) && needed[3] < report.gpus, "{report}");
    }

    #[test]
    fn what_cannot_be_planned_is_refused_with_a_reason() {
        let folder = tempfile::tempdir().unwrap();
        let trace = folder.path().join("trace.csv");
        std::fs::write(&trace, "time,prompt_tokens\n0,500000\n").unwrap();
        for (options, reason) in [
            ("", "all 1 requests need more than"),
            ("--model llama-3.1-70b", "leaves no room for its KV cache on h100 x 1: choose more --gpus"),
            ("--host-memory 0B", "a node needs some"),
            ("--prefill 0", "have to be over 0"),
            ("--router 10.0.0.5:7421", "cannot be used with"),
        ] {
            let error = plan(&trace, options).unwrap_err().to_string();
            assert!(error.contains(reason), "{options}: {error}");
        }
    }
}
