//! `weft pin|repin|unpin|pins`: protects prefixes from eviction for a limited time, on a tenant's budget. Metadata
//! calls pins leases.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use serde_json::{Value, json};
use weft_metadata_proto::v1::{LeasesResponse, TenantStatus, TenantsResponse};
use weft_node::{AskPromised, PromisedBlocks};
use weft_types::{
    HolderGrant, IndexKey, Lease, LeaseId, NodeId, NodeSpec, Operated, OperatorAction, Roster, TenantId, Tier,
};

use crate::checkpoints::Checkpoints;
use crate::cluster::{Cluster, DEADLINE, OperatorArgs, target};
use crate::confirm::ConfirmArgs;
use crate::fault::{Fault, unknown};
use crate::prompt::{Extent, Prefix, PromptArgs, Salted};
use crate::table::{Table, brief_time, counted};
use crate::tenant::{find, tenants};

/// Longest wait for a node.
const NODE_WITHIN: Duration = Duration::from_secs(1);

/// Arguments of `weft pin`.
#[derive(Debug, clap::Args)]
pub(crate) struct PinArgs {
    /// Tenant whose blocks are pinned, on its budget.
    #[arg(long)]
    tenant: TenantId,
    /// How long the pin lasts, such as 30m, 2h or 7d. At most 30 days.
    #[arg(long = "for", value_name = "TIME", value_parser = time_to_live)]
    ttl: Duration,
    #[command(flatten)]
    prompt: PromptArgs,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Arguments of `weft repin`.
#[derive(Debug, clap::Args)]
pub(crate) struct RepinArgs {
    /// Number of the pin, as `weft pins` lists it.
    #[arg(value_parser = number)]
    pin: LeaseId,
    /// How long the pin lasts from now on, such as 30m, 2h or 7d. At most 30 days.
    #[arg(long = "for", value_name = "TIME", value_parser = time_to_live)]
    ttl: Duration,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Arguments of `weft unpin`.
#[derive(Debug, clap::Args)]
pub(crate) struct UnpinArgs {
    /// Number of the pin, as `weft pins` lists it.
    #[arg(value_parser = number)]
    pin: LeaseId,
    #[command(flatten)]
    operator: OperatorArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

fn number(text: &str) -> Result<LeaseId, String> {
    match text.parse() {
        Ok(id) => Ok(LeaseId::new(id)),
        Err(_) => Err("not the number of a pin: expected one from `weft pins`, such as 3".to_owned()),
    }
}

fn time_to_live(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(ttl) if ttl > Lease::TTL_MAX => Err("a pin lasts at most 30 days; `weft repin` renews it".to_owned()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

/// Pins the full blocks of a prompt.
pub(crate) async fn pin(args: &PinArgs) -> anyhow::Result<()> {
    let PinArgs { tenant, ttl, prompt, operator } = args;
    operator
        .with(async |cluster| {
            let newest = cluster.newest().await?;
            let roster = newest.roster(DEADLINE).await.context("cannot read the list of models")?;
            let mut hashed =
                prompt.hash(cluster, &operator.cluster, &roster, Salted::Tenant(tenant), Extent::Covering).await?;
            let mut has_checkpoint = true;
            for prefix in hashed.prefixes.iter_mut().filter(|prefix| prefix.key.hit_rule().has_tails()) {
                let known = Checkpoints::look_up(&newest, prefix).await?;
                has_checkpoint &= select_tails(prefix, known.longest());
                if let Some(end) = known.inner_end() {
                    prefix.select_inner_end(&end);
                }
            }
            let prefixes = hashed.filled()?;
            let keys = pinnable(&prefixes)?;
            let blocks = keys.len();
            let tail_slots = prefixes.iter().map(|prefix| prefix.tails.len()).sum();
            let mut held = 0;
            for prefix in &prefixes {
                let found = crate::sampled::SampledTiers::find(&newest).await?.look_up(&prefix.blocks).await?.matches;
                held += held_by_a_node(&found.into_iter().map(|found| (found.grant, found.blocks)).collect::<Vec<_>>());
            }
            let action = OperatorAction::GrantLease { tenant: tenant.clone(), prefix: keys, ttl: *ttl };
            let Operated::Leased { lease, .. } = cluster.operate(action).await? else {
                anyhow::bail!("unexpected answer to a request for a pin: is metadata of another release?")
            };
            let tenant = find(&tenants(cluster).await?, tenant)?.clone();
            let covered = prefixes.iter().map(|prefix| prefix.blocks.len() * prefix.block_size().tokens());
            let granted = Granted {
                lease,
                ttl: *ttl,
                blocks,
                tail_slots,
                has_checkpoint,
                contracts: prefixes.len(),
                tokens: covered.max().unwrap_or(0),
                prompt_tokens: hashed.tokens,
                held,
                tenant,
            };
            operator.print(&granted.as_json(), &granted.as_text());
            Ok(())
        })
        .await
}

/// Selects the tails of a prompt's last `listed` checkpoint, and of those that requests may add at its end: they can
/// differ from it in its last block. Returns whether the listed one is among these.
fn select_tails(prefix: &mut Prefix, listed: usize) -> bool {
    let end = prefix.blocks.len();
    let first = *prefix.key.hit_rule().checkpoints_for(end.saturating_sub(1)).start();
    prefix.select_tails(listed..=listed);
    prefix.select_tails(first..=end);
    prefix.select_inner_ends(2);
    listed >= first.max(1)
}

/// The blocks of a prompt under every contract of its model, since engines look blocks up under their own contract.
fn pinnable(prefixes: &[Prefix]) -> Result<Vec<IndexKey>, Fault> {
    let keys: Vec<IndexKey> = prefixes.iter().flat_map(Prefix::with_tails).map(|hash| hash.index_key()).collect();
    match keys.len() {
        ..=Lease::BLOCKS_MAX => Ok(keys),
        blocks => Err(Fault::Usage(format!(
            "the prompt has {blocks} blocks, but a pin can have at most {}: pin a shorter prefix",
            Lease::BLOCKS_MAX,
        ))),
    }
}

/// Most leading blocks that any tier of a node has. Device memory does not count: engines manage it themselves.
fn held_by_a_node(found: &[(HolderGrant, u32)]) -> u32 {
    let tiers = found.iter().filter(|(grant, _)| grant.key.tier() != Tier::Device);
    tiers.map(|(_, blocks)| *blocks).max().unwrap_or(0)
}

/// A pin that was granted.
struct Granted {
    lease: LeaseId,
    ttl: Duration,
    /// Number of blocks under all contracts together.
    blocks: usize,
    /// Those of them that are slots of tails.
    tail_slots: usize,
    /// Whether nodes have the tails, if any, that a hit needs near the end of the prompt.
    has_checkpoint: bool,
    contracts: usize,
    /// Tokens of the prompt that fill blocks.
    tokens: usize,
    prompt_tokens: usize,
    /// Number of blocks that a node holds now.
    held: u32,
    tenant: TenantStatus,
}

impl Granted {
    fn as_json(&self) -> Value {
        json!({
            "lease": self.lease, "tenant": self.tenant.tenant, "for_s": self.ttl.as_secs(), "blocks": self.blocks,
            "contracts": self.contracts, "tokens": self.tokens, "prompt_tokens": self.prompt_tokens,
            "held_blocks": self.held, "pinned_blocks": self.tenant.pinned_blocks,
            "lease_blocks_max": self.tenant.settings.lease_blocks_max, "tail_slots": self.tail_slots,
            "has_checkpoint": self.has_checkpoint,
        })
    }

    fn as_text(&self) -> String {
        let tenant = &self.tenant;
        let under = match self.contracts {
            1 => String::new(),
            several => format!(", under {several} contracts"),
        };
        let mut text = format!(
            "pin {}: {} ({} of {} tokens{under}) for {}, until `weft unpin {}`\n\
             tenant {} has {} of {} blocks of its budget pinned\n",
            self.lease,
            counted(self.blocks, "block"),
            self.tokens,
            self.prompt_tokens,
            humantime::format_duration(self.ttl),
            self.lease,
            tenant.tenant,
            tenant.pinned_blocks,
            tenant.settings.lease_blocks_max,
        );
        if (self.held as usize) < self.blocks - self.tail_slots {
            text.push_str(&format!(
                "No node has more than {} of them now: a pin protects cached blocks, but does not load any\n",
                self.held,
            ));
        } else if !self.has_checkpoint {
            text.push_str("No node has the recurrent state or the window at their end: send this prompt once\n");
        }
        text
    }
}

/// Extends a pin.
pub(crate) async fn repin(RepinArgs { pin, ttl, operator }: &RepinArgs) -> anyhow::Result<()> {
    operator
        .with(async |cluster| {
            known(cluster, *pin).await?;
            cluster.operate(OperatorAction::RenewLease { lease: *pin, ttl: *ttl }).await?;
            let left = cluster.newest().await?.leases(DEADLINE).await?;
            let left = left.leases.iter().find(|lease| lease.lease == *pin).map_or(*ttl, |lease| lease.left);
            let text = format!("pin {pin} lasts for {}", brief_time(left + Duration::from_millis(500)));
            operator.print(&json!({ "lease": pin, "left_s": left.as_secs() }), &text);
            Ok(())
        })
        .await
}

/// Ends a pin.
pub(crate) async fn unpin(UnpinArgs { pin, operator, confirm }: &UnpinArgs) -> anyhow::Result<()> {
    operator
        .with(async |cluster| {
            let (tenant, blocks) = known(cluster, *pin).await?;
            let blocks = counted(blocks as usize, "block");
            confirm.confirm(&format!("This ends pin {pin} of tenant {tenant}: its {blocks} may then be evicted."))?;
            cluster.operate(OperatorAction::ReleaseLease { lease: *pin }).await?;
            operator.print(&json!({ "released": pin, "tenant": tenant }), &format!("pin {pin} has ended"));
            Ok(())
        })
        .await
}

/// Returns a pin's tenant and its number of blocks.
async fn known(cluster: &Cluster, pin: LeaseId) -> anyhow::Result<(TenantId, u32)> {
    let leases = cluster.newest().await?.leases(DEADLINE).await.context("cannot read the pins")?.leases;
    match leases.iter().find(|lease| lease.lease == pin) {
        Some(lease) => Ok((lease.tenant.clone(), lease.blocks)),
        None => {
            let numbers = leases.iter().map(|lease| lease.lease.to_string());
            Err(unknown("pin", &pin.to_string(), numbers, "weft pins").into())
        }
    }
}

/// Lists pins.
pub(crate) async fn list(operator: &OperatorArgs) -> anyhow::Result<()> {
    let (leases, tenants, promised) = operator
        .with(async |cluster| {
            let newest = cluster.newest().await?;
            let leases = newest.leases(DEADLINE).await.context("cannot read the pins")?;
            let tenants = newest.tenants(DEADLINE).await.context("cannot read the tenants")?;
            Ok((leases, tenants, promised(cluster, &newest.roster(DEADLINE).await?).await))
        })
        .await?;
    operator.print(&as_json(&leases, &tenants, &promised), &as_text(&leases, &tenants, &promised));
    Ok(())
}

/// Blocks that nodes keep because clients asked for it. Nodes that do not answer, or are older, are missing.
type PromisedByNode = BTreeMap<NodeId, PromisedBlocks>;

async fn promised(cluster: &Cluster, roster: &Roster) -> PromisedByNode {
    let ask = async |node: &NodeSpec| {
        let answer = cluster.fabric.call::<AskPromised>(&target(node), &(), NODE_WITHIN).await;
        answer.ok().filter(|answer| !answer.blocks.is_empty()).map(|answer| (node.id.clone(), answer))
    };
    join_all(roster.nodes.values().map(ask)).await.into_iter().flatten().collect()
}

fn budgets(tenants: &TenantsResponse) -> impl Iterator<Item = &TenantStatus> {
    tenants.tenants.iter().filter(|tenant| tenant.leases > 0)
}

fn as_json(leases: &LeasesResponse, tenants: &TenantsResponse, promised: &PromisedByNode) -> Value {
    let mut pins = Vec::new();
    for lease in &leases.leases {
        pins.push(json!({
            "lease": lease.lease, "tenant": lease.tenant, "blocks": lease.blocks, "first": lease.first.to_string(),
            "left_s": lease.left.as_secs(),
        }));
    }
    let mut of_tenants = Vec::new();
    for tenant in budgets(tenants) {
        of_tenants.push(json!({
            "tenant": tenant.tenant, "leases": tenant.leases, "pinned_blocks": tenant.pinned_blocks,
            "lease_blocks_max": tenant.settings.lease_blocks_max,
        }));
    }
    let mut for_clients = Vec::new();
    for (node, kept) in promised {
        for (tenant, blocks) in &kept.blocks {
            for_clients.push(json!({ "tenant": tenant, "node": node, "blocks": blocks }));
        }
    }
    json!({ "applied": leases.applied, "pins": pins, "budgets": of_tenants, "for_clients": for_clients })
}

fn as_text(leases: &LeasesResponse, tenants: &TenantsResponse, promised: &PromisedByNode) -> String {
    let text = if leases.leases.is_empty() { "nothing is pinned".to_owned() } else { pinned(leases, tenants) };
    if promised.is_empty() {
        return text;
    }
    let mut for_clients = Table::new(&["tenant", "node", "blocks kept because clients asked"]);
    for (node, kept) in promised {
        for (tenant, blocks) in &kept.blocks {
            let tenant = tenant.as_ref().map_or("-".to_owned(), ToString::to_string);
            for_clients.row([tenant, node.to_string(), blocks.to_string()]);
        }
    }
    format!("{}\n\n{for_clients}", text.trim_end())
}

/// The pins, and the budgets of their tenants.
fn pinned(leases: &LeasesResponse, tenants: &TenantsResponse) -> String {
    let mut pins = Table::new(&["pin", "tenant", "blocks", "first block", "left"]);
    for lease in &leases.leases {
        pins.row([
            lease.lease.to_string(),
            lease.tenant.to_string(),
            lease.blocks.to_string(),
            format!("{:?}", lease.first),
            brief_time(lease.left),
        ]);
    }
    let mut used = Table::new(&["tenant", "pins", "pinned blocks", "budget"]);
    for tenant in budgets(tenants) {
        used.row([
            tenant.tenant.to_string(),
            tenant.leases.to_string(),
            tenant.pinned_blocks.to_string(),
            tenant.settings.lease_blocks_max.to_string(),
        ]);
    }
    format!("{pins}\n{used}")
}

#[cfg(test)]
mod tests {
    use weft_metadata_proto::v1::LeaseStatus;
    use weft_types::{BlockHasher, Contract, ModelKey, Owner, TenantSettings};

    use super::*;

    #[test]
    fn a_pin_has_the_blocks_of_every_contract() {
        let [one, other] = ["bf16", "fp8"].map(|layout| {
            let model_key = ModelKey { layout: layout.into(), ..ModelKey::default() };
            let blocks = BlockHasher::new(&model_key).prefix(&[7; 200]);
            let contract = Contract { model_key: model_key.clone(), ..Contract::default() };
            Prefix { contract, key: model_key, blocks, inner_ends: Vec::new(), tails: Vec::new(), owner: Owner::NOBODY }
        });
        let keys = [one.keys(), other.keys()];
        assert_eq!(pinnable(&[one, other]).unwrap(), keys.concat());
        assert_ne!(keys[0], keys[1]);
    }

    #[test]
    fn pins_are_listed_with_their_tenants_budgets() {
        let tenant = |name: &str, leases| TenantStatus {
            tenant: name.parse().unwrap(),
            settings: TenantSettings { lease_blocks_max: 100, ..TenantSettings::default() },
            salted: true,
            keys: Vec::new(),
            leases,
            pinned_blocks: leases * 15,
        };
        let applied = 9;
        let groups = BTreeMap::new();
        let tenants = TenantsResponse { applied, tenants: vec![tenant("acme", 1), tenant("idle", 0)], groups };
        let lease = LeaseStatus {
            lease: LeaseId::new(3),
            tenant: "acme".parse().unwrap(),
            first: IndexKey::from_bytes([0xab; 16]),
            blocks: 15,
            left: Duration::from_secs(7_199),
        };
        let leases = LeasesResponse { applied, leases: vec![lease] };
        let text = as_text(&leases, &tenants, &BTreeMap::new());
        assert!(text.contains("abababababababab  1h 59m"), "{text}");
        assert!(text.ends_with("15     100\n") && !text.contains("idle"), "{text}");
        assert_eq!(as_json(&leases, &tenants, &BTreeMap::new())["pins"][0]["left_s"], 7_199);
        let none = LeasesResponse { applied, leases: Vec::new() };
        assert_eq!(as_text(&none, &tenants, &BTreeMap::new()), "nothing is pinned");
        let blocks = [(None, 3), (Some("acme".parse().unwrap()), 40)].into();
        let promised = [("n1".parse().unwrap(), PromisedBlocks { blocks })].into();
        let text = as_text(&none, &tenants, &promised);
        assert!(text.starts_with("nothing is pinned\n\ntenant") && text.ends_with(" 40\n"), "{text}");
        assert_eq!(as_json(&none, &tenants, &promised)["for_clients"][0]["tenant"], Value::Null);
    }

    #[test]
    fn a_pin_lasts_at_most_thirty_days() {
        assert_eq!(time_to_live("30d"), Ok(Lease::TTL_MAX));
        assert!(time_to_live("60d").unwrap_err().contains("at most 30 days"));
    }
}
