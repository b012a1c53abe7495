//! `weft injector`: the server of the admission webhook. It keeps nothing, so any number may run. While none does, pods start
//! without weft.

mod ca_bundle;
mod review;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use weft_engines::tls::{ServerTls, TlsConfig};
use weft_service::accept::AcceptBackoff;
use weft_service::admin::{Admin, Hooks};
use weft_service::exit::Stopped;
use weft_service::run::{RoleArgs, run};
use weft_service::shutdown;

use self::review::Reviewer;
use crate::api::ApiServer;

/// Reviews at a time, each on a connection of its own. Further ones wait in the socket's backlog.
const CONNECTIONS_MAX: usize = 64;
/// The chart has the API server give up after this time.
const CONNECTION_WITHIN: Duration = Duration::from_secs(10);
/// The API server takes objects of up to 3 MiB.
const REVIEW_BYTES_MAX: usize = 4 << 20;

/// Arguments of `weft injector`.
#[derive(Debug, clap::Args)]
pub struct InjectorArgs {
    /// Address for the API server.
    #[arg(long, default_value = "127.0.0.1:7430")]
    listen: SocketAddr,
    /// Address for health probes and metrics.
    #[arg(long, default_value = "127.0.0.1:7431")]
    admin: SocketAddr,
    #[command(flatten)]
    certificate: CertificateArgs,
    #[command(flatten)]
    reviewer: Reviewer,
    #[command(flatten)]
    role: RoleArgs,
}

/// Where the certificate for the API server comes from.
#[derive(Debug, clap::Args)]
struct CertificateArgs {
    /// Folder with the certificate for the API server, in `tls.crt` and `tls.key`. Changes take effect within seconds.
    #[arg(long, value_name = "FOLDER", required_unless_present = "webhook", conflicts_with = "webhook")]
    tls: Option<PathBuf>,
    /// Instead of --tls: makes a certificate, and adds it to the webhook configuration of this name.
    #[arg(long, value_name = "NAME", requires = "host")]
    webhook: Option<String>,
    /// Name for which that certificate is made: SERVICE.NAMESPACE.svc.
    #[arg(long, value_name = "NAME", requires = "webhook")]
    host: Option<String>,
}

impl CertificateArgs {
    async fn open(self, api: &ApiServer) -> anyhow::Result<Arc<ServerTls>> {
        let Some(folder) = self.tls else {
            let (webhook, host) = self.webhook.zip(self.host).context("expected --tls, or --webhook and --host")?;
            return ca_bundle::join(api.clone(), &webhook, &host).await.map(Arc::new);
        };
        let files = TlsConfig { cert: folder.join("tls.crt"), key: folder.join("tls.key"), client_ca: None };
        let tls = Arc::new(ServerTls::new(files)?);
        tokio::spawn(Arc::clone(&tls).follow(Arc::default()));
        Ok(tls)
    }
}

/// Serves until a signal comes. Its only settings are those of the log.
pub async fn serve(args: InjectorArgs) -> ExitCode {
    let InjectorArgs { listen, admin, certificate, reviewer, role } = args;
    run("injector", &role, async |_: IgnoredAny, telemetry| {
        let tls = certificate.open(&reviewer.api).await.map_err(Stopped::unavailable)?;
        let listener = TcpListener::bind(listen).await;
        let listener = listener.map_err(|error| Stopped::unavailable(format!("cannot listen on {listen}: {error}")))?;
        let hooks = Hooks { ready: Arc::new(|| Ok(())), state: Arc::new(|| json!({"role": "injector"})) };
        let _admin = Admin::bind(admin, &telemetry, hooks).await.map_err(Stopped::unavailable)?;
        tracing::info!(%listen, "injector serves");
        tokio::spawn(accept(listener, tls, Arc::new(reviewer)));
        shutdown::signal().await.map_err(Stopped::unavailable)
    })
    .await
}

async fn accept(listener: TcpListener, tls: Arc<ServerTls>, reviewer: Arc<Reviewer>) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let backoff = AcceptBackoff::new("the API server");
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        match listener.accept().await {
            Ok((socket, _)) => {
                let serving = timeout(CONNECTION_WITHIN, connection(socket, Arc::clone(&tls), Arc::clone(&reviewer)));
                tokio::spawn(async move {
                    if let Ok(Err(error)) = serving.await {
                        tracing::debug!("a connection has failed: {error:#}");
                    }
                    drop(place);
                });
            }
            Err(error) => backoff.pause(&error).await,
        }
    }
}

/// Serves one review. The API server would reuse an open connection while this pod terminates.
async fn connection(socket: TcpStream, tls: Arc<ServerTls>, reviewer: Arc<Reviewer>) -> anyhow::Result<()> {
    let stream = TokioIo::new(tls.accept(socket).await?);
    let service = service_fn(|request| respond(&reviewer, request));
    Ok(http1::Builder::new().keep_alive(false).serve_connection(stream, service).await?)
}

async fn respond(reviewer: &Reviewer, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let body = Limited::new(request.into_body(), REVIEW_BYTES_MAX).collect().await.ok();
    let review = body.and_then(|body| serde_json::from_slice::<Value>(&body.to_bytes()).ok());
    let (status, body) = match review.filter(|review| review["request"]["uid"].is_string()) {
        Some(review) => (StatusCode::OK, reviewer.review(&review["request"]).await),
        None => (StatusCode::BAD_REQUEST, json!({"message": "expected an AdmissionReview of at most 4 MiB"})),
    };
    let mut response = Response::new(Full::from(body.to_string()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}
