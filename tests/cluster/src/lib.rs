//! A real cluster for tests: runs `weft up` as a child process on its own loopback subnet. Tests can find, kill and
//! restart its processes by name.
//!
//! Each file under `tests/cluster` has one scenario.

mod contract;
mod http;
mod process;
mod replay;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

pub use contract::{contract, engine, fill, first_wrong, prompt};
pub use http::{begin, get, metric, post, post_as, post_by};
pub use process::{Running, alive, ended, kill, output, python_module, weft};
pub use replay::Replay;

/// Longest wait for anything, far longer than it takes: tests should not fail on a slow machine.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// More than there are tests, so that two test programs with adjacent process ids have different subnets.
const SUBNETS_PER_PROCESS: u32 = 101;

/// Memory of a node, unless a test names another size. Nodes populate all of it at their start: with the default of
/// `weft up`, that is half of a short test's work.
const HOST_MEMORY: &str = "--host-memory=128MiB";

/// A running `weft up`. Dropping it stops it as Ctrl-C would.
#[derive(Debug)]
pub struct Cluster {
    up: Child,
    state: TempDir,
    subnet: String,
    /// Processes that were restarted by the test and not by `weft up`, by name.
    restarted: Vec<(String, Child)>,
    _turn: MutexGuard<'static, ()>,
}

/// Makes the tests take turns: they are threads of one process, and two cores can only run one cluster at a
/// time.
static TURN: Mutex<()> = Mutex::new(());

impl Cluster {
    /// Starts a cluster without a replay, and waits until it serves. Processes that die are not restarted.
    ///
    /// # Errors
    /// The cluster did not come up. The error has its output.
    pub fn start(extra: &[&str]) -> Result<Self> {
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let state = tempfile::tempdir()?;
        let subnet = subnet();
        let output = fs::File::create(state.path().join("up.log"))?;
        let has_size = extra.iter().any(|argument| argument.starts_with("--host-memory"));
        let up = Command::new(weft())
            .args(["up", "--no-replay", "--restart", "never", "--subnet", &subnet, "--state"])
            .arg(state.path())
            .args((!has_size).then_some(HOST_MEMORY))
            .args(extra)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .context("cannot start weft up")?;
        let mut cluster = Self { up, state, subnet, restarted: Vec::new(), _turn: turn };
        cluster.serving()?;
        Ok(cluster)
    }

    fn serving(&mut self) -> Result<()> {
        let said = self.state.path().join("up.log");
        await_that("weft up serves", || {
            let text = fs::read_to_string(&said)?;
            if let Some(status) = self.up.try_wait()? {
                bail!("weft up ended ({status}):\n{text}");
            }
            Ok(text.contains("Ctrl-C").then_some(()))
        })
    }

    /// Folder of configuration, logs and data.
    #[must_use]
    pub fn state(&self) -> &Path {
        self.state.path()
    }

    /// The logs of all processes, one after the other.
    ///
    /// # Errors
    /// A log can't be read.
    pub fn logs(&self) -> Result<String> {
        let logs = fs::read_dir(self.state().join("logs"))?;
        logs.map(|log| Ok(fs::read_to_string(log?.path())?)).collect()
    }

    /// First three octets of its addresses.
    #[must_use]
    pub fn subnet(&self) -> &str {
        &self.subnet
    }

    /// Base URL of the router's API.
    #[must_use]
    pub fn router(&self) -> String {
        format!("http://{}.31:8080", self.subnet)
    }

    /// Base URL of the router's admin port.
    #[must_use]
    pub fn router_admin(&self) -> String {
        format!("http://{}.31:7421", self.subnet)
    }

    /// State of a metadata member, from its admin port. An error while the member is down.
    ///
    /// # Errors
    /// No answer.
    pub fn member(&self, number: u64) -> Result<Value> {
        let (_, state) = get(&format!("http://{}.{}:7401/state", self.subnet, 10 + number))?;
        Ok(serde_json::from_str(&state)?)
    }

    /// Base URL of an engine's API.
    #[must_use]
    pub fn engine(&self, number: u8) -> String {
        format!("http://{}.{}:8000", self.subnet, 40 + number)
    }

    /// The unix socket of a node.
    #[must_use]
    pub fn socket(&self, node: u8) -> PathBuf {
        self.state().join(format!("data/node-{node}/socket/engine.sock"))
    }

