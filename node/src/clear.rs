//! Clearing: an operator has the node drop blocks: all, those of some contracts, or those of one prefix.
//!
//! The node drops the blocks, and reports that like any eviction, so that the directory follows. Blocks that a lease
//! pins stay, unless the operator forces it. On disk, blocks are gone for good once their removal is recorded, and
//! their bytes are overwritten later. In object storage, they are erased from their packs. Blocks in the device memory of
//! engines are not affected.
//!
//! A block may be moving from one tier to another meanwhile, and would be back after both were cleared. Hence this
//! order:
//! ```text
//!   stop demotion ─► hide packs in the bucket ─► clear disk ─► clear host memory, reserved slots too ─► resume
//! ```
//! A block that was found in a lower tier before that is being written to host memory by the time this is cleared.
//! After that, none is found.
//!
//! What is not there now has the clear later: an engine when it returns, and a host or drive from the [clear log](self::log).

mod batch;
mod exchange;
mod gate;
mod log;
mod mark;
mod marks;
mod missed;
mod released;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_metadata_client::Follower;
use weft_store::{Arena, LeasedKeys};
use weft_transport::{Refusal, RefusalCode};
use weft_types::{BlockHash, ContractId, Name, control_message, methods};

pub(crate) use self::exchange::Exchange;
pub use self::exchange::{
    GetClears, GetClearsRequest, GetClearsResponse, ListClears, ListClearsRequest, ListClearsResponse,
};
pub(crate) use self::gate::DriveGate;
pub use self::log::ClearNumbers;
pub(crate) use self::missed::Clears;
pub use self::missed::{ClearForGood, ClearForGoodRequest};
use crate::disk::Drive;
use crate::leases;
use crate::notices::ClearScope;
use crate::selection::Selection;
use crate::tiers::Tiers;

/// Longest wait until the node knows of the leases that the operator knows of: a watch delivers them within
/// milliseconds, or another member is followed after three seconds of silence.
const LEASES_WITHIN: Duration = Duration::from_secs(5);

/// Longest wait for the disk to finish its current write and then record what was cleared, at 4 KiB a block: enough for
/// seconds of writes, and less than operators wait.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);

// Procedures 60 to 79 are the node's.
methods! {
    /// Drops blocks. For operators of releases up to 48ee7d3d.
    pub Clear = 60, "clear": ClearRequest => ClearResponse;
}

/// Which blocks to drop.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClearRequest {
    /// Only blocks of these contracts; if empty, of all.
    pub contracts: Vec<ContractId>,
    /// Of those, only these blocks; `None`: all.
    pub blocks: Option<Vec<BlockHash>>,
    /// Keeps what leases pin that were granted up to this log index, and later ones that the node knows of; `None`:
    /// drops pinned blocks, too.
    pub pins: Option<u64>,
}

/// Outcome of a clear.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClearResponse {
    /// Blocks that were dropped. One that was in memory and on disk counts twice, here and below.
    pub removed: u64,
    /// Blocks that a lease keeps.
    pub leased: u64,
    /// Blocks that the node holds now, of any contract.
    pub held: u64,
}

control_message!(ClearRequest, ClearResponse);

impl ClearRequest {
    /// What it names, at all nodes.
    pub(crate) fn scope(&self) -> ClearScope {
        let blocks = self.blocks.as_ref().map(|blocks| blocks.iter().map(BlockHash::index_key).collect());
        ClearScope { nodes: Vec::new(), contracts: self.contracts.clone(), blocks, pins: self.pins }
    }
}

fn selection_of(scope: &ClearScope, pinned: Arc<LeasedKeys>) -> Selection {
    Selection::new(&scope.contracts, scope.blocks.as_deref(), pinned)
}

/// Why a restart may bring blocks back from disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Unsettled {
    #[error(
        "the blocks are dropped, but this is not completely recorded on the node's disk yet, so some would return after \
         a restart: run the command again, which waits for the rest"
    )]
    TooSlow,
    #[error(
        "the blocks are dropped, except for those on a drive of this node that is still being opened or has failed: \
         they would return after a restart. Run the command again once the drive is in use, or empty its folder before \
         the next start"
    )]
    NotOpen,
}

impl From<Unsettled> for Refusal {
    fn from(unsettled: Unsettled) -> Self {
        Self::new(RefusalCode::Overloaded, unsettled.to_string())
    }
}

/// Outcome in the node's own tiers.
#[derive(Debug)]
pub(crate) struct Dropped {
    pub(crate) response: ClearResponse,
    pub(crate) unsettled: Option<Unsettled>,
    /// Packs in object storage that have any of the requested blocks, even pinned ones: those stay in memory and on
    /// disk.
    packs: Vec<Arc<str>>,
}

/// Answers [`Clear`]. `followed` knows which blocks are pinned.
pub(crate) async fn clear(
    tiers: Tiers,
    followed: Follower,
    by: Name,
    request: ClearRequest,
) -> Result<ClearResponse, Refusal> {
    let selection = selection_of(&request.scope(), pinned(Some(&followed), request.pins).await?.into());
    match clear_all_tiers(&tiers, &by, selection, |_| true).await? {
        (_, Some(unsettled)) => Err(unsettled.into()),
        (response, None) => Ok(response),
    }
}

