//! Blocks from one node's arena into another's over loopback, as peers fetch them: mutual TLS, checksums, one copy;
//! over TCP, and over QUIC. Beside them, in the same run and in turns, TLS over TCP and quinn, each with its best
//! settings and nothing else. Then small calls beside them, and fetches over a network with delay, loss and others'
//! flows.
//!
//! Each side is a thread with a runtime of its own, as two processes on two cores would be, and the processor time of
//! each is counted. Loopback has no network card: both ends share the machine's cores, so the ratio is what to look at.

mod bare_quinn;
mod bare_tls;
mod calls;
mod compression;
mod congestion;
mod hosts;
mod mooncake;
mod network;
mod plain_tcp;
mod side;

use std::path::{Path, PathBuf};

use serde_json::json;
use weft_service::certs::Ca;
use weft_transport::{Profile, Tuning};

use self::bare_quinn::BareQuinn;
use self::bare_tls::BareTls;
use self::hosts::HostsArgs;
use self::mooncake::Mooncake;
use self::side::{Fetched, Receiver, Sender};
use super::measure::Effort;
use super::outcome::Bar;
use super::{CommonArgs, Measured, params};
use crate::median::median;

/// Arguments of `weft bench transfer`.
#[derive(Debug, clap::Args)]
pub(crate) struct TransferArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Folder with a virtual environment `mooncake`, to measure only beside Mooncake (`make peers`).
    #[arg(long, value_name = "FOLDER")]
    peers: Option<PathBuf>,
    #[command(flatten)]
    hosts: HostsArgs,
}

/// Blocks of an 8-billion-parameter model at 32 KiB a token, and of one sixteen times as large; and of the simulated
/// one.
const MEDIUM: Size = Size { block_bytes: 2 << 20, source: 128, slots: 96 };
const LARGE: Size = Size { block_bytes: 32 << 20, source: 8, slots: 6 };
const SMALL: Size = Size { block_bytes: 16 << 10, source: 1024, slots: 512 };
/// Blocks of the prefix whose latency is measured.
const PREFIX_BLOCKS: usize = 64;
/// UDP payload of a 1,500-byte Ethernet frame less IPv6 and UDP headers.
const ETHERNET_BYTES: u16 = 1452;

/// How many blocks are in the source's arena, and how many the other one holds. Both are more than any cache holds.
#[derive(Clone, Copy)]
struct Size {
    block_bytes: usize,
    source: usize,
    slots: usize,
}

/// One cell of the table.
struct Cell {
    /// Of the blocks' size.
    name: &'static str,
    size: Size,
    /// Blocks fetched at a time.
    in_flight: usize,
}

/// Most CPU time of each side for a byte, as a multiple of what it takes there without blocks and checks.
const CPU_GOAL: f64 = 1.1;

const CELLS: [Cell; 4] = [
    Cell { name: "2mib", size: MEDIUM, in_flight: 1 },
    Cell { name: "2mib", size: MEDIUM, in_flight: 4 },
    Cell { name: "32mib", size: LARGE, in_flight: 1 },
    Cell { name: "32mib", size: LARGE, in_flight: 4 },
];

/// Measures beside what is bare, beside peers, or between two hosts.
pub(crate) async fn run(args: TransferArgs) -> anyhow::Result<()> {
    let TransferArgs { common, peers, hosts } = args;
    let effort = Effort { quick: common.quick };
    if let Some(addr) = hosts.listen {
        return hosts::listen(addr, &hosts).await;
    }
    if let Some(addr) = hosts.from {
        return super::finish("transfer", hosts::fetch(addr, &hosts, effort).await?, &common);
    }
    let measured = super::on_a_thread(move || match peers {
        Some(peers) => beside_mooncake(effort, &peers.join("mooncake")),
        None => measure(effort),
    });
    super::finish("transfer", measured.await?, &common)
}

/// Both fetch in turns.
fn beside_mooncake(effort: Effort, environment: &Path) -> anyhow::Result<Measured> {
    let ca = Ca::create("bench")?;
    let sender = Sender::start(&ca, MEDIUM)?;
    let receiver = Receiver::start(&ca, MEDIUM, sender.addr(), Profile::Bulk.into())?;
    let mut mooncake = Mooncake::start(environment, MEDIUM)?;
    let mut bars = Vec::new();
    for (id, in_flight, goal) in [("2mib_1_beside_mooncake", 1, 1.5), ("2mib_4_beside_mooncake", 4, 2.0)] {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..=2 * Effort::ROUNDS {
            ours.push(receiver.fetch(&sender, in_flight, effort.round())?.bytes_per_s() / 1e9);
            theirs.push(mooncake.get(in_flight, effort.round())? / 1e9);
        }
        // The first pair only warms up.
        bars.push(Bar::paired(id, &ours[1..], &theirs[1..], "GB/s").at_least(goal));
    }
    Ok(Measured { params: params(json!({"block_bytes": MEDIUM.block_bytes, "source": MEDIUM.source})), bars })
}

