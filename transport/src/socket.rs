//! The UDP socket of a fabric: its buffer sizes, and a limit on how much one system call sends.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use nix::libc;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::AttachReusePortCbpf;
use quinn::crypto::HmacKey;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, Runtime, TokioRuntime, UdpPoller};
use quinn_proto::HashedConnectionIdGenerator;
use rustix::net::sockopt;
use socket2::{Domain, Protocol, Socket, Type};
use tracing::{debug, warn};

use crate::profile::Tuning;
use crate::{BindError, Identity};

/// Largest UDP payload that one `sendmsg` takes: 65,535 less IPv4 and UDP headers.
const UDP_PAYLOAD_MAX: usize = 65_507;
/// Most bytes that the kernel coalesces into one receive.
const COALESCED_MAX: usize = 65_536;

/// Binds a socket and puts a QUIC endpoint on it.
pub(crate) fn bind(addr: SocketAddr, tuning: Tuning, identity: &Identity) -> Result<Endpoint, BindError> {
    let bytes = tuning.datagram_bytes_max();
    if !(Tuning::DATAGRAM_BYTES_MIN..=Tuning::DATAGRAM_BYTES_MAX).contains(&bytes) {
        return Err(BindError::DatagramBytes { bytes });
    }
    bind_to(addr, tuning, identity).map_err(|source| BindError::Io { addr, source })
}

fn bind_to(addr: SocketAddr, tuning: Tuning, identity: &Identity) -> io::Result<Endpoint> {
    let socket = udp(addr, tuning)?;
    // Linux reports twice the usable size.
    let got = socket.recv_buffer_size()?.min(socket.send_buffer_size()?) / 2;
    let wanted = tuning.profile.socket_buffer_bytes();
    if let Some(remedy) = too_small(got, wanted) {
        warn!(%addr, got, wanted, "socket buffers are too small, so packets of bursts will be lost: {remedy}");
    }
    endpoint(socket, tuning, identity)
}

/// Binds another port at the address of a bound endpoint, for outgoing connections only.
pub(crate) fn beside(bound: &Endpoint, tuning: Tuning, identity: &Identity) -> io::Result<Endpoint> {
    endpoint(udp(SocketAddr::new(bound.local_addr()?.ip(), 0), tuning)?, tuning, identity)
}

fn endpoint(socket: Socket, tuning: Tuning, identity: &Identity) -> io::Result<Endpoint> {
    let bytes = tuning.datagram_bytes_max();
    let mut config = EndpointConfig::new(Arc::new(ResetKey(identity.reset_secret)));
    config.max_udp_payload_size(bytes).expect("checked when the fabric was bound");
    let key = cid_key(&identity.reset_secret);
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(key)));
    let runtime = Arc::new(TokioRuntime);
    let socket = runtime.wrap_udp_socket(socket.into())?;
    let socket = Arc::new(Capped { socket, datagram_bytes: usize::from(bytes) });
    Endpoint::new_with_abstract_socket(config, None, socket, runtime)
}

fn udp(addr: SocketAddr, tuning: Tuning) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_port(tuning.sharers > 1)?;
    let buffer_bytes = tuning.profile.socket_buffer_bytes();
    // Exceeding the system's limit requires CAP_NET_ADMIN. Try that first, then accept what the system allows.
    if sockopt::set_socket_recv_buffer_size_force(&socket, buffer_bytes).is_err() {
        socket.set_recv_buffer_size(buffer_bytes)?;
    }
    if sockopt::set_socket_send_buffer_size_force(&socket, buffer_bytes).is_err() {
        socket.set_send_buffer_size(buffer_bytes)?;
    }
    socket.bind(&addr.into())?;
    if tuning.sharers > 1
        && let Err(error) = steer_by_source_port(&socket, addr, tuning.sharers)
    {
        debug!(%addr, "connections are divided among threads by a hash: {error}");
    }
    Ok(socket)
}

