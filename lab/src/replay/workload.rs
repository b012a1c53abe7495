//! A workload that is ready for replay: its rows in order of arrival, and how to make a request from each.
//!
//! Requests are made when they are due, not in advance: as text, a trace of an hour is gigabytes.

use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};
use weft_tokens::ModelFiles;
use weft_types::BlockSize;

use crate::workload::generate::{self, Shape};
use crate::workload::{self, Bound, BoundCounter, Expander, Row};

/// Where rows come from.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    /// A trace file. If it names blocks, they have `block_tokens` tokens each.
    File { path: PathBuf, block_tokens: u32 },
    /// The generator.
    Generated(Shape),
    /// Rows that are there already.
    Rows { rows: Vec<Row>, block_tokens: u32 },
}

/// Which API carries the prompts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Api {
    /// `/v1/completions`, prompts as token ids.
    Completions,
    /// `/v1/chat/completions`, prompts as one message whose text has the same tokens.
    Chat,
}

/// Input of [`Workload::prepare`].
#[derive(Debug)]
pub(crate) struct Preparation<'a> {
    pub(crate) source: Source,
    /// Most requests to take, starting with the earliest.
    pub(crate) requests: usize,
    pub(crate) api: Api,
    /// Seed of the words, and of the arrivals inside a step.
    pub(crate) seed: u64,
    pub(crate) files: Arc<ModelFiles>,
    /// Model name in the requests.
    pub(crate) model: &'a str,
    /// Size of the blocks that the bound counts: weft's, not the trace's.
    pub(crate) block_size: BlockSize,
}

/// A workload that can be replayed, any number of times.
#[derive(Debug)]
pub(crate) struct Workload {
    rows: Vec<Row>,
    /// Arrival of each row since the first.
    arrivals: Vec<Duration>,
    expander: Expander,
    files: Arc<ModelFiles>,
    model: String,
    api: Api,
    is_streamed: bool,
    /// Some of its requests are chats whose answers call a tool.
    has_tool: bool,
    block_size: BlockSize,
    /// Bound of each row.
    bounds: Vec<Bound>,
}

#[derive(Serialize)]
struct Body<'a> {
    model: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    prompt: Option<&'a [u32]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<[Message; 1]>,
    max_tokens: u32,
    ignore_eos: bool,
    /// The same in all requests, because chat templates put them first. vLLM refuses a `tool_choice` without them.
    #[serde(skip_serializing_if = "Option::is_none")]
    tools: Option<[Value; 1]>,
    /// Whether the answer calls the tool.
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_choice: Option<Value>,
    stream: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream_options: Option<StreamOptions>,
}

#[derive(Serialize)]
struct Message {
    role: &'static str,
    content: String,
}

#[derive(Serialize)]
struct StreamOptions {
    include_usage: bool,
}

impl Workload {
    /// Reads or generates the rows, and counts the bound.
    pub(crate) fn prepare(preparation: Preparation<'_>) -> anyhow::Result<Self> {
        let Preparation { source, requests, api, seed, files, model, block_size } = preparation;
        ensure!(requests > 0, "--requests 0: expected at least 1");
        let (mut rows, block_tokens) = match source {
            Source::File { path, block_tokens } => {
                let (rows, block_tokens) = workload::read(&path, block_tokens)?;
                ensure!(
                    !rows.is_empty(),
                    "trace {}: no request in it: expected one JSON object a line",
                    path.display()
                );
                (rows, block_tokens)
            }
            Source::Generated(shape) => (generate::generate(&shape), shape.block_tokens),
            Source::Rows { rows, block_tokens } => (rows, block_tokens),
        };
        let mut arrivals = workload::spread(&mut rows, seed);
        rows.truncate(requests);
        arrivals.truncate(requests);
        let expander = Expander::new(&files, block_tokens, seed)?;
        let model = model.to_owned();
        let bounds = Vec::new();
        let has_tool = api == Api::Chat && rows.iter().any(|row| row.calls_tool);
        let mut workload =
            Self { rows, arrivals, expander, files, model, api, is_streamed: true, has_tool, block_size, bounds };
        workload.bounds = workload.count()?;
        Ok(workload)
    }

