//! Finds what is under test, runs processes, and sends them signals.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

/// Longest run of a command. Some have a lot to do, but one that hangs must end.
const RUN_MAX: Duration = Duration::from_secs(300);

/// A process of a test, killed when this is dropped.
#[derive(Debug)]
pub struct Running {
    process: Child,
    log: PathBuf,
}

impl Running {
    /// Starts a command whose output goes to `log`.
    ///
    /// # Errors
    /// It can't be started.
    pub fn start(command: &mut Command, log: PathBuf) -> Result<Self> {
        let output = File::create(&log)?;
        let process = command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn()?;
        Ok(Self { process, log })
    }

    /// Starts a single role of weft. Its configuration and its log are in `folder`, named after `name`.
    ///
    /// # Errors
    /// It can't be started.
    pub fn role(role: &str, folder: &Path, name: &str, config: &str) -> Result<Self> {
        let [file, log] = ["toml", "log"].map(|kind| folder.join(format!("{name}.{kind}")));
        fs::write(&file, config)?;
        Self::start(Command::new(weft()).arg(role).arg("--config").arg(file), log)
    }

    /// Its process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if thread::panicking() {
            show_end(&self.log);
        }
    }
}

/// Prints the last lines of a log, which is about to be deleted.
pub(crate) fn show_end(log: &Path) {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    eprintln!("--- {}", log.display());
    for line in &lines[lines.len().saturating_sub(15)..] {
        eprintln!("{line}");
    }
}

/// The `weft` executable of this build.
///
/// # Panics
/// It is missing, or older than its sources.
#[must_use]
pub fn weft() -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| built("weft")).clone()
}

/// The library of the Python module `weft_kv._native`.
///
/// # Panics
/// It is missing, or older than its sources.
#[must_use]
pub fn python_module() -> PathBuf {
    built("libweft_kv_native.so")
}

/// An artifact of another package, which cargo does not build for this one's tests.
fn built(artifact: &str) -> PathBuf {
    // <target>/<profile>/build/<package>/<hash>/out/<this test>
    let test = std::env::current_exe().expect("a test knows its executable");
    let artifact = test.ancestors().nth(5).expect("tests lie four folders below the programs").join(artifact);
    let modified = |file: &Path| fs::metadata(file).and_then(|file| file.modified()).ok();
    let built = modified(&artifact);
    assert!(built.is_some(), "{} is missing: run `make build`", artifact.display());
    // Cargo lists the sources beside the artifact, as a rule of a Makefile.
    let rule = fs::read_to_string(artifact.with_extension("d")).unwrap_or_default();
    for source in rule.split_whitespace().filter(|word| word.ends_with(".rs")) {
        assert!(modified(Path::new(source)) <= built, "{source} has changed: run `make build`");
    }
    artifact
}

/// Runs a command to its end, and returns its status and output.
///
/// # Errors
/// It can't be started, or does not end.
pub fn output(command: &mut Command) -> Result<Output> {
    ended(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

/// Waits for the end of a process, as [`Child::wait_with_output`] does, but with a time limit.
///
/// # Errors
/// The process does not end in time, and is killed.
pub fn ended(child: Child) -> Result<Output> {
    let pid = child.id();
    let (sender, receiver) = sync_channel(1);
    thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(output) = receiver.recv_timeout(RUN_MAX) else {
        kill(pid, Signal::KILL)?;
        bail!("process {pid} did not end within {RUN_MAX:?}")
    };
    Ok(output?)
}

/// Sends a signal.
///
/// # Errors
/// No such process.
pub fn kill(pid: u32, signal: Signal) -> Result<()> {
    kill_process(raw(pid)?, signal).with_context(|| format!("cannot signal process {pid}"))
}

/// Whether the process exists and has not ended. A zombie has, once its other threads are gone: until then, its ports are in use.
#[must_use]
pub fn alive(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let zombie = status.contains("\nState:\tZ") && status.contains("\nThreads:\t1\n");
    raw(pid).is_ok_and(|pid| test_kill_process(pid).is_ok()) && !zombie
}

fn raw(pid: u32) -> Result<Pid> {
    i32::try_from(pid).ok().and_then(Pid::from_raw).with_context(|| format!("{pid} is no process id"))
}
