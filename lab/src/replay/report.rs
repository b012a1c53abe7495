//! Results of a replay, and the table that compares them.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_command::client::{Answered, Failure};
use weft_types::WeftUsage;

use crate::workload::Bound;

/// Most reasons of failures that are counted separately; further ones are counted as "other".
const REASONS_MAX: usize = 16;

/// Shown in place of a figure that the server does not report.
const NOT_TOLD: &str = "not reported";

/// Result of one replay.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Requests sent.
    pub(crate) requests: u64,
    /// Failed requests by reason. Reasons that differ only in numbers are counted under the first of them.
    pub(crate) failures: BTreeMap<String, u64>,
    /// Prompt tokens of answered requests.
    pub(crate) prompt_tokens: u64,
    /// Tokens in the answers.
    pub(crate) output_tokens: u64,
    /// Prompt tokens that were not computed; `None` if no answer reports them.
    pub(crate) cached_tokens: Option<u64>,
    /// Prompt tokens by source, and bytes verified; all 0 if no answer reports them.
    pub(crate) sources: WeftUsage,
    /// What an infinite cache would have saved on the answered requests.
    pub(crate) bound: Bound,
    /// Time to first token in seconds.
    pub(crate) ttft_s: Summary,
    /// Time to the last token in seconds.
    pub(crate) e2e_s: Summary,
    /// How late requests were sent, in seconds; part of the times above.
    pub(crate) lateness_s: Summary,
    /// From the first request due to the last answer, in seconds.
    pub(crate) elapsed_s: f64,
    /// Time to first token of prompts that bring the result of a tool.
    #[serde(skip)]
    pub(crate) after_tool: Vec<Duration>,
    /// Times to first token in seconds, ascending, for plots.
    #[serde(skip)]
    pub(crate) ttft_samples_s: Vec<f64>,
}

/// Mean and percentiles of a distribution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) mean: f64,
    pub(crate) p50: f64,
    pub(crate) p90: f64,
    #[serde(default)]
    pub(crate) p95: f64,
    pub(crate) p99: f64,
}

/// Samples of a running replay.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    report: Report,
    /// The first reason of each [`kind`].
    reasons: HashMap<String, String>,
    first_token: Vec<f64>,
    last_token: Vec<f64>,
    lateness: Vec<f64>,
}

impl Tally {
    pub(crate) fn sent(&mut self, late: Duration) {
        self.report.requests += 1;
        self.lateness.push(late.as_secs_f64());
    }

    /// `bound`: that of this request alone.
    /// `after_tool`: the prompt brought the result of a tool.
    pub(crate) fn add_answer(&mut self, answer: &Answered, bound: Bound, after_tool: bool) {
        let report = &mut self.report;
        if after_tool {
            report.after_tool.push(answer.first_token);
        }
        report.bound += bound;
        report.prompt_tokens += answer.usage.prompt_tokens;
        report.output_tokens += answer.usage.completion_tokens;
        if let Some(cached) = answer.usage.reported_cached_tokens() {
            *report.cached_tokens.get_or_insert(0) += cached;
        }
        if let Some(weft) = answer.usage.weft {
            report.sources += weft;
        }
        self.first_token.push(answer.first_token.as_secs_f64());
        self.last_token.push(answer.last_token.as_secs_f64());
    }

    pub(crate) fn failed(&mut self, failure: &Failure) {
        let text = failure.to_string();
        let kind = kind(&text);
        let reason = match self.reasons.len() < REASONS_MAX || self.reasons.contains_key(&kind) {
            true => self.reasons.entry(kind).or_insert_with(|| text.chars().take(200).collect()).clone(),
            false => "other".to_owned(),
        };
        *self.report.failures.entry(reason).or_default() += 1;
    }

    pub(crate) fn failures(&self) -> usize {
        usize::try_from(self.report.failed()).unwrap_or(usize::MAX)
    }

    /// Requests answered or failed.
    pub(crate) fn done(&self) -> usize {
        self.first_token.len() + self.failures()
    }

