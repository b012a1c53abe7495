//! `weft node inspect`: shows where a node stores its blocks, its transfers in flight, and which tenants use it.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use indicatif::HumanBytes;
use serde_json::json;
use weft_node::{
    DiskInspected, FlightInspected, Inspect, InspectRequest, InspectResponse, ObjectInspected, RegionInspected,
    TenantUse,
};
use weft_service::address::resolve;
use weft_types::{NodeId, Tier};

use crate::cluster::{OperatorArgs, known_node, target};
use crate::http;
use crate::identities::IdentitySummary;
use crate::table::Table;

/// Longest wait for the node.
const NODE_WITHIN: Duration = Duration::from_secs(5);

/// Most segments that the text output lists, so that it fits a screen. Most tiers have 256.
const SEGMENTS_SHOWN_MAX: usize = 32;

/// Arguments of `weft node inspect`.
#[derive(Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// Name of the node, as `weft status` lists it, or the address of its admin port, such as 127.0.0.1:7411. The admin
    /// port also works for a node without a cluster, and needs no certificate.
    #[arg(value_parser = which)]
    node: Which,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// The node to inspect.
#[derive(Clone, Debug)]
enum Which {
    /// A node of the cluster, by name.
    Named(NodeId),
    /// A node by the address of its admin port.
    At(SocketAddr),
}

/// Tells an address from a name: only addresses have a colon.
fn which(text: &str) -> anyhow::Result<Which> {
    match text.contains(':') {
        true => Ok(Which::At(resolve(text)?)),
        false => Ok(Which::Named(text.parse()?)),
    }
}

pub(crate) async fn run(InspectArgs { node, operator }: &InspectArgs) -> anyhow::Result<()> {
    let (found, identities) = match node {
        Which::Named(node) => ask(operator, node).await.with_context(|| {
            format!(
                "cannot find node {node} in a cluster (for a standalone node, pass the address of its admin port, such \
                 as 127.0.0.1:7411)"
            )
        })?,
        Which::At(admin) => look(*admin).await?,
    };
    let mut json = json!(found);
    let mut text = as_text(&found);
    identities.append_to(&mut json, &mut text);
    operator.print(&json, &text);
    Ok(())
}

async fn ask(operator: &OperatorArgs, node: &NodeId) -> anyhow::Result<(InspectResponse, IdentitySummary)> {
    operator
        .with(async |cluster| {
            let mut roster = cluster.roster().await?;
            roster.endpoints.retain(|_, engine| engine.node.as_ref() == Some(node));
            let target = target(known_node(&roster, node)?);
            let answer = cluster.fabric.call::<Inspect>(&target, &InspectRequest {}, NODE_WITHIN).await;
            let found = answer.with_context(|| format!("node {node} does not answer"))?;
            Ok((found, IdentitySummary::ask(cluster, &roster, roster.nodes.get(node).into_iter()).await))
        })
        .await
}

/// Reads the node's `/state`, which includes all fields of the response.
async fn look(admin: SocketAddr) -> anyhow::Result<(InspectResponse, IdentitySummary)> {
    let (_, state) = http::get(&format!("http://{admin}/state")).await?;
    let found = serde_json::from_str(&state)
        .with_context(|| format!("{admin} is not the admin port of a node of this release"))?;
    Ok((found, serde_json::from_str(&state)?))
}

fn size(bytes: u64) -> String {
    HumanBytes(bytes).to_string()
}

fn as_text(found: &InspectResponse) -> String {
    let mut text = format!("{}memory left: {}\n", regions(&found.regions), size(found.memory_left_bytes));
    if let Some(found) = &found.disk {
        text.push_str(&disk(found));
    }
    if let Some(found) = &found.object {
        text.push_str(&object(found));
    }
    match found.flights.is_empty() {
        true => text.push_str("\nno transfers in flight\n"),
        false => _ = write!(text, "\n{}", flights(&found.flights)),
    }
    if !found.tenants.is_empty() {
        let _ = write!(text, "\n{}", tenants(&found.tenants));
    }
    if let Some(found) = found.disk.as_ref().filter(|disk| !disk.segments.is_empty()) {
        let _ = write!(text, "\n{}", segments(found));
    }
    text
}

fn regions(all: &[RegionInspected]) -> Table {
    let mut table = Table::new(&[
        "region", "model", "block", "slots", "complete", "pinned", "leased", "written", "going", "evicted", "pages",
    ]);
    for region in all {
        table.row([
            region.contract.to_string(),
            region.model.clone(),
            size(region.block_bytes),
            region.slots.to_string(),
            region.complete.to_string(),
            region.pinned.to_string(),
            region.leased.to_string(),
            region.reserved.to_string(),
            region.evicting.to_string(),
            region.evicted.to_string(),
            if region.huge_pages { "reserved" } else { "unreserved" }.to_owned(),
        ]);
    }
    table
}

