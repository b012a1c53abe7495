//! Simulates a network between two addresses of this machine, for any protocol, with a delay, some loss and a
//! bottleneck. It uses TUN, since the kernels of many hosts have no netem.
//!
//! ```text
//!   near end ─► image of the far end ─► TUN ─► held here, or lost ─► TUN ─► from the image of the near end ─► far end
//! ```
//! Packets from one address of a machine to another never leave its kernel. So each end knows the other by an image: an
//! address that is routed into the TUN device, and is replaced by the true one here.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tappers::{Interface, Tun};

/// Default delay in one direction: a round trip of a millisecond.
pub(super) const DELAY: Duration = Duration::from_micros(500);
/// Longest time that a packet waits for the bottleneck. A packet that would have to wait longer is lost, as in a
/// switch.
pub(super) const QUEUE: Duration = Duration::from_millis(2);
/// Longest packet: jumbo frames.
const PACKET_MAX: usize = 9000;
/// Most packets held in one direction, and most packets queued in the device. Further ones are lost. 36 MB each.
const PACKETS_MAX: usize = 4096;
/// Polling interval for packets that have arrived, and for those that are due.
const LOOK: Duration = Duration::from_micros(50);

/// Mask of the traffic class in its byte of an IPv4 header, without the bits for congestion; and the class of
/// low-priority data (CS1).
const CLASS: u8 = 0xfc;
const LOW_PRIORITY: u8 = 8 << 2;

/// Offsets of the two ends from the first of a run's eight addresses, and offset of an image from its end.
const NEAR: u8 = 1;
const FAR: u8 = 2;
const IMAGE: u8 = 2;

/// Properties of the link, in either direction.
#[derive(Clone, Copy)]
pub(super) struct Link {
    /// Delay in one direction.
    pub(super) delay: Duration,
    /// Share of the packets that is lost.
    pub(super) loss: f64,
    /// Bandwidth of the bottleneck, in bytes per second.
    pub(super) bytes_per_s: f64,
    /// Whether low-priority data wait in a queue of their own and go last, as in switches that prioritise by traffic
    /// class.
    pub(super) by_class: bool,
}

impl Link {
    /// A link without loss and without a bottleneck.
    pub(super) const CLEAR: Self = Self { delay: DELAY, loss: 0.0, bytes_per_s: f64::INFINITY, by_class: false };
}

/// A running network. Dropping it removes the device. A process can have one at a time.
pub(super) struct Network {
    device: String,
    first: u32,
    shared: Arc<Shared>,
}

/// State shared by a network and the thread that holds its packets.
#[derive(Default)]
struct Shared {
    ended: AtomicBool,
    /// Packets that overtook low-priority data.
    overtakes: AtomicUsize,
}

impl Network {
    /// `control`: the kernel's congestion control for TCP from the far end, such as `cubic`, unless a socket sets
    /// another.
    pub(super) fn open(link: Link, control: &str) -> anyhow::Result<Self> {
        let process = std::process::id();
        let device = format!("weft{process}");
        let mut tun = Tun::new_named(Interface::new(&device)?).context("this needs root, and TUN: /dev/net/tun")?;
        tun.set_nonblocking(true)?;
        // 198.18.0.0/15 is for benchmarks (RFC 2544).
        let first = u32::from(Ipv4Addr::new(198, 18, 0, 0)) + process % (1 << 14) * 8;
        let network = Self { device, first, shared: Arc::default() };
        let device = &network.device;
        command(&format!("ip link set {device} mtu {PACKET_MAX} txqueuelen {PACKETS_MAX} up"))?;
        for end in [NEAR, FAR] {
            command(&format!("ip addr add {}/29 dev {device}", network.addr(end)))?;
        }
        command(&format!("ip route add {} dev {device} congctl {control}", network.addr(NEAR + IMAGE)))?;
        let shared = Arc::clone(&network.shared);
        thread::spawn(move || hold(&tun, link, &shared));
        Ok(network)
    }

