//! [`Metadata`]: the lifecycle of a member, from bind to drain.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::{info, warn};
use weft_service::Boxed;
use weft_service::admin::{Admin, AdminError, Hooks};
use weft_service::exit::{self, Fault};
use weft_service::log_limit::OnceAMinute;
use weft_service::telemetry::Telemetry;
use weft_transport::{Credentials, Fabric, Identity, IdentityError, Profile, Routes};
use weft_types::{MemberId, Role};

use crate::bootstrap::{Bootstrap, WaitingForGroup};
use crate::config::{Config, ConfigError};
use crate::configured_members::ConfiguredMembers;
use crate::error::StoreError;
use crate::group::Group;
use crate::join::Join;
use crate::leader_transfer::{TransferError, transfer_leader};
use crate::log::{LogSettings, LogStore};
use crate::machine::Machine;
use crate::machine::incoming::Incoming;
use crate::membership_changes::MembershipChanges;
use crate::metrics::Metrics;
use crate::new_group::staged;
use crate::notes;
use crate::raft::network::Network;
use crate::raft::{Raft, hello, serve, transfer};
use crate::service::absent_nodes::AbsentNodes;
use crate::service::backup;
use crate::service::liveness::Liveness;
use crate::service::maintenance::Maintenance;
use crate::service::reports::ReportBatcher;
use crate::service::watch::Watches;
use crate::service::{PROPOSALS_MAX, Service, status};
use crate::store::{Owner, Store};

/// Maximum number of entries in one append, whatever their size, so that decoding one does not take too long.
const APPEND_ENTRIES_MAX: u64 = 256;

/// Maximum number of concurrent calls. Calls that wait for the log have lower limits (see `service`), so that there is
/// always room for the Raft calls that they depend on.
const CALLS_MAX: usize = 8192;

/// Maximum number of concurrent watches: one per node, of which a directory has at most 4,096, and one or two per
/// router. An idle watch takes a few kilobytes.
const WATCHES_MAX: usize = 8192;

/// How often a leader that drains looks for a successor. If no member answers, each time takes half a second, in which
/// the group still works; an election interrupts it for longer.
const SUCCESSOR_TRIES: usize = 3;

/// Maximum time that stopping waits for the member's tasks, so that pending answers are still sent.
const STOP_TASKS_WITHIN: Duration = Duration::from_secs(1);

/// A member of the metadata group.
///
/// Dropping it stops the member without waiting for it; [`Metadata::drain`] waits.
#[derive(Debug)]
pub struct Metadata {
    member: MemberId,
    running: Running,
    admin: Admin,
    /// Stops the tasks that update the certificates and the deny list.
    _updating: DropGuard,
}

/// A running member, without its admin port.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) group: Group,
    pub(crate) log: LogStore,
    pub(crate) fabric: Fabric,
    /// Task that stops Raft and closes the fabric once `stop` is dropped.
    closer: JoinHandle<()>,
    /// Triggers `closer` when dropped.
    stop: DropGuard,
}

/// Why a member could not be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A file of the identity could not be read.
    #[error("cannot read this member's identity")]
    IdentityFile(#[from] weft_service::config::ConfigError),
    /// The certificate, key and CA are not a valid identity.
    #[error("this member's identity cannot be used")]
    Identity(#[from] IdentityError),
    /// The certificate belongs to another identity.
    #[error(
        "the certificate is for {found}, but member {member} needs one for metadata/{member}: issue it with `weft \
         certs issue --role metadata --name {member}`"
    )]
    WrongIdentity {
        /// Configured member.
        member: MemberId,
        /// Identity in the certificate.
        found: String,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The fabric port could not be bound.
    #[error(transparent)]
    Fabric(#[from] weft_transport::BindError),
    /// The admin port could not be bound.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// openraft did not start.
    #[error("cannot start Raft: {0}")]
    Raft(String),
    /// A staged backup could not be restored.
    #[error("cannot restore the staged backup: {0}")]
    Restore(String),
}

impl Fault for BindError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Config(_) | Self::IdentityFile(_) | Self::Identity(_) | Self::WrongIdentity { .. } => exit::CONFIG,
            _ => exit::UNAVAILABLE,
        }
    }
}

