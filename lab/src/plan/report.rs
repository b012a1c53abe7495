//! The answer of a plan: a table with its assumptions, or the same as JSON.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use weft_trace::{LeftOut, Prefixes};
use weft_types::ByteSize;

use super::fleet::{Case, Figures, Fleet, Size, size, span_s};
use super::sampler::Lengths;
use super::source::{ANSWER_TOKENS, Load};
use crate::table::{Table, brief_time, counted, printable};

/// Shares of each prompt that are assumed to be cached if a trace does not say which prompts begin alike.
const SHARES: [f64; 4] = [0.25, 0.5, 0.75, 0.9];

/// Engines in words.
#[derive(Debug)]
pub(super) struct Engines {
    /// Model and GPUs.
    pub(super) name: String,
    /// GPUs of each.
    pub(super) gpus: u32,
    /// Whether their number is not the user's.
    pub(super) are_guessed: bool,
}

/// The answer.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// The trace, or the router.
    pub(super) source: String,
    pub(super) understood: Understood,
    /// Of the whole log, as are the next three.
    pub(super) requests: usize,
    pub(super) prompt_tokens: u64,
    /// From the first arrival to the last, in seconds; in a closed loop, as far as the trace says.
    pub(super) span_s: f64,
    /// Hit rate of an infinite cache; `None` if the trace does not say which prompts begin alike.
    pub(super) infinite_cache: Option<f64>,
    /// Engines without weft.
    pub(super) engines: usize,
    pub(super) gpus: u32,
    /// `None` if all requests and engines are simulated.
    pub(super) sample: Option<Sampled>,
    pub(super) without_weft: Figures,
    pub(super) rows: Vec<Row>,
    pub(super) assumptions: Vec<String>,
}

/// How the source was read.
#[derive(Debug, Serialize)]
pub(super) struct Understood {
    format: String,
    times: String,
    lengths: String,
    /// From the first time in the log to the last, in seconds.
    span_s: f64,
    requests_per_s: f64,
    prompt_tokens: Spread,
    /// `None` if the log does not say.
    output_tokens: Option<Spread>,
    left_out: Vec<LeftOut>,
    notes: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Spread {
    p50: u32,
    p99: u32,
}

/// What is simulated instead of the whole.
#[derive(Debug, Serialize)]
pub(super) struct Sampled {
    pub(super) requests: usize,
    /// Of the prompt tokens.
    share: f64,
    engines: usize,
    span_s: f64,
    /// Hit rate of an infinite cache. It differs from the log's by chance, and by reuse that the sample is too short for.
    infinite_cache: Option<f64>,
}

/// One size of memory and disk or, without prefixes in the trace, one assumed share.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    /// For each host.
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    pub(super) size: Option<Size>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) assumed_hit_rate: Option<f64>,
    /// With as many engines as without weft.
    #[serde(flatten)]
    pub(super) figures: Figures,
    /// The fewest with which people wait no longer for the first token than without weft.
    pub(super) gpus_needed: u32,
    pub(super) gpus_saved: u32,
}

