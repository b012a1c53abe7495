//! A node serves blocks that another one wrote to object storage, after that one was killed and its disk was lost: the
//! same bytes, from an S3 server and from a folder. Object storage that hangs costs one deadline, and a block with a
//! changed byte is a miss. The S3 server runs in this process; `make objects` runs further tests with a real one.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use s3s_fs::FileSystem;
use tempfile::TempDir;
use tokio::net::TcpListener;
use weft_cluster_tests::{Running, await_that, engine, fill, first_wrong, metric, prompt, weft};
use weft_node_client::{Identity, IdentityReport, LoadSource, NodeClient};

const BLOCKS: usize = 16;
const BLOCK_BYTES: usize = 40_000;
const PAGE_BYTES: usize = 4096;

/// Most blocks of a pack. Nodes write a pack once it has that many.
const PACK_BLOCKS: usize = 256;

/// Far longer than a load takes.
const LONG: Duration = Duration::from_secs(20);

/// Object storage: its URL, and the environment variables with which a node reaches it.
struct Bucket {
    url: String,
    environment: Vec<(&'static str, String)>,
}

/// A node daemon without a cluster, but with object storage. Dropping it kills it, so that it neither hands blocks over
/// nor writes any.
struct Node {
    _process: Running,
    folder: PathBuf,
    admin: String,
}

/// A loopback address that no other test uses: it depends on the process and the call.
fn address() -> String {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let pid = std::process::id();
    let call = CALLS.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{}.{}:7411", 100 + call, pid / 250 % 250 + 1, pid % 250 + 1)
}

impl Node {
    fn start(folder: &Path, name: &str, bucket: &Bucket) -> Self {
        let folder = folder.join(name);
        fs::create_dir_all(&folder).unwrap();
        let socket = folder.join("node.sock");
        let state = folder.join("state");
        let admin = address();
        let url = &bucket.url;
        let config = format!(
            "name = \"{name}\"\nadmin = \"{admin}\"\nsocket = {socket:?}\nstate_dir = {state:?}\nhost_memory = \"16MiB\"\n\
             breaker_pause = \"1h\"\nfetch_deadline = \"20s\"\nobject = {{ url = {url:?}, size = \"1GiB\" }}\n"
        );
        fs::write(folder.join("node.toml"), config).unwrap();
        let mut node = Command::new(weft());
        node.args(["node", "--config"]).arg(folder.join("node.toml"));
        node.envs(bucket.environment.iter().map(|(name, value)| (name, value)));
        Self { _process: Running::start(&mut node, folder.join("log")).unwrap(), folder, admin }
    }

    async fn engine(&self) -> NodeClient {
        let socket = self.folder.join("node.sock");
        // The socket's file is there before the node listens on it.
        await_that("the node listens", || Ok(UnixStream::connect(&socket).ok())).unwrap();
        NodeClient::attach(engine(socket, BLOCK_BYTES as u64)).await.unwrap()
    }

    /// Whether an engine with this digest inherits the blocks of engines without an identity.
    async fn inherits(&self, digest: &str) -> Option<bool> {
        let report = Arc::<IdentityReport>::default();
        report.identify(Identity { digest: digest.to_owned(), settings: [].into(), may_inherit: true });
        self.await_blocks();
        let config = engine(self.folder.join("node.sock"), BLOCK_BYTES as u64);
        NodeClient::attach_as(config, None, Arc::clone(&report)).await.unwrap();
        report.inherits()
    }

    fn metric(&self, series: &str) -> u64 {
        tokio::task::block_in_place(|| metric(&format!("http://{}/metrics", self.admin), series))
    }

    fn await_blocks(&self) {
        let here = || Ok((self.metric("weft_node_object_held_blocks") == BLOCKS as u64).then_some(()));
        await_that("all blocks are known to be in the bucket", here).unwrap();
    }

