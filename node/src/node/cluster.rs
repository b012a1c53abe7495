//! What a node does as part of a cluster: it follows metadata and reports to it, and serves peers, routers and
//! operators.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use weft_metadata_client::{Follower, FollowerMetrics, MetadataClient};
use weft_transport::Fabric;
use weft_types::Incarnation;

use super::Basis;
use super::fabrics::{self, Fabrics};
use super::indexes::Indexes;
use super::operators::Answering;
use super::told::Told;
use crate::accounting::Accounting;
use crate::attached_engines::AttachedEngines;
use crate::conversations::Conversations;
use crate::directory::{Directory, MetadataDirectory};
use crate::drain::Drainer;
use crate::fetch::{Fetcher, PeerAccess};
use crate::handover::{Giver, Prefetcher, Taker};
use crate::heirs::Heirs;
use crate::known_contracts::KnownContracts;
use crate::lending::{Lender, Lodger};
use crate::network::Network;
use crate::other_nodes::OtherNodes;
use crate::report::{Openings, Reporter, ReporterHandle, Sources, Terms};
use crate::tiers::Tiers;
use crate::{at_rest, leases, tenants};

/// Longest wait for metadata to accept a report or a membership change: 1 s. Then it is sent again.
const TAKEN_WITHIN: Duration = Duration::from_secs(1);

/// The parts that only a node with `metadata` has.
#[derive(Debug)]
pub(super) struct Clustered {
    pub(super) reporter: ReporterHandle,
    pub(super) drainer: Arc<Drainer>,
    /// Follows tenants, leases and revoked certificates.
    pub(super) accounts: Follower,
    pub(super) conversations: Arc<Conversations>,
    directory: Arc<dyn Directory>,
    pub(super) others: Arc<OtherNodes>,
    control: Fabric,
    bulk: Network,
    /// Set once the node serves, if it pools its memory.
    lodger: OnceLock<Arc<Lodger>>,
    pub(super) is_restart: bool,
}

impl Clustered {
    /// Joins the cluster: follows metadata, and reports what the node holds.
    pub(super) fn join(
        basis: &Basis<'_>,
        tiers: &Tiers,
        fabric: &Fabrics,
        incarnation: Incarnation,
        indexes: Indexes,
    ) -> Self {
        let Basis { config, keys, telemetry, metrics, changed, tasks, .. } = *basis;
        let name = &config.name;
        let conversations = Conversations::open(
            &config.state_dir,
            keys.cloned(),
            indexes.conversations,
            tiers.clone(),
            &telemetry.registry,
            tasks,
        );
        let node = fabrics::node_spec(config, incarnation, fabric);
        let members = config.metadata.clone();
        members.log_unknown();
        let metadata = MetadataClient::new(fabric.control.clone(), members.to_vec());
        let metadata = metadata.with_lookup(move || members.look_up());
        let accounts = metadata.follow_accounts(FollowerMetrics::register(&telemetry.registry));
        leases::keep(&accounts, tiers.clone(), tasks);
        tenants::keep(&accounts, tiers.clone(), metadata.clone(), node.clone(), TAKEN_WITHIN, tasks);
        if let Some(keys) = keys {
            at_rest::keep(accounts.clone(), Arc::clone(keys), tasks);
        }
        tasks.spawn(accounts.clone().keep_revoked(fabric.credentials.clone()));
        tasks.spawn(accounts.clone().check_fabric_address(metadata.clone()));
        let openings =
            Openings::open(&config.state_dir, config.host_memory, config.disk.as_ref().map(|disk| disk.size));
        tasks.tracker.spawn(Arc::clone(&openings).keep_saved(tasks.stop.clone()));
        let reporter = Reporter::spawn(
            metadata.clone(),
            node,
            Sources { tiers: tiers.clone(), openings, changed: Arc::clone(changed) },
            metrics.clone(),
            Terms { deadline: TAKEN_WITHIN, anti_entropy: config.anti_entropy },
            tasks,
        );
        let giver =
            Giver::new(fabric.control.clone(), fabric.bulk.rails.main().local_addr(), metrics.handovers.clone());
        let drainer = Drainer::new(name.clone(), tiers.clone(), metadata.clone(), TAKEN_WITHIN, giver, config.drain);
        Self {
            reporter,
            drainer: Arc::new(drainer),
            accounts,
            conversations: Arc::new(conversations),
            directory: Arc::new(MetadataDirectory::new(metadata.clone(), fabric.control.clone(), name.clone())),
            others: Arc::new(OtherNodes::new(name.clone(), metadata, fabric.control.clone())),
            control: fabric.control.clone(),
            bulk: fabric.bulk.clone(),
            lodger: OnceLock::new(),
            is_restart: incarnation > Incarnation::new(1),
        }
    }