    pub(crate) fn finish(mut self, elapsed: Duration) -> Report {
        self.report.ttft_s = Summary::of(&mut self.first_token);
        self.report.e2e_s = Summary::of(&mut self.last_token);
        self.report.lateness_s = Summary::of(&mut self.lateness);
        Report { elapsed_s: elapsed.as_secs_f64(), ttft_samples_s: self.first_token, ..self.report }
    }
}

impl Summary {
    /// Sorts and summarises the samples. All values are 0 if there are none.
    pub(crate) fn of(samples: &mut [f64]) -> Self {
        samples.sort_by(f64::total_cmp);
        let Some(last) = samples.len().checked_sub(1) else { return Self::default() };
        let at = |level: f64| samples[last.min((level * samples.len() as f64) as usize)];
        let mean = samples.iter().sum::<f64>() / samples.len() as f64;
        Self { mean, p50: at(0.5), p90: at(0.9), p95: at(0.95), p99: at(0.99) }
    }
}

impl Report {
    /// Failed requests.
    pub(crate) fn failed(&self) -> u64 {
        self.failures.values().sum()
    }

    /// Share of prompt tokens that were not computed. NaN, which is null in JSON, if no answer reports them.
    pub(crate) fn hit_rate(&self) -> f64 {
        self.cached_tokens.map_or(f64::NAN, |cached| cached as f64 / self.prompt_tokens.max(1) as f64)
    }

    /// `tokens` of one of the sources as a share of all prompt tokens. NaN if no answer reports sources.
    pub(crate) fn share(&self, tokens: u64) -> f64 {
        let reported = self.sources != WeftUsage::default();
        if reported { tokens as f64 / self.prompt_tokens.max(1) as f64 } else { f64::NAN }
    }

    /// Prompt and output tokens per second.
    pub(crate) fn tokens_per_s(&self) -> f64 {
        (self.prompt_tokens + self.output_tokens) as f64 / self.elapsed_s.max(f64::MIN_POSITIVE)
    }
}

