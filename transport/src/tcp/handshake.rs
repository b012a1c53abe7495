//! The TLS handshake and the version handshake of a TCP connection. They use rustls' unbuffered API, which reads nothing
//! ahead on its own, and then hands over its keys.

use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus};
use rustls::{CommonState, ExtractedSecrets, Tls13CipherSuite};
use rustls_pki_types::CertificateDer;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use weft_transport_proto::{Frame, ProtocolError, VersionRange};

use super::error::TcpError;
use super::incoming::Incoming;
use crate::metrics::TcpMetrics;

/// Client or server side of a TLS connection.
pub(super) trait Side: Send + 'static {
    type Data;

    fn process<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data>;

    fn state(&self) -> &CommonState;

    fn into_secrets(self) -> Result<ExtractedSecrets, rustls::Error>;
}

impl Side for UnbufferedClientConnection {
    type Data = ClientConnectionData;

    fn process<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(incoming)
    }

    fn state(&self) -> &CommonState {
        self
    }

    fn into_secrets(self) -> Result<ExtractedSecrets, rustls::Error> {
        Ok(self.dangerous_into_kernel_connection()?.0)
    }
}

impl Side for UnbufferedServerConnection {
    type Data = ServerConnectionData;

    fn process<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(incoming)
    }

    fn state(&self) -> &CommonState {
        self
    }

    fn into_secrets(self) -> Result<ExtractedSecrets, rustls::Error> {
        Ok(self.dangerous_into_kernel_connection()?.0)
    }
}

/// A socket with what was read from it, but not used yet.
pub(super) struct Wire {
    pub(super) tcp: TcpStream,
    pub(super) incoming: Incoming,
    /// Plaintext.
    pub(super) plain: Vec<u8>,
    pub(super) metrics: TcpMetrics,
}

/// A connection after both handshakes.
pub(super) struct Greeted {
    pub(super) wire: Wire,
    /// The agreed version of the protocol.
    pub(super) version: u16,
    /// The peer's certificate chain, its own certificate first.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) suite: &'static Tls13CipherSuite,
    pub(super) secrets: ExtractedSecrets,
}

struct Handshake<S> {
    wire: Wire,
    tls: S,
    /// Records to be written.
    outgoing: Vec<u8>,
}

/// Runs both handshakes. `read_bytes`: most bytes that are read at once, also later.
pub(super) async fn greet(
    tcp: TcpStream,
    tls: impl Side,
    ours: VersionRange,
    read_bytes: usize,
    metrics: TcpMetrics,
) -> Result<Greeted, TcpError> {
    // Data is written in large pieces already, so there is nothing to coalesce.
    tcp.set_nodelay(true)?;
    let wire = Wire { tcp, incoming: Incoming::new(read_bytes), plain: Vec::new(), metrics };
    let mut handshake = Handshake { wire, tls, outgoing: Vec::new() };
    while !handshake.decrypt_and_reply().await? {
        handshake.fill().await?;
    }
    while !handshake.encrypt(&Frame::Hello(ours).encode())? {}
    handshake.flush().await?;
    while handshake.wire.plain.len() < Frame::LEN {
        handshake.fill().await?;
        handshake.decrypt_and_reply().await?;
    }
    let Handshake { mut wire, tls, .. } = handshake;
    let hello: Vec<u8> = wire.plain.drain(..Frame::LEN).collect();
    let version = match Frame::decode(hello.as_slice().try_into().expect("as many were drained"))? {
        Frame::Hello(theirs) => ours.agree(theirs)?,
        other => return Err(ProtocolError::UnexpectedFrame { expected: "Hello", got: other.kind() }.into()),
    };
    let certificates = tls.state().peer_certificates().unwrap_or_default().to_vec();
    let suite = tls.state().negotiated_cipher_suite().and_then(|suite| suite.tls13()).expect("only TLS 1.3 is offered");
    Ok(Greeted { wire, version, certificates, suite, secrets: tls.into_secrets()? })
}

impl<S: Side> Handshake<S> {
    async fn fill(&mut self) -> Result<(), TcpError> {
        let read = self.wire.incoming.fill(&mut self.wire.tcp).await?;
        self.wire.metrics.received(read);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), TcpError> {
        self.wire.tcp.write_all(&self.outgoing).await?;
        self.wire.metrics.sent(std::mem::take(&mut self.outgoing).len());
        Ok(())
    }

    /// Processes the records that have come. Returns whether the TLS handshake is done.
    async fn decrypt_and_reply(&mut self) -> Result<bool, TcpError> {
        let is_open = self.decrypt();
        // Also on failure, so that the peer gets the alert.
        self.flush().await?;
        is_open
    }

    fn decrypt(&mut self) -> Result<bool, TcpError> {
        loop {
            let UnbufferedStatus { mut discard, state, .. } = self.tls.process(self.wire.incoming.whole());
            let is_open = match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record?;
                        discard += record.discard;
                        self.wire.plain.extend_from_slice(record.payload);
                    }
                    None
                }
                Ok(ConnectionState::EncodeTlsData(data)) => {
                    encode(data, &mut self.outgoing);
                    None
                }
                Ok(ConnectionState::TransmitTlsData(data)) => {
                    data.done();
                    None
                }
                Ok(ConnectionState::WriteTraffic(_)) => Some(true),
                Ok(ConnectionState::BlockedHandshake) => Some(false),
                // The peer has closed the connection. Early data is never offered.
                Ok(_) => return Err(TcpError::Closed),
                Err(error) => {
                    self.wire.incoming.consume(discard);
                    // A single step encodes rustls' alert: another one would process the faulty record again.
                    _ = self.encrypt(&[]);
                    return Err(error.into());
                }
            };
            self.wire.incoming.consume(discard);
            if let Some(is_open) = is_open {
                return Ok(is_open);
            }
        }
    }

    /// Takes one step towards encrypting a frame; returns `true` once it is encrypted.
    fn encrypt(&mut self, frame: &[u8]) -> Result<bool, TcpError> {
        // Each call needs the same incoming bytes: rustls remembers positions in them.
        let UnbufferedStatus { discard, state, .. } = self.tls.process(self.wire.incoming.whole());
        let done = match state? {
            ConnectionState::WriteTraffic(mut traffic) => {
                let mut record = [0; 8 * Frame::LEN];
                let written = traffic.encrypt(frame, &mut record).map_err(|_: EncryptError| TcpError::Closed)?;
                self.outgoing.extend_from_slice(&record[..written]);
                true
            }
            ConnectionState::EncodeTlsData(data) => {
                encode(data, &mut self.outgoing);
                false
            }
            ConnectionState::TransmitTlsData(data) => {
                data.done();
                false
            }
            _ => return Err(TcpError::Closed),
        };
        self.wire.incoming.consume(discard);
        Ok(done)
    }
}

/// Appends a message of TLS itself.
fn encode<D>(mut data: EncodeTlsData<'_, D>, outgoing: &mut Vec<u8>) {
    let start = outgoing.len();
    loop {
        match data.encode(&mut outgoing[start..]) {
            Ok(written) => return outgoing.truncate(start + written),
            Err(EncodeError::InsufficientSize(size)) => outgoing.resize(start + size.required_size, 0),
            Err(EncodeError::AlreadyEncoded) => return outgoing.truncate(start),
        }
    }
}
