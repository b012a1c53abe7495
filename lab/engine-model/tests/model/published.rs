//! Compares the presets with published measurements of real engines, all with 16-bit weights and KV cache.
//!
//! `cargo test -p weft-engine-model published -- --nocapture` prints the table of `docs/engine-model.md`.

#![expect(clippy::unwrap_used, reason = "a panic shows where a test failed")]

use std::sync::Arc;

use weft_engine_model::{Engine, Gpu, Limits, Model, Request, kv_tokens, speeds};

/// Largest ratio between a preset and a measurement. Engines differ by as much: on an A100 under full load, vLLM 0.20 is
/// 1.45 times as fast as vLLM 0.7, with which some of these measurements were made.
const RATIO_MAX: f64 = 1.5;
/// Largest ratio between the two at the median of all measurements: presets are neither too fast nor too slow.
const MEDIAN_RATIO_MAX: f64 = 1.1;
const BLOCK_TOKENS: u32 = 16;

/// A model on so many GPUs.
#[derive(Clone, Copy)]
struct Pair(&'static str, &'static str, u32);

/// One request at a time.
struct Single {
    pair: Pair,
    prompt_tokens: u32,
    first_ms: Option<f64>,
    /// Milliseconds for each further token.
    token_ms: f64,
}

/// Requests of equal length, more than the engine can run at once.
struct Full {
    pair: Pair,
    prompt_tokens: u32,
    output_tokens: u32,
    /// Tokens of all answers.
    tokens_per_s: f64,
}

const fn single(pair: Pair, prompt_tokens: u32, first_ms: Option<f64>, token_ms: f64) -> Single {
    Single { pair, prompt_tokens, first_ms, token_ms }
}

const fn full(pair: Pair, prompt_tokens: u32, output_tokens: u32, tokens_per_s: f64) -> Full {
    Full { pair, prompt_tokens, output_tokens, tokens_per_s }
}

/// Measurements of vLLM.
///
/// Source: <https://github.com/FreedomIntelligence/AccelMark>, `results/verified`, medians of the scenario `interactive`
/// of the suites A, B and D, by vLLM 0.20.1 on the A100 and 0.7.3 on the others. It measured Llama 3, whose layers and
/// sizes are those of Llama 3.1. The short prompt on the H100 is from
/// <https://github.com/yobitelcomm/bench/blob/main/docs/recipes/concurrency-sweep.md>, by vLLM 0.21. Of short prompts,
/// only the time per token is compared: the time to the first one is mostly that of the server and its client.
const SINGLE: &[Single] = &[
    single(Pair("llama-3.1-8b", "l4", 1), 213, None, 61.20),
    single(Pair("llama-3.1-8b", "a100", 1), 213, None, 10.77),
    single(Pair("llama-3.1-8b", "h100", 1), 213, None, 6.48),
    single(Pair("llama-3.1-8b", "h200", 1), 213, None, 7.62),
    single(Pair("llama-3.1-70b", "h200", 8), 213, None, 12.29),
    single(Pair("llama-3.1-8b", "a100", 1), 28_650, Some(3178.55), 13.10),
    single(Pair("llama-3.1-8b", "h100", 1), 28_650, Some(1076.72), 11.88),
];

/// Measurements of TensorRT-LLM 0.12.
///
/// Source: <https://github.com/NVIDIA/TensorRT-LLM/blob/31ac30e/docs/source/performance/perf-overview.md>, the columns
/// with the precision `Mixed`, for Llama 3.
const FULL: &[Full] = &[
    full(Pair("llama-3.1-8b", "h100", 1), 128, 128, 15_567.44),
    full(Pair("llama-3.1-8b", "h100", 1), 128, 2048, 8817.39),
    full(Pair("llama-3.1-8b", "h100", 1), 2048, 128, 1852.48),
    full(Pair("llama-3.1-8b", "h100", 1), 2048, 2048, 3986.83),
    full(Pair("llama-3.1-8b", "a100", 1), 128, 128, 6586.88),
    full(Pair("llama-3.1-8b", "a100", 1), 128, 2048, 4882.13),
    full(Pair("llama-3.1-8b", "a100", 1), 2048, 128, 781.63),
    full(Pair("llama-3.1-8b", "a100", 1), 2048, 2048, 2268.13),
    full(Pair("llama-3.1-70b", "h100", 4), 128, 128, 5966.47),
    full(Pair("llama-3.1-70b", "h100", 4), 128, 2048, 4736.61),
    full(Pair("llama-3.1-70b", "h100", 4), 2048, 128, 681.72),
    full(Pair("llama-3.1-70b", "h100", 4), 2048, 2048, 2379.66),
    full(Pair("llama-3.1-70b", "a100", 4), 128, 128, 2413.95),
    full(Pair("llama-3.1-70b", "a100", 4), 128, 2048, 2380.02),
    full(Pair("llama-3.1-70b", "a100", 4), 2048, 128, 278.76),
    full(Pair("llama-3.1-70b", "a100", 4), 2048, 2048, 1209.69),
];

