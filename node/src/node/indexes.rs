//! How much memory the indexes of the disk tier and of the object tier may take.
//!
//! What they need depends on the size of blocks, which is not known before engines attach. So each gets a limit, keeps
//! it, and evicts its oldest blocks there. Unless it is configured, the limit is what small blocks need, or else what the
//! node's memory limit leaves.

use weft_store::disk::INDEXED_BYTES;
use weft_types::ByteSize;

use crate::config::Config;

/// Size of blocks with which a tier can be filled by default: 256 KiB. Those of newer models have 0.5 MiB, and shrink
/// by a third.
const SMALL_BLOCK: u64 = 256 << 10;

/// Size of blocks with which a tier can be filled in any node that starts: 2 MiB.
const USUAL_BLOCK: u64 = 2 << 20;

/// Size of the smallest record, a page.
const SMALLEST_BLOCK: u64 = 4 << 10;

/// Memory that an index gets by default if its tier has room for so many records: 256 MiB, for 4 Mi short values of the
/// Redis port. A bucket of any size makes do with it.
const BASE_BYTES: u64 = 256 << 20;

/// Most memory that the index of a bucket gets by default, since every node has one: 8 GiB, for 200 million blocks.
const OBJECT_BYTES_MAX: u64 = 8 << 30;

/// Bytes of disk for each byte of conversations: they take 64 for a block, which has about 1 MiB there.
const DISK_PER_CONVERSATION_BYTE: u64 = 16 << 10;

/// Least memory of an index: 1 MiB, for 16,384 blocks.
pub(super) const BYTES_MIN: u64 = 1 << 20;

/// Bytes for each index; 0 if there is no such tier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Indexes {
    pub(super) disk: u64,
    pub(super) object: u64,
    /// For the conversations that lead to the disk's blocks. They only get what both indexes leave.
    pub(super) conversations: u64,
}

impl Indexes {
    /// With less, the node does not start.
    pub(super) fn least(config: &Config) -> Self {
        let usual = |size: ByteSize| size.bytes() / USUAL_BLOCK * INDEXED_BYTES;
        Self::of(config, usual, |size| usual(size).min(BASE_BYTES))
    }

    /// Without a memory limit.
    pub(super) fn wanted(config: &Config) -> Self {
        let small = |size: ByteSize| {
            let base = (size.bytes() / SMALLEST_BLOCK * INDEXED_BYTES).min(BASE_BYTES);
            base.max(size.bytes() / SMALL_BLOCK * INDEXED_BYTES)
        };
        let conversations = config.disk.as_ref().map_or(0, |disk| disk.size.bytes() / DISK_PER_CONVERSATION_BYTE);
        Self { conversations, ..Self::of(config, small, |size| small(size).min(OBJECT_BYTES_MAX)) }
    }

    /// If so many bytes are left beyond [`Indexes::least`]. Both get the same fraction of what they lack.
    pub(super) fn within(config: &Config, spare: u64) -> Self {
        let least = Self::least(config);
        let wanted = Self::wanted(config);
        let lacking = wanted.disk + wanted.object - least.disk - least.object;
        if spare >= lacking {
            return Self { conversations: wanted.conversations.min(spare - lacking), ..wanted };
        }
        let part = |least: u64, wanted: u64| {
            let more = u128::from(wanted - least) * u128::from(spare) / u128::from(lacking);
            least + u64::try_from(more).unwrap_or(0)
        };
        Self { disk: part(least.disk, wanted.disk), object: part(least.object, wanted.object), ..least }
    }

    /// What is configured, or else what these functions give a tier of its size.
    fn of(config: &Config, disk: impl Fn(ByteSize) -> u64, object: impl Fn(ByteSize) -> u64) -> Self {
        let or = |set: Option<ByteSize>, bytes: u64| set.map_or(bytes.max(BYTES_MIN), ByteSize::bytes);
        Self {
            disk: config.disk.as_ref().map_or(0, |tier| or(tier.index_memory, disk(tier.size))),
            object: config.object.as_ref().map_or(0, |tier| or(tier.index_memory, object(tier.size))),
            conversations: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::{DiskConfig, ObjectConfig};

    fn config(disk_tib: u64, object_tib: u64) -> Config {
        let mut config = Config::new("n1".parse().unwrap());
        config.disk = Some(DiskConfig::new(PathBuf::from("/nowhere"), ByteSize::from_mib(disk_tib << 20)));
        config.object = Some(ObjectConfig::new("s3://bucket", ByteSize::from_mib(object_tib << 20)));
        config
    }

    #[test]
    fn indexes_get_what_small_blocks_need_or_else_what_the_limit_leaves() {
        let mib = |config: &Config, spare: u64| {
            let indexes = Indexes::within(config, spare << 20);
            [indexes.disk >> 20, indexes.object >> 20]
        };
        let mut config = config(32, 100);
        assert_eq!(mib(&config, 1 << 20), [8192, 8192]);
        assert_eq!(mib(&config, 0), [1024, 256]);
        assert_eq!(mib(&config, (7168 + 7936) / 2), [1024 + 3584, 256 + 3968]);
        let conversations = |spare: u64| Indexes::within(&config, spare << 20).conversations >> 20;
        assert_eq!([100, 7168 + 7936 + 5, 1 << 20].map(conversations), [0, 5, 2048]);
        config.disk.as_mut().unwrap().index_memory = Some(ByteSize::from_mib(100));
        assert_eq!([mib(&config, 0), mib(&config, 1000)], [[100, 256], [100, 1256]]);
    }
}
