//! `weft push`: has a node fetch the blocks of a prompt before requests need them there.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::bail;
use serde_json::{Value, json};
use weft_node::{NotTaken, Offer, OfferRequest};
use weft_types::{BlockHash, ByteSize, EndpointSpec, NodeId, NodeSpec, Roster, TenantId};

use crate::checkpoints::Checkpoints;
use crate::cluster::{Cluster, OperatorArgs, known_node, target};
use crate::prompt::{Extent, Prefix, PromptArgs};
use crate::table::counted;

/// Extra wait for a node's answer beyond the time that it may fetch for: it answers with what it has by then.
const ANSWER: Duration = Duration::from_secs(2);

/// Arguments of `weft push`.
#[derive(Debug, clap::Args)]
pub(crate) struct PushArgs {
    /// Node that fetches the blocks, as `weft status` lists it.
    #[arg(long, value_name = "NODE")]
    to: NodeId,
    #[command(flatten)]
    prompt: PromptArgs,
    /// Tenant whose blocks to fetch. Default: callers without an API key. The audit log records that the tenant's salt
    /// was read.
    #[arg(long)]
    tenant: Option<TenantId>,
    /// Longest time to fetch 512 blocks. A node stops after ten seconds at most, or earlier if it is configured so.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = humantime::parse_duration)]
    within: Duration,
    /// Most bytes to fetch. Default: no limit.
    #[arg(long, value_name = "SIZE")]
    bytes: Option<ByteSize>,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Result for one prefix.
#[derive(Debug)]
struct Pushed {
    layout: String,
    blocks: usize,
    fetched: u64,
    missing: usize,
    why: Option<NotTaken>,
}

pub(crate) async fn run(args: &PushArgs) -> anyhow::Result<()> {
    let PushArgs { to, prompt, tenant, within, bytes, operator } = args;
    let pushed = operator
        .with(async |cluster| {
            let roster = cluster.roster().await?;
            let node = known_node(&roster, to)?;
            let mut hashed =
                prompt.hash(cluster, &operator.cluster, &roster, tenant.as_ref().into(), Extent::Covering).await?;
            // The node would also take blocks of other identities, which its engines cannot load.
            if hashed.prefixes.iter().any(|prefix| is_loaded_at(&roster, to, prefix)) {
                hashed.prefixes.retain(|prefix| is_loaded_at(&roster, to, prefix));
            }
            for prefix in hashed.prefixes.iter_mut().filter(|prefix| prefix.key.hit_rule().has_tails()) {
                let known = Checkpoints::look_up(&cluster.newest().await?, prefix).await?;
                if let Some(end) = known.inner_end() {
                    prefix.blocks.truncate(known.longest());
                    prefix.select_inner_end(&end);
                    continue;
                }
                // The directory does not list what the bucket has.
                let end = match known.longest() {
                    0 => prefix.blocks.len(),
                    listed => listed,
                };
                prefix.blocks.truncate(end);
                prefix.select_tails(end..=end);
            }
            let mut pushed = Vec::new();
            let mut budget = bytes.map_or(u64::MAX, ByteSize::bytes);
            for prefix in hashed.filled()? {
                pushed.push(push(cluster, node, &prefix, *within, &mut budget).await?);
            }
            let is_unknown = |one: &Pushed| one.why == Some(NotTaken::UnknownContract);
            if !pushed.iter().all(is_unknown) {
                // Leave out contracts that the node's engines do not use, such as other layouts or the parts of other
                // hosts.
                pushed.retain(|one| !is_unknown(one));
            }
            anyhow::Ok(pushed)
        })
        .await?;
    operator.print(&as_json(to, &pushed), &as_text(to, &pushed));
    if pushed.iter().all(|one| one.missing == one.blocks) {
        bail!("node {to} has none of the blocks");
    }
    Ok(())
}

/// Whether an engine at the node hashes its blocks like this prefix.
fn is_loaded_at(roster: &Roster, node: &NodeId, prefix: &Prefix) -> bool {
    let engines = roster.endpoints.values().filter(|engine| engine.node.as_ref() == Some(node));
    engines.flat_map(EndpointSpec::attached).any(|(_, key)| *key == prefix.key)
}

/// Has the node fetch one prefix. `budget` is the number of bytes that may still be fetched.
async fn push(
    cluster: &Cluster,
    node: &NodeSpec,
    prefix: &Prefix,
    within: Duration,
    budget: &mut u64,
) -> anyhow::Result<Pushed> {
    let target = target(node);
    let layout = prefix.contract.model_key.layout.clone();
    let needed = prefix.with_tails();
    let mut pushed = Pushed { layout, blocks: needed.len(), fetched: 0, missing: 0, why: None };
    let offer = async |blocks: &[BlockHash], within: Duration| {
        let contract = prefix.contract.id();
        let blocks = blocks.to_vec();
        let owners = vec![prefix.owner];
        let offer = OfferRequest { contract, blocks, bulk: None, within, owners };
        cluster.fabric.call::<Offer>(&target, &offer, within + ANSWER).await
    };
    let block_bytes = prefix.contract.block_bytes().max(1);
    for mut blocks in needed.chunks(Offer::BLOCKS_MAX) {
        let affordable = usize::try_from(*budget / block_bytes).unwrap_or(usize::MAX);
        if affordable < blocks.len() {
            // With no time to fetch, the node only answers which blocks it lacks.
            let answer = offer(blocks, Duration::ZERO).await?;
            blocks = leading(blocks, &answer.missing, affordable);
            pushed.missing += answer.missing.len().saturating_sub(affordable);
            pushed.why = pushed.why.or(answer.why);
        }
        if !blocks.is_empty() {
            let answer = offer(blocks, within).await?;
            pushed.fetched += u64::from(answer.fetched);
            *budget = budget.saturating_sub(u64::from(answer.fetched).saturating_mul(block_bytes));
            pushed.missing += answer.missing.len();
            pushed.why = pushed.why.or(answer.why);
        }
    }
    Ok(pushed)
}

/// The longest beginning of `blocks` of which the node lacks at most `lacks_max`. `missing` has the positions of the
/// blocks that it lacks.
fn leading<'b>(blocks: &'b [BlockHash], missing: &[u32], lacks_max: usize) -> &'b [BlockHash] {
    let end = missing.get(lacks_max).map_or(blocks.len(), |at| *at as usize);
    &blocks[..end.min(blocks.len())]
}

