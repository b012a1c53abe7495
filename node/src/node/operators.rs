//! The procedures that a node in a cluster serves: for operators, for nodes that offer it blocks, and for routers that
//! announce requests.

use std::sync::Arc;
use std::time::SystemTime;

use weft_metadata_client::Follower;
use weft_transport::{Fabric, Peer, Refusal, RefusalCode, Routes};
use weft_types::{AskFetchSpeed, AskStored, Keep, KeepRequest, Prefetch, Role};

use crate::attached_engines::AttachedEngines;
use crate::clear;
use crate::drain::{Drain, Drainer};
use crate::fetch::Fetcher;
use crate::handover::{Offer, Prefetcher, Taker};
use crate::heirs::{AskHeir, AskLayout, Heirs, LayoutRequest};
use crate::holds::{Holds, holds};
use crate::identities::AskIdentities;
use crate::inspect;
use crate::inventory;
use crate::keep;
use crate::known_contracts::{AskContracts, AskRevisions, ContractsResponse, KnownContracts};
use crate::lending::{Lender, Lodge};
use crate::metrics::Metrics;
use crate::object::AskBucket;
use crate::tiers::Tiers;

/// What the procedures need.
pub(super) struct Answering {
    pub(super) tiers: Tiers,
    pub(super) fetcher: Arc<Fetcher>,
    pub(super) engines: Arc<AttachedEngines>,
    pub(super) contracts: Arc<KnownContracts>,
    pub(super) heirs: Arc<Heirs>,
    pub(super) metrics: Metrics,
    pub(super) leases: Follower,
    pub(super) taker: Arc<Taker>,
    pub(super) lender: Lender,
    pub(super) prefetcher: Prefetcher,
    pub(super) drainer: Arc<Drainer>,
}

impl Answering {
    /// Starts to serve them, beside these `others`.
    pub(super) fn serve(self, control: &Fabric, others: Routes) {
        let Self { tiers, fetcher, engines, contracts, heirs, metrics, leases, taker, lender, prefetcher, drainer } =
            self;
        let arenas = Arc::clone(&tiers.arenas);
        let accounts = leases.clone();
        let keep =
            move |_, request: KeepRequest| std::future::ready(keep::keep(&arenas, &accounts.accounts(), &request));
        let held = Arc::clone(&tiers.arenas);
        let stored = move |_, request| std::future::ready(Ok(keep::stored(&held, &request)));
        let kept = Arc::clone(&tiers.arenas);
        let promised = move |_, ()| std::future::ready(Ok(keep::promised(&kept)));
        let holding = tiers.clone();
        let holds = move |_, request| std::future::ready(holds(&holding, &request));
        let backed = Arc::clone(&tiers.arenas);
        let prepare = move |_, request| {
            let arenas = Arc::clone(&backed);
            async move { crate::recall::prepare(&arenas, request).await }
        };
        let cleared = tiers.clone();
        let clear = move |peer: Peer, request| clear::clear(cleared.clone(), leases.clone(), peer.name, request);
        let inspected = tiers.clone();
        let objects = tiers.objects.clone();
        let limited = tiers.clone();
        let shortfalls = move |_, ()| std::future::ready(Ok(crate::limits::shortfalls(&limited)));
        let compressed = tiers.clone();
        let compression = move |_, ()| std::future::ready(Ok(inventory::compressed(&compressed)));
        let inspect = move |_, _| std::future::ready(Ok(inspect::inspect(&inspected, &fetcher)));
        let identified = Arc::clone(&engines);
        let identities = move |_, ()| std::future::ready(Ok(identified.identities()));
        let revised = Arc::clone(&contracts);
        let revisions = move |_, ()| std::future::ready(Ok(revised.revisions()));
        let known_layouts = Arc::clone(&heirs);
        let layout = move |_, LayoutRequest(contracts)| {
            let heirs = Arc::clone(&known_layouts);
            async move { Ok(heirs.used_layout(contracts).await) }
        };
        let heir = move |_, request| {
            let heirs = Arc::clone(&heirs);
            async move { heirs.answer(&request).await.map_err(|error| Refusal::new(RefusalCode::Failed, error)) }
        };
        let inventory = move |_, _| std::future::ready(Ok(inventory::inventory(&tiers, &engines, &metrics)));
        let known = move |_, _| std::future::ready(Ok(ContractsResponse { contracts: contracts.all() }));
        let clock = |_, ()| std::future::ready(Ok(inventory::Clock { now: SystemTime::now() }));
        let bucket =
            move |_, _| std::future::ready(Ok(objects.as_ref().map(|objects| objects.settings()).unwrap_or_default()));
        let offer = move |peer, request| {
            let taker = Arc::clone(&taker);
            async move { taker.take(peer, request).await }
        };
        let lender = Arc::new(lender);
        let lodge = move |peer, request| {
            let lender = Arc::clone(&lender);
            async move { lender.take(peer, request).await }
        };
        let prefetcher = Arc::new(prefetcher);
        let measuring = Arc::clone(&prefetcher);
        let speed = move |_, request| std::future::ready(Ok(measuring.speed(request)));
        let prefetch = move |_, request| std::future::ready(prefetcher.prefetch(request));
        let drain = move |peer, request, publisher| {
            let drainer = Arc::clone(&drainer);
            async move { drainer.serve(peer, request, publisher).await }
        };
        control.serve(
            others
                .rpc::<clear::Clear, _, _>(&[Role::Admin], clear)
                .rpc::<inventory::Inventory, _, _>(&[Role::Admin], inventory)
                .rpc::<inventory::AskClock, _, _>(&[Role::Admin], clock)
                .rpc::<inventory::AskCompression, _, _>(&[Role::Admin], compression)
                .rpc::<crate::limits::AskShortfalls, _, _>(&[Role::Admin], shortfalls)
                .rpc::<AskContracts, _, _>(&[Role::Admin], known)
                .rpc::<AskRevisions, _, _>(&[Role::Admin], revisions)
                .rpc::<AskIdentities, _, _>(&[Role::Admin], identities)
                .rpc::<AskHeir, _, _>(&[Role::Node], heir)
                .rpc::<AskLayout, _, _>(&[Role::Node], layout)
                .rpc::<Lodge, _, _>(&[Role::Node], lodge)
                .rpc::<AskBucket, _, _>(&[Role::Admin], bucket)
                .rpc::<inspect::Inspect, _, _>(&[Role::Admin], inspect)
                .rpc::<Offer, _, _>(&[Role::Node, Role::Admin], offer)
                .rpc::<Holds, _, _>(&[Role::Node, Role::Admin], holds)
                .rpc::<crate::Prepare, _, _>(&[Role::Node], prepare)
                .rpc::<Prefetch, _, _>(&[Role::Router], prefetch)
                .rpc::<AskFetchSpeed, _, _>(&[Role::Router], speed)
                .rpc::<Keep, _, _>(&[Role::Router], keep)
                .rpc::<AskStored, _, _>(&[Role::Router], stored)
                .rpc::<keep::AskPromised, _, _>(&[Role::Admin], promised)
                .subscription::<Drain, _, _>(&[Role::Admin], drain),
        );
    }
}
