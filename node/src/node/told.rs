//! Starts the parts of a node that act on notices and clears.

use std::future::ready;
use std::sync::Arc;

use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use weft_transport::{Refusal, RefusalCode, Routes};
use weft_types::{AskFaultyEngines, Role};

use super::Basis;
use super::cluster::Clustered;
use crate::clear::{ClearForGood, Clears, DriveGate, Exchange, GetClears, ListClears};
use crate::healing::{AskFaults, AskWriter, Healing, WriterRequest};
use crate::notices::{Notices, ShareNotices, Spreader};
use crate::tiers::Tiers;

/// Those parts.
#[derive(Clone, Debug)]
pub(super) struct Told {
    pub(super) notices: Arc<Notices>,
    pub(super) healing: Arc<Healing>,
    pub(super) clears: Arc<Clears>,
    pub(super) exchange: Arc<Exchange>,
    /// Cancelled when the node has acted on the notices that it has missed. Engines are not let in before.
    pub(super) caught_up: CancellationToken,
}

impl Told {
    pub(super) fn start(basis: &Basis<'_>, tiers: &Tiers, clustered: Option<&Clustered>, gate: DriveGate) -> Self {
        let Basis { config, owner, metrics, tasks, .. } = *basis;
        let others = clustered.map(|clustered| Arc::clone(&clustered.others));
        let leases = clustered.map(|clustered| clustered.accounts.clone());
        let notices = Notices::open(&config.state_dir);
        let behind_at = metrics.behind_clears.clone();
        let clears = Arc::new(Clears::open(config, Arc::clone(&notices), tiers.clone(), leases, behind_at));
        let healing = Healing::start(&config.state_dir, Arc::clone(&notices), tiers.clone(), others.clone(), tasks);
        let exchange = Exchange { log: Arc::clone(&clears.log), notices: Arc::clone(&notices), others: others.clone() };
        let cluster = clustered.and(owner.fingerprint());
        let spreader = Spreader { notices: Arc::clone(&notices), others, objects: tiers.objects.clone(), cluster };
        tasks.spawn(Arc::clone(&notices).keep_saved());
        let told = Self { notices, healing, clears, exchange: Arc::new(exchange), caught_up: CancellationToken::new() };
        let Self { healing, clears, exchange, caught_up, .. } = told.clone();
        let restarted = clustered.filter(|it| it.is_restart).map(|it| Arc::clone(&it.others));
        tasks.spawn(async move {
            // Engines bring the memory of the last daemon, which may have blocks that were cleared since.
            if let Some(others) = restarted {
                others.await_first_list().await;
            }
            spreader.catch_up().await;
            healing.judge();
            exchange.take_first_notices().await;
            clears.repeat().await;
            caught_up.cancel();
            // Engines do not wait for older clears, since memory does not last that long without a daemon.
            let older = async {
                exchange.catch_up().await;
                exchange.take_notices().await;
                // First, or memory could pass cleared blocks on to a drive that has had the clear.
                clears.repeat().await;
                gate.open(&clears);
                exchange.keep_comparing().await;
            };
            tokio::join!(older, spreader.run(), exchange.keep_taking_notices(), clears.keep_repeating());
        });
        told
    }

    /// Their procedures.
    pub(super) fn routes(&self) -> Routes {
        let Self { notices, healing, clears, .. } = self.clone();
        let share = move |_, request| ready(Ok(notices.share(request)));
        let judged = Arc::clone(&healing);
        let faults = move |_, ()| ready(Ok(judged.faults()));
        let shown = Arc::clone(&healing);
        let faulty = move |_, ()| ready(Ok(shown.faulty_engines()));
        let writer = move |_, WriterRequest(block)| ready(Ok(healing.writer(&block)));
        let listed = Arc::clone(&clears.log);
        let list = move |_, request| ready(Ok(listed.list(request)));
        let log = Arc::clone(&clears.log);
        let get = move |_, request| {
            let log = Arc::clone(&log);
            let reading = spawn_blocking(move || log.get(&request));
            async move { reading.await.map_err(|error| Refusal::new(RefusalCode::Failed, error.to_string())) }
        };
        let clear = move |peer, request| {
            let clears = Arc::clone(&clears);
            async move { clears.clear(&peer, request).await }
        };
        Routes::new()
            .rpc::<ShareNotices, _, _>(&[Role::Node], share)
            .rpc::<AskWriter, _, _>(&[Role::Node], writer)
            .rpc::<ListClears, _, _>(&[Role::Node], list)
            .rpc::<GetClears, _, _>(&[Role::Node], get)
            .rpc::<AskFaults, _, _>(&[Role::Admin], faults)
            .rpc::<AskFaultyEngines, _, _>(&[Role::Router], faulty)
            .rpc::<ClearForGood, _, _>(&[Role::Admin], clear)
    }
}
