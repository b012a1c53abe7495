//! The disk tier through its real code, compared with plain reads and writes of the same size and depth on the same
//! file system; and how long a start takes to recover the contents of 100 GB of segments.
//!
//! The limit is the better of two: our own threads that read or write a file with direct I/O, one call per block, and
//! fio if it is installed (`apt install fio`), through io_uring if the kernel allows it. Both sync their writes at the
//! end of a round. The tier syncs a segment when it is full, which also happens once per round. The tier's figure
//! includes its other work: a page of header, a checksum over everything it reads, its table. The tier reads into an
//! arena, as in a node, which lies on huge pages if the kernel has some; the others read into ordinary memory. All take
//! turns, and the median round counts. A tier that encrypts is compared with one that does not in the same way, and one
//! that compresses blocks like those of engines with one that stores them as they are.

use std::fs::File;
use std::io::{IoSlice, IoSliceMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, ensure};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use weft_attach::SlotIndex;
use weft_store::disk::format::{FooterEntry, Life, PAGE_BYTES, SegmentHeader, Space, StoreId, Trailer, footer_pages};
use weft_store::disk::{Compression, Device, DiskBlock, DiskOptions, DiskTier, DiskWriter, FileDevice, PageBuffer};
use weft_store::{Arena, AtRestKeys};
use weft_types::{BlockHash, ByteSize, Checksum, Owner};

use super::engine;
use super::measure::Effort;
use super::outcome::Bar;
use super::{CommonArgs, Measured, params};
use crate::median::median;

/// Arguments of `weft bench disk`.
#[derive(Debug, clap::Args)]
pub(crate) struct DiskArgs {
    #[command(flatten)]
    pub(super) common: CommonArgs,
    /// Folder on the file system to measure. Default: the folder for temporary files, or /var/tmp if that is in memory.
    #[arg(long, value_name = "FOLDER")]
    pub(super) folder: Option<PathBuf>,
}

/// A block of an 8-billion-parameter model at 32 KiB per token.
const BLOCK_BYTES: usize = 2 << 20;
/// Blocks that are read or written in a round.
const ROUND_BLOCKS: usize = 128;
/// Numbers of concurrent calls.
const DEPTHS: [usize; 3] = [1, 4, DEPTH_MAX];
const DEPTH_MAX: usize = 16;
/// Concurrent calls when a tier that encrypts or compresses is compared with one that does not.
const COMPARED_DEPTH: usize = 4;
/// Channels of a head: 128, as in most models.
const CHANNELS: usize = 128;
/// Size of the store that is recovered.
const RECOVERED_BYTES: u64 = 100 << 30;
/// Segments of the store that is recovered: as many as a tier of this size has.
const RECOVERED_SEGMENTS: u32 = 256;

pub(crate) fn measure(effort: Effort) -> anyhow::Result<Measured> {
    let folder = tempfile::tempdir().context("cannot make a folder to measure in")?;
    let rounds = if effort.quick { 3 } else { Effort::ROUNDS };
    let fio = fio_engine();
    let bytes = ByteSize::from_bytes((ROUND_BLOCKS * BLOCK_BYTES) as u64);
    let pattern = |at: usize| (at % 251) as u8;
    let plainly = Compression::Never;
    let mut tier = Tier::open(&folder.path().join("tier"), None, plainly, pattern)?;
    let plain = Plain::new(&folder.path().join("plain"), fio)?;
    let mut bars = Vec::new();
    for depth in DEPTHS {
        let mut writes = Pairs::default();
        let mut reads = Pairs::default();
        for _ in 0..rounds {
            writes.push(tier.write(depth)?, plain.threads(depth, true)?);
            writes.fio.extend(plain.fio(depth, true)?);
            reads.push(tier.read(depth)?, plain.threads(depth, false)?);
            reads.fio.extend(plain.fio(depth, false)?);
        }
        bars.push(writes.bar(format!("write_depth_{depth}")).at_least(0.9));
        bars.push(reads.bar(format!("read_depth_{depth}")).at_least(0.9));
    }
    let direct = tier.tier.is_direct();
    drop(plain);
    let keys = Arc::new(AtRestKeys::with_master_only([1; 32]));
    let encrypted = Tier::open(&folder.path().join("encrypted"), Some(keys), plainly, pattern)?;
    bars.extend(compare("encrypted", encrypted, &mut tier, rounds)?);
    drop(tier);
    let values = like_keys_and_values();
    let mut as_it_is = Tier::open(&folder.path().join("as_it_is"), None, plainly, |at| values[at])?;
    let compressed = Tier::open(&folder.path().join("compressed"), None, Compression::Always, |at| values[at])?;
    let held = compressed.tier.held();
    let factor = (held.bytes + held.saved_bytes) as f64 / held.bytes as f64;
    bars.push(Bar::value("compressed_by", factor, "times"));
    bars.extend(compare("compressed", compressed, &mut as_it_is, rounds)?);
    drop(as_it_is);
    let mut measured = Tier::open(&folder.path().join("measured"), None, Compression::Measured, |at| values[at])?;
    measured.read(COMPARED_DEPTH)?;
    // The first round begins a segment, for which the speed of these reads counts.
    measured.stored_bytes()?;
    let round_on_disk = ByteSize::from_bytes(measured.stored_bytes()?);
    let (seconds, blocks) = recovery(&folder.path().join("recovery"))?;
    bars.push(Bar::value("recovery_100_gb", seconds, "s").at_most(5.0));
    let threads = "pread and pwrite in threads";
    let limit = fio.map_or(threads.to_owned(), |engine| format!("the better of {threads} and fio, {engine}"));
    let values = json!({
        "block_bytes": BLOCK_BYTES, "round": bytes.to_string(), "direct_io": direct, "limit": limit,
        "like_a_node": round_on_disk.to_string(), "recovered": {"segments": RECOVERED_SEGMENTS, "blocks": blocks},
    });
    Ok(Measured { params: params(values), bars })
}

