//! The measured processes, between clients and engines: weft's router, haproxy, and other routers.

use std::fs;
use std::iter;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use serde_json::json;

use super::cores::Cores;
use super::dynamo;
use crate::bench::free_addrs;
use crate::bench::peers::Peer;
use crate::role;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Kind {
    /// Ours, by what was sent where.
    Approximate,
    /// The same, which takes the engines for so many.
    Fleet(usize),
    /// Ours, with a tokenizer.
    Exact,
    /// Another build of ours, without a tokenizer or with one.
    Baseline { is_exact: bool },
    /// The physical reference: it reads no body.
    Haproxy,
    /// From PyPI.
    Rival(Rival),
    /// The same, with a tokenizer.
    Dynamo,
}

/// Where the programs are that ours is compared with.
#[derive(Default)]
pub(super) struct Others {
    /// Folder with other routers.
    pub(super) peers: Option<PathBuf>,
    /// Another build of `weft`.
    pub(super) baseline: Option<PathBuf>,
}

/// Another router, with the policy that its users run.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Rival {
    pub(super) peer: Peer,
    policy: &'static str,
    /// What of its CPU a request ours may take, at most.
    pub(super) goal: f64,
}

impl Rival {
    /// Those that the guides to routers name first.
    pub(super) const ALL: [Self; 2] = [
        Self { peer: Peer::VLLM, policy: "round_robin", goal: 0.5 },
        Self { peer: Peer::SGLANG, policy: "cache_aware", goal: 0.3 },
    ];
}

/// A running one. Dropping it kills it.
pub(super) struct Proxy {
    pub(super) addr: SocketAddr,
    child: Child,
    /// Dynamo's own.
    engines: Option<Child>,
}

/// CPU time of those threads of a process whose names begin with `name`.
pub(super) fn cpu_of(process: u32, name: &str) -> anyhow::Result<Duration> {
    let tasks = format!("/proc/{process}/task");
    let mut total = 0;
    for task in fs::read_dir(&tasks).with_context(|| format!("cannot read {tasks}"))? {
        let task = task?.path();
        // A thread may end while we look.
        let Ok(text) = fs::read_to_string(task.join("schedstat")) else { continue };
        if fs::read_to_string(task.join("comm")).is_ok_and(|comm| comm.starts_with(name)) {
            total += text.split(' ').next().and_then(|nanos| nanos.parse::<u64>().ok()).unwrap_or(0);
        }
    }
    Ok(Duration::from_nanos(total))
}

impl Proxy {
    /// Until it has to be ready: Python's take their time.
    const START_MAX: Duration = Duration::from_secs(60);

