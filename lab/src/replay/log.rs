//! Log of a replay, with a line for each finished request, to be compared with other logs of the same time.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;
use weft_command::client::{Answered, Failure};

/// Writes one JSON object per line and flushes it at once, so that the log can be read during the replay.
#[derive(Debug)]
pub(crate) struct Log {
    file: Mutex<BufWriter<File>>,
    /// The same moment on the monotonic clock and as time since 1970.
    now: (Instant, Duration),
}

/// A finished request. All times except `due_unix_s` count from the instant at which it was due.
#[derive(Debug, Serialize)]
struct LogLine<'a> {
    /// When it was due, in seconds since 1970.
    due_unix_s: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_token_s: Option<f64>,
    ended_s: f64,
    prompt_tokens: u64,
    /// Prompt tokens that were not computed.
    cached_tokens: u64,
    /// KV bytes that were loaded and compared.
    verified_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<&'a str>,
}

impl Log {
    pub(crate) fn create(path: &Path) -> anyhow::Result<Self> {
        let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
        let unix = SystemTime::now().duration_since(UNIX_EPOCH).context("the clock is before 1970")?;
        Ok(Self { file: Mutex::new(BufWriter::new(file)), now: (Instant::now(), unix) })
    }

    pub(crate) fn ended(&self, due: Instant, result: &Result<Answered, Failure>) -> anyhow::Result<()> {
        let (now, unix) = self.now;
        let due_unix_s = unix.as_secs_f64() + signed_seconds(due, now);
        let line = match result {
            Ok(answered) => LogLine {
                due_unix_s,
                first_token_s: Some(answered.first_token.as_secs_f64()),
                ended_s: answered.last_token.as_secs_f64(),
                prompt_tokens: answered.usage.prompt_tokens,
                cached_tokens: answered.usage.cached_tokens(),
                verified_bytes: answered.usage.weft.map_or(0, |weft| weft.verified_bytes),
                failure: None,
            },
            Err(failure) => LogLine {
                due_unix_s,
                first_token_s: None,
                ended_s: due.elapsed().as_secs_f64(),
                prompt_tokens: 0,
                cached_tokens: 0,
                verified_bytes: 0,
                failure: Some(&failure.to_string()),
            },
        };
        let mut file = self.file.lock();
        serde_json::to_writer(&mut *file, &line).context("cannot write the log of the replay")?;
        file.write_all(b"\n").and_then(|()| file.flush()).context("cannot write the log of the replay")
    }
}

fn signed_seconds(to: Instant, from: Instant) -> f64 {
    match to.checked_duration_since(from) {
        Some(after) => after.as_secs_f64(),
        None => -from.duration_since(to).as_secs_f64(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_is_a_line_that_is_there_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("requests.jsonl");
        let log = Log::create(&path).unwrap();
        let times = Answered {
            first_token: Duration::from_millis(250),
            last_token: Duration::from_secs(1),
            usage: serde_json::from_str(r#"{"prompt_tokens": 128, "weft": {"verified_bytes": 4096}}"#).unwrap(),
        };
        log.ended(Instant::now(), &Ok(times)).unwrap();
        log.ended(Instant::now(), &Err(Failure::Unfinished)).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!((&lines[0]["first_token_s"], &lines[0]["verified_bytes"]), (&0.25.into(), &4096.into()));
        assert_eq!(lines[1]["failure"], Failure::Unfinished.to_string());
        assert!(lines[1].get("first_token_s").is_none());
    }
}
