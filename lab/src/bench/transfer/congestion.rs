//! What fetches make of a network that loses packets, of a long one, and of a link that others want, too; and what they
//! leave to calls. TCP goes under CUBIC, as on most systems, whatever this host has; its BBR is there to compare with,
//! and so is CUBIC for QUIC.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use serde_json::{Value, json};
use socket2::SockRef;
use weft_service::certs::Ca;
use weft_transport::{Profile, Tuning};

use super::calls::{self, Caller};
use super::network::{DELAY, Link, Network, QUEUE};
use super::side::{Fetched, Receiver, Sender};
use super::{Size, quic};
use crate::bench::latencies::Latencies;
use crate::bench::measure::Effort;
use crate::bench::outcome::Bar;
use crate::median::median;

/// Share of the packets that are lost where some are.
const LOSS: f64 = 0.001;
/// Bytes a second of the link that is shared: less than the processor moves, so that it is the link that is short.
const SHARED: f64 = 200e6;
const SHARED_LINK: Link = Link { bytes_per_s: SHARED, ..Link::CLEAR };
/// Nodes that send to one at once.
const SENDERS: usize = 8;
/// Large blocks, so that next to no time goes by between them.
const SIZE: Size = Size { block_bytes: 8 << 20, source: 2, slots: 6 };
/// Shortest round: in less, hardly a packet is lost.
const ROUND_MIN: Duration = Duration::from_millis(200);

/// How blocks go.
#[derive(Clone, Copy)]
struct Way {
    name: &'static str,
    tuning: Tuning,
    /// The kernel's congestion control for TCP, in place of the host's.
    control: &'static str,
}

/// The network: its delay is always there, its loss and the link that is shared in turns.
pub(super) fn params() -> Value {
    let micros = |time: Duration| time.as_micros() as u64;
    json!({"round_trip_us": micros(2 * DELAY), "loss": LOSS, "shared_bytes_per_s": SHARED, "queue_us": micros(QUEUE)})
}

/// Needs root. What is there to compare with, a long way, and a link that is shared, are left to long runs.
pub(super) fn bars(effort: Effort, ca: &Ca) -> anyhow::Result<Vec<Bar>> {
    let ours = Way { name: "", tuning: Profile::Bulk.into(), control: "cubic" };
    let by_quic = Way { name: "_by_quic", tuning: quic(), ..ours };
    let mut bars = vec![under_loss(effort, ca, ours)?, under_loss(effort, ca, by_quic)?.at_least(0.8)];
    if effort.quick {
        return Ok(bars);
    }
    let mut others = vec![Way { name: "_by_quic_cubic", tuning: quic().under_cubic(), ..ours }];
    let bbr = Way { name: "_bbr", control: "bbr", ..ours };
    // Not every kernel has it.
    if Network::open(Link::CLEAR, bbr.control).is_ok() {
        others.push(bbr);
    }
    for way in &others {
        bars.push(under_loss(effort, ca, *way)?);
    }
    for way in [ours, by_quic].into_iter().chain(others) {
        let far = speed(effort, ca, Link { delay: 10 * DELAY, ..Link::CLEAR }, way)?;
        bars.push(Bar::value(format!("rtt_10ms{}", way.name), far, "GB/s"));
        bars.push(from_many(ca, way)?);
        bars.push(beside_a_flow(10 * effort.round(), ca, way)?);
        bars.extend(calls_on_a_full_link(effort.round(), ca, way)?);
    }
    Ok(bars)
}

/// Against the same without loss.
fn under_loss(effort: Effort, ca: &Ca, way: Way) -> anyhow::Result<Bar> {
    let clean = speed(effort, ca, Link::CLEAR, way)?;
    let lossy = speed(effort, ca, Link { loss: LOSS, ..Link::CLEAR }, way)?;
    Ok(Bar::value(format!("rtt_1ms_loss{}", way.name), lossy, "GB/s").against(clean))
}

/// GB a second, one block after the other.
fn speed(effort: Effort, ca: &Ca, link: Link, way: Way) -> anyhow::Result<f64> {
    let network = Network::open(link, way.control)?;
    let (sender, receiver) = ends(ca, &network, way)?;
    let round = || receiver.fetch(&sender, 1, effort.round().max(ROUND_MIN));
    // In the first round the connection finds its pace.
    round()?;
    let rounds: anyhow::Result<Vec<_>> = (0..Effort::ROUNDS).map(|_| round()).collect();
    Ok(Fetched::median(&rounds?).bytes_per_s() / 1e9)
}

/// A block from each of many nodes at once, until the last has come, against what the link carries.
fn from_many(ca: &Ca, way: Way) -> anyhow::Result<Bar> {
    let network = Network::open(SHARED_LINK, way.control)?;
    let nodes: anyhow::Result<Vec<_>> = (0..SENDERS).map(|_| ends(ca, &network, way)).collect();
    let nodes = nodes?;
    let mut rates = Vec::new();
    for _ in 0..=Effort::ROUNDS {
        let began = Instant::now();
        thread::scope(|scope| {
            let fetches: Vec<_> = nodes.iter().map(|(_, to)| scope.spawn(move || to.prefixes(1, 1))).collect();
            fetches.into_iter().try_for_each(|fetch| fetch.join().map_err(|_| anyhow!("a fetch panicked"))?.map(drop))
        })?;
        rates.push((SENDERS * SIZE.block_bytes) as f64 / began.elapsed().as_secs_f64());
    }
    // The first round makes the connections.
    let rate = median(&rates[1..]);
    Ok(Bar::value(format!("from_{SENDERS}_nodes{}", way.name), rate / 1e9, "GB/s").against(SHARED / 1e9))
}

