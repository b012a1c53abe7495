//! vLLM's own log, if it has the prompts: `vllm serve --enable-log-requests` with the log level DEBUG.
//!
//! ```text
//! (APIServer pid=7) DEBUG 12-24 00:13:02 [request_logger.py:52] Request cmpl-1 details: prompt: 'Hi', prompt_token_ids: [13347], …
//! ```

use serde_json::{Value, json};

use crate::json::Record;

/// Milliseconds in a day.
const DAY_MS: u64 = 86_400_000;
/// Days before each month of a leap year: the log does not name the year, and whether 29 February was one of its days
/// matters to no cache.
const DAYS_BEFORE: [u64; 12] = [0, 31, 60, 91, 121, 152, 182, 213, 244, 274, 305, 335];

/// Whether a line is one of vLLM's log.
pub(crate) fn is_line(line: &str) -> bool {
    time_ms(line).is_some()
}

/// The request in a line, if it has one.
pub(crate) fn request(line: &str) -> Option<Record> {
    let (begin, rest) = line.split_once(" details: prompt: ")?;
    // The prompt itself may have these words, too.
    let (_, ids) = rest.rsplit_once("prompt_token_ids: ")?;
    let (ids, _) = ids.split_once(']')?;
    let ids: Vec<u32> = serde_json::from_str(&format!("{ids}]")).ok()?;
    match json!({ "timestamp_ms": time_ms(begin)?, "prompt_token_ids": ids }) {
        Value::Object(fields) => Some(fields),
        _ => None,
    }
}

/// Time of a line in milliseconds since the year began: the words before its first bracket that follows a time.
fn time_ms(line: &str) -> Option<u64> {
    let (before, source) = line.split_once(" [")?;
    source.split_once(']').filter(|(source, _)| source.contains(".py:"))?;
    let mut words = before.rsplit(' ');
    let time = words.next()?;
    let date = words.next()?;
    let (month, day) = date.split_once('-')?;
    let mut seconds = 0;
    for part in time.splitn(3, ':') {
        seconds = seconds * 60 + u64::from(part.parse::<u8>().ok()?);
    }
    let days = DAYS_BEFORE.get(month.parse::<usize>().ok()?.checked_sub(1)?)? + u64::from(day.parse::<u8>().ok()?);
    Some(days * DAY_MS + seconds * 1000)
}
