//! `weft metadata list|add|remove|replace|transfer-leader`: manages the members of the group and its leadership.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use serde_json::{Value, json};
use weft_metadata_client::MetadataClient;
use weft_metadata_proto::v1::{MemberStatus, MembersChange, NewMember, StatusResponse};
use weft_service::address::resolve;
use weft_service::exit;
use weft_types::MemberId;

use super::status::{self, StatusResults};
use crate::cluster::{Cluster, DEADLINE, OperatorArgs};
use crate::fault::{exit_code, unknown};
use crate::table::{Table, counted};

/// Interval between checks of a new member's progress.
const PAUSE: Duration = Duration::from_millis(200);

/// With fewer voters, the group cannot lose one and keep working.
const VOTERS_MIN: usize = 3;

/// Arguments of `weft metadata add`.
#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// Id of the member, as in its certificate and configuration. A new member must be running, with an empty data
    /// directory or with the data that it had when it was removed. For an existing member, this changes its address.
    #[arg(value_parser = member)]
    id: MemberId,
    /// Fabric address of the member.
    #[arg(value_parser = resolve)]
    addr: SocketAddr,
    /// Add the member as a learner, which follows the log but has no vote.
    #[arg(long)]
    learner: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Arguments of `weft metadata remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// Id of the member. Stop it afterwards.
    #[arg(value_parser = member, required_unless_present = "above")]
    id: Option<MemberId>,
    /// Remove all members with a higher id than this, one after another. There may be none.
    #[arg(long, value_name = "ID", value_parser = member, conflicts_with = "id")]
    above: Option<MemberId>,
    /// With --above: if no member answers for this long, take the group to be down, and succeed without a change.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, requires = "above", conflicts_with = "id")]
    down_after: Option<Duration>,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Arguments of `weft metadata replace`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReplaceArgs {
    /// Id of the member to remove. It may already be lost.
    #[arg(value_parser = member)]
    old: MemberId,
    /// Id of the new member.
    #[arg(value_parser = member)]
    new: MemberId,
    /// Fabric address of the new member, which must be running with an empty data directory.
    #[arg(value_parser = resolve)]
    addr: SocketAddr,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, clap::Args)]
struct ChangeArgs {
    /// Go on even if the remaining voters that answer are no majority. Without a majority, the group cannot commit
    /// anything.
    #[arg(long)]
    force: bool,
    /// Longest wait for a new member to answer and to catch up. If it takes longer, run the command again: it continues
    /// where it was.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    wait: Duration,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Arguments of `weft metadata transfer-leader`.
#[derive(Debug, clap::Args)]
pub(crate) struct TransferArgs {
    /// The new leader. Default: the member with most of the log.
    #[arg(value_parser = member)]
    to: Option<MemberId>,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Lists the members of the group.
pub(crate) async fn list(operator: &OperatorArgs) -> anyhow::Result<()> {
    let answers = operator.with(status::ask).await?;
    let fresh = group(&answers)?;
    let leader = status::leader_of(&answers);
    let row = |member| Row::of(member, &answers, leader, fresh.applied);
    let rows: Vec<Row> = fresh.members.iter().map(row).collect();
    let mut table = Table::new(&["member", "address", "role", "answers", "entries behind"]);
    for row in &rows {
        table.row(row.cells());
    }
    operator.print(&json!({ "members": rows.iter().map(Row::as_json).collect::<Vec<_>>() }), &table.to_string());
    warn_of_few(&fresh.members);
    Ok(())
}

/// The status of the member that applied most of the log.
fn group(answers: &StatusResults) -> anyhow::Result<&StatusResponse> {
    let fresh = status::freshest(answers).filter(|status| !status.members.is_empty());
    fresh.context(
        "the members that answer have not formed a group yet: see `/ready` on their admin ports for the reason",
    )
}

/// A member, as the list shows it.
struct Row {
    id: MemberId,
    addr: SocketAddr,
    role: &'static str,
    /// Number of log entries that the member with the newest state has applied, and this one has not; `None` if it does
    /// not answer.
    behind: Option<u64>,
}

impl Row {
    fn of(member: &MemberStatus, answers: &StatusResults, leader: Option<MemberId>, applied: u64) -> Self {
        let answered = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
        let status = answered.into_iter().find(|status| status.member == member.id);
        let role = match (leader == Some(member.id), member.voter) {
            (true, _) => "leader",
            (_, true) => "voter",
            _ => "learner",
        };
        let behind = status.map(|status| applied.saturating_sub(status.applied));
        Self { id: member.id, addr: member.addr, role, behind }
    }

    fn cells(&self) -> [String; 5] {
        let answers = if self.behind.is_some() { "yes" } else { "no" };
        let behind = self.behind.map_or("?".to_owned(), |behind| behind.to_string());
        [self.id.to_string(), self.addr.to_string(), self.role.to_owned(), answers.to_owned(), behind]
    }

    fn as_json(&self) -> Value {
        json!({
            "id": self.id, "addr": self.addr, "voter": self.role != "learner", "role": self.role,
            "answers": self.behind.is_some(), "behind": self.behind,
        })
    }
}

/// Adds a member, or changes the address of an existing one.
pub(crate) async fn add(args: &AddArgs) -> anyhow::Result<()> {
    let new = NewMember { id: args.id, addr: args.addr, voter: !args.learner };
    change(&args.change, Some(new), None).await
}

/// Removes a member, or several.
pub(crate) async fn remove(args: &RemoveArgs) -> anyhow::Result<()> {
    let Some(above) = args.above else {
        return change(&args.change, None, args.id).await;
    };
    let Some(answers) = unless_down(&args.change.operator, args.down_after).await? else {
        args.change.operator.print(&json!({ "members": [] }), "the group is down: no member was removed");
        return Ok(());
    };
    let mut members = group(&answers)?.members.clone();
    // Silent members go first: the others may be no majority without one that answers.
    let is_silent =
        |id: &MemberId| !answers.iter().any(|(_, answer)| answer.as_ref().is_ok_and(|one| one.member == *id));
    let order = |id: &MemberId| (is_silent(id), *id);
    while let Some(next) = members.iter().map(|member| member.id).filter(|id| *id > above).max_by_key(order) {
        let removing = async |cluster: &Cluster| until_done(cluster, &args.change, None, Some(next)).await;
        members = args.change.operator.with(removing).await?;
    }
    print_members(&args.change, &members);
    Ok(())
}

/// Asks the members for their status. `None` if no member of a group has answered for the time `down_after`.
async fn unless_down(operator: &OperatorArgs, down_after: Option<Duration>) -> anyhow::Result<Option<StatusResults>> {
    let Some(down_after) = down_after else { return operator.with(status::ask).await.map(Some) };
    let begun = Instant::now();
    loop {
        let error = match operator.with(status::ask).await {
            Ok(answers) => match group(&answers) {
                Ok(_) => return Ok(Some(answers)),
                Err(error) => error,
            },
            Err(error) if exit_code(&error) == exit::UNAVAILABLE => error,
            Err(error) => return Err(error),
        };
        if begun.elapsed() >= down_after {
            eprintln!("{error:#}");
            return Ok(None);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Refuses a member that the group does not list. The group itself would report success, since a command may be
/// repeated.
async fn check_listed(cluster: &Cluster, id: MemberId) -> anyhow::Result<()> {
    let answers = status::ask(cluster).await?;
    let fresh = group(&answers)?;
    if fresh.members.iter().any(|member| member.id == id) {
        return Ok(());
    }
    let names = fresh.members.iter().map(|member| member.id.to_string());
    Err(unknown("member", &id.to_string(), names, "weft metadata list").into())
}

/// Replaces a member by another.
pub(crate) async fn replace(args: &ReplaceArgs) -> anyhow::Result<()> {
    let new = NewMember { id: args.new, addr: args.addr, voter: true };
    change(&args.change, Some(new), Some(args.old)).await
}

async fn change(args: &ChangeArgs, add: Option<NewMember>, remove: Option<MemberId>) -> anyhow::Result<()> {
    let members = args.operator.with(async |cluster| until_done(cluster, args, add, remove).await).await?;
    print_members(args, &members);
    Ok(())
}

fn print_members(args: &ChangeArgs, members: &[MemberStatus]) {
    let mut table = Table::new(&["member", "address", "role"]);
    for member in members {
        let role = if member.voter { "voter" } else { "learner" };
        table.row([member.id.to_string(), member.addr.to_string(), role.to_owned()]);
    }
    args.operator.print(&json!({ "members": members }), &table.to_string());
    warn_of_few(members);
}

async fn until_done(
    cluster: &Cluster,
    args: &ChangeArgs,
    add: Option<NewMember>,
    remove: Option<MemberId>,
) -> anyhow::Result<Vec<MemberStatus>> {
    if let (None, Some(id)) = (add, remove) {
        check_listed(cluster, id).await?;
    }
    let begun = Instant::now();
    let mut last = String::new();
    loop {
        let now = match ask(cluster, args.force, add, remove).await? {
            MembersChange::Done { members } => return Ok(members),
            MembersChange::CatchingUp { behind } => format!("the new member is catching up: {behind} entries behind"),
            MembersChange::Silent { id } => {
                format!("member {id} does not answer yet: is it running at this address?")
            }
        };
        if begun.elapsed() > args.wait {
            let wait = humantime::format_duration(args.wait);
            bail!("not done after {wait}: {now}; run the command again to continue");
        }
        if now != last {
            eprintln!("{now}");
            last = now;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks the leader. If no known member leads, the leader may be the member that has moved, whose new address only the
/// operator knows.
async fn ask(
    cluster: &Cluster,
    force: bool,
    add: Option<NewMember>,
    remove: Option<MemberId>,
) -> anyhow::Result<MembersChange> {
    let asked = cluster.write(cluster.client.change_members(add, remove, force, DEADLINE)).await;
    if let Err(error) = &asked
        && exit_code(error) == exit::UNAVAILABLE
        && let Some(new) = add
        && check_listed(cluster, new.id).await.is_ok()
    {
        let moved = MetadataClient::new(cluster.fabric.clone(), vec![new.addr]);
        return Ok(moved.change_members(add, remove, force, DEADLINE).await?);
    }
    asked
}

/// Hands leadership over.
pub(crate) async fn transfer(TransferArgs { to, operator }: &TransferArgs) -> anyhow::Result<()> {
    let leader =
        operator.with(async |cluster| cluster.write(cluster.client.transfer_leader(*to, DEADLINE)).await).await?;
    operator.print(&json!({ "leader": leader }), &format!("member {leader} is the leader"));
    Ok(())
}

/// Parses a member's id.
pub(crate) fn member(text: &str) -> Result<MemberId, String> {
    match text.parse() {
        Ok(id) if id > 0 => Ok(MemberId::new(id)),
        _ => Err("not a member id: expected a number from 1, such as 4".to_owned()),
    }
}

/// Warns if another number of voters would tolerate more failures, or as many with fewer members.
fn warn_of_few(members: &[MemberStatus]) {
    let voters = members.iter().filter(|member| member.voter).count();
    if voters < VOTERS_MIN {
        let voters = counted(voters, "voter");
        eprintln!("{voters}: losing one stops the group. Add members until there are {VOTERS_MIN}.");
    } else if voters.is_multiple_of(2) {
        let lost = (voters - 1) / 2;
        eprintln!(
            "{voters} voters tolerate the loss of {lost}, no more than {} voters do: add or remove one.",
            voters - 1
        );
    }
}
