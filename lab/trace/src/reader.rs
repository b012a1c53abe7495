//! Makes rows of the requests of a file, and counts what it leaves out.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::blocks::{BlockMaker, Blocks, Origin};
use crate::clock::{Clock, Stamp};
use crate::names::{Field, Names};
use crate::open;
use crate::options::{Options, TimeUnit};
use crate::prompt::{self, Prompt};
use crate::records::Records;
use crate::request::{Parser, Request};
use crate::row::Row;
use crate::summary::{Flaw, LeftOut, Omission, Prefixes, Summary};

/// Tokens in a block of Mooncake's traces.
const BLOCK_TOKENS: u32 = 512;
/// Requests that show which kind of times a file has.
const FIRST_REQUESTS: usize = 32;
/// Unreadable rows that any file may have, such as one with units and a last one that is cut off.
const UNREADABLE_ALLOWED: u64 = 2;
/// Share of unreadable rows from which on they are no accidents, and the rest is no fair picture.
const UNREADABLE_SHARE_MAX: f64 = 0.05;
/// Unreadable rows from which on that share is checked before the end.
const UNREADABLE_EARLY: u64 = 10_000;
/// Share of tokens that needs a known prefix for a file to show what prompts have in common.
const KNOWN_SHARE_MIN: f64 = 0.1;
/// Time between the turns of a conversation that has no times of its own.
const TURN_MS: f64 = 30e3;
/// Most models that a note names.
const MODELS_MAX: usize = 5;

/// The requests of a trace.
#[derive(Clone, Debug)]
pub struct Trace {
    /// In the order of the file.
    pub rows: Vec<Row>,
    /// How it was read.
    pub summary: Summary,
}

/// A row, before the whole file has shown the unit of its times.
#[derive(Clone, Debug)]
pub struct Entry {
    /// In the unit of [`Summary::unit_ms`].
    pub time: f64,
    /// Its timestamp is 0.
    pub row: Row,
    /// Tokens in the row's blocks.
    pub block_tokens: u32,
}

/// Why a trace could not be read.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    /// It is no text of a known layout.
    #[error("cannot read trace {path}", path = .0.display())]
    Read(PathBuf, #[source] io::Error),
    /// Its content is ambiguous or damaged.
    #[error("trace {path}: {reason}", path = .0.display(), reason = .1)]
    Content(PathBuf, String),
}

/// Reads a whole file for a replay. Its blocks have `block_tokens` unless it says otherwise, and times whose unit nothing
/// shows are in milliseconds.
///
/// # Errors
/// As for [`stream`].
pub fn read(path: &Path, block_tokens: u32) -> Result<Trace, TraceError> {
    let file = File::open(path).map_err(|error| TraceError::Read(path.to_owned(), error))?;
    let block_tokens = Some(block_tokens).filter(|tokens| *tokens != BLOCK_TOKENS);
    let options = Options { block_tokens, fallback_unit: Some(TimeUnit::Ms), ..Options::default() };
    let mut entries = Vec::new();
    let summary = stream(path, Box::new(file), &options, &mut |entry| entries.push(entry))?;
    Ok(Trace { rows: entries.into_iter().map(|entry| entry.into_row(&summary)).collect(), summary })
}

/// Passes on each request in the bytes of a file, which messages call `path`.
///
/// # Errors
/// The file is in no known format, is ambiguous, or has too many unreadable rows.
pub fn stream(
    path: &Path,
    bytes: Box<dyn Read + Send>,
    options: &Options,
    each: &mut dyn FnMut(Entry),
) -> Result<Summary, TraceError> {
    let failed = |error| TraceError::Read(path.to_owned(), error);
    let refused = |reason| TraceError::Content(path.to_owned(), reason);
    let mut names = Names::new(&options.column);
    let mut records = Records::new(open::text(bytes).map_err(failed)?, &mut names).map_err(failed)?;
    let mut reader = Reader {
        options,
        parser: Parser::new(names, options, records.separator()),
        first: Vec::new(),
        clock: None,
        maker: BlockMaker::default(),
        blocks: None,
        tally: Tally::default(),
        each,
    };
    while let Some((line, record)) = records.next().map_err(failed)? {
        let request = record.and_then(|record| reader.parser.request(record));
        reader.add(line, request).map_err(refused)?;
    }
    reader.finish(&records).map_err(refused)
}

