//! quinn with its best settings and nothing else: the limit for a fetch over QUIC. No client certificate, no checksum,
//! no protocol; the settings are those that were found fastest on loopback.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::congestion::BbrConfig;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{
    AsyncUdpSocket, ClientConfig, Connection, Endpoint, EndpointConfig, Runtime, ServerConfig, TokioRuntime,
    TransportConfig, UdpPoller, VarInt,
};

use super::side::{Fetched, Side, timed};
use super::{Size, bare_tls};

/// UDP payload: a 9,000-byte frame less its headers.
const DATAGRAM_BYTES: u16 = 8952;
/// Datagrams per system call: together, they may be as long as one UDP datagram of the kernel.
const SEGMENTS: usize = 65_507 / DATAGRAM_BYTES as usize;
const SOCKET_BUFFER_BYTES: usize = 8 << 20;
const STREAM_WINDOW: u32 = 32 << 20;
const CONNECTION_WINDOW: u32 = 128 << 20;

/// A server and a client with one connection.
pub(super) struct BareQuinn {
    sender: Side,
    receiver: Side,
    connection: Connection,
    /// Buffers that blocks are copied to, one after the other.
    slots: Arc<Vec<Mutex<Vec<u8>>>>,
    size: Size,
    next: Arc<AtomicUsize>,
    /// Kept so that they stay open.
    _endpoints: [Endpoint; 2],
}

impl BareQuinn {
    pub(super) fn start(size: Size) -> anyhow::Result<Self> {
        let sender = Side::start("raw-sender")?;
        let receiver = Side::start("raw-receiver")?;
        let (server, client) = bare_tls::configs()?;
        let mut server = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(server)?));
        server.transport_config(transport());
        let mut client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(client)?));
        client.transport_config(transport());
        let serving = sender.run(async move { endpoint(Some(server)) })??;
        let addr = serving.local_addr()?;
        sender.run({
            let serving = serving.clone();
            let blocks = blocks(size);
            async move {
                tokio::spawn(serve(serving, blocks));
            }
        })?;
        let (calling, connection) = receiver.run(async move {
            let endpoint = endpoint(None)?;
            let connection = endpoint.connect_with(client, addr, bare_tls::NAME)?.await?;
            anyhow::Ok((endpoint, connection))
        })??;
        let slots = (0..size.slots).map(|_| Mutex::new(vec![1; size.block_bytes])).collect();
        let slots = Arc::new(slots);
        let _endpoints = [serving, calling];
        Ok(Self { sender, receiver, connection, slots, size, next: Arc::default(), _endpoints })
    }

    /// As [`super::side::Receiver::fetch`].
    pub(super) fn fetch(&self, in_flight: usize, time: Duration) -> anyhow::Result<Fetched> {
        let connection = self.connection.clone();
        let slots = Arc::clone(&self.slots);
        let next = Arc::clone(&self.next);
        let source = self.size.source;
        let get = move |_| {
            let connection = connection.clone();
            let slots = Arc::clone(&slots);
            let number = next.fetch_add(1, Ordering::Relaxed);
            async move { get(&connection, number % source, &slots[number % slots.len()]).await }
        };
        timed([&self.sender, &self.receiver], in_flight, self.size.block_bytes, time, get)
    }
}

async fn get(connection: &Connection, number: usize, slot: &Mutex<Vec<u8>>) -> anyhow::Result<()> {
    let (mut send, mut recv) = connection.open_bi().await?;
    send.write_all(&(number as u64).to_le_bytes()).await?;
    send.finish()?;
    let mut at = 0;
    while let Some(chunk) = recv.read_chunk(usize::MAX, true).await? {
        slot.lock()[at..at + chunk.bytes.len()].copy_from_slice(&chunk.bytes);
        at += chunk.bytes.len();
    }
    Ok(())
}

async fn serve(endpoint: Endpoint, blocks: Arc<Vec<Bytes>>) {
    while let Some(incoming) = endpoint.accept().await {
        let blocks = Arc::clone(&blocks);
        tokio::spawn(async move {
            let Ok(connection) = incoming.await else { return };
            while let Ok((mut send, mut recv)) = connection.accept_bi().await {
                let blocks = Arc::clone(&blocks);
                tokio::spawn(async move {
                    let mut number = [0; 8];
                    recv.read_exact(&mut number).await?;
                    let number = usize::try_from(u64::from_le_bytes(number))?;
                    send.write_chunk(blocks[number].clone()).await?;
                    send.finish()?;
                    anyhow::Ok(())
                });
            }
        });
    }
}

/// The blocks that can be fetched.
pub(super) fn blocks(size: Size) -> Arc<Vec<Bytes>> {
    let block = |number| (0..size.block_bytes).map(|at| ((at + number) % 251) as u8).collect::<Vec<_>>().into();
    Arc::new((0..size.source).map(block).collect())
}

fn transport() -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    config
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(u64::from(CONNECTION_WINDOW))
        .initial_mtu(DATAGRAM_BYTES)
        .min_mtu(DATAGRAM_BYTES)
        .mtu_discovery_config(None)
        .congestion_controller_factory(Arc::new(BbrConfig::default()));
    Arc::new(config)
}

fn endpoint(server: Option<ServerConfig>) -> anyhow::Result<Endpoint> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None)?;
    for set in [
        rustix::net::sockopt::set_socket_recv_buffer_size_force::<&socket2::Socket>,
        rustix::net::sockopt::set_socket_send_buffer_size_force::<&socket2::Socket>,
    ] {
        // Without the privilege, the system's limit applies, to both that are compared.
        let _ = set(&socket, SOCKET_BUFFER_BYTES);
    }
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    let runtime = Arc::new(TokioRuntime);
    let socket = Arc::new(Capped(runtime.wrap_udp_socket(socket.into())?));
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(DATAGRAM_BYTES)?;
    Ok(Endpoint::new_with_abstract_socket(config, server, socket, runtime)?)
}

/// Limits the number of datagrams per system call. Without it, every full batch of large datagrams is lost: see
/// `Capped` in the transport.
struct Capped(Arc<dyn AsyncUdpSocket>);

impl fmt::Debug for Capped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Capped")
    }
}

impl AsyncUdpSocket for Capped {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments().min(SEGMENTS)
    }

    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}