/// Of the sockets that share a port, has each datagram go to the one whose number is the remainder of its source port
/// (`SO_ATTACH_REUSEPORT_CBPF` in socket(7)). By the kernel's hash, eight connections would use five of eight.
fn steer_by_source_port(socket: &Socket, addr: SocketAddr, sharers: usize) -> nix::Result<()> {
    let ip_header_bytes = if addr.is_ipv4() { 20 } else { 40 };
    let instruction = |code: u32, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let mut program = [
        instruction(libc::BPF_LD | libc::BPF_H | libc::BPF_ABS, (libc::SKF_NET_OFF + ip_header_bytes).cast_unsigned()),
        instruction(libc::BPF_ALU | libc::BPF_MOD | libc::BPF_K, sharers as u32),
        instruction(libc::BPF_RET | libc::BPF_A, 0),
    ];
    setsockopt(
        socket,
        AttachReusePortCbpf,
        &libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() },
    )
}

/// How to raise the system's limit, if it has clamped the buffers.
fn too_small(got: usize, wanted: usize) -> Option<String> {
    (got < wanted).then(|| format!("sysctl -w net.core.rmem_max={wanted} net.core.wmem_max={wanted}"))
}

/// Limits a batch of segments to what one `sendmsg` can carry. Without it, quinn passes ten datagrams at a time; above
/// 6,550 bytes each, `sendmsg` fails with EMSGSIZE, quinn-udp takes that for a failed MTU probe, and every full batch
/// is silently lost.
#[derive(Debug)]
struct Capped {
    socket: Arc<dyn AsyncUdpSocket>,
    datagram_bytes: usize,
}

impl AsyncUdpSocket for Capped {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments().min(UDP_PAYLOAD_MAX / self.datagram_bytes)
    }

    /// No more than the kernel coalesces: quinn allocates buffers for 32 times this many datagrams.
    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments().min(COALESCED_MAX.div_ceil(self.datagram_bytes))
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

/// Signs stateless resets (RFC 9000, section 10.3) with a key that survives a restart, so that a peer that still uses a
/// connection to the previous process learns at once that it is gone, instead of waiting for a timeout.
struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(blake3::keyed_hash(&self.0, data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), quinn::crypto::CryptoError> {
        // blake3::Hash compares in constant time.
        let signature: [u8; blake3::OUT_LEN] = signature.try_into().map_err(|_| quinn::crypto::CryptoError)?;
        if blake3::keyed_hash(&self.0, data) == signature { Ok(()) } else { Err(quinn::crypto::CryptoError) }
    }
}

impl fmt::Debug for ResetKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ResetKey")
    }
}

/// Key by which an endpoint recognises its own connection IDs, including those from before a restart. It sends resets
/// only for these.
fn cid_key(secret: &[u8; 32]) -> u64 {
    let key = blake3::derive_key("weft 2026-11 connection ids", secret);
    let (head, _) = key.split_first_chunk::<8>().expect("32 bytes begin with 8");
    u64::from_le_bytes(*head)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Profile;

    #[test]
    fn clamped_buffers_come_with_a_remedy() {
        assert_eq!(too_small(8 << 20, 8 << 20), None);
        let remedy = "sysctl -w net.core.rmem_max=8388608 net.core.wmem_max=8388608";
        assert_eq!(too_small(212_992, 8 << 20).as_deref(), Some(remedy));
    }

    #[tokio::test]
    async fn a_batch_of_segments_fits_one_datagram_of_the_kernel() {
        let runtime = TokioRuntime;
        for datagram_bytes in [1200, 1452, 8952, 9400] {
            let udp = udp("127.0.0.1:0".parse().unwrap(), Profile::Control.into()).unwrap();
            let socket = Capped { socket: runtime.wrap_udp_socket(udp.into()).unwrap(), datagram_bytes };
            let send = socket.max_transmit_segments();
            let receive = socket.max_receive_segments();
            assert!(send >= 1 && send * datagram_bytes <= UDP_PAYLOAD_MAX, "{send} of {datagram_bytes}");
            assert!(receive == 1 || receive * datagram_bytes >= COALESCED_MAX, "{receive} of {datagram_bytes}");
        }
    }
}
