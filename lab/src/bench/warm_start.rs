//! Warm start: a metadata member with five million blocks and a log tail of 64 MiB is killed and restarted. Measures
//! how long it takes until it answers its first lookup correctly.
//!
//! The other members are dead too: there is no leader to help and no election to wait for, and the answer comes from
//! the member's own snapshot and log. The clock starts before the process does. The limit is one sequential read of the
//! member's files, with the page cache warm, as a kill leaves it, and cold, as after a boot.

mod files;
mod fill;
mod sockets;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};
use weft_metadata_proto::v1::{LookupRequest, LookupResponse, method};
use weft_transport::{Fabric, Target};
use weft_types::Role;

use self::files::Files;
use self::fill::{Fill, Probe};
use super::latencies::Latencies;
use super::measure::Effort;
use super::members::{MEMBERS, Members, PATIENCE};
use super::outcome::Bar;
use super::{Measured, params};

/// Number of starts with a warm page cache, and of starts with a cold one.
const STARTS: usize = 5;
/// Polling interval until the member listens: short compared with what is measured.
const PAUSE: Duration = Duration::from_millis(1);
/// Longest wait for one answer. A member that listens but is not ready yet is asked again.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// How much state there is to read.
pub(crate) struct Size {
    /// Blocks in the directory.
    pub(crate) blocks: u64,
    /// Bytes of log records after the newest snapshot.
    pub(crate) tail_bytes: u64,
}

impl From<Effort> for Size {
    fn from(effort: Effort) -> Self {
        match effort.quick {
            true => Self { blocks: 1_000_000, tail_bytes: 16 << 20 },
            false => Self { blocks: 5_000_000, tail_bytes: 64 << 20 },
        }
    }
}

pub(crate) async fn measure(effort: Effort) -> anyhow::Result<Measured> {
    let size = Size::from(effort);
    // The log may get this long before there is a snapshot, so that none is taken until it is wanted.
    let mut members = Members::start(&settings(&size, "16GiB")).await?;
    let measured = run(&mut members, &size).await;
    members.stop().await;
    measured
}

/// Settings for a huge directory and nodes that send no keep-alives. `snapshot_bytes`: length of the log after which a
/// snapshot is taken.
fn settings(size: &Size, snapshot_bytes: &str) -> serde_json::Map<String, serde_json::Value> {
    params(json!({
        "node_lease": "1h", "blocks_max": 2 * size.blocks,
        "snapshot": {"bytes": snapshot_bytes, "entries": 1_000_000, "keep": "0B"},
    }))
}

async fn run(members: &mut Members, size: &Size) -> anyhow::Result<Measured> {
    let operator = members.caller(Role::Admin, "operator")?;
    let mut fill = Fill::start(members, size.blocks).await?;
    members.reconfigure(&settings(size, "1MiB")).await?;
    snapshotted(members, &operator).await?;
    members.reconfigure(&settings(size, "16GiB")).await?;
    let logged = |counters: super::members::Counters| counters.get("weft_metadata_log_bytes_total") as u64;
    let before = logged(members.counters(0).await?);
    while logged(members.counters(0).await?) - before < size.tail_bytes {
        fill.advance().await?;
    }
    // A member learns that an entry is committed only from what follows it.
    fill.end().await?;
    let settled = members.settled(&operator).await?;
    ensure!(settled[0].blocks == size.blocks, "{} blocks are listed, not {}", settled[0].blocks, size.blocks);
    for member in 0..MEMBERS {
        members.kill(member).await?;
    }

    let probes = fill.probes();
    let data = members.data(0);
    let mut warm = Rounds::default();
    let mut cold = Rounds::default();
    for _ in 0..STARTS {
        warm.read.add(read(&data, false)?.1);
        start(members, &probes, &mut warm).await?;
        cold.read.add(read(&data, true)?.1);
        block_in_place(|| Files::of(&data)?.evict())?;
        start(members, &probes, &mut cold).await?;
    }
    let (files, _) = read(&data, false)?;
    let bars = vec![
        warm.bar("first_lookup_p50", 0.5),
        Bar::value("first_lookup_max", warm.lookup.quantile(1.0), "s").at_most(1.0),
        Bar::value("first_lookup_cpu_p50", warm.cpu.quantile(0.5), "s"),
        cold.bar("first_lookup_cold_p50", 0.5),
        Bar::value("first_lookup_cold_max", cold.lookup.quantile(1.0), "s"),
        Bar::value("wrong_answers", (warm.wrong + cold.wrong) as f64, "lookups").at_most(0.0),
    ];
    Ok(Measured {
        params: params(json!({
            "blocks": size.blocks, "snapshot_bytes": files.bytes_of("snapshot-"), "log_bytes": files.bytes_of("log-"),
            "starts": STARTS, "lookups_checked": probes.len(), "leader": "none: the other members are dead",
        })),
        bars,
    })
}

/// Waits until every member has a snapshot of all that it has applied.
async fn snapshotted(members: &Members, operator: &Fabric) -> anyhow::Result<()> {
    let began = Instant::now();
    let covers = |status: &weft_metadata_proto::v1::StatusResponse| {
        // A new leader may have added a blank entry after it.
        status.snapshot.is_some_and(|snapshot| snapshot + 8 > status.applied)
    };
    while !members.settled(operator).await?.iter().all(covers) {
        ensure!(began.elapsed() < 2 * PATIENCE, "the members write no snapshot");
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Times of starts, and of reading the same files.
#[derive(Default)]
struct Rounds {
    lookup: Latencies,
    read: Latencies,
    /// Processor time of the member.
    cpu: Latencies,
    wrong: usize,
}

impl Rounds {
    fn bar(&self, id: &'static str, share: f64) -> Bar {
        Bar::value(id, self.lookup.quantile(share), "s").against(self.read.quantile(0.5))
    }
}

fn read(data: &Path, cold: bool) -> anyhow::Result<(Files, Duration)> {
    block_in_place(|| {
        let files = Files::of(data)?;
        if cold {
            files.evict()?;
        }
        let took = files.read()?;
        Ok((files, took))
    })
}

/// Starts the first member, waits for its first correct answer, checks its other answers, and kills it.
async fn start(members: &mut Members, probes: &[Probe], rounds: &mut Rounds) -> anyhow::Result<()> {
    // A new client, which has no connection to the member's former process.
    let router = members.caller(Role::Router, "router")?;
    let target = members.target(0);
    let began = Instant::now();
    members.spawn(0)?;
    while !sockets::listens(target.addr)? {
        ensure!(began.elapsed() < PATIENCE, "the member does not listen");
        sleep(PAUSE).await;
    }
    loop {
        match lookup(&router, &target, &probes[0]).await {
            Ok(answer) if probes[0].is_answered_by(&answer) => break,
            answer => ensure!(began.elapsed() < PATIENCE, "no right answer: the last was {answer:?}"),
        }
        sleep(PAUSE).await;
    }
    rounds.lookup.add(began.elapsed());
    rounds.cpu.add(Duration::from_secs_f64(members.cpu_seconds(0)?));
    for probe in probes {
        let answer = lookup(&router, &target, probe).await.context("the member stopped answering")?;
        rounds.wrong += usize::from(!probe.is_answered_by(&answer));
    }
    members.kill(0).await
}

async fn lookup(router: &Fabric, member: &Target, probe: &Probe) -> anyhow::Result<LookupResponse> {
    let request = LookupRequest { prefix: probe.prefix.clone() };
    Ok(router.call::<method::Lookup>(member, &request, ANSWER_WITHIN).await?)
}