/// A row of the comparison: its label, and how to make a cell from a report.
type Row = (&'static str, fn(&Report) -> String);

/// Compares reports side by side, one column each.
pub(crate) fn table(columns: &[(&str, &Report)]) -> String {
    let lines: &[Row] = &[
        ("requests", |r| r.requests.to_string()),
        ("  failed", |r| r.failed().to_string()),
        ("prompt tokens", |r| count(r.prompt_tokens)),
        ("  on device", |r| part(r.sources.device, r)),
        ("  from host memory", |r| part(r.sources.host, r)),
        ("  from disk", |r| part(r.sources.disk, r)),
        ("  from object store", |r| part(r.sources.object, r)),
        ("  from peers", |r| part(r.sources.peer, r)),
        ("  computed", |r| part(r.sources.computed, r)),
        ("hit rate", |r| percent(r.hit_rate())),
        ("  infinite cache", |r| percent(r.bound.share())),
        ("time to first token p50", |r| seconds(r.ttft_s.p50)),
        ("  p90", |r| seconds(r.ttft_s.p90)),
        ("  p99", |r| seconds(r.ttft_s.p99)),
        ("  mean", |r| seconds(r.ttft_s.mean)),
        ("time to last token p50", |r| seconds(r.e2e_s.p50)),
        ("block bytes verified", |r| bytes(r.sources.verified_bytes)),
        ("tokens per second", |r| count(r.tokens_per_s() as u64)),
    ];
    let mut text = String::new();
    let mut row = |label: &str, cells: Vec<String>| {
        let cells: String = cells.iter().map(|cell| format!("{cell:>22}")).collect();
        writeln!(text, "{label:<26}{cells}").expect("a string takes every write");
    };
    row("", columns.iter().map(|(name, _)| (*name).to_owned()).collect());
    for (label, cell) in lines {
        let cells: Vec<_> = columns.iter().map(|(_, report)| cell(report)).collect();
        let used = cells.iter().any(|cell| !cell.starts_with("0 ") && cell != NOT_TOLD);
        if used || !label.starts_with("  from") {
            row(label, cells);
        }
    }
    for (name, report) in columns {
        for (reason, times) in &report.failures {
            writeln!(text, "{name}: {times} failed: {reason}").expect("a string takes every write");
        }
        if report.prompt_tokens > 0 && report.cached_tokens.is_none() {
            writeln!(
                text,
                "{name}: no answer reported its cached tokens: vLLM does with --enable-prompt-tokens-details"
            )
            .expect("a string takes every write");
        }
    }
    text
}

fn part(tokens: u64, report: &Report) -> String {
    let share = report.share(tokens);
    if share.is_nan() { NOT_TOLD.to_owned() } else { format!("{} ({})", count(tokens), percent(share)) }
}

fn percent(share: f64) -> String {
    if share.is_nan() { NOT_TOLD.to_owned() } else { format!("{:.1} %", share * 100.0) }
}

fn seconds(seconds: f64) -> String {
    if seconds < 1.0 { format!("{:.0} ms", seconds * 1000.0) } else { format!("{seconds:.2} s") }
}

fn bytes(bytes: u64) -> String {
    let bytes = bytes as f64;
    let units = [("GB", 1e9), ("MB", 1e6), ("KB", 1e3)];
    units
        .iter()
        .find(|(_, scale)| bytes >= *scale)
        .map_or_else(|| format!("{bytes} B"), |(unit, scale)| format!("{:.1} {unit}", bytes / scale))
}

/// Replaces the numbers in the details of a failure, so that failures that differ only in these have the same kind.
/// Status codes are kept: they come before the details.
fn kind(text: &str) -> String {
    let (what, details) = text.split_once(": ").unwrap_or((text, ""));
    let words = details.split(|c: char| c.is_ascii_digit()).filter(|part| !part.is_empty());
    std::iter::once(what).chain(words).collect::<Vec<_>>().join("0")
}

/// Formats a number with a space between thousands.
fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_those_of_the_samples() {
        let mut samples: Vec<f64> = (0..1000).rev().map(f64::from).collect();
        assert_eq!(Summary::of(&mut samples), Summary { mean: 499.5, p50: 500.0, p90: 900.0, p95: 950.0, p99: 990.0 });
        assert_eq!(Summary::of(&mut [3.0]), Summary { mean: 3.0, p50: 3.0, p90: 3.0, p95: 3.0, p99: 3.0 });
        assert_eq!(Summary::of(&mut []), Summary::default());
    }

    #[test]
    fn failures_are_counted_by_reason_and_the_reasons_are_bounded() {
        let mut tally = Tally::default();
        for number in 0..40 {
            tally.failed(&Failure::BrokenOff(format!("sim-8b needs {} tokens", 98 + number)));
            tally.failed(&Failure::Connection("x".repeat(number)));
        }
        let report = tally.finish(Duration::ZERO);
        assert_eq!(report.failed(), 80);
        assert_eq!(report.failures["the answer was interrupted: sim-8b needs 98 tokens"], 40);
        assert_eq!(report.failures.len(), REASONS_MAX + 1);
    }

    #[test]
    fn tables_show_what_was_used_and_spare_what_was_not() {
        let report = Report {
            prompt_tokens: 1_234_567,
            cached_tokens: Some(617_283),
            sources: WeftUsage { host: 617_283, computed: 617_284, verified_bytes: 2_000_000, ..WeftUsage::default() },
            ..Report::default()
        };
        let other = Report { prompt_tokens: 1000, ..Report::default() };
        let text = table(&[("with weft", &report), ("other", &other)]);
        assert!(text.contains("617 283 (50.0 %)") && text.contains("2.0 MB"), "{text}");
        assert!(!text.contains("from disk"), "{text}");
        let hits = text.lines().find(|line| line.starts_with("hit rate")).unwrap();
        assert!(
            hits.ends_with("not reported") && text.contains("other: no answer reported its cached tokens"),
            "{text}"
        );
    }
}
