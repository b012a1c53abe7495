//! Divergence: some of a node's reports are lost on the way to the metadata group. Measures how long it takes until the
//! directory lists the node's blocks correctly again, and how many bytes that costs, compared with reporting everything
//! anew.
//!
//! ```text
//!   engine ─ stores ─► node ─ reports ─► proxy ─► leader ─► log        3 members as processes, mutual TLS
//!                        ▲                 ╳ loses some of them
//!                        └──── digests, and what differs
//! ```
//! There are two kinds of loss. *Unnoticed*: the report's number is taken but its changes are not, as when a member
//! restored an old state or a bit flipped; only comparing digests finds it. *Noticed*: the report is acknowledged but
//! never arrives, and the number of the next report reveals that. A repair is one comparison that found a difference,
//! and what it replaced; without comparisons, each repair would be a full dump. Finally, reports are not answered at
//! all for ten seconds, while the node's keep-alives are. To find out whether the directory is correct, the leader is
//! sent digests of what the node really holds, which the engine asks the node for block by block.

mod faults;
mod node_under_test;
mod proxy;

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use weft_index::Digests;

use self::faults::Fault;
use self::node_under_test::NodeUnderTest;
use self::proxy::{Carried, Proxy};
use super::measure::Effort;
use super::members::{MEMBERS, Members};
use super::outcome::Bar;
use super::{Measured, params};

/// Blocks of a store: a prompt of 2,048 tokens.
pub(crate) const STORE_BLOCKS: usize = 32;
/// Time between two comparisons of one holder: a twelfth of the default, so that the bench ends in a minute.
const ANTI_ENTROPY: Duration = Duration::from_secs(5);
/// Pause between two stores: longer than the node gathers changes, so that each store is a report.
const STORE_PAUSE: Duration = Duration::from_millis(7);
/// How long reports are not answered.
const CUT: Duration = Duration::from_secs(10);
/// Polling interval for the digests.
const LOOK: Duration = Duration::from_millis(10);
/// Longest wait until the directory is correct.
const PATIENCE: Duration = Duration::from_secs(60);

/// Amount of work.
struct Plan {
    /// Number of stores while reports are lost.
    stores: usize,
}

impl From<Effort> for Plan {
    fn from(effort: Effort) -> Self {
        Self { stores: if effort.quick { 400 } else { 2_000 } }
    }
}

pub(crate) async fn measure(effort: Effort) -> anyhow::Result<Measured> {
    let members = Members::start(&params(json!({}))).await?;
    let measured = run(&members, &Plan::from(effort)).await;
    members.stop().await;
    measured
}

async fn run(members: &Members, plan: &Plan) -> anyhow::Result<Measured> {
    let proxy = Proxy::start(members).await?;
    let mut bench = Bench { node: NodeUnderTest::start(members, proxy.addr(), ANTI_ENTROPY).await?, proxy };
    bench.node.fill().await?;
    let held = bench.converge().await?;
    let dump = bench.dump().await?;
    let unnoticed = bench.losses(Fault::Unnoticed, plan.stores).await?;
    let noticed = bench.losses(Fault::Noticed, plan.stores).await?;
    let cut = bench.cut().await?;
    let Bench { node, .. } = bench;
    let left = node.different_blocks().await?;
    node.stop().await;

    let bytes = |id, of: &Repaired| Bar::value(id, of.bytes as f64, "bytes").against(dump.bytes as f64);
    let each = |id, of: &Repaired| {
        let bytes = of.bytes as f64 / of.found.max(1) as f64;
        Bar::value(id, bytes.round(), "bytes").against(dump.bytes as f64).at_most(0.1)
    };
    let seconds = |id, time: Duration| Bar::value(id, time.as_secs_f64(), "s");
    let periods = |id, of: &Repaired| seconds(id, of.time).against(ANTI_ENTROPY.as_secs_f64()).at_most(2.0);
    let count = |id, count: u64, unit| Bar::value(id, count as f64, unit);
    let bars = vec![
        count("full_dump", dump.bytes, "bytes"),
        seconds("full_dump_time", dump.time),
        each("unnoticed_repair", &unnoticed),
        bytes("unnoticed_repairs_in_all", &unnoticed),
        periods("unnoticed_time", &unnoticed),
        count("unnoticed_repairs", unnoticed.found, "repairs"),
        count("unnoticed_lost", unnoticed.lost, "reports"),
        each("noticed_repair", &noticed),
        bytes("noticed_repairs_in_all", &noticed),
        periods("noticed_time", &noticed),
        count("noticed_repairs", noticed.found, "repairs"),
        count("noticed_lost", noticed.lost, "reports"),
        bytes("cut_sent_after", &cut),
        periods("cut_time", &cut),
        count("different_in_the_end", left, "blocks").at_most(0.0),
    ];
    let params = params(json!({
        "members": MEMBERS, "blocks_held": held, "blocks_a_report": 2 * STORE_BLOCKS, "reports": plan.stores,
        "lost_share": faults::SHARE, "anti_entropy_s": ANTI_ENTROPY.as_secs_f64(), "cut_s": CUT.as_secs_f64(),
    }));
    Ok(Measured { params, bars })
}

