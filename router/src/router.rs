//! Starts a router as a whole, or fails as a whole, and drains it at the end.

mod built;
mod error;
mod loaded;
mod pages;
mod tokenizers;

use std::io::stdin;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{info, warn};
use weft_engines::discovery::check_file;
use weft_engines::residency::{NoMetadata, Residency};
use weft_metadata_client::{Follower, FollowerMetrics, MetadataClient};
use weft_service::Boxed;
use weft_service::admin::Admin;
use weft_service::config::IdentityFiles;
use weft_service::telemetry::Telemetry;
use weft_transport::{Credentials, Fabric, Identity, Profile};
use weft_types::Role;

use self::built::Built;
pub use self::error::BindError;
use self::loaded::Loaded;
use self::pages::{explain, hooks, started, trace};
use crate::accounting::Outlook;
use crate::config::Config;
use crate::console;
use crate::ext_proc::{self, ExtProcConfig};
use crate::gateway::Gateway;
use crate::listener::Listener;
use crate::lost_engines;
use crate::operators;
use crate::other_routers;
use crate::server::Server;

/// A running router. Dropping it ends it at once; [`Router::drain`] shuts it down gracefully.
#[derive(Debug)]
pub struct Router {
    gateway: Arc<Gateway>,
    server: Server,
    ext_proc: Option<Server>,
    admin: Admin,
    fabric: Option<Fabric>,
    /// Loads the tokenizers that are on this host; `None`: it is done.
    loading: Option<JoinHandle<Result<(), BindError>>>,
    _tasks: DropGuard,
    /// Ends the tasks that keep the certificates up to date.
    _keeping: Option<DropGuard>,
}

/// What connects a router to the metadata group.
struct Metadata {
    client: MetadataClient,
    follower: Follower,
    fabric: Fabric,
}

