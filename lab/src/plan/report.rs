//! The answer of a plan: a table with its assumptions, or the same as JSON.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use weft_types::ByteSize;

use super::fleet::{Case, Figures, Fleet, Size, size, span_s};
use super::source::{ANSWER_TOKENS, Load};
use crate::table::{Table, brief_time, counted, printable};
use crate::workload::{Prefixes, TOKENS_MAX};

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
    pub(super) requests: usize,
    pub(super) prompt_tokens: u64,
    /// From the first arrival to the last, in seconds; in a closed loop, as far as the trace says.
    pub(super) span_s: f64,
    /// Hit rate of an infinite cache; `None` if the trace does not say which prompts begin alike.
    pub(super) infinite_cache: Option<f64>,
    /// Engines without weft.
    pub(super) engines: usize,
    pub(super) gpus: u32,
    pub(super) without_weft: Figures,
    pub(super) rows: Vec<Row>,
    pub(super) assumptions: Vec<String>,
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
        let has_prefixes = load.prefixes != Prefixes::Unknown;
        let mut cases = Vec::new();
        if has_prefixes {
            cases.extend(sizes.iter().map(|size| Case::Size(*size)));
        } else {
            cases.extend(SHARES.map(|share| Case::Common { share, workload: load.with_common(share) }));
        }
        let without_weft = fleet.alone(&load.workload)?;
        let results = fleet.compare(&load.workload, &without_weft, &cases)?;
        let count = |engines: usize| u32::try_from(engines).unwrap_or(u32::MAX) * of.gpus;
        let engines = fleet.setup.replicas;
        let gpus = count(fleet.setup.replicas);
        let mut rows = Vec::new();
        for (case, (figures, needed)) in cases.iter().zip(results) {
            let (size, assumed_hit_rate) = match case {
                Case::Size(size) => (Some(*size), None),
                Case::Common { share, .. } => (None, Some(*share)),
            };
            let gpus_needed = count(needed);
            rows.push(Row { size, assumed_hit_rate, figures, gpus_needed, gpus_saved: gpus - gpus_needed });
        }
        Ok(Self {
            source: load.name.clone(),
            requests: load.workload.requests.len(),
            prompt_tokens: load.prompt_tokens(),
            span_s: span_s(&load.workload),
            infinite_cache: has_prefixes.then(|| load.workload.bound()),
            engines,
            gpus,
            without_weft,
            rows,
            assumptions: assumptions(load, fleet, of),
        })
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
    if load.prefixes != Prefixes::Unknown {
        all.push(format!(
            "Memory and disk are those of each host, which has up to {}. Hosts fetch from each other at {} GB/s",
            counted(setup.node_replicas, "engine"),
            setup.peer_bytes_per_s / 1e9
        ));
        all.push("All caches are empty at first: a longer trace has a higher hit rate".to_owned());
    }
    all.push(
        "GPUs are the fewest with which the first token comes as soon as without weft, on average and for the slowest \
         tenth. Add your own reserve for peaks and failures"
            .to_owned(),
    );
    if load.prefixes == Prefixes::Prompts {
        all.push("Four bytes of a prompt's text count as a token".to_owned());
    }
    if !load.has_answers {
        all.push(format!("Answers have {ANSWER_TOKENS} tokens: the trace does not say how long they are"));
    }
    if load.is_closed {
        all.push("Later turns of a session are sent after the answers before them, as people and agents do".to_owned());
    }
    if load.left_out > 0 {
        let most = setup.engine.request_tokens_max(load.workload.block_tokens).min(TOKENS_MAX);
        all.push(format!("{} with more than {most} tokens are left out", counted(load.left_out, "request")));
    }
    all
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let span = brief_time(Duration::from_secs_f64(self.span_s));
        let tokens = self.prompt_tokens as f64 / 1e6;
        writeln!(
            f,
            "{}: {} requests in {span}, {tokens:.1} million prompt tokens",
            printable(&self.source),
            self.requests
        )?;
        match self.infinite_cache {
            Some(share) => writeln!(f, "An infinite cache would save {} of them\n", percent(share))?,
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
