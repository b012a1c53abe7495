//! An interrupted bench leaves neither files nor processes behind. If the reader of its output closes the pipe, the
//! bench ends without an error message.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use weft_cluster_tests::{alive, await_that, ended, kill, weft};

fn bench(temporary: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(weft());
    command.arg("bench").args(args).env("TMPDIR", temporary).stdin(Stdio::null()).stdout(Stdio::piped());
    command
}

/// Processes whose command line names a file in a folder.
fn with_files_in(folder: &Path) -> Vec<u32> {
    let name = folder.to_str().unwrap();
    let pid = |entry: fs::DirEntry| {
        let line = fs::read(entry.path().join("cmdline")).ok()?;
        String::from_utf8_lossy(&line).contains(name).then(|| entry.file_name().to_str()?.parse().ok())?
    };
    fs::read_dir("/proc").unwrap().flatten().filter_map(pid).collect()
}

#[test]
fn an_interrupted_bench_leaves_neither_files_nor_processes() {
    // Use a folder on a disk: otherwise the bench would choose another one.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut bench = bench(folder.path(), &["router", "--quick"]).stderr(Stdio::null()).spawn().unwrap();
    // The bench's router has its configuration in this folder.
    let running = || Ok(Some(with_files_in(folder.path())).filter(|running| !running.is_empty()));
    let running = await_that("a router is measured", running).unwrap();
    kill(bench.id(), Signal::INT).unwrap();
    let ended = await_that("the bench ends", || Ok(bench.try_wait()?)).unwrap();
    assert_eq!(ended.code(), Some(69));
    assert!(!running.iter().any(|pid| alive(*pid)), "{running:?}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "the bench removed its folder");
}

#[test]
fn a_bench_ends_quietly_when_its_output_is_closed() {
    let folder = tempfile::tempdir().unwrap();
    let trace = folder.path().join("trace.jsonl");
    let row = r#"{"timestamp":0,"input_length":1000,"output_length":5,"hash_ids":[0,1]}"#;
    fs::write(&trace, format!("{row}\n{row}\n")).unwrap();
    for name in ["evict", "route"] {
        let mut bench = bench(folder.path(), &[name, "--quick", "--trace", trace.to_str().unwrap()]);
        let mut bench = bench.stderr(Stdio::piped()).spawn().unwrap();
        drop(bench.stdout.take());
        let output = ended(bench).unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        // 141 is the exit code that shells report for SIGPIPE.
        assert_eq!((output.status.code(), stderr.as_ref()), (Some(141), ""), "weft bench {name}");
    }
}