/// Measures a tier beside another.
fn compare(id: &str, mut one: Tier, other: &mut Tier, rounds: usize) -> anyhow::Result<[Bar; 2]> {
    let mut writes = Pairs::default();
    let mut reads = Pairs::default();
    for _ in 0..rounds {
        writes.push(one.write(COMPARED_DEPTH)?, other.write(COMPARED_DEPTH)?);
        reads.push(one.read(COMPARED_DEPTH)?, other.read(COMPARED_DEPTH)?);
    }
    Ok([writes.bar(format!("{id}_write")), reads.bar(format!("{id}_read"))])
}

/// Numbers of bf16 for all blocks, whose exponents vary as those of keys and values do: sums of random numbers, with a
/// scale for each channel.
fn like_keys_and_values() -> Vec<u8> {
    let mut dice = ChaCha8Rng::seed_from_u64(1);
    let scales: Vec<f32> = (0..CHANNELS).map(|_| dice.random_range(-2.0_f32..2.0).exp2()).collect();
    let values = scales.iter().cycle().take((BLOCK_BYTES + DEPTH_MAX) / 2);
    let value = |scale: &f32| {
        let sum: f32 = (0..4).map(|_| dice.random_range(-1.0_f32..1.0)).sum();
        let [_, _, low, high] = (sum * scale).to_le_bytes();
        [low, high]
    };
    values.flat_map(value).collect()
}

/// Bytes per second of each round.
#[derive(Default)]
struct Pairs {
    ours: Vec<f64>,
    limits: Vec<f64>,
    /// Figures of fio, if it is installed. The better of the two limits counts, since fio does not get faster with
    /// depth everywhere.
    fio: Vec<f64>,
}

impl Pairs {
    fn push(&mut self, ours: f64, limit: f64) {
        self.ours.push(ours);
        self.limits.push(limit);
    }

    fn bar(self, id: impl Into<String>) -> Bar {
        let limit = median(&self.limits).max(median(&self.fio));
        Bar::value(id, median(&self.ours) / 1e9, "GB/s").against(limit / 1e9)
    }
}

/// A disk tier, and blocks for it.
struct Tier {
    tier: Arc<DiskTier>,
    writer: DiskWriter,
    space: Space,
    blocks: Vec<PageBuffer>,
    /// Arena that blocks are read into.
    arena: Arc<Arena>,
    written: Vec<BlockHash>,
    number: u64,
}

impl Tier {
    /// `byte` is the content of all blocks, each of which begins a value after the one before.
    fn open(
        folder: &Path,
        keys: Option<Arc<AtRestKeys>>,
        compression: Compression,
        byte: impl Fn(usize) -> u8,
    ) -> anyhow::Result<Self> {
        let round = (ROUND_BLOCKS * BLOCK_BYTES) as u64;
        let options = DiskOptions {
            owner: "bench".parse()?,
            fresh_id: StoreId([1; 16]),
            // A segment is as long as a round, and there are enough of them that a write never waits for one.
            size: ByteSize::from_bytes(6 * round),
            blocks_max: u64::MAX,
            segment_bytes: Some(ByteSize::from_bytes(round)),
            keys,
            rewrite_percent: 0,
            compression,
        };
        let (tier, writer) = DiskTier::open(Arc::new(FileDevice::open(folder)?), options, Box::new(|| {}))?;
        let mut blocks = Vec::new();
        for number in 0..DEPTH_MAX {
            let mut pages = PageBuffer::new(BLOCK_BYTES);
            for (place, at) in pages.bytes_mut().iter_mut().zip(number & !1..) {
                *place = byte(at);
            }
            blocks.push(pages);
        }
        let arena = engine::arena(BLOCK_BYTES, DEPTH_MAX)?;
        let space = Space { contract: Checksum::from_u64(1), parts: vec![BLOCK_BYTES as u64] };
        let mut tier = Self { tier, writer, space, blocks, arena, written: Vec::new(), number: 0 };
        // Create every segment before measuring: the file of the limit exists in advance, too.
        for _ in 0..7 {
            tier.write(DEPTH_MAX)?;
        }
        Ok(tier)
    }

