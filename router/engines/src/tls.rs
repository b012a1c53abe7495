//! TLS for HTTP with clients, gateways and engines. Certificates are reloaded when their files change.
//!
//! This is only for HTTP. The fabric between weft's own processes has other certificates.

mod listed;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use arc_swap::ArcSwap;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::{ServerConfig, WantsServerCert, WebPkiClientVerifier};
use tokio_rustls::rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;
use weft_service::certs::has_expired;
use weft_service::renewal;
use weft_service::run::chain;

use self::listed::ListedOrSigned;
use crate::faults::Faults;

/// A connection, with TLS or without.
pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// TLS with clients.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// PEM file with the certificate chain that the router shows to clients. Changes of this file, and of the others
    /// here, take effect within seconds.
    pub cert: PathBuf,
    /// PEM file with the certificate's private key.
    pub key: PathBuf,
    /// PEM file with CA certificates: a client has to show a certificate that one of these CAs signed. Default none:
    /// clients need no certificate, only an API key.
    pub client_ca: Option<PathBuf>,
}

/// TLS with engines that have `https://` URLs.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EngineTlsConfig {
    /// PEM file with the certificates of the CAs that sign engines' certificates, or with the engines' own, if
    /// these are self-signed.
    pub ca: PathBuf,
    /// PEM file with the certificate chain that the router shows to engines that ask for one. Default none.
    pub cert: Option<PathBuf>,
    /// PEM file with that certificate's private key. Default none.
    pub key: Option<PathBuf>,
    /// Name that engines' certificates have to be issued for. Default: the host in each engine's URL.
    pub name: Option<String>,
}

/// Why TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {path}: expected a PEM file", path = .path.display())]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// What went wrong.
        #[source]
        source: io::Error,
    },
    /// A file has invalid content, or does not match the others.
    #[error("{path} cannot be used: {reason}", path = .path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A certificate without its key, or a key without its certificate.
    #[error("engine_tls has only one of cert and key: expected both, or neither")]
    Half,
    /// No certificate can be issued for the configured name.
    #[error("engine_tls.name is '{name}': expected the name in the engines' certificates, such as engines.example.com")]
    Name {
        /// The configured name.
        name: String,
        /// What is wrong with it.
        #[source]
        source: InvalidDnsNameError,
    },
}

/// TLS on a port, for clients or for gateways.
#[derive(Debug)]
pub struct ServerTls(Renewed<ServerConfig>);

/// The CAs whose certificates gateways have to show.
#[derive(Debug)]
pub struct GatewayCa(Renewed<RootCertStore>);

/// Which certificates an engine may show.
#[derive(Debug)]
pub struct Trust {
    name: Option<ServerName<'static>>,
    config: Renewed<ClientConfig>,
}

/// A configuration that was made from files, and is made again when they change.
struct Renewed<C> {
    files: Vec<PathBuf>,
    /// The file of these with the certificate that the router shows, if it shows one, and the one in use.
    shown: Option<(PathBuf, ArcSwap<CertificateDer<'static>>)>,
    read: Box<dyn Fn() -> Result<Arc<C>, TlsError> + Send + Sync>,
    now: ArcSwap<C>,
}

impl ServerTls {
    /// Reads the files, which have to be valid.
    pub fn new(files: TlsConfig) -> Result<Self, TlsError> {
        let TlsConfig { cert, key, client_ca } = files.clone();
        Renewed::new(Some(cert), [Some(key), client_ca], move || server(&files)).map(Self)
    }

    /// TLS with a self-signed certificate, for gateways, which do not check it.
    pub fn self_signed() -> Self {
        Self::self_signed_for("weft").expect("a key signs a name").0
    }

