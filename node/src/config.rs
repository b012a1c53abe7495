//! Configuration of a node daemon.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_rdma::RdmaConfig;
use weft_service::address::{self, Addresses};
use weft_service::config::{IdentityFiles, duration};
use weft_store::disk::AdmissionRule;
use weft_transport::RailSpec;
use weft_types::{BlockSize, ByteSize, EndpointId, NodeId};

use crate::{Folders, ObjectConfig, RespConfig};

/// How a node daemon runs. Without `metadata` it works alone: its engines share its memory, and no blocks are fetched
/// from other nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Name of this node, which has to be the name in its certificate. No default.
    pub name: NodeId,
    /// UDP address for control messages (the fabric). Default 127.0.0.1:7410. The node announces this address to
    /// metadata members and other nodes, which have to reach it: with `metadata` on other hosts, set the address of
    /// this host that they can reach, never 0.0.0.0.
    #[serde(default = "default_fabric", deserialize_with = "address::own")]
    pub fabric: SocketAddr,
    /// Address from which other nodes fetch blocks, TCP and UDP. Default 127.0.0.1:7412. It is announced like `fabric`,
    /// and other nodes have to reach it by TCP or by UDP.
    #[serde(default = "default_bulk", deserialize_with = "address::own")]
    pub bulk: SocketAddr,
    /// Whether blocks are sent by TLS over TCP to and from nodes that accept it, and by QUIC otherwise. Default true:
    /// TCP needs less processor time. On networks that lose packets, TCP is slow under CUBIC, the usual congestion
    /// control: set `false` there to use QUIC only.
    #[serde(default = "default_bulk_tcp")]
    pub bulk_tcp: bool,
    /// Number of threads that send blocks to other nodes and receive them, each with a socket of its own; one thread
    /// moves some 1.5 GB/s. Default: a quarter of the host's processors, 1 to 8.
    #[serde(default = "default_bulk_threads")]
    pub bulk_threads: NonZero<usize>,
    /// Whether the kernel encrypts and decrypts blocks over TCP, if it has the module `tls`. Default true.
    #[serde(default = "default_bulk_kernel_tls")]
    pub bulk_kernel_tls: bool,
    /// Network cards over which blocks are fetched side by side, at the port of `bulk`: interfaces (`eth1`), networks
    /// (`10.1.0.0/16`) or addresses, in the same order on all hosts. Default: none, so all blocks use the address `bulk`.
    #[serde(default)]
    pub rails: Vec<RailSpec>,
    /// Time without data after which a fetch leaves a rail, or a port with RDMA, for another way. Default 300ms.
    #[serde(default = "default_rail_timeout", with = "duration")]
    pub rail_timeout: Duration,
    /// Fetches by RDMA. `{}` uses all active ports. Default: none.
    #[serde(default)]
    pub rdma: Option<RdmaConfig>,
    /// TCP address of the admin port: probes, metrics and state, all read-only. Default 127.0.0.1:7411.
    #[serde(default = "default_admin", deserialize_with = "address::own")]
    pub admin: SocketAddr,
    /// Path of the Unix socket that engines connect to. Default /run/weft/node.sock. Its directory is made with mode
    /// 0700 if it is missing.
    #[serde(default = "default_socket")]
    pub socket: PathBuf,
    /// Ids of users whose engines may attach, besides the user of this daemon and root. Default none. If there are any,
    /// every user can connect to the socket, and the daemon refuses those who are not listed.
    #[serde(default)]
    pub allow_uids: Vec<u32>,
    /// Ids of groups whose members' engines may attach, in the same way. Supplementary groups count. Default none.
    #[serde(default)]
    pub allow_gids: Vec<u32>,
    /// Size of the shared memory for cached blocks, of all contracts together; or its share of the host's memory, such as
    /// `50%`. Default 1GiB, at least 2MiB. It adds to the KV cache on the host's devices, so give it at least as much as they
    /// have. The memory stays allocated while the daemon runs, and other programs cannot use it.
    #[serde(default = "default_host_memory", deserialize_with = "crate::host_share::deserialize")]
    pub host_memory: ByteSize,
    /// Most shared memory for one contract, that is, for engines with the same model and block layout, at least 2MiB.
    /// Default, and the most that is possible: all of `host_memory` that `resp` leaves. If that is too little for all
    /// contracts, the node divides it by use. For fixed parts, set the part of
    /// each contract here.
    #[serde(default)]
    pub contract_memory: Option<ByteSize>,
    /// Whether this node shares memory with its peers: it lends what its own engines do not need, and moves blocks that it is
    /// about to evict to peers that do. Default true. Set `false` where traffic between nodes is billed.
    #[serde(default = "default_pool_memory")]
    pub pool_memory: bool,
    /// Bytes of host memory that are verified each second, to find blocks that were damaged after they were stored, by
    /// a faulty engine or by faulty memory. Default 64MiB: a TiB in 5 hours, for less than 1 % of a processor; `0B`:
    /// never.
    #[serde(default = "default_scrub_per_second")]
    pub scrub_per_second: ByteSize,
    /// Disk tier: blocks that leave host memory are kept on local flash. Default none: such blocks are lost. Host
    /// memory outlasts a restart of the node only while an engine is attached to it.
    #[serde(default)]
    pub disk: Option<DiskConfig>,
    /// Object tier: blocks are kept in object storage that all nodes share, and outlive every node. Default none.
    #[serde(default)]
    pub object: Option<ObjectConfig>,
    /// Encryption of what this node writes to `disk` and `object`, with a master key. Default none. Blocks that were
    /// written with another key, or without one, are not read. Nodes that share a bucket need the same key.
    #[serde(default)]
    pub at_rest: Option<AtRestConfig>,
    /// Port for caches that speak the Redis protocol. Default none.
    #[serde(default)]
    pub resp: Option<RespConfig>,
    /// Directory for the counter of this node's starts, and for what it knows of the engines that it had. Default
    /// /var/lib/weft/node. If it is lost, start the node under a new name. This directory, `disk.path` and `socket`
    /// belong to the first cluster that uses them: nodes of another one are refused.
    #[serde(default = "default_state_dir")]
    pub state_dir: PathBuf,
    /// Room in `state_dir` for the clears of the cluster, which hosts and drives repeat after they were away. One that has
    /// missed more drops all its blocks. Default 512MiB: eleven days, if a chat of 128,000 tokens is cleared every minute.
    #[serde(default = "default_clear_log")]
    pub clear_log: ByteSize,
    /// Fabric addresses of metadata members; any of them will do. Names are looked up at start, and again while no
    /// member answers. Default none: the node works alone, and shares blocks among its own engines only.
    #[serde(default)]
    pub metadata: Addresses,
    /// Certificate, key and CA for the fabric; needed with `metadata`.
    #[serde(default)]
    pub identity: Option<IdentityFiles>,
    /// Engines whose KV-cache events this node follows, so that routers know what the engines have in device memory.
    /// Default none.
    #[serde(default)]
    pub engines: Vec<EngineConfig>,
    /// Labels for operators, such as zone or rack. Default none.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Timeout for fetching blocks from another node or tier, after which the engine computes what did not arrive. An
    /// engine may request a shorter timeout, but not a longer one. Default none: a fetch goes on while it is faster than
    /// computing, and ends when no block has arrived for 2s. For the Redis port, the default is 2s.
    #[serde(default, with = "duration::optional")]
    pub fetch_deadline: Option<Duration>,
    /// Timeout for looking up in the directory which nodes hold a block, after which nothing is fetched. Default 100ms.
    /// It is part of the time for the fetch.
    #[serde(default = "default_lookup_deadline", with = "duration")]
    pub lookup_deadline: Duration,
    /// Interval for comparing what this node holds with what the directory lists for it; differences are corrected in
    /// the directory. Default 60s, give or take a quarter; `0s`: never. A block that was lost unnoticed stays listed
    /// until the next comparison.
    #[serde(default = "default_anti_entropy", with = "duration")]
    pub anti_entropy: Duration,
    /// Pause after another node or the directory has failed, during which no requests are sent to it. Default 1s. The
    /// pause is doubled with each further failure, up to 32 times this.
    #[serde(default = "default_breaker_pause", with = "duration")]
    pub breaker_pause: Duration,
    /// Handover of blocks that no other node holds, when this node stops.
    #[serde(default)]
    pub drain: DrainConfig,
}

