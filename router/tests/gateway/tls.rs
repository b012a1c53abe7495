//! Certificates of the router, its clients and its engines.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::version::TLS12;
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme};
use weft_router::{Config, EngineTlsConfig, Router, TlsConfig};
use weft_service::telemetry::Telemetry;

use crate::cluster::{CHAT, Cluster, chat, endpoint, soon, until};
use crate::engine::Engine;

/// A CA. Its folder contains its certificate, and one that it issued for 127.0.0.1.
pub(crate) struct Authority {
    folder: tempfile::TempDir,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let ca = params.self_signed(&key).unwrap();
        let issuer = Issuer::new(params, key);
        let key = KeyPair::generate().unwrap();
        let cert = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
        let folder = tempfile::tempdir().unwrap();
        for (name, pem) in [("ca.crt", ca.pem()), ("cert.pem", cert.pem()), ("key.pem", key.serialize_pem())] {
            std::fs::write(folder.path().join(name), pem).unwrap();
        }
        Self { folder }
    }

    /// A CA whose own certificate is the one for 127.0.0.1, as `openssl req -x509` makes it.
    fn self_signed() -> Self {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let cert = params.self_signed(&key).unwrap();
        let folder = tempfile::tempdir().unwrap();
        for (name, pem) in [("ca.crt", cert.pem()), ("cert.pem", cert.pem()), ("key.pem", key.serialize_pem())] {
            std::fs::write(folder.path().join(name), pem).unwrap();
        }
        Self { folder }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn chain(&self) -> Vec<CertificateDer<'static>> {
        vec![CertificateDer::from_pem_file(self.path("cert.pem")).unwrap()]
    }

    fn key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::from_pem_file(self.path("key.pem")).unwrap()
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.path("ca.crt")).unwrap()).unwrap();
        roots
    }

    /// Configuration of a server. `clients`: the CA that must have issued its clients' certificates.
    pub(crate) fn server(&self, clients: Option<&Self>) -> ServerConfig {
        let provider = Arc::new(weft_service::tls::provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let builder = match clients {
            None => builder.with_no_client_auth(),
            Some(ca) => builder.with_client_cert_verifier(
                WebPkiClientVerifier::builder_with_provider(Arc::new(ca.roots()), provider).build().unwrap(),
            ),
        };
        builder.with_single_cert(self.chain(), self.key()).unwrap()
    }

    /// Configuration of a client that trusts certificates of `servers`, and shows the certificate of `us`.
    pub(crate) fn client(servers: &Self, us: Option<&Self>) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(Arc::new(weft_service::tls::provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(servers.roots());
        match us {
            None => builder.with_no_client_auth(),
            Some(us) => builder.with_client_auth_cert(us.chain(), us.key()).unwrap(),
        }
    }
}

/// Accepts every certificate.
#[derive(Debug)]
struct Careless;

impl ServerCertVerifier for Careless {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        weft_service::tls::provider().signature_verification_algorithms.supported_schemes()
    }
}

/// An Envoy whose configuration enables TLS without any further settings: up to version 1.2, without ALPN or
/// verification.
pub(crate) fn envoy() -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(Arc::new(weft_service::tls::provider()));
    let builder = builder.with_protocol_versions(&[&TLS12]).unwrap();
    builder.dangerous().with_custom_certificate_verifier(Arc::new(Careless)).with_no_client_auth()
}

/// Status of the router's health page. `None` if the router refuses this client, or the client the router.
async fn health(router: SocketAddr, tls: ClientConfig) -> Option<StatusCode> {
    let socket = TcpStream::connect(router).await.unwrap();
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let stream = TlsConnector::from(Arc::new(tls)).connect(name, socket).await.ok()?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("/health").header("host", "router").body(Empty::<Bytes>::new()).unwrap();
    Some(sender.send_request(request).await.ok()?.status())
}

fn copy(from: &Authority, to: &Path) {
    for name in ["cert.pem", "key.pem"] {
        std::fs::copy(from.path(name), to.join(name)).unwrap();
    }
}

#[tokio::test]
async fn engines_are_used_if_both_certificates_are_valid() {
    let ours = Authority::new();
    let theirs = Authority::new();
    let others = Authority::new();
    let mut engine = Engine::start_tls(theirs.server(Some(&ours))).await;
    let impostor = Engine::start_tls(others.server(None)).await;
    let demanding = Engine::start_tls(theirs.server(Some(&others))).await;
    let cluster = Cluster::of(&[&engine, &impostor, &demanding], |config| {
        for endpoint in &mut config.endpoints {
            endpoint.url = endpoint.url.replace("http://", "https://");
        }
        let cert = Some(ours.path("cert.pem"));
        let key = Some(ours.path("key.pem"));
        config.engine_tls = Some(EngineTlsConfig { ca: theirs.path("ca.crt"), cert, key, name: None });
    })
    .await;
    cluster.metric("weft_router_endpoints{state=\"out\"} 2").await;
    for _ in 0..3 {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        engine.asked().await.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e0");
    }
}