impl Metadata {
    /// Recovers the log, binds both ports and joins the group. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// The first step that failed. Nothing is left running then.
    pub fn bind(config: Config, telemetry: &Telemetry) -> Boxed<'_, Result<Self, BindError>> {
        Box::pin(Self::start(config, telemetry))
    }

    async fn start(config: Config, telemetry: &Telemetry) -> Result<Self, BindError> {
        config.check()?;
        let pem = config.identity.read()?;
        let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca)?;
        check_identity(&identity, config.member)?;
        let credentials = Credentials::from(&identity);
        staged::complete(&config, &credentials).await?;
        let metrics = Metrics::register(&telemetry.registry);
        let store = open_store(&config, &identity, &metrics).await?;

        let fabric_metrics = weft_transport::Metrics::register(&telemetry.registry);
        let fabric = Fabric::bind(config.fabric, Profile::Control, &credentials, fabric_metrics.clone())?;
        let disk = store.binding.disk();
        let running = Running::start(&config, fabric, store, &metrics).await?;
        let updating = CancellationToken::new();
        let revoking = keep_revoked(running.group.machine.clone(), credentials.clone());
        tokio::spawn(updating.clone().run_until_cancelled_owned(revoking));
        let renewing =
            config.identity.follow(move |pem| credentials.renew(&pem.cert, &pem.key, &pem.ca, &fabric_metrics));
        tokio::spawn(updating.clone().run_until_cancelled_owned(renewing));
        let updating = updating.drop_guard();
        let admin = match Admin::bind(config.admin, telemetry, hooks(&running.group, &running.log)).await {
            Ok(admin) => admin,
            Err(error) => {
                running.stop().await;
                return Err(error.into());
            }
        };
        info!(
            member = %config.member, fabric = %running.fabric.local_addr(), admin = %admin.addr(), %disk,
            "metadata member serves",
        );
        Ok(Self { member: config.member, running, admin, _updating: updating })
    }

    /// Id of this member.
    #[must_use]
    pub fn member(&self) -> MemberId {
        self.member
    }

    /// Bound fabric address.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.running.fabric.local_addr()
    }

    /// Bound admin address.
    #[must_use]
    pub fn admin_addr(&self) -> SocketAddr {
        self.admin.addr()
    }

    /// Resolves with the reason when this member can no longer take part, because its disk or its state failed. The
    /// process should then exit, so that a supervisor or an operator notices.
    pub async fn failed(&self) -> String {
        let mut metrics = self.running.group.raft.metrics();
        match metrics.wait_until(|metrics| metrics.running_state.is_err()).await {
            Ok(metrics) => metrics.running_state.map_or_else(|fatal| fatal.to_string(), |()| String::new()),
            Err(_) => "Raft has stopped".to_owned(),
        }
    }

    /// Shuts the member down within `within`: transfers leadership, stops serving requests, notifies watchers, stops
    /// Raft, and closes the log and the ports. Unacknowledged commands may be lost; acknowledged ones are not.
    pub fn drain(self, within: Duration) -> Boxed<'static, ()> {
        Box::pin(self.drain_within(within))
    }

    async fn drain_within(self, within: Duration) {
        let Self { member, running, admin, _updating: updating } = self;
        let closing = async {
            if let Err(error) = running.hand_over().await {
                info!(%member, "cannot transfer leadership, so an election is necessary: {error}");
            }
            // The admin port's routes have handles of the log, which closes only once all are dropped.
            drop((admin, updating));
            running.stop().await;
        };
        match tokio::time::timeout(within, closing).await {
            Ok(()) => info!(%member, "metadata member drained"),
            Err(_) => warn!(%member, ?within, "metadata member did not drain in time: aborting it"),
        }
    }
}