    /// Sets whether answers are streamed, as they are by default, or come in one piece.
    pub(crate) fn streamed(self, is_streamed: bool) -> Self {
        Self { is_streamed, ..self }
    }

    /// Leaves out requests whose prompt and answer together have more than `tokens_max` tokens. Returns their number.
    pub(crate) fn leave_out_over(&mut self, tokens_max: u64) -> anyhow::Result<usize> {
        let before = self.len();
        let rows = mem::take(&mut self.rows);
        let arrivals = mem::take(&mut self.arrivals);
        let kept = rows.into_iter().zip(arrivals).filter(|(row, _)| row.tokens() <= tokens_max);
        (self.rows, self.arrivals) = kept.unzip();
        self.bounds = self.count()?;
        Ok(before - self.len())
    }

    /// Number of requests.
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn rows(&self) -> &[Row] {
        &self.rows
    }

    /// Whether request `number` brings the result of a tool that the answer before it called.
    pub(crate) fn is_after_tool(&self, number: usize) -> bool {
        let row = &self.rows[number];
        let before = |other: &&Row| other.session_id == row.session_id && other.turn + 1 == row.turn;
        row.turn > 0
            && row.session_id.is_some()
            && self.rows[..number].iter().rev().find(before).is_some_and(|other| other.calls_tool)
    }

    /// When request `number` arrives, counted from the first.
    pub(crate) fn arrival(&self, number: usize) -> Duration {
        self.arrivals[number]
    }

    /// From the first arrival to the last.
    pub(crate) fn span(&self) -> Duration {
        self.arrivals.last().copied().unwrap_or_default()
    }

    /// What an infinite cache would reach on the prompts as the engine tokenises them.
    pub(crate) fn bound(&self) -> Bound {
        let mut all = Bound::default();
        for bound in &self.bounds {
            all += *bound;
        }
        all
    }

    /// What an infinite cache would reach on request `number` alone.
    pub(crate) fn bound_of(&self, number: usize) -> Bound {
        self.bounds[number]
    }

    /// Tokens of the blocks that [`Workload::rows`] name.
    pub(crate) fn trace_block_tokens(&self) -> u32 {
        self.expander.block_tokens()
    }

    /// Path of the API.
    pub(crate) fn path(&self) -> &'static str {
        match self.api {
            Api::Completions => "/v1/completions",
            Api::Chat => "/v1/chat/completions",
        }
    }

    /// Body of request `number`.
    pub(crate) fn body(&self, number: usize) -> anyhow::Result<Bytes> {
        let row = &self.rows[number];
        let tokens = self.expander.prompt(number, row);
        let text = match self.api {
            Api::Completions => None,
            Api::Chat => Some(self.files.decode(&tokens).context("cannot write a prompt as text")?),
        };
        let tool = |function: Value| json!({"type": "function", "function": function});
        let choice = || if row.calls_tool { tool(json!({"name": "bash"})) } else { json!("none") };
        let body = Body {
            model: &self.model,
            prompt: text.is_none().then_some(&tokens),
            messages: text.map(|content| [Message { role: "user", content }]),
            max_tokens: row.output_length.max(1),
            ignore_eos: true,
            tools: self
                .has_tool
                .then(|| [tool(json!({"name": "bash", "parameters": {"type": "object", "properties": {}}}))]),
            tool_choice: self.has_tool.then(choice),
            stream: self.is_streamed,
            stream_options: self.is_streamed.then_some(StreamOptions { include_usage: true }),
        };
        Ok(serde_json::to_vec(&body)?.into())
    }

    fn count(&self) -> anyhow::Result<Vec<Bound>> {
        let mut counter = BoundCounter::new(self.block_size);
        let mut bounds = Vec::with_capacity(self.rows.len());
        for (number, row) in self.rows.iter().enumerate() {
            let tokens = match self.api {
                Api::Completions => self.expander.prompt(number, row),
                Api::Chat => self.files.chat_prompt(&self.body(number)?)?,
            };
            bounds.push(counter.add(&tokens));
        }
        Ok(bounds)
    }
}
