//! Runs one workload through real processes and in virtual time. The nearer the two results are, the more can those of
//! `weft bench route` be trusted.
//!
//! ```text
//!           ┌─► metadata, nodes, simulated engines and a router, on loopback ─► hit rate ─┐
//!   rows ───┤                                                                             ├─► points apart
//!           └─► their model, with the router's policy and no clock ───────────► hit rate ─┘
//! ```

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::ensure;
use serde_json::json;
use tempfile::TempDir;
use weft_engine_sim::Pace;
use weft_route_sim::{Engine, Host, Run, Setup, Turn, rule, simulate};
use weft_types::{BlockSize, ByteSize};

use super::outcome::Bar;
use super::{CommonArgs, Measured, params};
use crate::replay::{
    Api, Preparation, ReplayConfig, Report, Source, Workload, on_bar, progress_bar, replay, shipped_model,
};
use crate::up::{self, ENGINES, Sizing};

/// Requests of a quick run.
const QUICK_REQUESTS: usize = 100;
/// Seed of the words, and of the arrivals inside a step of the trace.
const SEED: u64 = 1;
/// Loopback subnet of the processes: not the default one of `weft up`.
const SUBNET: [u8; 3] = [127, 0, 79];
/// KV bytes per token, which are really stored: enough to be compared, few enough for a laptop.
const KV_BYTES: u32 = 256;
/// Bandwidth in the model. So few bytes take next to no time, in either run.
const BYTES_PER_S: f64 = 1e9;

/// Arguments of `weft bench truth`.
#[derive(Debug, clap::Args)]
pub(crate) struct TruthArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Trace file (Mooncake JSONL, plain or zstd). The run takes as long as the trace, divided by --speed.
    #[arg(long, value_name = "FILE.jsonl")]
    trace: PathBuf,
    /// Tokens in a block of the trace.
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u32).range(64..))]
    trace_block_tokens: u32,
    /// Most requests to replay, starting with the earliest. Default: all.
    #[arg(long)]
    requests: Option<usize>,
    /// Divides arrival times. The speed of the engines stays the same.
    #[arg(long, default_value_t = 1.0, value_parser = crate::replay::speed)]
    speed: f64,
    /// Device memory of an engine, in tokens.
    #[arg(long, default_value_t = Engine::default().device_tokens)]
    device_tokens: u64,
    /// Host memory of a node, in tokens.
    #[arg(long, default_value_t = 1_000_000)]
    host_tokens: u64,
}

/// Runs both, and reports how far they are apart.
pub(crate) async fn run(args: TruthArgs) -> anyhow::Result<()> {
    let workload = Arc::new(args.prepare()?);
    let model = args.model(&workload)?;
    let real = args.real(&workload).await?;
    super::finish("truth", args.measured(&workload, &real, &model), &args.common)
}

impl TruthArgs {
    fn prepare(&self) -> anyhow::Result<Workload> {
        let trace_block = self.trace_block_tokens;
        let block = BlockSize::DEFAULT.get();
        ensure!(
            trace_block.is_multiple_of(block),
            "--trace-block-tokens {trace_block}: expected a multiple of {block}, which the model cuts them into"
        );
        let most = if self.common.quick { QUICK_REQUESTS } else { usize::MAX };
        let mut workload = Workload::prepare(Preparation {
            source: Source::File { path: self.trace.clone(), block_tokens: self.trace_block_tokens },
            requests: self.requests.unwrap_or(most),
            api: Api::Completions,
            seed: SEED,
            files: Arc::new(shipped_model()?),
            model: "sim-8b",
            block_size: BlockSize::DEFAULT,
        })?;
        let tokens_max = self.setup().engine.request_tokens_max(block);
        let left_out = workload.leave_out_over(tokens_max)?;
        ensure!(
            workload.len() > 0,
            "all {left_out} requests have more than {tokens_max} tokens, including answers: raise --device-tokens"
        );
        if left_out > 0 {
            eprintln!("skipping {left_out} requests, which have more than {tokens_max} tokens, including answers");
        }
        Ok(workload)
    }