impl Running {
    /// Starts the member, on a recovered store and a fabric that does not serve anything yet.
    pub(crate) async fn start(
        config: &Config,
        fabric: Fabric,
        store: Store,
        metrics: &Metrics,
    ) -> Result<Self, BindError> {
        let Store { volume, binding, log, machine } = store;
        let me = config.member.get();
        let members = ConfiguredMembers::new(config);
        let network = Network::new(me, binding.clone(), fabric.clone(), members.clone());
        let raft = Raft::new(me, raft_config(config)?, network, log.clone(), machine.clone()).await;
        let raft = raft.map_err(|error| BindError::Raft(error.to_string()))?;
        let waiting = WaitingForGroup::begin();
        let group = Group::new(me, raft, machine, waiting.clone(), config.raft.election_max);

        let tasks = TaskTracker::new();
        let closing = CancellationToken::new();
        let stop = closing.clone().drop_guard();
        let closer = tokio::spawn(close(group.clone(), fabric.clone(), tasks.clone(), closing.clone()));
        tasks.spawn(closing.clone().run_until_cancelled_owned(members.clone().look_up_unknown()));
        let joining = MembershipChanges::new(group.clone(), fabric.clone(), binding.clone());
        let following =
            joining.clone().follow_configured(members.clone(), config.follow_members.then_some(config.gone_after));
        tasks.spawn(closing.clone().run_until_cancelled_owned(following));
        let service = start_service(config, &group, joining, &log, metrics, &tasks, &closing);
        let routes = Routes::new().calls_max(CALLS_MAX).subscriptions_max(WATCHES_MAX);
        let incoming = Incoming::new(volume);
        let lease = config.raft.election_max;
        let routes = serve::routes(routes, &group, &binding, incoming, lease);
        let routes = notes::routes(hello::routes(routes, &group.raft, &binding), &group);
        let routes = backup::routes(routes, &group, &fabric);
        fabric.serve(service.routes(transfer::routes(routes, &group.raft, &binding)));
        let join = config.follow_members.then(|| Join::new(me, members.clone(), fabric.clone()));
        let raft = group.raft.clone();
        let bootstrap = Bootstrap { me, binding, members, fabric: fabric.clone(), raft, waiting, join };
        tasks.spawn(closing.run_until_cancelled_owned(bootstrap.run()));
        Ok(Self { group, log, fabric, closer, stop })
    }

    /// Transfers leadership if this member leads. Members that do not answer may just be slow, and are asked again.
    async fn hand_over(&self) -> Result<(), TransferError> {
        let mut tries = 1;
        loop {
            match transfer_leader(&self.group, &self.fabric, None, None).await {
                Ok(_) | Err(TransferError::NotLeader) => return Ok(()),
                Err(TransferError::Nobody) if tries < SUCCESSOR_TRIES => tries += 1,
                Err(error) => return Err(error),
            }
        }
    }

    /// Stops the member, and returns once everything has stopped.
    pub(crate) async fn stop(self) {
        let Self { group, log, fabric, closer, stop } = self;
        drop(stop);
        let _ = closer.await;
        drop((group, fabric));
        log.close().await;
    }
}

/// Waits for `closing`, then stops the tasks, Raft and the fabric, in this order.
async fn close(group: Group, fabric: Fabric, tasks: TaskTracker, closing: CancellationToken) {
    closing.cancelled().await;
    tasks.close();
    // Give watches time to send the reason before their connection is closed.
    let _ = tokio::time::timeout(STOP_TASKS_WITHIN, tasks.wait()).await;
    if let Err(error) = group.raft.shutdown().await {
        warn!(%error, "Raft did not stop cleanly");
    }
    fabric.close().await;
}

/// Updates the deny list in `credentials` whenever this member has applied an entry.
async fn keep_revoked(machine: Machine, credentials: Credentials) {
    let mut progress = machine.feed().progress();
    loop {
        progress.borrow_and_update();
        credentials.revoke(&machine.read_view().revoked);
        if progress.changed().await.is_err() {
            return;
        }
    }
}

