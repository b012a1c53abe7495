//! Storing: reserve → fill → look for NaN → checksum → commit, in batches.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use weft_attach::parallel::{self, RANK_THREADS_MAX};
use weft_attach::{
    BLOCKS_PER_MESSAGE_MAX, Commit, CommitSlot, Reserve, ReservedBlock, SlotRef, SlotWriter, ToEngine, ToNode, Touch,
};
use weft_numbers::Numbers;
use weft_types::{BlockHash, Checksum, Owner, RunningChecksum};

use crate::link::{Link, granted};
use crate::order::is_out_of_order;

/// Maximum number of blocks reserved at once: 256, so that many share a round trip, and a slow copy holds few slots.
const BATCH_BLOCKS_MAX: usize = 256;

/// Maximum number of bytes that a rank reserves at once: 64 MiB, some 10 ms of copying.
const BATCH_BYTES_MAX: u64 = 64 << 20;

/// Number of bytes after which a store yields to other tasks: 1 MiB, a fraction of a millisecond. Yielding costs about
/// as much as all the rest that is done for a small block.
const TURN_BYTES: usize = 1 << 20;

/// Outcome of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stored {
    /// Blocks that were written and committed.
    pub stored: usize,
    /// Blocks that the node already had.
    pub present: usize,
    /// Blocks that were refused (no space, no daemon, numbers that are not finite).
    pub refused: usize,
}

/// Writes the bytes of a batch, which is given by positions and their slots.
type Together<'a> = dyn FnMut(&mut [(usize, &mut [u8])]) -> bool + Send + 'a;

/// Makes the request for the slots of some blocks.
type SlotRequest<'a> = dyn Fn(Vec<BlockHash>) -> ToNode + Sync + 'a;

/// The request for new blocks of an owner.
pub(crate) fn of(owner: Owner) -> impl Fn(Vec<BlockHash>) -> ToNode {
    move |blocks| ToNode::Reserve(Reserve { blocks, owner })
}

/// The function that writes the bytes of the blocks.
pub(crate) enum Fill<'a> {
    /// Writes one block per call.
    Each(&'a mut (dyn FnMut(usize, &mut [u8]) + Send)),
    /// Writes a batch per call, and returns whether all of it was written.
    Together(&'a mut Together<'a>),
}

/// Reservations that are given back unless they are committed, also when the store is cancelled.
struct Reservations<'a> {
    link: &'a Link,
    slots: Vec<SlotRef>,
}

impl Reservations<'_> {
    /// Removes the slots for which a commit was sent. Both lists are in the order of the prefix.
    fn used(&mut self, commit: &[CommitSlot]) {
        let mut committed = commit.iter().map(|committed| committed.slot).peekable();
        self.slots.retain(|slot| committed.next_if_eq(slot).is_none());
    }
}

impl Drop for Reservations<'_> {
    fn drop(&mut self) {
        if !self.slots.is_empty() {
            self.link.give_up(self.slots.drain(..));
        }
    }
}

/// Stores the blocks that the node lacks. If there are more blocks than slots, only stores the front, since no load
/// could have all of them.
pub(crate) async fn store(
    link: &Arc<Link>,
    request: &SlotRequest<'_>,
    blocks: &[BlockHash],
    fill: &mut Fill<'_>,
    numbers: &Numbers,
    deadline: Duration,
) -> Stored {
    let mut total = Stored::default();
    let part = link.region().window();
    let by_bytes = usize::try_from(BATCH_BYTES_MAX / (part.end - part.start).max(1)).unwrap_or(usize::MAX);
    let step = by_bytes.clamp(1, BATCH_BLOCKS_MAX);
    let fits = extend(link, blocks.len(), 0, || []);
    for start in (0..fits).step_by(step) {
        let batch = start..(start + step).min(fits);
        extend(link, batch.end, start, || &blocks[..start]);
        let Some(done) = store_batch(link, request, blocks, batch, fill, numbers, deadline).await else { break };
        total.stored += done.stored;
        total.present += done.present;
        if done.refused > 0 {
            // A block whose predecessor is missing is never found: the rest is not worth its space.
            break;
        }
    }
    total.refused = blocks.len() - total.stored - total.present;
    if total.present > 0 || total.stored > step {
        put_in_order(link, &blocks[..total.stored + total.present]);
    }
    total
}

