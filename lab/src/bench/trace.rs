//! `weft bench trace`: a workload replayed against a running router.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::json;
use weft_tokens::ModelFiles;
use weft_types::BlockSize;
use weft_types::WeftUsage;

use super::outcome::{Bar, Outcome};
use super::workload::ShapeArgs;
use super::{CommonArgs, Measured, params, print};
use crate::replay::{
    Api, Log, Loop, Preparation, ReplayConfig, Report, Source, Workload, on_bar, progress_bar, replay, shipped_model,
    speed, table,
};
use crate::{http, plot};

/// Longest replay with `--quick`: leaves time to prepare and for the last answers within 40 seconds.
const QUICK_SPAN: Duration = Duration::from_secs(20);
/// Requests of a quick replay.
const QUICK_REQUESTS: usize = 300;

/// Arguments of `weft bench trace`.
#[derive(Debug, Args)]
pub(crate) struct TraceArgs {
    /// Base URL of the router, or of any OpenAI-compatible server.
    #[arg(long, default_value = "http://127.0.0.1:8080")]
    url: String,
    /// API key to send. Set it in the environment, for this command only: other users of this host can read arguments.
    #[arg(long, env = "WEFTADMIN_API_KEY", hide_env_values = true)]
    api_key: Option<String>,
    /// Trace file (Mooncake JSONL, plain or zstd), or `builtin` for the generator.
    #[arg(long, default_value = "builtin")]
    trace: String,
    /// API that carries the prompts.
    #[arg(long, value_enum, default_value_t = Api::Completions)]
    api: Api,
    /// When requests are sent.
    #[arg(long = "loop", value_enum, default_value_t = Loop::Open)]
    arrivals: Loop,
    /// Divides arrival and think times.
    #[arg(long, default_value_t = 1.0, value_parser = speed)]
    speed: f64,
    /// Most requests to replay, starting with the earliest. Default: all of a file, or 1000 generated ones.
    #[arg(long)]
    requests: Option<usize>,
    /// Longest time from when a request is due to the end of its answer.
    #[arg(long, default_value = "5m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Model name in the requests.
    #[arg(long, default_value = "sim-8b")]
    model: String,
    /// Folder with the model's tokenizer.json; default: the simulated model's.
    #[arg(long)]
    model_folder: Option<PathBuf>,
    /// Tokens in a block of weft, to calculate the hit rate of an infinite cache.
    #[arg(long, default_value_t = BlockSize::DEFAULT.get(), value_parser = clap::value_parser!(u32).range(1..))]
    block_tokens: u32,
    /// Write a line of JSON to this file for each finished request: when it was due, its times, tokens, bytes compared,
    /// or failure.
    #[arg(long, value_name = "FILE.jsonl")]
    log: Option<PathBuf>,
    #[command(flatten)]
    shape: ShapeArgs,
    #[command(flatten)]
    common: CommonArgs,
}

/// Replays and reports.
pub(crate) async fn run(args: TraceArgs) -> anyhow::Result<()> {
    // Check the URL first: requests are spread over the whole span, so a wrong URL would otherwise only show at its
    // end.
    let models = format!("{}/v1/models", args.url.trim_end_matches('/'));
    http::get(&models)
        .await
        .with_context(|| format!("no server answers at {}: start it, or pass another --url", args.url))?;
    let workload = Arc::new(args.prepare()?);
    let mut config = ReplayConfig {
        api_key: args.api_key.clone(),
        arrivals: args.arrivals,
        speed: args.speed,
        timeout: args.timeout,
        log: args.log.as_deref().map(Log::create).transpose()?.map(Arc::new),
        ..ReplayConfig::new(&args.url)
    };
    if args.common.quick {
        config.speed = config.speed.max(workload.span().div_duration_f64(QUICK_SPAN));
        config.timeout = config.timeout.min(QUICK_SPAN / 2);
    }
    let bar = progress_bar(workload.len() as u64, "replaying");
    let report = replay(&config, &workload, on_bar(&bar)).await?;
    bar.finish_and_clear();
    if args.common.json {
        let values = json!({
            "url": args.url, "trace": args.trace, "api": format!("{:?}", args.api).to_lowercase(),
            "loop": format!("{:?}", args.arrivals).to_lowercase(), "speed": config.speed, "requests": workload.len(),
            "seed": args.shape.seed, "block_tokens": args.block_tokens, "failures": report.failures,
        });
        print(&Outcome::new("trace", Measured { params: params(values), bars: bars(&report) }), true)?;
    } else {
        print!("{}", table(&[(args.trace.as_str(), &report)]));
    }
    // Failures are part of a report, but one with nothing else says nothing about the server.
    ensure!(
        report.failed() < report.requests,
        "none of {} requests was answered: see the table for the reasons",
        report.requests
    );
    match &args.common.plot {
        Some(path) => plot::ttft(&[("measured", &report)], None, path),
        None => Ok(()),
    }
}

impl TraceArgs {
    fn prepare(&self) -> anyhow::Result<Workload> {
        let trace_block = self.shape.trace_block_tokens;
        let limit = if self.common.quick { QUICK_REQUESTS } else { 1000 };
        let (source, requests) = match self.trace.as_str() {
            "builtin" => {
                let requests = self.requests.unwrap_or(limit);
                (Source::Generated(self.shape.shape(requests)?), requests)
            }
            path => {
                let source = Source::File { path: path.into(), block_tokens: trace_block };
                let all = if self.common.quick { QUICK_REQUESTS } else { usize::MAX };
                (source, self.requests.unwrap_or(all))
            }
        };
        let files = match &self.model_folder {
            Some(folder) => {
                ModelFiles::load(folder).with_context(|| format!("cannot load the model in {}", folder.display()))?
            }
            None => shipped_model()?,
        };
        Workload::prepare(Preparation {
            source,
            requests,
            api: self.api,
            seed: self.shape.seed,
            files: Arc::new(files),
            model: &self.model,
            block_size: BlockSize::new(self.block_tokens).expect("the argument is at least 1"),
        })
    }
}

fn bars(report: &Report) -> Vec<Bar> {
    let share = |tokens: u64| report.share(tokens);
    let WeftUsage { device, host, disk, object, peer, computed, verified_bytes } = report.sources;
    vec![
        Bar::value("requests", report.requests as f64, "requests"),
        Bar::value("failures", report.failed() as f64, "requests"),
        Bar::value("prompt_tokens", report.prompt_tokens as f64, "tokens"),
        Bar::value("hit_rate", report.hit_rate(), "share").against(report.bound.share()),
        Bar::value("device_share", share(device), "share"),
        Bar::value("host_share", share(host), "share"),
        Bar::value("disk_share", share(disk), "share"),
        Bar::value("object_share", share(object), "share"),
        Bar::value("peer_share", share(peer), "share"),
        Bar::value("computed_share", share(computed), "share"),
        Bar::value("verified_bytes", verified_bytes as f64, "bytes"),
        Bar::value("ttft_p50", report.ttft_s.p50, "s"),
        Bar::value("ttft_p90", report.ttft_s.p90, "s"),
        Bar::value("ttft_p99", report.ttft_s.p99, "s"),
        Bar::value("e2e_p50", report.e2e_s.p50, "s"),
        Bar::value("e2e_p99", report.e2e_s.p99, "s"),
        Bar::value("lateness_p99", report.lateness_s.p99, "s"),
        Bar::value("throughput", report.tokens_per_s(), "tokens/s"),
    ]
}