    /// Loads all blocks, compares every byte, and returns how many blocks the node had.
    async fn load(&self, within: Duration) -> usize {
        let loaded = self.engine().await.load(&prompt(0, BLOCKS), within).await;
        for (number, block) in loaded.iter().enumerate() {
            assert_eq!((block.source(), block.bytes().len()), (LoadSource::Object, BLOCK_BYTES));
            assert_eq!(first_wrong(number, block.bytes()), None, "block {number} differs");
        }
        loaded.len()
    }
}

/// Has a node store the blocks, kills it once they are in the bucket, and deletes its data.
async fn store(folder: &Path, bucket: &Bucket) {
    let node = Node::start(folder, "first", bucket);
    let engine = node.engine().await;
    assert_eq!(engine.store(&prompt(0, BLOCKS), fill).await.stored, BLOCKS);
    // Load the blocks once, since only blocks that were used are written to the bucket.
    assert_eq!(engine.load(&prompt(0, BLOCKS), LONG).await.len(), BLOCKS);
    node.await_blocks();
    drop(node);
    fs::remove_dir_all(folder.join("first")).unwrap();
}

/// Finds a pack in a bucket that is a folder. Packs have no file extension, unlike the file with the bucket's size.
fn pack_in(folder: &Path) -> PathBuf {
    let mut files = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    files.find(|file| file.extension().is_none()).unwrap()
}

/// Starts an S3 server for a folder. It does not answer while `hangs` is set.
async fn s3(folder: &Path, hangs: Arc<AtomicBool>) -> Bucket {
    fs::create_dir_all(folder.join("blocks")).unwrap();
    let mut service = S3ServiceBuilder::new(FileSystem::new(folder).unwrap());
    service.set_auth(SimpleAuth::from_single("key", "secret"));
    let service = service.build();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = service.clone();
            let hangs = Arc::clone(&hangs);
            let answer = service_fn(move |request: Request<Incoming>| {
                let answer = Service::call(&service, request);
                let hangs = hangs.load(Ordering::Relaxed);
                async move { if hangs { std::future::pending().await } else { answer.await } }
            });
            // The connection ends when the node does.
            tokio::spawn(
                async move { drop(http1::Builder::new().serve_connection(TokioIo::new(stream), answer).await) },
            );
        }
    });
    let environment = vec![
        ("AWS_ENDPOINT", format!("http://{address}")),
        ("AWS_ACCESS_KEY_ID", "key".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
    ];
    Bucket { url: "s3://blocks/weft".to_owned(), environment }
}