    /// What it takes to fetch from peers.
    pub(super) fn remote(&self) -> PeerAccess {
        let bulk = Arc::new(self.bulk.rails.clone());
        PeerAccess { bulk, directory: Arc::clone(&self.directory), gather: Arc::clone(&self.reporter.gather) }
    }

    /// Serves peers, routers and operators.
    pub(super) fn serve(
        &self,
        basis: &Basis<'_>,
        tiers: &Tiers,
        fetcher: &Arc<Fetcher>,
        engines: &Arc<AttachedEngines>,
        (contracts, heirs, told, accounting): (&Arc<KnownContracts>, &Arc<Heirs>, &Told, &Arc<Accounting>),
        draining: &CancellationToken,
    ) {
        let Basis { config, metrics, tasks, .. } = *basis;
        let into = || (Arc::clone(&tiers.arenas), Arc::clone(fetcher), draining.clone());
        let (arenas, brings, until) = into();
        let taker = Taker::new(arenas, brings, until, metrics.offers.clone());
        let (arenas, brings, until) = into();
        let fetched = metrics.prefetched_blocks.clone();
        let prefetcher = Prefetcher::new(arenas, brings, until, tasks.tracker.clone(), fetched);
        let (arenas, brings, until) = into();
        let known = (Arc::clone(&told.clears), Arc::clone(contracts));
        let lender = Lender::new(arenas, brings, known, config.pool_memory, self.is_restart, until);
        if config.pool_memory {
            self.start_lodger(basis, tiers, told, draining.clone());
        }
        let answering = Answering {
            tiers: tiers.clone(),
            fetcher: Arc::clone(fetcher),
            engines: Arc::clone(engines),
            contracts: Arc::clone(contracts),
            heirs: Arc::clone(heirs),
            metrics: metrics.clone(),
            leases: self.accounts.clone(),
            taker,
            lender,
            prefetcher,
            drainer: Arc::clone(&self.drainer),
        };
        answering.serve(&self.control, self.bulk.routes(self.conversations.routes(accounting.routes(told.routes()))));
    }

    fn start_lodger(&self, basis: &Basis<'_>, tiers: &Tiers, told: &Told, draining: CancellationToken) {
        let others = Arc::clone(&self.others);
        let bulk = self.bulk.rails.main().local_addr();
        let lodger = Lodger::new(tiers.clone(), others, Arc::clone(&told.clears), bulk, basis.metrics.clone());
        let lodger = Arc::clone(self.lodger.get_or_init(|| Arc::new(lodger)));
        basis.tasks.spawn(async move { _ = draining.run_until_cancelled(lodger.run()).await });
    }

    /// Hands over the blocks that only this node has, and leaves the roster.
    pub(super) async fn leave(&self, within: Duration) {
        let budget = self.drainer.hand_over().await;
        if let Some(lodger) = self.lodger.get() {
            lodger.hand_on(budget).await;
        }
        self.reporter.leave(within).await;
        self.drainer.left().await;
    }
}
