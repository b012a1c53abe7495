//! `weft status`: shows members, nodes, endpoints, and blocks by tier, as metadata sees them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::{join_all, join4};
use serde_json::{Value, json};
use weft_metadata_proto::v1::StatusResponse;
use weft_node::{AskCompression, CompressedTier, CompressedTiers, Inventory, InventoryRequest, InventoryResponse};
use weft_types::{HolderGrant, HolderKey, NodeId, NodeSpec, Roster, Tier};

use crate::cluster::{Cluster, OperatorArgs, target};
use crate::identities::IdentitySummary;
use crate::metadata::status::{
    StatusResults, answering, ask, blocks, freshest, id_and_state, leader_of, members_as_json, reader,
};
use crate::releases;
use crate::table::{Table, mib};

/// Most holders that the text output lists: two screens. A fleet has thousands.
const HOLDERS_SHOWN_MAX: usize = 64;

/// Most nodes that are asked for their inventory, all at once. Without a limit, this command would be the busiest
/// client of a large fleet.
const NODES_ASKED_MAX: usize = 64;

/// Longest wait for a node.
const NODE_WITHIN: Duration = Duration::from_secs(1);

/// Longest wait for the roster.
const DEADLINE: Duration = Duration::from_secs(2);

/// Asks members and nodes, and prints their answers.
pub(crate) async fn run(operator: &OperatorArgs) -> anyhow::Result<()> {
    let (answers, roster, held, compressed, identities, releases) = operator
        .with(async |cluster| {
            let answers = ask(cluster).await?;
            let roster = reader(cluster, &answers).roster(DEADLINE).await;
            let roster = roster.context("the members answer, but none returns the list of nodes")?;
            let identities = IdentitySummary::ask(cluster, &roster, roster.nodes.values().take(NODES_ASKED_MAX));
            let members = answering(&answers);
            let releases =
                releases::ask(&cluster.fabric, &members, roster.nodes.values().take(NODES_ASKED_MAX), NODE_WITHIN);
            let (held, compressed, identities, releases) =
                join4(inventories(cluster, &roster), compression(cluster, &roster), identities, releases).await;
            anyhow::Ok((answers, roster, held, compressed, identities, releases))
        })
        .await?;
    let mut json = as_json(&answers, &roster, &held, &compressed);
    let mut text = as_text(&answers, &roster, &held, &compressed);
    identities.append_to(&mut json, &mut text);
    json["versions"] = json!(releases::by_version(&releases));
    text.push_str(&format!("\n{}", releases::table(&releases)));
    operator.print(&json, &text);
    Ok(())
}

/// Inventories as the nodes report them. Nodes that do not answer are missing.
type Inventories = BTreeMap<NodeId, InventoryResponse>;

async fn inventories(cluster: &Cluster, roster: &Roster) -> Inventories {
    let ask = async |node: &NodeSpec| {
        let answer = cluster.fabric.call::<Inventory>(&target(node), &InventoryRequest {}, NODE_WITHIN).await;
        answer.ok().map(|answer| (node.id.clone(), answer))
    };
    join_all(roster.nodes.values().take(NODES_ASKED_MAX).map(ask)).await.into_iter().flatten().collect()
}

/// What compression saves at each node. Nodes that do not answer are missing, and those of older releases.
type Compression = BTreeMap<NodeId, CompressedTiers>;

async fn compression(cluster: &Cluster, roster: &Roster) -> Compression {
    let ask = async |node: &NodeSpec| {
        let answer = cluster.fabric.call::<AskCompression>(&target(node), &(), NODE_WITHIN).await;
        answer.ok().map(|answer| (node.id.clone(), answer))
    };
    join_all(roster.nodes.values().take(NODES_ASKED_MAX).map(ask)).await.into_iter().flatten().collect()
}

/// How many times as large blocks are as what they take in a tier.
fn factor(tier: &CompressedTier) -> f64 {
    let bytes = tier.bytes.max(1) as f64;
    (bytes + tier.saved_bytes as f64) / bytes
}

/// Number of blocks that a holder has according to its node; `None` if the node was not asked, or did not answer.
fn held_by(grant: &HolderGrant, roster: &Roster, held: &Inventories) -> Option<u64> {
    match &grant.key {
        HolderKey::Node { node, tier: Tier::Host } => Some(held.get(node)?.host),
        HolderKey::Node { node, tier: Tier::Disk } => held.get(node)?.disk,
        HolderKey::Node { .. } => None,
        // All ranks of an engine are reported as one.
        HolderKey::Device { endpoint, .. } => {
            let node = roster.endpoints.get(endpoint)?.node.as_ref()?;
            held.get(node)?.devices.get(endpoint).copied()
        }
    }
}

