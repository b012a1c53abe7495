//! The load of running engines, from the counters that vLLM and SGLang publish. They say how many requests come and how
//! long these are, but not which of them begin alike.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::try_join_all;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep_until};
use weft_command::fault::Fault;

use crate::http;
use crate::workload::Row;

/// Requests that are made from the counters.
const REQUESTS: usize = 3000;
/// Seed of their arrivals and lengths.
const SEED: u64 = 1;
/// Names of each counter: that of vLLM 0.35 (`vllm/v1/metrics/loggers.py`), then that of SGLang 0.5
/// (`sglang/srt/observability/metrics_collector.py`).
const ANSWERED: [&str; 2] = ["vllm:request_success_total", "sglang:num_requests_total"];
const PROMPT: [&str; 2] = ["vllm:prompt_tokens_total", "sglang:prompt_tokens_total"];
const OUTPUT: [&str; 2] = ["vllm:generation_tokens_total", "sglang:generation_tokens_total"];
const CACHED: [&str; 2] = ["vllm:prefix_cache_hits_total", "sglang:cached_tokens_total"];
/// Histograms of the lengths. SGLang has them only if it was told to.
const PROMPTS: [&str; 2] = ["vllm:request_prompt_tokens_bucket", "sglang:prompt_tokens_histogram_bucket"];
const OUTPUTS: [&str; 2] = ["vllm:request_generation_tokens_bucket", "sglang:generation_tokens_histogram_bucket"];

/// What the engines did while they were watched.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Observed {
    seconds: f64,
    counters: Counters,
}

/// Sums over all engines, models and other labels.
#[derive(Clone, Debug, Default, PartialEq)]
struct Counters {
    /// By name.
    sums: BTreeMap<String, f64>,
    /// By name, and by the upper end of the bucket, whose bits are in the order of the numbers.
    buckets: BTreeMap<(String, u64), f64>,
}

/// Watches the engines at these URLs.
pub(super) async fn watch(urls: &[String], time: Duration) -> anyhow::Result<Observed> {
    let began = Instant::now();
    let before = read(urls).await?;
    eprintln!("watching the metrics for {}", humantime::format_duration(time));
    sleep_until(began + time).await;
    let seconds = began.elapsed().as_secs_f64();
    let after = read(urls).await?;
    let observed = Observed { seconds, counters: after.since(&before) };
    if observed.counters.of(ANSWERED) < 1.0 {
        let wrong = "the engines answered no request while they were watched: watch them for longer, with --watch 10m";
        return Err(Fault::Usage(wrong.to_owned()).into());
    }
    Ok(observed)
}

async fn read(urls: &[String]) -> anyhow::Result<Counters> {
    let mut all = Counters::default();
    for text in try_join_all(urls.iter().map(|url| one(url))).await? {
        all.add(&text);
    }
    Ok(all)
}

async fn one(url: &str) -> anyhow::Result<String> {
    let url = format!("{}/metrics", url.trim_end_matches('/').trim_end_matches("/metrics"));
    let (status, text) =
        http::get(&url).await.context("is this the URL of an engine, such as http://10.0.0.7:8000?")?;
    let is_known = PROMPT.iter().any(|name| text.contains(name));
    if status != 200 || !is_known {
        let wrong = format!(
            "{url} answers {status} without the metrics of vLLM or SGLang: expected an engine's URL. SGLang needs \
             --enable-metrics"
        );
        return Err(Fault::Usage(wrong).into());
    }
    Ok(text)
}

