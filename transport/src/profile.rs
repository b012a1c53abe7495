//! What a socket is tuned for. Every number here was measured or is a bound on memory; its comment has the reason.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};

use crate::congestion::SteadyBbrConfig;

/// What a socket is tuned for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Small messages: metadata, reports, lookups. Small windows, and a dead peer is noticed within 4 seconds.
    Control,
    /// KV blocks: large buffers, windows and datagrams, BBR.
    Bulk,
}

/// A profile and the datagram size to use with it.
///
/// # Datagram size
/// No other setting gains as much as larger datagrams: with 8,952 bytes, the same data costs 40 % of the processor time
/// that it costs with 1,452. They are safe only where the whole path carries them, so by default:
/// - loopback uses 8,952 from the first packet;
/// - any other path begins at 1,200, which every path carries, and searches up to 8,952 (quinn's probing, RFC 8899):
///   jumbo frames are detected within a few round trips, and other networks stay at the size that they carry.
///
/// This applies to `Control` too: a metadata leader receives megabytes of reports a second and sends them on to each
/// member.
///
/// [`Profile::with_datagram_bytes`] pins the size instead, for networks that are known to carry it. Each end states the
/// largest datagram it takes, and the other end never sends a larger one after the handshake; a pinned size that the
/// path does not carry fails the handshake, which shows as a connection that times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    pub(crate) profile: Profile,
    pub(crate) datagram_bytes: Option<u16>,
    /// Sockets of this process that have the port.
    pub(crate) sharers: usize,
    /// Whether connections over TCP have to come from the socket's own address, and so over its network card.
    pub(crate) is_rail: bool,
    /// Whether the kernel encrypts and decrypts blocks over TCP, if it can.
    pub(crate) by_kernel: bool,
    /// Whether blocks are fetched over TCP where the peer supports it.
    pub(crate) by_tcp: bool,
    /// Whether bulk QUIC connections use CUBIC instead of BBR.
    pub(crate) under_cubic: bool,
    pub(crate) compression: Compression,
}

/// Which blocks are sent compressed, to peers that understand it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Where measurements show that it saves time: on slow links.
    Measured,
    /// All, for tests.
    Always,
    /// None. `weft bench transfer` compares with it.
    Never,
}

/// UDP payload of a 9,000-byte Ethernet frame less IPv6 and UDP headers.
const JUMBO_BYTES: u16 = 8952;

/// Initial estimate of the round-trip time. Inside a datacentre it is well under this; with quinn's default of 333 ms,
/// the first retransmission of a lost packet would be a second late.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// Interval of keep-alives on an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// Idle timeout, after which a silent peer counts as gone. Three keep-alives may be lost.
const IDLE_MAX: Duration = Duration::from_secs(4);
/// How long until quinn searches for the datagram size again after it fell back to the smallest one. Bursts of loss may
/// look to it like a path whose MTU has shrunk; with its default of a minute, the connection would run at a third of
/// its speed for that long.
const SEARCH_AGAIN: Duration = Duration::from_secs(2);

impl Profile {
    /// Pins the datagram size (UDP payload, bytes) in both directions of every connection of a socket.
    #[must_use]
    pub const fn with_datagram_bytes(self, bytes: u16) -> Tuning {
        let by_tcp = matches!(self, Self::Bulk);
        Tuning {
            profile: self,
            datagram_bytes: Some(bytes),
            sharers: 1,
            is_rail: false,
            by_kernel: true,
            by_tcp,
            under_cubic: false,
            compression: Compression::Measured,
        }
    }

    /// Metric label.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Bulk => "bulk",
        }
    }

    /// Size of each socket buffer (send and receive), in bytes. Bulk: a burst of a full congestion window must fit, or
    /// even loopback loses packets. Control: reports of all nodes of a rack may arrive at once, 64 of them with 4,096
    /// changes each.
    pub(crate) const fn socket_buffer_bytes(self) -> usize {
        match self {
            Self::Control => 4 << 20,
            Self::Bulk => 8 << 20,
        }
    }

    /// Streams that a peer may have open on one connection, requests and subscriptions together. Further requests wait
    /// at the caller, within its deadline. Control: as many calls as a busy node has in flight. Bulk: each stream pins
    /// a block and up to a send window.
    const fn streams_max(self) -> u32 {
        match self {
            Self::Control => 256,
            Self::Bulk => 64,
        }
    }

    /// Bytes that may be in flight on one stream to us, on one connection to us, and on one from us. The first bounds
    /// how far a subscriber that does not read may lag behind. Bulk: a connection's window is no larger than the socket
    /// buffer, so that everything in flight fits the buffer even while our process is not scheduled. With 128 MiB, four
    /// fetches at a time on a busy machine lost 7 % of their packets and ran at half the speed; 8 MiB carry 25 Gb/s
    /// over 2.5 ms.
    pub(crate) const fn windows(self) -> (u32, u32, u64) {
        match self {
            Self::Control => (1 << 20, 16 << 20, 16 << 20),
            Self::Bulk => (8 << 20, 8 << 20, 32 << 20),
        }
    }
}

