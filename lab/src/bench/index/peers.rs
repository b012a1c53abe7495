//! Compares the index with those of other routers, as published: `kv-index` 3.2 (`ChainIndex`) and `dynamo-kv-router`
//! 1.6 (`ConcurrentRadixTreeCompressed`, `RadixTree`), on one workload.
//!
//! They are used by a separate crate, `bench/index`, which is built here, since it needs hundreds of crates that
//! nothing else in weft needs. A process measures one backend at a time; backends take turns, and the median round
//! counts. All must give the same answers.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::Deserialize;

use super::Effort;
use crate::bench::outcome::Bar;
use crate::median::median;

/// In the order in which they take turns; the first is ours.
const BACKENDS: [&str; 4] = ["weft", "chain", "crtc", "radix"];

/// How many holders the index has, and the size of its blocks.
struct Fleet {
    holders: u32,
    block_tokens: u32,
}

const FLEETS: [Fleet; 4] = [
    Fleet { holders: 64, block_tokens: 16 },
    Fleet { holders: 64, block_tokens: 64 },
    Fleet { holders: 512, block_tokens: 16 },
    Fleet { holders: 512, block_tokens: 64 },
];

/// Output of a run.
#[derive(Deserialize)]
struct Run {
    apply_ns: f64,
    lookup_p50_ns: f64,
    lookup_p99_ns: f64,
    answers: u64,
}

#[derive(Deserialize)]
struct Bytes {
    bytes: f64,
}

/// Medians of one backend.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Figures {
    apply_ns: f64,
    p50_ns: f64,
    p99_ns: f64,
    bytes: f64,
}

pub(super) fn measure(effort: Effort) -> anyhow::Result<Vec<Bar>> {
    let manifest = manifest(&env::current_dir()?)?;
    eprintln!("building the indexes of other routers: this takes some minutes the first time");
    let built = Command::new("cargo")
        .args(["build", "--release", "--locked", "--manifest-path"])
        .arg(&manifest)
        .stdout(Stdio::null())
        .status()
        .context("cannot run cargo, which builds the indexes of other routers: install Rust, or leave out --peers")?;
    ensure!(built.success(), "cargo could not build {}: see above; it needs a crate registry", manifest.display());
    let programs = target(&manifest)?.join("release");
    let fleets = if effort.quick { &FLEETS[..1] } else { &FLEETS };
    let rounds = if effort.quick { 1 } else { 3 };
    let mut bars = Vec::new();
    for fleet in fleets {
        eprintln!("measuring with {} holders and blocks of {} tokens", fleet.holders, fleet.block_tokens);
        bars.extend(fleet.bars(&fleet.measure(&programs, rounds)?));
    }
    Ok(bars)
}

/// Manifest of that crate, in the checkout that contains the folder `from`.
fn manifest(from: &Path) -> anyhow::Result<PathBuf> {
    let found = from.ancestors().map(|folder| folder.join("bench/index/Cargo.toml")).find(|path| path.is_file());
    found.with_context(|| {
        format!("{} is not in a checkout of weft: --peers builds bench/index, so run it from one", from.display())
    })
}

/// Folder into which cargo builds that crate.
fn target(manifest: &Path) -> anyhow::Result<PathBuf> {
    #[derive(Deserialize)]
    struct Metadata {
        target_directory: PathBuf,
    }
    let mut command = Command::new("cargo");
    command.args(["metadata", "--format-version=1", "--no-deps", "--locked", "--manifest-path"]).arg(manifest);
    Ok(json_output::<Metadata>(&mut command)?.target_directory)
}

/// Runs a command, and parses what it prints, which must be one JSON object.
fn json_output<T: for<'a> Deserialize<'a>>(command: &mut Command) -> anyhow::Result<T> {
    let output = command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", output.status);
    serde_json::from_slice(&output.stdout).with_context(|| format!("the output of {command:?} is not JSON"))
}

impl Fleet {
    /// Figures of each backend, in the order of [`BACKENDS`].
    fn measure(&self, programs: &Path, rounds: usize) -> anyhow::Result<Vec<Figures>> {
        let command = |program: &str, backend: &str| {
            let mut command = Command::new(programs.join(program));
            command.args(["--backend", backend, "--holders", &self.holders.to_string()]);
            command.args(["--block-tokens", &self.block_tokens.to_string()]);
            command
        };
        let mut runs: Vec<Vec<Run>> = BACKENDS.iter().map(|_| Vec::new()).collect();
        for _ in 0..rounds {
            for (backend, runs) in BACKENDS.iter().zip(&mut runs) {
                runs.push(json_output(&mut command("weft-bench-index", backend))?);
            }
        }
        let expected = runs[0][0].answers;
        let mut figures = Vec::new();
        for (backend, runs) in BACKENDS.iter().zip(runs) {
            ensure!(
                runs.iter().all(|run| run.answers == expected),
                "{backend} returns other matches than weft: the results of this run are invalid"
            );
            let Bytes { bytes } = json_output(&mut command("weft-bench-index-bytes", backend))?;
            let of = |figure: fn(&Run) -> f64| median(&runs.iter().map(figure).collect::<Vec<_>>());
            figures.push(Figures {
                apply_ns: of(|run| run.apply_ns),
                p50_ns: of(|run| run.lookup_p50_ns),
                p99_ns: of(|run| run.lookup_p99_ns),
                bytes,
            });
        }
        Ok(figures)
    }

    /// Compares our index with the best peer of each figure.
    fn bars(&self, figures: &[Figures]) -> Vec<Bar> {
        let [ours, peers @ ..] = figures else { return Vec::new() };
        let best = |figure: fn(&Figures) -> f64| peers.iter().map(figure).fold(f64::INFINITY, f64::min);
        let id = |figure: &str| format!("{figure}_{}x{}", self.holders, self.block_tokens);
        vec![
            Bar::value(id("apply"), 1e9 / ours.apply_ns, "changes/s")
                .against(1e9 / best(|peer| peer.apply_ns))
                .at_least(1.5),
            Bar::value(id("lookup_p50"), ours.p50_ns, "ns").against(best(|peer| peer.p50_ns)).at_most(1.0),
            Bar::value(id("lookup_p99"), ours.p99_ns, "ns").against(best(|peer| peer.p99_ns)).at_most(1.0),
            Bar::value(id("memory"), ours.bytes, "bytes").against(best(|peer| peer.bytes)).at_most(0.5),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_peer_of_each_figure_counts() {
        let figures = |apply_ns, p50_ns, p99_ns, bytes| Figures { apply_ns, p50_ns, p99_ns, bytes };
        let all = [figures(50.0, 2.0, 9.0, 40.0), figures(100.0, 1.0, 10.0, 100.0), figures(80.0, 4.0, 20.0, 90.0)];
        let bars = FLEETS[0].bars(&all);
        let held: Vec<_> = bars.iter().map(|bar| (bar.id.as_str(), bar.held.unwrap())).collect();
        assert_eq!(
            held,
            [("apply_64x16", true), ("lookup_p50_64x16", false), ("lookup_p99_64x16", true), ("memory_64x16", true)]
        );
        assert_eq!(bars[0].ratio, Some(1.6));
    }

    #[test]
    fn outside_of_a_checkout_it_says_so() {
        let error = manifest(Path::new("/proc")).unwrap_err().to_string();
        assert!(error.contains("checkout"), "{error}");
        assert!(manifest(Path::new(env!("CARGO_MANIFEST_DIR"))).is_ok());
    }
}
