//! Workloads of the bench: traces of blocks, read or generated.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_route_sim::Workload;

use crate::workload::generate::{Mix, Shape, generate};
use crate::workload::{Row, Rows, TOKENS_MAX, read};

/// Tokens per block of generated workloads.
pub(super) const BLOCK_TOKENS: u32 = 512;
/// Time over which the requests of generated workloads arrive.
const SPAN: Duration = Duration::from_secs(3600);
/// Seed of generated workloads.
const SEED: u64 = 1;

/// The gates' workloads, at their original speed.
#[derive(Debug)]
pub(in crate::bench) struct Three {
    pub(in crate::bench) chat: Rows,
    pub(in crate::bench) tool: Rows,
    pub(in crate::bench) agent: Rows,
}

const ONLY_CHAT: Mix = Mix { chat: 1.0, tool: 0.0, agent: 0.0 };
const CHAT_AND_TOOL: Mix = Mix { chat: 0.54, tool: 0.46, agent: 0.0 };
const ONLY_AGENT: Mix = Mix { chat: 0.0, tool: 0.0, agent: 1.0 };

/// File names of traces for the gates: generic ones, Mooncake's as published, and those of docs/routing-study.md.
const CHAT: &[&str] = &["chat", "conversation_trace", "mooncake_conversation"];
const TOOL: &[&str] = &["tool", "toolagent_trace", "toolagent_like"];
const AGENT: &[&str] = &["agent", "cc_dev"];

impl Three {
    /// Generates workloads with as many requests as the traces that they resemble, regardless of the load.
    pub(in crate::bench) fn generated() -> anyhow::Result<Self> {
        let rows = |requests, closed, mix| {
            Rows::new("generated".to_owned(), generate(&shape(requests, mix)), closed, BLOCK_TOKENS)
        };
        Ok(Self {
            chat: rows(12_031, false, ONLY_CHAT)?,
            tool: rows(22_241, false, CHAT_AND_TOOL)?,
            agent: rows(24_434, true, ONLY_AGENT)?,
        })
    }

    /// Loads the traces in a folder. Missing ones are generated, with so many requests that an hour of them is as much
    /// work for an infinite cache as an hour of the trace that they resemble.
    pub(in crate::bench) fn load(folder: Option<&Path>, block_tokens: u32) -> anyhow::Result<Self> {
        if let Some(folder) = folder {
            let all = [CHAT, TOOL, AGENT].concat();
            ensure!(
                find(folder, &all).is_some(),
                "{} has no trace for the gates: expected one of {}, as .jsonl or .jsonl.zst",
                folder.display(),
                all.join(", ")
            );
        }
        let load = |names, closed, requests, mix| match folder.and_then(|folder| find(folder, names)) {
            Some(path) => {
                let (rows, block_tokens) = read(&path, block_tokens)?;
                Rows::new(name(&path), rows, closed, block_tokens)
            }
            None => {
                let mut rows = generate(&shape(requests, mix));
                if !closed {
                    level(&mut rows);
                }
                Rows::new("generated".to_owned(), rows, closed, BLOCK_TOKENS)
            }
        };
        Ok(Self {
            chat: load(CHAT, false, 11_300, ONLY_CHAT)?,
            tool: load(TOOL, false, 21_200, CHAT_AND_TOOL)?,
            agent: load(AGENT, true, 13_500, ONLY_AGENT)?,
        })
    }
}

/// Moves each session by a random time, and what is then after the end to the beginning. The generator puts whole
/// sessions into its hour, so most requests come in the middle of it, and would overload engines there. The load of a
/// real trace is constant, because it was cut out of a longer time.
fn level(rows: &mut [Row]) {
    let mut dice = ChaCha8Rng::seed_from_u64(SEED);
    let mut moves = HashMap::new();
    let span = SPAN.as_millis() as u64;
    for row in rows {
        let by = *moves.entry(row.session_id.clone()).or_insert_with(|| dice.random_range(0..span));
        row.timestamp = (row.timestamp + by) % span;
    }
}

