//! A fleet as processes: simulated engines, and routers in front of them that have no tokenizer and no cache reports.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use weft_engine_model::Speeds;
use weft_route_sim::{Engine, Setup};

use crate::bench::free_addrs;
use crate::bench::peers::Peer;
use crate::http::get;
use crate::up::write_model;

/// Longest time until a process serves: Python's take their time.
const READY_WITHIN: Duration = Duration::from_secs(90);
/// How often it is asked.
const READY_EVERY: Duration = Duration::from_millis(100);

/// A router that is compared.
#[derive(Clone, Copy, Debug)]
pub(super) enum Contender<'p> {
    /// weft's, with this policy.
    Weft(&'static str),
    /// Another one from this folder, with its policy `cache_aware`.
    Peer(Peer, &'p Path),
}

impl Contender<'_> {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Weft(policy) => policy,
            Self::Peer(peer, _) => peer.name,
        }
    }
}

/// Engines, and routers in front of them. Dropping it kills them.
pub(super) struct RunningFleet {
    setup: Setup,
    engines: Vec<SocketAddr>,
    /// Where the routers serve clients.
    routers: Vec<SocketAddr>,
    processes: Vec<Process>,
    folder: TempDir,
}

/// A process that is killed when this is dropped.
struct Process(Child);

impl RunningFleet {
    /// Starts all processes, and waits until they serve.
    pub(super) async fn start(setup: &Setup, contender: Contender<'_>) -> anyhow::Result<Self> {
        let mut engines = free_addrs(setup.replicas + 2 * setup.routers)?;
        let mut routers = engines.split_off(setup.replicas);
        let admins = routers.split_off(setup.routers);
        let mut fleet = Self { setup: *setup, engines, routers, processes: Vec::new(), folder: TempDir::new()? };
        write_model(fleet.folder.path())?;
        for (replica, addr) in fleet.engines.clone().into_iter().enumerate() {
            let config = engine_config(setup, replica, addr, fleet.folder.path());
            fleet.serve(fleet.role("engine-sim", addr, &config)?, addr, "/health").await?;
        }
        fleet.list_engines(0.0)?;
        for (addr, admin) in fleet.routers.clone().into_iter().zip(&admins) {
            match contender {
                Contender::Weft(policy) => {
                    let config = json!({
                        "http": addr, "admin": admin, "policy": policy, "endpoints_file": fleet.list(),
                        "admission": { "reserve_within": format!("{}s", setup.reserve_within.as_secs()) },
                        // Like the load balancers that they stand for, other policies do not know of each other.
                        "routers": if policy == "weft" && admins.len() > 1 { &admins[..] } else { &[] },
                    });
                    fleet.serve(fleet.role("router", addr, &config)?, addr, "/health").await?;
                }
                Contender::Peer(peer, peers) => {
                    let command = peer.command("cache_aware", [addr.port(), admin.port()], &fleet.engines, peers);
                    fleet.serve(command, addr, "/readiness").await?;
                }
            }
        }
        Ok(fleet)
    }

    /// Base URLs of the routers.
    pub(super) fn urls(&self) -> Vec<String> {
        self.routers.iter().map(|addr| format!("http://{addr}")).collect()
    }

    /// Lets engines join and leave at their times, counted from now.
    pub(super) async fn change(&self) -> anyhow::Result<()> {
        let times = self.setup.part.iter().flat_map(|part| [part.from_s, part.until_s]);
        let mut now_s = 0.0;
        for at_s in times.filter(|at_s| at_s.is_finite()) {
            sleep(Duration::from_secs_f64(at_s - now_s)).await;
            now_s = at_s;
            self.list_engines(now_s)?;
        }
        Ok(())
    }

    /// The routers' `endpoints_file`.
    fn list(&self) -> PathBuf {
        self.folder.path().join("engines.toml")
    }

    /// Tells the routers which engines serve at this time.
    fn list_engines(&self, now_s: f64) -> anyhow::Result<()> {
        let serving = self.engines.iter().enumerate().filter(|(replica, _)| self.setup.serves(*replica, now_s));
        let endpoint = |(replica, addr)| json!({ "id": format!("engine-{replica}"), "url": format!("http://{addr}") });
        let endpoints: Vec<_> = serving.map(endpoint).collect();
        let new = self.list().with_extension("new");
        write(&new, &json!({ "endpoints": endpoints }))?;
        Ok(fs::rename(new, self.list())?)
    }

    /// The command for a role of weft that serves at this address.
    fn role(&self, role: &str, addr: SocketAddr, config: &Value) -> anyhow::Result<Command> {
        let file = self.folder.path().join(format!("{}.toml", addr.port()));
        write(&file, config)?;
        let mut command = crate::role::command(role)?;
        command.arg("--config").arg(file).args(["--parent", &std::process::id().to_string()]);
        Ok(command)
    }

    /// Starts a process, and waits until it answers at this path.
    async fn serve(&mut self, mut command: Command, addr: SocketAddr, path: &str) -> anyhow::Result<()> {
        let log = self.folder.path().join(format!("{}.log", addr.port()));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(fs::File::create(&log)?);
        self.processes.push(Process(command.spawn().with_context(|| format!("cannot start {command:?}"))?));
        let ready = timeout(READY_WITHIN, async {
            while !get(&format!("http://{addr}{path}")).await.is_ok_and(|(status, _)| status == 200) {
                sleep(READY_EVERY).await;
            }
        });
        let log = || fs::read_to_string(&log).unwrap_or_default();
        ready.await.with_context(|| format!("{command:?} does not serve; its log:\n{}", log()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn engine_config(setup: &Setup, replica: usize, addr: SocketAddr, model: &Path) -> Value {
    let Engine { step_tokens, requests, device_tokens, speeds, plans_ahead, .. } = setup.engine;
    let Speeds { step_s, request_s, context_s, token_s, pair_s } = speeds.times(setup.factor(replica));
    json!({
        "endpoint": format!("engine-{replica}"), "addr": addr, "model_folder": model, "device_tokens": device_tokens,
        "max_num_seqs": requests, "max_num_batched_tokens": step_tokens, "tells_memory": setup.tells_memory,
        "async_scheduling": plans_ahead,
        "speeds": { "step_s": step_s, "request_s": request_s, "context_s": context_s, "token_s": token_s, "pair_s": pair_s },
    })
}

fn write(file: &Path, config: &Value) -> anyhow::Result<()> {
    fs::write(file, toml::to_string_pretty(config)?).with_context(|| format!("cannot write {}", file.display()))
}
