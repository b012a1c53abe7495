//! Three metadata members as processes on loopback, with mutual TLS and fsync, for the benches that measure the group.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use weft_metadata_client::MetadataClient;
use weft_metadata_proto::v1::StatusResponse;
use weft_service::certs::Ca;
use weft_transport::{Fabric, Identity, Metrics, Profile, Target};
use weft_types::Role;

use crate::http;
use crate::up::child::{Child, Process};

/// Members of the group.
pub(crate) const MEMBERS: usize = 3;
/// Longest wait for the group to come up, for a member to answer, or for all of them to have applied the same.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// Polling interval for conditions that cannot be waited for from outside.
const PAUSE: Duration = Duration::from_millis(20);
/// The members' address. Other processes on this machine take no ports from it, so that a restarted member finds its
/// own ports free.
const LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 0, 77, 1);
/// Log lines shown of a member that did not come up.
const TAIL_LINES: usize = 12;

/// A running group. Dropping it kills the members and removes their files, in this order.
pub(crate) struct Members {
    running: Vec<Child>,
    processes: Vec<Process>,
    folder: TempDir,
    ca: Ca,
    fabric: Vec<SocketAddr>,
    admin: Vec<SocketAddr>,
}

/// Metrics of one process: the sum over labels, by name.
pub(crate) struct Counters(BTreeMap<String, f64>);

impl Members {
    /// Starts three members; `settings` go into the configuration of each.
    pub(crate) async fn start(settings: &Map<String, Value>) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir().context("cannot make a temporary folder")?;
        let ca = Ca::init(folder.path(), "bench")?;
        let fabric = free_ports(udp)?;
        let admin = free_ports(tcp)?;
        let mut members = Self { folder, ca, fabric, admin, processes: Vec::new(), running: Vec::new() };
        members.launch(settings).await?;
        Ok(members)
    }

    async fn launch(&mut self, settings: &Map<String, Value>) -> anyhow::Result<()> {
        self.processes = (0..MEMBERS).map(|member| self.process(member, settings)).collect::<Result<_, _>>()?;
        self.running = self.processes.iter().map(Process::start).collect::<Result<_, _>>()?;
        for member in 0..MEMBERS {
            self.ready(member).await?;
        }
        Ok(())
    }

    /// Sends SIGKILL and waits until the process is gone.
    pub(crate) async fn kill(&mut self, member: usize) -> anyhow::Result<()> {
        let name = &self.processes[member].name;
        self.running[member].kill().await.with_context(|| format!("cannot kill {name}"))
    }

    /// Restarts a member that was killed, and waits until it follows a leader, or leads.
    pub(crate) async fn restart(&mut self, member: usize) -> anyhow::Result<()> {
        self.spawn(member)?;
        self.ready(member).await
    }

    /// Restarts a member that was killed, without waiting for it.
    pub(crate) fn spawn(&mut self, member: usize) -> anyhow::Result<()> {
        self.running[member] = self.processes[member].start()?;
        Ok(())
    }

    /// Stops all members gently and restarts them with other settings.
    pub(crate) async fn reconfigure(&mut self, settings: &Map<String, Value>) -> anyhow::Result<()> {
        join_all(std::mem::take(&mut self.running).into_iter().map(Child::stop)).await;
        self.launch(settings).await
    }

    /// Where a member keeps its log and snapshots.
    pub(crate) fn data(&self, member: usize) -> PathBuf {
        self.folder.path().join(format!("metadata-{}", member + 1))
    }

    /// Folder on the device that the members write to.
    pub(crate) fn folder(&self) -> PathBuf {
        self.folder.path().to_owned()
    }

    /// Fabric addresses, in order of member.
    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        self.fabric.clone()
    }

    /// A member, by number from 0.
    pub(crate) fn target(&self, member: usize) -> Target {
        Target { addr: self.fabric[member], role: Role::Metadata, name: None }
    }

    /// A fabric with its own socket and its own certificate.
    pub(crate) fn caller(&self, role: Role, name: &str) -> anyhow::Result<Fabric> {
        let issued = self.ca.issue(role.as_str(), name, 1)?;
        let identity = Identity::from_pem(&issued.cert, &issued.key, self.ca.cert_pem())?;
        let metrics = Metrics::register(&prometheus::Registry::new());
        Ok(Fabric::bind("127.0.0.1:0".parse()?, Profile::Control, &identity, metrics)?)
    }

    /// Certificate, key and CA as files, for a process's configuration.
    pub(crate) fn identity(&self, role: Role, name: &str) -> anyhow::Result<Value> {
        let files = self.ca.issue_to(self.folder.path(), role.as_str(), name, 1)?;
        Ok(json!({"cert": files.cert, "key": files.key, "ca": Ca::files(self.folder.path()).0}))
    }

    /// The status of every member.
    async fn statuses(&self, operator: &Fabric) -> anyhow::Result<Vec<StatusResponse>> {
        let mut statuses = Vec::new();
        for member in 0..MEMBERS {
            statuses.push(self.status(operator, member).await?);
        }
        Ok(statuses)
    }

    /// The status of every member, once all of them have applied the same.
    pub(crate) async fn settled(&self, operator: &Fabric) -> anyhow::Result<Vec<StatusResponse>> {
        let settling = async {
            loop {
                let statuses = self.statuses(operator).await?;
                let first = &statuses[0];
                if statuses.iter().all(|status| status.applied == first.applied && status.last_log == first.applied) {
                    return Ok(statuses);
                }
                sleep(PAUSE).await;
            }
        };
        timeout(PATIENCE, settling).await.context("the members do not come to the same state")?
    }

    /// Which member leads.
    pub(crate) async fn leader(&self, operator: &Fabric) -> anyhow::Result<usize> {
        let leading = async {
            loop {
                for member in 0..MEMBERS {
                    if let Ok(status) = self.status(operator, member).await
                        && status.leader == Some(status.member)
                    {
                        return member;
                    }
                }
                sleep(PAUSE).await;
            }
        };
        timeout(PATIENCE, leading).await.context("no member leads")
    }

    /// The status of one member.
    pub(crate) async fn status(&self, operator: &Fabric, member: usize) -> anyhow::Result<StatusResponse> {
        let client = MetadataClient::new(operator.clone(), self.addrs());
        Ok(client.status(self.fabric[member], PATIENCE).await?)
    }

    /// Reads the metrics of a member.
    pub(crate) async fn counters(&self, member: usize) -> anyhow::Result<Counters> {
        Counters::of(self.admin[member]).await
    }

    /// Process id of a member.
    pub(crate) fn pid(&self, member: usize) -> u32 {
        self.running[member].pid()
    }

    /// Processor time that a member has used, in seconds.
    pub(crate) fn cpu_seconds(&self, member: usize) -> anyhow::Result<f64> {
        cpu_seconds(&self.running[member].pid().to_string())
    }

    /// Stops the members.
    pub(crate) async fn stop(self) {
        join_all(self.running.into_iter().map(Child::stop)).await;
    }

    fn process(&self, member: usize, settings: &Map<String, Value>) -> anyhow::Result<Process> {
        let id = (member + 1).to_string();
        let all: Map<_, _> = (1..).zip(&self.fabric).map(|(id, addr)| (id.to_string(), json!(addr))).collect();
        let mut config = settings.clone();
        config.extend([
            ("member".to_owned(), json!(member + 1)),
            ("members".to_owned(), Value::Object(all)),
            ("fabric".to_owned(), json!(self.fabric[member])),
            ("admin".to_owned(), json!(self.admin[member])),
            ("data".to_owned(), json!(self.data(member))),
            ("identity".to_owned(), self.identity(Role::Metadata, &id)?),
        ]);
        let file = self.folder.path().join(format!("metadata-{id}.toml"));
        fs::write(&file, toml::to_string_pretty(&config)?)?;
        let log = self.folder.path().join(format!("metadata-{id}.log"));
        let probed = self.admin[member];
        Ok(Process { name: format!("member {id}"), role: "metadata", config: file, log, probed, path: "/ready" })
    }

    /// Waits until a member is ready.
    async fn ready(&mut self, member: usize) -> anyhow::Result<()> {
        let url = format!("http://{}/ready", self.admin[member]);
        let polling = async {
            while !matches!(http::get(&url).await, Ok((200, _))) {
                sleep(PAUSE).await;
            }
        };
        let failed = tokio::select! {
            polled = timeout(PATIENCE, polling) => match polled {
                Ok(()) => return Ok(()),
                Err(_) => "not ready in time".to_owned(),
            },
            ended = self.running[member].wait() => format!("it ended: {}", ended?),
        };
        let process = &self.processes[member];
        bail!("{} did not come up ({failed}); its log ends with\n{}", process.name, process.log_tail(TAIL_LINES))
    }
}