impl Report {
    /// Simulates all of it.
    pub(super) fn new(load: &Load, fleet: &Fleet, sizes: &[Size], of: &Engines) -> anyhow::Result<Self> {
        let has_prefixes = load.summary.prefixes != Prefixes::Unknown;
        let series: Vec<Vec<Case>> = if has_prefixes {
            sizes
                .chunk_by(|a, b| a.disk == b.disk)
                .map(|sizes| sizes.iter().copied().map(Case::Size).collect())
                .collect()
        } else {
            vec![SHARES.map(Case::Common).into()]
        };
        let mut without_weft = fleet.alone(load)?;
        let mut results = fleet.compare(load, &without_weft, &series)?;
        if has_prefixes && load.share < 1.0 {
            // By chance, a sample has more or less to reuse than the log, of which that is known.
            let factor = load.bound / load.sample.workload.bound().max(f64::EPSILON);
            for figures in results.iter_mut().map(|(figures, _)| figures).chain([&mut without_weft]) {
                figures.hit_rate = (factor * figures.hit_rate).min(load.bound);
            }
        }
        let count = |engines: usize| u32::try_from(engines).unwrap_or(u32::MAX) * of.gpus;
        let engines = fleet.setup.replicas;
        let gpus = count(fleet.setup.replicas);
        let mut rows = Vec::new();
        for (case, (figures, needed)) in series.iter().flatten().zip(results) {
            let (size, assumed_hit_rate) = match case {
                Case::Size(size) => (Some(*size), None),
                Case::Common(share) => (None, Some(*share)),
            };
            let gpus_needed = count(needed);
            rows.push(Row { size, assumed_hit_rate, figures, gpus_needed, gpus_saved: gpus - gpus_needed });
        }
        Ok(Self {
            source: load.name.clone(),
            understood: Understood::of(load),
            requests: load.totals.requests,
            prompt_tokens: load.totals.prompts.sum(),
            span_s: if load.share < 1.0 { load.span_s } else { span_s(&load.sample.workload) },
            infinite_cache: has_prefixes.then_some(load.bound),
            sample: (load.share < 1.0 || fleet.simulated(load) < engines).then(|| Sampled {
                requests: load.sample.workload.requests.len(),
                share: load.share,
                engines: fleet.simulated(load),
                span_s: fleet.times(load) * load.sample.span_s(),
                infinite_cache: has_prefixes.then(|| load.sample.over(fleet.times(load), 1.0).bound()),
            }),
            engines,
            gpus,
            without_weft,
            rows,
            assumptions: assumptions(load, fleet, of),
        })
    }
}

impl Understood {
    fn of(load: &Load) -> Self {
        let summary = load.summary.clone();
        let spread = |lengths: &Lengths| Spread { p50: lengths.quantile(0.5), p99: lengths.quantile(0.99) };
        Self {
            format: summary.format,
            times: summary.times,
            lengths: summary.lengths,
            span_s: load.span_s,
            requests_per_s: load.totals.requests as f64 / load.sample.span_s(),
            prompt_tokens: spread(&load.totals.prompts),
            output_tokens: load.has_answers.then(|| spread(&load.totals.outputs)),
            left_out: summary.left_out,
            notes: summary.notes,
        }
    }
}

fn assumptions(load: &Load, fleet: &Fleet, of: &Engines) -> Vec<String> {
    let setup = &fleet.setup;
    let mut all = Vec::new();
    all.push(format!(
        "Engines are simulated: {}, {:.0} prompt tokens per second, {} tokens of KV cache on its GPUs",
        of.name,
        setup.engine.tokens_per_s(),
        setup.engine.device_tokens
    ));
    if let Some(size) = &fleet.kv_size {
        all.push(format!("By --model-config, the KV cache has {:.0} bytes per token", size.token_bytes(1)));
        if fleet.tail_bytes > 0.0 {
            all.push(format!(
                "Windows and recurrent states take {:.0} bytes where a prompt ends, which adds {:.0} per stored token",
                size.tail_bytes(f64::INFINITY),
                fleet.tail_bytes
            ));
        }
    }
    if of.are_guessed {
        all.push(format!(
            "{} engines are the fewest without long queues today: say how many you have with --engines",
            setup.replicas
        ));
    }
    all.push(format!("Without weft, requests are routed by {}, and each engine has only its own cache", fleet.routing));
    if load.summary.prefixes != Prefixes::Unknown {
        all.push(format!(
            "Memory and disk are those of each host, which has up to {}. Hosts fetch from each other at {} GB/s",
            counted(setup.node_replicas, "engine"),
            setup.peer_bytes_per_s / 1e9
        ));
        if fleet.times(load) >= 1.0 {
            all.push("All caches are empty at first: a longer trace has a higher hit rate".to_owned());
        }
    }
    all.push(
        "GPUs are the fewest with which the first token comes as soon as without weft, on average and for the slowest \
         tenth. Add your own reserve for peaks and failures"
            .to_owned(),
    );
    if fleet.times(load) < 1.0 {
        let hours = brief_time(Duration::from_secs_f64(fleet.times(load) * load.sample.span_s()));
        all.push(format!(
            "The sample's conversations begin closer together than in the log. Short peaks are smoothed, and what is used \
             again after more than {hours} misses. --sample 1 simulates all conversations"
        ));
    }
    if !load.has_answers {
        all.push(format!(
            "Answers have {ANSWER_TOKENS} tokens: no field says how long they are (--column output-tokens=NAME)"
        ));
    }
    if load.is_closed {
        all.push("Later turns of a session are sent after the answers before them, as people and agents do".to_owned());
    }
    all
}