impl Entry {
    /// The row with its timestamp.
    #[must_use]
    pub fn into_row(mut self, summary: &Summary) -> Row {
        // They were guessed before the file named its own.
        if self.block_tokens != summary.block_tokens {
            self.row.hash_ids.clear();
        }
        Row { timestamp: (self.time * summary.unit_ms).round() as u64, ..self.row }
    }
}

struct Reader<'a> {
    options: &'a Options,
    parser: Parser,
    /// Requests with their lines, until there is a clock.
    first: Vec<(usize, Request)>,
    clock: Option<Clock>,
    maker: BlockMaker,
    /// Origin and tokens of the blocks, as soon as a request has had some.
    blocks: Option<(Prefixes, u32)>,
    tally: Tally,
    each: &'a mut dyn FnMut(Entry),
}

#[derive(Default)]
struct Tally {
    rows: u64,
    tokens: u64,
    /// Rows that have only a length, and their tokens.
    blind_rows: u64,
    blind_tokens: u64,
    /// Rows whose length is that of their text.
    estimated: u64,
    has_conversations: bool,
    models: BTreeSet<String>,
    left_out: Vec<LeftOut>,
}

impl Reader<'_> {
    fn add(&mut self, line: usize, request: Result<Request, Flaw>) -> Result<(), String> {
        let flaw = match request {
            Ok(request) if self.clock.is_none() => {
                self.first.push((line, request));
                return if self.first.len() == FIRST_REQUESTS { self.start_clock() } else { Ok(()) };
            }
            Ok(request) => self.pass_on(request).err(),
            Err(flaw) => Some(flaw),
        };
        let (reason, detail) = match flaw {
            None => return Ok(()),
            Some(Flaw::Ambiguous(reason)) => return Err(format!("line {line}: {reason}")),
            Some(Flaw::Omitted(reason, detail)) => (reason, detail),
        };
        match self.tally.left_out.iter_mut().find(|left_out| left_out.reason == reason) {
            Some(left_out) => left_out.rows += 1,
            None => self.tally.left_out.push(LeftOut { reason, rows: 1, first: format!("line {line}: {detail}") }),
        }
        self.check_unreadable(UNREADABLE_EARLY)
    }

    fn start_clock(&mut self) -> Result<(), String> {
        let schema = &self.parser.schema;
        let stamps: Vec<_> = self.first.iter().map(|(_, request)| request.stamp).collect();
        let clock = Clock::new(&stamps, schema.time.as_ref().and_then(|(_, unit)| *unit), self.options);
        if let Some(name) = schema.maybe_time.as_ref().filter(|_| clock.is_untimed() && self.options.rate.is_none()) {
            return Err(format!(
                "no field has a usual name for the time of a request: if `{name}` is that, add --column 'time={name}'; \
                 otherwise set a --rate"
            ));
        }
        self.clock = Some(clock);
        std::mem::take(&mut self.first).into_iter().try_for_each(|(line, request)| self.add(line, Ok(request)))
    }

    fn pass_on(&mut self, mut request: Request) -> Result<(), Flaw> {
        let mut rows = Vec::new();
        for (prompt, output_length) in std::mem::take(&mut request.turns) {
            rows.extend(self.blocks_of(&mut request, prompt, output_length)?.map(|blocks| (blocks, output_length)));
        }
        if rows.is_empty() {
            return Err(Flaw::Omitted(Omission::NoPrompt, "empty, redacted or 0 tokens".to_owned()));
        }
        let clock = self.clock.as_mut().expect("requests wait until there is one");
        if clock.is_untimed() && self.options.rate.is_none() && request.stamp != Stamp::None {
            return Err(Flaw::unreadable("it has a time, unlike the first ones: set a --rate for all".to_owned()));
        }
        let time = clock.time(request.stamp, request.session.as_ref(), rows.len())?;
        let tally = &mut self.tally;
        tally.has_conversations |= rows.len() > 1;
        tally.models.extend(request.model.filter(|_| tally.models.len() < MODELS_MAX));
        for (number, (Blocks { tokens: input_length, ids, origin }, output_length)) in (0..).zip(rows) {
            tally.rows += 1;
            tally.tokens += u64::from(input_length);
            tally.estimated += u64::from(request.input.is_none());
            tally.blind_rows += u64::from(origin == Origin::Length);
            tally.blind_tokens += u64::from(origin == Origin::Length) * u64::from(input_length);
            let row = Row {
                timestamp: 0,
                input_length,
                output_length,
                hash_ids: ids.into_iter().map(|id| id ^ request.salt.unwrap_or(0)).collect(),
                session_id: request.session.clone(),
                turn: request.turn.saturating_add(number),
                think_ms: request.think_ms.round() as u64,
                calls_tool: request.calls_tool,
            };
            let block_tokens = self.blocks.map_or(prompt::BLOCK_TOKENS, |(_, tokens)| tokens);
            (self.each)(Entry { time: time + f64::from(number) * TURN_MS, row, block_tokens });
        }
        Ok(())
    }

    /// `None`: the request has neither text nor a length.
    fn blocks_of(
        &mut self,
        request: &mut Request,
        prompt: Option<Prompt>,
        output: u32,
    ) -> Result<Option<Blocks>, Flaw> {
        if let Some(named) = request.blocks.take() {
            let Some(tokens) = request.input.or(prompt.as_ref().map(Prompt::tokens)) else { return Ok(None) };
            let ids = self.named_blocks(named, tokens, request.block_tokens)?;
            return Ok(Some(Blocks { tokens, ids, origin: Origin::Logged }));
        }
        let Some(blocks) = self.maker.make(request, prompt, output) else { return Ok(None) };
        match (blocks.origin, self.blocks) {
            (Origin::Logged, _) => self.expect_blocks(Prefixes::Prompts, prompt::BLOCK_TOKENS).map(|()| Some(blocks)),
            (_, Some((Prefixes::Named, _))) => Ok(Some(Blocks { ids: Vec::new(), origin: Origin::Length, ..blocks })),
            _ => Ok(Some(blocks)),
        }
    }

    fn named_blocks(&mut self, blocks: Vec<u64>, tokens: u32, own: Option<u32>) -> Result<Vec<u64>, Flaw> {
        let earlier = self.blocks.filter(|(prefixes, _)| *prefixes == Prefixes::Named).map(|(_, tokens)| tokens);
        let size = own.or(earlier).or(self.options.block_tokens).or(self.parser.schema.usual_block_tokens);
        let size = size.unwrap_or(BLOCK_TOKENS);
        // The last block may have no id.
        let fits = |size: &u32| [blocks.len(), blocks.len() + 1].contains(&(tokens.div_ceil(*size) as usize));
        if !fits(&size) {
            let fitting = (0..16).map(|power| 1 << power).find(fits).map(|size| format!(" {size}")).unwrap_or_default();
            return Err(Flaw::unreadable(format!(
                "{} hash_ids for {tokens} tokens: expected {}, one for each {size} tokens; if the trace's blocks have \
                 another size, give it with --trace-block-tokens{fitting}",
                blocks.len(),
                tokens.div_ceil(size)
            )));
        }
        self.expect_blocks(Prefixes::Named, size)?;
        Ok(blocks)
    }

    fn expect_blocks(&mut self, prefixes: Prefixes, tokens: u32) -> Result<(), Flaw> {
        if *self.blocks.get_or_insert((prefixes, tokens)) == (prefixes, tokens) {
            return Ok(());
        }
        Err(Flaw::unreadable("expected hash_ids of one size in all requests, or a prompt in all".to_owned()))
    }

    fn check_unreadable(&self, allowed: u64) -> Result<(), String> {
        let unreadable = self.tally.left_out.iter().find(|left_out| left_out.reason == Omission::Unreadable);
        let Some(LeftOut { rows, first, .. }) = unreadable.filter(|_| !self.options.skip_unreadable) else {
            return Ok(());
        };
        let all = rows + self.tally.rows;
        if *rows <= allowed || *rows as f64 <= UNREADABLE_SHARE_MAX * all as f64 {
            return Ok(());
        }
        let advice = if self.tally.rows == 0 { "" } else { ". To do without them, add --skip-unreadable" };
        Err(format!("{rows} of {all} rows cannot be read, the first in {first}{advice}"))
    }

    fn finish(mut self, records: &Records) -> Result<Summary, String> {
        if self.clock.is_none() {
            self.start_clock()?;
        }
        self.check_unreadable(UNREADABLE_ALLOWED.min(self.tally.rows))?;
        let Self { parser: Parser { schema, .. }, tally, options, .. } = self;
        if tally.rows == 0 && records.is_engine_log() {
            return Err(
                "no line of this log of vLLM has a prompt: expected one of `vllm serve --enable-log-requests` with \
                        VLLM_LOGGING_LEVEL=DEBUG"
                    .to_owned(),
            );
        }
        if tally.rows == 0 && !tally.left_out.is_empty() {
            let left_out: Vec<_> = tally.left_out.iter().map(LeftOut::to_string).collect();
            return Err(format!(
                "none of its rows is a request: {}. Expected a field such as prompt_tokens or messages; name another one \
                 with --column input-tokens=NAME or --column prompt=NAME",
                left_out.join("; ")
            ));
        }
        if let Some((_, name)) = options.column.iter().find(|(field, _)| *field == Field::Time && schema.time.is_none())
        {
            return Err(format!("it has no field `{name}`, which --column names"));
        }
        let time = schema.time.as_ref().map_or("", |(name, _)| name);
        let clock = self.clock.expect("it was started");
        let (unit_ms, times) = clock.finish(time, schema.usual_unit, options)?;
        let is_known = (tally.tokens - tally.blind_tokens) as f64 >= KNOWN_SHARE_MIN * tally.tokens as f64;
        let (prefixes, block_tokens) = self.blocks.unwrap_or((Prefixes::Sessions, prompt::BLOCK_TOKENS));
        let prefixes = if is_known && tally.rows > 0 { prefixes } else { Prefixes::Unknown };
        let lengths = match (tally.estimated, schema.input) {
            (0, Some(name)) => format!("from `{name}`"),
            (rows, Some(name)) if rows < tally.rows => format!("from `{name}`; for {rows}, four bytes of text a token"),
            _ => "from the prompts, at four bytes of text a token".to_owned(),
        };
        let layout = records.layout();
        let format = schema.format.map_or_else(|| layout.to_owned(), |format| format!("{layout}, like {format}'s"));
        let mut notes = tally.notes(prefixes);
        notes.extend(self.maker.notes().filter(|_| matches!(prefixes, Prefixes::Prompts | Prefixes::Sessions)));
        Ok(Summary { format, times, lengths, unit_ms, block_tokens, prefixes, left_out: tally.left_out, notes })
    }
}

impl Tally {
    fn notes(&self, prefixes: Prefixes) -> Vec<String> {
        let mut notes = Vec::new();
        if self.blind_rows > 0 && prefixes != Prefixes::Unknown {
            notes.push(format!(
                "{} requests with {:.0} % of the tokens have only a length, or too little of their text: they count as misses",
                self.blind_rows,
                100.0 * self.blind_tokens as f64 / self.tokens as f64
            ));
        }
        if self.has_conversations {
            notes.push(format!(
                "Each response of a conversation is a request, {} s after the one before",
                TURN_MS / 1e3
            ));
        }
        if self.models.len() > 1 {
            let models: Vec<_> = self.models.iter().map(String::as_str).collect();
            notes.push(format!("Requests for several models count as those of one, among them {}", models.join(", ")));
        }
        notes
    }
}
