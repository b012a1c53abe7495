//! Tables: CSV with any of the usual separators.

use std::io::{self, BufRead};

use serde_json::Value;

use crate::json::Record;
use crate::names::{Field, Names};
use crate::open::{BYTES_MAX, append_line};
use crate::summary::{Flaw, Omission, brief};

const SEPARATORS: [u8; 4] = *b"|\t;,";

/// The first line of a table.
#[derive(Debug)]
pub(crate) struct Header {
    pub(crate) separator: u8,
    pub(crate) columns: Vec<String>,
    /// Columns with known names.
    pub(crate) known: usize,
}

impl Header {
    /// The line as a header, if one of its names is that of a prompt or its length.
    pub(crate) fn of(line: &[u8], names: &mut Names) -> Option<Self> {
        let headers = SEPARATORS.into_iter().filter_map(|separator| {
            let mut cells = Cells::default();
            cells.add(line.trim_ascii_start().strip_prefix(b"#").unwrap_or(line), separator);
            let columns = cells.finish();
            let fields: Vec<_> = columns.iter().filter_map(|name| names.meaning(name)).map(|it| it.field).collect();
            let has_prompt = fields.iter().any(|it| matches!(it, Field::InputTokens | Field::Prompt | Field::Request));
            (has_prompt || fields.len() > 1).then_some(Self { separator, columns, known: fields.len() })
        });
        headers.max_by_key(|header| header.known)
    }

    /// A name that two columns have, although it has a meaning.
    pub(crate) fn duplicate(&self, names: &mut Names) -> Option<&String> {
        let mut seen = hashbrown::HashSet::new();
        self.columns.iter().find(|name| names.meaning(name).is_some() && !seen.insert(*name))
    }

    /// Reads a row, and counts its lines. `None` at the end; a record without fields if the row has no values.
    pub(crate) fn row(&self, text: &mut dyn BufRead, lines: &mut usize) -> io::Result<Option<Result<Record, Flaw>>> {
        let mut cells = Cells::default();
        let mut line = Vec::new();
        let mut bytes = 0;
        // A quoted cell may have several lines.
        while (bytes == 0 || cells.in_quotes) && bytes <= BYTES_MAX {
            line.clear();
            if !append_line(text, &mut line)? {
                break;
            }
            *lines += 1;
            bytes += line.len();
            cells.add(&line, self.separator);
        }
        if cells.in_quotes && bytes > line.len() {
            let reason = format!("a quote is not closed, and takes in all up to line {}: close it", *lines - 1);
            return Ok(Some(Err(Flaw::Ambiguous(reason))));
        }
        let is_cut = cells.in_quotes || !line.ends_with(b"\n") && cells.done.len() + 1 < self.columns.len();
        Ok((bytes > 0).then(|| self.record(cells.finish(), is_cut || bytes > BYTES_MAX)))
    }

    fn record(&self, cells: Vec<String>, is_cut: bool) -> Result<Record, Flaw> {
        let first = cells.iter().find(|cell| !cell.is_empty()).map_or("```", String::as_str);
        if first.starts_with("```") && cells.iter().skip(1).all(String::is_empty) || cells == self.columns {
            return Ok(Record::new());
        }
        if ["total", "totals", "sum"].iter().any(|word| first.eq_ignore_ascii_case(word)) {
            return Err(Flaw::Omitted(Omission::NoRequest, format!("'{}'", brief(first))));
        }
        if is_cut || cells.iter().skip(self.columns.len()).any(|cell| !cell.is_empty()) {
            return Err(Flaw::unreadable(format!(
                "{} cells for {} columns: expected a whole row, with quotes around cells that contain the separator",
                cells.len(),
                self.columns.len()
            )));
        }
        let value = |cell: String| match cell.as_str() {
            "" | "NULL" | "null" | "\\N" => Value::Null,
            _ => Value::String(cell),
        };
        Ok(self.columns.iter().cloned().zip(cells.into_iter().map(value)).collect())
    }
}

/// Splits a row. In a cell that begins with a quote, a separator is text, and two quotes are one.
#[derive(Default)]
struct Cells {
    done: Vec<String>,
    cell: Vec<u8>,
    in_quotes: bool,
}

impl Cells {
    fn add(&mut self, line: &[u8], separator: u8) {
        let mut bytes = line.iter().copied().peekable();
        while let Some(byte) = bytes.next() {
            match byte {
                b'"' if self.in_quotes => match bytes.next_if_eq(&b'"') {
                    Some(quote) => self.cell.push(quote),
                    None => self.in_quotes = false,
                },
                b'"' if self.cell.is_empty() => self.in_quotes = true,
                _ if byte == separator && !self.in_quotes => self.end_cell(),
                b' ' if self.cell.is_empty() => {}
                _ => self.cell.push(byte),
            }
        }
    }

    fn end_cell(&mut self) {
        self.done.push(String::from_utf8_lossy(&self.cell).trim().trim_start_matches('\u{feff}').to_owned());
        self.cell.clear();
    }

    fn finish(mut self) -> Vec<String> {
        self.end_cell();
        self.done
    }
}