pub(crate) fn check_identity(identity: &Identity, member: MemberId) -> Result<(), BindError> {
    let me = &identity.me;
    if me.role == Role::Metadata && me.name.as_str() == member.to_string() {
        return Ok(());
    }
    Err(BindError::WrongIdentity { member, found: format!("{}/{}", me.role, me.name) })
}

pub(crate) fn log_settings(config: &Config) -> LogSettings {
    LogSettings {
        segment_bytes: config.wal.segment.bytes(),
        tail_bytes_max: usize::try_from(config.wal.memory.bytes()).unwrap_or(usize::MAX),
    }
}

/// Opens and recovers the data directory, off the runtime.
async fn open_store(config: &Config, identity: &Identity, metrics: &Metrics) -> Result<Store, StoreError> {
    let path = config.data.clone();
    let owner = Owner { cluster: identity.me.cluster.to_string(), member: config.member };
    let settings = log_settings(config);
    let metrics = metrics.clone();
    let opening = tokio::task::spawn_blocking(move || Store::open(&path, &owner, settings, metrics));
    opening.await.unwrap_or_else(|error| {
        Err(StoreError::io("open", config.data.display().to_string(), std::io::Error::other(error)))
    })
}

fn raft_config(config: &Config) -> Result<Arc<openraft::Config>, BindError> {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let raft = openraft::Config {
        cluster_name: "weft-metadata".to_owned(),
        heartbeat_interval: millis(config.raft.heartbeat),
        election_timeout_min: millis(config.raft.election_min),
        election_timeout_max: millis(config.raft.election_max),
        max_payload_entries: APPEND_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.snapshot.entries),
        // An upper limit: `Maintenance` purges by size, see `snapshot.keep`.
        max_in_snapshot_log_to_keep: config.snapshot.entries,
        purge_batch_size: 1,
        // Entries go to the followers once they are durable here, not only when no more commands are queued.
        broadcast_submitted_on_append: Some(true),
        // Released members have no message for it.
        enable_pre_vote: Some(false),
        // A leader that restarts may have a successor by then, which its election would depose.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    raft.validate().map(Arc::new).map_err(|error| BindError::Raft(error.to_string()))
}

fn start_service(
    config: &Config,
    group: &Group,
    members: MembershipChanges,
    log: &LogStore,
    metrics: &Metrics,
    tasks: &TaskTracker,
    closing: &CancellationToken,
) -> Arc<Service> {
    let liveness = Arc::new(Liveness::new(config.node_lease));
    let maintenance = Maintenance {
        group: group.clone(),
        log: log.clone(),
        liveness: liveness.clone(),
        absent_nodes: AbsentNodes::new(config.endpoint_grace),
        refused: None,
        refusals: OnceAMinute::default(),
        members: members.clone(),
        limits: config.limits(),
        snapshot_bytes: config.snapshot.bytes.bytes(),
        keep_bytes: config.snapshot.keep.bytes(),
        metrics: metrics.clone(),
    };
    tasks.spawn(maintenance.run(closing.clone()));
    Arc::new(Service {
        group: group.clone(),
        log: log.clone(),
        liveness,
        members,
        follow_members: config.follow_members,
        reports: ReportBatcher::start(group.clone(), metrics.clone(), tasks, closing.clone()),
        allowances: Default::default(),
        watches: Arc::new(Watches::new(group.clone(), metrics.clone(), tasks.clone(), closing.clone())),
        proposals: Semaphore::new(PROPOSALS_MAX),
        metrics: metrics.clone(),
    })
}

fn hooks(group: &Group, log: &LogStore) -> Hooks {
    let ready = group.clone();
    let group = group.clone();
    let log = log.clone();
    Hooks {
        ready: Arc::new(move || status::ready(&ready)),
        state: Arc::new(move || {
            serde_json::to_value(status::status(&group, &log)).unwrap_or_else(|error| error.to_string().into())
        }),
    }
}
