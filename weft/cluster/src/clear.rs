//! `weft clear`: has nodes drop blocks. The blocks of a whole tenant are made unreachable instead.
//!
//! ```text
//!   write an audit record ──► each node drops blocks, and counts them ──► nodes report the evictions to the directory
//!                                   └─ repeat until no node drops any ─┘
//! ```
//! It takes several rounds because nodes clear at different moments: one that is done may have fetched blocks back from
//! one that was not. Nodes remember the clear for those that are not there, which repeat it when they return.

mod scope;
mod tenant;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use futures_util::future::join_all;
use serde_json::{Value, json};
use weft_node::{AskClock, Clear, ClearForGood, ClearForGoodRequest, ClearRequest, ClearResponse};
use weft_transport::{CallError, RefusalCode};
use weft_types::{HolderId, HolderKey, NodeId, NodeSpec, OperatorAction, Roster};

use self::scope::ScopeArgs;
use crate::cluster::{Cluster, DEADLINE, OperatorArgs, target};
use crate::confirm::ConfirmArgs;
use crate::metadata::status::{ask, freshest};
use crate::table::Table;

/// Longest wait for a node, which checks every slot at some 50 ns each.
const CLEAR_WITHIN: Duration = Duration::from_secs(30);

/// Nodes whose clocks number a clear, and the longest wait for them.
const CLOCKS_ASKED: usize = 3;
const CLOCK_WITHIN: Duration = Duration::from_secs(1);

/// Most rounds. Under load engines go on storing blocks, so there is always something to drop.
const ROUNDS_MAX: usize = 4;

/// Longest wait until the directory has applied the reports: nodes report within 10 ms, and repeat it until
/// acknowledged.
const REPORTED_WITHIN: Duration = Duration::from_secs(5);

/// What is said of a node whose address is unknown.
const AWAY: &str = "the node is down, or lost with its host. If it comes back, it drops the blocks";

/// The same, while some nodes are of a release that does not remember clears.
const AWAY_UNTOLD: &str = "the node is down, and nodes before 0.2.0 do not catch up on a clear. If its host is permanently \
                           gone, run `weft metadata node remove`";

/// Most blocks in one request: 2 MiB, half of the longest message.
const REQUEST_BLOCKS_MAX: usize = 65_536;

/// Interval between reads of the directory.
const PAUSE: Duration = Duration::from_millis(50);

/// Arguments of `weft clear`.
#[derive(Debug, clap::Args)]
pub(crate) struct ClearArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    /// Also drop pinned blocks.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    operator: OperatorArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Result of a node, or why it failed.
type ClearResult = Result<ClearResponse, String>;

/// Result of one node, for the output.
#[derive(Debug)]
struct Cleared {
    node: NodeId,
    answer: ClearResult,
    /// Blocks of the node that the directory still lists.
    listed: u64,
}

pub(crate) async fn run(args: &ClearArgs) -> anyhow::Result<()> {
    let ClearArgs { scope, force, operator, confirm } = args;
    if let Some(tenant) = scope.whole_tenant()? {
        return tenant::clear(tenant, *force, operator, *confirm).await;
    }
    let cleared = operator
        .with(async |cluster| {
            let roster = cluster.roster().await?;
            let away = if scope.node.is_empty() { away(&roster) } else { BTreeSet::new() };
            // Not a `Fault::Refused`, whose exit code says that a retry would fail again: the node may only be
            // restarting.
            if roster.nodes.is_empty()
                && let Some(node) = away.first()
            {
                bail!("no node can be reached, such as {node}: run the command again when one is back");
            }
            let only = scope.node.clone();
            let scope = scope.resolve(cluster, &operator.cluster, &roster).await?;
            let what = format!("clear{} {scope}", if *force { ", including pinned blocks," } else { "" });
            confirm.confirm(&format!("This will {what}. Engines have to compute these blocks again."))?;
            // Write the audit record before anything is dropped, so that it also covers commands that fail halfway.
            cluster.operate(OperatorAction::Note { what }).await?;
            // This log index includes the record, and so every pin that was granted before it.
            let as_of = cluster.newest().await?.audit(1, DEADLINE).await?.applied;
            let request = ClearRequest {
                contracts: scope.contracts.clone(),
                blocks: scope.blocks.clone(),
                pins: (!force).then_some(as_of),
            };
            let number = new_number(cluster, &roster).await;
            let parts = in_parts(&ClearForGoodRequest { number, nodes: only, request });
            let has_older = Cell::new(false);
            let answers = in_rounds(&scope.nodes, |node| clear(cluster, node, &parts, &has_older)).await;
            let is_remembered = !answers.is_empty() && !has_older.get();
            let nodes = scope.nodes.iter().map(|node| node.id.clone());
            let reason = if is_remembered { AWAY } else { AWAY_UNTOLD };
            let away = away.into_iter().map(|node| (node, Err(reason.to_owned())));
            wait_until_listed(cluster, &roster, nodes.zip(answers).chain(away).collect()).await
        })
        .await?;
    operator.print(&as_json(&cleared), &as_text(&cleared));
    let mut failed = Vec::new();
    for Cleared { node, answer, .. } in &cleared {
        match answer {
            Err(reason) if reason == AWAY => eprintln!("{node}: {reason}"),
            Err(reason) => failed.push(format!("{node}: {reason}")),
            Ok(_) => {}
        }
    }
    if !failed.is_empty() {
        bail!("these nodes may still have some of the blocks; run the command again:\n  {}", failed.join("\n  "));
    }
    Ok(())
}