    /// Address of the far end.
    pub(super) fn far(&self) -> Ipv4Addr {
        self.addr(FAR)
    }

    /// Address at which the near end reaches the far end's `addr`.
    pub(super) fn to(&self, addr: SocketAddr) -> SocketAddr {
        (self.addr(FAR + IMAGE), addr.port()).into()
    }

    /// Number of packets that overtook low-priority data.
    #[cfg(test)]
    pub(super) fn overtakes(&self) -> usize {
        self.shared.overtakes.load(Ordering::Relaxed)
    }

    fn addr(&self, number: u8) -> Ipv4Addr {
        Ipv4Addr::from(self.first + u32::from(number))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.shared.ended.store(true, Ordering::Relaxed);
        // In a release build, tappers leaves the device open, so it is removed here.
        let _ = command(&format!("ip link del {}", self.device));
    }
}

/// One direction. With [`Link::by_class`] there are two of these per direction, one of them for low-priority data. The
/// other packets then use the link as if there were no such data, and are assumed to take next to none of its
/// bandwidth.
struct Way {
    held: VecDeque<(Instant, Vec<u8>)>,
    /// When the bottleneck will have sent all packets so far.
    free: Instant,
}

fn hold(tun: &Tun, link: Link, shared: &Shared) {
    // Run with real-time priority, since a network does not wait for its turn on a processor. If this is not allowed,
    // delays are less even.
    let _ = command(&format!("chrt --fifo --pid 1 {}", rustix::thread::gettid()));
    let mut dice = ChaCha8Rng::seed_from_u64(1);
    let mut buffer = vec![0; PACKET_MAX];
    // When the device was last empty: all packets in it have arrived since.
    let mut emptied = Instant::now();
    let mut ways = [(); 4].map(|()| Way { held: VecDeque::new(), free: emptied });
    while !shared.ended.load(Ordering::Relaxed) {
        let now = Instant::now();
        match tun.recv(&mut buffer) {
            Ok(bytes) => {
                let packet = &mut buffer[..bytes];
                // Skip what the kernel sends on its own, to routers and multicast groups.
                if packet[0] >> 4 == 4 && packet[12..15] == packet[16..19] {
                    let direction = 2 * usize::from(packet[15] % 8 == FAR);
                    let goes_last = link.by_class && packet[1] & CLASS == LOW_PRIORITY;
                    let overtakes = !goes_last && ways[direction + 1].free > now;
                    shared.overtakes.fetch_add(usize::from(overtakes), Ordering::Relaxed);
                    let way = &mut ways[direction + usize::from(goes_last)];
                    let begins = way.free.max(emptied);
                    let fits = begins <= now + QUEUE && way.held.len() < PACKETS_MAX;
                    if fits && !dice.random_bool(link.loss) {
                        // The source address grows by as much as the destination address shrinks, so that all checksums
                        // stay right.
                        packet[15] = packet[15].wrapping_add(IMAGE);
                        packet[19] = packet[19].wrapping_sub(IMAGE);
                        way.free = begins + Duration::from_secs_f64(bytes as f64 / link.bytes_per_s);
                        way.held.push_back((way.free.max(now) + link.delay, packet.to_vec()));
                    }
                }
            }
            Err(_) => {
                emptied = now;
                thread::park_timeout(LOOK);
            }
        }
        for way in &mut ways {
            while way.held.front().is_some_and(|(due, _)| *due <= now) {
                let Some((_, packet)) = way.held.pop_front() else { break };
                // If the device takes no more packets, this one is lost.
                let _ = tun.send(&packet);
            }
        }
    }
}

/// Runs a command whose words have no spaces.
fn command(line: &str) -> anyhow::Result<()> {
    let mut words = line.split(' ');
    let program = words.next().unwrap_or_default();
    let output = Command::new(program).args(words).output().with_context(|| format!("cannot start `{line}`"))?;
    ensure!(output.status.success(), "`{line}`: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