    /// Appends a round of blocks, `depth` at a time. Returns bytes per second.
    fn write(&mut self, depth: usize) -> anyhow::Result<f64> {
        let sums: Vec<_> = self.blocks.iter().map(|block| Checksum::of(block.bytes())).collect();
        self.written.clear();
        let begun = Instant::now();
        for _ in 0..ROUND_BLOCKS / depth {
            let batch: Vec<_> = (0..depth)
                .map(|at| {
                    self.number += 1;
                    let block = engine::block(self.number);
                    self.written.push(block);
                    let checksum = sums[at];
                    let bytes = self.blocks[at].bytes();
                    DiskBlock { block, owner: Owner::NOBODY, checksum, space: &self.space, bytes }
                })
                .collect();
            let done = self.writer.append(&batch)?;
            ensure!(done.stored == depth, "{done:?} of {depth} blocks");
        }
        Ok(rate(begun))
    }

    /// Bytes that the next round of blocks takes on disk.
    fn stored_bytes(&mut self) -> anyhow::Result<u64> {
        let before = self.tier.stats().stored_bytes;
        self.write(COMPARED_DEPTH)?;
        Ok(self.tier.stats().stored_bytes - before)
    }

    /// Reads the last round with `depth` threads. Returns bytes per second.
    fn read(&self, depth: usize) -> anyhow::Result<f64> {
        let next = AtomicUsize::new(0);
        let missed = AtomicUsize::new(0);
        let slot = |at| self.arena.region().write(SlotIndex(at));
        let slots = (0..depth as u32).map(slot).collect::<Result<Vec<_>, _>>()?;
        let begun = Instant::now();
        std::thread::scope(|scope| {
            for mut slot in slots {
                let next = &next;
                let missed = &missed;
                scope.spawn(move || {
                    while let Some(block) = self.written.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let read = self.tier.read(block, &self.space, &mut slot);
                        missed.fetch_add(usize::from(read.is_none()), Ordering::Relaxed);
                    }
                });
            }
        });
        let rate = rate(begun);
        ensure!(missed.into_inner() == 0, "blocks that were written were not read");
        Ok(rate)
    }
}

/// Bytes per second of a round that began at `begun`.
fn rate(begun: Instant) -> f64 {
    (ROUND_BLOCKS * BLOCK_BYTES) as f64 / begun.elapsed().as_secs_f64()
}

/// Plain reads and writes of the same bytes, without a tier.
struct Plain {
    device: FileDevice,
    folder: PathBuf,
    fio: Option<&'static str>,
}

impl Plain {
    fn new(folder: &Path, fio: Option<&'static str>) -> anyhow::Result<Self> {
        let device = FileDevice::open(folder)?;
        device.create(0, (ROUND_BLOCKS * BLOCK_BYTES) as u64)?;
        let plain = Self { device, folder: folder.to_owned(), fio };
        // Write the file once, so that allocating its space is not measured.
        plain.threads(DEPTH_MAX, true)?;
        Ok(plain)
    }

    /// Reads or writes a round with `depth` threads, each of which makes one call after the other. Returns bytes per
    /// second.
    fn threads(&self, depth: usize, write: bool) -> anyhow::Result<f64> {
        let next = AtomicUsize::new(0);
        let failed = AtomicUsize::new(0);
        let buffers: Vec<_> = (0..depth).map(|_| PageBuffer::new(BLOCK_BYTES)).collect();
        let begun = Instant::now();
        std::thread::scope(|scope| {
            for mut buffer in buffers {
                let next = &next;
                let failed = &failed;
                scope.spawn(move || {
                    loop {
                        let block = next.fetch_add(1, Ordering::Relaxed);
                        if block >= ROUND_BLOCKS {
                            return;
                        }
                        let offset = (block * BLOCK_BYTES) as u64;
                        let done = match write {
                            true => self.device.write(0, offset, &mut [IoSlice::new(buffer.bytes())]),
                            false => self.device.read(0, offset, &mut [IoSliceMut::new(buffer.bytes_mut())]),
                        };
                        failed.fetch_add(usize::from(done.is_err()), Ordering::Relaxed);
                    }
                });
            }
        });
        if write {
            self.device.sync(0)?;
        }
        let rate = rate(begun);
        ensure!(failed.into_inner() == 0, "plain reads or writes failed");
        Ok(rate)
    }