/// Before the node stops, it hands blocks in host memory that no other node holds to other nodes: leased ones first,
/// then those that were requested.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrainConfig {
    /// Timeout for handing blocks over, after which the rest is lost. Default 10s; `0s`: nothing is handed over. It is
    /// not part of the time that `--drain` gives: a supervisor has to wait for both.
    #[serde(default = "default_drain_within", with = "duration")]
    pub within: Duration,
    /// Most bytes of blocks that are handed over. Default: 16GiB while engines are attached, since they keep the memory for
    /// the next daemon. Without engines, as on a host that is being removed, only `within` is the limit.
    #[serde(default)]
    pub bytes: Option<ByteSize>,
}

/// The disk tier: blocks that outlive host memory and the process.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskConfig {
    /// Folder for the tier's files, for this node alone; for several drives, a list with a folder on each, or a text with
    /// commas between them. No default. A missing folder is created, and one with the tier of another node is refused. If
    /// its file system has no direct I/O (as tmpfs has none), blocks go through the page cache and take memory twice.
    pub path: Folders,
    /// Disk space for the tier, of all drives together, all of which it takes as it fills. Each drive gets an equal part,
    /// at least 16MiB. No default. Larger drives take over what smaller ones have no room for. The size may be changed
    /// later: the newest blocks are kept, as many as fit. A drive loses all its blocks if its part grows beyond 16 times
    /// the first one (and 16GiB), or shrinks below a 64th of it.
    pub size: ByteSize,
    /// Rule for which blocks are written to a disk that is full; while it has unused space, it takes all that leave host
    /// memory. `likeliest`: all while more than half of `write_budget` is left, and then the kind that is measured to come
    /// back. `seen_twice`: only blocks that were requested or stored again, or that are leased. `all`: every block. If blocks
    /// are stored faster than the disk can write them, some are evicted unwritten, which `weft_node_demotions_total` counts
    /// as `missed`. Default `likeliest`.
    #[serde(default)]
    pub admission: AdmissionRule,
    /// Bytes that may be written in a day, to all drives together: their capacity times the drive writes per day (DWPD) for
    /// which they are rated. Up to a day's budget is saved for later. Pinned and retained blocks are written in any case.
    /// Default: the size of the drives' file systems, which is 1 DWPD; no limit with `admission = "all"`, or on tmpfs.
    #[serde(default)]
    pub write_budget: Option<ByteSize>,
    /// Number of drives over which a long prompt is spread. It is read from these at once, and cut short if one is lost.
    /// Default 2.
    #[serde(default = "default_drives_per_prompt")]
    pub drives_per_prompt: NonZero<usize>,
    /// Most memory for the tier's index, which takes 64 bytes for each block; at least 1MiB. When it is full, the oldest
    /// blocks make room, also at a start. Default: a 4,096th of `size`, which is enough for blocks of 256KiB, and more
    /// for a disk below 1TiB; less if the node's memory limit does not leave that much.
    #[serde(default)]
    pub index_memory: Option<ByteSize>,
}

