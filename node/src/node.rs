//! The daemon: binds all its sockets or fails, then serves engines until it is drained.

mod cgroup;
mod cluster;
mod error;
mod fabrics;
mod indexes;
mod memory;
mod operators;
mod state;
mod tiers;
mod told;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::net::UnixListener;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use weft_attach::{SocketPolicy, check_path, listen};
use weft_service::Boxed;
use weft_service::accept::AcceptBackoff;
use weft_service::admin::Admin;
use weft_service::config::IdentityFiles;
use weft_service::telemetry::Telemetry;
use weft_store::AtRestKeys;
use weft_transport::Routes;
use weft_types::{Incarnation, NodeId};

use self::cluster::Clustered;
pub use self::error::BindError;
use self::fabrics::Fabrics;
use self::told::Told;
use crate::accounting::Accounting;
use crate::arenas::balance;
use crate::at_rest;
use crate::attached_engines::AttachedEngines;
use crate::boot::Boot;
use crate::clear::{Clears, DriveGate, Exchange};
use crate::collectors::{Disputes, Failures, Holdings, LimitsReached};
use crate::config::Config;
use crate::descriptions::Descriptions;
use crate::disk;
use crate::events::{self, Events};
use crate::fetch::{FetchTimeouts, Fetcher, Limits};
use crate::heirs::{HeirPeers, Heirs};
use crate::known_contracts::KnownContracts;
use crate::metrics::{Metrics, TurnoverHistogram};
use crate::owner::{HostPlace, Owner};
use crate::quarantine::Quarantine;
use crate::resp::{self, RespMetrics};
use crate::session::{self, Refusals, Shared};
use crate::tasks::Tasks;
use crate::tiers::Tiers;

/// Most connections of engines: 256, far more than a host has accelerators. Further connections wait in the socket's
/// backlog.
const SESSIONS_MAX: usize = 256;

/// Longest time until engines have attached again after a restart: they retry every two seconds.
const RETURN_WITHIN: Duration = Duration::from_millis(2500);

/// Longest time that a stop spends on each of: fetching missed clears, repeating them, and recording that. Each usually
/// takes milliseconds.
const CLEARS_WITHIN: Duration = Duration::from_secs(2);

/// Without a `fetch_deadline`, a fetch ends when no block has arrived for so long.
const STALL: Duration = Duration::from_secs(2);

/// A running node daemon.
#[derive(Debug)]
pub struct Node {
    shared: Arc<Shared>,
    socket: PathBuf,
    admin: Admin,
    fabric: Option<Fabrics>,
    resp: Option<SocketAddr>,
    /// `None` without `metadata`.
    clustered: Option<Clustered>,
    clears: Arc<Clears>,
    exchange: Arc<Exchange>,
    tasks: TaskTracker,
    _boot: Boot,
}