impl Router {
    /// Binds everything and serves. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// The first problem found; nothing stays bound.
    pub fn bind(config: Config, telemetry: &Telemetry) -> Boxed<'_, Result<Self, BindError>> {
        Box::pin(Self::follow_and_start(config, telemetry))
    }

    /// Checks a configuration, and the files that it names, without binding anything. An `endpoints_file` that cannot
    /// be used is an error here, although a router would start and wait for it.
    ///
    /// # Errors
    /// The first problem found.
    pub fn check(config: &Config) -> Result<(), BindError> {
        if !config.metadata.is_empty() {
            identity(config)?;
        }
        let Loaded { trust, hub, .. } = Loaded::read(config)?;
        config.models.iter().try_for_each(|model| tokenizers::read(model, &hub).map(drop))?;
        let Some(path) = config.endpoints_file.clone() else { return Ok(()) };
        check_file(&path, trust.as_ref()).map_err(|reason| BindError::EndpointsFile { path, reason })
    }

    async fn follow_and_start(config: Config, telemetry: &Telemetry) -> Result<Self, BindError> {
        if config.metadata.is_empty() {
            return Self::start(config, telemetry, Arc::new(NoMetadata::default()), None, stdin()).await;
        }
        let (files, identity) = identity(&config)?;
        let credentials = Credentials::from(&identity);
        let transport = weft_transport::Metrics::register(&telemetry.registry);
        let fabric = Fabric::bind(config.fabric, Profile::Control, &credentials, transport.clone())?;
        let members = config.metadata.clone();
        members.log_unknown();
        let mut client = MetadataClient::new(fabric.clone(), members.to_vec()).with_lookup(move || members.look_up());
        if let Some(folder) = &config.state_dir {
            // Its name keeps a router that moves to another cluster from using what the first one had.
            client = client.with_saved(folder.join(format!("metadata-{}", identity.me.cluster)));
        }
        let metrics = FollowerMetrics::register(&telemetry.registry);
        let follower = match config.follow_models.is_empty() {
            true => client.follow(Some(config.index_bytes), metrics),
            false => client.follow_models(config.follow_models.clone(), Some(config.index_bytes), metrics),
        };
        let stop = CancellationToken::new();
        tokio::spawn(stop.clone().run_until_cancelled_owned(follower.clone().keep_revoked(credentials.clone())));
        tokio::spawn(stop.clone().run_until_cancelled_owned(follower.clone().check_fabric_address(client.clone())));
        let renewing = files.follow(move |pem| credentials.renew(&pem.cert, &pem.key, &pem.ca, &transport));
        tokio::spawn(stop.clone().run_until_cancelled_owned(renewing));
        let keeping = Some(stop.drop_guard());
        let metadata = Metadata { client, follower: follower.clone(), fabric };
        let router = Self::start(config, telemetry, Arc::new(follower), Some(metadata), stdin()).await?;
        Ok(Self { _keeping: keeping, ..router })
    }

    /// As [`Router::bind`], with a directory that the caller provides.
    ///
    /// # Errors
    /// As [`Router::bind`].
    pub fn bind_with(
        config: Config,
        telemetry: &Telemetry,
        residency: Arc<dyn Residency>,
    ) -> Boxed<'_, Result<Self, BindError>> {
        Box::pin(Self::start(config, telemetry, residency, None, stdin()))
    }

    /// `input`: the socket of the clients' port, if it was passed in.
    async fn start(
        config: Config,
        telemetry: &Telemetry,
        residency: Arc<dyn Residency>,
        metadata: Option<Metadata>,
        input: impl AsFd,
    ) -> Result<Self, BindError> {
        let loaded = Loaded::read(&config)?;
        let listener = Listener::open(config.http, input).await?;
        let picker = match config.ext_proc {
            Some(ExtProcConfig { listen: addr, .. }) => {
                let picker_error = move |source| BindError::ExtProc { addr, source };
                Some((TcpListener::bind(addr).await.map_err(picker_error)?, picker_error))
            }
            None => None,
        };

        let stop = CancellationToken::new();
        let ending = stop.clone().drop_guard();
        let rosters = residency.rosters();
        let built = Built::new(&config, loaded, telemetry, residency, metadata.as_ref(), &stop)?;
        let gateway = Arc::clone(&built.gateway);
        gateway.settling.store(listener.is_shared, Ordering::Relaxed);
        let followed = metadata.as_ref().map(|metadata| (&metadata.client, &metadata.follower));
        let mut pages = console::pages(&config.name, &gateway, followed, !config.admin_keys.is_empty());
        pages.extend([explain(&gateway), started(&gateway), trace(&gateway)]);
        if metadata.is_none() && !config.routers.is_empty() {
            pages.extend(other_routers::pages(&gateway));
        }
        let fabric = metadata.as_ref().map(|metadata| metadata.fabric.clone());
        let reporting = Arc::clone(&gateway);
        let gather = move |span| other_routers::gather(fabric.clone(), Arc::clone(&reporting), span);
        pages.extend(weft_report::pages(gather.clone()));
        tokio::spawn(stop.clone().run_until_cancelled_owned(Outlook::register(&telemetry.registry).follow(gather)));
        let actions = operators::actions(&config.admin_keys, &gateway);
        let admin = Admin::bind_with(
            config.admin,
            telemetry,
            hooks(&config.name, &gateway, listener.is_shared),
            pages,
            actions,
        )
        .await?;

        let tls = built.tls.clone();
        let limits = &config.limits;
        let http_error = |source| BindError::Http { addr: config.http, source };
        let server = Server::start(listener, tls, Arc::clone(&gateway), limits).map_err(http_error)?;
        let picker = picker.map(|(listener, error)| {
            let tls = built.tls.clone();
            let ca = built.gateway_ca.clone();
            ext_proc::start(listener, tls, ca, Arc::clone(&gateway)).map_err(error)
        });
        if let Some(Metadata { client, .. }) = &metadata {
            let removing =
                lost_engines::remove(Arc::clone(&gateway), client.clone(), rosters, config.health.lost_after);
            tokio::spawn(stop.clone().run_until_cancelled_owned(removing));
        }
        let (follower, fabric) = metadata.map(|metadata| (metadata.follower, metadata.fabric)).unzip();
        let loading = Some(built.run(config.health, follower, &stop));
        other_routers::follow(fabric.clone(), &config.routers, &gateway, &stop);
        info!(http = %server.addr(), admin = %admin.addr(), "router serves");
        let ext_proc = picker.transpose()?;
        Ok(Self { gateway, server, ext_proc, admin, fabric, loading, _tasks: ending, _keeping: None })
    }

    /// Waits until the tokenizers that are on this host are loaded. The router serves without them until then.
    ///
    /// # Errors
    /// The files of a model cannot be used.
    pub async fn loaded(&mut self) -> Result<(), BindError> {
        if let Some(loading) = &mut self.loading {
            let loaded = loading.await.expect("it does not panic, and nobody aborts it");
            self.loading = None;
            loaded?;
        }
        let mut has_tokenizers = self.gateway.has_tokenizers.subscribe();
        has_tokenizers.wait_for(|has| *has).await.expect("the gateway has the sender");
        Ok(())
    }

    /// Address that clients connect to.
    #[must_use]
    pub fn http_addr(&self) -> SocketAddr {
        self.server.addr()
    }

    /// Address that gateways connect to, if there is an endpoint picker.
    #[must_use]
    pub fn ext_proc_addr(&self) -> Option<SocketAddr> {
        self.ext_proc.as_ref().map(Server::addr)
    }

    /// Address of the admin port.
    #[must_use]
    pub fn admin_addr(&self) -> SocketAddr {
        self.admin.addr()
    }

    /// Stops taking requests, waits for those in flight for at most `within`, cuts off the rest, and closes. Streams
    /// that are cut off end with an error event.
    pub fn drain(self, within: Duration) -> Boxed<'static, ()> {
        Box::pin(self.end(within))
    }

    async fn end(self, within: Duration) {
        self.gateway.draining.store(true, Ordering::Relaxed);
        let servers = || std::iter::once(&self.server).chain(&self.ext_proc);
        if join_all(servers().map(|server| server.drain(within))).await.contains(&false) {
            warn!("requests were still in flight after {within:?}: aborting them");
            self.gateway.places.close();
        }
        join_all(servers().map(Server::cut_off)).await;
        self.gateway.traces.end().await;
        if let Some(fabric) = &self.fabric {
            fabric.close().await;
        }
    }
}

