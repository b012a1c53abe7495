//! What routers say of a prompt after its answer: that its session is expected to go on, or that its client asked to have
//! it kept.
//!
//! What clients ask for counts towards their tenant's budget of pinned blocks. A node knows only its own promises, so the
//! router adds those of the other nodes. After a restart, the blocks are still here, but no longer promised.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_metadata_client::Accounts;
use weft_transport::{Refusal, RefusalCode};
use weft_types::{
    KeepRequest, Kept, Lease, Owner, StoredRequest, StoredResponse, Tenant, TenantId, TenantSettings, control_message,
    methods,
};

use crate::arenas::Arenas;

// Procedures 60 to 79 are the node's.
methods! {
    /// Returns how many blocks the node keeps because clients asked for it. For operators. The release of commit
    /// 88fda913 refuses it.
    pub AskPromised = 70, "promised": () => PromisedBlocks;
}

/// Blocks that a node keeps because clients asked for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PromisedBlocks {
    /// Their number, by tenant; `None`: of clients without a tenant.
    pub blocks: BTreeMap<Option<TenantId>, u32>,
}

control_message!(PromisedBlocks);

/// Counts them.
pub(crate) fn promised(arenas: &Arenas) -> PromisedBlocks {
    let tenants = arenas.tenants();
    let names: Vec<_> = tenants.limits().map(|(_, share)| share.tenant.clone()).collect();
    let mut blocks = BTreeMap::new();
    for arena in arenas.all() {
        for (owner, count) in arena.tier().promised() {
            let tenant = names.get(tenants.account(owner).index()).cloned().flatten();
            *blocks.entry(tenant).or_default() += count;
        }
    }
    PromisedBlocks { blocks }
}

/// Counts the leading blocks that are in memory, without using them.
pub(crate) fn stored(arenas: &Arenas, request: &StoredRequest) -> StoredResponse {
    let arena = arenas.all().into_iter().find(|arena| arena.contract().id() == request.contract);
    let is_there = |block: &&_| arena.as_ref().is_some_and(|arena| arena.tier().lists(block));
    StoredResponse(u32::try_from(request.blocks.iter().take_while(is_there).count()).unwrap_or(u32::MAX))
}

/// Keeps what clients asked for, as far as there is room and budget, and evicts the context of other sessions later.
/// Blocks of an unknown contract are not here.
pub(crate) fn keep(arenas: &Arenas, accounts: &Accounts, request: &KeepRequest) -> Result<Kept, Refusal> {
    let KeepRequest { contract, owner, blocks, seconds, promised_elsewhere } = request;
    if blocks.len() > KeepRequest::BLOCKS_MAX {
        let message = format!("{} blocks: expected {} at most", blocks.len(), KeepRequest::BLOCKS_MAX);
        return Err(Refusal::new(RefusalCode::BadRequest, message));
    }
    let all = arenas.all();
    let arena = all.iter().find(|arena| arena.contract().id() == *contract);
    let Some(elsewhere) = promised_elsewhere else {
        if let Some(arena) = arena {
            arena.expect(blocks);
        }
        return Ok(Kept::default());
    };
    let promised = || all.iter().map(|arena| arena.tier().promised_to(*owner)).sum::<u32>();
    let budget = budget(accounts, *owner);
    let kept = arena.map_or(0, |arena| {
        let others = promised() - arena.tier().promised_to(*owner);
        let max = budget.saturating_sub(others.saturating_add(*elsewhere));
        arena.promise(blocks, *owner, (*seconds).min(KeepRequest::SECONDS_MAX), max)
    });
    Ok(Kept { blocks: u32::try_from(kept).unwrap_or(u32::MAX), promised: promised(), budget })
}

/// Number of blocks that an owner's tenant may still have kept: its budget, less what it has pinned. An owner without a
/// tenant has the budget of a new one.
fn budget(accounts: &Accounts, owner: Owner) -> u32 {
    let is_owner = |(name, tenant): &(&TenantId, &Tenant)| tenant.owner == Some(owner) || Owner::by_name(name) == owner;
    let Some((name, tenant)) = accounts.tenants.iter().find(is_owner) else {
        return TenantSettings::default().lease_blocks_max;
    };
    let leases = accounts.leases.values().filter(|lease| lease.tenant == *name);
    let pinned = leases.flat_map(|lease: &Lease| lease.prefix.iter()).collect::<BTreeSet<_>>().len();
    tenant.settings.lease_blocks_max.saturating_sub(u32::try_from(pinned).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;
    use weft_types::{BlockHash, IndexKey, LeaseId, LogTime};

    use super::*;
    use crate::fixtures::{arenas, contract, prefix};

    fn accounts(owner: Owner, budget: u32, pinned: &[IndexKey]) -> Accounts {
        let tenant: TenantId = "acme".parse().unwrap();
        let settings = TenantSettings { lease_blocks_max: budget, ..TenantSettings::default() };
        let lease = Lease { tenant: tenant.clone(), prefix: pinned.into(), until: LogTime::default() };
        Accounts {
            tenants: [(tenant, Tenant { settings, secrets: None, owner: Some(owner), at_rest: None })].into(),
            leases: [(LeaseId::new(1), lease)].into(),
            ..Accounts::default()
        }
    }

    #[tokio::test]
    async fn clients_have_blocks_kept_within_what_pins_and_other_nodes_leave_of_the_budget() {
        let arenas = arenas(64);
        let lease = arenas.attach(&contract(1 << 10), &[]).unwrap();
        arenas.ready(&lease).await;
        let owner = Owner::from_bytes([7; 8]);
        let blocks: Vec<_> = prefix(9).iter().map(BlockHash::index_key).collect();
        let accounts = accounts(owner, 10, &blocks[..2]);
        let ask = |blocks: &[IndexKey], owner, elsewhere| KeepRequest {
            contract: lease.contract().id(),
            owner,
            blocks: blocks.to_vec(),
            seconds: 60,
            promised_elsewhere: elsewhere,
        };
        let keep = |request| keep(&arenas, &accounts, &request).unwrap();
        assert_eq!(keep(ask(&blocks, owner, Some(3))), Kept { blocks: 5, promised: 5, budget: 8 });
        assert_eq!(keep(ask(&[], owner, Some(0))), Kept { blocks: 0, promised: 5, budget: 8 });
        assert_eq!(keep(ask(&blocks, owner, None)), Kept::default(), "its session goes on: nothing is promised");
        let stranger = keep(ask(&blocks, Owner::NOBODY, Some(0)));
        assert_eq!((stranger.blocks, stranger.budget), (9, TenantSettings::default().lease_blocks_max));
        assert_eq!(promised(&arenas).blocks, [(None, 9)].into(), "a block counts for the first who asks");
        let too_many = ask(&vec![blocks[0]; KeepRequest::BLOCKS_MAX + 1], owner, None);
        assert!(super::keep(&arenas, &accounts, &too_many).is_err());
    }

    #[test]
    fn messages_keep_their_bytes() {
        let blocks = [(None, 3), (Some("a".parse().unwrap()), 4)].into();
        assert_eq!(encode(&PromisedBlocks { blocks }), [2, 0, 3, 1, 1, b'a', 4]);
    }
}
