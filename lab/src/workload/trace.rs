//! Reads traces as people have them, and writes them as Mooncake published its own: one JSON object per line.
//!
//! | field | unit | |
//! |---|---|---|
//! | `timestamp` | ms | arrival since the trace began, or a time of day |
//! | `input_length`, `output_length` | tokens | of prompt and answer |
//! | `hash_ids` | – | one id a block of the prompt, in order; the last block may be partial or unnamed |
//! | `session_id`, `turn`, `think_ms` | –, –, ms | optional: turns of one session, and the wait between an answer and the next turn |
//!
//! Logs have prompts instead of `hash_ids`, and some traces neither. `docs/workloads.md` lists what else is read.

mod engine_log;
mod open;
mod records;
mod request;

use std::collections::HashMap;
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use records::{Record, RecordError};
use request::{PROMPT_BLOCK_TOKENS, Request};

/// What a trace says of the beginnings that prompts have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prefixes {
    /// It names the blocks of each prompt.
    Named,
    /// It has the prompts themselves.
    Prompts,
    /// Nothing: no two prompts of it begin alike, as far as is known.
    Unknown,
}

/// The requests of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Trace {
    /// In the order of the file.
    pub(crate) rows: Vec<Row>,
    /// Tokens of the blocks in [`Row::hash_ids`].
    pub(crate) block_tokens: u32,
    pub(crate) prefixes: Prefixes,
}

/// One request of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Row {
    /// Arrival in milliseconds since the trace began, or since 1970.
    pub(crate) timestamp: u64,
    /// Tokens of the prompt.
    pub(crate) input_length: u32,
    /// Tokens of the answer.
    pub(crate) output_length: u32,
    /// Blocks of the prompt.
    pub(crate) hash_ids: Vec<u64>,
    /// The request's session; `None` in a trace of single requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) session_id: Option<SessionId>,
    /// Number of the turn in its session, from 0.
    #[serde(default)]
    pub(crate) turn: u32,
    /// Milliseconds from the previous answer of the session to this turn.
    #[serde(default)]
    pub(crate) think_ms: u64,
    /// The answer calls a tool, whose result is in the session's next prompt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) calls_tool: bool,
}

impl Row {
    /// Tokens of the prompt and the answer, which has at least one.
    pub(crate) fn tokens(&self) -> u64 {
        u64::from(self.input_length) + u64::from(self.output_length.max(1))
    }
}

/// Id of a session: published traces use numbers or text.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum SessionId {
    Number(u64),
    Text(String),
}

/// Why a trace could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TraceError {
    #[error("cannot read trace {path}", path = .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("trace {path}, line {line}: {reason}", path = .path.display())]
    Line { path: PathBuf, line: usize, reason: String },
    #[error("trace {path}: {reason}", path = .path.display())]
    Whole { path: PathBuf, reason: String },
}

/// Reads a trace file. `block_tokens`: the size of the blocks that it names, unless it says so itself.
pub(crate) fn read(path: &Path, block_tokens: u32) -> Result<Trace, TraceError> {
    let text = open::open(path).map_err(|source| TraceError::Read { path: path.to_owned(), source })?;
    read_text(path, text, block_tokens)
}

/// Reads the text of a trace, which comes from `path`.
pub(crate) fn read_text(path: &Path, text: Box<dyn BufRead>, block_tokens: u32) -> Result<Trace, TraceError> {
    let failed = |source| TraceError::Read { path: path.to_owned(), source };
    let mut reader =
        Reader { block_tokens, prefixes: None, times: Vec::new(), rows: Vec::new(), sessions_ms: HashMap::new() };
    let outcome = records::read(text, |record| reader.add(&record));
    outcome.map_err(|error| match error {
        RecordError::Read(source) => failed(source),
        RecordError::Invalid { line, reason } => TraceError::Line { path: path.to_owned(), line, reason },
    })?;
    reader.finish().map_err(|reason| TraceError::Whole { path: path.to_owned(), reason })
}