/// A folder in the bucket of a real S3 server. Nodes inherit its address and the credentials from this process.
#[expect(clippy::disallowed_methods, reason = "`make objects` sets the bucket")]
fn real_bucket(folder: &str) -> Bucket {
    let bucket = std::env::var("BUCKET").expect("BUCKET is a URL, such as s3://blocks: run `make objects`");
    Bucket { url: format!("{bucket}/{folder}-{}", std::process::id()), environment: Vec::new() }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an S3 server: make objects"]
async fn nodes_share_a_bucket_of_a_real_s3_server() {
    let folder = TempDir::new().unwrap();
    let bucket = real_bucket("shared");
    store(folder.path(), &bucket).await;
    let second = Node::start(folder.path(), "second", &bucket);
    second.await_blocks();
    assert_eq!(second.load(LONG).await, BLOCKS);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an S3 server: make objects"]
async fn the_oldest_pack_is_deleted_from_a_real_s3_server_that_is_full() {
    let folder = TempDir::new().unwrap();
    // Of twelve packs of 11 MiB each, eleven fit into the bucket, and all into the nodes' memory.
    let sizes = vec![("WEFT_OBJECT__SIZE", "128MiB".to_owned()), ("WEFT_HOST_MEMORY", "192MiB".to_owned())];
    let bucket = Bucket { environment: sizes, ..real_bucket("full") };
    let first = Node::start(folder.path(), "first", &bucket);
    let engine = first.engine().await;
    let prompts: Vec<_> = (1..=12).map(|number| prompt(number * 100_000, PACK_BLOCKS)).collect();
    for (packs, blocks) in (1..).zip(&prompts) {
        assert_eq!(engine.store(blocks, fill).await.stored, PACK_BLOCKS);
        assert_eq!(engine.load(blocks, LONG).await.len(), PACK_BLOCKS);
        let written = || first.metric("weft_node_object_blocks_total{outcome=\"stored\"}");
        await_that("the pack is written", || Ok((written() == packs * PACK_BLOCKS as u64).then_some(()))).unwrap();
    }
    let deleted = || first.metric("weft_node_object_packs_total{outcome=\"deleted\"}");
    await_that("a pack is deleted", || Ok((deleted() == 1).then_some(()))).unwrap();
    drop((engine, first));

    let second = Node::start(folder.path(), "second", &bucket);
    let held = || second.metric("weft_node_object_held_blocks");
    await_that("eleven packs are found", || Ok((held() == 11 * PACK_BLOCKS as u64).then_some(()))).unwrap();
    let engine = second.engine().await;
    let mut loaded = Vec::new();
    for blocks in &prompts {
        loaded.push(engine.load(blocks, LONG).await.len());
    }
    assert_eq!((loaded[0], &loaded[1..]), (0, &[PACK_BLOCKS; 11][..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_share_an_s3_bucket_and_a_hanging_one_costs_one_deadline() {
    let folder = TempDir::new().unwrap();
    let hangs = Arc::new(AtomicBool::new(false));
    let bucket = s3(&folder.path().join("s3"), Arc::clone(&hangs)).await;
    store(folder.path(), &bucket).await;

    let second = Node::start(folder.path(), "second", &bucket);
    second.await_blocks();
    assert_eq!(second.load(LONG).await, BLOCKS);

    let third = Node::start(folder.path(), "third", &bucket);
    third.await_blocks();
    hangs.store(true, Ordering::Relaxed);
    let late = "weft_node_object_blocks_total{outcome=\"late\"}";
    // One second of silence is enough for the node to give up. The deadline leaves time for it on a busy machine.
    assert_eq!(third.load(Duration::from_secs(5)).await, 0);
    await_that("the reads were given up", || Ok((third.metric(late) == BLOCKS as u64).then_some(()))).unwrap();
    assert_eq!(third.load(LONG).await, 0, "the node does not ask the bucket again");
    assert_eq!((third.metric(late), third.metric("weft_node_object_paused")), (BLOCKS as u64, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_blocks_in_a_folder_are_not_served() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("bucket");
    let bucket = Bucket { url: format!("file://{}", path.display()), environment: Vec::new() };
    store(folder.path(), &bucket).await;

    let pack = pack_in(&path);
    // Under another name, it would be a different pack, and none of its pages is valid.
    fs::copy(&pack, path.join("000000000001-0000000000000001")).unwrap();
    fs::write(path.join("photo.jpg"), "somebody else's").unwrap();
    let second = Node::start(folder.path(), "second", &bucket);
    second.await_blocks();
    assert_eq!(second.load(LONG).await, BLOCKS);
    assert_eq!(second.metric("weft_node_object_packs_total{outcome=\"refused\"}"), 1);

    // Flip one bit in the data of the first record.
    let mut bytes = fs::read(&pack).unwrap();
    bytes[PAGE_BYTES + 1000] ^= 1;
    fs::write(&pack, bytes).unwrap();
    let third = Node::start(folder.path(), "third", &bucket);
    third.await_blocks();
    assert!(third.load(LONG).await < BLOCKS);
    assert_eq!(third.metric("weft_node_object_blocks_total{outcome=\"corrupt\"}"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_nodes_with_the_same_key_read_encrypted_blocks() {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("bucket");
    let with = |key: &str| Bucket {
        url: format!("file://{}", path.display()),
        environment: vec![("WEFT_AT_REST__KEY_COMMAND", format!("[\"printf\", \"{}\"]", key.repeat(32)))],
    };
    store(folder.path(), &with("0a")).await;
    let bytes = fs::read(pack_in(&path)).unwrap();
    let mut first = [0; 64];
    fill(0, &mut first);
    assert!(!bytes.windows(first.len()).any(|found| found == first), "the bucket has an unencrypted block");

    let second = Node::start(folder.path(), "second", &with("0a"));
    second.await_blocks();
    assert_eq!(second.load(LONG).await, BLOCKS);
    let third = Node::start(folder.path(), "third", &with("0b"));
    third.await_blocks();
    assert_eq!(third.load(LONG).await, 0);
    assert!(third.metric("weft_node_object_blocks_total{outcome=\"locked\"}") > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_identity_inherits_the_blocks_in_s3() {
    let folder = TempDir::new().unwrap();
    let bucket = s3(&folder.path().join("s3"), Arc::default()).await;
    store(folder.path(), &bucket).await;
    assert_eq!(Node::start(folder.path(), "second", &bucket).inherits("a").await, Some(true));
    let third = Node::start(folder.path(), "third", &bucket);
    assert_eq!([third.inherits("b").await, third.inherits("a").await], [Some(false), Some(true)]);
}