impl Counters {
    /// Adds the metrics of an engine, in Prometheus' text format.
    fn add(&mut self, text: &str) {
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.trim_end().rsplit_once(' ') else { continue };
            let Ok(value) = value.parse::<f64>() else { continue };
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let bound = labels.split_once("le=\"").and_then(|(_, rest)| rest.split('"').next()?.parse::<f64>().ok());
            match bound {
                Some(bound) => *self.buckets.entry((name.to_owned(), bound.to_bits())).or_default() += value,
                None => *self.sums.entry(name.to_owned()).or_default() += value,
            }
        }
    }

    /// What was counted since an earlier reading. An engine that restarted meanwhile begins at 0.
    fn since(mut self, before: &Self) -> Self {
        for (name, sum) in &mut self.sums {
            *sum = (*sum - before.sums.get(name).copied().unwrap_or(0.0)).max(0.0);
        }
        for (bucket, count) in &mut self.buckets {
            *count = (*count - before.buckets.get(bucket).copied().unwrap_or(0.0)).max(0.0);
        }
        self
    }

    fn of(&self, names: [&str; 2]) -> f64 {
        names.iter().filter_map(|name| self.sums.get(*name)).sum()
    }

    /// Draws lengths with this mean, spread as in the histogram if there is one.
    fn lengths(&self, names: [&str; 2], mean: f64, dice: &mut impl RngExt) -> Vec<f64> {
        let in_name = |name: &str| {
            let from = (name.to_owned(), 0);
            let buckets = self.buckets.range(from..).take_while(move |((other, _), _)| other == name);
            buckets.map(|((_, bound), count)| (f64::from_bits(*bound), *count)).collect::<Vec<_>>()
        };
        let buckets =
            names.iter().map(|name| in_name(name)).find(|buckets| buckets.last().is_some_and(|last| last.1 > 0.0));
        let Some(buckets) = buckets else { return vec![mean; REQUESTS] };
        let all = buckets.last().map_or(0.0, |last| last.1);
        let mut lengths = Vec::with_capacity(REQUESTS);
        for _ in 0..REQUESTS {
            let rank = dice.random_range(0.0..all);
            let at = buckets.iter().position(|(_, count)| *count > rank).unwrap_or(buckets.len() - 1);
            let lower = if at == 0 { 1.0 } else { buckets[at - 1].0 };
            // The last bucket has no upper end.
            let upper = if buckets[at].0.is_finite() { buckets[at].0.max(lower) } else { 2.0 * lower };
            lengths.push(lower * (upper / lower).powf(dice.random_range(0.0..1.0)));
        }
        // The buckets are wide: what they miss of the mean is corrected.
        let scale = mean * REQUESTS as f64 / lengths.iter().sum::<f64>();
        lengths.into_iter().map(|length| length * scale).collect()
    }
}

impl Observed {
    /// Share of the prompt tokens that the engines' own caches had.
    pub(super) fn hit_rate(&self) -> f64 {
        (self.counters.of(CACHED) / self.counters.of(PROMPT).max(1.0)).min(1.0)
    }

    /// Requests as many and as long, which arrive at random.
    pub(super) fn trace(&self) -> Vec<Row> {
        let mut dice = ChaCha8Rng::seed_from_u64(SEED);
        let answered = self.counters.of(ANSWERED);
        let inputs = self.counters.lengths(PROMPTS, self.counters.of(PROMPT) / answered, &mut dice);
        let outputs = self.counters.lengths(OUTPUTS, self.counters.of(OUTPUT) / answered, &mut dice);
        let gap_ms = 1000.0 * self.seconds / answered;
        let mut at_ms = 0.0;
        let mut rows = Vec::with_capacity(REQUESTS);
        for (input, output) in inputs.into_iter().zip(outputs) {
            at_ms -= gap_ms * dice.random_range(f64::MIN_POSITIVE..1.0).ln();
            rows.push(Row {
                timestamp: at_ms as u64,
                input_length: input.round().max(1.0) as u32,
                output_length: output.round().max(1.0) as u32,
                hash_ids: Vec::new(),
                session_id: None,
                turn: 0,
                think_ms: 0,
                calls_tool: false,
            });
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metrics(times: u32) -> Counters {
        let mut counters = Counters::default();
        let text = format!(
            "# TYPE vllm:prompt_tokens_total counter\n\
             vllm:prompt_tokens_total{{engine=\"0\",model_name=\"m\"}} {}\n\
             vllm:generation_tokens_total{{engine=\"0\"}} {}.0\n\
             vllm:prefix_cache_hits_total{{engine=\"0\"}} {}\n\
             vllm:request_success_total{{finished_reason=\"stop\"}} {}\n\
             vllm:request_success_total{{finished_reason=\"length\"}} {times}\n\
             vllm:request_prompt_tokens_bucket{{le=\"100.0\"}} {times}\n\
             vllm:request_prompt_tokens_bucket{{le=\"2000.0\"}} {}\n\
             vllm:request_prompt_tokens_bucket{{le=\"+Inf\"}} {}\n",
            1000 * times,
            200 * times,
            250 * times,
            times,
            2 * times,
            2 * times
        );
        counters.add(&text);
        counters
    }

    #[test]
    fn a_trace_has_the_rate_and_the_lengths_of_the_engine() {
        let observed = Observed { seconds: 100.0, counters: metrics(30).since(&metrics(20)) };
        assert_eq!(observed.hit_rate(), 0.25);
        let rows = observed.trace();
        let mean = |of: fn(&Row) -> u32| rows.iter().map(|row| f64::from(of(row))).sum::<f64>() / rows.len() as f64;
        let input = mean(|row| row.input_length);
        let output = mean(|row| row.output_length);
        assert!((490.0..510.0).contains(&input) && output == 100.0, "{input} {output}");
        let long = rows.iter().filter(|row| row.input_length > 100).count();
        assert!((1200..2000).contains(&long), "{long} of 3000 are in the second bucket");
        let span_s = rows[REQUESTS - 1].timestamp as f64 / 1000.0;
        assert!((14_000.0..16_000.0).contains(&span_s), "20 requests in 100 s: {span_s}");
    }
}