/// Source of the master key that blocks are encrypted with: one of the two. It is read once, at start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AtRestConfig {
    /// File with the master key: 64 hexadecimal digits, as `openssl rand -hex 32` prints. Default none. The file is
    /// refused if anyone but its owner and group can read it, or anyone but its owner can change it.
    #[serde(default)]
    pub key_file: Option<PathBuf>,
    /// Program that prints the master key, with its arguments, such as `["kms-decrypt", "weft-key"]`; used instead of
    /// `key_file`. Default none. It has to end within 30 s.
    #[serde(default)]
    pub key_command: Vec<String>,
}

/// An engine that publishes events about the blocks in its device memory.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EngineConfig {
    /// Name of the engine's endpoint. No default. If an engine attaches under this name, its events are followed while
    /// it is attached, under its contract.
    pub endpoint: EndpointId,
    /// Address of the engine's events, such as `tcp://127.0.0.1:5557`: `endpoint` in vLLM's and SGLang's
    /// `--kv-events-config`. No default. Each data-parallel rank has an address of its own.
    pub kv_events: String,
    /// Address at which the engine replays events that were missed: `replay_endpoint` in its `--kv-events-config`.
    /// Default none: after each lost event, the node forgets what it knows of the engine's cache, and it never learns
    /// what the engine cached before the node followed its events.
    #[serde(default)]
    pub replay: Option<String>,
    /// URL and model of an engine that has no connector and attaches to no node. The node lists it as an endpoint while
    /// the engine publishes events. Default none.
    #[serde(default)]
    pub serves: Option<ServesConfig>,
}

