//! Storing and loading through a real node daemon, over its socket and its shared memory, alternating with plain copies
//! of the same bytes.
//!
//! The daemon runs in this process, on its own runtime and without metadata, so that only the path of an engine is
//! measured: reserve, copy into the slot, checksum, commit; and pin, copy out, release. Reported separately are the
//! time that a store spends on checksums, the control overhead (measured with tiny blocks), and the memory that a node
//! needs for its bookkeeping.

mod bookkeeping;

use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::json;
use tokio::runtime::Builder;
use weft_node::Node;
use weft_node_client::NodeClient;
use weft_service::telemetry::Telemetry;
use weft_types::{BlockHash, Checksum};

use super::engine::{attach_config, block};
use super::measure::Effort;
use super::members::cpu_seconds;
use super::outcome::Bar;
use super::{Measured, params};

/// Blocks of an 8-billion-parameter model at 32 KiB per token, and of the simulated one.
const LARGE: Size = Size { block_bytes: 2 << 20, blocks: 32 };
const SMALL: Size = Size { block_bytes: 16 << 10, blocks: 4096 };
/// Blocks that take no time to copy, so that only the control overhead is left.
const TINY: Size = Size { block_bytes: 64, blocks: 64 };
/// Host memory of the daemon: several times what one call stores, and more than any processor cache holds.
const HOST_MEMORY: &str = "512MiB";
const DEADLINE: Duration = Duration::from_secs(5);
/// What a block may cost apart from its bytes, relative to copying a large one: 2 %, so that it hardly matters.
const CONTROL_MAX: f64 = 0.02;

#[derive(Clone, Copy)]
struct Size {
    block_bytes: usize,
    /// Blocks per call.
    blocks: usize,
}

/// The median round of each operation.
struct Speeds {
    store: Speed,
    load: Speed,
    copy: Speed,
    /// Copying each block, and computing its checksum after that.
    checked: Speed,
}

#[derive(Clone, Copy)]
struct Speed {
    /// Bytes per second.
    rate: f64,
    /// CPU seconds per byte, of engine and daemon.
    cpu: f64,
}

pub(crate) fn measure(effort: Effort) -> anyhow::Result<Measured> {
    // This comes first: later, the process could reuse memory that other measurements freed, and its growth would not
    // show.
    let bookkeeping = bookkeeping::measure()?;
    let large = one_size(effort, LARGE)?;
    let small = one_size(effort, SMALL)?;
    let tiny = one_size(effort, TINY)?;
    let bar = |id, speed: Speed, copy: Speed| Bar::value(id, speed.rate / 1e9, "GB/s").against(copy.rate / 1e9);
    let checksums = 1.0 / large.checked.rate - 1.0 / large.copy.rate;
    let but_for_checksums = Speed { rate: 1.0 / (1.0 / large.store.rate - checksums), ..large.store };
    let a_block = |seconds_a_byte: f64| TINY.block_bytes as f64 * seconds_a_byte * 1e6;
    let large_copy = LARGE.block_bytes as f64 / large.copy.rate * 1e6;
    let control = |id, speed: Speed| {
        Bar::value(id, a_block(1.0 / speed.rate), "us/block").against(large_copy).at_most(CONTROL_MAX)
    };
    let cpu = |id, speed: Speed| Bar::value(id, a_block(speed.cpu), "us/block");
    let mut bars = vec![
        bar("store_large_blocks", large.store, large.copy),
        Bar::value("checksums_of_large_blocks", checksums * 1e9, "ns/B").against(1e9 / large.copy.rate),
        bar("store_but_for_checksums", but_for_checksums, large.copy).at_least(0.85),
        bar("load_large_blocks", large.load, large.copy).at_least(0.85),
        bar("store_small_blocks", small.store, small.copy),
        bar("load_small_blocks", small.load, small.copy),
        control("store_control", tiny.store),
        control("load_control", tiny.load),
        cpu("store_control_cpu", tiny.store),
        cpu("load_control_cpu", tiny.load),
    ];
    bars.extend(bookkeeping);
    let sizes = [LARGE, SMALL, TINY].map(|size| json!({"block_bytes": size.block_bytes, "blocks": size.blocks}));
    Ok(Measured { params: params(json!({"sizes": sizes, "host_memory": HOST_MEMORY})), bars })
}