/// The time in microseconds, by which nodes let the oldest clears expire. It is the median of the clocks of a few nodes, since
/// this host's may be far off.
async fn new_number(cluster: &Cluster, roster: &Roster) -> u64 {
    let ask = async |node| cluster.fabric.call::<AskClock>(&target(node), &(), CLOCK_WITHIN).await.ok();
    let clocks = join_all(roster.nodes.values().take(CLOCKS_ASKED).map(ask)).await;
    let mut times: Vec<_> = clocks.into_iter().flatten().map(|clock| clock.now).collect();
    times.sort_unstable();
    let now = times.get(times.len().saturating_sub(1) / 2).copied().unwrap_or_else(SystemTime::now);
    u64::try_from(now.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros()).unwrap_or(u64::MAX)
}

/// Nodes that are not in the roster although engines that are attached to them are.
fn away(roster: &Roster) -> BTreeSet<NodeId> {
    let nodes = roster.endpoints.values().filter_map(|endpoint| endpoint.node.as_ref());
    nodes.filter(|node| !roster.nodes.contains_key(*node)).cloned().collect()
}

/// Has nodes clear in rounds until none drops anything, and adds up what each dropped. A node that failed is not asked
/// again.
async fn in_rounds<'a, F: Future<Output = ClearResult>>(
    nodes: &'a [NodeSpec],
    clear: impl Fn(&'a NodeSpec) -> F,
) -> Vec<ClearResult> {
    let mut cleared = vec![Ok(ClearResponse::default()); nodes.len()];
    for _ in 0..ROUNDS_MAX {
        let round = nodes.iter().zip(cleared.clone()).map(|(node, before): (_, ClearResult)| {
            let clear = &clear;
            async move {
                let before = before?.removed;
                clear(node).await.map(|now| ClearResponse { removed: before + now.removed, ..now })
            }
        });
        let round = join_all(round).await;
        let any_dropped = round.iter().zip(&cleared).any(|both| match both {
            (Ok(now), Ok(before)) => now.removed > before.removed,
            _ => false,
        });
        cleared = round;
        if !any_dropped {
            break;
        }
    }
    cleared
}

/// Splits a request into some that fit into a message.
fn in_parts(whole: &ClearForGoodRequest) -> Vec<ClearForGoodRequest> {
    let ClearRequest { contracts, blocks: Some(blocks), pins } = &whole.request else { return vec![whole.clone()] };
    let part = |(number, blocks): (u64, &[_])| ClearForGoodRequest {
        number,
        nodes: whole.nodes.clone(),
        request: ClearRequest { contracts: contracts.clone(), blocks: Some(blocks.to_vec()), pins: *pins },
    };
    (whole.number..).zip(blocks.chunks(REQUEST_BLOCKS_MAX)).map(part).collect()
}

/// Sets `has_older` if the node does not remember the clear for others.
async fn clear(
    cluster: &Cluster,
    node: &NodeSpec,
    parts: &[ClearForGoodRequest],
    has_older: &Cell<bool>,
) -> ClearResult {
    let mut sum = ClearResponse::default();
    for part in parts {
        let answer = match cluster.fabric.call::<ClearForGood>(&target(node), part, CLEAR_WITHIN).await {
            Err(CallError::Refused { refusal, .. }) if refusal.code == RefusalCode::UnknownMethod => {
                has_older.set(true);
                cluster.fabric.call::<Clear>(&target(node), &part.request, CLEAR_WITHIN).await
            }
            answer => answer,
        };
        let last = answer.map_err(|error| error.to_string())?;
        sum = ClearResponse { removed: sum.removed + last.removed, leased: sum.leased + last.leased, ..last };
    }
    Ok(sum)
}

