//! Configures every process: a small deployment whose memory fills up soon, so that blocks move between all tiers.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use weft_service::certs::{Ca, IssuedFiles};
use weft_types::Role;

use crate::place::Place;

/// Validity of certificates: longer than every run and every clock jump.
pub(crate) const CERTIFIED: Duration = Duration::from_secs(4 * 24 * 3600);
/// Disk size of a member, for its log and snapshots, and of a node, for its disk tier and boot counter.
pub(crate) const DISK_MIB: u64 = 192;

/// Folders and addresses of a deployment.
#[derive(Debug)]
pub(crate) struct Plan {
    state: PathBuf,
    model: PathBuf,
    addrs: Vec<(Place, std::net::Ipv4Addr)>,
    policy: &'static str,
}

impl Plan {
    /// Prepares a deployment in a folder, which is emptied. `model` has the tokenizer of the simulated engines. With an
    /// even seed, the router sends requests to the engine that has their prefix, mostly on its device. With an odd one,
    /// it picks engines in turn, so that most reused blocks are loaded from nodes and their peers.
    ///
    /// # Errors
    /// The folder cannot be emptied, or certificates cannot be issued.
    pub(crate) fn prepare(
        state: &Path,
        model: PathBuf,
        addrs: Vec<(Place, std::net::Ipv4Addr)>,
        seed: u64,
    ) -> Result<Self> {
        for name in ["certs", "config", "logs", "socket"] {
            let folder = state.join(name);
            if folder.exists() {
                fs::remove_dir_all(&folder).with_context(|| format!("cannot empty {}", folder.display()))?;
            }
            fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
        }
        let policy = if seed.is_multiple_of(2) { "weft" } else { "round-robin" };
        let plan = Self { state: state.to_owned(), model, addrs, policy };
        let ca = Ca::init(&plan.certs(), "chaos")?;
        for place in Place::all() {
            let config = plan.config(&ca, place)?;
            fs::write(plan.config_file(place), toml::to_string_pretty(&config)?)?;
        }
        Ok(plan)
    }

    /// Folder of the certificates and the CA.
    #[must_use]
    pub(crate) fn certs(&self) -> PathBuf {
        self.state.join("certs")
    }

    /// Configuration file of a process.
    #[must_use]
    pub(crate) fn config_file(&self, place: Place) -> PathBuf {
        self.state.join(format!("config/{place}.toml"))
    }

    /// File that sets the clock of a process.
    #[must_use]
    pub(crate) fn clock_file(&self, place: Place) -> PathBuf {
        self.state.join(format!("config/{place}.clock"))
    }

    /// Log file of a process.
    #[must_use]
    pub(crate) fn log_file(&self, place: Place) -> PathBuf {
        self.state.join(format!("logs/{place}.log"))
    }

    /// Data folder of a process, with its own file system.
    #[must_use]
    pub(crate) fn disk(&self, place: Place) -> PathBuf {
        self.state.join(format!("data/{place}"))
    }

    /// Address of a place with this port.
    ///
    /// # Panics
    /// The place has no address.
    #[must_use]
    pub(crate) fn addr(&self, place: Place, port: u16) -> SocketAddr {
        let (_, addr) = self.addrs.iter().find(|(it, _)| *it == place).expect("every place has an address");
        SocketAddr::from((*addr, port))
    }

    /// Fabric addresses of the metadata members.
    #[must_use]
    pub(crate) fn members(&self) -> Vec<SocketAddr> {
        Place::members().map(|member| self.addr(member, 7400)).collect()
    }

    /// Folder of a node's disk tier.
    #[must_use]
    pub(crate) fn tier(&self, node: Place) -> PathBuf {
        self.disk(node).join("tier")
    }

    /// Issues a new certificate for a process of the fabric, valid for `valid`.
    ///
    /// # Errors
    /// The certificate cannot be issued.
    pub(crate) fn certify(&self, place: Place, valid: Duration) -> Result<()> {
        certify(&Ca::load(&self.certs())?, &self.certs(), place, valid).map(drop)
    }

    /// Arguments with an operator's certificate, for operators' commands.
    ///
    /// # Errors
    /// The certificate cannot be issued.
    pub(crate) fn operator(&self) -> Result<[String; 6]> {
        let files = Ca::load(&self.certs())?.issue_to(&self.certs(), Role::Admin.as_str(), "operator", 1)?;
        let path = |path: &Path| path.display().to_string();
        let (ca, _) = Ca::files(&self.certs());
        Ok(["--cert".into(), path(&files.cert), "--key".into(), path(&files.key), "--ca".into(), path(&ca)])
    }

