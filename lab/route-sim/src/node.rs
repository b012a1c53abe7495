//! The tiers of a simulated node: [`weft_store::HostTier`] with the eviction policy that nodes run, and a [`Disk`] below
//! it. Only the bytes of the blocks are missing.

use weft_attach::SlotRef;
use weft_store::{HitYield, HostTier, Reservation, TierChange};
use weft_types::{BlockHash, Checksum};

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
        Self { host, disk, changes: Vec::new() }
    }

    /// Number of leading blocks that it has in one of its tiers.
    pub(crate) fn leading(&self, prompt: &[u32]) -> usize {
        let has = |block: &BlockHash| {
            self.host.contains(block) || self.disk.as_ref().is_some_and(|disk| disk.contains(block))
        };
        prompt.iter().take_while(|block| has(&hash(**block))).count()
    }

    /// Loads the leading blocks that it has, which counts as a use of them.
    pub(crate) fn load(&mut self, prompt: &[u32]) -> Loads {
        let chain: Vec<_> = prompt.iter().map(|block| hash(*block)).collect();
        let pinned = self.host.pin_leading(&chain);
        let mut loads = Loads { host: pinned.len(), disk: 0 };
        for block in &chain[pinned.len()..] {
            if self.host.contains(block) {
                loads.host += 1;
            } else if self.disk.as_mut().is_some_and(|disk| disk.read(block)) {
                loads.disk += 1;
            } else {
                break;
            }
        }
        for block in pinned {
            self.unpin(block.slot);
        }
        loads
    }

    /// The session of this prompt is expected to go on.
    pub(crate) fn expect(&mut self, prompt: &[u32]) {
        let blocks: Vec<_> = prompt.iter().map(|block| hash(*block).index_key()).collect();
        self.host.expect(&blocks);
    }

    /// Another node copies these blocks.
    pub(crate) fn copied(&mut self, blocks: &[u32]) {
        for block in blocks {
            if let Some(pinned) = self.host.pin(&hash(*block)) {
                self.host.note_copy(pinned.slot);
                self.unpin(pinned.slot);
            }
        }
    }

    /// Stores a prompt as an engine does, and lets the disk have what it should keep.
    pub(crate) fn store(&mut self, prompt: &[u32]) {
        let chain: Vec<_> = prompt.iter().map(|block| hash(*block)).collect();
        let mut kept = Vec::new();
        let mut granted = Vec::new();
        let mut here = 0;
        for (number, block) in chain.iter().enumerate() {
            match self.host.reserve(block) {
                Reservation::Granted(slot) => granted.push(slot),
                Reservation::Present | Reservation::Pending => kept.extend(self.host.pin(block)),
                Reservation::Full => break,
            }
            here = number + 1;
            if here % LOGGED_MAX == 0 {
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
        self.host.touch(&chain[..here]);
        self.demote();
        self.note_changes();
    }

    /// What changed since the last call.
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Writes to disk what host memory offers.
    fn demote(&mut self) {
        let Some(disk) = &mut self.disk else { return };
        loop {
            let offers = self.host.offers(OFFERS_MAX);
            if offers.is_empty() {
                return;
            }
            disk.write(offers.iter().map(|offer| &offer.candidate));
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

fn number(block: &BlockHash) -> u32 {
    let [.., a, b, c, d] = *block.as_bytes().first_chunk::<12>().expect("a hash has 32 bytes");
    u32::from_le_bytes([a, b, c, d])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(node: &Node, prompt: &[u32]) -> [bool; 2] {
        let disk = node.disk.as_ref().unwrap();
        [prompt.iter().all(|block| node.host.contains(&hash(*block))), prompt.iter().all(|b| disk.contains(&hash(*b)))]
    }

    #[test]
    fn what_was_used_again_is_found_on_disk_after_it_left_memory() {
        let mut node = Node::new(64, Some(Disk::new(4096)));
        let (used, unused): (Vec<u32>, Vec<u32>) = ((0..10).collect(), (100..110).collect());
        node.store(&used);
        node.store(&unused);
        assert_eq!(node.load(&used).host, 10);
        for number in 0..40 {
            node.store(&(1_000 + number * 10..1_010 + number * 10).collect::<Vec<_>>());
        }
        assert_eq!((held(&node, &used), held(&node, &unused)), ([false, true], [false, false]));
        assert_eq!((node.leading(&used), node.leading(&unused)), (10, 0));
        let loads = node.load(&used);
        assert_eq!((loads.host, loads.disk), (0, 10));
        let mut on_disk: Vec<_> = node.take_changes();
        on_disk.retain(|change| change.place == BlockPlace::Disk && change.stored);
        assert!(used.iter().all(|block| on_disk.iter().any(|change| change.block == *block)));
    }

    #[test]
    fn a_hash_has_the_number_of_its_block() {
        assert!([0, 1, 7, u32::MAX].iter().all(|block| number(&hash(*block)) == *block));
    }
}