fn as_json(to: &NodeId, pushed: &[Pushed]) -> Value {
    let one = |one: &Pushed| {
        json!({
            "layout": one.layout, "blocks": one.blocks, "fetched": one.fetched, "missing": one.missing,
            "why": one.why.map(reason),
        })
    };
    json!({ "node": to, "prefixes": pushed.iter().map(one).collect::<Vec<_>>() })
}

fn as_text(to: &NodeId, pushed: &[Pushed]) -> String {
    let mut text = String::new();
    for one in pushed {
        let has = one.blocks - one.missing;
        let _ = write!(text, "node {to} has {has} of {}, {} of them new", counted(one.blocks, "block"), one.fetched);
        if let Some(why) = one.why {
            let _ = write!(text, ": {}", reason(why));
        } else if one.missing > 0 {
            text.push_str(": no holder has the next block, or --within or --bytes was reached; see `weft lookup`");
        }
        text.push('\n');
    }
    text
}

fn reason(why: NotTaken) -> &'static str {
    match why {
        NotTaken::UnknownContract => "no engine of that model has attached to it",
        NotTaken::NoRoom => "it has no room for more",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offer_includes_blocks_the_node_has_and_those_it_may_fetch() {
        let blocks = [BlockHash::from_bytes([7; BlockHash::LEN]); 10];
        let offered = [0, 2, 3].map(|affordable| leading(&blocks, &[3, 4, 7], affordable).len());
        assert_eq!(offered, [3, 7, 10]);
    }

    #[test]
    fn missing_blocks_are_reported_with_the_reason() {
        let to = "n2".parse().unwrap();
        let one = |fetched, missing, why| Pushed { layout: "l".to_owned(), blocks: 8, fetched, missing, why };
        let text = as_text(&to, &[one(5, 2, None), one(0, 8, Some(NotTaken::UnknownContract))]);
        assert!(text.starts_with("node n2 has 6 of 8 blocks, 5 of them new: no holder has the next"), "{text}");
        assert!(
            text.ends_with("has 0 of 8 blocks, 0 of them new: no engine of that model has attached to it\n"),
            "{text}"
        );
    }
}