    /// Starts one in front of the engines, with its files in `folder`. `model` is the folder of the model whose
    /// prompts it tokenises.
    pub(super) fn start(
        kind: Kind,
        engines: &[SocketAddr],
        folder: &Path,
        model: &Path,
        others: &Others,
        cores: Cores,
    ) -> anyhow::Result<Self> {
        let addrs = free_addrs(2)?;
        let addr = addrs[0];
        let other = addrs[1];
        let log_path = folder.join(format!("{}.log", addr.port()));
        let log = fs::File::create(&log_path)?;
        let mut own_engines = None;
        let peers = others.peers.as_deref().unwrap_or(folder);
        let ours = |router| ours(router, kind, [addr, other], engines, folder, model);
        let mut command = match kind {
            Kind::Approximate | Kind::Fleet(_) | Kind::Exact => ours(role::command("router")?)?,
            Kind::Baseline { .. } => {
                let mut router = Command::new(others.baseline.as_ref().context("no baseline was given")?);
                router.arg("router");
                ours(router)?
            }
            Kind::Haproxy => haproxy(addr, engines, folder)?,
            Kind::Rival(Rival { peer, policy, .. }) => {
                peer.command(policy, [addr.port(), other.port()], engines, peers)
            }
            Kind::Dynamo => {
                let home = folder.join(format!("dynamo-{}", addr.port()));
                let [mut simulated, frontend] = dynamo::commands(addr, engines.len(), &home, model, peers)?;
                simulated.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?);
                own_engines = Some(cores.start_engines(&mut simulated).context("cannot start Dynamo's engines")?);
                frontend
            }
        };
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = cores.start_measured(&mut command).with_context(|| format!("cannot start {kind:?}"))?;
        let mut proxy = Self { addr, child, engines: own_engines };
        proxy.wait(kind).with_context(|| {
            let log = fs::read_to_string(&log_path).unwrap_or_default();
            format!("{kind:?} did not start; its log:\n{log}")
        })?;
        Ok(proxy)
    }

    fn wait(&mut self, kind: Kind) -> anyhow::Result<()> {
        let begun = Instant::now();
        let addr = self.addr;
        let is_ready = || match kind {
            Kind::Dynamo => dynamo::has_engines(addr).unwrap_or(false),
            _ => TcpStream::connect(addr).is_ok(),
        };
        while !is_ready() {
            if let Some(status) = self.child.try_wait()? {
                bail!("it ended with {status}");
            }
            if begun.elapsed() > Self::START_MAX {
                bail!("it is not ready after {:?}", Self::START_MAX);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// CPU time that its threads have taken, to the nanosecond, as the scheduler counts it.
    pub(super) fn cpu(&self) -> anyhow::Result<Duration> {
        cpu_of(self.child.id(), "")
    }

    /// Memory that it has now, in bytes.
    pub(super) fn resident(&self) -> anyhow::Result<u64> {
        let path = format!("/proc/{}/statm", self.child.id());
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        let pages = text.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
        let page = u64::try_from(rustix::param::page_size()).unwrap_or(0);
        Ok(pages.with_context(|| format!("{path} says {text}"))? * page)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        for child in iter::once(&mut self.child).chain(&mut self.engines) {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Whether it is installed.
pub(super) fn has_haproxy() -> bool {
    Command::new("haproxy").arg("-v").stdout(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// That of our router.
pub(super) fn policy(kind: Kind) -> &'static str {
    if is_exact(kind) { "weft" } else { "approximate" }
}

fn is_exact(kind: Kind) -> bool {
    matches!(kind, Kind::Exact | Kind::Baseline { is_exact: true })
}

/// Adds a configuration to the command `weft router`.
fn ours(
    mut command: Command,
    kind: Kind,
    [addr, admin]: [SocketAddr; 2],
    engines: &[SocketAddr],
    folder: &Path,
    model: &Path,
) -> anyhow::Result<Command> {
    let endpoint = |(number, engine): (usize, &SocketAddr)| json!({"id": format!("engine-{number}"), "url": format!("http://{engine}"), "models": ["bench"]});
    let count = if let Kind::Fleet(count) = kind { count } else { engines.len() };
    let models = if is_exact(kind) { vec![json!({"name": "bench", "folder": model})] } else { Vec::new() };
    let config = json!({
        "http": addr, "admin": admin, "policy": policy(kind), "models": models,
        "endpoints": engines.iter().cycle().take(count).enumerate().map(endpoint).collect::<Vec<_>>(),
    });
    let file = folder.join("router.toml");
    fs::write(&file, toml::to_string_pretty(&config)?).with_context(|| format!("cannot write {}", file.display()))?;
    command.arg("--config").arg(file).args(["--parent", &std::process::id().to_string()]).env_clear();
    Ok(command)
}

fn haproxy(addr: SocketAddr, engines: &[SocketAddr], folder: &Path) -> anyhow::Result<Command> {
    let servers: String =
        engines.iter().enumerate().map(|(number, engine)| format!("  server s{number} {engine}\n")).collect();
    let config = format!(
        "global\n  maxconn 4000\n  nbthread 1\n\
         defaults\n  mode http\n  timeout connect 5s\n  timeout client 600s\n  timeout server 600s\n  option http-keep-alive\n  http-reuse always\n\
         frontend f\n  bind {addr}\n  default_backend b\n\
         backend b\n  balance roundrobin\n{servers}"
    );
    let file: PathBuf = folder.join("haproxy.cfg");
    fs::write(&file, config).with_context(|| format!("cannot write {}", file.display()))?;
    let mut command = Command::new("haproxy");
    command.args(["-db", "-f"]).arg(file);
    Ok(command)
}
