//! TLS in front of the Redis port: its certificate, which is replaced when its files change, and the handshake.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::{Error, ServerConfig};
use tokio_rustls::server::TlsStream;
use weft_service::certs::has_expired;
use weft_service::renewal;

use super::RespFault;
use super::config::RespTls;

/// The certificate that new clients are shown.
pub(super) struct Tls {
    files: RespTls,
    shown: Mutex<Shown>,
}

struct Shown {
    certificate: CertificateDer<'static>,
    acceptor: TlsAcceptor,
}

impl Tls {
    /// Loads the certificate and its key.
    pub(super) fn new(files: &RespTls) -> Result<Self, RespFault> {
        Ok(Self { files: files.clone(), shown: Mutex::new(load(files)?) })
    }

    /// Performs the TLS handshake, which times out at `by`.
    pub(super) async fn handshake(&self, stream: TcpStream, by: Instant) -> io::Result<TlsStream<TcpStream>> {
        let acceptor = self.shown.lock().acceptor.clone();
        timeout_at(by, acceptor.accept(stream)).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Loads the certificate again when its files change, until dropped. Open connections stay.
    pub(super) async fn follow(self: Arc<Self>) {
        let report = |fault: Option<String>| {
            if let Some(fault) = fault {
                tracing::warn!("the Redis port {fault}");
            }
        };
        let renew = || self.renew().map_err(|fault| fault.to_string());
        renewal::follow(&[&self.files.cert, &self.files.key], renew, report).await;
    }

    /// An expired certificate does not replace one that is still valid.
    fn renew(&self) -> Result<(), RespFault> {
        let new = load(&self.files)?;
        let mut shown = self.shown.lock();
        if has_expired(&new.certificate) && !has_expired(&shown.certificate) {
            return Err(unfit(&self.files.cert, &"it has expired"));
        }
        *shown = new;
        Ok(())
    }
}

fn load(files: &RespTls) -> Result<Shown, RespFault> {
    let read = |path: &PathBuf| fs::read(path).map_err(|source| RespFault::File { path: path.clone(), source });
    let chain = CertificateDer::pem_slice_iter(&read(&files.cert)?)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| unfit(&files.cert, &error))?;
    let Some(certificate) = chain.first().cloned() else {
        return Err(unfit(&files.cert, &"it contains no certificate: expected PEM"));
    };
    let key = PrivateKeyDer::from_pem_slice(&read(&files.key)?).map_err(|error| unfit(&files.key, &error))?;
    let config = ServerConfig::builder_with_provider(Arc::new(weft_service::tls::provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| match error {
            Error::InconsistentKeys(_) => {
                unfit(&files.cert, &format!("its key is not that in {}", files.key.display()))
            }
            error => unfit(&files.cert, &error),
        })?;
    Ok(Shown { certificate, acceptor: TlsAcceptor::from(Arc::new(config)) })
}

fn unfit(path: &Path, reason: &dyn std::fmt::Display) -> RespFault {
    RespFault::Tls(format!("{}: {reason}", path.display()))
}

#[cfg(test)]
mod tests {
    use tempfile::{NamedTempFile, TempDir};

    use super::*;

    #[test]
    fn a_file_without_a_certificate_is_named() {
        let empty = NamedTempFile::new().unwrap();
        let cert = empty.path().to_owned();
        let key = "/nowhere".into();
        let Err(error) = Tls::new(&RespTls { cert, key }) else { panic!("clients would be shown nothing") };
        assert!(error.to_string().contains("it contains no certificate"), "{error}");
    }

    #[test]
    fn files_that_cannot_be_used_keep_the_certificate_and_are_named() {
        let folder = TempDir::new().unwrap();
        let files = RespTls { cert: folder.path().join("tls.crt"), key: folder.path().join("tls.key") };
        let issue = |last_year: i32| {
            let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
            let key = rcgen::KeyPair::generate().unwrap();
            (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
        };
        let write = |cert: &str, key: &str| {
            fs::write(&files.cert, cert).unwrap();
            fs::write(&files.key, key).unwrap();
        };
        let [old, new] = [issue(4000), issue(4000)];
        let expired = issue(2000);
        write(&old.0, &old.1);
        let tls = Tls::new(&files).unwrap();
        let shown = || tls.shown.lock().certificate.clone();
        let before = shown();
        for (cert, key, named) in [
            (&new.0[..], &old.1[..], "tls.crt: its key is not that in "),
            (&old.0, &new.1, "tls.crt: its key is not that in "),
            (&new.0[..new.0.len() / 2], &new.1, "tls.crt"),
            (&new.0, &new.1[..new.1.len() / 2], "tls.key"),
            (&expired.0, &expired.1, "tls.crt: it has expired"),
        ] {
            write(cert, key);
            let said = tls.renew().unwrap_err().to_string();
            assert!(said.contains(named) && shown() == before, "{said}");
        }
        write(&new.0, &new.1);
        tls.renew().unwrap();
        assert!(shown() != before);
    }
}