    /// TLS with a new self-signed certificate for a host, and that certificate as PEM. `None`: the name is invalid.
    pub fn self_signed_for(host: &str) -> Option<(Self, String)> {
        let made = rcgen::generate_simple_self_signed([host.to_owned()]).ok()?;
        let pem = made.cert.pem();
        let chain = vec![made.cert.into()];
        let key = made.signing_key.into();
        let config = server_builder(None).with_single_cert(chain, key);
        let config = Arc::new(config.expect("the key is the certificate's"));
        let now = ArcSwap::new(Arc::clone(&config));
        let read = Box::new(move || Ok(Arc::clone(&config)));
        Some((Self(Renewed { files: Vec::new(), shown: None, read, now }), pem))
    }

    /// Does the TLS handshake with a client.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        handshake(self.0.now.load_full(), socket).await
    }

    /// Does the TLS handshake with a gateway, which speaks HTTP/2. Without `ca`, gateways need neither a certificate nor
    /// TLS.
    pub async fn accept_gateway(&self, ca: Option<&GatewayCa>, socket: TcpStream) -> io::Result<Stream> {
        let mut first = [0];
        socket.peek(&mut first).await?;
        if first != [HANDSHAKE] {
            return match ca {
                None => Ok(Either::Left(socket)),
                Some(_) => Err(io::Error::other("expected TLS, since `ext_proc.client_ca` is set")),
            };
        }
        let certificate = Arc::clone(&self.0.now.load().cert_resolver);
        let mut config = server_builder(ca.map(|ca| ca.0.now.load_full())).with_cert_resolver(certificate);
        config.alpn_protocols = vec![HTTP_2.to_vec()];
        handshake(Arc::new(config), socket).await
    }

    /// Reloads certificates when their files change, until dropped. Open connections stay.
    pub async fn follow(self: Arc<Self>, faults: Arc<Faults>) {
        self.0.follow("tls", &faults).await;
    }
}

impl GatewayCa {
    /// Reads the file, which has to be valid.
    pub fn new(file: PathBuf) -> Result<Self, TlsError> {
        Renewed::new(None, [Some(file.clone()), None], move || roots(&file)).map(Self)
    }

    /// As [`ServerTls::follow`].
    pub async fn follow(self: Arc<Self>, faults: Arc<Faults>) {
        self.0.follow("ext_proc.client_ca", &faults).await;
    }
}

impl Trust {
    /// Reads the files, which have to be valid.
    pub fn new(files: EngineTlsConfig) -> Result<Self, TlsError> {
        let name = files.name.clone().map(|name| match ServerName::try_from(name.clone()) {
            Ok(name) => Ok(name),
            Err(source) => Err(TlsError::Name { name, source }),
        });
        let EngineTlsConfig { ca, cert, key, .. } = files.clone();
        Ok(Self { name: name.transpose()?, config: Renewed::new(cert, [Some(ca), key], move || client(&files))? })
    }

    /// Does the TLS handshake with an engine, which has to show a certificate for `host` or for the configured name.
    pub async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<Stream> {
        let name = match &self.name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
        };
        let connected = TlsConnector::from(self.config.now.load_full()).connect(name, socket).await?;
        Ok(Either::Right(Box::new(connected.into())))
    }

    /// As [`ServerTls::follow`].
    pub async fn follow(self: Arc<Self>, faults: Arc<Faults>) {
        self.config.follow("engine_tls", &faults).await;
    }
}

impl<C> Renewed<C> {
    fn new(
        shown: Option<PathBuf>,
        others: [Option<PathBuf>; 2],
        read: impl Fn() -> Result<Arc<C>, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        let now = ArcSwap::new(read()?);
        let files = shown.iter().cloned().chain(others.into_iter().flatten()).collect();
        let shown = shown.map(|path| {
            let in_use = ArcSwap::from_pointee(certificates(&path)?.swap_remove(0));
            Ok((path, in_use))
        });
        Ok(Self { files, shown: shown.transpose()?, read: Box::new(read), now })
    }

    /// `setting`: the one that names the files, for faults.
    async fn follow(&self, setting: &'static str, faults: &Faults) {
        let files: Vec<&Path> = self.files.iter().map(PathBuf::as_path).collect();
        let take = || self.renew().map_err(|error| chain(&error));
        renewal::follow(&files, take, |fault| faults.set(setting, fault)).await;
    }