/// The part of a trace that was read.
struct Reader {
    block_tokens: u32,
    /// `None` before the first request.
    prefixes: Option<Prefixes>,
    /// Time of each row, in a unit that the largest one shows.
    times: Vec<f64>,
    rows: Vec<Row>,
    /// Time of each session's last request, if requests only say how long after that they came.
    sessions_ms: HashMap<Option<SessionId>, f64>,
}

impl Reader {
    fn add(&mut self, record: &Record) -> Result<(), String> {
        let Some(request) = Request::of(record)? else { return Ok(()) };
        let missing = |what: &str, such: &str| {
            let fields: Vec<_> = record.keys().map(String::as_str).take(12).collect();
            format!("missing {what} in {}: expected a field such as {such}", fields.join(", "))
        };
        let time = match (request.time, request.after_s) {
            (Some(time), _) => time,
            (None, Some(after_s)) => {
                let last_ms = self.sessions_ms.entry(request.session.clone()).or_default();
                *last_ms += after_s * 1e3;
                *last_ms
            }
            (None, None) => return Err(missing("the time of arrival", "timestamp, in milliseconds")),
        };
        self.block_tokens = request.block_tokens.unwrap_or(self.block_tokens);
        let (prefixes, input_length, hash_ids) = match (request.blocks, request.prompt, request.input) {
            (Some(blocks), _, Some(tokens)) => {
                check_blocks(blocks.len(), tokens, self.block_tokens)?;
                (Prefixes::Named, tokens, blocks)
            }
            (None, Some(prompt), _) => (Prefixes::Prompts, prompt.tokens.max(1), prompt.blocks),
            (None, None, Some(tokens)) => (Prefixes::Unknown, tokens, Vec::new()),
            (_, _, None) => return Err(missing("the length of the prompt", "input_length, in tokens")),
        };
        if input_length == 0 {
            return Err("the prompt has 0 tokens: expected at least one".to_owned());
        }
        if *self.prefixes.get_or_insert(prefixes) != prefixes {
            return Err("only some requests have hash_ids or a prompt: expected the same fields in all".to_owned());
        }
        self.times.push(time);
        self.rows.push(Row {
            timestamp: 0,
            input_length,
            output_length: request.output.unwrap_or(0),
            hash_ids,
            session_id: request.session,
            turn: request.turn.unwrap_or(0),
            think_ms: request.think_ms.unwrap_or(0.0).round() as u64,
            calls_tool: request.calls_tool,
        });
        Ok(())
    }

    fn finish(mut self) -> Result<Trace, String> {
        let latest = self.times.iter().copied().fold(0.0, f64::max);
        let earliest = self.times.iter().copied().fold(latest, f64::min);
        let unit_ms = unit_ms(earliest);
        if !(0.0..=MILLIS_MAX).contains(&(latest * unit_ms)) {
            return Err(format!(
                "its last time is {latest}: expected milliseconds since the trace began, or since 1970"
            ));
        }
        for (row, time) in self.rows.iter_mut().zip(&self.times) {
            row.timestamp = (time * unit_ms).round() as u64;
        }
        let prefixes = self.prefixes.unwrap_or(Prefixes::Named);
        let block_tokens = if prefixes == Prefixes::Named { self.block_tokens } else { PROMPT_BLOCK_TOKENS };
        Ok(Trace { rows: self.rows, block_tokens, prefixes })
    }
}

/// Latest time in milliseconds: larger numbers are not exact.
const MILLIS_MAX: f64 = (1_u64 << 53) as f64;

/// Milliseconds in the unit of a trace's times, by its earliest: times since 1970 in seconds, milliseconds, microseconds
/// or nanoseconds are far apart from each other, and from the milliseconds of a trace that begins at 0.
fn unit_ms(earliest: f64) -> f64 {
    match earliest {
        1e9..1e10 => 1e3,
        1e15..1e16 => 1e-3,
        1e18..1e19 => 1e-6,
        _ => 1.0,
    }
}