    /// The same through fio; `None` if it is not installed.
    fn fio(&self, depth: usize, write: bool) -> anyhow::Result<Option<f64>> {
        let Some(engine) = self.fio else { return Ok(None) };
        let what = if write { "write" } else { "read" };
        let output = Command::new("fio")
            .args(["--name=weft", "--direct=1", "--output-format=json", "--thread"])
            .arg(format!("--ioengine={engine}"))
            .arg("--end_fsync=1")
            .arg(format!("--rw={what}"))
            .arg(format!("--bs={BLOCK_BYTES}"))
            .arg(format!("--size={}", ROUND_BLOCKS * BLOCK_BYTES))
            .arg(format!("--iodepth={depth}"))
            .arg(format!("--filename={}", self.folder.join("segment-00000000").display()))
            .output()
            .context("cannot run fio")?;
        let report: Value = serde_json::from_slice(&output.stdout).context("fio did not say what it measured")?;
        report["jobs"][0][what]["bw_bytes"].as_f64().context("fio reports no bw_bytes").map(Some)
    }
}

/// The best I/O engine of fio that works here: containers often may not use io_uring.
fn fio_engine() -> Option<&'static str> {
    ["io_uring", "libaio"].into_iter().find(|engine| {
        let tried = Command::new("fio")
            .args(["--name=weft", "--rw=read", "--bs=4k", "--size=4k", "--filename=/proc/self/exe", "--readonly"])
            .arg(format!("--ioengine={engine}"))
            .output();
        tried.is_ok_and(|output| output.status.success())
    })
}

/// Opens a store of sparse files that contain only what a start reads. Returns the seconds that took, and the number of
/// blocks found.
fn recovery(folder: &Path) -> anyhow::Result<(f64, usize)> {
    let segment_bytes = RECOVERED_BYTES / u64::from(RECOVERED_SEGMENTS);
    let store = StoreId([2; 16]);
    let node = "bench";
    let record_pages = 1 + (BLOCK_BYTES / PAGE_BYTES) as u64;
    // Leave ample room for the header and the footer.
    let blocks = (segment_bytes / PAGE_BYTES as u64 - 16) / record_pages;
    std::fs::create_dir_all(folder)?;
    for segment in 0..RECOVERED_SEGMENTS {
        let generation = u64::from(segment) + 1;
        let header = SegmentHeader {
            store,
            segment,
            generation,
            segment_bytes,
            wear_bytes: 0,
            node: node.to_owned(),
            master: [0; 8],
        };
        let entries = (0..blocks).map(|at| FooterEntry {
            block: engine::block(generation << 32 | at),
            page: u32::try_from(1 + at * record_pages).unwrap_or(u32::MAX),
            bytes: BLOCK_BYTES as u32,
            block_bytes: BLOCK_BYTES as u32,
            contract: Checksum::from_u64(1),
            owner: Owner::NOBODY,
        });
        let entries: Vec<_> = entries.collect();
        let footer_bytes = usize::try_from(footer_pages(blocks))? * PAGE_BYTES;
        let mut footer = vec![0; footer_bytes];
        Trailer::encode(store, Life { segment, generation }, &entries, &mut footer);
        let file = File::create(folder.join(format!("segment-{segment:08}")))?;
        file.set_len(segment_bytes)?;
        std::os::unix::fs::FileExt::write_all_at(&file, &header.encode(), 0)?;
        std::os::unix::fs::FileExt::write_all_at(&file, &footer, segment_bytes - footer_bytes as u64)?;
        file.sync_all()?;
    }
    let options = DiskOptions {
        owner: node.parse()?,
        fresh_id: store,
        size: ByteSize::from_bytes(RECOVERED_BYTES),
        blocks_max: u64::MAX,
        segment_bytes: None,
        keys: None,
        rewrite_percent: 0,
        compression: Compression::Never,
    };
    let begun = Instant::now();
    let (tier, _writer) = DiskTier::open(Arc::new(FileDevice::open(folder)?), options, Box::new(|| {}))?;
    let seconds = begun.elapsed().as_secs_f64();
    let held = tier.held().blocks;
    ensure!(held as u64 == u64::from(RECOVERED_SEGMENTS) * blocks, "{held} blocks were found");
    Ok((seconds, held))
}
