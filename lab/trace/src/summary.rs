//! What was understood of a file, and what was left out.

use std::fmt;

use serde::Serialize;

/// What a trace says of the beginnings that prompts have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prefixes {
    /// It names the blocks of each prompt.
    Named,
    /// It has the prompts themselves.
    Prompts,
    /// It shows which request continues which.
    Sessions,
    /// Nothing: no two prompts of it begin alike, as far as is known.
    Unknown,
}

/// How a file was read.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Its layout and, if that is known, whose format it is.
    pub format: String,
    /// Where its times are from, and their unit.
    pub times: String,
    /// Where the lengths of prompts are from.
    pub lengths: String,
    /// Milliseconds in the unit of [`Entry::time`](crate::Entry::time).
    pub unit_ms: f64,
    /// Tokens in the blocks of its rows.
    pub block_tokens: u32,
    /// What the blocks are made from.
    pub prefixes: Prefixes,
    /// Records that did not become rows.
    pub left_out: Vec<LeftOut>,
    /// What else a reader of the results has to know.
    pub notes: Vec<String>,
}

/// Records that were left out for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LeftOut {
    /// The reason.
    pub reason: Omission,
    /// Their number.
    pub rows: u64,
    /// Line and details of the first one.
    pub first: String,
}

/// Why a record is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Omission {
    /// The request failed.
    Failed,
    /// It is something else, such as a span, an embedding, or a hit in a gateway's cache of responses.
    NoRequest,
    /// It has neither a prompt nor its length.
    NoPrompt,
    /// It is damaged, or has a value that makes no sense.
    Unreadable,
    /// No engine can hold the request.
    TooLarge,
}

/// Why a record does not become a row.
#[derive(Debug)]
pub(crate) enum Flaw {
    /// It is left out.
    Omitted(Omission, String),
    /// The file is refused.
    Ambiguous(String),
}

impl Flaw {
    pub(crate) fn unreadable(reason: String) -> Self {
        Self::Omitted(Omission::Unreadable, reason)
    }

    /// A value that is not what its name promises.
    pub(crate) fn wrong(name: &str, value: &serde_json::Value, expected: &str) -> Self {
        let by_column = if value.is_object() { ". If pandas wrote it, use to_json(orient='records')" } else { "" };
        Self::unreadable(format!("{} is {}: expected {expected}{by_column}", brief(name), brief(&value.to_string())))
    }
}

/// The beginning of a user's text, for a message.
pub(crate) fn brief(text: &str) -> String {
    let kept: String = text.chars().take(60).map(|letter| if letter.is_control() { ' ' } else { letter }).collect();
    if text.chars().nth(60).is_some() { kept + "..." } else { kept }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            Omission::Failed => "failed",
            Omission::NoRequest => "not for an engine",
            Omission::NoPrompt => "without a prompt or its length",
            Omission::Unreadable => "unreadable",
            Omission::TooLarge => "too large",
        };
        write!(f, "{} {reason} ({})", self.rows, self.first)
    }
}
