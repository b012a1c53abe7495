//! A request of a trace, and Mooncake's format, in which weft writes traces: one JSON object per line.

use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

/// One request of a trace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// Arrival in milliseconds since the trace began, or since 1970.
    pub timestamp: u64,
    /// Tokens of the prompt.
    pub input_length: u32,
    /// Tokens of the answer.
    pub output_length: u32,
    /// Blocks of the prompt.
    pub hash_ids: Vec<u64>,
    /// The request's session; `None` in a trace of single requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_id: Option<SessionId>,
    /// Number of the turn in its session, from 0.
    #[serde(default)]
    pub turn: u32,
    /// Milliseconds from the previous answer of the session to this turn.
    #[serde(default)]
    pub think_ms: u64,
    /// The answer calls a tool, whose result is in the session's next prompt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub calls_tool: bool,
}

impl Row {
    /// Tokens of the prompt and the answer, which has at least one.
    #[must_use]
    pub fn tokens(&self) -> u64 {
        u64::from(self.input_length) + u64::from(self.output_length.max(1))
    }
}

/// Id of a session: published traces use numbers or text.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SessionId {
    /// As in `"session_id": 7`.
    Number(u64),
    /// As in `"session_id": "a7"`.
    Text(String),
}

/// Writes rows, compressed if the path ends in `.zst`.
///
/// # Errors
/// The file cannot be written.
pub fn write(path: &Path, rows: &[Row]) -> io::Result<()> {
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
