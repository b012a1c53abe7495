//! RDMA of one host: its ports, as rails and as routes, and the memory that is registered with them.

use std::sync::Arc;

use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use weft_attach::Region;
use weft_transport::{BlockSource, Lanes, Rail, Routes};

use crate::RdmaConfig;
use crate::holder::Holder;
use crate::memory::RegisteredMemory;
use crate::port::Port;
use crate::reader::Reader;
use crate::registration::Registration;

/// What to do if memory cannot be pinned.
const UNLOCK: &str =
    "raise the limit of locked memory (`LimitMEMLOCK=infinity`, `ulimit -l unlimited`), or give the node CAP_IPC_LOCK";

/// The ports of a host that work, which may be none.
#[derive(Debug)]
pub struct Rdma {
    host: Arc<Holder>,
    readers: Vec<Reader>,
    problems: Vec<String>,
}

impl Rdma {
    /// Opens the ports. Messages to peers go over `lanes`. `memory_bytes`: how much will be registered. What does not work
    /// is one of the [`Rdma::problems`].
    #[must_use]
    pub fn open(config: &RdmaConfig, lanes: &Arc<Lanes>, memory_bytes: u64) -> Self {
        let (opened, mut problems) = Port::open_all(config);
        let mut ports = Vec::new();
        let mut probes = Vec::new();
        for port in opened {
            match Registration::for_probes(&port) {
                Ok(probe) => {
                    probes.push(probe);
                    ports.push(port);
                }
                Err(why) => problems.push(format!("the RDMA port {} {why}: {UNLOCK}", port.name)),
            }
        }
        // Each registration counts by itself.
        let locked = memory_bytes.saturating_mul(ports.len() as u64);
        let is_exempt = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
        if let Some(limit) = getrlimit(Resource::Memlock).current.filter(|limit| *limit < locked && !is_exempt) {
            problems.push(format!(
                "RDMA has to lock {} MiB, but may lock only {} MiB: {UNLOCK}",
                locked >> 20,
                limit >> 20
            ));
        }
        let host = Arc::new(Holder { ports, probes, memory: RegisteredMemory::default() });
        let reader = |position| Reader {
            host: Arc::clone(&host),
            position,
            connections: Arc::default(),
            lanes: Arc::clone(lanes),
        };
        Self { readers: (0..host.ports.len()).map(reader).collect(), host, problems }
    }

    /// Each port, as a way to peers.
    #[must_use]
    pub fn rails(&self) -> Vec<Arc<dyn Rail>> {
        self.readers.iter().map(|reader| Arc::new(reader.clone()) as _).collect()
    }

    /// The routes by which nodes read the blocks of `source`.
    #[must_use]
    pub fn routes(&self, source: &Arc<dyn BlockSource>) -> Routes {
        self.host.routes(source)
    }

    /// Takes one step towards having just these regions registered, each up to the number of its slots that are faulted in,
    /// and closes idle connections. Returns whether there may be more to do at once. Blocks for up to some seconds.
    pub fn maintain(&self, regions: &[(Arc<Region>, u32)]) -> bool {
        for reader in &self.readers {
            reader.connections.prune();
        }
        self.host.memory.follow(&self.host.ports, regions)
    }

    /// Each port with its kind and its GID, and the most payload of its packets in bytes.
    #[must_use]
    pub fn ports(&self) -> Vec<(String, u32)> {
        self.host.ports.iter().map(|port| (port.to_string(), port.mtu_bytes())).collect()
    }

    /// Memory that is registered, in bytes.
    #[must_use]
    pub fn registered_bytes(&self) -> u64 {
        self.host.memory.bytes()
    }

    /// What is wrong, each with its remedy.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let unregistered = self.host.memory.failure().map(|why| format!("RDMA {why}: {UNLOCK}"));
        self.problems.iter().cloned().chain(unregistered).collect()
    }
}
