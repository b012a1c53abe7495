//! What `weft up` starts: which processes, on which addresses, with which configuration.
//!
//! Every process gets its own loopback address, so that all of them can use their default ports; only the port of the
//! routers' OpenAI API is set by `--port`:
//!
//! | address | process |
//! |---|---|
//! | `<subnet>.11` … `.13` | metadata members 1 to 3 |
//! | `<subnet>.21`, `.22`, … | nodes |
//! | `<subnet>.31` | router |
//! | `<subnet>.41` … `.44` | engines 1 to 4, assigned to the nodes in turn |
//! | `<subnet>.32`, `.51` … `.54` | router and engines of the run without weft |

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use weft_command::up;
use weft_service::certs::Ca;
use weft_types::{ApiKey, ByteSize, Role};

use super::child::Process;

/// Number of metadata members.
pub(crate) const MEMBERS: u8 = 3;
/// Number of engines.
pub(crate) const ENGINES: u8 = 4;
/// Number of nodes, each with as many engines.
pub(crate) const NODES: u8 = 2;
/// Name of the cluster in its certificates.
const CLUSTER: &str = "up";
/// Longest path of a Unix socket, in bytes: the kernel's limit of 108 includes the terminating zero.
const SOCKET_PATH_MAX: usize = 107;
/// Validity of the certificates, in days. `weft up` issues new ones at every start.
const CERT_DAYS: u32 = 30;

const TOKENIZER: &[u8] = include_bytes!("../../../weft/assets/sim-8b/tokenizer.json");
const TOKENIZER_CONFIG: &[u8] = include_bytes!("../../../weft/assets/sim-8b/tokenizer_config.json");

/// Writes the files of the shipped model into a folder.
pub(crate) fn write_model(folder: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    fs::write(folder.join("tokenizer.json"), TOKENIZER)?;
    fs::write(folder.join("tokenizer_config.json"), TOKENIZER_CONFIG)?;
    Ok(())
}

/// Sizes and speeds of the nodes and the simulated engines.
#[derive(Debug, Clone)]
pub(crate) struct Sizing {
    /// Number of node daemons, at most 9.
    pub(crate) nodes: u8,
    /// Prefill speed of one engine, in tokens per second.
    pub(crate) prefill_tokens_per_s: u32,
    /// Size of one engine's device tier, in tokens.
    pub(crate) device_tokens: u64,
    /// KV bytes per token.
    pub(crate) kv_bytes_per_token: u32,
    /// Host memory of one node.
    pub(crate) host_memory: ByteSize,
    /// Most host memory of a node for one contract. `None`: the node's default.
    pub(crate) contract_memory: Option<ByteSize>,
    /// Disk tier of one node.
    pub(crate) disk: Option<ByteSize>,
    /// Number of engines that only prefill prompts for the others. These are the first ones.
    pub(crate) prefill_engines: u8,
}

/// How much of weft a replay has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stack {
    /// Engines with their own caches, behind a load balancer.
    RoundRobin,
    /// The same engines behind weft's router.
    RouterAlone,
    /// Router, nodes and metadata members.
    Whole,
}

/// Folders, addresses and process descriptions.
#[derive(Debug)]
pub(crate) struct Plan {
    state: PathBuf,
    subnet: [u8; 3],
    /// Port of the routers' OpenAI API.
    port: u16,
    sizing: Sizing,
    /// Admin key for the router's console. Every start makes a new one.
    pub(super) admin_key: ApiKey,
}

impl Plan {
    /// Default port of the routers' OpenAI API.
    pub(crate) const CLIENTS_PORT: u16 = 8080;
    /// A router's fabric and admin ports.
    pub(super) const ROUTER_PORTS: [u16; 2] = [7420, 7421];

    /// `subnet`: first three octets of a loopback subnet. `port`: port of the routers' OpenAI API.
    pub(crate) fn new(state: PathBuf, subnet: [u8; 3], port: u16, sizing: Sizing) -> Self {
        let admin_key = ApiKey::new("up".parse().expect("two letters are a name"), rand::random());
        Self { state, subnet, port, sizing, admin_key }
    }

    fn addr(&self, host: u8, port: u16) -> SocketAddr {
        let [a, b, c] = self.subnet;
        SocketAddr::from((Ipv4Addr::new(a, b, c, host), port))
    }

    /// Number of node daemons.
    pub(crate) fn node_count(&self) -> u8 {
        self.sizing.nodes
    }

    /// Fabric addresses of the metadata members.
    pub(crate) fn members(&self) -> Vec<SocketAddr> {
        (1..=MEMBERS).map(|member| self.addr(10 + member, 7400)).collect()
    }