impl Node {
    /// Binds all sockets and starts serving. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Anything that could not be bound or read. Nothing stays bound then.
    pub fn bind(config: Config, telemetry: &Telemetry) -> Boxed<'_, Result<Self, BindError>> {
        Box::pin(Self::start(config, telemetry))
    }

    /// Refuses a configuration that no node could start with on this host. Reads the files that it names, but binds,
    /// creates and runs nothing.
    ///
    /// # Errors
    /// The first setting that is not valid.
    pub fn check(config: &Config) -> Result<(), BindError> {
        memory::check(config)?;
        Events::new(&config.engines)?;
        at_rest::check(config)?;
        if let Some(object) = &config.object {
            object.check()?;
        }
        if let Some(disk) = &config.disk {
            disk::check(disk, config.name.clone())?;
        }
        fabrics::credentials(config)?;
        check_path(&config.socket)?;
        if let Some(resp) = &config.resp {
            resp::check(resp, config.host_memory)?;
        }
        Ok(())
    }

    async fn start(config: Config, telemetry: &Telemetry) -> Result<Self, BindError> {
        tracing::info!(node = %config.name, state_dir = %config.state_dir.display(), "node starts");
        let indexes = memory::check(&config)?;
        memory::log_needs(&config, indexes);
        memory::log_unused_huge_pages();
        let followed = Events::new(&config.engines)?;
        let keys = at_rest::keys(&config).await?;
        let pem = config.identity.as_ref().map(IdentityFiles::read).transpose()?;
        let owner = Owner::new(pem.as_ref(), config.metadata.texts());
        let socket = HostPlace::socket(&config.socket);
        owner.check(&socket)?;
        let boot = Boot::begin(&HostPlace::state(&config.state_dir), &owner).await?;
        let contracts = KnownContracts::open(&config.state_dir);
        let metrics = Metrics::register(&telemetry.registry);
        let tasks = Tasks::default();
        let draining = CancellationToken::new();
        let changed = Arc::new(Notify::new());
        let engines = Arc::<AttachedEngines>::default();
        // If anything below fails, dropping this guard stops what was started.
        let starting = tasks.stop.clone().drop_guard();
        let basis = Basis {
            config: &config,
            keys: keys.as_ref(),
            owner: &owner,
            telemetry,
            metrics: &metrics,
            changed: &changed,
            tasks: &tasks,
        };
        let mut gate = DriveGate::default();
        let tiers = tiers::start(&basis, indexes, &mut gate).await?;
        Holdings::register(tiers.clone(), Arc::clone(&engines), &telemetry.registry);
        Failures::register(tiers.clone(), metrics.clone(), &telemetry.registry);
        LimitsReached::register(tiers.clone(), &telemetry.registry);
        TurnoverHistogram::register(&tiers.arenas, &telemetry.registry);
        tasks.spawn(balance(Arc::clone(&tiers.arenas), draining.clone()));
        followed.register(&telemetry.registry);

        let fabric = fabrics::bind(&basis, &tiers)?;
        let policy = SocketPolicy { allow_uids: config.allow_uids.clone(), allow_gids: config.allow_gids.clone() };
        let listener = listen(&config.socket, &policy).await?;
        owner.claim(&socket)?;
        let joining = fabric.as_ref().filter(|_| !config.metadata.is_empty());
        let clustered = joining.map(|fabric| Clustered::join(&basis, &tiers, fabric, boot.incarnation, indexes));
        let fetcher = start_fetcher(&basis, &tiers, clustered.as_ref());
        let peers = clustered.as_ref().map(|clustered| HeirPeers(Arc::clone(&clustered.others)));
        let told = Told::start(&basis, &tiers, clustered.as_ref(), gate);
        Disputes::register(Arc::clone(&told.healing), Arc::clone(&engines), &telemetry.registry);
        let heirs = Heirs::open(&config.state_dir, Arc::clone(&contracts), tiers.clone(), peers);
        let accounting = Accounting::new(
            config.name.clone(),
            tiers.clone(),
            Arc::clone(&engines),
            config.host_memory,
            &telemetry.registry,
        );
        match (&clustered, &fabric) {
            (Some(clustered), _) => {
                clustered.serve(
                    &basis,
                    &tiers,
                    &fetcher,
                    &engines,
                    (&contracts, &heirs, &told, &accounting),
                    &draining,
                );
            }
            (_, Some(fabric)) => fabric.control.serve(Routes::new()),
            _ => {}
        }
        let resp =
            open_resp(&basis, &tiers, Some(&fetcher).filter(|fetcher| fetcher.has_sources()), clustered.as_ref())
                .await?;
        let shared = Arc::new(Shared {
            descriptions: Descriptions::start(tiers.clone(), &tasks),
            node: config.name,
            incarnation: boot.incarnation,
            returned_by: OnceLock::new(),
            policy,
            tiers,
            quarantine: Quarantine::new(metrics.quarantined_slots.clone(), tasks.clone()),
            fetcher,
            reporter: clustered.as_ref().map(|clustered| clustered.reporter.clone()),
            engines,
            contracts,
            heirs,
            healing: told.healing,
            conversations: clustered.as_ref().map(|clustered| Arc::clone(&clustered.conversations)).unwrap_or_default(),
            accounting: Arc::clone(&accounting),
            refusals: Refusals::default(),
            events: followed,
            metrics,
            draining,
            stop: tasks.stop,
        });
        let pages = accounting.pages(clustered.as_ref().map(|clustered| Arc::clone(&clustered.others)));
        let admin = Admin::bind_with(config.admin, telemetry, state::hooks(&shared), pages, Vec::new()).await?;
        events::list(&shared, &config.engines);
        tasks.tracker.spawn(accept(Arc::clone(&shared), listener, told.caught_up, tasks.tracker.clone()));
        starting.disarm();
        tracing::info!(node = %shared.node, socket = %config.socket.display(), admin = %admin.addr(), "node serves");
        Ok(Self {
            shared,
            socket: config.socket,
            admin,
            fabric,
            resp,
            clustered,
            clears: told.clears,
            exchange: told.exchange,
            tasks: tasks.tracker,
            _boot: boot,
        })
    }

    /// The node's name.
    #[must_use]
    pub fn id(&self) -> &NodeId {
        &self.shared.node
    }

    /// How many times this node has started, this time included.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.shared.incarnation
    }

    /// Path of the socket that engines attach to.
    #[must_use]
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Address of the admin port.
    #[must_use]
    pub fn admin_addr(&self) -> SocketAddr {
        self.admin.addr()
    }

    /// Address of the Redis port; `None` if there is none.
    #[must_use]
    pub fn resp_addr(&self) -> Option<SocketAddr> {
        self.resp
    }

    /// Resolves when an operator has requested a drain: then call [`Node::drain`].
    pub async fn asked_to_drain(&self) {
        match &self.clustered {
            Some(clustered) => clustered.drainer.asked().await,
            None => std::future::pending().await,
        }
    }

    /// Shuts the node down in good order. It refuses stores and new engines, and tells the attached ones. It hands over
    /// the blocks that only it has, for as long as the configuration or the operator allows. Then it leaves the roster,
    /// so that no peer fetches from it, and closes. Blocks whose memory ends with it are saved to its disk tier. Whatever
    /// has not ended `within` after that is aborted.
    pub fn drain(self, within: Duration) -> Boxed<'static, ()> {
        Box::pin(self.end(within))
    }

    async fn end(self, within: Duration) {
        self.shared.draining.cancel();
        self.shared.metrics.draining.set(1);
        if let Some(clustered) = &self.clustered {
            // A node that was cut off would hand cleared blocks to those that have had the clear.
            _ = tokio::time::timeout(within.min(CLEARS_WITHIN), self.exchange.refresh()).await;
            _ = tokio::time::timeout(within.min(CLEARS_WITHIN), self.clears.repeat()).await;
            clustered.leave(within).await;
        }
        _ = tokio::time::timeout(within.min(CLEARS_WITHIN), self.clears.finish()).await;
        let Tiers { arenas, disk, .. } = &self.shared.tiers;
        if let Some(disk) = disk {
            disk.save_at_stop(arenas.ending(), within);
        }
        self.shared.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(within, self.tasks.wait()).await.is_err() {
            tracing::warn!(?within, "sessions, fetches or the disk tier did not end in time: aborting them");
        }
        if let Some(fabric) = &self.fabric {
            fabric.bulk.rails.close().await;
            fabric.control.close().await;
        }
        if let Err(error) = std::fs::remove_file(&self.socket) {
            tracing::debug!(%error, "the engine socket had already been removed");
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The node may not have been drained, for example because something else failed to start.
        self.shared.draining.cancel();
        self.shared.stop.cancel();
    }
}

