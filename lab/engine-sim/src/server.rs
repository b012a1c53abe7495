//! Runs an engine replica: bind, serve, drain.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::serve::ListenerExt;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use weft_node_client::{AttachConfig, AttachError, NodeClient, Profile};
use weft_service::Boxed;
use weft_service::exit::{self, Fault};
use weft_service::telemetry::Telemetry;
use weft_tokens::{ModelFiles, TokensError};
use weft_types::Incarnation;

use crate::answer::Vocabulary;
use crate::config::{Config, InvalidConfig};
use crate::engine::Engine;
use crate::http::Surface;
use crate::metrics::{Metrics, register_memory};

/// How long a node that refuses the engine is asked again: a minute. Other engines may have to release memory first.
const ADMITTED_WITHIN: Duration = Duration::from_secs(60);

/// Pause before the node is asked again.
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Why an engine could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// A setting is invalid.
    #[error("configuration")]
    Config(#[from] InvalidConfig),
    /// The tokenizer or the chat template cannot be read.
    #[error("model folder {folder}", folder = .folder.display())]
    Model {
        /// The model folder.
        folder: PathBuf,
        /// The error.
        #[source]
        source: TokensError,
    },
    /// The tokenizer has no tokens that the simulated model can generate.
    #[error(
        "model folder {folder}: none of its tokenizer's tokens can be decoded and encoded again, so the simulated \
         model has no words; use a tokenizer that splits words at spaces", folder = .0.display()
    )]
    NoWords(PathBuf),
    /// The HTTP address cannot be bound.
    #[error("cannot listen on {addr}")]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The error.
        #[source]
        source: std::io::Error,
    },
    /// The node refused the engine, or is not available.
    #[error("cannot use the node")]
    Attach(#[from] AttachError),
    /// A metric is already registered, because two engines in one process share a registry.
    #[error("cannot register metrics")]
    Metrics(#[from] prometheus::Error),
}

impl Fault for BindError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Config(_) | Self::Model { .. } | Self::NoWords(_) => exit::CONFIG,
            _ => exit::UNAVAILABLE,
        }
    }
}

/// A running simulated engine.
#[derive(Debug)]
pub struct EngineSim {
    addr: SocketAddr,
    url: String,
    engine: Arc<Engine>,
    node: Option<NodeClient>,
    draining: CancellationToken,
    server: JoinHandle<std::io::Result<()>>,
}

impl EngineSim {
    /// Reads the model, listens, attaches to the node and serves.
    ///
    /// # Errors
    /// If any of these steps fails. No resources remain in use then.
    pub fn bind(config: Config, telemetry: &Telemetry) -> Boxed<'_, Result<Self, BindError>> {
        Box::pin(Self::start(config, telemetry))
    }

    async fn start(config: Config, telemetry: &Telemetry) -> Result<Self, BindError> {
        let settings = config.accelerator()?;
        let folder = &config.model_folder;
        let files = ModelFiles::load(folder).map_err(|source| BindError::Model { folder: folder.clone(), source })?;
        let vocabulary = Vocabulary::of(&files).ok_or_else(|| BindError::NoWords(folder.clone()))?;
        let listen = |source| BindError::Listen { addr: config.addr, source };
        let listener = TcpListener::bind(config.addr).await.map_err(listen)?;
        let addr = listener.local_addr().map_err(listen)?;
        let url = config.url.clone().unwrap_or_else(|| format!("http://{addr}"));
        let metrics = Metrics::register(&telemetry.registry, &config.served_models[0])?;
        if config.tells_memory {
            register_memory(&telemetry.registry, &settings.limits)?;
        }
        let node = attach(&config, &files, &url).await?;
        if let Some(node) = &node {
            let device_blocks = u32::try_from(settings.limits.blocks).unwrap_or(u32::MAX);
            node.set_profile(Profile {
                device_blocks,
                extends_loads: config.load_deadline.is_none(),
                reads_need: false,
            });
            node.computes(settings.tokens_per_s());
        }

        let engine = Engine::new(config, settings, vocabulary, metrics, node.clone());
        let draining = CancellationToken::new();
        let surface = Surface {
            engine: engine.clone(),
            files: Arc::new(files),
            registry: telemetry.registry.clone(),
            cores: Arc::new(Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from))),
            answered: Arc::default(),
            draining: draining.clone(),
        };
        let listener = listener.tap_io(|stream| {
            // Without this, a token's small packet would wait for the next one. An error only makes the engine slower.
            let _ = stream.set_nodelay(true);
        });
        let serve = axum::serve(listener, surface.routes()).with_graceful_shutdown(draining.clone().cancelled_owned());
        let server = tokio::spawn(serve.into_future());
        info!(%addr, endpoint = %engine.config.endpoint, node = node.is_some(), "simulated engine serves");
        Ok(Self { addr, url, engine, node, draining, server })
    }

    /// Bound address of the OpenAI API.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Base URL under which routers reach the engine.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Stops accepting requests, finishes the running ones, stores all queued blocks, and detaches from the node.
    /// Whatever takes longer than `within` is aborted.
    pub fn drain(self, within: Duration) -> Boxed<'static, ()> {
        Box::pin(self.stop(within))
    }

    async fn stop(self, within: Duration) {
        let end = Instant::now() + within;
        self.draining.cancel();
        let abort = self.server.abort_handle();
        if timeout(within, self.server).await.is_err() {
            warn!("requests did not finish within {within:?}: they are aborted");
            abort.abort();
        }
        if timeout_at(end, self.engine.close()).await.is_err() {
            warn!("queued blocks were not stored within {within:?}: they are dropped");
        }
        if let Some(node) = self.node {
            node.detach().await;
        }
    }
}

async fn attach(config: &Config, files: &ModelFiles, url: &str) -> Result<Option<NodeClient>, AttachError> {
    let Some(socket) = config.node_socket.clone() else { return Ok(None) };
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(since_1970.as_millis()).expect("a clock this side of half a billion years");
    let attach = AttachConfig {
        socket,
        endpoint: config.endpoint.clone(),
        url: url.to_owned(),
        incarnation: Incarnation::new(config.incarnation.unwrap_or(now)),
        contract: config.contract(files.tokenizer_digest(), files.template_digest()),
        deadline: config.node_deadline,
    };
    let until = Instant::now() + ADMITTED_WITHIN;
    loop {
        match NodeClient::attach(attach.clone()).await {
            Err(AttachError::Refused { reason, retry: true, .. }) if Instant::now() < until => {
                info!(%reason, "the node refused the engine for now: asking again");
                sleep(ASK_AGAIN_AFTER).await;
            }
            attached => return attached.map(Some),
        }
    }
}
