//! Copying blocks between a GPU's memory and a pinned arena, by the size of their pieces, compared with the link: one
//! copy of 1 GiB of pinned memory in the same run.
//!
//! A block is 8 MiB; what varies is into how many pieces it is divided in the cache. Blocks are taken from all of the
//! arena in turn, so that no cache of a processor has them.

mod arena;
mod scattered;

use anyhow::bail;
use serde_json::json;
use weft_gpu::{Found, Gpu, Link, detect};
use weft_types::ByteSize;

use self::arena::Arena;
use self::scattered::Scattered;
use super::measure::Effort;
use super::outcome::Bar;
use super::{CommonArgs, Measured, params};
use crate::median::median;

/// Bytes of a block: 64 tokens of an 8-billion-parameter model.
const BLOCK_BYTES: usize = 8 << 20;

/// Blocks of one transfer: a prefix of 512 tokens.
const BLOCKS: usize = 8;

/// Sizes of the pieces of a block, in bytes.
const PIECES: [usize; 6] = [4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20, 8 << 20];

/// Pieces of this size and more should be copied at nearly the speed of the link.
const GOAL_FROM: usize = 64 << 10;

/// Bytes of the copy that is the limit.
const LIMIT_BYTES: usize = 1 << 30;
const QUICK_LIMIT_BYTES: usize = 32 << 20;

/// Arguments of `weft bench gpu`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct GpuArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// CUDA device number.
    #[arg(long, default_value_t = 0)]
    device: u32,
    /// Measure only this size of pieces: 4KiB, 16KiB, 64KiB, 256KiB, 1MiB or 8MiB. Default: all of them.
    #[arg(long, value_name = "SIZE")]
    piece: Option<ByteSize>,
    /// Memory that is pinned, and copied from and to. Default: 8GiB, with --quick 256MiB.
    #[arg(long, value_name = "SIZE")]
    arena: Option<ByteSize>,
    /// Also copy random bytes there and back, through all of the arena, and compare each one, and those around the
    /// pieces. Takes some seconds for each size of pieces.
    #[arg(long)]
    verify: bool,
}

/// Runs the bench. Fails if there is no GPU.
pub(crate) async fn run(args: GpuArgs) -> anyhow::Result<()> {
    let found = match detect() {
        Ok(found) => found,
        Err(absent) => bail!("weft bench gpu needs a GPU: {absent}"),
    };
    let common = args.common.clone();
    let measured = super::on_a_thread(move || measure(&args, &found)).await?;
    super::finish("gpu", measured, &common)
}

fn measure(args: &GpuArgs, found: &Found) -> anyhow::Result<Measured> {
    let effort = Effort { quick: args.common.quick };
    let pieces: Vec<_> =
        PIECES.into_iter().filter(|bytes| args.piece.is_none_or(|only| only.bytes() == *bytes as u64)).collect();
    if pieces.is_empty() {
        bail!("no pieces of that size: expected 4KiB, 16KiB, 64KiB, 256KiB, 1MiB or 8MiB");
    }
    let gpu = Gpu::open(args.device)?;
    let is_stand_in = gpu.found().name.contains("stand-in");
    let (to_device, to_host) = limits(&gpu, effort)?;
    let size = args.arena.unwrap_or_else(|| ByteSize::from_mib(if effort.quick { 256 } else { 8 << 10 }));
    let arena = Arena::new(size)?;
    let mut bars = Vec::new();
    let mut pinned = false;
    let mut compared = 0;
    for bytes in pieces {
        let bench = Scattered::new(&gpu, bytes)?;
        if !pinned {
            let free_bytes = gpu.free_bytes()?;
            let (accepted, took) = bench.pin(&arena);
            pinned = accepted;
            let pinned_gb = bench.pinned_bytes(&arena).max(1) as f64 / 1e9;
            let taken_mb = free_bytes.saturating_sub(gpu.free_bytes()?) as f64 / 1e6;
            bars.push(Bar::value("pin", took.as_secs_f64() / pinned_gb, "s/GB"));
            bars.push(Bar::value("pin_gpu_memory", taken_mb / pinned_gb, "MB/GB"));
        }
        let size = ByteSize::from_bytes(bytes as u64);
        let speeds =
            [("load", bench.load(effort, &arena)?, to_device), ("store", bench.store(effort, &arena)?, to_host)];
        for (name, speed, limit) in speeds {
            let bar = Bar::value(format!("{name}_{size}"), speed / 1e9, "GB/s").against(limit / 1e9);
            bars.push(if bytes >= GOAL_FROM && !is_stand_in { bar.at_least(0.9) } else { bar });
        }
        if args.verify {
            compared += bench.verify(&arena)?;
        }
    }
    let mut described = json!({
        "device": gpu.found().name,
        "driver": found.version,
        "batched_copies": gpu.batches(),
        "pinned": pinned,
        "arena_bytes": size.bytes(),
        "block_bytes": BLOCK_BYTES,
        "blocks": BLOCKS,
    });
    if args.verify {
        described["compared_bytes"] = compared.into();
    }
    if is_stand_in {
        described["NO_GPU"] =
            json!("measured with weft's stand-in for a driver: these figures say nothing about any GPU");
    }
    Ok(Measured { params: params(described), bars })
}

/// Bytes per second of the link, to the device and to the host.
fn limits(gpu: &Gpu, effort: Effort) -> anyhow::Result<(f64, f64)> {
    let bytes = if effort.quick { QUICK_LIMIT_BYTES } else { LIMIT_BYTES };
    let mut link = Link::new(gpu, bytes)?;
    // Warm up: some resources are created at first use.
    link.to_device()?;
    let mut there = Vec::new();
    let mut back = Vec::new();
    for _ in 0..Effort::ROUNDS {
        there.push(bytes as f64 / link.to_device()?.as_secs_f64());
        back.push(bytes as f64 / link.to_host()?.as_secs_f64());
    }
    Ok((median(&there), median(&back)))
}
