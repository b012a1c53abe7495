//! `weft bench speeds`: measures how fast a running engine is, and whether the engine model with these speeds predicts
//! what it does under a load.
//!
//! ```text
//!   trials ──► engine ──► fit ──► speeds ──┬─► engine model, in virtual time ──► predicted ──┐
//!                                          └─► load ──► engine ──► measured ─────────────────┴─► ratios
//! ```
//!
//! The speeds can then be used in simulations of this engine.

mod fit;
mod least_squares;
mod load;
mod predict;
mod target;
mod trials;

use std::sync::Arc;

use anyhow::ensure;
use serde_json::json;
use weft_engine_model::{Limits, Speeds};

use super::outcome::{Bar, number};
use super::{CommonArgs, Measured, finish, params};
use crate::median::median;
use crate::replay::progress_bar;
use fit::{Fitted, Measurement, Trial, fit};
use load::load;
use predict::{Arrival, Times, predict};
use target::{Seen, Target};
use trials::trials;

/// How often each trial is repeated. The median counts.
const ROUNDS: usize = 3;
/// Time over which the load arrives, in seconds: without and with `--quick`.
const SPAN_S: [f64; 2] = [180.0, 20.0];
/// Largest difference between measurement and prediction, in percent.
const APART_MAX: f64 = 15.0;
/// KV memory is assumed to be large enough for the load, whatever the size of its blocks.
const BLOCK_TOKENS: u32 = 16;
const BLOCKS: usize = 1 << 24;

