//! What the tests of a node share: hosts, engines, blocks with bytes that follow from their hash.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::{UnixListener, UnixStream};
use weft_attach::{recv_with_descriptors, send_with_descriptors};
use weft_node::{Config, Node};
use weft_node_client::{AttachConfig, Identity, IdentityReport, NodeClient, Stored};
use weft_service::telemetry::Telemetry;
use weft_service::testing::in_time;
use weft_types::{BlockHash, ByteSize, Contract, Incarnation, ModelKey};

/// Bytes of a block. No multiple of any alignment.
pub(crate) const BLOCK_BYTES: u64 = 3001;

/// Timeout that is longer than anything takes that works.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);

/// A host: a directory for its node's socket and state.
pub(crate) struct Host {
    path: PathBuf,
    /// `None` if the process that started this one removes the directory.
    _directory: Option<TempDir>,
}

impl Host {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { path: directory.path().to_owned(), _directory: Some(directory) }
    }

    /// The host whose node has this socket.
    pub(crate) fn of(socket: &Path) -> Self {
        Self { path: socket.parent().unwrap().parent().unwrap().to_owned(), _directory: None }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.path().join("run/node.sock")
    }

    pub(crate) fn config(&self, change: impl FnOnce(&mut Config)) -> Config {
        let mut config = Config::new("n1".parse().unwrap());
        let any = "127.0.0.1:0".parse().unwrap();
        (config.fabric, config.bulk, config.admin) = (any, any, any);
        config.socket = self.socket();
        config.state_dir = self.path().join("state");
        config.host_memory = ByteSize::from_mib(8);
        change(&mut config);
        config
    }

    pub(crate) async fn node(&self) -> Node {
        self.node_with(|_| {}).await
    }

    pub(crate) async fn node_with(&self, change: impl FnOnce(&mut Config)) -> Node {
        Node::bind(self.config(change), &Telemetry::for_tests()).await.unwrap()
    }

    pub(crate) async fn engine(&self, name: &str) -> NodeClient {
        NodeClient::attach(attach_config(&self.socket(), name)).await.unwrap()
    }

    /// An engine, or a further rank of it, with an identity.
    pub(crate) async fn identified(
        &self,
        name: &str,
        rank: Option<u16>,
        identity: Identity,
    ) -> (NodeClient, Arc<IdentityReport>) {
        let report = Arc::<IdentityReport>::default();
        report.identify(identity);
        let client = NodeClient::attach_as(attach_config(&self.socket(), name), rank, Arc::clone(&report)).await;
        (client.unwrap(), report)
    }

    /// Runs an ignored test of this binary as a process of its own.
    pub(crate) fn process(&self, test: &str) -> Process {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", test, "--ignored", "--nocapture"]).env("WEFT_TEST_SOCKET", self.socket());
        Process(command.spawn().unwrap())
    }

    /// A socket that passes one handshake on to the node, and nothing after it.
    pub(crate) fn proxy_that_hangs(&self) -> PathBuf {
        let path = self.path().join("proxy.sock");
        let node = self.socket();
        let listener = UnixListener::bind(&path).unwrap();
        tokio::spawn(async move {
            let (mut engine, _) = listener.accept().await.unwrap();
            let mut node = UnixStream::connect(node).await.unwrap();
            let (hello, _) = recv_with_descriptors(&mut engine).await.unwrap();
            send_with_descriptors(&mut node, &hello, &[]).await.unwrap();
            let (welcome, descriptors) = recv_with_descriptors(&mut node).await.unwrap();
            let descriptors: Vec<_> = descriptors.iter().map(std::os::fd::AsFd::as_fd).collect();
            send_with_descriptors(&mut engine, &welcome, &descriptors).await.unwrap();
            std::future::pending::<()>().await;
        });
        path
    }
}

/// A child process. It is killed on drop, even if the test fails, since a reader of the tests' output waits until all
/// processes have ended.
pub(crate) struct Process(Child);

impl Process {
    /// Waits until the process ends, and checks that it succeeded.
    pub(crate) async fn succeeds(&mut self) {
        let status = eventually(async || self.0.try_wait().unwrap()).await;
        assert!(status.success(), "{status}");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn attach_config(socket: &Path, name: &str) -> AttachConfig {
    AttachConfig {
        socket: socket.to_owned(),
        endpoint: name.parse().unwrap(),
        url: format!("http://{name}"),
        incarnation: Incarnation::new(1),
        contract: contract("model"),
        deadline: DEADLINE,
    }
}

pub(crate) fn identity(digest: &str) -> Identity {
    Identity { digest: digest.to_owned(), settings: [("weights".into(), digest.into())].into(), may_inherit: true }
}

pub(crate) fn contract(model: &str) -> Contract {
    Contract::of_one_rank(ModelKey { model: model.into(), ..ModelKey::default() }, BLOCK_BYTES)
}

/// Block number `number`.
pub(crate) fn hash(number: u32) -> BlockHash {
    let mut bytes = [0x5a; BlockHash::LEN];
    // At the front, so that index keys differ, too.
    bytes[..4].copy_from_slice(&number.to_le_bytes());
    // And in the middle, for code that uses only a part of the hash.
    bytes[8..12].copy_from_slice(&number.wrapping_mul(0x9e37_79b9).to_le_bytes());
    BlockHash::from_bytes(bytes)
}

pub(crate) fn prefix(numbers: Range<u32>) -> Vec<BlockHash> {
    numbers.map(hash).collect()
}

/// Bytes of a block, all of which depend on its hash.
pub(crate) fn bytes_of(block: &BlockHash) -> Vec<u8> {
    let seed = block.as_bytes();
    (0..BLOCK_BYTES as usize).map(|at| seed[at % 4] ^ (at as u8).wrapping_mul(31)).collect()
}

/// Stores blocks with the bytes they should have.
pub(crate) async fn store(engine: &NodeClient, blocks: &[BlockHash]) -> Stored {
    engine.store(blocks, |position, slot| slot.copy_from_slice(&bytes_of(&blocks[position]))).await
}

/// Polls until `look` returns a value. Fails with the caller's line if that takes too long.
#[track_caller]
pub(crate) fn eventually<T>(mut look: impl AsyncFnMut() -> Option<T>) -> impl Future<Output = T> {
    in_time("it to be so", async move {
        loop {
            if let Some(seen) = look().await {
                break seen;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
}

/// The value of a metric. `label` selects a metric of a family by the value of a label; empty if there are no labels.
pub(crate) fn metric(telemetry: &Telemetry, name: &str, label: &str) -> f64 {
    let families = telemetry.registry.gather();
    let family = families.iter().find(|family| family.name() == name).unwrap();
    let labelled = |metric: &&prometheus::proto::Metric| {
        label.is_empty() || metric.get_label().iter().any(|pair| pair.value() == label)
    };
    let metric = family.get_metric().iter().find(labelled).unwrap();
    metric.get_gauge().get_value() + metric.get_counter().get_value()
}
