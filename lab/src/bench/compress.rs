//! How far the KV blocks of a real model shrink, and how fast, compared with zstd and LZ4. Random numbers would say little:
//! what shrinks is what values have in common.
//!
//! The blocks are from a safetensors file, as `tests/engines/record_kv.py` writes it: a tensor for each element type, with
//! a row for each block. The limit of all speeds is a copy of the same blocks in memory. All run on one core, and take
//! turns.

use std::fs;
use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use weft_compress::Compressor;

use super::measure::Effort;
use super::outcome::Bar;
use super::{CommonArgs, Measured, params};

/// Blocks of each type when quick: some 10 MB.
const QUICK_BLOCKS: usize = 6;

/// How far KV cache of bf16 should shrink: what fixed codes of four bits for 15 exponents reach, less their table and
/// exceptions.
const FACTOR_GOAL: f64 = 1.3;

/// Speed for bf16, compared with a copy: 2 GB/s on a core that copies 13.
const SPEED_GOAL: f64 = 0.15;

/// Arguments of `weft bench compress`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CompressArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Safetensors file with KV blocks: a tensor for each element type, with a row for each block.
    #[arg(value_name = "FILE.safetensors")]
    blocks: PathBuf,
}

/// Runs the bench.
pub(crate) async fn run(args: CompressArgs) -> anyhow::Result<()> {
    let common = args.common.clone();
    let measured = super::on_a_thread(move || measure(&args.blocks, Effort { quick: args.common.quick })).await?;
    super::finish("compress", measured, &common)
}

/// Blocks of one element type.
#[derive(Debug, PartialEq)]
struct Recorded<'a> {
    name: String,
    block_bytes: usize,
    blocks: &'a [u8],
}

fn measure(path: &Path, effort: Effort) -> anyhow::Result<Measured> {
    let file = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let recorded = recorded(&file).with_context(|| {
        format!("{} is no safetensors file with KV blocks: see tests/engines/record_kv.py", path.display())
    })?;
    let mut bars = Vec::new();
    let mut sizes = serde_json::Map::new();
    for Recorded { name, block_bytes, blocks } in recorded {
        let blocks: Vec<&[u8]> = blocks.chunks_exact(block_bytes).collect();
        // Spread over all prompts.
        let step = if effort.quick { blocks.len().div_ceil(QUICK_BLOCKS) } else { 1 };
        let blocks: Vec<&[u8]> = blocks.into_iter().step_by(step).collect();
        sizes.insert(name.clone(), json!({"blocks": blocks.len(), "block_bytes": block_bytes}));
        for mut codec in codecs()? {
            bars.extend(compare(&name, &mut *codec, &blocks)?);
        }
    }
    Ok(Measured { params: params(json!({"file": path.display().to_string(), "types": sizes})), bars })
}

/// Finds the blocks in a safetensors file: the length of a JSON object, that object, and then the tensors.
fn recorded(file: &[u8]) -> anyhow::Result<Vec<Recorded<'_>>> {
    let (length, rest) = file.split_first_chunk().context("the file is cut off")?;
    let header_bytes = usize::try_from(u64::from_le_bytes(*length))?;
    let (header, data) = rest.split_at_checked(header_bytes).context("the file is cut off")?;
    let header: serde_json::Map<String, Value> = serde_json::from_slice(header)?;
    let tensors = header.into_iter().filter(|(name, _)| name != "__metadata__");
    let recorded = tensors.map(|(name, tensor)| {
        let number = |value: &Value| value.as_u64().and_then(|number| usize::try_from(number).ok());
        let [begin, end] = [0, 1].map(|at| number(&tensor["data_offsets"][at]));
        let blocks = begin.zip(end).and_then(|(begin, end)| data.get(begin..end));
        let blocks = blocks.with_context(|| format!("the tensor {name} lies outside of the file"))?;
        let count = number(&tensor["shape"][0]).unwrap_or(0);
        ensure!(count > 0 && blocks.len() >= count, "the tensor {name} has no blocks");
        Ok(Recorded { name, block_bytes: blocks.len() / count, blocks })
    });
    recorded.collect()
}

/// A way to compress blocks.
trait Codec {
    fn name(&self) -> &'static str;

    /// Replaces the content of `into` by the compressed block.
    fn compress(&mut self, block: &[u8], into: &mut Vec<u8>) -> anyhow::Result<()>;

    /// Restores a block, whose length is known.
    fn decompress(&mut self, compressed: &[u8], block: &mut [u8]) -> anyhow::Result<()>;
}

struct Weft(Compressor);

impl Codec for Weft {
    fn name(&self) -> &'static str {
        "weft"
    }

    fn compress(&mut self, block: &[u8], into: &mut Vec<u8>) -> anyhow::Result<()> {
        into.clear();
        if !self.0.compress(block, into) {
            into.extend_from_slice(block);
        }
        Ok(())
    }

    fn decompress(&mut self, compressed: &[u8], block: &mut [u8]) -> anyhow::Result<()> {
        if compressed.len() == block.len() {
            block.copy_from_slice(compressed);
            return Ok(());
        }
        Ok(self.0.decompress(compressed, block)?)
    }
}

struct Zstd {
    compressor: zstd::bulk::Compressor<'static>,
    decompressor: zstd::bulk::Decompressor<'static>,
}

impl Zstd {
    /// At level 1: lower ones do not compress literals, and blocks have little else.
    fn new() -> anyhow::Result<Self> {
        Ok(Self { compressor: zstd::bulk::Compressor::new(1)?, decompressor: zstd::bulk::Decompressor::new()? })
    }
}

