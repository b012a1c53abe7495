//! rustls over TCP and nothing else: the limit for a fetch over TCP. No client certificate, no checksum, no protocol;
//! records are encrypted into the buffer of one system call, and decrypted in the buffer of another.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, UnbufferedStatus};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::{PrivateKeyDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

use super::Size;
use super::bare_quinn::blocks;
use super::side::{Fetched, Side, timed};

/// Name in the server's certificate.
pub(super) const NAME: &str = "bench";
/// Bytes that are read at once, and bytes that are encrypted before they are written: the same as in the transport.
const READ_BYTES: usize = 256 << 10;
const WRITE_BYTES: usize = 128 << 10;
/// More than the headers and tags of the records for [`WRITE_BYTES`], and more than any message of a handshake here.
const RECORDS_BYTES: usize = 4 << 10;
/// Records are written at an offset from page boundaries, as in the transport, because of AMD's processors.
const PAGE_BYTES: usize = 4 << 10;

/// A server, and a client with a connection for each block in flight.
pub(super) struct BareTls {
    sender: Side,
    receiver: Side,
    connections: Arc<Vec<Mutex<Connection<UnbufferedClientConnection>>>>,
    /// Buffers that blocks are copied to, one after the other.
    slots: Arc<Vec<Mutex<Vec<u8>>>>,
    size: Size,
    next: Arc<AtomicUsize>,
}

impl BareTls {
    pub(super) fn start(size: Size, in_flight: usize) -> anyhow::Result<Self> {
        let sender = Side::start("tls-sender")?;
        let receiver = Side::start("tls-receiver")?;
        let (server, client) = configs()?;
        let server = Arc::new(server);
        let client = Arc::new(client);
        let blocks = blocks(size);
        let addr = sender.run(async move {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            let addr = listener.local_addr()?;
            tokio::spawn(async move {
                while let Ok((tcp, _)) = listener.accept().await {
                    // Each task ends when its client disconnects.
                    tokio::spawn(serve(tcp, Arc::clone(&server), Arc::clone(&blocks)));
                }
            });
            anyhow::Ok(addr)
        })??;
        let connections = (0..in_flight).map(|_| connect(addr, Arc::clone(&client)));
        let connections = receiver.run(try_join_all(connections))??;
        let slots = (0..size.slots).map(|_| Mutex::new(vec![1; size.block_bytes])).collect();
        Ok(Self {
            sender,
            receiver,
            connections: Arc::new(connections),
            slots: Arc::new(slots),
            size,
            next: Arc::default(),
        })
    }

    /// As [`super::side::Receiver::fetch`], with as many in flight as there are connections.
    pub(super) fn fetch(&self, time: Duration) -> anyhow::Result<Fetched> {
        let connections = Arc::clone(&self.connections);
        let slots = Arc::clone(&self.slots);
        let next = Arc::clone(&self.next);
        let source = self.size.source;
        let get = move |stream: usize| {
            let connections = Arc::clone(&connections);
            let slots = Arc::clone(&slots);
            let number = next.fetch_add(1, Ordering::Relaxed);
            async move {
                let mut slot = slots[number % slots.len()].lock().await;
                connections[stream].lock().await.get(number % source, &mut slot).await
            }
        };
        timed([&self.sender, &self.receiver], self.connections.len(), self.size.block_bytes, time, get)
    }
}

/// TLS configurations of a server and of its client, with a new certificate.
pub(super) fn configs() -> anyhow::Result<(ServerConfig, ClientConfig)> {
    let cipher_suites = vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256];
    let provider = Arc::new(CryptoProvider { cipher_suites, ..weft_service::tls::provider() });
    let certified = rcgen::generate_simple_self_signed(vec![NAME.to_owned()])?;
    let cert = certified.cert.der().clone();
    let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
    let mut roots = RootCertStore::empty();
    roots.add(cert.clone())?;
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![cert], key)?;
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok((server, client))
}

async fn connect(
    addr: SocketAddr,
    config: Arc<ClientConfig>,
) -> anyhow::Result<Mutex<Connection<UnbufferedClientConnection>>> {
    let tls = UnbufferedClientConnection::new(config, ServerName::try_from(NAME)?)?;
    let mut connection = Connection::new(TcpStream::connect(addr).await?, tls)?;
    while !connection.digest(|_| ()).await? {
        connection.fill().await?;
    }
    Ok(Mutex::new(connection))
}

async fn serve(tcp: TcpStream, config: Arc<ServerConfig>, blocks: Arc<Vec<Bytes>>) -> anyhow::Result<()> {
    let mut connection = Connection::new(tcp, UnbufferedServerConnection::new(config)?)?;
    loop {
        let mut asked = Vec::with_capacity(8);
        while asked.len() < 8 {
            connection.fill().await?;
            connection.digest(|bytes| asked.extend_from_slice(bytes)).await?;
        }
        let number = u64::from_le_bytes(asked.as_slice().try_into()?);
        connection.write(&blocks[usize::try_from(number)?]).await?;
    }
}

