//! Mooncake's store over unencrypted TCP: one process gets objects from another's memory into a buffer that it has
//! registered.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use tempfile::TempDir;

use super::Size;

/// The running processes. Dropping this ends them.
pub(super) struct Mooncake {
    child: Child,
    stdout: BufReader<ChildStdout>,
    folder: TempDir,
}

impl Mooncake {
    /// `environment`: a Python virtual environment with Mooncake.
    pub(super) fn start(environment: &Path, size: Size) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let script = folder.path().join("mooncake_get.py");
        std::fs::write(&script, include_str!("mooncake_get.py"))?;
        let mut child = Command::new(environment.join("bin/python"))
            .arg(script)
            .args([size.block_bytes, size.source, size.slots].map(|number| number.to_string()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(folder.path().join("log"))?)
            .spawn()
            .with_context(|| format!("cannot start {}", environment.join("bin/python").display()))?;
        let stdout = BufReader::new(child.stdout.take().context("its output is not there")?);
        let mut mooncake = Self { child, stdout, folder };
        mooncake.line()?;
        Ok(mooncake)
    }

    /// Gets objects for `time`, with `in_flight` at once. Returns bytes per second.
    pub(super) fn get(&mut self, in_flight: usize, time: Duration) -> anyhow::Result<f64> {
        let stdin = self.child.stdin.as_mut().context("its input is not there")?;
        writeln!(stdin, "{in_flight} {}", time.as_secs_f64())?;
        let line = self.line()?;
        let numbers: Vec<f64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let [bytes, seconds] = numbers[..] else { bail!("it says {line:?}: expected bytes and seconds") };
        Ok(bytes / seconds)
    }

    fn line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        if self.stdout.read_line(&mut line)? == 0 {
            let log = std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
            bail!("Mooncake ended; its log:\n{log}");
        }
        Ok(line)
    }
}

impl Drop for Mooncake {
    fn drop(&mut self) {
        // The process ends when its input is closed, and ends its own children.
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}
