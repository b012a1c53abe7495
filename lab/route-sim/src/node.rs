//! The tiers of a simulated node: [`weft_store::HostTier`] with the eviction policy that nodes run, and a [`Disk`] below
//! it. Only the bytes of the blocks are missing.

use std::ops::Range;

use weft_attach::SlotRef;
use weft_store::{DeviceId, HitYield, HostTier, Reservation, TierChange};
use weft_types::{BlockHash, Checksum, Owner};

use crate::conversations::mix;
use crate::disk::Disk;
use crate::index::BlockPlace;

/// Checksum of blocks without bytes.
const NO_BYTES: Checksum = Checksum::from_u64(0);
/// Blocks between two looks at the tier's log of changes, which has room for at least four times as many.
const LOGGED_MAX: usize = 1 << 14;
/// Most blocks that are offered to the disk at a time, as in a node.
const OFFERS_MAX: usize = 256;

/// A node, which its engines share.
#[derive(Debug)]
pub(crate) struct Node {
    host: HostTier,
    disk: Option<Disk>,
    changes: Vec<Change>,
    devices: Vec<DeviceId>,
}

/// A block that was stored in a tier, or that left it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    pub(crate) place: BlockPlace,
    pub(crate) block: u32,
    pub(crate) stored: bool,
}

/// Blocks of a prompt that are loaded, by tier.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Loads {
    pub(crate) host: usize,
    pub(crate) disk: usize,
}

impl Node {
    /// An empty node with room for so many blocks in host memory.
    pub(crate) fn new(blocks: usize, disk: Option<Disk>) -> Self {
        let slots = u32::try_from(blocks).unwrap_or(u32::MAX);
        let mut host = HostTier::new(slots, Box::new(HitYield::new(slots)));
        host.set_ready(slots);
        if disk.is_some() {
            host.make_offers();
        }
        Self { host, disk, changes: Vec::new(), devices: Vec::new() }
    }

    /// Attaches engines that write back, and whose devices have room for so many blocks each.
    pub(crate) fn with_engines(mut self, engines: usize, device_blocks: usize) -> Self {
        self.devices.extend((0..engines).filter_map(|_| self.host.add_device(device_blocks, Box::new(drop))));
        self
    }

    /// Number of leading blocks that it has in one of its tiers, or can recall.
    pub(crate) fn leading(&self, prompt: &[u32]) -> usize {
        prompt
            .iter()
            .map(|block| hash(*block))
            .take_while(|block| self.host.lists(block) || self.is_on_disk(block))
            .count()
    }

