//! The cryptography of TLS with other software: clients, engines, Kubernetes and object storage.

use rustls::crypto::{CryptoProvider, ring};

/// ring's algorithms.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but encrypts blocks faster (docs/adr/0019)")]
pub fn provider() -> CryptoProvider {
    ring::default_provider()
}