fn one_size(effort: Effort, size: Size) -> anyhow::Result<Speeds> {
    let folder = tempfile::tempdir().context("cannot make a temporary folder")?;
    let daemon = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let engine = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let node = daemon.block_on(node(folder.path()))?;
    let measured = engine.block_on(async {
        let client = NodeClient::attach(attach_config(folder.path(), size.block_bytes, DEADLINE)?).await?;
        let measured = Engine::new(&client, size).speeds(effort).await;
        client.detach().await;
        measured
    });
    daemon.block_on(node.drain(DEADLINE));
    measured
}

/// An engine with two buffers, each as large as the blocks of one call: one to store from, one to load into.
struct Engine<'a> {
    client: &'a NodeClient,
    size: Size,
    from: Vec<u8>,
    to: Vec<u8>,
    prefix: Vec<BlockHash>,
    stored: u64,
}

impl<'a> Engine<'a> {
    fn new(client: &'a NodeClient, size: Size) -> Self {
        let bytes = size.blocks * size.block_bytes;
        let from = (0..bytes).map(|byte| (byte % 251) as u8).collect();
        Self { client, size, from, to: vec![0; bytes], prefix: Vec::new(), stored: 0 }
    }

    /// The operations take turns, so that other load on the machine affects all of them. The first round is a warm-up.
    async fn speeds(&mut self, effort: Effort) -> anyhow::Result<Speeds> {
        let mut rounds = [const { Vec::new() }; 4];
        let bytes = self.from.len();
        for _ in 0..=Effort::ROUNDS {
            rounds[0].push(speed(effort, bytes, async || self.store().await).await?);
            self.to.fill(0);
            rounds[1].push(speed(effort, bytes, async || self.load().await).await?);
            ensure!(self.to == self.from, "what was loaded is not what was stored");
            rounds[2].push(speed(effort, bytes, async || self.copy(|_| ())).await?);
            rounds[3].push(speed(effort, bytes, async || self.copy(|block| _ = black_box(Checksum::of(block)))).await?);
        }
        let [store, load, copy, checked] = rounds.map(|mut rounds: Vec<Speed>| {
            let rounds = &mut rounds[1..];
            rounds.sort_by(|one, other| one.rate.total_cmp(&other.rate));
            rounds[rounds.len() / 2]
        });
        Ok(Speeds { store, load, copy, checked })
    }

    async fn store(&mut self) -> anyhow::Result<()> {
        let Size { block_bytes, blocks } = self.size;
        self.prefix = (self.stored..).take(blocks).map(block).collect();
        self.stored += blocks as u64;
        let fill =
            |number: usize, slot: &mut [u8]| slot.copy_from_slice(&self.from[number * block_bytes..][..block_bytes]);
        let outcome = self.client.store(&self.prefix, fill).await;
        ensure!(outcome.stored == blocks, "only {outcome:?} of {blocks} blocks");
        Ok(())
    }

    async fn load(&mut self) -> anyhow::Result<()> {
        let loaded = self.client.load(&self.prefix, DEADLINE).await;
        ensure!(loaded.len() == self.size.blocks, "{} of {} blocks were loaded", loaded.len(), self.size.blocks);
        for (block, slot) in loaded.iter().zip(self.to.chunks_exact_mut(self.size.block_bytes)) {
            slot.copy_from_slice(block.bytes());
        }
        Ok(())
    }

    #[expect(clippy::unnecessary_wraps, reason = "the same signature as the operations that can fail")]
    fn copy(&mut self, then: impl Fn(&[u8])) -> anyhow::Result<()> {
        let blocks = self.from.chunks_exact(self.size.block_bytes);
        for (from, to) in blocks.zip(self.to.chunks_exact_mut(self.size.block_bytes)) {
            black_box(&mut *to).copy_from_slice(black_box(from));
            then(to);
        }
        Ok(())
    }
}

/// One round: repeats `work`, which processes `bytes` bytes.
async fn speed(
    effort: Effort,
    bytes: usize,
    mut work: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<Speed> {
    let began = Instant::now();
    let cpu = cpu_seconds("self")?;
    let mut done = 0;
    while began.elapsed() < effort.round() {
        work().await?;
        done += bytes;
    }
    let done = done as f64;
    Ok(Speed { rate: done / began.elapsed().as_secs_f64(), cpu: (cpu_seconds("self")? - cpu) / done })
}

async fn node(folder: &Path) -> anyhow::Result<Node> {
    let config = json!({
        "name": "bench",
        "admin": "127.0.0.1:0",
        "socket": folder.join("socket/node.sock"),
        "state_dir": folder.join("state"),
        "host_memory": HOST_MEMORY,
    });
    Ok(Node::bind(serde_json::from_value(config)?, &Telemetry::for_tests()).await?)
}