impl From<Profile> for Tuning {
    fn from(profile: Profile) -> Self {
        let by_tcp = profile == Profile::Bulk;
        Self {
            profile,
            datagram_bytes: None,
            sharers: 1,
            is_rail: false,
            by_kernel: true,
            by_tcp,
            under_cubic: false,
            compression: Compression::Measured,
        }
    }
}

impl Tuning {
    /// Smallest datagram that QUIC works with (RFC 9000, section 14).
    pub const DATAGRAM_BYTES_MIN: u16 = 1200;
    /// Largest first datagram with which quinn still completes a handshake (measured; 16,000 hangs).
    pub const DATAGRAM_BYTES_MAX: u16 = 9400;

    /// Fetches blocks over QUIC only: for networks that block TCP, and for those that lose packets even without
    /// congestion, where TCP with CUBIC is slow.
    #[must_use]
    pub const fn without_tcp(self) -> Self {
        Self { by_tcp: false, ..self }
    }

    /// Uses CUBIC for blocks over QUIC; `weft bench transfer` compares it with BBR.
    #[must_use]
    pub const fn under_cubic(self) -> Self {
        Self { under_cubic: true, ..self }
    }

    /// Compresses other blocks than those for which it pays.
    #[must_use]
    pub const fn compressing(self, compression: Compression) -> Self {
        Self { compression, ..self }
    }

    /// Encrypts and decrypts in this process, even if the kernel has TLS.
    #[must_use]
    pub const fn without_kernel_tls(self) -> Self {
        Self { by_kernel: false, ..self }
    }

    /// For so many sockets that serve at one port. The kernel assigns each connection to one of them.
    pub(crate) const fn on_a_port_of(self, sharers: usize) -> Self {
        Self { sharers, ..self }
    }

    /// For a socket at a further address of the host.
    pub(crate) const fn on_a_rail(self) -> Self {
        Self { is_rail: true, ..self }
    }

    /// Largest datagram that any connection of the socket sends or accepts.
    pub(crate) fn datagram_bytes_max(self) -> u16 {
        self.datagram_bytes.unwrap_or(JUMBO_BYTES)
    }