impl Codec for Zstd {
    fn name(&self) -> &'static str {
        "zstd_1"
    }

    fn compress(&mut self, block: &[u8], into: &mut Vec<u8>) -> anyhow::Result<()> {
        into.clear();
        into.reserve(zstd::zstd_safe::compress_bound(block.len()));
        self.compressor.compress_to_buffer(block, into)?;
        Ok(())
    }

    fn decompress(&mut self, compressed: &[u8], block: &mut [u8]) -> anyhow::Result<()> {
        self.decompressor.decompress_to_buffer(compressed, block)?;
        Ok(())
    }
}

struct Lz4;

impl Codec for Lz4 {
    fn name(&self) -> &'static str {
        "lz4"
    }

    fn compress(&mut self, block: &[u8], into: &mut Vec<u8>) -> anyhow::Result<()> {
        into.resize(lz4_flex::block::get_maximum_output_size(block.len()), 0);
        let length = lz4_flex::block::compress_into(block, into)?;
        into.truncate(length);
        Ok(())
    }

    fn decompress(&mut self, compressed: &[u8], block: &mut [u8]) -> anyhow::Result<()> {
        lz4_flex::block::decompress_into(compressed, block)?;
        Ok(())
    }
}

fn codecs() -> anyhow::Result<[Box<dyn Codec>; 3]> {
    Ok([Box::new(Weft(Compressor::default())), Box::new(Zstd::new()?), Box::new(Lz4)])
}

/// Measures one codec beside plain copies. For each block, the fastest of all rounds counts: other work on the machine
/// makes single blocks slow, never fast.
fn compare(kind: &str, codec: &mut dyn Codec, blocks: &[&[u8]]) -> anyhow::Result<[Bar; 3]> {
    let mut copy = vec![Duration::MAX; blocks.len()];
    let mut compress = copy.clone();
    let mut decompress = copy.clone();
    let mut compressed = vec![Vec::new(); blocks.len()];
    let mut restored = vec![0; blocks.first().map_or(0, |block| block.len())];
    for _ in 0..Effort::ROUNDS {
        // One step for all blocks, then the next: so no step finds in a cache what the one before has read.
        for (block, best) in blocks.iter().zip(&mut copy) {
            let copying = || {
                restored.copy_from_slice(black_box(block));
                Ok(())
            };
            *best = (*best).min(timed(copying)?);
        }
        for ((block, into), best) in blocks.iter().zip(&mut compressed).zip(&mut compress) {
            *best = (*best).min(timed(|| codec.compress(block, into))?);
        }
        for ((block, compressed), best) in blocks.iter().zip(&compressed).zip(&mut decompress) {
            restored.fill(0);
            *best = (*best).min(timed(|| codec.decompress(compressed, &mut restored))?);
            ensure!(restored == *block, "{}: a block of {kind} came back changed", codec.name());
        }
    }
    let compressed_bytes: usize = compressed.iter().map(Vec::len).sum();
    let bytes = blocks.iter().map(|block| block.len()).sum::<usize>() as f64;
    let [copy, compress, decompress] =
        [copy, compress, decompress].map(|times| bytes / 1e9 / times.iter().sum::<Duration>().as_secs_f64());
    let id = |what: &str| format!("{kind}_{}_{what}", codec.name());
    let factor = Bar::value(id("factor"), bytes / compressed_bytes as f64, "times");
    let compress = Bar::value(id("compress"), compress, "GB/s").against(copy);
    let decompress = Bar::value(id("decompress"), decompress, "GB/s").against(copy);
    if codec.name() == "weft" && kind == "bf16" {
        return Ok([factor.at_least(FACTOR_GOAL), compress.at_least(SPEED_GOAL), decompress.at_least(SPEED_GOAL)]);
    }
    Ok([factor, compress, decompress])
}

fn timed(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<Duration> {
    let began = Instant::now();
    work()?;
    Ok(began.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(header: &str, data: &[u8]) -> Vec<u8> {
        [&(header.len() as u64).to_le_bytes()[..], header.as_bytes(), data].concat()
    }

    #[test]
    fn blocks_are_the_rows_of_each_tensor_and_other_files_are_refused() {
        let header = r#"{"__metadata__":{"a":"b"},"bf16":{"dtype":"BF16","shape":[2,1],"data_offsets":[1,5]}}"#;
        let whole = file(header, b"_1234");
        let bf16 = Recorded { name: "bf16".to_owned(), block_bytes: 2, blocks: b"1234" };
        assert_eq!(recorded(&whole).unwrap(), [bf16]);
        assert!(recorded(&whole[..whole.len() - 1]).unwrap_err().to_string().contains("outside of the file"));
        assert!(recorded(&whole[..20]).unwrap_err().to_string().contains("cut off"));
        let empty = file(&header.replace("[2,1]", "[0]"), b"_1234");
        assert!(recorded(&empty).unwrap_err().to_string().contains("no blocks"));
    }

    #[test]
    fn every_codec_restores_blocks_that_shrink_and_others() {
        let ones = [0x80, 0x3f].repeat(10_000);
        let random: Vec<u8> = (0..500_u32).flat_map(|number| *blake3::hash(&number.to_le_bytes()).as_bytes()).collect();
        for mut codec in codecs().unwrap() {
            for block in [&ones, &random] {
                let mut compressed = b"from the block before".to_vec();
                let mut restored = vec![1; block.len()];
                codec.compress(block, &mut compressed).unwrap();
                codec.decompress(&compressed, &mut restored).unwrap();
                assert!(restored == *block, "{}", codec.name());
            }
        }
    }
}
