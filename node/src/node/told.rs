//! Starts the parts of a node that act on notices.

use std::future::ready;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use weft_transport::Routes;
use weft_types::Role;

use super::Basis;
use super::cluster::Clustered;
use crate::clear::{ClearForGood, Clears, DriveGate};
use crate::healing::{AskFaults, AskWriter, Healing, WriterRequest};
use crate::notices::{Notices, ShareNotices, Spreader};
use crate::tiers::Tiers;

/// Those parts.
#[derive(Clone, Debug)]
pub(super) struct Told {
    pub(super) notices: Arc<Notices>,
    pub(super) healing: Arc<Healing>,
    pub(super) clears: Arc<Clears>,
    /// Cancelled when the node has acted on what it has missed. Engines are not let in before.
    pub(super) caught_up: CancellationToken,
}

impl Told {
    pub(super) fn start(basis: &Basis<'_>, tiers: &Tiers, clustered: Option<&Clustered>, gate: DriveGate) -> Self {
        let Basis { config, tasks, .. } = *basis;
        let others = clustered.map(|clustered| Arc::clone(&clustered.others));
        let leases = clustered.map(|clustered| clustered.accounts.clone());
        let notices = Notices::open(&config.state_dir);
        let clears = Clears::open(&config.state_dir, config.name.clone(), Arc::clone(&notices), tiers.clone(), leases);
        let healing = Healing::start(Arc::clone(&notices), tiers.clone(), others.clone(), tasks);
        let spreader = Spreader { notices: Arc::clone(&notices), others, objects: tiers.objects.clone() };
        tasks.spawn(Arc::clone(&notices).keep_saved());
        let told = Self { notices, healing, clears: Arc::new(clears), caught_up: CancellationToken::new() };
        let Self { healing, clears, caught_up, .. } = told.clone();
        tasks.spawn(async move {
            spreader.catch_up().await;
            healing.judge();
            clears.catch_up(gate).await;
            caught_up.cancel();
            tokio::join!(spreader.run(), clears.keep_repeating());
        });
        told
    }

    /// Their procedures.
    pub(super) fn routes(&self) -> Routes {
        let Self { notices, healing, clears, .. } = self.clone();
        let share = move |_, request| ready(Ok(notices.share(request)));
        let judged = Arc::clone(&healing);
        let faults = move |_, ()| ready(Ok(judged.faults()));
        let writer = move |_, WriterRequest(block)| ready(Ok(healing.writer(&block)));
        let clear = move |peer, request| {
            let clears = Arc::clone(&clears);
            async move { clears.clear(&peer, request).await }
        };
        Routes::new()
            .rpc::<ShareNotices, _, _>(&[Role::Node], share)
            .rpc::<AskWriter, _, _>(&[Role::Node], writer)
            .rpc::<AskFaults, _, _>(&[Role::Admin], faults)
            .rpc::<ClearForGood, _, _>(&[Role::Admin], clear)
    }
}
