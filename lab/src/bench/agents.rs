//! Agents that wait for tools, while single prompts need the memory: how long the first token takes after a tool has
//! come back. Two clusters of real processes with simulated engines get the same prompts at the same times. In one, the
//! answers call tools, so that the router knows that the sessions go on. In the other, they are plain completions.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::json;
use tempfile::TempDir;
use tokio::try_join;
use weft_types::{BlockSize, ByteSize};

use super::latencies::Latencies;
use super::measure::Effort;
use super::outcome::Bar;
use super::{Measured, params};
use crate::replay::{
    Api, Loop, OnProgress, Preparation, ReplayConfig, Report, Source, Workload, progress_bar, replay, shipped_model,
};
use crate::up::{self, Sizing};
use crate::workload::{Row, SessionId};

/// Loopback subnets of the two clusters.
const SUBNETS: [[u8; 3]; 2] = [[127, 0, 81], [127, 0, 82]];
const SEED: u64 = 1;
/// KV bytes per token, which are really stored.
const KV_BYTES: u32 = 256;
/// Tokens of a block of the workload.
const BLOCK_TOKENS: u32 = 64;

/// Sessions of agents, each with this many turns.
const AGENTS: u64 = 20;
const TURNS: u32 = 6;
/// An agent's first prompt in tokens, and what a tool adds to it.
const BEGIN_TOKENS: u32 = 6_000;
const RESULT_TOKENS: u32 = 500;
/// Mean time that a tool takes: as long as one turnover of the memory.
const TOOL: Duration = Duration::from_secs(20);
/// Single prompts in a second, and their tokens.
const SINGLES_PER_S: f64 = 6.0;
const SINGLE_TOKENS: u32 = 2_000;
/// Host memory of a node in tokens: twice what its share of the agents needs.
const HOST_TOKENS: u64 = 160_000;
/// Device memory of an engine in tokens: little more than what runs at a time.
const DEVICE_TOKENS: u64 = 30_000;

pub(super) async fn measure(effort: Effort) -> anyhow::Result<Measured> {
    let span = Duration::from_secs(if effort.quick { 30 } else { 150 });
    let workloads = [prepare(span, Api::Chat)?, prepare(span, Api::Completions)?].map(Arc::new);
    let progress = progress_bar(workloads.iter().map(|one| one.len() as u64).sum(), "replaying");
    let shown = progress.clone();
    let on_progress: OnProgress = Arc::new(move |_| shown.inc(1));
    let run = async |which: usize| {
        let folder = TempDir::new()?;
        let replaying = async |router| {
            let config = ReplayConfig { arrivals: Loop::Closed, ..ReplayConfig::new(router) };
            replay(&config, &workloads[which], Arc::clone(&on_progress)).await
        };
        up::with(folder.path().to_owned(), SUBNETS[which], sizing(), replaying).await
    };
    let (told, untold) = try_join!(run(0), run(1))?;
    progress.finish_and_clear();
    for report in [&told, &untold] {
        ensure!(report.failed() == 0, "{} requests failed: {:?}", report.failed(), report.failures);
    }
    let after_tool = |report: &Report, share| report.after_tool.iter().copied().collect::<Latencies>().quantile(share);
    let bars = vec![
        Bar::value("after_tool_p95", after_tool(&told, 0.95), "s").against(after_tool(&untold, 0.95)).at_most(0.5),
        Bar::value("after_tool_p50", after_tool(&told, 0.5), "s").against(after_tool(&untold, 0.5)),
        Bar::value("first_token_p90", told.ttft_s.p90, "s").against(untold.ttft_s.p90),
        Bar::value("hit_rate", told.hit_rate(), "share").against(untold.hit_rate()),
    ];
    let values = json!({
        "agents": AGENTS, "turns": TURNS, "tool_s": TOOL.as_secs(), "singles_per_s": SINGLES_PER_S,
        "requests": workloads[0].len(), "limit": "the same prompts, whose answers call no tools",
    });
    Ok(Measured { params: params(values), bars })
}

fn sizing() -> Sizing {
    Sizing {
        nodes: 2,
        prefill_tokens_per_s: 10_000,
        device_tokens: DEVICE_TOKENS,
        kv_bytes_per_token: KV_BYTES,
        host_memory: ByteSize::from_bytes(HOST_TOKENS * u64::from(KV_BYTES)),
        contract_memory: Some(ByteSize::from_bytes(HOST_TOKENS * u64::from(KV_BYTES))),
        disk: None,
        prefill_engines: 0,
    }
}

fn prepare(span: Duration, api: Api) -> anyhow::Result<Workload> {
    Workload::prepare(Preparation {
        source: Source::Rows { rows: rows(span), block_tokens: BLOCK_TOKENS },
        requests: usize::MAX,
        api,
        seed: SEED,
        files: Arc::new(shipped_model()?),
        model: "sim-8b",
        block_size: BlockSize::DEFAULT,
    })
}

/// Agents that begin in the first third of the time, and single prompts all the time.
fn rows(span: Duration) -> Vec<Row> {
    let mut dice = ChaCha8Rng::seed_from_u64(SEED);
    let span_ms = span.as_millis() as f64;
    let mut rows = Vec::new();
    for agent in 0..AGENTS {
        let begin = dice.random_range(0.0..span_ms / 3.0) as u64;
        for turn in 0..TURNS {
            let think_ms = -1000.0 * TOOL.as_secs_f64() * (1.0 - dice.random::<f64>()).ln();
            rows.push(Row {
                // Later turns follow the answer before them; here, their times only tell the order.
                timestamp: begin + u64::from(turn),
                session_id: Some(SessionId::Number(agent)),
                turn,
                think_ms: if turn > 0 { think_ms as u64 } else { 0 },
                calls_tool: turn + 1 < TURNS,
                ..single(0, agent, BEGIN_TOKENS + turn * RESULT_TOKENS)
            });
        }
    }
    let mut at_ms = 0.0;
    for number in AGENTS.. {
        at_ms -= 1000.0 / SINGLES_PER_S * (1.0 - dice.random::<f64>()).ln();
        if at_ms > span_ms {
            break;
        }
        rows.push(single(at_ms as u64, number, SINGLE_TOKENS));
    }
    rows.sort_by_key(|row| row.timestamp);
    rows
}

/// A prompt of its own.
fn single(timestamp: u64, number: u64, input_length: u32) -> Row {
    Row {
        timestamp,
        input_length,
        output_length: 20,
        hash_ids: (0..u64::from(input_length / BLOCK_TOKENS)).map(|block| number << 16 | block).collect(),
        session_id: None,
        turn: 0,
        think_ms: 0,
        calls_tool: false,
    }
}
