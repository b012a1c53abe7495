//! Keeps the processes of the cluster running, and stops them in order: those that use others go first.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use parking_lot::Mutex;
use tokio::net::{TcpListener, UdpSocket};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use weft_command::http;
use weft_command::up::Entry;

use super::child::{Child, Process};
use super::show::print_line;

/// Longest wait for a process to be ready: a debug build on a busy machine takes seconds to elect a leader.
const READY_MAX: Duration = Duration::from_secs(60);
/// Interval between readiness checks.
const READY_EVERY: Duration = Duration::from_millis(50);
/// Longest wait for an address to become free: the processes of a killed `weft up` drain for some seconds.
const FREE_MAX: Duration = Duration::from_secs(10);
/// Interval between attempts to bind an address.
const FREE_EVERY: Duration = Duration::from_millis(100);
/// Number of log lines shown of a process that did not come up.
const TAIL_LINES: usize = 12;

/// What happens when a process exits on its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Restart {
    /// Restart it after a second.
    Always,
    /// Leave it stopped (for tests that kill processes).
    Never,
}

/// The running processes. They are also listed in the registry file, for `weft status` and for anyone who wants to kill
/// one.
#[derive(Debug)]
pub(crate) struct Supervisor {
    restart: Restart,
    running: Vec<Running>,
    registry: Arc<Registry>,
    /// Once cancelled, processes are killed instead of stopped.
    at_once: CancellationToken,
}

#[derive(Debug)]
struct Running {
    name: String,
    role: &'static str,
    stop: CancellationToken,
    keeper: JoinHandle<()>,
}

#[derive(Debug)]
struct Registry {
    file: PathBuf,
    entries: Mutex<BTreeMap<String, Entry>>,
}

impl Supervisor {
    /// Creates an empty fleet, which writes its registry to `file`.
    pub(crate) fn new(file: PathBuf, restart: Restart) -> Self {
        let registry = Arc::new(Registry { file, entries: Mutex::default() });
        Self { restart, running: Vec::new(), registry, at_once: CancellationToken::new() }
    }

    /// Starts processes and waits until all of them are ready. If one exits before it is ready, this fails with the end
    /// of its log: a restart would only fail in the same way.
    pub(crate) async fn start(&mut self, processes: &[Process]) -> anyhow::Result<()> {
        for process in processes {
            wait_until_free(process.probed).await?;
            let stop = CancellationToken::new();
            let child = process.start()?;
            self.registry.put(process, child.pid())?;
            let stopped = stop.clone();
            let at_once = self.at_once.clone();
            let registry = Arc::clone(&self.registry);
            let keeper = tokio::spawn(keep_running(process.clone(), child, stopped, at_once, self.restart, registry));
            self.running.push(Running { name: process.name.clone(), role: process.role, stop, keeper });
        }
        for process in processes {
            self.ready(process).await?;
        }
        Ok(())
    }

    async fn ready(&self, process: &Process) -> anyhow::Result<()> {
        let url = format!("http://{}{}", process.probed, process.path);
        let mut last = String::new();
        let polled = tokio::time::timeout(READY_MAX, async {
            loop {
                if self.registry.is_down(&process.name) {
                    bail!("it ended");
                }
                match http::get(&url).await {
                    Ok((200, _)) => return Ok(()),
                    Ok((status, body)) => last = format!("{status} {}", body.trim()),
                    Err(error) => last = error.to_string(),
                }
                // There is no event for readiness, so poll.
                sleep(READY_EVERY).await;
            }
        });
        let failed = match polled.await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("not ready within {READY_MAX:?}: {last}"),
        };
        bail!(
            "{} did not come up ({failed}); its log {} ends with\n{}",
            process.name,
            process.log.display(),
            process.log_tail(TAIL_LINES)
        )
    }

    /// Names of the running processes, in the order in which they are stopped.
    pub(crate) fn names(&self) -> Vec<&str> {
        self.running.iter().rev().map(|running| running.name.as_str()).collect()
    }

    /// Token that, once cancelled, has processes killed instead of stopped.
    pub(crate) fn at_once(&self) -> CancellationToken {
        self.at_once.clone()
    }

    /// Stops these processes, concurrently.
    pub(crate) async fn stop(&mut self, processes: &[Process]) {
        self.end(|running| processes.iter().any(|process| process.name == running.name)).await;
    }

    /// Stops a process and starts it anew. It keeps its place in the order in which processes are stopped.
    pub(crate) async fn replace(&mut self, process: &Process) -> anyhow::Result<()> {
        let place = self.running.iter().position(|running| running.name == process.name);
        self.stop(std::slice::from_ref(process)).await;
        self.start(std::slice::from_ref(process)).await?;
        if let Some(place) = place {
            self.running[place..].rotate_right(1);
        }
        Ok(())
    }

    /// Stops all processes, one role at a time, in reverse order of their start: the router before the engines,
    /// metadata last. Processes of one role are stopped together, so that none is left looking for the others.
    pub(crate) async fn stop_all(&mut self) {
        while let Some(role) = self.running.last().map(|last| last.role) {
            self.end(|running| running.role == role).await;
        }
        let _ = std::fs::remove_file(&self.registry.file);
    }

    async fn end(&mut self, which: impl Fn(&Running) -> bool) {
        let ending: Vec<_> = self.running.extract_if(.., |running| which(running)).collect();
        for running in &ending {
            running.stop.cancel();
        }
        for Running { name, keeper, .. } in ending {
            let _ = keeper.await;
            self.registry.remove(&name);
        }
    }
}