impl Report {
    /// Writes what was understood, so that a misread file shows before its results do.
    fn introduce(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Understood {
            format,
            times,
            lengths,
            span_s,
            requests_per_s,
            prompt_tokens,
            output_tokens,
            left_out,
            notes,
        } = &self.understood;
        let time = |seconds: f64| brief_time(Duration::from_secs_f64(seconds));
        let spread = |Spread { p50, p99 }: &Spread| format!("median {p50} tokens, p99 {p99}");
        let decimals = if *requests_per_s < 0.1 { 4 } else { 1 };
        let mut lines = vec![
            ("format", format.clone()),
            ("times", times.clone()),
            ("requests", format!("{} in {}, {requests_per_s:.decimals$} a second", self.requests, time(*span_s))),
            (
                "prompts",
                format!("{}; {:.1} million in all, {lengths}", spread(prompt_tokens), self.prompt_tokens as f64 / 1e6),
            ),
        ];
        lines.extend(output_tokens.iter().map(|tokens| ("responses", spread(tokens))));
        lines.extend(left_out.iter().map(|left_out| ("left out", left_out.to_string())));
        lines.extend(notes.iter().map(|note| ("note", note.clone())));
        if let Some(Sampled { requests, share, engines, span_s, infinite_cache }) = &self.sample {
            let mut sample = format!(
                "whole conversations with {requests} requests ({} of the tokens), on {engines} of {} for {}",
                percent(*share),
                counted(self.engines, "engine"),
                time(*span_s)
            );
            sample.extend(infinite_cache.map(|share| format!("; an infinite cache would save {}", percent(share))));
            lines.push(("sample", sample));
        }
        writeln!(f, "{}", printable(&self.source))?;
        for (name, text) in lines {
            writeln!(f, "  {name:<10} {}", printable(&text))?;
        }
        writeln!(f)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.introduce(f)?;
        match self.infinite_cache {
            Some(share) => writeln!(f, "An infinite cache would save {} of the prompt tokens\n", percent(share))?,
            None => writeln!(
                f,
                "It does not say which prompts begin alike, so nobody can tell how many tokens a cache would save. If this \
                 much of each prompt were cached:\n"
            )?,
        }
        let size = |bytes: ByteSize| if bytes.bytes() == 0 { "none".to_owned() } else { size(bytes) };
        let figures =
            |figures: &Figures| [percent(figures.hit_rate), seconds(figures.ttft_mean_s), seconds(figures.ttft_p90_s)];
        let heads = ["host memory", "disk", "hit rate", "first token", "90 % within", "GPUs", "saved"];
        let named = if self.infinite_cache.is_some() { 0 } else { 2 };
        let mut table = Table::new(&heads[named..]);
        let mut row = |names: [String; 2], of: &Figures, gpus: u32, saved: String| {
            let cells = names.into_iter().chain(figures(of)).chain([gpus.to_string(), saved]);
            table.row(cells.skip(named));
        };
        row(["without weft".to_owned(), String::new()], &self.without_weft, self.gpus, String::new());
        for Row { size: of, figures, gpus_needed, gpus_saved, .. } in &self.rows {
            let names = of.map_or_else(Default::default, |of| [size(of.host_memory), size(of.disk)]);
            row(names, figures, *gpus_needed, gpus_saved.to_string());
        }
        writeln!(f, "{table}")?;
        self.assumptions.iter().try_for_each(|assumption| writeln!(f, "- {assumption}"))
    }
}

pub(super) fn percent(share: f64) -> String {
    format!("{:.1} %", 100.0 * share)
}

fn seconds(seconds: f64) -> String {
    if seconds < 1.0 { format!("{:.0} ms", 1e3 * seconds) } else { format!("{seconds:.1} s") }
}
