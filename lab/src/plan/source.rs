//! The requests that a plan is made for.

use std::io::Cursor;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use weft_command::fault::Fault;
use weft_route_sim::{Engine, Turn, Workload};
use weft_types::BlockSize;

use super::metrics::Observed;
use crate::http;
use crate::replay::Loop;
use crate::workload::generate::{Mix, Shape, generate};
use crate::workload::{Prefixes, Rows, Trace, read, read_text};

/// Most blocks of all prompts together: a run with these takes some seconds. Longer traces are simulated in larger blocks.
const BLOCKS_MAX: u64 = 4_000_000;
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
    pub(super) workload: Workload,
    pub(super) prefixes: Prefixes,
    /// Requests that are too large for an engine.
    pub(super) left_out: usize,
    /// Whether it says how long the answers are.
    pub(super) has_answers: bool,
    /// Whether later turns of a session follow the answers before them.
    pub(super) is_closed: bool,
}

/// Which requests to take, and how.
#[derive(Debug)]
pub(super) struct Taken {
    pub(super) block_tokens: u32,
    pub(super) requests: usize,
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
        let file = |error| Fault::File(Box::new(error));
        let (name, trace) = match source {
            Source::Trace(path) if path == Path::new("builtin") => ("a generated trace".to_owned(), generated(taken)),
            Source::Trace(path) => (path.display().to_string(), read(path, taken.block_tokens).map_err(file)?),
            Source::Engines(observed) => {
                let saved = 100.0 * observed.hit_rate();
                (format!("the engines, whose own caches save {saved:.1} % today"), observed.trace())
            }
            Source::Router(router, text) => {
                let name = format!("router {router}");
                let text = Box::new(Cursor::new(text.clone().into_bytes()));
                let trace = read_text(Path::new(&name), text, taken.block_tokens).map_err(file)?;
                (name, trace)
            }
        };
        let Trace { mut rows, block_tokens, prefixes } = trace;
        if rows.is_empty() {
            let wrong = match source {
                Source::Router(..) => format!("{name} has answered no requests yet"),
                _ => format!("{name} has no requests"),
            };
            return Err(Fault::Usage(wrong).into());
        }
        let has_answers = rows.iter().any(|row| row.output_length > 0);
        if !has_answers {
            for row in &mut rows {
                row.output_length = ANSWER_TOKENS;
            }
        }
        let has_thoughts = rows.iter().any(|row| row.think_ms > 0);
        let is_closed = taken.arrivals.map_or(has_thoughts, |arrivals| arrivals == Loop::Closed);
        let mut rows = Rows::new(name, rows, is_closed, block_tokens)?;
        rows.truncate(taken.requests);
        let times = rows.blocks().div_ceil(BLOCKS_MAX).max(u64::from(BlockSize::DEFAULT.get().div_ceil(block_tokens)));
        let times = u32::try_from(times)?;
        let tokens_max = engine.request_tokens_max(block_tokens * times);
        let all = rows.len();
        let workload = rows.at(taken.speed, tokens_max).coarser(times);
        let left_out = all - workload.requests.len();
        if workload.requests.is_empty() {
            let wrong = format!(
                "{}: all {all} requests need more than the {tokens_max} tokens that an engine's GPUs hold: choose more \
                 --gpus, or larger ones",
                rows.name
            );
            return Err(Fault::Usage(wrong).into());
        }
        Ok(Self { name: rows.name, workload, prefixes, left_out, has_answers, is_closed })
    }

    /// Tokens of all prompts.
    pub(super) fn prompt_tokens(&self) -> u64 {
        self.workload.requests.iter().map(|request| u64::from(request.input_tokens)).sum()
    }

    /// The same requests, if this share of each prompt was the same in all of them.
    pub(super) fn with_common(&self, share: f64) -> Workload {
        /// Small blocks, so that short prompts have some, too.
        const BLOCK_TOKENS: u32 = 64;
        let turns = self.workload.requests.iter().map(|request| Turn {
            after_s: request.after_s,
            session: request.session,
            input_tokens: request.input_tokens,
            output_tokens: request.output_tokens,
            calls_tool: request.calls_tool,
            blocks: (0..(share * f64::from(request.input_tokens / BLOCK_TOKENS)).round() as u64).collect(),
        });
        Workload::new(turns, BLOCK_TOKENS)
    }
}

fn generated(taken: &Taken) -> Trace {
    let shape = Shape {
        seed: SEED,
        requests: GENERATED,
        span: Duration::from_secs(3600),
        length_scale: 1.0,
        block_tokens: taken.block_tokens,
        mix: Mix::default(),
    };
    Trace { rows: generate(&shape), block_tokens: taken.block_tokens, prefixes: Prefixes::Named }
}