/// The first of these traces that exists, plain or compressed.
fn find(folder: &Path, names: &[&str]) -> Option<PathBuf> {
    let files = names.iter().flat_map(|name| [format!("{name}.jsonl"), format!("{name}.jsonl.zst")]);
    files.map(|file| folder.join(file)).find(|path| path.is_file())
}

/// Name of a workload: its file name, without extensions.
pub(in crate::bench) fn name(trace: &Path) -> String {
    let file = trace.file_name().unwrap_or_default().to_string_lossy();
    file.split('.').next().unwrap_or_default().to_owned()
}

/// Loads one trace, or generates `builtin`. A trace with think times is a closed loop. Requests over `tokens_max`
/// tokens, or [`TOKENS_MAX`], are left out.
pub(in crate::bench) fn load(trace: &Path, block_tokens: u32, speed: f64, tokens_max: u64) -> anyhow::Result<Workload> {
    let (rows, block_tokens) = match trace == Path::new("builtin") {
        true => (generate(&Shape { block_tokens, ..shape(12_000, Mix::default()) }), block_tokens),
        false => read(trace, block_tokens)?,
    };
    let closed = rows.iter().any(|row| row.think_ms > 0);
    let all = rows.len();
    let workload = Rows::new(name(trace), rows, closed, block_tokens)?.at(speed, tokens_max);
    let trace = trace.display();
    let kept = workload.requests.len();
    let most = tokens_max.min(TOKENS_MAX);
    ensure!(
        kept > 0,
        "{trace}: all {all} requests have more than {most} tokens, including answers: raise --device-tokens of `weft \
         bench route`; the limit of all benchmarks is {TOKENS_MAX}"
    );
    if kept < all {
        eprintln!(
            "{trace}: skipping {} of {all} requests, which have more than {most} tokens, including answers",
            all - kept
        );
    }
    Ok(workload)
}

fn shape(requests: usize, mix: Mix) -> Shape {
    Shape { seed: SEED, requests, span: SPAN, length_scale: 1.0, block_tokens: BLOCK_TOKENS, mix }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_follow_the_answer_before_them_whatever_the_trace_calls_them() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("trace.jsonl");
        let row = |at: u32, tokens: u32| {
            let ids: Vec<_> = (0..tokens / 512).collect();
            format!(
                r#"{{"timestamp":{at},"input_length":{tokens},"output_length":1,"hash_ids":{ids:?},"session_id":"a","think_ms":70}}"#
            )
        };
        std::fs::write(&path, [row(0, 4096), row(1000, 512), row(9000, 1024)].join("\n")).unwrap();
        let workload = load(&path, 512, 1.0, 4096).unwrap();
        let after: Vec<_> = workload.requests.iter().map(|request| (request.first, request.after_s)).collect();
        assert_eq!(after, [(true, 1.0), (false, 0.07)], "the longest is left out, and the next one arrives by itself");
        let error = load(&path, 512, 1.0, 512).unwrap_err().to_string();
        assert!(error.contains("all 3 requests have more than 512 tokens"), "{error}");
    }

    #[test]
    fn traces_for_the_gates_are_known_by_their_names() {
        let folder = tempfile::tempdir().unwrap();
        let error = Three::load(Some(folder.path()), 512).unwrap_err().to_string();
        assert!(error.contains("conversation_trace, ") && error.contains(".jsonl.zst"), "{error}");
        for file in ["toolagent_trace.jsonl", "chat.jsonl.zst", "other.jsonl"] {
            std::fs::write(folder.path().join(file), "").unwrap();
        }
        let found = [CHAT, TOOL, AGENT].map(|names| find(folder.path(), names).as_deref().map(name));
        assert_eq!(found, [Some("chat".to_owned()), Some("toolagent_trace".to_owned()), None]);
    }
}