    /// Base URL of a router's OpenAI API. `weft`: whether to take the router that uses weft, or the one that does not.
    pub(crate) fn router_url(&self, weft: bool) -> String {
        format!("http://{}", self.clients(weft))
    }

    /// Address of a router's OpenAI API; `weft` as in [`Plan::router_url`].
    pub(super) fn clients(&self, weft: bool) -> SocketAddr {
        self.addr(if weft { 31 } else { 32 }, self.port)
    }

    /// Admin URL of a member, a node or the router.
    pub(crate) fn admin_url(&self, role: &str, number: u8) -> String {
        format!("http://{}", self.admin_addr(role, number))
    }

    fn admin_addr(&self, role: &str, number: u8) -> SocketAddr {
        let (tens, port) = match role {
            "metadata" => (10, 7401),
            "node" => (20, 7411),
            _ => (30, 7421),
        };
        self.addr(tens + number, port)
    }

    /// Folder of the shipped model.
    pub(crate) fn model(&self) -> PathBuf {
        up::model_folder(&self.state)
    }

    /// Folder of CA and certificates.
    fn certs(&self) -> PathBuf {
        up::ca(&self.state)
    }

    /// Folder for the data of the processes. It is emptied at every start.
    pub(crate) fn data(&self) -> PathBuf {
        self.state.join("data")
    }

    /// Fails if the path of the state folder is too long for the nodes' Unix sockets in it.
    pub(crate) fn check_sockets(&self) -> anyhow::Result<()> {
        let socket = self.socket(1);
        let length = socket.as_os_str().len();
        ensure!(
            length <= SOCKET_PATH_MAX,
            "the socket path {} has {length} bytes, at most {SOCKET_PATH_MAX} are possible: choose a shorter --state",
            socket.display()
        );
        Ok(())
    }

    /// All addresses that the processes of the run with weft listen on, except [`Plan::clients`].
    pub(crate) fn listening(&self) -> Vec<SocketAddr> {
        let members = (1..=MEMBERS).flat_map(|id| [7400, 7401].map(|port| self.addr(10 + id, port)));
        let nodes = (1..=self.sizing.nodes).flat_map(|node| [7410, 7411, 7412].map(|port| self.addr(20 + node, port)));
        let engines = (1..=ENGINES).map(|number| self.engine(true, number).1);
        let router = Self::ROUTER_PORTS.map(|port| self.addr(31, port));
        members.chain(nodes).chain(engines).chain(router).collect()
    }

    /// Deletes the files of an earlier run, then creates the folders and the CA.
    pub(crate) fn prepare(&self) -> anyhow::Result<()> {
        for leftover in [self.data(), self.certs(), self.state.join("logs"), self.state.join("config")] {
            if leftover.exists() {
                fs::remove_dir_all(&leftover).with_context(|| format!("cannot empty {}", leftover.display()))?;
            }
        }
        for folder in [self.data(), self.state.join("logs"), self.state.join("config")] {
            fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
        }
        let ca = Ca::init(&self.certs(), CLUSTER)?;
        ca.issue_to(&self.certs(), Role::Admin.as_str(), "operator", CERT_DAYS)?;
        Ok(())
    }

    /// The three metadata members.
    pub(crate) fn metadata(&self) -> anyhow::Result<Vec<Process>> {
        let members: serde_json::Map<String, Value> =
            self.members().iter().zip(1u8..).map(|(addr, id)| (id.to_string(), json!(addr))).collect();
        let each = (1..=MEMBERS).map(|id| {
            let config = json!({
                "member": id,
                "fabric": self.addr(10 + id, 7400),
                "admin": self.addr(10 + id, 7401),
                "data": self.data().join(format!("metadata-{id}")),
                "members": members,
                "identity": self.identity(Role::Metadata, &id.to_string())?,
            });
            self.process(format!("metadata-{id}"), "metadata", &config, self.admin_addr("metadata", id), "/ready")
        });
        each.collect()
    }

    /// The node daemons.
    pub(crate) fn nodes(&self) -> anyhow::Result<Vec<Process>> {
        let each = (1..=self.sizing.nodes).map(|number| {
            let name = format!("node-{number}");
            let mut config = json!({
                "name": name,
                "fabric": self.addr(20 + number, 7410),
                "bulk": self.addr(20 + number, 7412),
                "admin": self.addr(20 + number, 7411),
                "socket": self.socket(number),
                "state_dir": self.data().join(&name),
                "host_memory": self.sizing.host_memory,
                "metadata": self.members(),
                "identity": self.identity(Role::Node, &name)?,
                // All processes share the cores of this machine, so a late answer does not mean that a process is down.
                "lookup_deadline": "1s",
            });
            if let Some(memory) = self.sizing.contract_memory {
                config["contract_memory"] = json!(memory);
            }
            if let Some(size) = self.sizing.disk {
                config["disk"] = json!({ "path": self.data().join(&name).join("disk"), "size": size });
            }
            self.process(name, "node", &config, self.admin_addr("node", number), "/ready")
        });
        each.collect()
    }

