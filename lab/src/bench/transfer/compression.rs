//! Loading a prompt whose blocks shrink as real KV cache does, against the same from a node that sends blocks as they are.
//! On a slow link it takes less time; from memory, over loopback, it must not take more.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_service::certs::Ca;
use weft_transport::{Compression, Profile, Tuning};

use super::network::{Link, Network};
use super::side::{Receiver, Sender};
use super::{MEDIUM, PREFIX_BLOCKS, Size};
use crate::bench::measure::Effort;
use crate::bench::outcome::Bar;

/// Bytes per second of 1 Gbit/s. On faster links, the simulated network itself needs much of the processor.
const GBIT: f64 = 125e6;
/// Most time, compared with blocks that are sent as they are: on a slow link, and from memory, where both do the same.
const SLOW_GOAL: f64 = 0.8;
const MEMORY_GOAL: f64 = 1.1;
const SIZE: Size = Size { slots: PREFIX_BLOCKS, source: PREFIX_BLOCKS, ..MEDIUM };

/// Over a link of 1 Gbit/s. Needs root.
pub(super) fn on_a_slow_link(ca: &Ca) -> anyhow::Result<Bar> {
    let network = Network::open(Link { bytes_per_s: GBIT, ..Link::CLEAR }, "cubic")?;
    let bar = compare("64_blocks_1gbit", ca, network.far().into(), |addr| network.to(addr))?;
    Ok(bar.at_most(SLOW_GOAL))
}

/// Over loopback.
pub(super) fn from_memory(ca: &Ca) -> anyhow::Result<Bar> {
    let bar = compare("64_blocks_memory", ca, Ipv4Addr::LOCALHOST.into(), |addr| addr)?;
    Ok(bar.at_most(MEMORY_GOAL))
}

/// Milliseconds for a prefix, both ways in turns.
fn compare(id: &str, ca: &Ca, ip: IpAddr, image: impl Fn(SocketAddr) -> SocketAddr) -> anyhow::Result<Bar> {
    let ends = |way: Tuning| {
        let sender = Sender::start_with(ip, ca, SIZE, way, kv)?;
        let receiver = Receiver::start(ca, SIZE, image(sender.addr()), way)?;
        anyhow::Ok((sender, receiver))
    };
    let compressed = ends(Profile::Bulk.into())?;
    let plain = ends(Tuning::from(Profile::Bulk).compressing(Compression::Never))?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..=2 * Effort::ROUNDS {
        for (times, (_, receiver)) in [(&mut ours, &compressed), (&mut theirs, &plain)] {
            times.push(receiver.prefixes(PREFIX_BLOCKS, 1)?.quantile(0.5) * 1e3);
        }
    }
    // Other work on the machine makes rounds slower, never faster. The first one makes the connections.
    let fastest = |times: &[f64]| times[1..].iter().copied().fold(f64::INFINITY, f64::min);
    Ok(Bar::value(id, fastest(&ours), "ms").against(fastest(&theirs)))
}

/// Values of bf16 that `weft-compress` shrinks by 1.44, about as far as KV cache of SmolLM2-135M-Instruct: exponents are the rarer the
/// smaller they are, signs and mantissas random.
fn kv(number: usize, block: &mut [u8]) {
    let mut dice = ChaCha8Rng::seed_from_u64(number as u64);
    for value in block.as_chunks_mut::<2>().0 {
        let random = dice.next_u32();
        let below = (random >> 8 | 1 << 16).trailing_zeros() + (random >> 24) * 5 / 256;
        let sign_and_mantissa = random & 0x807f;
        value.copy_from_slice(&((sign_and_mantissa | (127 - below) << 7) as u16).to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use weft_compress::Compressor;

    use super::*;

    #[test]
    fn blocks_shrink_as_kv_cache_does() {
        let mut block = vec![0; MEDIUM.block_bytes];
        kv(1, &mut block);
        let mut compressed = Vec::new();
        assert!(Compressor::default().compress(&block, &mut compressed));
        let factor = block.len() as f64 / compressed.len() as f64;
        assert!((1.42..1.46).contains(&factor), "{factor}");
    }
}