/// The gateway of a router without its background tasks: engines are neither probed nor asked for their models.
#[cfg(feature = "testing")]
pub(crate) fn gateway(config: &Config) -> Result<Arc<Gateway>, BindError> {
    let loaded = Loaded::read(config)?;
    let telemetry = Telemetry::for_tests();
    let stop = CancellationToken::new();
    Ok(Built::new(config, loaded, &telemetry, Arc::new(NoMetadata::default()), None, &stop)?.gateway)
}

/// The router's identity, and the files that it is in.
fn identity(config: &Config) -> Result<(IdentityFiles, Identity), BindError> {
    let files = config.identity.clone().ok_or(BindError::NoIdentity)?;
    let pem = files.read()?;
    let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca)?;
    let me = &identity.me;
    if me.role != Role::Router || me.name != config.name {
        return Err(BindError::WrongIdentity { role: me.role, name: me.name.clone(), router: config.name.clone() });
    }
    Ok((files, identity))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use weft_service::testing::in_time;

    use super::*;
    use crate::config::HealthConfig;

    /// An engine that does not run. The tests do not need it to.
    const ENGINE: &str = "id = 'e0'\nurl = 'http://127.0.0.1:9'\nmodels = ['m']";

    /// A router that this port is passed to, as if in a new process.
    async fn router(port: &TcpListener, engines: &[&str]) -> Router {
        let config = Config {
            http: port.local_addr().unwrap(),
            admin: "127.0.0.1:0".parse().unwrap(),
            endpoints: engines.iter().map(|engine| toml::from_str(engine).unwrap()).collect(),
            health: HealthConfig { every: Duration::from_secs(3600), ..HealthConfig::default() },
            ..Config::default()
        };
        Router::start(config, &Telemetry::for_tests(), Arc::new(NoMetadata::default()), None, port).await.unwrap()
    }

    async fn asked(mut client: TcpStream, path: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nhost: r\r\nconnection: close\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        in_time("an answer", client.read_to_string(&mut answer)).await.unwrap();
        answer
    }

    async fn is_served(client: TcpStream) {
        let answer = asked(client, "/v1/models").await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    }

    #[test]
    fn a_check_reads_the_file_that_lists_engines() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("engines.toml");
        let config = Config { endpoints_file: Some(file.clone()), ..Config::default() };
        let refused = || Router::check(&config).unwrap_err().to_string();
        assert!(refused().contains("engines.toml cannot be used"));
        std::fs::write(&file, "").unwrap();
        assert!(refused().contains("write `endpoints = []`"));
        std::fs::write(&file, "[[endpoints]]\nid = 'a'\nurl = 'http://a'\nkey_file = '/nowhere/a.key'").unwrap();
        assert!(refused().contains("key_file /nowhere/a.key: "));
        std::fs::write(&file, "endpoints = []").unwrap();
        Router::check(&config).unwrap();
    }

    #[tokio::test]
    async fn a_router_is_ready_once_it_takes_clients_and_waits_for_no_engine_for_ever() {
        let port = TcpListener::bind("127.0.0.1:0").unwrap();
        // It accepts connections, so that it is not known to be out.
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let engine = format!("id = 'e0'\nurl = 'http://{}'\nmodels = ['m']", silent.local_addr().unwrap());
        let router = router(&port, &[&engine, "id = 'untold'\nurl = 'http://127.0.0.1:9'"]).await;
        let ready = async || asked(TcpStream::connect(router.admin_addr()).await.unwrap(), "/ready").await;
        let waits = ready().await;
        assert!(waits.starts_with("HTTP/1.1 503 ") && waits.contains("not accepting clients yet"), "{waits}");
        is_served(TcpStream::connect(port.local_addr().unwrap()).await.unwrap()).await;
        let takes = ready().await;
        assert!(takes.starts_with("HTTP/1.1 200 "), "{takes}");
    }

    #[tokio::test]
    async fn a_router_leaves_its_port_to_the_next_and_no_client_notices() {
        let port = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = async || TcpStream::connect(port.local_addr().unwrap()).await.unwrap();
        let first = router(&port, &[ENGINE]).await;
        let late = client().await;
        // Once this is served, the first router has also accepted the earlier connection.
        is_served(client().await).await;
        let _next = router(&port, &[ENGINE]).await;
        let draining = tokio::spawn(first.drain(Duration::from_secs(60)));
        is_served(late).await;
        for _ in 0..20 {
            is_served(client().await).await;
        }
        in_time("the end of the first", draining).await.unwrap();
        is_served(client().await).await;
    }
}