    /// The model's fleet.
    fn setup(&self) -> Setup {
        Setup {
            replicas: usize::from(ENGINES),
            engine: up::engine(Pace::default().prefill_tokens_per_s, self.device_tokens, KV_BYTES),
            host: Some(Host { tokens: self.host_tokens, bytes_per_s: BYTES_PER_S }),
            peer_bytes_per_s: BYTES_PER_S,
            ..Setup::default()
        }
    }

    async fn real(&self, workload: &Arc<Workload>) -> anyhow::Result<Report> {
        let folder = TempDir::new()?;
        let sizing = Sizing {
            // A node for each engine, as in the model.
            nodes: ENGINES,
            prefill_tokens_per_s: Pace::default().prefill_tokens_per_s,
            device_tokens: self.device_tokens,
            kv_bytes_per_token: KV_BYTES,
            host_memory: ByteSize::from_bytes(self.host_tokens * u64::from(KV_BYTES)),
            contract_memory: None,
            disk: None,
            prefill_engines: 0,
        };
        let bar = progress_bar(workload.len() as u64, "replaying");
        let replaying = async |router| {
            let config = ReplayConfig { speed: self.speed, ..ReplayConfig::new(router) };
            replay(&config, workload, on_bar(&bar)).await
        };
        let report = up::with(folder.path().to_owned(), SUBNET, sizing, replaying).await?;
        bar.finish_and_clear();
        ensure!(report.failed() == 0, "{} requests failed: {:?}", report.failed(), report.failures);
        Ok(report)
    }

    fn model(&self, workload: &Workload) -> anyhow::Result<Run> {
        let block = BlockSize::DEFAULT.get();
        let parts = u64::from(workload.trace_block_tokens() / BlockSize::DEFAULT.get());
        let turns = workload.rows().iter().enumerate().map(|(number, row)| Turn {
            after_s: workload.arrival(number).as_secs_f64() / self.speed,
            session: None,
            input_tokens: row.input_length,
            output_tokens: row.output_length,
            calls_tool: row.calls_tool,
            // Divide the trace's blocks into blocks of weft's size.
            blocks: row
                .hash_ids
                .iter()
                .flat_map(|id| (0..parts).map(move |part| id.wrapping_mul(parts).wrapping_add(part)))
                .collect(),
        });
        let setup = self.setup();
        let workload = weft_route_sim::Workload::new(turns, block);
        let mut policy = rule("weft", &setup, &workload).expect("the router's own is among the rules");
        Ok(simulate(&setup, &workload, &mut *policy, SEED)?)
    }

    /// Compares the two runs. The limit of each bar is the value of the virtual one.
    fn measured(&self, workload: &Workload, real: &Report, model: &Run) -> Measured {
        let share = |id, real_tokens: u64, tokens: u64| {
            let real = real_tokens as f64 / real.prompt_tokens as f64;
            Bar::value(id, real, "share").against(tokens as f64 / model.tokens.input as f64)
        };
        let apart = 100.0 * (real.hit_rate() - model.hit_rate()).abs();
        let sources = real.sources;
        let tokens = model.tokens;
        let bars = vec![
            Bar::value("hit_rate", real.hit_rate(), "share").against(model.hit_rate()),
            Bar::value("hit_rate_apart", apart, "points").at_most(2.0),
            share("device_share", sources.device, tokens.device),
            share("host_share", sources.host, tokens.host),
            share("peer_share", sources.peer, tokens.peer),
            Bar::value("ttft_mean", real.ttft_s.mean, "s").against(model.mean_s()),
            Bar::value("ttft_p90", real.ttft_s.p90, "s").against(model.quantile_s(0.9)),
        ];
        let params = params(json!({
            "trace": self.trace, "requests": workload.len(), "speed": self.speed, "engines": ENGINES,
            "device_tokens": self.device_tokens, "host_tokens": self.host_tokens, "bound": real.bound.share(),
            "limit": "in virtual time",
        }));
        Measured { params, bars }
    }
}