/// What the parts of a node need to start.
struct Basis<'a> {
    config: &'a Config,
    /// Keys to encrypt blocks with; `None` to store them unencrypted.
    keys: Option<&'a Arc<AtRestKeys>>,
    /// The cluster that places on this host have to belong to.
    owner: &'a Owner,
    telemetry: &'a Telemetry,
    metrics: &'a Metrics,
    /// Notified whenever there is something to report.
    changed: &'a Arc<Notify>,
    tasks: &'a Tasks,
}

fn start_fetcher(basis: &Basis<'_>, tiers: &Tiers, clustered: Option<&Clustered>) -> Arc<Fetcher> {
    let Basis { config, metrics, tasks, .. } = *basis;
    let disk = tiers.disk.clone();
    let objects = tiers.objects.clone();
    let remote = clustered.map(Clustered::remote);
    let timeouts = FetchTimeouts {
        fetch: config.fetch_deadline.unwrap_or(Limits::LONGEST),
        stall: config.fetch_deadline.unwrap_or(STALL),
        lookup: config.lookup_deadline,
        pause: config.breaker_pause,
    };
    let fetcher = Fetcher::new(disk, objects, remote, timeouts, metrics.clone(), tasks.tracker.clone());
    fetcher.advise_disk();
    fetcher
}

/// Opens the Redis port, if one is configured. Returns its address.
async fn open_resp(
    basis: &Basis<'_>,
    tiers: &Tiers,
    fetcher: Option<&Arc<Fetcher>>,
    clustered: Option<&Clustered>,
) -> Result<Option<SocketAddr>, BindError> {
    let Basis { config, telemetry, tasks, .. } = *basis;
    let Some(resp) = &config.resp else { return Ok(None) };
    let metrics = RespMetrics::register(&telemetry.registry);
    let accounts = clustered.map(|clustered| clustered.accounts.clone());
    let tiers = tiers.clone();
    let fetcher = fetcher.cloned();
    let patience = config.fetch_deadline.unwrap_or(STALL);
    Ok(Some(resp::open(resp, tiers, fetcher, accounts, patience, metrics, tasks).await?))
}

/// Serves each engine that connects, from when the node has `caught_up` until it drains.
async fn accept(shared: Arc<Shared>, listener: UnixListener, caught_up: CancellationToken, tasks: TaskTracker) {
    shared.draining.run_until_cancelled(caught_up.cancelled()).await;
    if shared.incarnation > Incarnation::new(1) {
        _ = shared.returned_by.set(Instant::now() + RETURN_WITHIN);
    }
    let seats = Arc::new(Semaphore::new(SESSIONS_MAX));
    let backoff = AcceptBackoff::new("engines");
    let mut session = 0;
    loop {
        let Ok(seat) = Arc::clone(&seats).acquire_owned().await else { return };
        let connection = tokio::select! {
            connection = listener.accept() => connection,
            () = shared.draining.cancelled() => return,
        };
        match connection {
            Ok((stream, _)) => {
                session += 1;
                let shared = Arc::clone(&shared);
                tasks.spawn(async move {
                    session::serve(shared, stream, session).await;
                    drop(seat);
                });
            }
            Err(error) => backoff.pause(&error).await,
        }
    }
}
