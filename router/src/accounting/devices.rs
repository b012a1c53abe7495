//! What is still on the devices of engines that publish no KV events: an LRU cache of a sample of the chunks that each was sent.
//!
//! Routing may take all that an engine was sent for cached, since its node has the rest. The report must not: a load from a peer
//! saves nothing only if that peer's engine still had the blocks.

use std::num::NonZeroUsize;
use std::ops::Range;

use lru::LruCache;
use weft_prompts::fingerprints::Fingerprints;
use weft_types::EndpointId;

/// With these, all take some 30 MB. Of further engines, all that they were sent counts.
const DEVICES_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not 0");
const SAMPLES: u64 = 512;

/// The devices of the engines that got requests lately.
#[derive(Debug)]
pub(crate) struct Devices(LruCache<EndpointId, Device>);

#[derive(Debug)]
struct Device {
    sampled: LruCache<u64, ()>,
    /// A chunk is sampled if it has none of these bits.
    mask: u64,
    /// Tokens that its engine has counted, and the chunks of these prompts.
    tokens: u64,
    chunks: u64,
}

impl Default for Devices {
    fn default() -> Self {
        Self(LruCache::new(DEVICES_MAX))
    }
}

impl Devices {
    /// An engine with room for so many tokens gets a prompt. `space`: the key of its model and caller.
    pub(crate) fn add(&mut self, endpoint: &EndpointId, capacity_tokens: u64, space: u64, chunks: &[u64]) {
        let tokens = u64::from(Fingerprints::CHUNK_TOKENS);
        let device = self.0.get_or_insert_mut_ref(endpoint, || Device {
            sampled: LruCache::unbounded(),
            mask: 0,
            tokens,
            chunks: 1,
        });
        device.mask = (capacity_tokens / tokens).div_ceil(SAMPLES).next_power_of_two() - 1;
        let room = (capacity_tokens / (device.tokens / device.chunks).max(1) / (device.mask + 1)).min(2 * SAMPLES);
        // Engines evict the end of a prompt first.
        for chunk in chunks.iter().rev().filter(|chunk| *chunk & device.mask == 0) {
            device.sampled.put(chunk ^ space, ());
        }
        while device.sampled.len() as u64 > room {
            device.sampled.pop_lru();
        }
    }

    /// An engine publishes events after all.
    pub(crate) fn remove(&mut self, endpoint: &EndpointId) {
        self.0.pop(endpoint);
    }

    /// An engine has counted the tokens of a prompt with so many chunks.
    pub(super) fn learn(&mut self, endpoint: &EndpointId, tokens: u64, chunks: usize) {
        if let Some(device) = self.0.peek_mut(endpoint) {
            device.tokens += tokens;
            device.chunks += chunks as u64;
        }
    }

    /// The least and the most leading chunks of a prompt that are left; `None`: all may be.
    pub(crate) fn left(&self, endpoint: &EndpointId, space: u64, chunks: &[u64]) -> Option<Range<usize>> {
        let device = self.0.peek(endpoint)?;
        let mut least = 0;
        for (at, chunk) in chunks.iter().enumerate().filter(|(_, chunk)| *chunk & device.mask == 0) {
            if !device.sampled.contains(&(chunk ^ space)) {
                return Some(least..at);
            }
            least = at + 1;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_the_oldest_prompt_goes_first_and_sooner_if_chunks_have_more_tokens() {
        let mut devices = Devices::default();
        let engine = "engine".parse().unwrap();
        let prompt = |number: u64| (number << 20..).take(2000).collect::<Vec<_>>();
        let left = |devices: &Devices| [1, 2, 3].map(|number| devices.left(&engine, 0, &prompt(number)));
        for number in [1, 2, 1, 3] {
            devices.add(&engine, 64 * 4096, 0, &prompt(number));
        }
        assert_eq!(left(&devices), [None, Some(89..96), None]);
        assert_eq!(devices.left(&engine, 1 << 40, &prompt(1)), Some(0..0));
        devices.learn(&engine, 2 * 64 * 2000 + 64, 2000);
        devices.add(&engine, 64 * 4096, 0, &prompt(3));
        assert_eq!(left(&devices), [Some(41..48), Some(0..0), None]);
    }
}