    pub(crate) fn is_on_disk(&self, block: &BlockHash) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.contains(block))
    }

    /// Loads what it has after the `skipped` blocks of a prompt, which counts as a use of them all. It `reads` its disk
    /// only if that is faster than computing.
    pub(crate) fn load(&mut self, prompt: &[u32], skipped: usize, reads: bool) -> Loads {
        let chain = hashes(prompt);
        let mut loads = Loads::default();
        for block in &chain[skipped..] {
            if self.host.lists(block) {
                loads.host += 1;
            } else if reads && self.disk.as_mut().is_some_and(|disk| disk.read(block)) {
                loads.disk += 1;
            } else {
                break;
            }
        }
        self.receive(&chain, skipped..skipped + loads.host + loads.disk);
        loads
    }

    /// These blocks of a prompt come from a peer.
    pub(crate) fn fetched(&mut self, prompt: &[u32], blocks: Range<usize>) {
        let chain = hashes(prompt);
        self.receive(&chain, blocks.clone());
        self.host.note_fetch(&chain[blocks]);
    }

    /// A load passes through host memory.
    fn receive(&mut self, chain: &[BlockHash], loaded: Range<usize>) {
        self.put(&chain[loaded.clone()]);
        self.host.note_load(&chain[..loaded.end], loaded.end);
    }

    /// The session of this prompt is expected to go on.
    pub(crate) fn expect(&mut self, prompt: &[u32]) {
        let blocks: Vec<_> = prompt.iter().map(|block| hash(*block).index_key()).collect();
        self.host.expect(&blocks);
    }

    /// Another node fetches these blocks of a prompt. Those that only a device has are recalled for that.
    pub(crate) fn cede(&mut self, prompt: &[u32], blocks: Range<usize>) {
        let chain = hashes(prompt);
        let keys: Vec<_> = chain.iter().map(BlockHash::index_key).collect();
        self.host.cede_front(&keys[..blocks.start], &keys[blocks.start]);
        if self.host.recall(&keys[blocks.clone()]) > 0 {
            for engine in 0..self.devices.len() {
                self.write_back(engine, &prompt[blocks.clone()]);
            }
        }
        for key in &keys[blocks] {
            self.host.cede(key);
        }
    }

    /// Stores what it lacks of a prompt that one of its engines has computed.
    pub(crate) fn store(&mut self, engine: usize, prompt: &[u32]) {
        let chain = hashes(prompt);
        self.put(&chain[self.leading(prompt)..]);
        self.host.touch(&chain);
        if let Some(device) = self.devices.get(engine).filter(|_| self.host.wants_backing()) {
            self.host.back(*device, Owner::NOBODY, &chain);
        }
    }

    /// These blocks of a prefix are about to leave the device of one of its engines.
    pub(crate) fn write_back(&mut self, engine: usize, blocks: &[u32]) {
        let Some(device) = self.devices.get(engine).copied() else { return };
        let chain = hashes(blocks);
        let wanted: Vec<_> = chain.iter().copied().filter(|block| self.host.begin_write_back(block)).collect();
        self.put(&wanted);
        self.host.withdraw(device, &chain);
    }

    fn put(&mut self, chain: &[BlockHash]) {
        let mut kept = Vec::new();
        let mut granted = Vec::new();
        for (number, block) in chain.iter().enumerate() {
            match self.host.reserve(block) {
                Reservation::Granted(slot) => granted.push(slot),
                Reservation::Present | Reservation::Pending => kept.extend(self.host.pin(block)),
                Reservation::Full => break,
            }
            if number % LOGGED_MAX == LOGGED_MAX - 1 {
                self.note_changes();
            }
        }
        for (number, slot) in granted.iter().rev().enumerate() {
            self.host.commit(*slot, NO_BYTES).expect("it was granted just now");
            if number % LOGGED_MAX == LOGGED_MAX - 1 {
                self.note_changes();
            }
        }
        for block in kept {
            self.unpin(block.slot);
        }
        self.note_changes();
    }

    /// What changed since the last call.
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        self.note_changes();
        std::mem::take(&mut self.changes)
    }

    /// Writes to disk what host memory offers.
    pub(crate) fn demote(&mut self, now_s: f64, is_at_peer: &dyn Fn(&BlockHash) -> bool) {
        let Some(disk) = &mut self.disk else { return };
        loop {
            let offers = self.host.offers(OFFERS_MAX);
            if offers.is_empty() {
                return;
            }
            disk.write(now_s, offers.iter().map(|offer| &offer.candidate), is_at_peer);
            for offer in offers {
                self.host.unpin(offer.pinned.slot).expect("it was pinned for this offer");
            }
        }
    }

    fn unpin(&mut self, slot: SlotRef) {
        self.host.unpin(slot).expect("it was pinned just now");
    }

    fn note_changes(&mut self) {
        let host = self.host.changes().take().expect("changes are taken before there are too many");
        let disk = self.disk.as_mut().map(Disk::take_changes).unwrap_or_default();
        for (place, changes) in [(BlockPlace::Host, host), (BlockPlace::Disk, disk)] {
            self.changes.extend(changes.into_iter().map(|change| match change {
                TierChange::Stored(block) => Change { place, block: number(&block), stored: true },
                TierChange::Removed(block) => Change { place, block: number(&block), stored: false },
            }));
        }
    }
}

/// The hash that stands for a block: the first 8 bytes are spread evenly, as those of real ones, and its number follows.
fn hash(block: u32) -> BlockHash {
    let mut bytes = [0; BlockHash::LEN];
    bytes[..8].copy_from_slice(&mix(block.into()).to_le_bytes());
    bytes[8..12].copy_from_slice(&block.to_le_bytes());
    BlockHash::from_bytes(bytes)
}

fn hashes(blocks: &[u32]) -> Vec<BlockHash> {
    blocks.iter().map(|block| hash(*block)).collect()
}

fn number(block: &BlockHash) -> u32 {
    let [.., a, b, c, d] = *block.as_bytes().first_chunk::<12>().expect("a hash has 32 bytes");
    u32::from_le_bytes([a, b, c, d])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_leaves_memory_is_found_on_disk_within_the_budget() {
        let prompt = |number: u32| (number * 8..number * 8 + 8).collect::<Vec<_>>();
        let mut node = Node::new(64, Some(Disk::new(4096, 64, 80)));
        for number in 0..40 {
            node.store(0, &prompt(number));
            node.demote(0.0, &|_| false);
        }
        assert_eq!([0, 9, 12, 39].map(|number| node.leading(&prompt(number))), [8, 8, 0, 8]);
        assert_eq!([false, true].map(|reads| node.load(&prompt(0), 0, reads).disk), [0, 8]);
        assert!(node.take_changes().iter().any(|change| change.place == BlockPlace::Disk && change.block == 0));
    }

    #[test]
    fn a_hash_has_the_number_of_its_block() {
        assert!([0, 1, 7, u32::MAX].iter().all(|block| number(&hash(*block)) == *block));
    }
}