/// The endpoint of an engine without a connector.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServesConfig {
    /// Base URL of the engine's OpenAI API, as routers reach it, such as `http://10.0.0.7:8000`. No default.
    pub url: String,
    /// Name of the engine's model. No default.
    pub model: String,
    /// Other names of the model. Default none.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// Tokens of a block in weft's directory: a multiple of the engine's block size. Default 64.
    #[serde(default = "default_block_tokens")]
    pub block_tokens: BlockSize,
}

const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

fn default_block_tokens() -> BlockSize {
    BlockSize::DEFAULT
}

fn default_fabric() -> SocketAddr {
    loopback(7410)
}

fn default_admin() -> SocketAddr {
    loopback(7411)
}

fn default_bulk() -> SocketAddr {
    loopback(7412)
}

fn default_pool_memory() -> bool {
    true
}

fn default_bulk_tcp() -> bool {
    true
}

fn default_bulk_kernel_tls() -> bool {
    true
}

/// Half as much again as Linux waits before it sends a lost segment again.
fn default_rail_timeout() -> Duration {
    Duration::from_millis(300)
}

/// 8 threads fill a link of 100 Gb/s, and the other processors are left to the engine.
fn default_bulk_threads() -> NonZero<usize> {
    let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
    NonZero::new((processors / 4).min(8)).unwrap_or(NonZero::<usize>::MIN)
}

fn default_socket() -> PathBuf {
    "/run/weft/node.sock".into()
}

fn default_host_memory() -> ByteSize {
    ByteSize::from_mib(1024)
}

fn default_clear_log() -> ByteSize {
    ByteSize::from_mib(512)
}

fn default_scrub_per_second() -> ByteSize {
    ByteSize::from_mib(64)
}

fn default_state_dir() -> PathBuf {
    "/var/lib/weft/node".into()
}

fn default_drives_per_prompt() -> NonZero<usize> {
    NonZero::<usize>::MIN.saturating_add(1)
}

fn default_lookup_deadline() -> Duration {
    Duration::from_millis(100)
}

fn default_anti_entropy() -> Duration {
    Duration::from_secs(60)
}

fn default_breaker_pause() -> Duration {
    Duration::from_secs(1)
}

fn default_drain_within() -> Duration {
    Duration::from_secs(10)
}

impl DiskConfig {
    /// A tier in these folders, with every default.
    #[must_use]
    pub fn new(path: impl Into<Folders>, size: ByteSize) -> Self {
        Self {
            path: path.into(),
            size,
            admission: AdmissionRule::default(),
            write_budget: None,
            drives_per_prompt: default_drives_per_prompt(),
            index_memory: None,
        }
    }
}

impl Default for DrainConfig {
    fn default() -> Self {
        Self { within: default_drain_within(), bytes: None }
    }
}

impl Config {
    /// A configuration with every default.
    #[must_use]
    pub fn new(name: NodeId) -> Self {
        Self {
            name,
            fabric: default_fabric(),
            bulk: default_bulk(),
            bulk_tcp: default_bulk_tcp(),
            pool_memory: default_pool_memory(),
            bulk_threads: default_bulk_threads(),
            bulk_kernel_tls: default_bulk_kernel_tls(),
            rails: Vec::new(),
            rail_timeout: default_rail_timeout(),
            rdma: None,
            admin: default_admin(),
            socket: default_socket(),
            allow_uids: Vec::new(),
            allow_gids: Vec::new(),
            host_memory: default_host_memory(),
            contract_memory: None,
            scrub_per_second: default_scrub_per_second(),
            clear_log: default_clear_log(),
            disk: None,
            object: None,
            at_rest: None,
            resp: None,
            state_dir: default_state_dir(),
            metadata: Addresses::default(),
            identity: None,
            engines: Vec::new(),
            labels: BTreeMap::new(),
            fetch_deadline: None,
            lookup_deadline: default_lookup_deadline(),
            anti_entropy: default_anti_entropy(),
            breaker_pause: default_breaker_pause(),
            drain: DrainConfig::default(),
        }
    }
}
