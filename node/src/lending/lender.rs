//! The lending side: takes the blocks of peers into memory that no engine here needs.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use weft_store::{Arena, Vacancy};
use weft_transport::{Peer, Refusal, RefusalCode};
use weft_types::{Contract, NodeId};

use super::lodge::{Lodge, LodgeRequest, LodgeResponse};
use super::lodger::LANES;
use crate::arenas::{Arenas, beside_the_worker};
use crate::clear::Clears;
use crate::directory::PeerHolder;
use crate::fetch::Fetcher;
use crate::known_contracts::KnownContracts;

/// How long a restarted daemon makes no arena for guests. Engines bring their memory back within seconds, and it has to fit.
const ENGINES_RETURN_WITHIN: Duration = Duration::from_secs(15);

/// Answers [`Lodge`].
#[derive(Debug)]
pub(crate) struct Lender {
    arenas: Arc<Arenas>,
    fetcher: Arc<Fetcher>,
    clears: Arc<Clears>,
    contracts: Arc<KnownContracts>,
    seats: Semaphore,
    /// From when it makes arenas; `None` if it lends nothing.
    lends_from: Option<Instant>,
    draining: CancellationToken,
}

impl Lender {
    /// `is_restart`: engines may have kept the memory of an earlier daemon.
    pub(crate) fn new(
        arenas: Arc<Arenas>,
        fetcher: Arc<Fetcher>,
        (clears, contracts): (Arc<Clears>, Arc<KnownContracts>),
        is_enabled: bool,
        is_restart: bool,
        draining: CancellationToken,
    ) -> Self {
        let pause = if is_restart { ENGINES_RETURN_WITHIN } else { Duration::ZERO };
        let lends_from = is_enabled.then(|| Instant::now() + pause);
        Self { arenas, fetcher, clears, contracts, seats: Semaphore::new(LANES), lends_from, draining }
    }

    /// Fetches as many of the blocks as it has vacancies for.
    pub(crate) async fn take(&self, peer: Peer, request: LodgeRequest) -> Result<LodgeResponse, Refusal> {
        let LodgeRequest { contract, blocks, bulk, clears } = request;
        if blocks.len() > Lodge::BLOCKS_MAX {
            let message = format!("{} blocks: expected {} at most", blocks.len(), Lodge::BLOCKS_MAX);
            return Err(Refusal::new(RefusalCode::BadRequest, message));
        }
        let Ok(_seat) = self.seats.try_acquire() else {
            return Err(Refusal::new(RefusalCode::Overloaded, "other nodes are lodging blocks here: try again later"));
        };
        let Some(arena) = self.arena_for(&contract) else {
            let missing = (0..).take(blocks.len()).collect();
            return Ok(LodgeResponse { fetched: 0, missing, vacancy: Vacancy::None, was_fetching: false });
        };
        let was_fetching = self.fetcher.is_fetching_for_loads();
        let (blocks, owners): (Vec<_>, Vec<_>) = blocks.into_iter().unzip();
        let reserved = arena.reserve_guests(&owners, &blocks);
        // Only now: a clear that comes later finds the reservations.
        if !blocks.is_empty() && self.clears.digest() != clears {
            return Err(Refusal::new(RefusalCode::Overloaded, "a clear has not reached both nodes: try again later"));
        }
        let holder = PeerHolder::new(NodeId::from(peer.name), bulk, blocks.len());
        let deadline = Instant::now() + Lodge::WITHIN * 9 / 10;
        let fetched = self.fetcher.take_guests(&arena, &holder, &blocks, reserved, deadline).await;
        let tier = arena.tier();
        let missing = (0..).zip(&blocks).filter(|(_, block)| !tier.lists(block)).map(|(at, _)| at).collect();
        let vacancy = tier.vacancy();
        drop(tier);
        if vacancy == Vacancy::None {
            self.arenas.note_no_vacancy(&contract);
        }
        Ok(LodgeResponse {
            fetched: u32::try_from(fetched).unwrap_or(u32::MAX),
            missing,
            vacancy,
            was_fetching: was_fetching || self.fetcher.is_fetching_for_loads(),
        })
    }

    fn arena_for(&self, contract: &Contract) -> Option<Arc<Arena>> {
        let lends_from = self.lends_from.filter(|_| !self.draining.is_cancelled())?;
        let is_alike = |own: &Contract| own.model_key == contract.model_key && own.parts == contract.parts;
        if let Some(arena) = self.arenas.all().into_iter().find(|arena| is_alike(arena.contract())) {
            return Some(arena);
        }
        if Instant::now() < lends_from {
            return None;
        }
        let arena = beside_the_worker(|| self.arenas.make_for_guests(contract))?;
        // So that operators can select its blocks by model.
        self.contracts.add(contract);
        Some(arena)
    }
}
