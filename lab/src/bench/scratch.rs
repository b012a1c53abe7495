//! Temporary files and child processes of a bench, and their cleanup when it is interrupted.
//!
//! All temporary files of this process are created in one folder. A thread that measures cannot be stopped, so cleanup
//! does not rely on it: its child processes are killed from here, and the folder is removed while the thread still
//! runs.

use std::collections::HashMap;
use std::iter::successors;
use std::path::Path;
use std::time::Duration;
use std::{env, fs, process};

use anyhow::{Context, bail};
use rustix::fs::statfs;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tempfile::env::override_temp_dir;
use tokio::time::sleep;
use weft_service::shutdown;

/// Type of tmpfs, as in `statfs`. Syncing a file system in memory costs nothing, so there is nothing to measure.
const TMPFS_MAGIC: u64 = 0x0102_1994;
/// Temporary files here survive a reboot, and so are on a disk.
const ON_DISK: &str = "/var/tmp";
/// Pause between two attempts to clean up, and their number: 5 s in all.
const PAUSE: Duration = Duration::from_millis(10);
const LOOKS_MAX: usize = 500;

/// Runs a bench with its own folder for temporary files. That is created in `folder` or, by default, where temporary
/// files go, unless that is in memory. The first signal to stop ends the bench and cleans up.
pub(super) async fn with<T>(
    folder: Option<&Path>,
    bench: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let scratch = make(folder)?;
    override_temp_dir(scratch.path()).expect("a process runs one bench");
    tokio::select! {
        // Polled first, so that the signal handlers are installed before the bench creates anything.
        biased;
        signal = shutdown::signal() => signal.context("cannot wait for signals")?,
        done = bench => return done,
    }
    match clear(scratch.path()).await {
        true => bail!("interrupted"),
        false => bail!("interrupted, and something is left in {}", scratch.keep().display()),
    }
}

fn make(folder: Option<&Path>) -> anyhow::Result<TempDir> {
    let temporary = env::temp_dir();
    let in_memory = statfs(&temporary).is_ok_and(|fs| fs.f_type.cast_unsigned() == TMPFS_MAGIC);
    let folder = folder.unwrap_or(if in_memory { Path::new(ON_DISK) } else { &temporary });
    TempDir::with_prefix_in("weft-bench-", folder)
        .with_context(|| format!("cannot make a folder in {}: set TMPDIR to one on a disk", folder.display()))
}

/// Kills the child processes and removes the folder, until both are gone: a thread that measures may still start a
/// process or write a file.
async fn clear(scratch: &Path) -> bool {
    for _ in 0..LOOKS_MAX {
        let running = descendants();
        // Measured processes have nothing to lose. Errors are ignored: a process may have ended meanwhile.
        for pid in &running {
            _ = kill_process(*pid, Signal::KILL);
        }
        if running.is_empty() && fs::remove_dir_all(scratch).is_ok() {
            return true;
        }
        sleep(PAUSE).await;
    }
    false
}

/// Processes that this one started, and those that they started, except for those that have ended.
fn descendants() -> Vec<Pid> {
    let parents: HashMap<u32, u32> = fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(parent).collect();
    let ancestors = |pid: u32| successors(Some(pid), |pid| parents.get(pid).copied()).skip(1);
    let ours = parents.keys().filter(|pid| ancestors(**pid).any(|ancestor| ancestor == process::id()));
    ours.filter_map(|pid| Pid::from_raw(i32::try_from(*pid).ok()?)).collect()
}

/// Ids of the process of a folder in `/proc` and of its parent; `None` if the process has ended.
fn parent(entry: fs::DirEntry) -> Option<(u32, u32)> {
    let pid = entry.file_name().to_str()?.parse().ok()?;
    let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
    // The command's name, in parentheses, may contain spaces. State and parent come after it.
    let (_, words) = stat.rsplit_once(')')?;
    let mut words = words.split_whitespace();
    let state = words.next()?;
    let parent = words.next()?.parse().ok()?;
    (state != "Z").then_some((pid, parent))
}
