//! The requests that a plan is made for.

use std::fs::File;
use std::io::{Cursor, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use weft_command::fault::Fault;
use weft_route_sim::{Engine, Sample};
use weft_trace::{Entry, LeftOut, Omission, Options, Prefixes, Summary, TraceError};

use super::metrics::Observed;
use super::sampler::{Earliest, Sampler, Totals, simulated_block_tokens};
use crate::http;
use crate::replay::{Loop, progress_bar};
use crate::workload::generate::{Mix, Shape, generate};
use crate::workload::{Row, Rows};

/// Requests of the generated trace, which arrive in an hour.
const GENERATED: usize = 12_000;
/// Tokens of an answer if a trace does not say how long they are: about the median of Mooncake's conversations.
pub(super) const ANSWER_TOKENS: u32 = 350;
/// Seed of the generated trace.
const SEED: u64 = 1;

/// Where the requests come from.
#[derive(Debug)]
pub(super) enum Source {
    /// A file, or `builtin`.
    Trace(PathBuf),
    /// A router, with its answer.
    Router(SocketAddr, String),
    /// Engines, of which only the metrics are known.
    Engines(Observed),
}

/// Requests to simulate, and what is known of them.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) name: String,
    pub(super) summary: Summary,
    /// Of the whole log.
    pub(super) totals: Totals,
    /// Hit rate of an infinite cache in the whole log.
    pub(super) bound: f64,
    /// From the log's first arrival to its last, in seconds, at the chosen speed.
    pub(super) span_s: f64,
    pub(super) sample: Sample,
    /// Share of the log's prompt tokens that the sample has.
    pub(super) share: f64,
    /// Whether it says how long the answers are.
    pub(super) has_answers: bool,
    /// Whether later turns of a session follow the answers before them.
    pub(super) is_closed: bool,
}

/// Which requests to take, and how.
#[derive(Debug)]
pub(super) struct Taken {
    pub(super) options: Options,
    pub(super) requests: Option<usize>,
    /// Share of the conversations, if the user has chosen one.
    pub(super) share: Option<f64>,
    pub(super) arrivals: Option<Loop>,
    pub(super) speed: f64,
}

/// Asks a router for its last requests.
pub(super) async fn of_router(router: SocketAddr) -> anyhow::Result<String> {
    let url = format!("http://{router}/trace");
    match http::get(&url).await.context("is this the router's admin address (port 7421)?")? {
        (200, text) => Ok(text),
        (status, _) => {
            let wrong = format!("{url} answers {status}: expected the admin address of a router of this release");
            Err(Fault::Usage(wrong).into())
        }
    }
}

impl Load {
    pub(super) fn read(source: &Source, taken: &Taken, engine: &Engine) -> anyhow::Result<Self> {
        let mut sampler = Sampler::new(*engine, taken.share);
        let mut earliest = taken.requests.map(|most| Earliest { most, entries: Vec::new() });
        let mut add = |entry| match &mut earliest {
            Some(earliest) => earliest.add(entry),
            None => sampler.add(entry),
        };
        let (name, mut summary) =
            source.stream(&taken.options, &mut add).map_err(|error| Fault::File(Box::new(error)))?;
        if let Some(mut earliest) = earliest {
            earliest.trim();
            for entry in earliest.entries {
                sampler.add(entry);
            }
        }
        let block_tokens = simulated_block_tokens(summary.block_tokens);
        let reused_tokens = sampler.reused_blocks() * u64::from(block_tokens);
        let Sampler { mut kept, totals, .. } = sampler;
        let Totals { too_large, tokens_max, .. } = totals;
        let has_answers = totals.outputs.sum() > 0;
        let room = engine.request_tokens_max(block_tokens).min(tokens_max);
        kept.retain(|(_, entry)| entry.row.tokens() <= room);
        if kept.is_empty() {
            return Err(Fault::Usage(why_empty(source, &name, &totals)).into());
        }
        if too_large > 0 {
            let first = format!("over {tokens_max} tokens");
            summary.left_out.push(LeftOut { reason: Omission::TooLarge, rows: too_large, first });
        }
        kept.sort_by(|(_, a), (_, b)| a.time.total_cmp(&b.time));
        let seconds = |time: f64| time * summary.unit_ms / 1e3 / taken.speed;
        let first_s = seconds(kept[0].1.time - totals.earliest);
        let (conversations, mut rows): (Vec<u32>, Vec<Row>) =
            kept.into_iter().map(|(conversation, entry)| (conversation, entry.into_row(&summary))).unzip();
        for row in rows.iter_mut().filter(|_| !has_answers) {
            row.output_length = ANSWER_TOKENS.min((room - u64::from(row.input_length)) as u32);
        }
        let tokens: u64 = rows.iter().map(|row| u64::from(row.input_length)).sum();
        let is_closed = taken.arrivals.map_or(totals.has_think_times, |arrivals| arrivals == Loop::Closed);
        let rows = Rows::new(name, rows, is_closed, summary.block_tokens)?;
        let arrivals = rows.arrivals().iter().map(|arrival| first_s + arrival.as_secs_f64() / taken.speed);
        let arrivals: Vec<_> = conversations.into_iter().zip(arrivals).collect();
        let span_s = arrivals.last().map_or(0.0, |(_, last_s)| last_s.max(seconds(totals.latest - totals.earliest)));
        let workload = rows.at(taken.speed, room).coarser(block_tokens / summary.block_tokens);
        let all_tokens = totals.prompts.sum() as f64;
        Ok(Self {
            name: rows.name,
            bound: reused_tokens as f64 / all_tokens,
            span_s,
            sample: Sample::new(workload, &arrivals, span_s),
            share: tokens as f64 / all_tokens,
            summary,
            totals,
            has_answers,
            is_closed,
        })
    }
}