    /// URL that answers 200 once a process serves.
    #[must_use]
    pub(crate) fn probe(&self, place: Place) -> String {
        let (port, path) = admin(place);
        format!("http://{}/{path}", self.addr(place, port))
    }

    /// Addresses at which routers accept requests.
    #[must_use]
    pub(crate) fn routers(&self) -> Vec<SocketAddr> {
        Place::routers().map(|router| self.addr(router, 8080)).collect()
    }

    /// URL of a process's metrics.
    #[must_use]
    pub(crate) fn metrics(&self, place: Place) -> String {
        let (port, _) = admin(place);
        format!("http://{}/metrics", self.addr(place, port))
    }

    fn socket(&self, number: u8) -> PathBuf {
        self.state.join(format!("socket/{number}/engine.sock"))
    }

    fn config(&self, ca: &Ca, place: Place) -> Result<Value> {
        let name = place.to_string();
        let identity = || -> Result<Value> {
            let files = certify(ca, &self.certs(), place, CERTIFIED)?;
            Ok(json!({ "cert": files.cert, "key": files.key, "ca": Ca::files(&self.certs()).0 }))
        };
        Ok(match place {
            Place::Member(number) => {
                let members: serde_json::Map<String, Value> =
                    self.members().iter().zip(1..).map(|(addr, id): (_, u32)| (id.to_string(), json!(addr))).collect();
                json!({
                    "member": number,
                    "fabric": self.addr(place, 7400),
                    "admin": self.addr(place, 7401),
                    "data": self.disk(place).join("log"),
                    "members": members,
                    "identity": identity()?,
                    "snapshot": { "entries": 2_000, "bytes": "16MiB", "keep": "16MiB" },
                })
            }
            Place::Node(number) => json!({
                "name": name,
                "fabric": self.addr(place, 7410),
                "bulk": self.addr(place, 7412),
                "admin": self.addr(place, 7411),
                "socket": self.socket(number),
                "state_dir": self.disk(place).join("state"),
                "host_memory": "24MiB",
                "disk": { "path": self.tier(place), "size": "96MiB", "admission": "all" },
                "metadata": self.members(),
                "identity": identity()?,
                // A short interval, so that comparisons also happen during faults in a short run.
                "anti_entropy": "5s",
                // Four clears, so that some faults outlast the log.
                "clear_log": "16KiB",
            }),
            Place::Engine(number) => json!({
                "endpoint": name,
                "addr": self.addr(place, 8000),
                "url": format!("http://{}", self.addr(place, 8000)),
                "model_folder": self.model,
                // Enough for a few prompts, so that many reused blocks come from nodes. The longest prompt has 13,000
                // tokens: with less room, requests would have to wait for each other even without faults.
                "device_tokens": 24_000,
                "kv_bytes_per_token": 1_024,
                "node_socket": self.socket(number),
            }),
            Place::Host => bail!("what runs at the host needs no configuration"),
            Place::Router(_) => json!({
                "name": name,
                "http": self.addr(place, 8080),
                "admin": self.addr(place, 7421),
                "fabric": self.addr(place, 7420),
                "routers": Place::routers().map(|router| self.addr(router, 7420)).collect::<Vec<_>>(),
                "metadata": self.members(),
                "identity": identity()?,
                "policy": self.policy,
                "models": [{ "name": "sim-8b", "folder": self.model }],
                // Serve the load without API keys, although operators create tenants during the run.
                "keys": { "keyless": "always" },
            }),
        })
    }
}

/// Port of probes and metrics, and the probe that answers 200 once a process serves.
fn admin(place: Place) -> (u16, &'static str) {
    match place {
        Place::Member(_) => (7401, "ready"),
        Place::Node(_) => (7411, "ready"),
        Place::Router(_) => (7421, "ready"),
        Place::Engine(_) | Place::Host => (8000, "health"),
    }
}

fn certify(ca: &Ca, folder: &Path, place: Place, valid: Duration) -> Result<IssuedFiles> {
    let name = if let Place::Member(number) = place { number.to_string() } else { place.to_string() };
    Ok(ca.issue_to_for(folder, place.role(), &name, valid)?)
}
