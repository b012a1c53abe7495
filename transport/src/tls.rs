//! Mutual TLS 1.3 with ring, for QUIC and for TCP.
//!
//! Sessions are never resumed, so each connection authenticates both ends with their current certificates.

use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, cipher_suite};
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use weft_transport_proto::ALPN;

use crate::Identity;
use crate::trust::Verifier;

/// ring with AES-128-GCM first: on processors with AES instructions it costs 10 to 15 % less than AES-256-GCM, which is
/// rustls' own first choice, and less than half of ChaCha20.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but encrypts blocks faster (docs/adr/0019)")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..ring::default_provider()
    })
}

/// Client side of one connection over QUIC.
pub(crate) fn quic_client(identity: &Identity, verifier: Arc<Verifier>) -> Arc<QuicClientConfig> {
    let config = QuicClientConfig::try_from(client(identity, verifier));
    Arc::new(config.expect("AES-128-GCM, which QUIC begins with, is among the suites"))
}

/// Server side of one connection over QUIC.
pub(crate) fn quic_server(identity: &Identity, verifier: Arc<Verifier>) -> Arc<QuicServerConfig> {
    let config = QuicServerConfig::try_from(server(identity, verifier));
    Arc::new(config.expect("AES-128-GCM, which QUIC begins with, is among the suites"))
}

/// Client side of one connection.
pub(crate) fn client(identity: &Identity, verifier: Arc<Verifier>) -> rustls::ClientConfig {
    let mut config = rustls::ClientConfig::builder_with_provider(Arc::clone(&identity.provider))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3 suites")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.certified))));
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    config
}

/// Server side of one connection.
pub(crate) fn server(identity: &Identity, verifier: Arc<Verifier>) -> rustls::ServerConfig {
    let mut config = rustls::ServerConfig::builder_with_provider(Arc::clone(&identity.provider))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3 suites")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.certified))));
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config
}