impl Counters {
    /// Reads the metrics at an admin port.
    pub(crate) async fn of(admin: SocketAddr) -> anyhow::Result<Self> {
        let (status, text) = http::get(&format!("http://{admin}/metrics")).await?;
        anyhow::ensure!(status == 200, "{admin}: /metrics answers {status}");
        let mut sums = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            if let Some((series, value)) = line.rsplit_once(' ')
                && let Ok(value) = value.parse::<f64>()
            {
                let name = series.split('{').next().unwrap_or(series);
                *sums.entry(name.to_owned()).or_insert(0.0) += value;
            }
        }
        Ok(Self(sums))
    }

    /// Value of a counter; 0 if there is none with this name.
    pub(crate) fn get(&self, name: &str) -> f64 {
        self.0.get(name).copied().unwrap_or(0.0)
    }
}

/// Processor time that a process has used, in seconds; "self" is this one.
pub(crate) fn cpu_seconds(pid: &str) -> anyhow::Result<f64> {
    let path = format!("/proc/{pid}/stat");
    let stat = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    // The command's name, in parentheses, may contain spaces. User and system ticks are the 12th and 13th words after
    // it.
    let (_, words) = stat.rsplit_once(')').context("no process status")?;
    let ticks: f64 = words.split_whitespace().skip(11).take(2).filter_map(|word| word.parse::<f64>().ok()).sum();
    Ok(ticks / rustix::param::clock_ticks_per_second() as f64)
}

/// As many free ports as there are members. All are bound at once, so that they differ, and then released for the
/// members.
fn free_ports<S>(bind: fn() -> std::io::Result<(S, SocketAddr)>) -> std::io::Result<Vec<SocketAddr>> {
    let bound = (0..MEMBERS).map(|_| bind()).collect::<Result<Vec<_>, _>>()?;
    Ok(bound.into_iter().map(|(_, addr)| addr).collect())
}

pub(super) fn udp() -> std::io::Result<(UdpSocket, SocketAddr)> {
    let socket = UdpSocket::bind((LOOPBACK, 0))?;
    let addr = socket.local_addr()?;
    Ok((socket, addr))
}

pub(super) fn tcp() -> std::io::Result<(TcpListener, SocketAddr)> {
    let socket = TcpListener::bind((LOOPBACK, 0))?;
    let addr = socket.local_addr()?;
    Ok((socket, addr))
}