fn why_empty(source: &Source, name: &str, totals: &Totals) -> String {
    let Totals { requests, too_large, tokens_max, .. } = totals;
    match source {
        _ if *requests > 0 => format!("{name}: none of its {requests} requests is in the sample: raise --sample"),
        _ if *too_large > 0 => format!(
            "{name}: all {too_large} requests need more than the {tokens_max} tokens that an engine's GPUs hold: choose \
             more --gpus, or larger ones"
        ),
        Source::Router(..) => format!("{name} has answered no requests yet"),
        _ => format!("{name} has no requests"),
    }
}

impl Source {
    /// Passes on each request. Returns the name of the source, and how it was read.
    fn stream(&self, options: &Options, each: &mut dyn FnMut(Entry)) -> Result<(String, Summary), TraceError> {
        match self {
            Self::Trace(path) if path == Path::new("builtin") => {
                let block_tokens = options.block_tokens.unwrap_or(512);
                let span = Duration::from_secs(3600);
                let shape = Shape {
                    seed: SEED,
                    requests: GENERATED,
                    span,
                    length_scale: 1.0,
                    block_tokens,
                    mix: Mix::default(),
                };
                let summary = generated(generate(&shape), block_tokens, Prefixes::Named, "public traces", each);
                Ok(("a generated trace".to_owned(), summary))
            }
            Self::Trace(path) => {
                let file = File::open(path).map_err(|error| TraceError::Read(path.clone(), error))?;
                let bar = progress_bar(file.metadata().map_or(0, |file| file.len()), "reading bytes");
                let summary = weft_trace::stream(path, Box::new(bar.wrap_read(file)), options, each);
                bar.finish_and_clear();
                Ok((path.display().to_string(), summary?))
            }
            Self::Engines(observed) => {
                let name = format!("the engines, whose own caches save {:.1} % today", 100.0 * observed.hit_rate());
                Ok((name, generated(observed.trace(), 64, Prefixes::Unknown, "the engines' metrics", each)))
            }
            Self::Router(router, text) => {
                let name = format!("router {router}");
                let text: Box<dyn Read + Send> = Box::new(Cursor::new(text.clone()));
                let summary = weft_trace::stream(Path::new(&name), text, options, each)?;
                Ok((name, summary))
            }
        }
    }
}

/// Passes on rows that were drawn from the statistics of `origin`.
fn generated(
    rows: Vec<Row>,
    block_tokens: u32,
    prefixes: Prefixes,
    origin: &str,
    each: &mut dyn FnMut(Entry),
) -> Summary {
    for row in rows {
        each(Entry { time: row.timestamp as f64, row, block_tokens });
    }
    Summary {
        format: "generated".to_owned(),
        times: "random".to_owned(),
        lengths: format!("as in {origin}"),
        unit_ms: 1.0,
        block_tokens,
        prefixes,
        left_out: Vec::new(),
        notes: Vec::new(),
    }
}
