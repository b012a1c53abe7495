//! `weft lookup`: shows how much of a prompt each holder has, as a router would find it, and why not more.
//!
//! The prompt is rendered, tokenised and hashed with the router's own code. One member answers, the leader unless
//! another one is given. The output shows how far that member is behind the group.

mod render;
mod stop;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use weft_metadata_client::MetadataClient;
use weft_metadata_proto::v1::{HolderMatch, StatusResponse};
use weft_types::{HolderKey, IndexKey, MemberId, TenantId};

use self::stop::Stop;
use crate::checkpoints::Checkpoints;
use crate::cluster::{Cluster, DEADLINE, OperatorArgs};
use crate::fault::unknown;
use crate::metadata::members::member;
use crate::metadata::status::{StatusResults, ask, freshest};
use crate::prompt::{Extent, Hashed, Prefix, PromptArgs};

/// Most positions at which holders stop for which the reason is looked up. Each takes two more lookups.
const STOPS_MAX: usize = 16;

/// Arguments of `weft lookup`.
#[derive(Debug, clap::Args)]
pub(crate) struct LookupArgs {
    #[command(flatten)]
    prompt: PromptArgs,
    /// Tenant whose blocks to look up. Default: callers without an API key. The audit log records that the tenant's
    /// salt was read.
    #[arg(long)]
    tenant: Option<TenantId>,
    /// Ask this member instead of the leader. Routers may follow any member.
    #[arg(long, value_name = "ID", value_parser = member)]
    member: Option<MemberId>,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Result of a lookup.
#[derive(Debug)]
struct FoundHolders {
    hashed: Hashed,
    answered: Answered,
    /// Holders for each prefix of `hashed`.
    holders: Vec<Holders>,
}

/// The member that answered, and how current its state was.
#[derive(Debug)]
struct Answered {
    member: MemberId,
    leads: bool,
    /// Log index that the member had applied when it answered.
    applied: u64,
    /// Log index that the group had committed by then, as far as any member knows.
    committed: u64,
    /// Whether a leader answered. Without one, more may be committed.
    by_leader: bool,
}

/// Holders of one prefix, longest match first, and why each match ends.
#[derive(Debug)]
struct Holders {
    matches: Vec<(HolderMatch, Stop)>,
}

/// Looks a prompt up.
pub(crate) async fn run(args: &LookupArgs) -> anyhow::Result<()> {
    let found = args.operator.with(async |cluster| look(args, cluster).await).await?;
    args.operator.print(&render::as_json(&found), &render::as_text(&found));
    Ok(())
}

async fn look(args: &LookupArgs, cluster: &Cluster) -> anyhow::Result<FoundHolders> {
    let roster = cluster.roster().await?;
    let salted = args.tenant.as_ref().into();
    let hashed = args.prompt.hash(cluster, &args.operator.cluster, &roster, salted, Extent::Likely).await?;
    let answers = ask(cluster).await?;
    let asked = choose(args.member, &answers)?;
    let client = MetadataClient::new(cluster.fabric.clone(), vec![asked.0]);
    let mut applied = u64::MAX;
    let mut holders = Vec::new();
    for prefix in &hashed.prefixes {
        let (as_of, found) = find(&client, prefix).await?;
        applied = applied.min(as_of);
        holders.push(found);
    }
    let statuses = || answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let answered = Answered {
        member: asked.1.member,
        leads: asked.1.leader == Some(asked.1.member),
        applied,
        committed: statuses().map(|status| status.committed).max().unwrap_or(0).max(applied),
        by_leader: statuses().any(|status| status.leader == Some(status.member)),
    };
    Ok(FoundHolders { hashed, answered, holders })
}

/// Returns the member `wanted`, else the leader, else the member that applied most.
fn choose(
    wanted: Option<MemberId>,
    answers: &StatusResults,
) -> anyhow::Result<(std::net::SocketAddr, &StatusResponse)> {
    let all = || answers.iter().filter_map(|(addr, answer)| Some((*addr, answer.as_ref().ok()?)));
    if let Some(wanted) = wanted {
        let listed = || all().map(|(_, status)| status.member.to_string());
        return all()
            .find(|(_, status)| status.member == wanted)
            .ok_or_else(|| unknown("answering member", &wanted.to_string(), listed(), "weft metadata list").into());
    }
    let fresh = freshest(answers).context("no member answers")?;
    let best = all().find(|(_, status)| status.leader == Some(status.member));
    best.or_else(|| all().find(|(_, status)| status.member == fresh.member)).context("no member answers")
}

/// Looks one prefix up, and finds out why each match ends. Also returns the log index of the answer.
async fn find(client: &MetadataClient, prefix: &Prefix) -> anyhow::Result<(u64, Holders)> {
    let keys = prefix.keys();
    let checkpoints = Checkpoints::look_up(client, prefix).await?;
    let first = &checkpoints.found;
    let stops: BTreeSet<usize> = first.matches.iter().map(|found| found.blocks as usize).collect();
    let mut behind = BTreeMap::new();
    // Start with the longest matches.
    for at in stops.into_iter().rev().filter(|at| *at < keys.len()).take(STOPS_MAX) {
        let from = runs(client, &keys[at..]).await?;
        let after = if at + 1 < keys.len() { runs(client, &keys[at + 1..]).await? } else { BTreeMap::new() };
        behind.insert(at, (from, after));
    }
    let matches = first.matches.iter().cloned().map(|found| {
        let at = found.blocks as usize;
        let usable = checkpoints.usable(&found);
        if usable < at {
            return (HolderMatch { blocks: usable as u32, ..found }, Stop::NoTail { block: usable, matched: at });
        }
        let known = behind.get(&at).map(|(from, after)| (from, after));
        let why = Stop::new(&found.grant.key, at, keys.len(), known);
        (found, why)
    });
    let mut matches: Vec<_> = matches.collect();
    matches.sort_by_key(|(found, _)| Reverse(found.blocks));
    Ok((first.applied, Holders { matches }))
}

/// Number of consecutive blocks that each holder has, beginning with the first of `keys`.
async fn runs(client: &MetadataClient, keys: &[IndexKey]) -> anyhow::Result<BTreeMap<HolderKey, usize>> {
    let found = client.lookup(keys, DEADLINE).await.context("cannot look the prompt up")?;
    Ok(found.into_iter().map(|(grant, blocks)| (grant.key, blocks as usize)).collect())
}