/// Waits until the directory lists no more blocks of any node than the node holds. Under load that may never happen:
/// then the current numbers are returned.
async fn wait_until_listed(
    cluster: &Cluster,
    roster: &Roster,
    answers: Vec<(NodeId, ClearResult)>,
) -> anyhow::Result<Vec<Cleared>> {
    let until = Instant::now() + REPORTED_WITHIN;
    loop {
        let statuses = ask(cluster).await?;
        let by_holder = &freshest(&statuses).context("no member answers")?.by_holder;
        let cleared = |(node, answer): &(NodeId, ClearResult)| Cleared {
            node: node.clone(),
            answer: answer.clone(),
            listed: listed(roster, by_holder, node),
        };
        let cleared: Vec<Cleared> = answers.iter().map(cleared).collect();
        let is_reported = |one: &Cleared| one.answer.as_ref().map_or(true, |answer| one.listed <= answer.held);
        if cleared.iter().all(is_reported) || Instant::now() > until {
            return Ok(cleared);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Number of blocks that the directory lists for a node's own tiers.
fn listed(roster: &Roster, by_holder: &BTreeMap<HolderId, u64>, node: &NodeId) -> u64 {
    let its =
        roster.holders.values().filter(|grant| matches!(&grant.key, HolderKey::Node { node: of, .. } if of == node));
    its.filter_map(|grant| by_holder.get(&grant.holder)).sum()
}

fn as_json(cleared: &[Cleared]) -> Value {
    let node = |one: &Cleared| {
        let answer = one.answer.as_ref().ok();
        json!({
            "node": one.node,
            "removed": answer.map(|answer| answer.removed),
            "pinned": answer.map(|answer| answer.leased),
            "held": answer.map(|answer| answer.held),
            "listed": one.listed,
            "error": one.answer.as_ref().err(),
        })
    };
    json!({ "nodes": cleared.iter().map(node).collect::<Vec<_>>() })
}

fn as_text(cleared: &[Cleared]) -> String {
    let mut table = Table::new(&["node", "dropped", "stay, pinned", "held now", "listed"]);
    for one in cleared {
        let numbers = match &one.answer {
            Ok(answer) => [answer.removed, answer.leased, answer.held].map(|number| number.to_string()),
            Err(_) => ["no answer".to_owned(), "?".to_owned(), "?".to_owned()],
        };
        table.row([one.node.to_string()].into_iter().chain(numbers).chain([one.listed.to_string()]));
    }
    let pinned: u64 = cleared.iter().filter_map(|one| Some(one.answer.as_ref().ok()?.leased)).sum();
    let hint = match pinned {
        0 => String::new(),
        _ => format!("{} because of pins: see `weft pins`; --force drops pinned blocks, too\n", stay(pinned)),
    };
    format!("{table}{hint}")
}

fn stay(blocks: u64) -> String {
    if blocks == 1 { "1 block stays".to_owned() } else { format!("{blocks} blocks stay") }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use weft_types::{EndpointSpec, Incarnation};

    use super::*;

    pub(super) fn node(name: &str) -> NodeSpec {
        NodeSpec {
            id: name.parse().unwrap(),
            incarnation: Incarnation::new(1),
            fabric: "127.0.0.1:1".parse().unwrap(),
            bulk: "127.0.0.1:2".parse().unwrap(),
            capacity: BTreeMap::new(),
            labels: BTreeMap::new(),
        }
    }

    #[tokio::test]
    async fn nodes_clear_in_rounds_until_none_drops_anything() {
        let nodes = ["n1", "n2", "n3"].map(node);
        // What each node drops, round by round.
        let drops = [vec![Ok(30), Ok(0), Ok(0)], vec![Ok(10), Ok(5), Ok(0)], vec![Err("down".to_owned())]];
        let drops = RefCell::new(drops.map(Vec::into_iter));
        let clear = |asked: &NodeSpec| {
            let at = nodes.iter().position(|node| node.id == asked.id).unwrap();
            let dropped = drops.borrow_mut()[at].next().expect("a node was asked too often");
            std::future::ready(dropped.map(|removed| ClearResponse { removed, leased: 2, held: 2 }))
        };
        let cleared = |removed| Ok(ClearResponse { removed, leased: 2, held: 2 });
        assert_eq!(in_rounds(&nodes, clear).await, [cleared(30), cleared(15), Err("down".to_owned())]);
        assert!(drops.borrow().iter().all(|left| left.len() == 0));
    }

    #[test]
    fn a_node_that_is_away_is_known_by_its_engines() {
        let endpoint = |name: &str, at: &str| EndpointSpec {
            id: name.parse().unwrap(),
            incarnation: Incarnation::new(1),
            url: String::new(),
            node: Some(at.parse().unwrap()),
            ranks: 1,
            contracts: Vec::new(),
        };
        let endpoints = [endpoint("e1", "n1"), endpoint("e2", "n2"), endpoint("e3", "n2")];
        let roster = Roster {
            nodes: [("n1".parse().unwrap(), node("n1"))].into(),
            endpoints: endpoints.map(|endpoint| (endpoint.id.clone(), endpoint)).into(),
            ..Roster::default()
        };
        assert_eq!(away(&roster), BTreeSet::from(["n2".parse().unwrap()]));
    }

    #[test]
    fn remaining_blocks_are_reported_with_the_reason() {
        let node = |name: &str, answer| Cleared { node: name.parse().unwrap(), answer, listed: 7 };
        let answer = ClearResponse { removed: 30, leased: 5, held: 7 };
        let text = as_text(&[node("n1", Ok(answer)), node("n2", Err("down".to_owned()))]);
        assert!(text.contains("n1           30             5         7       7\n"), "{text}");
        assert!(text.contains("n2    no answer") && text.ends_with("--force drops pinned blocks, too\n"), "{text}");
        assert_eq!(as_json(&[node("n2", Err("down".to_owned()))])["nodes"][0]["error"], "down");
    }
}
