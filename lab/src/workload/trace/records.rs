//! Splits the text of a trace into records, one for each request: JSON objects, one a line or in an array, the lines of a
//! table with a header, or those of an engine's log.

use std::io::{self, BufRead, Read};

use serde_json::{Map, Value};

use super::engine_log;
use super::request::is_known;

/// Longest record: 2 million tokens in 512-token blocks are 4,000 ids, a hundredth of this.
const BYTES_MAX: u64 = 4 << 20;
/// Separators of tables.
const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// Lines above the header of a table, such as a title.
const TITLES_MAX: usize = 10;
/// Columns that a header must have: a time and a length.
const COLUMNS_MIN: usize = 2;

/// The fields of a request, as the file names them.
pub(super) type Record = Map<String, Value>;

/// An invalid record, or an error while reading.
#[derive(Debug)]
pub(super) enum RecordError {
    Read(io::Error),
    Invalid { line: usize, reason: String },
}

impl From<io::Error> for RecordError {
    fn from(error: io::Error) -> Self {
        Self::Read(error)
    }
}

/// Passes each record to `each`, which may refuse it with a reason.
pub(super) fn read(
    mut text: Box<dyn BufRead>,
    mut each: impl FnMut(Record) -> Result<(), String>,
) -> Result<(), RecordError> {
    let mut line = skip_empty(&mut *text)?;
    let mut each = |line, fields: Result<Record, String>| {
        let taken = fields.and_then(&mut each);
        taken.map_err(|reason| RecordError::Invalid { line, reason })
    };
    match text.fill_buf()? {
        [] => Ok(()),
        [b'{', rest @ ..] if is_in_one_line(rest) => {
            let mut object = Vec::new();
            while next_line(&mut *text, &mut object)? {
                if !object.trim_ascii().is_empty() {
                    each(line, parse(&object))?;
                }
                line += 1;
            }
            Ok(())
        }
        [b'{' | b'[', ..] => {
            let mut objects = Objects { text, line, in_array: false };
            let mut object = Vec::new();
            while let Some(line) = objects.next(&mut object)? {
                each(line, parse(&object))?;
            }
            Ok(())
        }
        _ => table(&mut *text, line, each),
    }
}

/// Skips white space. Returns the number of the line that the text begins in.
fn skip_empty(text: &mut dyn BufRead) -> io::Result<usize> {
    let mut line = 1;
    loop {
        let buffer = text.fill_buf()?;
        let blank = buffer.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        line += buffer[..blank].iter().filter(|byte| **byte == b'\n').count();
        let has_more = blank == buffer.len() && blank > 0;
        text.consume(blank);
        if !has_more {
            return Ok(line);
        }
    }
}

/// Whether the first object ends in its line, as far as can be seen. Otherwise it was written for people, over several.
fn is_in_one_line(begin: &[u8]) -> bool {
    let mut lines = begin.split(|byte| *byte == b'\n');
    let first = lines.next().unwrap_or_default().trim_ascii_end();
    lines.next().is_none() || !matches!(first.last(), None | Some(b',' | b'{' | b'[' | b':'))
}

/// Reads a line, up to a byte over the limit. `false` at the end.
pub(super) fn next_line(text: &mut dyn BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    Ok(text.take(BYTES_MAX + 1).read_until(b'\n', line)? > 0)
}

fn parse(object: &[u8]) -> Result<Record, String> {
    check_length(object.len())?;
    serde_json::from_slice(object).map_err(|error| {
        // The parser sees only this record, and would call its first line 1.
        let reason = error.to_string();
        let reason = reason.split(" at line ").next().unwrap_or(&reason);
        format!("{reason} at column {}: expected a JSON object for each request", error.column())
    })
}

fn check_length(bytes: usize) -> Result<(), String> {
    match bytes as u64 > BYTES_MAX {
        true => Err(format!("longer than {BYTES_MAX} bytes: this is not a trace with a record for each request")),
        false => Ok(()),
    }
}

/// Objects in an array, or one after the other.
struct Objects {
    text: Box<dyn BufRead>,
    line: usize,
    in_array: bool,
}