/// Waits until `addr` is free. Fails if it stays in use: our process could not bind it, and whatever listens there
/// would be mistaken for our process.
pub(super) async fn wait_until_free(addr: SocketAddr) -> anyhow::Result<()> {
    let deadline = Instant::now() + FREE_MAX;
    let mut warned = false;
    while let Err(error) = try_bind(addr).await {
        if error.kind() != ErrorKind::AddrInUse || Instant::now() >= deadline {
            bail!(
                "cannot use {addr}: {error}. Is another weft running? Stop it, or choose another subnet with --subnet \
                 127.x.y"
            );
        }
        if !warned {
            eprintln!("{addr} is in use, perhaps by a previous run that is still stopping: waiting up to {FREE_MAX:?}");
            warned = true;
        }
        sleep(FREE_EVERY).await;
    }
    Ok(())
}

/// Binds `addr` for a moment, over TCP and over UDP.
async fn try_bind(addr: SocketAddr) -> std::io::Result<()> {
    TcpListener::bind(addr).await?;
    UdpSocket::bind(addr).await?;
    Ok(())
}

/// Restarts the process whenever it exits, as far as `restart` allows, until `stop` is cancelled. Then stops it, or
/// kills it once `at_once` is cancelled.
async fn keep_running(
    process: Process,
    mut child: Child,
    stop: CancellationToken,
    at_once: CancellationToken,
    restart: Restart,
    registry: Arc<Registry>,
) {
    /// Long enough to read the message, short enough for the process to be back within a liveness lease or two.
    const RESTART_AFTER: Duration = Duration::from_secs(1);
    loop {
        let ended = tokio::select! {
            () = stop.cancelled() => return child.stop_until(at_once.cancelled()).await,
            ended = child.wait() => ended,
        };
        let how = ended.map_or_else(|error| error.to_string(), |status| status.to_string());
        registry.update(&process.name, None);
        if restart == Restart::Never {
            print_line(&format!("{} exited: {how}", process.name));
            return stop.cancelled().await;
        }
        print_line(&format!("{} exited: {how}; restarting it (log: {})", process.name, process.log.display()));
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(RESTART_AFTER) => {}
        }
        match process.start() {
            Ok(started) => child = started,
            Err(error) => {
                print_line(&format!("{error:#}"));
                return stop.cancelled().await;
            }
        }
        registry.update(&process.name, Some(child.pid()));
    }
}

impl Registry {
    fn put(&self, process: &Process, pid: u32) -> anyhow::Result<()> {
        let config = process.config.clone();
        let log = process.log.clone();
        let entry = Entry { role: process.role.to_owned(), pid: Some(pid), config, log };
        self.entries.lock().insert(process.name.clone(), entry);
        self.write().with_context(|| format!("cannot write {}", self.file.display()))
    }

    fn update(&self, name: &str, pid: Option<u32>) {
        if let Some(entry) = self.entries.lock().get_mut(name) {
            entry.pid = pid;
        }
        self.write_or_say();
    }

    fn remove(&self, name: &str) {
        self.entries.lock().remove(name);
        self.write_or_say();
    }

    fn is_down(&self, name: &str) -> bool {
        self.entries.lock().get(name).is_none_or(|entry| entry.pid.is_none())
    }

    fn write_or_say(&self) {
        if let Err(error) = self.write() {
            print_line(&format!("cannot write {}: {error}", self.file.display()));
        }
    }

    /// Replaces the file atomically, since other processes may read it at any time.
    fn write(&self) -> std::io::Result<()> {
        let entries = self.entries.lock();
        let partial = self.file.with_extension("partial");
        std::fs::write(&partial, serde_json::to_vec_pretty(&*entries)?)?;
        std::fs::rename(&partial, &self.file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waits_for_an_address_that_becomes_free() {
        let former = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = former.local_addr().unwrap();
        let ending = async {
            sleep(FREE_EVERY).await;
            drop(former);
        };
        let (waited, ()) = tokio::join!(wait_until_free(addr), ending);
        waited.unwrap();
    }
}
