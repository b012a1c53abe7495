//! Which of this node's engines has stored which blocks. Blocks do not say so themselves, so this is a log in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use weft_types::{BlockHash, control_message, methods};

use crate::notices::{EngineStart, now_ms};

/// Most blocks that are remembered: 524,288, which is 33 million tokens in 4 to 12 MiB.
const BLOCKS_MAX: usize = 1 << 19;

/// Most runs of an engine that one mismatch puts in doubt: its newest 4,096.
const DOUBTED_MAX: usize = 4096;

// Procedures 105 to 109 are the node's, too.
methods! {
    /// Returns which of the node's engines has stored a block. For other nodes.
    pub AskWriter = 106, "writer": WriterRequest => WriterResponse;
}

/// Request of [`AskWriter`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriterRequest(pub BlockHash);

/// Response of [`AskWriter`]; `None` if the node remembers no such store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriterResponse(pub Option<Written>);

/// The last store of a block at one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Written {
    /// Who has stored it.
    pub by: EngineStart,
    /// When, in seconds since 1970.
    pub at_s: u32,
    /// That of the copy in the node's memory, if it has one.
    pub checksum: Option<u64>,
}

control_message!(WriterRequest, WriterResponse);

/// Blocks that an engine has stored at once: in one step of a prefill, or one block of a response.
#[derive(Debug)]
struct Run {
    by: Arc<EngineStart>,
    at_s: u32,
    blocks: u16,
    is_doubted: bool,
}

/// The newest last.
#[derive(Debug, Default)]
struct Log {
    runs: VecDeque<Run>,
    /// The names of their blocks.
    names: VecDeque<u64>,
}

/// The log.
#[derive(Debug, Default)]
pub(crate) struct Writers(Mutex<Log>);

impl Writers {
    /// Notes that an engine stores these blocks.
    pub(crate) fn add<'a>(&self, by: &Arc<EngineStart>, blocks: impl Iterator<Item = &'a BlockHash>) {
        let blocks: Vec<_> = blocks.map(BlockHash::name).take(u16::MAX.into()).collect();
        let Ok(count @ 1..) = u16::try_from(blocks.len()) else { return };
        let at_s = u32::try_from(now_ms() / 1000).unwrap_or(u32::MAX);
        let Log { runs, names } = &mut *self.0.lock();
        while names.len() + blocks.len() > BLOCKS_MAX
            && let Some(oldest) = runs.pop_front()
        {
            names.drain(..usize::from(oldest.blocks));
        }
        names.extend(blocks);
        runs.push_back(Run { by: Arc::clone(by), at_s, blocks: count, is_doubted: false });
    }

    /// The last store of a block, without a checksum.
    pub(super) fn find(&self, block: &BlockHash) -> Option<Written> {
        let Log { runs, names } = &*self.0.lock();
        let wanted = block.name();
        let newer = names.iter().rev().position(|name| *name == wanted)?;
        let mut passed = 0;
        let run = runs.iter().rev().find(|run| {
            passed += usize::from(run.blocks);
            passed > newer
        })?;
        Some(Written { by: EngineStart::clone(&run.by), at_s: run.at_s, checksum: None })
    }

    /// Takes the first blocks of an engine's newest runs that were not taken before.
    pub(super) fn doubt(&self, writer: &EngineStart) -> Vec<u64> {
        let Log { runs, names } = &mut *self.0.lock();
        let mut firsts = Vec::new();
        let mut start = names.len();
        for run in runs.iter_mut().rev() {
            start -= usize::from(run.blocks);
            if firsts.len() < DOUBTED_MAX && !run.is_doubted && *run.by == *writer {
                run.is_doubted = true;
                firsts.push(names[start]);
            }
        }
        firsts
    }
}

/// The engine that has computed the copy with this checksum, if the answers of the nodes leave no doubt.
pub(super) fn author(mut stores: Vec<Written>, checksum: Option<u64>) -> Option<EngineStart> {
    stores.retain(|store| store.checksum.zip(checksum).is_none_or(|(one, other)| one == other));
    // Of equal copies, the later ones may have been loaded, and stored again.
    let is_certain = stores.len() == 1 || stores.iter().all(|store| store.checksum.and(checksum).is_some());
    stores.into_iter().min_by_key(|store| store.at_s).filter(|_| is_certain).map(|store| store.by)
}

#[cfg(test)]
mod tests {
    use weft_types::Incarnation;

    use super::*;
    use crate::fixtures::prefix;

    fn engine(name: &str) -> Arc<EngineStart> {
        Arc::new(EngineStart { endpoint: name.parse().unwrap(), incarnation: Incarnation::new(1) })
    }

    #[test]
    fn a_block_belongs_to_its_last_writer_until_the_log_is_full() {
        let writers = Writers::default();
        let blocks = prefix(7);
        writers.add(&engine("a"), blocks[..6].iter());
        writers.add(&engine("b"), blocks[3..5].iter());
        let writer = |block| writers.find(block).map(|written| written.by.endpoint.to_string()).unwrap_or_default();
        assert_eq!(blocks.iter().map(writer).collect::<Vec<_>>(), ["a", "a", "a", "b", "b", "a", ""]);
        assert_eq!([writers.doubt(&engine("b")), writers.doubt(&engine("b"))], [vec![blocks[3].name()], vec![]]);
        for count in [1 << 15; 15].into_iter().chain([(1 << 15) - 2]) {
            writers.add(&engine("c"), std::iter::repeat_n(&blocks[6], count));
        }
        assert_eq!(blocks.iter().map(writer).collect::<Vec<_>>(), ["", "", "", "b", "b", "", "c"]);
    }

    #[test]
    fn nobody_is_blamed_for_a_copy_that_may_be_another_one() {
        let store = |name, at_s, checksum| Written { by: EngineStart::clone(&engine(name)), at_s, checksum };
        let author = |stores, checksum| author(stores, checksum).map(|by| by.endpoint.to_string());
        assert_eq!(author(vec![store("a", 1, Some(1)), store("b", 2, None)], Some(2)).as_deref(), Some("b"));
        assert_eq!(author(vec![store("b", 2, Some(2)), store("a", 1, Some(2))], Some(2)).as_deref(), Some("a"));
        assert_eq!(author(vec![store("a", 1, None), store("b", 2, Some(2))], Some(2)), None);
        assert_eq!(author(vec![store("a", 1, Some(1))], Some(2)), None);
    }
}