impl Pair {
    fn engine(self) -> Engine<u32> {
        let model = Model::ALL.iter().find(|model| model.name == self.0).unwrap();
        let gpu = Gpu::ALL.iter().find(|gpu| gpu.name == self.1).unwrap();
        let blocks = (kv_tokens(model, gpu, self.2) / u64::from(BLOCK_TOKENS)) as usize;
        // TensorRT-LLM's default limits.
        let limits =
            Limits { step_tokens: 8192, requests: 2048, block_tokens: BLOCK_TOKENS, blocks, plans_ahead: true };
        Engine::new(speeds(model, gpu, self.2), limits)
    }
}

/// Runs equal requests that all arrive at once. Returns the seconds until the first token, and until the end.
fn run(pair: Pair, requests: u64, prompt_tokens: u32, output_tokens: u32) -> (f64, f64) {
    let mut engine = pair.engine();
    for number in 0..requests {
        engine.add(Request { number, turn: 0, prompt_tokens, output_tokens, blocks: Arc::from([]), loads: false });
    }
    let mut now = 0.0;
    let mut first = None;
    while let Some(seconds) = engine.begin(u32::MAX) {
        now += seconds;
        if !engine.end().is_empty() {
            first.get_or_insert(now);
        }
    }
    (first.unwrap(), now)
}

/// A measurement, and what the preset says.
struct Row {
    pair: Pair,
    what: String,
    published: f64,
    preset: f64,
}

fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    for Single { pair, prompt_tokens, first_ms, token_ms } in SINGLE {
        let output_tokens = 200;
        let (first_s, last_s) = run(*pair, 1, *prompt_tokens, output_tokens);
        if let Some(first_ms) = first_ms {
            let what = format!("{prompt_tokens}, prompts/s");
            rows.push(Row { pair: *pair, what, published: 1e3 / first_ms, preset: 1.0 / first_s });
        }
        let preset = f64::from(output_tokens - 1) / (last_s - first_s);
        let what = format!("{prompt_tokens}, tokens/s");
        rows.push(Row { pair: *pair, what, published: 1e3 / token_ms, preset });
    }
    for Full { pair, prompt_tokens, output_tokens, tokens_per_s } in FULL {
        // Enough that the beginning and the end hardly matter.
        let requests = if *output_tokens > 1000 { 1500 } else { 15_000 };
        let (_, last_s) = run(*pair, requests, *prompt_tokens, *output_tokens);
        let preset = requests as f64 * f64::from(*output_tokens) / last_s;
        let what = format!("{prompt_tokens} + {output_tokens}, full load, tokens/s");
        rows.push(Row { pair: *pair, what, published: *tokens_per_s, preset });
    }
    rows
}

#[test]
fn presets_are_near_published_measurements() {
    let mut ratios = Vec::new();
    for Row { pair: Pair(model, gpu, gpus), what, published, preset } in rows() {
        let ratio = preset / published;
        println!("| {model} | {gpus} × {gpu} | {what} | {published:.4} | {preset:.4} | {ratio:.2} |");
        ratios.push(ratio);
    }
    ratios.sort_by(f64::total_cmp);
    let near = |ratio: f64, most: f64| (1.0 / most..most).contains(&ratio);
    assert!(ratios.iter().all(|ratio| near(*ratio, RATIO_MAX)), "{ratios:?}");
    assert!(near(ratios[ratios.len() / 2], MEDIAN_RATIO_MAX), "{ratios:?}");
}
