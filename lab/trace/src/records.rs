//! Finds the layout of a text, and splits it into records.

use std::io::{self, BufRead, BufReader, Read};

use serde_json::Value;

use crate::engine_log;
use crate::json::{self, Objects, Record};
use crate::names::Names;
use crate::open::{append_line, peek};
use crate::summary::{Flaw, Omission, brief};
use crate::table::Header;

/// Bytes in which the first record or a header has to begin.
const HEAD_BYTES: usize = 1 << 20;
/// Fields in which the pages of an API have their records, such as Langfuse's `{"data": […], "meta": …}`.
const LISTS: [&str; 7] = ["data", "requests", "logs", "rows", "results", "observations", "items"];

/// The records of a text.
pub(crate) struct Records {
    layout: Layout,
    /// The text, and the number of its next line.
    source: Objects,
    /// The rest of a list in the last record.
    listed: std::vec::IntoIter<Value>,
    bytes: Vec<u8>,
}

enum Layout {
    JsonLines,
    Json,
    Table(Header),
    EngineLog,
}

impl Records {
    pub(crate) fn new(text: Box<dyn BufRead>, names: &mut Names) -> io::Result<Self> {
        let (head, mut text) = peek(text, HEAD_BYTES)?;
        let (layout, skipped) =
            layout(&head, names).map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))?;
        io::copy(&mut text.by_ref().take(skipped as u64), &mut io::sink())?;
        let line = 1 + head[..skipped].iter().filter(|byte| **byte == b'\n').count();
        let source = Objects { text: Box::new(BufReader::with_capacity(1 << 16, text)), line, in_array: false };
        Ok(Self { layout, source, listed: Vec::new().into_iter(), bytes: Vec::new() })
    }

    pub(crate) fn layout(&self) -> &'static str {
        match self.layout {
            Layout::JsonLines => "JSON lines",
            Layout::Json => "JSON",
            Layout::Table(_) => "a table",
            Layout::EngineLog => "vLLM's log",
        }
    }

    pub(crate) fn is_engine_log(&self) -> bool {
        matches!(self.layout, Layout::EngineLog)
    }

    pub(crate) fn separator(&self) -> Option<u8> {
        if let Layout::Table(header) = &self.layout { Some(header.separator) } else { None }
    }

    /// The next record, with the line that it begins in.
    pub(crate) fn next(&mut self) -> io::Result<Option<(usize, Result<Record, Flaw>)>> {
        loop {
            if let Some(Value::Object(record)) = self.listed.next() {
                return Ok(Some((self.source.line, Ok(record))));
            }
            let Some((line, mut record)) = self.split()? else { return Ok(None) };
            let Ok(fields) = &mut record else { return Ok(Some((line, record))) };
            let is_list = |value: &&mut Value| value.as_array().is_some_and(|list| list.iter().all(Value::is_object));
            let is_page = fields.len() <= LISTS.len() && !fields.contains_key("usage");
            let list = LISTS
                .iter()
                .find_map(|name| fields.get_mut(*name).filter(|it| is_page && is_list(it)).map(Value::take));
            match list {
                Some(Value::Array(list)) if !list.is_empty() => self.listed = list.into_iter(),
                _ if fields.is_empty() => {}
                _ => return Ok(Some((line, record))),
            }
        }
    }

    /// The next piece of the text. It has no fields if it is empty or a comment.
    fn split(&mut self) -> io::Result<Option<(usize, Result<Record, Flaw>)>> {
        let line = self.source.line;
        let Objects { text, line: lines, .. } = &mut self.source;
        self.bytes.clear();
        let line = match &self.layout {
            Layout::Table(header) => return Ok(header.row(text, lines)?.map(|row| (line, row))),
            Layout::Json => self.source.next(&mut self.bytes)?,
            Layout::JsonLines | Layout::EngineLog => {
                *lines += 1;
                append_line(text, &mut self.bytes)?.then_some(line)
            }
        };
        let Some(line) = line else { return Ok(None) };
        let record = if self.is_engine_log() {
            Ok(engine_log::request(&String::from_utf8_lossy(&self.bytes)).unwrap_or_default())
        } else if is_comment(&self.bytes) {
            Ok(Record::new())
        } else if let Some(object) = json::in_line(&self.bytes) {
            json::parse(object).map_err(Flaw::unreadable)
        } else {
            Err(Flaw::Omitted(Omission::NoRequest, format!("'{}' is no JSON object", shown(&self.bytes))))
        };
        Ok(Some((line, record)))
    }
}

fn is_comment(line: &[u8]) -> bool {
    matches!(line.trim_ascii(), [] | [b'#', ..] | [b'/', b'/', ..] | [b'`', b'`', b'`', ..])
}

fn shown(line: &[u8]) -> String {
    brief(&String::from_utf8_lossy(line.trim_ascii()))
}

/// The layout of a text, and the bytes in front of its first record.
fn layout(head: &[u8], names: &mut Names) -> Result<(Layout, usize), String> {
    /// Lines below a single known name in which a better header may follow: that name may be a title.
    const TITLES_MAX: usize = 10;
    let mut best: Option<(Header, usize, usize)> = None;
    let mut end = 0;
    for (number, line) in head.split_inclusive(|byte| *byte == b'\n').enumerate() {
        let begin = end;
        end += line.len();
        match (&best, line.trim_ascii()) {
            (Some((header, _, at)), _) if header.known > 1 || number > at + TITLES_MAX => break,
            (Some(_), _) => {}
            (None, [b'[', rest @ ..]) if matches!(rest.trim_ascii(), [] | [b'{' | b']', ..]) => {
                return Ok((Layout::Json, begin));
            }
            // Unless a whole object follows, the first one is written over several lines.
            (None, [b'{'] | [b'{', .., b',' | b'{' | b'[' | b':']) if head.get(end) != Some(&b'{') => {
                return Ok((Layout::Json, begin));
            }
            (None, _) if engine_log::is_line(&String::from_utf8_lossy(line)) => return Ok((Layout::EngineLog, 0)),
            (None, _) if json::in_line(line).is_some() => return Ok((Layout::JsonLines, 0)),
            (None, _) => {}
        }
        let known = best.as_ref().map_or(0, |(header, ..)| header.known);
        if let Some(header) = Header::of(line, names).filter(|header| header.known > known) {
            best = Some((header, end, number));
        }
    }
    match (best, head.split(|byte| *byte == b'\n').find(|line| !is_comment(line))) {
        (Some((header, end, _)), _) => match header.duplicate(names) {
            Some(name) => Err(format!("two columns are named {}: rename or remove one", brief(name))),
            None => Ok((Layout::Table(header), end)),
        },
        (None, None) => Ok((Layout::JsonLines, 0)),
        (None, Some(first)) => Err(format!(
            "'{}' is neither JSON nor the header of a table: expected an object for each request, or columns such as \
             timestamp,input_length,output_length. Name other columns with --column time=NAME,input-tokens=NAME",
            shown(first)
        )),
    }
}
