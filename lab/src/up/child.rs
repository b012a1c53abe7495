//! One child process. It has its own process group and writes its output to a log file. It is stopped with SIGTERM, and
//! killed if it does not exit in time.

use std::fs::{File, OpenOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child as Handle, Command};
use tokio::time::sleep;

use crate::role;

/// Longest wait for a child to exit after SIGTERM: a node hands over its blocks for at most 10 s, every role drains for
/// at most 10 s, and 2 s are spare.
const STOP_MAX: Duration = Duration::from_secs(22);

/// What to start: `weft <role> --config <config>`.
#[derive(Debug, Clone)]
pub(crate) struct Process {
    /// Unique in the fleet, such as `node-2`.
    pub(crate) name: String,
    /// Subcommand.
    pub(crate) role: &'static str,
    /// Configuration file.
    pub(crate) config: PathBuf,
    /// File that receives the output.
    pub(crate) log: PathBuf,
    /// HTTP address that is polled for readiness.
    pub(crate) probed: SocketAddr,
    /// Path on `probed` that answers 200 once the process is ready.
    pub(crate) path: &'static str,
}

/// A running child process. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Child {
    handle: Handle,
    pid: u32,
}

impl Process {
    /// Starts the process.
    pub(crate) fn start(&self) -> anyhow::Result<Child> {
        let log = open_log(&self.log)?;
        let handle = Command::from(role::command(self.role)?)
            .arg("--config")
            .arg(&self.config)
            .args(["--parent", &std::process::id().to_string()])
            .env_clear()
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("cannot share the log file")?)
            .stderr(log)
            // In its own process group, a child does not get the terminal's Ctrl-C: we stop the children ourselves, in
            // order.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {}", self.name))?;
        let pid = handle.id().context("a child that was just started has a process id")?;
        Ok(Child { handle, pid })
    }

    /// Last lines of the log, for an error message.
    pub(crate) fn log_tail(&self, lines: usize) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

impl Child {
    /// Process id.
    pub(crate) fn pid(&self) -> u32 {
        self.pid
    }

    /// Waits until the process exits.
    pub(crate) async fn wait(&mut self) -> std::io::Result<ExitStatus> {
        self.handle.wait().await
    }

    /// Sends SIGKILL and waits until the process is gone.
    pub(crate) async fn kill(&mut self) -> std::io::Result<()> {
        self.handle.kill().await
    }

    /// Sends SIGTERM, then SIGKILL if the process does not exit within [`STOP_MAX`].
    pub(crate) async fn stop(self) {
        self.stop_until(std::future::pending()).await;
    }

    /// Like [`Child::stop`], but sends SIGKILL as soon as `at_once` resolves.
    pub(crate) async fn stop_until(mut self, at_once: impl Future<Output = ()>) {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        if let Some(pid) = pid {
            let _ = kill_process(pid, Signal::TERM);
        }
        tokio::select! {
            _ = self.handle.wait() => return,
            () = sleep(STOP_MAX) => {}
            () = at_once => {}
        }
        let _ = self.handle.kill().await;
    }
}

fn open_log(path: &Path) -> anyhow::Result<File> {
    OpenOptions::new().create(true).append(true).open(path).with_context(|| format!("cannot write {}", path.display()))
}