fn as_json(answers: &StatusResults, roster: &Roster, held: &Inventories, compressed: &Compression) -> Value {
    let factors = |tiers: &CompressedTiers| -> BTreeMap<_, _> {
        tiers.tiers.iter().map(|(tier, held)| (tier.as_str(), factor(held))).collect()
    };
    let fresh = freshest(answers);
    json!({
        "leader": leader_of(answers),
        "members": members_as_json(answers),
        "nodes": roster.nodes.values().map(node).collect::<Vec<_>>(),
        "inventories": held,
        "compression": compressed.iter().map(|(node, tiers)| (node, factors(tiers))).collect::<BTreeMap<_, _>>(),
        "endpoints": roster.endpoints.values().collect::<Vec<_>>(),
        "holders": roster.holders.values().map(|grant| json!({
            "holder": grant.holder, "key": grant.key.to_string(), "generation": grant.generation,
            "incarnation": grant.incarnation,
            "blocks": fresh.and_then(|status| status.by_holder.get(&grant.holder)),
            "held": held_by(grant, roster, held),
        })).collect::<Vec<_>>(),
        "blocks": fresh.map(|status| status.blocks),
        "blocks_max": fresh.map(|status| status.blocks_max).filter(|most| *most > 0),
        "tiers": fresh.map(|status| &status.tiers),
    })
}

fn node(NodeSpec { id, incarnation, fabric, bulk, capacity, labels }: &NodeSpec) -> Value {
    let capacity: BTreeMap<_, _> = capacity.iter().map(|(tier, size)| (tier, size.bytes())).collect();
    json!({
        "id": id, "incarnation": incarnation, "fabric": fabric, "bulk": bulk, "capacity_bytes": capacity, "labels": labels,
    })
}

fn as_text(answers: &StatusResults, roster: &Roster, held: &Inventories, compressed: &Compression) -> String {
    let tables = [members(answers), nodes(roster, held, compressed), endpoints(roster)];
    let mut text = tables.map(|table| format!("{table}\n")).concat();
    text.push_str(&without_weft(held));
    if let Some(status) = freshest(answers) {
        text.push_str(&by_holder(status, roster, held));
        text.push_str(&format!("{}{} distinct blocks\n", tiers(status), blocks(status)));
    }
    text
}

fn members(answers: &StatusResults) -> Table {
    let mut members = Table::new(&["member", "address", "state", "term", "applied", "log"]);
    for (addr, answer) in answers {
        let [id, does] = id_and_state(answers, *addr, answer);
        match answer {
            Ok(status) => members.row([
                id,
                addr.to_string(),
                does,
                status.term.to_string(),
                status.applied.to_string(),
                format!("{:.1} MiB", mib(status.log_bytes)),
            ]),
            Err(_) => members.row([id, addr.to_string(), does]),
        }
    }
    members
}

fn nodes(roster: &Roster, held: &Inventories, compressed: &Compression) -> Table {
    let columns = ["node", "fabric", "bulk", "boot", "tiers", "differed", "reports waiting", "compressed by"];
    let mut nodes = Table::new(&columns);
    for (at, node) in roster.nodes.values().enumerate() {
        let tiers: Vec<_> = node.capacity.iter().map(|(tier, size)| format!("{tier} {size}")).collect();
        let factors: Vec<_> = compressed
            .get(&node.id)
            .into_iter()
            .flat_map(|found| &found.tiers)
            .map(|(tier, held)| format!("{tier} {:.2}", factor(held)))
            .collect();
        let silent = if at < NODES_ASKED_MAX { "no answer" } else { "not asked" };
        nodes.row([
            node.id.to_string(),
            node.fabric.to_string(),
            node.bulk.to_string(),
            node.incarnation.to_string(),
            tiers.join(", "),
            held.get(&node.id).map_or("?".to_owned(), |one| one.differed.values().sum::<u64>().to_string()),
            held.get(&node.id).map_or(silent.to_owned(), |one| one.waiting.to_string()),
            if factors.is_empty() { "-".to_owned() } else { factors.join(", ") },
        ]);
    }
    nodes
}

fn endpoints(roster: &Roster) -> Table {
    let mut endpoints = Table::new(&["endpoint", "url", "node", "models"]);
    for endpoint in roster.endpoints.values() {
        let models: Vec<_> = endpoint.attached().into_iter().map(|(_, key)| key.model.clone()).collect();
        let node = endpoint.node.as_ref().map_or("-".to_owned(), ToString::to_string);
        endpoints.row([endpoint.id.to_string(), endpoint.url.clone(), node, models.join(", ")]);
    }
    endpoints
}

/// Lists engines whose connector has turned itself off.
fn without_weft(held: &Inventories) -> String {
    let off = held.iter().flat_map(|(node, one)| one.off.iter().map(move |off| (node, off)));
    let text: String =
        off.map(|(node, (engine, reason))| format!("{engine} at {node} runs without weft: {reason}\n")).collect();
    if text.is_empty() { text } else { text + "\n" }
}