#[tokio::test]
async fn an_engine_may_show_the_very_certificate_that_is_trusted() {
    let trusted = Authority::self_signed();
    let mut engine = Engine::start_tls(trusted.server(None)).await;
    let impostor = Engine::start_tls(Authority::self_signed().server(None)).await;
    let cluster = Cluster::of(&[&engine, &impostor], |config| {
        for endpoint in &mut config.endpoints {
            endpoint.url = endpoint.url.replace("http://", "https://");
        }
        config.engine_tls = Some(EngineTlsConfig { ca: trusted.path("ca.crt"), cert: None, key: None, name: None });
    })
    .await;
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    engine.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e0");
}

/// Anyone with a node's certificate can register endpoints at any address.
#[tokio::test]
async fn engines_of_the_roster_need_a_certificate_if_engine_tls_is_configured() {
    let theirs = Authority::new();
    let plain = Engine::start().await;
    let mut proven = Engine::start_tls(theirs.server(None)).await;
    let cluster = Cluster::of_roster(&[&plain], |config| {
        config.engine_tls = Some(EngineTlsConfig { ca: theirs.path("ca.crt"), cert: None, key: None, name: None });
    })
    .await;
    assert_eq!(cluster.post(CHAT, &chat("hello", false)).await.status(), StatusCode::SERVICE_UNAVAILABLE);
    cluster.directory.put("proven", "n1", &proven.url().replace("http://", "https://"));
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    proven.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "proven");
}

#[tokio::test]
async fn clients_need_a_certificate_and_see_the_routers_latest_one() {
    let ours = Authority::new();
    let renewed = Authority::new();
    let clients = Authority::new();
    let engine = Engine::start().await;
    let folder = tempfile::tempdir().unwrap();
    copy(&ours, folder.path());
    let cluster = Cluster::of(&[&engine], |config| {
        let cert = folder.path().join("cert.pem");
        let key = folder.path().join("key.pem");
        config.tls = Some(TlsConfig { cert, key, client_ca: Some(clients.path("ca.crt")) });
    })
    .await;
    let router = cluster.router.http_addr();
    let seen = async |servers, us| soon(health(router, Authority::client(servers, us))).await;
    assert_eq!(seen(&ours, Some(&clients)).await, Some(StatusCode::OK));
    assert_eq!(seen(&ours, None).await, None, "without a certificate");
    assert_eq!(seen(&ours, Some(&ours)).await, None, "with a certificate of another CA");
    assert_eq!(seen(&renewed, Some(&clients)).await, None, "the renewed certificate is not in place yet");
    copy(&renewed, folder.path());
    soon(async { while seen(&renewed, Some(&clients)).await != Some(StatusCode::OK) {} }).await;
    let is_reported = async || cluster.admin("/state").await.contains("tls: cannot use the new certificate");
    std::fs::write(folder.path().join("key.pem"), "").unwrap();
    until(async || is_reported().await).await;
    copy(&renewed, folder.path());
    until(async || !is_reported().await).await;
}

#[tokio::test]
async fn errors_for_invalid_certificate_files_name_them() {
    let ours = Authority::new();
    let refused = async |tls, engine_tls| {
        let anywhere = "127.0.0.1:0".parse().unwrap();
        let config = Config { http: anywhere, admin: anywhere, tls, engine_tls, ..Config::default() };
        Router::bind(config, &Telemetry::for_tests()).await.unwrap_err().to_string()
    };
    let ca = ours.path("ca.crt");
    let cert = ours.path("cert.pem");
    let key = ours.path("key.pem");
    let error = refused(Some(TlsConfig { cert: key.clone(), key, client_ca: None }), None).await;
    assert!(error.ends_with("key.pem cannot be used: it contains no certificate"), "{error}");
    let error = refused(Some(TlsConfig { cert: cert.clone(), key: ca.clone(), client_ca: None }), None).await;
    assert!(error.ends_with("expected a private key in PEM that is not encrypted"), "{error}");
    let error = refused(None, Some(EngineTlsConfig { ca, cert: Some(cert), key: None, name: None })).await;
    assert!(error.contains("only one of cert and key"), "{error}");
}