fn check_blocks(named: usize, tokens: u32, block_tokens: u32) -> Result<(), String> {
    let blocks = tokens.div_ceil(block_tokens) as usize;
    if named == blocks || named + 1 == blocks {
        return Ok(());
    }
    Err(format!(
        "{named} hash_ids for {tokens} tokens: expected {blocks}, one for each {block_tokens} tokens; if the trace's blocks \
         have another size, give it with --trace-block-tokens"
    ))
}

/// Writes rows, compressed if the path ends in `.zst`.
pub(crate) fn write(path: &Path, rows: &[Row]) -> io::Result<()> {
    let mut bytes = Vec::new();
    for row in rows {
        serde_json::to_writer(&mut bytes, row)?;
        bytes.push(b'\n');
    }
    if path.extension().is_some_and(|extension| extension == "zst") {
        bytes = zstd::encode_all(bytes.as_slice(), zstd::DEFAULT_COMPRESSION_LEVEL)?;
    }
    File::create(path)?.write_all(&bytes)
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Text(text) => text.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = concat!(
        r#"{"timestamp":0,"input_length":1000,"output_length":5,"hash_ids":[0,1]}"#,
        "\n\n",
        r#"{"timestamp":7,"input_length":513,"output_length":1,"hash_ids":[0],"session_id":"a","turn":1,"think_ms":20}"#,
    );

    fn read_file(text: impl AsRef<[u8]>) -> Result<Trace, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("trace");
        std::fs::write(&path, text).unwrap();
        read(&path, 512).map_err(|error| format!("{:#}", anyhow::Error::from(error)))
    }

    #[test]
    fn plain_and_compressed_files_read_alike() {
        let folder = tempfile::tempdir().unwrap();
        let plain = folder.path().join("t.jsonl");
        let packed = folder.path().join("t.jsonl.zst");
        std::fs::write(&plain, format!("\u{feff}{TEXT}")).unwrap();
        let trace = read(&plain, 512).unwrap();
        assert_eq!(trace.rows[1].session_id, Some(SessionId::Text("a".to_owned())));
        assert_eq!((trace.rows[0].think_ms, trace.rows[1].think_ms), (0, 20));
        write(&packed, &trace.rows).unwrap();
        assert!(std::fs::read(&packed).unwrap().starts_with(&open::ZSTD_MAGIC));
        assert_eq!(read(&packed, 512).unwrap(), trace);
        let gzip = std::process::Command::new("gzip").arg(&plain).status().unwrap();
        assert!(gzip.success());
        let packed = folder.path().join("t.jsonl.gz");
        assert_eq!(read(&packed, 512).unwrap(), trace);
        let half = std::fs::read(&packed).unwrap();
        let error = read_file(&half[..half.len() - 9]).unwrap_err();
        assert!(error.contains("gzip data is damaged or incomplete"), "{error}");
    }

    #[test]
    fn the_same_requests_in_other_forms_are_the_same_trace() {
        let expected = read_file(TEXT).unwrap();
        let array = format!("[{}]", TEXT.replace("\n\n", ","));
        let pretty = serde_json::to_string_pretty(&serde_json::from_str::<serde_json::Value>(&array).unwrap()).unwrap();
        let table = "Some title\n\n Timestamp ;Input length;output-length;HASH_IDS;session id;turn;think_ms\r\n\
                     0.0;1000;5;[0, 1];;;\r\n;;;;;;\r\n7;513;1;\"[0]\";a;1;20\r\n";
        let others = [
            array.clone(),
            pretty.clone(),
            pretty.trim_matches(['[', ']']).replace("},", "}"),
            TEXT.replace("\"timestamp\":7", "\"TimeStamp\":\"7.0\"").replace("hash_ids", "hashIds"),
            table.to_owned(),
            table.replace(';', "\t"),
        ];
        for other in others {
            assert_eq!(read_file(&other).as_ref(), Ok(&expected), "{other}");
        }
    }

    #[test]
    fn times_may_be_floats_or_dates() {
        let read = |time: &str| {
            let text = format!(
                r#"{{"timestamp":{time},"input_length":1,"output_length":1,"hash_ids":[],"session_id":1,"think_ms":7.0}}"#
            );
            read_file(text).map(|trace| trace.rows[0].timestamp)
        };
        let since_1970 = 1_700_158_546_680;
        for (time, millis) in [
            ("0.0", 0),
            ("-0.0", 0),
            ("1999.6", 2000),
            ("2e3", 2000),
            ("\"7\"", 7),
            ("\"2023-11-16 18:15:46.6800000\"", since_1970),
            ("\"2023-11-16T18:15:46.68Z\"", since_1970),
            ("\"2023/11/16 18:15:46.68\"", since_1970),
            ("\"2023-11-16T19:15:46.68+01:00\"", since_1970),
            ("1700158546.68", since_1970),
            ("1700158546680000000", since_1970),
        ] {
            assert_eq!(read(time), Ok(millis), "{time}");
        }
        for none in ["-1", "-200.0", "true", "\"noon\"", "\"01/02/2024 10:00\"", "[1]"] {
            let reason = read(none).unwrap_err();
            assert!(reason.contains("expected a number of milliseconds from 0, such as 200 or 200.0"), "{reason}");
        }
        assert!(read("1e300").unwrap_err().contains("expected milliseconds"));
    }

    #[test]
    fn prompts_that_begin_alike_have_the_same_first_blocks() {
        let question = |text: &str| {
            let prompt = format!("{}{text}", "You are a helpful assistant. ".repeat(20));
            serde_json::json!({"time": 0, "prompt": prompt, "response": "12345678"}).to_string()
        };
        let trace = read_file([question("One?"), question("Another?")].join("\n")).unwrap();
        assert_eq!((trace.prefixes, trace.block_tokens), (Prefixes::Prompts, 64));
        let [one, other] = &trace.rows[..] else { panic!("two requests") };
        assert_eq!((one.input_length, one.output_length, one.hash_ids.len()), (146, 2, 2));
        assert_eq!(one.hash_ids, other.hash_ids);
        let tokens = |ids: Vec<u32>| format!(r#"{{"time": 0, "input_ids": {ids:?}}}"#);
        let trace = read_file([tokens((0..200).collect()), tokens((0..200).rev().collect())].join("\n")).unwrap();
        assert_eq!((trace.rows[0].input_length, trace.rows[0].hash_ids.len()), (200, 3));
        assert_ne!(trace.rows[0].hash_ids[0], trace.rows[1].hash_ids[0]);
    }

    #[test]
    fn a_log_of_sglang_has_each_request_once() {
        let event = |event: &str, out: &str| {
            format!(
                r#"{{"timestamp": "2026-10-22T10:00:05.123456", "event": "request.{event}", "rid": "a", "obj": {{"text": "{}"}}{out}}}"#,
                "word ".repeat(100)
            )
        };
        let out = r#", "out": {"text": "Yes", "meta_info": {"prompt_tokens": 120, "completion_tokens": 3}}"#;
        let trace = read_file([event("received", ""), event("finished", out)].join("\n")).unwrap();
        assert_eq!(trace.rows.len(), 1);
        assert_eq!((trace.rows[0].input_length, trace.rows[0].output_length), (125, 3));
    }

    #[test]
    fn a_log_of_vllm_has_prompts_if_it_is_detailed() {
        let line = |second: u32, said: &str| {
            format!("(APIServer pid=7) DEBUG 12-24 00:13:{second:02} [request_logger.py:52] {said}\n")
        };
        let details = |ids: &[u32]| {
            let prompt = "'Say prompt_token_ids: [1] [2]'";
            format!("Request cmpl-1 details: prompt: {prompt}, prompt_token_ids: {ids:?}, prompt_embeds shape: None.")
        };
        let ids: Vec<u32> = (0..130).collect();
        let start = line(0, "vLLM API server version 0.35.0");
        let log = [start.clone(), line(2, &details(&ids)), line(5, "Avg"), line(9, &details(&ids[..70]))].concat();
        let trace = read_file(log).unwrap();
        let lengths: Vec<_> = trace.rows.iter().map(|row| (row.input_length, row.hash_ids.len())).collect();
        assert_eq!((trace.prefixes, lengths), (Prefixes::Prompts, vec![(130, 2), (70, 1)]));
        assert_eq!(trace.rows[1].timestamp - trace.rows[0].timestamp, 7000);
        assert_eq!(trace.rows[0].hash_ids[0], trace.rows[1].hash_ids[0]);
        let error = read_file(start.repeat(3)).unwrap_err();
        assert!(error.contains("VLLM_LOGGING_LEVEL=DEBUG"), "{error}");
    }

    #[test]
    fn azures_traces_have_lengths_and_no_prefixes() {
        let text = "TIMESTAMP,ContextTokens,GeneratedTokens\r\n2023-11-16 18:15:46.6805900,374,44\r\n\
                    2023-11-16 18:15:50.9951690,396,109\r\n";
        let trace = read_file(text).unwrap();
        assert_eq!(trace.prefixes, Prefixes::Unknown);
        assert_eq!(trace.rows[1].timestamp - trace.rows[0].timestamp, 4314);
        assert_eq!((trace.rows[1].input_length, trace.rows[1].output_length), (396, 109));
    }

    #[test]
    fn requests_may_say_how_long_after_the_last_one_they_came() {
        let text = r#"[{"session_id": 1, "delta_s": 0.0, "input": "a"}, {"session_id": 2, "delta_s": 1, "input": "b"},
            {"session_id": 1, "delta_s": 2.5, "input": "c"}, {"session_id": 1, "delta_s": 0.5, "input": "d"}]"#;
        let times: Vec<_> = read_file(text).unwrap().rows.iter().map(|row| row.timestamp).collect();
        assert_eq!(times, [0, 1000, 2500, 3000]);
    }

    #[test]
    fn a_bad_record_is_reported_with_its_line_and_the_cause() {
        let cases = [
            (
                r#"{"timestamp":"noon","input_length":9,"output_length":1,"hash_ids":[1]}"#,
                "timestamp is \"noon\": expected a",
            ),
            (
                r#"{"timestamp":0}"#,
                "missing the length of the prompt in timestamp: expected a field such as input_length",
            ),
            (r#"{"input_length":3}"#, "missing the time of arrival in input_length"),
            ("{bad", "at column 2"),
            (r#"{"timestamp":0,"input_length":0,"output_length":1,"hash_ids":[]}"#, "at least one"),
            (
                r#"{"timestamp":0,"input_length":1.5,"output_length":1,"hash_ids":[]}"#,
                "input_length is 1.5: expected a whole",
            ),
            (r#"{"timestamp":0,"input_length":9,"output_length":1,"hash_ids":[1,2]}"#, "expected 1, one"),
            (r#"{"timestamp":0,"input_length":2048,"output_length":1,"hash_ids":[1,2]}"#, "--trace-block"),
            (r#"{"timestamp":0,"input_length":9,"output_length":1}"#, "the same fields in all"),
            (&"x".repeat(5 << 20), "longer than"),
        ];
        for (bad, reason) in cases {
            let error = read_file(format!("{}\n\n{bad}\n", TEXT.lines().next().unwrap())).unwrap_err();
            assert!(error.contains("line 3: ") && error.contains(reason), "{error}");
        }
        let by_column = r#"{"timestamp":{"0":0,"1":5},"input_length":{"0":9,"1":9}}"#;
        for (text, reason) in [
            (by_column.as_bytes(), "orient='records'"),
            (b"\xff\xfet\0".as_slice(), "save it as UTF-8"),
            (b"time,prompt_tokens\r0,5\r", "CR alone"),
            (b"1,2,3\n4,5,6\n", "'1,2,3' is neither JSON nor the header of a table"),
        ] {
            let error = read_file(text).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