struct Bench {
    node: NodeUnderTest,
    proxy: Proxy,
}

/// Time and bytes that it took until the directory listed what the node holds.
struct Repaired {
    /// Until the leader answered the last report, counted from the end of the fault (for a full dump, from its
    /// beginning).
    time: Duration,
    bytes: u64,
    /// Number of repairs.
    found: u64,
    /// Number of lost reports.
    lost: u64,
}

impl Bench {
    /// Measures a full dump: the node is told that its grant is over, so it joins again and reports everything.
    async fn dump(&mut self) -> anyhow::Result<Repaired> {
        self.proxy.take();
        self.proxy.set(Fault::Fence);
        let began = Instant::now();
        self.node.store().await?;
        self.converge().await?;
        Ok(Repaired {
            time: self.proxy.until_last_report(began),
            bytes: self.proxy.take().report_bytes,
            found: 1,
            lost: 0,
        })
    }

    /// Stores while some reports are lost.
    async fn losses(&mut self, fault: Fault, stores: usize) -> anyhow::Result<Repaired> {
        self.proxy.take();
        self.proxy.set(fault);
        for _ in 0..stores {
            self.node.store().await?;
            sleep(STORE_PAUSE).await;
        }
        self.proxy.set(Fault::None);
        let ended = Instant::now();
        self.converge().await?;
        let time = self.proxy.until_last_report(ended);
        let Carried { repair_bytes, digest_bytes, found, lost, .. } = self.proxy.take();
        ensure!(lost > 0, "no report was lost");
        Ok(Repaired { time, bytes: repair_bytes + digest_bytes, found, lost })
    }

    /// Stores while no report is answered, and then no more.
    async fn cut(&mut self) -> anyhow::Result<Repaired> {
        self.proxy.set(Fault::Cut);
        let began = Instant::now();
        while began.elapsed() < CUT {
            self.node.store().await?;
            sleep(STORE_PAUSE).await;
        }
        self.proxy.take();
        self.proxy.set(Fault::None);
        let ended = Instant::now();
        self.converge().await?;
        let Carried { report_bytes, digest_bytes, .. } = self.proxy.take();
        Ok(Repaired {
            time: self.proxy.until_last_report(ended),
            bytes: report_bytes + digest_bytes,
            found: 1,
            lost: 0,
        })
    }

    /// Waits until the directory lists what the node holds, and returns that number of blocks. Nothing is stored
    /// meanwhile.
    async fn converge(&mut self) -> anyhow::Result<u64> {
        let held = self.node.held().await?;
        let mut digests = Digests::new();
        for key in &held {
            digests.insert(key);
        }
        let converging = async {
            while self.proxy.differing(&digests).await? > 0 {
                sleep(LOOK).await;
            }
            anyhow::Ok(())
        };
        timeout(PATIENCE, converging).await.context("the directory does not come to list what the node holds")??;
        Ok(held.len() as u64)
    }
}