impl Objects {
    /// Copies the next object, and returns the line that it begins in. Whatever is none is copied up to the end of its
    /// line, for the parser to refuse it.
    fn next(&mut self, object: &mut Vec<u8>) -> io::Result<Option<usize>> {
        object.clear();
        let mut begin = self.line;
        let mut depth = 0_usize;
        let mut in_string = false;
        let mut is_escaped = false;
        loop {
            let buffer = self.text.fill_buf()?;
            if buffer.is_empty() {
                return Ok((!object.is_empty()).then_some(begin));
            }
            let mut used = 0;
            let mut is_complete = false;
            for byte in buffer {
                used += 1;
                self.line += usize::from(*byte == b'\n');
                if object.is_empty() {
                    let is_between = match byte {
                        b'[' => !std::mem::replace(&mut self.in_array, true),
                        b']' | b',' => self.in_array,
                        byte => byte.is_ascii_whitespace(),
                    };
                    if is_between {
                        continue;
                    }
                    begin = self.line;
                }
                object.push(*byte);
                match byte {
                    _ if is_escaped => is_escaped = false,
                    b'\\' if in_string => is_escaped = true,
                    b'"' => in_string = !in_string,
                    b'{' | b'[' if !in_string => depth += 1,
                    b'}' | b']' if !in_string => depth = depth.saturating_sub(1),
                    _ => {}
                }
                is_complete = match depth {
                    0 => matches!(byte, b'}' | b']' | b'\n'),
                    _ => object.len() as u64 > BYTES_MAX,
                };
                if is_complete {
                    break;
                }
            }
            self.text.consume(used);
            if is_complete {
                return Ok(Some(begin));
            }
        }
    }
}

/// Reads a table: CSV with any of the usual separators. Its header is the first line with known names.
fn table(
    text: &mut dyn BufRead,
    mut number: usize,
    mut each: impl FnMut(usize, Result<Record, String>) -> Result<(), RecordError>,
) -> Result<(), RecordError> {
    let mut line = Vec::new();
    let mut header = None;
    let mut first = None;
    while next_line(text, &mut line)? {
        let begin = number;
        number += 1;
        // A quoted cell may have several lines.
        while line.iter().filter(|byte| **byte == b'"').count() % 2 == 1 && line.len() as u64 <= BYTES_MAX {
            let mut more = Vec::new();
            if !next_line(text, &mut more)? {
                break;
            }
            line.append(&mut more);
            number += 1;
        }
        let line = String::from_utf8_lossy(&line);
        let line = line.trim_end_matches(['\r', '\n']);
        if line.contains('\r') && header.is_none() {
            let reason = "its lines end with CR alone, as on old Macs: save it with other line ends".to_owned();
            return Err(RecordError::Invalid { line: begin, reason });
        }
        let Some((separator, names)) = &header else {
            if engine_log::is_line(line) {
                return engine_log::read(text, number, each);
            }
            header = header_of(line);
            let shown = || line.chars().take(80).collect::<String>();
            let (at, shown) = first.get_or_insert_with(|| (begin, shown()));
            if header.is_none() && begin >= *at + TITLES_MAX {
                return Err(no_header(*at, shown));
            }
            continue;
        };
        let cells = cells(line, *separator);
        if cells.iter().all(|cell| cell.is_empty()) {
            continue;
        }
        let named = names.iter().zip(&cells).filter(|(_, cell)| !cell.is_empty());
        let fields = named.map(|(name, cell)| (name.clone(), value(cell))).collect();
        each(begin, check_length(line.len()).map(|()| fields))?;
    }
    match (header, first) {
        (None, Some((at, shown))) => Err(no_header(at, &shown)),
        _ => Ok(()),
    }
}

fn no_header(line: usize, shown: &str) -> RecordError {
    let reason = format!(
        "'{shown}' is neither JSON nor the header of a table: expected an object for each request, or columns such as \
         timestamp,input_length,output_length"
    );
    RecordError::Invalid { line, reason }
}

/// The separator and the names of a header.
fn header_of(line: &str) -> Option<(char, Vec<String>)> {
    let split = SEPARATORS.map(|separator| (separator, cells(line, separator)));
    let known = |(_, names): &(char, Vec<String>)| names.iter().filter(|name| is_known(name)).count();
    split.into_iter().max_by_key(known).filter(|header| known(header) >= COLUMNS_MIN)
}

/// Splits a line. In quotes, a separator is text, and two quotes are one.
fn cells(line: &str, separator: char) -> Vec<String> {
    let mut cells = Vec::new();
    let mut cell = String::new();
    let mut in_quotes = false;
    let mut letters = line.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '"' if in_quotes && letters.peek() == Some(&'"') => {
                letters.next();
                cell.push('"');
            }
            '"' => in_quotes = !in_quotes,
            letter if letter == separator && !in_quotes => cells.push(std::mem::take(&mut cell)),
            letter => cell.push(letter),
        }
    }
    cells.push(cell);
    cells.into_iter().map(|cell| cell.trim().to_owned()).collect()
}

/// A cell as JSON: a number, or a list as pandas writes it. Everything else is text.
fn value(cell: &str) -> Value {
    let is_json = cell.starts_with(|first: char| first.is_ascii_digit() || matches!(first, '-' | '[' | '{'));
    let parsed = is_json.then(|| serde_json::from_str(cell).ok()).flatten();
    parsed.unwrap_or_else(|| Value::String(cell.to_owned()))
}