    /// Settings of a connection with a peer at `remote`.
    pub(crate) fn transport(self, remote: IpAddr) -> Arc<TransportConfig> {
        let (stream, connection, send) = self.profile.windows();
        let mut config = TransportConfig::default();
        config
            .max_concurrent_bidi_streams(VarInt::from_u32(self.profile.streams_max()))
            .max_concurrent_uni_streams(VarInt::from_u32(1)) // the Hello
            .datagram_receive_buffer_size(None)
            .stream_receive_window(VarInt::from_u32(stream))
            .receive_window(VarInt::from_u32(connection))
            .send_window(send)
            .initial_rtt(INITIAL_RTT)
            .keep_alive_interval(Some(KEEP_ALIVE))
            .max_idle_timeout(Some(IdleTimeout::try_from(IDLE_MAX).expect("4 seconds fit a varint of milliseconds")));
        if self.profile == Profile::Bulk && !self.under_cubic {
            // Without packet loss, BBR is no better than CUBIC; with 0.1 % loss, it is five times as fast.
            config.congestion_controller_factory(Arc::new(SteadyBbrConfig::default()));
        }
        let loopback = remote.is_loopback().then_some(JUMBO_BYTES);
        if let Some(pinned) = self.datagram_bytes.or(loopback) {
            // `min_mtu` is pinned too: the black-hole detector must not mistake a burst of loss for a smaller MTU.
            config.initial_mtu(pinned).min_mtu(pinned).mtu_discovery_config(None);
        } else {
            let mut search = MtuDiscoveryConfig::default();
            search.upper_bound(self.datagram_bytes_max()).black_hole_cooldown(SEARCH_AGAIN);
            config.mtu_discovery_config(Some(search));
        }
        Arc::new(config)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsFd;
    use std::process::Command;

    use bytes::Bytes;
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    use weft_service::certs::Ca;
    use weft_types::{BlockHash, Checksum, Role};

    use super::*;
    use crate::{
        BlockBytes, BlockRefusal, BlockSink, BlockSource, Fabric, FetchRequest, Identity, Metrics, Peer, Routes, Target,
    };

    /// Two hosts on a network with jumbo frames: network namespaces that are joined by a veth pair.
    struct Hosts([String; 2]);

    impl Hosts {
        const ADDRS: [&str; 2] = ["192.0.2.1", "192.0.2.2"];

        /// Fails where a process may not make network namespaces: not as root, in a container, or in a chroot.
        fn make() -> Result<Self, String> {
            let hosts = Self(["a", "b"].map(|host| format!("weft{}{host}", std::process::id())));
            let [one, other] = &hosts.0;
            ip(&format!("netns add {one}"))?;
            ip(&format!("netns add {other}"))?;
            ip(&format!("-n {one} link add eth0 mtu 9000 type veth peer name eth0 mtu 9000 netns {other}"))?;
            for (host, addr) in hosts.0.iter().zip(Self::ADDRS) {
                ip(&format!("-n {host} addr add {addr}/24 dev eth0"))?;
                ip(&format!("-n {host} link set eth0 up"))?;
            }
            Ok(hosts)
        }

        /// Binds a fabric on one of the hosts. The calling thread stays in that host's namespace.
        fn bind(&self, host: usize, ca: &Ca, tuning: Tuning) -> Fabric {
            let namespace = File::open(format!("/run/netns/{}", self.0[host])).unwrap();
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            let issued = ca.issue("node", &format!("n{host}"), 1).unwrap();
            let identity = Identity::from_pem(&issued.cert, &issued.key, ca.cert_pem()).unwrap();
            let addr = format!("{}:0", Self::ADDRS[host]).parse().unwrap();
            Fabric::bind(addr, tuning, &identity, Metrics::register(&prometheus::Registry::new())).unwrap()
        }
    }

    impl Drop for Hosts {
        fn drop(&mut self) {
            for host in &self.0 {
                _ = ip(&format!("netns del {host}"));
            }
        }
    }

    fn ip(args: &str) -> Result<(), String> {
        let output = Command::new("ip").args(args.split(' ')).output().map_err(|error| format!("ip: {error}"))?;
        let said = || format!("`ip {args}`: {}", String::from_utf8_lossy(&output.stderr).trim());
        if output.status.success() { Ok(()) } else { Err(said()) }
    }

    /// A source that has every block, all zeros, and a sink that discards them.
    struct Zeros;

    impl BlockSource for Zeros {
        fn read(&self, _: &Peer, _: &BlockHash, block_bytes: u64) -> Result<BlockBytes, BlockRefusal> {
            let bytes = Bytes::from(vec![0; usize::try_from(block_bytes).unwrap()]);
            Ok(BlockBytes { checksum: Checksum::of(&bytes), bytes })
        }
    }

    impl BlockSink for Zeros {
        fn chunk(&mut self, _: usize, _: u64, _: &[u8]) {}
        fn complete(&mut self, _: usize, _: Checksum) {}
        fn refused(&mut self, _: usize, _: BlockRefusal) {}
    }

    /// Mean size of the datagrams that carry a block, once the search for the datagram size has ended.
    async fn datagram_bytes(hosts: &Hosts) -> u64 {
        const SOON: Duration = Duration::from_secs(20);
        let ca = Ca::create("test").unwrap();
        let server = hosts.bind(0, &ca, Profile::Bulk.into());
        server.serve(Routes::new().blocks(&[Role::Node], Arc::new(Zeros)));
        let client = hosts.bind(1, &ca, Tuning::from(Profile::Bulk).without_tcp());
        let to = Target { addr: server.local_addr(), role: Role::Node, name: None };
        let pooled = client.pool().connection(&to).await.unwrap();
        let blocks = vec![BlockHash::from_bytes([1; BlockHash::LEN])];
        let request = FetchRequest { blocks, block_bytes: 4 << 20, silence_max: Duration::MAX };
        let mut mean = 0;
        // The search runs while blocks arrive. On a busy machine, packet loss may restart it after a pause.
        for _ in 0..1000 {
            let before = pooled.connection.stats().udp_rx;
            assert_eq!(client.fetch(&to, request.clone(), &mut Zeros, SOON).await.unwrap().blocks, 1);
            let after = pooled.connection.stats().udp_rx;
            mean = (after.bytes - before.bytes) / (after.datagrams - before.datagrams);
            if mean > 8000 {
                break;
            }
        }
        mean
    }

    #[test]
    fn a_network_of_jumbo_frames_is_found_and_used() {
        let hosts = match Hosts::make() {
            Ok(hosts) => hosts,
            Err(reason) => {
                return weft_service::testing::skipped(format!(
                    "needs iproute2, and root outside of containers: {reason}"
                ));
            }
        };
        // On a thread of its own, since `bind` moves the thread into another network namespace.
        let mean = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(datagram_bytes(&hosts))
        });
        let mean = mean.join().unwrap();
        assert!(mean > 8000, "datagrams of {mean} bytes");
    }
}