    /// Reads the files again. An expired certificate does not replace one that is still valid.
    fn renew(&self) -> Result<(), TlsError> {
        let config = (self.read)()?;
        if let Some((path, in_use)) = &self.shown {
            let certificate = certificates(path)?.swap_remove(0);
            if has_expired(&certificate) && !has_expired(&in_use.load()) {
                return Err(unfit(path, &"it has expired"));
            }
            in_use.store(Arc::new(certificate));
        }
        self.now.store(config);
        Ok(())
    }
}

/// Shows only the paths of the files: there is a private key in the configuration.
impl<C> fmt::Debug for Renewed<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewed").field("files", &self.files).finish_non_exhaustive()
    }
}

async fn handshake(config: Arc<ServerConfig>, socket: TcpStream) -> io::Result<Stream> {
    let accepted = TlsAcceptor::from(config).accept(socket).await?;
    Ok(Either::Right(Box::new(accepted.into())))
}

/// Begins the configuration of a server whose clients have to show a certificate that one of `roots` signed; `None`:
/// they need no certificate.
fn server_builder(roots: Option<Arc<RootCertStore>>) -> ConfigBuilder<ServerConfig, WantsServerCert> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("ring speaks every version that is on by default");
    let Some(roots) = roots else { return builder.with_no_client_auth() };
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
    builder.with_client_cert_verifier(verifier.expect("there is a root, and no revocation list"))
}

fn server(files: &TlsConfig) -> Result<Arc<ServerConfig>, TlsError> {
    let builder = server_builder(files.client_ca.as_deref().map(roots).transpose()?);
    let chain = certificates(&files.cert)?;
    let key = key(&files.key)?;
    let mut config = builder.with_single_cert(chain, key).map_err(|error| unfit(&files.cert, &error))?;
    config.alpn_protocols = vec![HTTP_1.to_vec()];
    Ok(Arc::new(config))
}

fn client(files: &EngineTlsConfig) -> Result<Arc<ClientConfig>, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("ring speaks every version that is on by default");
    let signed = WebPkiServerVerifier::builder_with_provider(roots(&files.ca)?, provider()).build();
    let signed = signed.expect("there is a root, and no revocation list");
    let verifier = ListedOrSigned { listed: certificates(&files.ca)?, signed };
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match (&files.cert, &files.key) {
        (None, None) => builder.with_no_client_auth(),
        (Some(cert), Some(file)) => {
            builder.with_client_auth_cert(certificates(cert)?, key(file)?).map_err(|error| unfit(cert, &error))?
        }
        _ => return Err(TlsError::Half),
    };
    config.alpn_protocols = vec![HTTP_1.to_vec()];
    Ok(Arc::new(config))
}

/// ALPN name of the protocol for clients and engines.
const HTTP_1: &[u8] = b"http/1.1";
/// ALPN name of the protocol for gateways.
const HTTP_2: &[u8] = b"h2";
/// First byte of a TLS connection. HTTP/2 without TLS begins with a `P`.
const HANDSHAKE: u8 = 0x16;

fn provider() -> Arc<CryptoProvider> {
    Arc::new(weft_service::tls::provider())
}

/// The CAs in a file, of which there is at least one.
fn roots(path: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for root in certificates(path)? {
        roots.add(root).map_err(|error| unfit(path, &error))?;
    }
    Ok(Arc::new(roots))
}

/// All certificates in a file, of which there has to be at least one.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    match all {
        Ok(all) if all.is_empty() => Err(unfit(path, &"it contains no certificate")),
        Ok(all) => Ok(all),
        Err(error) => Err(unfit(path, &error)),
    }
}

fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(&read(path)?).map_err(|error| match error {
        pem::Error::NoItemsFound => unfit(path, &"expected a private key in PEM that is not encrypted"),
        error => unfit(path, &error),
    })
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|source| TlsError::Read { path: path.to_owned(), source })
}

fn unfit(path: &Path, reason: &dyn fmt::Display) -> TlsError {
    TlsError::File { path: path.to_owned(), reason: reason.to_string() }
}