    /// Process id of `weft up` itself.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.up.id()
    }

    /// Process ids of everything that `weft up` runs, by name.
    ///
    /// # Errors
    /// The registry can't be read.
    pub fn pids(&self) -> Result<Vec<(String, u32)>> {
        let registry: Value = serde_json::from_slice(&fs::read(self.state().join("up.json"))?)?;
        let entries = registry.as_object().context("the registry is an object")?;
        let running = entries.iter().filter_map(|(name, entry)| Some((name.clone(), entry["pid"].as_u64()?)));
        running.map(|(name, pid)| Ok((name, u32::try_from(pid)?))).collect()
    }

    /// Kills a process with SIGKILL, as the kernel or a power cut would.
    ///
    /// # Errors
    /// No such process.
    pub fn kill(&self, name: &str) -> Result<()> {
        self.signal(name, Signal::KILL)
    }

    /// Stops a process gracefully (SIGTERM), as a rolling upgrade would.
    ///
    /// # Errors
    /// No such process.
    pub fn terminate(&self, name: &str) -> Result<()> {
        self.signal(name, Signal::TERM)
    }

    /// Freezes a process (SIGSTOP): its sockets stay open, but it does not answer.
    ///
    /// # Errors
    /// No such process.
    pub fn pause(&self, name: &str) -> Result<()> {
        self.signal(name, Signal::STOP)
    }

    /// Resumes a frozen process.
    ///
    /// # Errors
    /// No such process.
    pub fn resume(&self, name: &str) -> Result<()> {
        self.signal(name, Signal::CONT)
    }

    fn signal(&self, name: &str, signal: Signal) -> Result<()> {
        let restarted = self.restarted.iter().map(|(name, child)| (name.clone(), child.id()));
        let (_, pid) = restarted.chain(self.pids()?).find(|(running, _)| running == name).context("no such process")?;
        kill(pid, signal)
    }

    /// Kills a process with SIGKILL, no matter who started it, and waits until it is gone.
    ///
    /// # Errors
    /// No such process.
    pub fn kill_and_wait(&mut self, name: &str) -> Result<()> {
        if let Some(at) = self.restarted.iter().position(|(restarted, _)| restarted == name) {
            let (_, mut child) = self.restarted.remove(at);
            child.kill()?;
            child.wait()?;
            return Ok(());
        }
        let (_, pid) = self.pids()?.into_iter().find(|(running, _)| running == name).context("no such process")?;
        kill(pid, Signal::KILL)?;
        await_that("the process is gone", || Ok((!alive(pid)).then_some(())))
    }

    /// Folder of a member's data.
    #[must_use]
    pub fn member_data(&self, number: u64) -> PathBuf {
        self.state().join(format!("data/metadata-{number}"))
    }

    /// Configuration of a member.
    #[must_use]
    pub fn member_config(&self, number: u64) -> PathBuf {
        self.state().join(format!("config/metadata-{number}.toml"))
    }

    /// Fabric address of a member.
    #[must_use]
    pub fn member_addr(&self, number: u64) -> String {
        format!("{}.{}:7400", self.subnet, 10 + number)
    }

    /// Issues a certificate for another member, and writes its configuration, which is based on that of member 1.
    ///
    /// # Errors
    /// The certificate was not issued, or a file can't be written.
    pub fn prepare_member(&self, number: u64) -> Result<()> {
        self.issue("metadata", &number.to_string())?;
        let first = fs::read_to_string(self.member_config(1))?;
        let addr = self.member_addr(number);
        let mine = |line: &str| match line {
            _ if line.starts_with("admin =") => format!("admin = \"{}.{}:7401\"", self.subnet, 10 + number),
            _ if line.starts_with("fabric =") => format!("fabric = \"{addr}\""),
            _ if line.starts_with("member =") => format!("member = {number}"),
            _ => line.replace("metadata-1", &format!("metadata-{number}")),
        };
        let lines: Vec<String> = first.lines().map(mine).chain([format!("{number} = \"{addr}\"")]).collect();
        Ok(fs::write(self.member_config(number), lines.join("\n"))?)
    }

    /// Starts another node with its own certificate and the configuration of node 1, and waits until it serves.
    ///
    /// # Errors
    /// The certificate was not issued, or the node did not come up.
    pub fn add_node(&mut self, number: u8) -> Result<()> {
        let name = format!("node-{number}");
        let host = |number: u8| format!("{}.{}:", self.subnet, 20 + number);
        self.issue("node", &name)?;
        let config = fs::read_to_string(self.state().join("config/node-1.toml"))?;
        let config = config.replace("node-1", &name).replace(&host(1), &host(number));
        fs::write(self.state().join(format!("config/{name}.toml")), config)?;
        let ready = format!("http://{}7411/ready", host(number));
        self.start_again(&name)?;
        await_that("the node is ready", || Ok(matches!(get(&ready), Ok((200, _))).then_some(())))
    }

    fn issue(&self, role: &str, name: &str) -> Result<()> {
        let issue = ["certs", "issue", "--role", role, "--name", name, "--dir"];
        run(Command::new(weft()).args(issue).arg(self.state().join("certs"))).map(drop)
    }

    /// Runs a command that needs no running cluster, with `--json`, and returns its answer.
    ///
    /// # Errors
    /// The command failed. The error has its exit code and message.
    pub fn offline(&self, args: &[&str], config: &Path) -> Result<Value> {
        Ok(serde_json::from_str(&run(Command::new(weft()).args(args).args(["--json", "--config"]).arg(config))?)?)
    }

    /// Starts a killed process again with its own configuration.
    ///
    /// # Errors
    /// It can't be started.
    pub fn start_again(&mut self, name: &str) -> Result<()> {
        let role = name.split('-').next().context("a process has a name")?;
        let log =
            fs::OpenOptions::new().create(true).append(true).open(self.state().join(format!("logs/{name}.log")))?;
        let child = Command::new(weft())
            .arg(if role == "engine" { "engine-sim" } else { role })
            .arg("--config")
            .arg(self.state().join(format!("config/{name}.toml")))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        self.restarted.push((name.to_owned(), child));
        if let Some(number) = name.strip_prefix("metadata-") {
            // An operator's command fails at once if it names a member that does not listen yet.
            let number = number.parse()?;
            await_that("the member is up", || Ok(self.member(number).ok()))?;
        }
        Ok(())
    }

    /// Kills a process, and starts it with further settings, in TOML. A table of them is added to the one that it has.
    ///
    /// # Errors
    /// No such process, or the settings are not TOML.
    pub fn reconfigure(&mut self, name: &str, settings: &str) -> Result<()> {
        let file = self.state().join(format!("config/{name}.toml"));
        let mut config: toml::Table = fs::read_to_string(&file)?.parse()?;
        for (key, value) in settings.parse::<toml::Table>()? {
            match (config.get_mut(&key), value) {
                (Some(toml::Value::Table(table)), toml::Value::Table(more)) => table.extend(more),
                (_, value) => _ = config.insert(key, value),
            }
        }
        fs::write(file, config.to_string())?;
        self.kill_and_wait(name)?;
        self.start_again(name)
    }

    /// The answer of `weft status --json`.
    ///
    /// # Errors
    /// The command failed.
    pub fn status(&self) -> Result<Value> {
        let output = output(Command::new(weft()).args(["status", "--json", "--state"]).arg(self.state()))?;
        if !output.status.success() {
            bail!("weft status: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Runs an operator's command with `--json`, and returns its answer.
    ///
    /// # Errors
    /// The command failed. The error has its exit code and message.
    pub fn operator(&self, args: &[&str]) -> Result<Value> {
        let said = run(Command::new(weft()).args(args).args(["--json", "--state"]).arg(self.state()))?;
        Ok(serde_json::from_str(&said)?)
    }

    /// Waits until `wanted` returns a value for the status, and returns it.
    ///
    /// # Errors
    /// `wanted` never returned a value. The error has the last status.
    pub fn await_status<T>(&self, what: &str, mut wanted: impl FnMut(&Value) -> Option<T>) -> Result<T> {
        await_that(what, || match self.status() {
            Ok(status) => Ok(wanted(&status)),
            Err(_) => Ok(None),
        })
        .with_context(|| format!("last status: {:?}", self.status()))
    }

    /// Ends it as Ctrl-C in a terminal would, and returns its exit code.
    ///
    /// # Errors
    /// It did not end.
    pub fn interrupt(&mut self) -> Result<Option<i32>> {
        kill(self.up.id(), Signal::INT)?;
        await_that("weft up ends", || Ok(self.up.try_wait()?)).map(|status| status.code())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (_, child) in &mut self.restarted {
            let _ = child.kill();
            let _ = child.wait();
        }
        if matches!(self.up.try_wait(), Ok(None)) && self.interrupt().is_err() {
            let _ = self.up.kill();
        }
        if std::thread::panicking() {
            let logs = fs::read_dir(self.state().join("logs")).into_iter().flatten().flatten();
            for log in logs {
                process::show_end(&log.path());
            }
        }
    }
}

/// First three octets of loopback addresses that no other test process uses: tests of several checkouts may run at
/// once.
#[must_use]
pub fn subnet() -> String {
    static TESTS: AtomicU32 = AtomicU32::new(0);
    thread_local! {
        /// Each test is a thread.
        static TEST: u32 = TESTS.fetch_add(1, Ordering::Relaxed);
    }
    let id = std::process::id() * SUBNETS_PER_PROCESS + TEST.with(|test| *test);
    format!("127.{}.{}", 1 + (id >> 8) % 250, id % 256)
}

/// Runs a command and returns its output. If the command fails, the error has its exit code and message.
fn run(command: &mut Command) -> Result<String> {
    let output = output(command)?;
    if !output.status.success() {
        bail!("exit {:?}: {}", output.status.code(), String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Polls `probe` until it returns a value, for conditions of other processes that send no notification.
///
/// # Errors
/// `probe` failed, or returned no value within [`PATIENCE`].
pub fn await_that<T>(what: &str, mut probe: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        if let Some(answer) = probe()? {
            return Ok(answer);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    bail!("'{what}' did not come true within {PATIENCE:?}")
}