pub(crate) fn measure(effort: Effort) -> anyhow::Result<Measured> {
    let ca = Ca::create("bench")?;
    let mut bars = Vec::new();
    let mut best = 0.0_f64;
    for cell in &CELLS {
        let turns = turns(effort, &ca, cell)?;
        best = best.max(Fetched::median(&turns.ours).bytes_per_s());
        bars.extend(cell.bars(&turns));
    }
    bars.extend(prefix_latency(effort, &ca, best)?);
    bars.push(small_blocks(effort, &ca)?);
    bars.extend(small_datagrams(effort, &ca)?);
    bars.extend(calls::bars(effort, &ca)?);
    bars.push(compression::from_memory(&ca)?);
    match compression::on_a_slow_link(&ca).and_then(|bar| Ok((bar, congestion::bars(effort, &ca)?))) {
        Ok((bar, more)) => bars.extend([bar].into_iter().chain(more)),
        // It takes rights that not everybody has.
        Err(why) => eprintln!("skipping the network with delay and loss: {why:#}"),
    }
    let size = |size: &Size| json!({"block_bytes": size.block_bytes, "source": size.source, "slots": size.slots});
    let sizes = json!({
        "2mib": size(&MEDIUM), "32mib": size(&LARGE), "small": size(&SMALL), "network": congestion::params(),
    });
    Ok(Measured { params: params(sizes), bars })
}

/// Each way's rounds, measured in turns.
#[derive(Default)]
struct Turns {
    ours: Vec<Fetched>,
    /// Bare TLS over TCP.
    tls: Vec<Fetched>,
    quic: Vec<Fetched>,
    /// Bare quinn.
    quinn: Vec<Fetched>,
}

fn turns(effort: Effort, ca: &Ca, cell: &Cell) -> anyhow::Result<Turns> {
    let sender = Sender::start(ca, cell.size)?;
    let receiver = Receiver::start(ca, cell.size, sender.addr(), Profile::Bulk.into())?;
    let by_quic = Receiver::start(ca, cell.size, sender.addr(), quic())?;
    let bare_tls = BareTls::start(cell.size, cell.in_flight)?;
    let bare_quinn = BareQuinn::start(cell.size)?;
    let mut turns = Turns::default();
    for round in 0..=2 * Effort::ROUNDS {
        // The first round makes the connections and grows their windows.
        if round == 1 {
            turns = Turns::default();
        }
        let time = effort.round() / 2;
        turns.ours.push(receiver.fetch(&sender, cell.in_flight, time)?);
        turns.tls.push(bare_tls.fetch(time)?);
        turns.quic.push(by_quic.fetch(&sender, cell.in_flight, time)?);
        turns.quinn.push(bare_quinn.fetch(cell.in_flight, time)?);
    }
    Ok(turns)
}

impl Cell {
    fn bars(&self, turns: &Turns) -> [Bar; 6] {
        let gb = |rounds: &[Fetched]| rounds.iter().map(|round| round.bytes_per_s() / 1e9).collect::<Vec<_>>();
        let id = |figure: &str| format!("{}_{}_{figure}", self.name, self.in_flight);
        let speed = |figure, way, limit| Bar::paired(id(figure), &gb(way), &gb(limit), "GB/s").at_least(0.9);
        let cpu = |figure, ns, limit| Bar::value(id(figure), ns, "ns/B").against(limit);
        let [ours, tls] = [&turns.ours, &turns.tls].map(|rounds| Fetched::median(rounds));
        let [quic, quinn] = [&turns.quic, &turns.quinn].map(|rounds| Fetched::median(rounds));
        [
            speed("in_flight", &turns.ours, &turns.tls),
            speed("by_quic", &turns.quic, &turns.quinn),
            cpu("sender_cpu", ours.sender_ns(), tls.sender_ns()).at_most(CPU_GOAL),
            cpu("receiver_cpu", ours.receiver_ns(), tls.receiver_ns()).at_most(CPU_GOAL),
            cpu("by_quic_sender_cpu", quic.sender_ns(), quinn.sender_ns()).at_most(CPU_GOAL),
            cpu("by_quic_receiver_cpu", quic.receiver_ns(), quinn.receiver_ns()).at_most(CPU_GOAL),
        ]
    }
}

/// As where no TCP passes.
fn quic() -> Tuning {
    Tuning::from(Profile::Bulk).without_tcp()
}