/// As [`drop_blocks`], and erases the blocks from object storage.
async fn clear_all_tiers(
    tiers: &Tiers,
    by: &Name,
    selection: Selection,
    is_meant: impl Fn(&Path) -> bool + Send + 'static,
) -> Result<(ClearResponse, Option<Unsettled>), Refusal> {
    let learned = match &tiers.objects {
        Some(objects) => objects.learn().await,
        None => Ok(()),
    };
    let own = tiers.clone();
    let wanted = selection.wanted.clone();
    let clearing = tokio::task::spawn_blocking(move || drop_blocks(&own, &selection, is_meant, SETTLED_WITHIN));
    let Dropped { response, unsettled, packs } = clearing
        .await
        .map_err(|error| Refusal::new(RefusalCode::Failed, format!("clearing was interrupted: {error}")))?;
    let ClearResponse { removed, leased, held } = response;
    tracing::info!(%by, removed, leased, held, ?unsettled, packs = packs.len(), "cleared");
    let deleted = match &tiers.objects {
        Some(objects) => objects.clear(packs, wanted.as_deref()).await,
        None => Ok(()),
    };
    learned.and(deleted).map_err(|error| {
        let message = format!(
            "this node's own tiers are cleared, but not the object store: {error}; run the command again once it can \
             be reached"
        );
        Refusal::new(RefusalCode::Failed, message)
    })?;
    Ok((response, unsettled))
}

/// Blocks that must not be dropped: see [`ClearRequest::pins`].
async fn pinned(followed: Option<&Follower>, as_of: Option<u64>) -> Result<LeasedKeys, Refusal> {
    let Some((followed, as_of)) = followed.zip(as_of) else { return Ok(LeasedKeys::new()) };
    if tokio::time::timeout(LEASES_WITHIN, followed.reached(as_of)).await.is_err() {
        let message = format!(
            "this node's list of pinned blocks is too old (log index {:?}, {as_of} required): try again once it can \
             reach metadata, or pass --force",
            followed.log_index(),
        );
        return Err(Refusal::new(RefusalCode::Overloaded, message));
    }
    Ok(leases::keys(&followed.accounts()))
}

/// Drops the selected blocks from memory, and from each drive whose folder `is_meant`. Waits no longer than `within` for these.
pub(crate) fn drop_blocks(
    tiers: &Tiers,
    selection: &Selection,
    is_meant: impl Fn(&Path) -> bool,
    within: Duration,
) -> Dropped {
    let until = Instant::now() + within;
    let descent = tiers.arenas.descent.try_write_until(until);
    let is_alone = descent.is_some();
    if !is_alone {
        tracing::warn!("the disk tier did not finish in time: blocks that it is writing may remain");
    }
    let taking = tiers.objects.as_ref().map(|objects| objects.taking.lock());
    let packs = tiers.objects.as_ref().map(|objects| objects.hide(&selection.contracts, selection.wanted.as_ref()));
    let meant = || tiers.disk.iter().flat_map(|disk| disk.drives()).filter(|drive| is_meant(drive.path()));
    let stores: Vec<_> = meant().filter_map(Drive::tier).collect();
    let mut each: Vec<_> = stores.iter().map(|store| selection.drop_from_drive(store)).collect();
    each.extend(tiers.arenas.begin_clear(selection).iter().map(|arena| selection.drop_from_arena(arena)));
    drop((taking, descent));

    let left = until.saturating_duration_since(Instant::now());
    let unsettled = match tiers.disk.as_ref().filter(|_| !stores.is_empty()) {
        Some(disk) if !disk.settled(&stores, left) || !is_alone => Some(Unsettled::TooSlow),
        _ => (stores.len() < meant().count()).then_some(Unsettled::NotOpen),
    };
    let removed = each.iter().map(|cleared| cleared.removed).sum();
    let leased = each.iter().map(|cleared| cleared.kept).sum();
    let on_disk = tiers.disk_tier().map_or(0, |tier| tier.held().blocks as u64);
    let response = ClearResponse { removed, leased, held: tiers.host_blocks() + on_disk };
    Dropped { response, unsettled, packs: packs.unwrap_or_default() }
}

/// As [`remove`], for a block of any contract.
pub(crate) fn remove_anywhere(tiers: &Tiers, block: &BlockHash) {
    for arena in tiers.arenas.all() {
        remove(tiers, &arena, block);
    }
    remove_below(tiers, block);
}

fn remove_below(tiers: &Tiers, block: &BlockHash) -> bool {
    let on_disk = tiers.disk_tier().is_some_and(|tier| tier.remove(block));
    tiers.objects.as_ref().is_some_and(|objects| objects.remove(block)) || on_disk
}

/// Removes one block from every tier; `false` if it was in none. Starts with host memory, since a task that writes the
/// block to a lower tier checks whether it is still there. Ends with host memory, too, since a block that was found in
/// a lower tier before may have been written there meanwhile.
pub(crate) fn remove(tiers: &Tiers, arena: &Arena, block: &BlockHash) -> bool {
    let in_memory = arena.tier().remove(block);
    let below = remove_below(tiers, block);
    arena.tier().remove(block) || in_memory || below
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::contract;
    use weft_types::codec::encode;

    #[test]
    fn messages_keep_their_bytes() {
        let blocks = Some(vec![BlockHash::from_bytes([7; 32])]);
        let request = ClearRequest { contracts: vec![contract(1).id()], blocks, pins: Some(9) };
        let bytes = encode(&request);
        // One contract, its id (8 bytes at most), a list of one block, its hash, and leases as of index 9.
        assert_eq!((bytes[0], bytes[bytes.len() - 36..].to_vec()), (1, [&[1, 1], &[7; 32][..], &[1, 9]].concat()));
        let response = ClearResponse { removed: 300, leased: 2, held: 0 };
        // The value 251 says that two bytes follow, for `removed`; then `leased` and `held`.
        assert_eq!(encode(&response), [251, 0x2c, 0x01, 2, 0]);
    }
}