    /// Socket of a node, to which engines attach.
    pub(super) fn socket(&self, node: u8) -> PathBuf {
        self.data().join(format!("node-{node}")).join("socket").join("engine.sock")
    }

    /// The engines: attached to their nodes, or on their own if `weft` is false.
    pub(crate) fn engines(&self, weft: bool) -> anyhow::Result<Vec<Process>> {
        let each = (1..=ENGINES).map(|number| {
            let (name, addr) = self.engine(weft, number);
            let prefills = if number <= self.sizing.prefill_engines { "#prefill" } else { "" };
            let mut config = json!({
                "endpoint": name,
                "addr": addr,
                "url": format!("http://{addr}{prefills}"),
                "model_folder": self.model(),
                "kv_bytes_per_token": self.sizing.kv_bytes_per_token,
                "device_tokens": self.sizing.device_tokens,
                "pace": { "prefill_tokens_per_s": self.sizing.prefill_tokens_per_s },
            });
            if weft {
                config["node_socket"] = json!(self.socket((number - 1) % self.sizing.nodes + 1));
            }
            self.process(name, "engine-sim", &config, addr, "/health")
        });
        each.collect()
    }

    fn engine(&self, weft: bool, number: u8) -> (String, SocketAddr) {
        match weft {
            true => (format!("engine-{number}"), self.addr(40 + number, 8000)),
            false => (format!("plain-engine-{number}"), self.addr(50 + number, 8000)),
        }
    }

    /// The router. Only that of the whole stack follows the index.
    pub(crate) fn router(&self, stack: Stack) -> anyhow::Result<Process> {
        let weft = stack == Stack::Whole;
        let (name, host) = if weft { ("router-1", 31) } else { ("plain-router", 32) };
        let models = json!([{ "name": "sim-8b", "folder": self.model() }]);
        let mut config = json!({
            "name": name,
            "http": self.clients(weft),
            "admin": self.addr(host, 7421),
            "models": models,
            // A demonstration on loopback needs no API keys, even after tenants were created in it.
            "keys": { "keyless": "always" },
        });
        if weft {
            config["fabric"] = json!(self.addr(host, 7420));
            config["metadata"] = json!(self.members());
            config["identity"] = self.identity(Role::Router, name)?;
            config["admin_keys"] = json!({ "up": self.admin_key.hash().reveal() });
        } else {
            if stack == Stack::RoundRobin {
                config["policy"] = json!("round-robin");
            }
            config["endpoints"] = (1..=ENGINES)
                .map(|number| self.engine(false, number))
                .map(|(name, addr)| json!({ "id": name, "url": format!("http://{addr}"), "models": ["sim-8b"] }))
                .collect();
        }
        self.process(name.to_owned(), "router", &config, self.addr(host, 7421), "/ready")
    }

    fn identity(&self, role: Role, name: &str) -> anyhow::Result<Value> {
        let files = Ca::load(&self.certs())?.issue_to(&self.certs(), role.as_str(), name, CERT_DAYS)?;
        Ok(json!({ "cert": files.cert, "key": files.key, "ca": Ca::files(&self.certs()).0 }))
    }

    /// Writes the configuration file of a process. `probed` answers 200 on `path` once the process is ready.
    fn process(
        &self,
        name: String,
        role: &'static str,
        config: &Value,
        probed: SocketAddr,
        path: &'static str,
    ) -> anyhow::Result<Process> {
        let file = self.state.join("config").join(format!("{name}.toml"));
        fs::write(&file, toml::to_string_pretty(config)?)
            .with_context(|| format!("cannot write {}", file.display()))?;
        let log = self.state.join("logs").join(format!("{name}.log"));
        Ok(Process { name, role, config: file, log, probed, path })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_folder_too_long_for_sockets_is_refused() {
        let plan = |length: usize| {
            let sizing = Sizing {
                nodes: 2,
                prefill_tokens_per_s: 1,
                device_tokens: 1,
                kv_bytes_per_token: 1,
                host_memory: ByteSize::from_bytes(1),
                contract_memory: None,
                disk: None,
                prefill_engines: 0,
            };
            let state = PathBuf::from(format!("/{}", "a".repeat(length - 1)));
            Plan::new(state, [127, 0, 0], Plan::CLIENTS_PORT, sizing)
        };
        let room = SOCKET_PATH_MAX - "/data/node-1/socket/engine.sock".len();
        plan(room).check_sockets().unwrap();
        assert!(plan(room + 1).check_sockets().unwrap_err().to_string().contains("--state"));
    }
}
