//! Records in JSON: one a line, or in an array, or one after the other over several lines each.

use std::io::{self, BufRead};

use serde_json::{Map, Value};

use crate::open::BYTES_MAX;

/// The fields of a record, as the file names them.
pub(crate) type Record = Map<String, Value>;

/// Parses an object. It may have a comma behind it, bytes that are not UTF-8, and Python's `NaN`.
pub(crate) fn parse(object: &[u8]) -> Result<Record, String> {
    if object.len() > BYTES_MAX {
        return Err(format!("longer than {} MiB: expected a record for each request", BYTES_MAX >> 20));
    }
    serde_json::from_slice(object).or_else(|error| {
        let text = String::from_utf8_lossy(object);
        let text = text.trim_end().trim_end_matches(',').replace(": NaN", ": null").replace(":NaN", ":null");
        serde_json::from_str(&text).map_err(|_| {
            // The parser sees only this record, and would call its first line 1.
            let reason = error.to_string();
            let reason = reason.split(" at line ").next().unwrap_or(&reason);
            format!("{reason} at column {}: expected a JSON object for each request", error.column())
        })
    })
}

/// The object in a line of a log, which may have a time or the name of a container in front of it.
pub(crate) fn in_line(line: &[u8]) -> Option<&[u8]> {
    let line = line.trim_ascii();
    match line.first()? {
        b'{' => Some(line),
        _ => line.windows(2).position(|two| two == b"{\"").filter(|_| line.ends_with(b"}")).map(|at| &line[at..]),
    }
}

/// Objects in an array, or one after the other.
pub(crate) struct Objects {
    pub(crate) text: Box<dyn BufRead>,
    pub(crate) line: usize,
    pub(crate) in_array: bool,
}

impl Objects {
    /// Copies the next object, and returns the line that it begins in. Whatever is none is copied up to the end of its
    /// line, for the parser to refuse it.
    pub(crate) fn next(&mut self, object: &mut Vec<u8>) -> io::Result<Option<usize>> {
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
                        b']' => std::mem::take(&mut self.in_array),
                        b',' => true,
                        byte => byte.is_ascii_whitespace(),
                    };
                    if is_between {
                        continue;
                    }
                    begin = self.line;
                }
                if object.len() <= BYTES_MAX {
                    object.push(*byte);
                }
                match byte {
                    _ if is_escaped => is_escaped = false,
                    b'\\' if in_string => is_escaped = true,
                    b'"' => in_string = !in_string,
                    b'{' | b'[' if !in_string => depth += 1,
                    b'}' | b']' if !in_string => depth = depth.saturating_sub(1),
                    _ => {}
                }
                is_complete = depth == 0 && matches!(byte, b'}' | b']' | b'\n');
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