fn tiers(status: &StatusResponse) -> Table {
    let mut tiers = Table::new(&["tier", "holders", "blocks"]);
    let by_tier: BTreeMap<_, _> = status.tiers.iter().collect();
    for (tier, held) in by_tier {
        tiers.row([tier.to_string(), held.holders.to_string(), held.blocks.to_string()]);
    }
    tiers
}

/// Lists holders with their number of blocks, as the directory lists them, and as their nodes report them.
fn by_holder(status: &StatusResponse, roster: &Roster, held: &Inventories) -> String {
    let mut table = Table::new(&["holder", "number", "life", "boot", "listed", "held"]);
    for grant in roster.holders.values().take(HOLDERS_SHOWN_MAX) {
        // Missing if the holder was registered after the status was read.
        let blocks = status.by_holder.get(&grant.holder).map_or("?".to_owned(), ToString::to_string);
        table.row([
            grant.key.to_string(),
            grant.holder.to_string(),
            grant.generation.to_string(),
            grant.incarnation.to_string(),
            blocks,
            held_by(grant, roster, held).map_or("?".to_owned(), |blocks| blocks.to_string()),
        ]);
    }
    let more = match roster.holders.len().saturating_sub(HOLDERS_SHOWN_MAX) {
        0 => String::new(),
        more => format!("and {more} more: --json lists them\n"),
    };
    format!("{table}{more}\n")
}

#[cfg(test)]
mod tests {
    use weft_types::{Generation, HolderId, Incarnation};

    use super::*;
    use crate::metadata::status::tests::{leader, with_one_dead};

    #[test]
    fn holders_are_listed_with_their_blocks_up_to_a_bound() {
        let grant = |number: u32| HolderGrant {
            key: HolderKey::Node { node: format!("n{number:03}").parse().unwrap(), tier: Tier::Host },
            holder: HolderId::new(number),
            generation: Generation::new(2),
            incarnation: Incarnation::new(1),
        };
        let holders = (0..HOLDERS_SHOWN_MAX as u32 + 3).map(|number| (HolderId::new(number), grant(number))).collect();
        let roster = Roster { holders, ..Roster::default() };
        let status = StatusResponse { by_holder: [(HolderId::new(0), 35)].into(), ..leader() };
        let one = InventoryResponse {
            host: 36,
            devices: BTreeMap::new(),
            differed: BTreeMap::new(),
            waiting: 0,
            disk: None,
            off: [("e1".parse().unwrap(), "vLLM 9 is unknown".to_owned())].into(),
        };
        let held = [("n000".parse().unwrap(), one)].into();
        assert_eq!(without_weft(&held), "e1 at n000 runs without weft: vLLM 9 is unknown\n\n");
        let text = by_holder(&status, &roster, &held);
        assert!(
            text.contains("n000/host       0     2     1      35    36\nn001/host       1     2     1  ?       ?\n"),
            "{text}"
        );
        assert!(text.contains("\nand 3 more: --json lists them\n"), "{text}");
    }

    #[test]
    fn the_factor_of_compression_is_shown_for_each_tier() {
        let node = |id: &str| NodeSpec {
            id: id.parse().unwrap(),
            incarnation: Incarnation::new(1),
            fabric: "10.0.0.1:7410".parse().unwrap(),
            bulk: "10.0.0.1:7412".parse().unwrap(),
            capacity: BTreeMap::new(),
            labels: BTreeMap::new(),
        };
        let nodes = ["n1", "n2"].map(|id| (id.parse().unwrap(), node(id))).into();
        let roster = Roster { nodes, ..Roster::default() };
        let tiers = [
            (Tier::Disk, CompressedTier { bytes: 200, saved_bytes: 90 }),
            (Tier::Object, CompressedTier { bytes: 200, saved_bytes: 0 }),
        ];
        let compressed = [("n1".parse().unwrap(), CompressedTiers { tiers: tiers.into() })].into();
        let text = super::nodes(&roster, &Inventories::new(), &compressed).to_string();
        assert!(text.contains("disk 1.45, object 1.00\n"), "{text}");
        let json = as_json(&StatusResults::new(), &roster, &Inventories::new(), &compressed);
        assert_eq!(json["compression"], json!({"n1": {"disk": 1.45, "object": 1.0}}));
    }

    #[test]
    fn a_dead_member_keeps_its_number() {
        let answers = with_one_dead();
        let text = as_text(&answers, &Roster::default(), &Inventories::new(), &Compression::new());
        assert!(text.contains("\n     2  10.0.0.2:7400  no answer\n"), "{text}");
        let json = as_json(&answers, &Roster::default(), &Inventories::new(), &Compression::new());
        assert_eq!(json["members"][1]["id"], 2);
    }
}