/// Datagrams as most networks carry them, beside TCP.
fn small_datagrams(effort: Effort, ca: &Ca) -> anyhow::Result<[Bar; 2]> {
    let sender = Sender::start(ca, MEDIUM)?;
    let small = Profile::Bulk.with_datagram_bytes(ETHERNET_BYTES).without_tcp();
    let ways = [Profile::Bulk.into(), small].map(|way| Receiver::start(ca, MEDIUM, sender.addr(), way));
    let [by_tcp, by_quic] = ways;
    let by_tcp = by_tcp?;
    let by_quic = by_quic?;
    let mut tcp = Vec::new();
    let mut quic = Vec::new();
    for _ in 0..=Effort::ROUNDS {
        tcp.push(by_tcp.fetch(&sender, 4, effort.round())?);
        quic.push(by_quic.fetch(&sender, 4, effort.round())?);
    }
    let tcp = Fetched::median(&tcp[1..]);
    let quic = Fetched::median(&quic[1..]);
    let cpu = |fetched: &Fetched| fetched.sender_ns() + fetched.receiver_ns();
    Ok([
        Bar::value("quic_1452_byte_datagrams", quic.bytes_per_s() / 1e9, "GB/s").against(tcp.bytes_per_s() / 1e9),
        Bar::value("quic_1452_byte_datagrams_cpu", cpu(&quic), "ns/B").against(cpu(&tcp)),
    ])
}

fn prefix_latency(effort: Effort, ca: &Ca, bandwidth: f64) -> anyhow::Result<[Bar; 3]> {
    let sender = Sender::start(ca, Size { slots: PREFIX_BLOCKS, ..MEDIUM })?;
    let receiver = Receiver::start(ca, Size { slots: PREFIX_BLOCKS, ..MEDIUM }, sender.addr(), Profile::Bulk.into())?;
    // The first makes the connection, and finds out what the path carries.
    let first = receiver.prefixes(PREFIX_BLOCKS, 1)?;
    let latencies = receiver.prefixes(PREFIX_BLOCKS, effort.scaled(100))?;
    let least = (PREFIX_BLOCKS * MEDIUM.block_bytes) as f64 / bandwidth;
    let bar = |id, seconds: f64| Bar::value(id, seconds * 1e3, "ms").against(least * 1e3);
    Ok([
        bar("64_blocks_first", first.quantile(1.0)),
        bar("64_blocks_p50", latencies.quantile(0.5)),
        bar("64_blocks_p99", latencies.quantile(0.99)),
    ])
}

/// Prefixes of small blocks, beside bare TLS that brings as many bytes at a time: what is missing to that is the time
/// that blocks take whatever their size.
fn small_blocks(effort: Effort, ca: &Ca) -> anyhow::Result<Bar> {
    let blocks = SMALL.slots / 2;
    let whole =
        Size { block_bytes: blocks * SMALL.block_bytes, source: SMALL.source / blocks, slots: SMALL.slots / blocks };
    let sender = Sender::start(ca, SMALL)?;
    let receiver = Receiver::start(ca, SMALL, sender.addr(), Profile::Bulk.into())?;
    let bare_tls = BareTls::start(whole, 1)?;
    let mut ours = Vec::new();
    let mut tls = Vec::new();
    for _ in 0..=Effort::ROUNDS {
        ours.push(receiver.prefixes(blocks, effort.scaled(40))?.quantile(0.5));
        tls.push(bare_tls.fetch(effort.round())?);
    }
    let speed = whole.block_bytes as f64 / median(&ours[1..]);
    let limit = Fetched::median(&tls[1..]).bytes_per_s();
    Ok(Bar::value("16kib_blocks", speed / 1e9, "GB/s").against(limit / 1e9).at_least(0.7))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn blocks_come_by_every_way_that_is_measured() {
        let size = Size { block_bytes: 256 << 10, source: 8, slots: 8 };
        let time = Duration::ZERO;
        let ca = Ca::create("bench").unwrap();
        let sender = Sender::start(&ca, size).unwrap();
        for way in [Profile::Bulk.into(), quic()] {
            let receiver = Receiver::start(&ca, size, sender.addr(), way).unwrap();
            assert_eq!(receiver.fetch(&sender, 2, time).unwrap().bytes, 2 * size.block_bytes);
        }
        assert_eq!(BareQuinn::start(size).unwrap().fetch(2, time).unwrap().bytes, 2 * size.block_bytes);
    }

    #[test]
    fn whether_a_goal_is_held_follows_from_the_figure_beside_it() {
        let fetched = |nanos| {
            let cpu = Duration::from_nanos(nanos);
            vec![Fetched { bytes: 1000, took: Duration::from_micros(1), sender: cpu, receiver: cpu }]
        };
        // 1 ns a byte is too much, though it is half of what bare quinn takes.
        let turns = Turns { ours: fetched(1000), quic: fetched(800), tls: fetched(900), quinn: fetched(2000) };
        let bars = CELLS[0].bars(&turns);
        for bar in &bars {
            let figure = bar.ratio.unwrap_or(bar.value);
            let held = bar.goal.as_deref().map(|goal| match goal.split_once(' ').unwrap() {
                (">=", least) => figure >= least.parse::<f64>().unwrap(),
                (_, most) => figure <= most.parse::<f64>().unwrap(),
            });
            assert_eq!(bar.held, held, "{bar:?}");
        }
        assert_eq!((bars[2].id.as_str(), bars[2].held), ("2mib_1_sender_cpu", Some(false)));
    }
}