/// Called before a chain grows to so many `blocks`, of which the `front` is `stored`: puts that in order if it is time to.
/// Returns how many blocks of the chain there are slots for.
pub(crate) fn extend<B: AsRef<[BlockHash]>>(
    link: &Link,
    blocks: usize,
    stored: usize,
    front: impl FnOnce() -> B,
) -> usize {
    let fits = blocks.min(link.region().geometry().slots as usize);
    if is_out_of_order(stored, fits) {
        put_in_order(link, front().as_ref());
    }
    fits
}

/// Ensures that the end of a chain is evicted before its front.
fn put_in_order(link: &Link, chain: &[BlockHash]) {
    let blocks = chain[..chain.len().min(BLOCKS_PER_MESSAGE_MAX)].to_vec();
    link.send(&ToNode::Touch(Touch { blocks }));
}

/// Stores a batch of the blocks. `None` if the daemon did not answer.
async fn store_batch(
    link: &Arc<Link>,
    request: &SlotRequest<'_>,
    blocks: &[BlockHash],
    batch: Range<usize>,
    fill: &mut Fill<'_>,
    numbers: &Numbers,
    deadline: Duration,
) -> Option<Stored> {
    let mut done = Stored::default();
    let request = request(blocks[batch.clone()].to_vec());
    let ToEngine::Reserved(reserved) = link.call(&request, deadline).await? else { return None };
    let mut reservations = Reservations { link, slots: granted(&reserved.blocks).collect() };
    let mut writers = Vec::with_capacity(reservations.slots.len());
    for (position, block) in batch.zip(&reserved.blocks) {
        match block {
            ReservedBlock::Present => done.present += 1,
            ReservedBlock::Full => {
                done.refused += 1;
                break;
            }
            ReservedBlock::Slot(slot) => {
                let Ok(writer) = link.region().write(slot.slot) else {
                    done.refused += 1;
                    break;
                };
                writers.push((position, *slot, writer));
            }
        }
    }
    let checksums = write(link, &mut writers, fill, numbers).await;
    done.refused += writers.len() - checksums.len();
    let written = writers.into_iter().zip(checksums);
    let commit: Vec<_> =
        written.map(|((_, slot, _), checksum)| CommitSlot { slot, checksum: Some(checksum) }).collect();
    if commit.is_empty() {
        return Some(done);
    }
    let answer = link.start_call(&ToNode::Commit(Commit { slots: commit.clone() }))?;
    reservations.used(&commit);
    let ToEngine::Committed(committed) = answer.within(deadline).await? else { return None };
    done.stored = commit.len().min(committed.blocks as usize);
    Some(done)
}

/// Fills slots, each given with its position. Returns the checksums of the leading ones that may be committed.
async fn write(
    link: &Link,
    writers: &mut [(usize, SlotRef, SlotWriter)],
    fill: &mut Fill<'_>,
    numbers: &Numbers,
) -> Vec<Checksum> {
    let is_whole = link.region().is_whole();
    let check = |position: usize, bytes: &[u8]| {
        // If other ranks write the block, too, the node computes its checksum.
        if !is_whole {
            return numbers.are_finite(position, bytes, |_| ()).then_some(Checksum::from_u64(0));
        }
        let mut checksum = RunningChecksum::new();
        numbers.are_finite(position, bytes, |piece| checksum.update(piece)).then(|| checksum.finish())
    };
    let mut slots: Vec<_> = writers.iter_mut().map(|(position, _, writer)| (*position, &mut **writer)).collect();
    let mut checksums = Vec::with_capacity(slots.len());
    match fill {
        Fill::Together(fill) => {
            if !fill(&mut slots) {
                return checksums;
            }
            let slot_bytes = slots.first().map_or(0, |(_, bytes)| bytes.len());
            let mut threads = vec![(); parallel::threads_for(slots.len(), slot_bytes, RANK_THREADS_MAX)];
            let checked = parallel::map(&mut threads, slots.iter(), |(), (position, bytes)| check(*position, bytes));
            checksums.extend(checked.into_iter().map_while(|checksum| checksum));
        }
        Fill::Each(fill) => {
            let mut turn = 0;
            for (position, bytes) in &mut slots {
                fill(*position, bytes);
                let Some(checksum) = check(*position, bytes) else { break };
                checksums.push(checksum);
                turn += bytes.len();
                if turn >= TURN_BYTES {
                    turn = 0;
                    tokio::task::yield_now().await;
                }
            }
        }
    }
    if checksums.len() < slots.len() {
        link.count_non_finite();
    }
    checksums
}
