//! Brings blocks that only a device has back into host memory, for another engine or for a peer.
//!
//! A peer has them prepared before it fetches: an engine takes a step or two for it, which would look like a broken link.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use weft_store::Arena;
use weft_transport::{Refusal, RefusalCode};
use weft_types::{ContractId, IndexKey, control_message, methods};

use crate::arenas::Arenas;

/// Time without a block after which an engine counts as silent: 2 s, several of its longest steps.
const RETURNS_WITHIN: Duration = Duration::from_secs(2);

/// Interval for checking whether a block is back: a fraction of an engine's shortest step.
const RETURN_PAUSE: Duration = Duration::from_millis(1);

/// Longest time until a peer gets an answer, by which it tells a slow engine from a node that hangs.
pub(crate) const ANSWERS_WITHIN: Duration = Duration::from_millis(50);

// Procedures 60 to 79 are the node's.
methods! {
    /// Says which blocks the caller has, and is about to fetch. For nodes. Releases up to 48ee7d3d refuse it.
    pub Prepare = 77, "prepare": PrepareRequest => Prepared {
        const REQUEST_BYTES_MAX: usize = (2 * PrepareRequest::BLOCKS_MAX + 4) * size_of::<IndexKey>();
    };
}

/// Request of [`Prepare`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PrepareRequest {
    /// Contract of the blocks.
    pub contract: ContractId,
    /// The blocks of the prompt before them, which the caller has.
    pub front: Vec<IndexKey>,
    /// In the order of the prompt. Empty after the fetch.
    pub blocks: Vec<IndexKey>,
    /// Time since the caller began to ask, or since fewer blocks were pending.
    pub waited: Duration,
}

/// Answer to a [`PrepareRequest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Prepared {
    /// Blocks that an engine has yet to write back: ask again.
    pub pending: u32,
}

control_message!(PrepareRequest, Prepared);

impl PrepareRequest {
    /// Most blocks in each list: 4,096, which take less than a millisecond to look up.
    pub const BLOCKS_MAX: usize = 4096;
}

/// Answers a peer.
pub(crate) async fn prepare(arenas: &Arenas, request: PrepareRequest) -> Result<Prepared, Refusal> {
    let PrepareRequest { contract, front, blocks, waited } = request;
    let count = front.len().max(blocks.len());
    if count > PrepareRequest::BLOCKS_MAX {
        let message = format!("{count} blocks: at most {} in each list", PrepareRequest::BLOCKS_MAX);
        return Err(Refusal::new(RefusalCode::BadRequest, message));
    }
    let arena = arenas.all().into_iter().find(|arena| arena.contract().id() == contract);
    let (Some(arena), Some(first)) = (arena, blocks.first().or(front.last())) else { return Ok(Prepared::default()) };
    arena.tier().cede_front(&front, first);
    if waited >= RETURNS_WITHIN {
        arena.tier().give_up_recall(&blocks);
    }
    _ = timeout(ANSWERS_WITHIN, recall(&arena, &blocks, drop)).await;
    let tier = arena.tier();
    let pending = blocks.iter().filter(|block| tier.is_recallable(block)).count();
    Ok(Prepared { pending: u32::try_from(pending).unwrap_or(u32::MAX) })
}

/// Recalls blocks, and passes the position of each to `settled` once it is back, or will not be.
pub(crate) async fn recall(arena: &Arena, blocks: &[IndexKey], mut settled: impl FnMut(usize)) {
    arena.tier().recall(blocks);
    for (position, block) in blocks.chunks(1).enumerate() {
        let until = Instant::now() + RETURNS_WITHIN;
        // Asks again if one engine has withdrawn the block, and another backs it.
        while arena.tier().recall(block) > 0 {
            if Instant::now() >= until {
                arena.tier().give_up_recall(blocks);
            }
            sleep(RETURN_PAUSE).await;
        }
        settled(position);
    }
}