/// Beside somebody else's flow under CUBIC, against what that one gets.
fn beside_a_flow(time: Duration, ca: &Ca, way: Way) -> anyhow::Result<Bar> {
    let network = Network::open(SHARED_LINK, way.control)?;
    let (sender, receiver) = ends(ca, &network, way)?;
    let (ours, theirs) = thread::scope(|scope| {
        let other = scope.spawn(|| cubic_flow(&network, time));
        let ours = receiver.fetch(&sender, 1, time)?.bytes_per_s();
        anyhow::Ok((ours, other.join().map_err(|_| anyhow!("the other flow panicked"))??))
    })?;
    Ok(Bar::value(format!("beside_a_flow{}", way.name), ours / 1e9, "GB/s").against(theirs / 1e9))
}

/// Small calls while blocks fill the link, against the same before. Low-priority data go last there, as blocks by TCP
/// are marked; those by QUIC are not.
fn calls_on_a_full_link(time: Duration, ca: &Ca, way: Way) -> anyhow::Result<[Bar; 2]> {
    let network = Network::open(Link { by_class: true, ..SHARED_LINK }, way.control)?;
    Ok(calls::compare("full_link", way.name, &calls_beside_a_fetch(time, ca, &network, way)?))
}

fn calls_beside_a_fetch(time: Duration, ca: &Ca, network: &Network, way: Way) -> anyhow::Result<[Latencies; 2]> {
    let (sender, receiver) = ends(ca, network, way)?;
    let caller = Caller::start(ca, network.far().into(), |called| network.to(called))?;
    caller.beside(&receiver, &sender, 1, time)
}

/// Plain TCP from the far end: bytes a second.
fn cubic_flow(network: &Network, time: Duration) -> anyhow::Result<f64> {
    const PIECE_BYTES: usize = 1 << 20;
    let listener = TcpListener::bind((network.far(), 0))?;
    let mut near = TcpStream::connect(network.to(listener.local_addr()?))?;
    let (mut far, _) = listener.accept()?;
    SockRef::from(&far).set_tcp_congestion(b"cubic")?;
    let piece = vec![1; PIECE_BYTES];
    let mut buffer = vec![0; PIECE_BYTES];
    // Ends with its reader.
    thread::spawn(move || while far.write_all(&piece).is_ok() {});
    let began = Instant::now();
    let mut received = 0;
    while began.elapsed() < time {
        received += near.read(&mut buffer)?;
    }
    Ok(received as f64 / began.elapsed().as_secs_f64())
}

fn ends(ca: &Ca, network: &Network, way: Way) -> anyhow::Result<(Sender, Receiver)> {
    let sender = Sender::start_at(network.far().into(), ca, SIZE, way.tuning)?;
    let receiver = Receiver::start(ca, SIZE, network.to(sender.addr()), way.tuning)?;
    Ok((sender, receiver))
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// A process has one network at a time.
    static TURN: Mutex<()> = Mutex::new(());

    /// `None`: it takes rights that not everybody has.
    fn open(link: Link) -> Option<Network> {
        Network::open(link, "cubic").inspect_err(|why| weft_service::testing::skipped(format!("{why:#}"))).ok()
    }

    #[test]
    fn blocks_and_other_flows_come_by_a_network_that_loses_some() {
        let _turn = TURN.lock();
        let Some(network) = open(Link { loss: LOSS, ..SHARED_LINK }) else { return };
        let ca = Ca::create("bench").unwrap();
        for tuning in [Profile::Bulk.into(), quic(), quic().under_cubic()] {
            let way = Way { name: "", tuning, control: "cubic" };
            let (sender, receiver) = ends(&ca, &network, way).unwrap();
            assert_eq!(receiver.fetch(&sender, 1, Duration::ZERO).unwrap().bytes, SIZE.block_bytes);
        }
        assert!(cubic_flow(&network, Duration::from_millis(50)).unwrap() > 0.0);
    }

    #[test]
    fn calls_go_before_blocks_that_wait_for_the_link() {
        let _turn = TURN.lock();
        // Slower than a build for tests sends, so that blocks wait.
        let Some(network) = open(Link { bytes_per_s: SHARED / 4.0, by_class: true, ..Link::CLEAR }) else { return };
        let way = Way { name: "", tuning: Profile::Bulk.into(), control: "cubic" };
        calls_beside_a_fetch(Duration::from_millis(500), &Ca::create("bench").unwrap(), &network, way).unwrap();
        assert!(network.overtakes() > 0, "the network cannot tell them from blocks");
    }
}