/// Arguments of `weft bench speeds`.
#[derive(Debug, clap::Args)]
pub(crate) struct SpeedsArgs {
    /// Base URL of the engine. It must have no other clients.
    #[arg(long, default_value = "http://127.0.0.1:8000")]
    url: String,
    /// API key to send. Set it in the environment, for this command only: other users of this host can read arguments.
    #[arg(long, env = "WEFTADMIN_API_KEY", hide_env_values = true)]
    api_key: Option<String>,
    /// Model name in the requests. Default: the first that the engine lists.
    #[arg(long)]
    model: Option<String>,
    /// Tokens of the longest prompts.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(64..))]
    prompt_tokens: u32,
    /// Tokens that a step of the engine computes at most: vLLM's `max_num_batched_tokens`.
    #[arg(long, default_value_t = 2048, value_parser = clap::value_parser!(u32).range(1..))]
    step_tokens: u32,
    /// Requests that the engine runs at the same time: vLLM's `max_num_seqs`.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..))]
    running: u32,
    /// The engine does not plan each step during the one before: vLLM with this flag, or on a CPU.
    #[arg(long)]
    no_async_scheduling: bool,
    /// Seed of the load's lengths and arrivals.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Measures, and reports how far the prediction is from the measurement.
pub(crate) async fn run(args: SpeedsArgs) -> anyhow::Result<()> {
    let target = Arc::new(Target::find(&args.url, args.model.as_deref(), args.api_key.as_deref()).await?);
    let limits = Limits {
        step_tokens: args.step_tokens,
        requests: args.running,
        block_tokens: BLOCK_TOKENS,
        blocks: BLOCKS,
        plans_ahead: !args.no_async_scheduling,
    };
    let rounds = if args.common.quick { 1 } else { ROUNDS };
    let fitted = fit(&measure(&target, args.prompt_tokens, rounds).await?, limits);
    ensure!(
        fitted.speeds.step_s > 0.0,
        "the engine's times do not grow with its steps: expected an engine that streams each token, without other clients"
    );

    let span_s = SPAN_S[usize::from(args.common.quick)];
    let arrivals = load(args.seed, fitted.speeds, limits, args.prompt_tokens, span_s);
    ensure!(!arrivals.is_empty(), "the engine is too slow for a load: pass fewer --prompt-tokens");
    let bar = progress_bar(arrivals.len() as u64, "comparing under a load");
    let seen = target.serve(&arrivals, || bar.inc(1)).await?;
    bar.finish_and_clear();
    finish("speeds", args.measured(&target.model, &fitted, limits, &seen), &args.common)
}

/// Runs all trials so many times, and returns their medians.
async fn measure(target: &Arc<Target>, prompt_tokens_max: u32, rounds: usize) -> anyhow::Result<Vec<Measurement>> {
    let trials = trials(prompt_tokens_max);
    let bar = progress_bar((trials.len() * rounds) as u64, "measuring speeds");
    let mut measured: Vec<Vec<Measurement>> = vec![Vec::new(); trials.len()];
    for _ in 0..rounds {
        for (trial, measured) in trials.iter().zip(&mut measured) {
            measured.push(run_trial(target, trial).await?);
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    Ok(measured.iter().map(|rounds| middle(rounds)).collect())
}

async fn run_trial(target: &Arc<Target>, trial: &Trial) -> anyhow::Result<Measurement> {
    let Trial { requests, prompt_tokens, output_tokens } = *trial;
    let arrivals = vec![Arrival { at_s: 0.0, prompt_tokens, output_tokens }; requests as usize];
    let seen = target.serve(&arrivals, || ()).await?;
    let last = seen.iter().max_by(|a, b| a.times.first_s.total_cmp(&b.times.first_s));
    let last = last.expect("a trial has requests");
    Ok(Measurement { trial: Trial { prompt_tokens: last.arrival.prompt_tokens, ..*trial }, times: last.times })
}

/// The medians of a trial's times.
fn middle(rounds: &[Measurement]) -> Measurement {
    let first_s: Vec<f64> = rounds.iter().map(|round| round.times.first_s).collect();
    let rest_s: Vec<f64> = rounds.iter().map(|round| round.times.last_s - round.times.first_s).collect();
    let first_s = median(&first_s);
    Measurement { trial: rounds[0].trial, times: Times { first_s, last_s: first_s + median(&rest_s) } }
}

impl SpeedsArgs {
    fn measured(&self, model: &str, fitted: &Fitted, limits: Limits, seen: &[Seen]) -> Measured {
        let arrivals: Vec<Arrival> = seen.iter().map(|seen| seen.arrival).collect();
        let predicted = predict(fitted.speeds, limits, &arrivals);
        let first: fn(&Times) -> f64 = |times| times.first_s;
        let last: fn(&Times) -> f64 = |times| times.last_s;
        let mut bars = Vec::new();
        for (name, part) in [("ttft", first), ("answer", last)] {
            let measured = sorted(seen.iter().map(|seen| part(&seen.times)));
            let predicted = sorted(predicted.iter().map(|times| part(times) + fitted.outside_s));
            bars.extend(compared(&format!("{name}_mean"), mean(&measured), mean(&predicted)));
            bars.extend(compared(&format!("{name}_p95"), p95(&measured), p95(&predicted)));
        }
        let Speeds { step_s, request_s, context_s, token_s, pair_s } = fitted.speeds;
        let params = params(json!({
            "url": self.url, "model": model, "seed": self.seed, "requests": seen.len(),
            "prompt_tokens": self.prompt_tokens, "step_tokens": self.step_tokens, "running": self.running,
            "async_scheduling": !self.no_async_scheduling,
            "speeds": settings(&fitted.speeds), "outside_s": number(fitted.outside_s), "limit": "predicted",
            "fitted": {
                "step_s": step_s, "request_s": request_s, "context_s": context_s, "token_s": token_s, "pair_s": pair_s,
                "outside_s": fitted.outside_s,
            },
        }));
        Measured { params, bars }
    }
}

/// A measured time against the predicted one, and how far they are apart.
fn compared(id: &str, measured_s: f64, predicted_s: f64) -> [Bar; 2] {
    let apart = 100.0 * (measured_s / predicted_s - 1.0).abs();
    [
        Bar::value(id, measured_s, "s").against(predicted_s),
        Bar::value(format!("{id}_apart"), apart, "%").at_most(APART_MAX),
    ]
}

fn sorted(times: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut times: Vec<f64> = times.collect();
    times.sort_by(f64::total_cmp);
    times
}

fn mean(times: &[f64]) -> f64 {
    times.iter().sum::<f64>() / times.len() as f64
}

/// The time that 95 % of the requests did not exceed.
fn p95(sorted: &[f64]) -> f64 {
    sorted[(sorted.len() * 95).div_ceil(100) - 1]
}

/// The speeds as settings of a simulated engine.
fn settings(speeds: &Speeds) -> String {
    let Speeds { step_s, request_s, context_s, token_s, pair_s } = *speeds;
    let named = [
        ("step_s", step_s),
        ("request_s", request_s),
        ("context_s", context_s),
        ("token_s", token_s),
        ("pair_s", pair_s),
    ];
    let settings = named.map(|(name, speed)| format!("{name} = {}", number(speed)));
    format!("{{ {} }}", settings.join(", "))
}
