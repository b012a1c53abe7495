//! The taking side: fetches the blocks that are offered, as far as that replaces none that are worth more.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use weft_store::Arena;
use weft_transport::{Peer, Refusal, RefusalCode};
use weft_types::{BlockHash, NodeId, Owner, Role};

use super::offer::{NotTaken, Offer, OfferRequest, OfferResponse};
use crate::arenas::Arenas;
use crate::directory::PeerHolder;
use crate::fetch::{Fetcher, Limits};
use crate::metrics::Offers;

/// Offers that are accepted at a time: 4. That leaves most of the flights, and of the link, to what engines request.
pub(crate) const OFFERS_MAX: usize = 4;

/// Longest time for one offer, whatever it allows: 10 s.
const OFFER_WITHIN_MAX: Duration = Duration::from_secs(10);

/// Accepts offers of peers.
#[derive(Debug)]
pub(crate) struct Taker {
    arenas: Arc<Arenas>,
    fetcher: Arc<Fetcher>,
    seats: Semaphore,
    draining: CancellationToken,
    metrics: Offers,
}

impl Taker {
    /// Fetches into these arenas, until the node drains.
    pub(crate) fn new(
        arenas: Arc<Arenas>,
        fetcher: Arc<Fetcher>,
        draining: CancellationToken,
        metrics: Offers,
    ) -> Arc<Self> {
        Arc::new(Self { arenas, fetcher, seats: Semaphore::new(OFFERS_MAX), draining, metrics })
    }

    /// Fetches what it wants of an offer, and answers which blocks it has then.
    pub(crate) async fn take(&self, peer: Peer, offer: OfferRequest) -> Result<OfferResponse, Refusal> {
        let holder = holder(&peer, &offer)?;
        if self.draining.is_cancelled() {
            self.metrics.draining.inc();
            return Err(Refusal::new(RefusalCode::Overloaded, "this node is draining, and accepts no blocks"));
        }
        let Ok(_seat) = self.seats.try_acquire() else {
            self.metrics.busy.inc();
            let message = format!("too many offers at the same time ({OFFERS_MAX}): try again later, or another node");
            return Err(Refusal::new(RefusalCode::Overloaded, message));
        };
        let arenas = self.arenas.all();
        let Some(arena) = arenas.iter().find(|arena| arena.contract().id() == offer.contract) else {
            self.metrics.unknown_contract.inc();
            let missing = (0..).take(offer.blocks.len()).collect();
            return Ok(OfferResponse { fetched: 0, missing, why: Some(NotTaken::UnknownContract) });
        };
        let deadline = Instant::now() + offer.within.min(OFFER_WITHIN_MAX);
        let (fetched, full) = match holder {
            Some(holder) => self.fetcher.take_offered(arena, &holder, &offer.owners, &offer.blocks, deadline).await,
            None => {
                // The blocks are those of one prompt, so they have one owner.
                let owner = offer.owners.first().copied().unwrap_or_default();
                let fetched = fetch_prefix(&self.fetcher, arena, owner, &offer.blocks, deadline, Vec::new()).await;
                arena.tier().note_push(&offer.blocks);
                (fetched, false)
            }
        };
        let missing: Vec<u32> = {
            let tier = arena.tier();
            (0..).zip(&offer.blocks).filter(|(_, block)| !tier.lists(block)).map(|(at, _)| at).collect()
        };
        let why = (full && !missing.is_empty()).then_some(NotTaken::NoRoom);
        match why {
            Some(_) => self.metrics.no_room.inc(),
            None => self.metrics.taken.inc(),
        }
        let fetched = u32::try_from(fetched).unwrap_or(u32::MAX);
        Ok(OfferResponse { fetched, missing, why })
    }
}

/// Fetches a prefix as if an engine here had requested it: from disk, and from the nodes that hold it. `hinted` are
/// peers that have all of it, and are asked first. Returns how many blocks were fetched.
pub(super) async fn fetch_prefix(
    fetcher: &Arc<Fetcher>,
    arena: &Arc<Arena>,
    owner: Owner,
    prefix: &[BlockHash],
    deadline: Instant,
    hinted: Vec<(NodeId, SocketAddr)>,
) -> usize {
    let _here = arena.pin_leading(prefix);
    // What a device has is not recalled: the request probably goes to its engine.
    let listed = prefix.iter().take_while(|block| arena.tier().lists(block)).count();
    let mut run = Vec::new();
    fetcher.extend_hinted(arena, owner, prefix.split_at(listed), &mut run, Limits::by(deadline), hinted).await;
    arena.tier().touch(&prefix[..listed]);
    run.len()
}

/// The peer to fetch from: the node that made the offer, by the name in its certificate.
fn holder(peer: &Peer, offer: &OfferRequest) -> Result<Option<PeerHolder>, Refusal> {
    let bad = |message: String| Err(Refusal::new(RefusalCode::BadRequest, message));
    let blocks = offer.blocks.len();
    if blocks == 0 || blocks > Offer::BLOCKS_MAX {
        return bad(format!("an offer of {blocks} blocks: expected 1 to {}", Offer::BLOCKS_MAX));
    }
    match (offer.bulk, peer.role) {
        (Some(bulk), Role::Node) => Ok(Some(PeerHolder::new(NodeId::from(peer.name.clone()), bulk, blocks))),
        (Some(_), role) => bad(format!("a {role} has no blocks of its own: expected no address")),
        (None, _) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{BLOCK_BYTES, LONG, arenas, contract, fetcher, prefix};

    #[tokio::test]
    async fn a_prefetch_recalls_nothing_from_the_devices_here() {
        let arenas = arenas(2);
        let arena = arenas.attach(&contract(BLOCK_BYTES), &[]).unwrap();
        let (sender, recalls) = std::sync::mpsc::sync_channel(1);
        let device = arena.tier().add_device(64, Box::new(move |blocks| drop(sender.try_send(blocks)))).unwrap();
        arena.tier().back(device, Owner::NOBODY, &prefix(8));
        fetch_prefix(&fetcher(), &arena, Owner::NOBODY, &prefix(10), Instant::now() + LONG, Vec::new()).await;
        assert_eq!(recalls.try_recv().ok(), None);
    }
}