fn disk(found: &DiskInspected) -> String {
    let (blocks, bytes) =
        found.segments.iter().fold((0, 0), |(blocks, bytes), one| (blocks + one.blocks, bytes + one.bytes));
    let mut states = BTreeMap::<&str, usize>::new();
    for segment in &found.segments {
        *states.entry(&segment.state).or_default() += 1;
    }
    let states: Vec<_> = states.iter().map(|(state, count)| format!("{count} {state}")).collect();
    format!(
        "\ndisk, {}: {blocks} blocks, {} of {}; segments: {}\n{} written in its lifetime, write amplification \
         {}.{:03}\n",
        found.phase,
        size(bytes),
        size(found.capacity_bytes),
        if states.is_empty() { "none".to_owned() } else { states.join(", ") },
        size(found.wear_bytes),
        found.written_per_thousand / 1000,
        found.written_per_thousand % 1000,
    )
}

/// Lists segments, beginning with those that are evicted first.
fn segments(found: &DiskInspected) -> String {
    let mut table = Table::new(&["segment", "generation", "state", "blocks", "bytes"]);
    for one in found.segments.iter().take(SEGMENTS_SHOWN_MAX) {
        table.row([
            one.segment.to_string(),
            one.generation.to_string(),
            one.state.clone(),
            one.blocks.to_string(),
            size(one.bytes),
        ]);
    }
    match found.segments.len().saturating_sub(SEGMENTS_SHOWN_MAX) {
        0 => table.to_string(),
        more => format!("{table}and {more} more: --json lists them\n"),
    }
}

fn object(found: &ObjectInspected) -> String {
    let state = if found.paused { "unreachable" } else { "open" };
    let bytes = size(found.bytes);
    let capacity = size(found.capacity_bytes);
    format!("\nobject storage, shared by all nodes, {state}: {} blocks, {bytes} of {capacity}\n", found.blocks)
}

fn flights(all: &[FlightInspected]) -> Table {
    let mut table = Table::new(&["fetching from", "blocks", "for"]);
    for flight in all {
        table.row([flight.source.clone(), flight.blocks.to_string(), format!("{} ms", flight.age.as_millis())]);
    }
    table
}

fn tenants(all: &[TenantUse]) -> Table {
    let mut table = Table::new(&["tenant", "weight", "host", "of", "disk", "of"]);
    for one in all {
        let name = one.tenant.as_ref().map_or_else(|| "(no tenant)".to_owned(), ToString::to_string);
        let tier = |of: &BTreeMap<Tier, u64>, tier| of.get(&tier).map_or_else(|| "-".to_owned(), |bytes| size(*bytes));
        let bytes = &one.bytes;
        let quota = &one.quota;
        let host = [tier(bytes, Tier::Host), tier(quota, Tier::Host)];
        table.row(
            [vec![name, one.weight.to_string()], host.into(), vec![tier(bytes, Tier::Disk), tier(quota, Tier::Disk)]]
                .concat(),
        );
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_shows_all_tiers_transfers_and_tenants() {
        let acme = TenantUse {
            tenant: Some("acme".parse().unwrap()),
            weight: 200,
            bytes: [(Tier::Host, 3 << 20)].into(),
            quota: [(Tier::Host, 4 << 20)].into(),
        };
        let segment = |number: usize| {
            json!({
                "segment": number, "generation": number + 7, "state": "sealed", "blocks": 5, "bytes": 1 << 20,
            })
        };
        let segments: Vec<_> = (0..SEGMENTS_SHOWN_MAX + 3).map(segment).collect();
        let disk = DiskInspected {
            phase: "open".to_owned(),
            capacity_bytes: 64 << 20,
            wear_bytes: 2 << 20,
            written_per_thousand: 1030,
            segments: serde_json::from_value(segments.into()).unwrap(),
        };
        let flight = FlightInspected { source: "peer".to_owned(), blocks: 3, age: Duration::from_millis(12) };
        let found = InspectResponse {
            tenants: vec![acme],
            regions: Vec::new(),
            memory_left_bytes: 1 << 20,
            disk: Some(disk),
            flights: vec![flight],
            object: Some(ObjectInspected { capacity_bytes: 10 << 40, bytes: 3 << 30, blocks: 1500, paused: false }),
        };
        let text = as_text(&found);
        for line in [
            "memory left: 1.00 MiB",
            "disk, open: 175 blocks, 35.00 MiB of 64.00 MiB; segments: 35 sealed",
            "      1           8  sealed       5  1.00 MiB",
            "and 3 more: --json lists them",
            "write amplification 1.030",
            "3  12 ms",
            "object storage, shared by all nodes, open: 1500 blocks, 3.00 GiB of 10.00 TiB",
            "acme       200  3.00 MiB  4.00 MiB",
        ] {
            assert!(text.contains(line), "{line} is missing:\n{text}");
        }
    }
}