/// One end of a connection.
struct Connection<T> {
    tcp: TcpStream,
    tls: T,
    /// Received records: the first `held` bytes.
    incoming: Vec<u8>,
    held: usize,
    /// Room for records to send, from `begin` on.
    outgoing: Vec<u8>,
    begin: usize,
}

/// What the client and server connections of rustls have in common.
trait End {
    type Data;

    fn process<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data>;
}

impl End for UnbufferedClientConnection {
    type Data = ClientConnectionData;

    fn process<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(incoming)
    }
}

impl End for UnbufferedServerConnection {
    type Data = ServerConnectionData;

    fn process<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(incoming)
    }
}

impl<T: End> Connection<T> {
    fn new(tcp: TcpStream, tls: T) -> anyhow::Result<Self> {
        tcp.set_nodelay(true)?;
        let outgoing = vec![0; WRITE_BYTES + RECORDS_BYTES + PAGE_BYTES];
        let begin = outgoing.as_ptr().align_offset(PAGE_BYTES) + PAGE_BYTES / 4;
        Ok(Self { tcp, tls, incoming: vec![0; READ_BYTES], held: 0, outgoing, begin })
    }

    async fn fill(&mut self) -> anyhow::Result<()> {
        let read = self.tcp.read(&mut self.incoming[self.held..]).await?;
        ensure!(read > 0, "the connection was closed");
        self.held += read;
        Ok(())
    }

    /// Processes the received records: passes the data to `take`, and sends the messages of TLS itself. Returns whether
    /// the handshake is over, so that both ends may send data.
    async fn digest(&mut self, mut take: impl FnMut(&[u8])) -> anyhow::Result<bool> {
        let mut reply = Vec::new();
        let open = loop {
            let UnbufferedStatus { mut discard, state, .. } = self.tls.process(&mut self.incoming[..self.held]);
            let open = match state? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record?;
                        discard += record.discard;
                        take(record.payload);
                    }
                    None
                }
                ConnectionState::EncodeTlsData(mut data) => {
                    let from = reply.len();
                    reply.resize(from + RECORDS_BYTES, 0);
                    let written = data.encode(&mut reply[from..])?;
                    reply.truncate(from + written);
                    None
                }
                ConnectionState::TransmitTlsData(data) => {
                    data.done();
                    None
                }
                ConnectionState::WriteTraffic(_) => Some(true),
                ConnectionState::BlockedHandshake => Some(false),
                _ => bail!("the connection was closed"),
            };
            self.discard(discard);
            if let Some(open) = open {
                break open;
            }
        };
        self.tcp.write_all(&reply).await?;
        Ok(open)
    }

    async fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let (first, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES / 2));
        for piece in std::iter::once(first).chain(rest.chunks(WRITE_BYTES)) {
            let (written, discard) = {
                let UnbufferedStatus { discard, state, .. } = self.tls.process(&mut self.incoming[..self.held]);
                let ConnectionState::WriteTraffic(mut traffic) = state? else { bail!("TLS does not let us write") };
                (traffic.encrypt(piece, &mut self.outgoing[self.begin..])?, discard)
            };
            self.discard(discard);
            self.tcp.write_all(&self.outgoing[self.begin..self.begin + written]).await?;
        }
        Ok(())
    }

    fn discard(&mut self, bytes: usize) {
        self.incoming.copy_within(bytes..self.held, 0);
        self.held -= bytes;
    }

    /// Requests a block, and waits until all of it has arrived.
    async fn get(&mut self, number: usize, slot: &mut [u8]) -> anyhow::Result<()> {
        self.write(&(number as u64).to_le_bytes()).await?;
        let mut at = 0;
        while at < slot.len() {
            self.fill().await?;
            let take = |bytes: &[u8]| {
                slot[at..at + bytes.len()].copy_from_slice(bytes);
                at += bytes.len();
            };
            self.digest(take).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetched_blocks_equal_those_of_the_server() {
        let size = Size { block_bytes: 300_000, source: 3, slots: 4 };
        let tls = BareTls::start(size, 2).unwrap();
        for _ in 0..2 {
            assert_eq!(tls.fetch(Duration::ZERO).unwrap().bytes, 2 * size.block_bytes);
        }
        let blocks = blocks(size);
        for (number, slot) in tls.slots.iter().enumerate() {
            assert!(*slot.blocking_lock() == blocks[number % size.source][..], "{number}");
        }
    }
}
