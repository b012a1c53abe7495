//! Checks the cluster: whether members and nodes answer, whether the members have a leader, and whether engines that
//! serve the same model can share its blocks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;
use weft_metadata_proto::v1::{MemberState, StatusResponse};
use weft_node::{AskClock, Inventory, InventoryRequest, InventoryResponse};
use weft_transport::{AskRelease, Target};
use weft_types::{Contract, EndpointId, EndpointSpec, NodeId, NodeSpec, Roster, Tier};

use super::bucket;
use super::clocks;
use super::engines;
use super::finding::{Finding, State};
use super::tiers;
use super::versions;
use crate::cluster::{Cluster, ClusterArgs, target};
use crate::identities::IdentitySummary;
use crate::metadata::status::{
    StatusResult, StatusResults, answering, ask, blocks, freshest, is_listed, leader_of, reader,
};

/// Longest wait for the roster.
const ROSTER_WITHIN: Duration = Duration::from_secs(2);

/// Longest wait for a node.
pub(super) const NODE_WITHIN: Duration = Duration::from_secs(2);

/// Most nodes, and most engines, that are checked, to keep the load on the cluster low.
pub(super) const ASKED_MAX: usize = 64;

/// Cuts a list to [`ASKED_MAX`] entries, and reports the others as skipped.
pub(super) fn pass_over<T>(of: &str, all: &mut Vec<T>) -> Option<Finding> {
    let others = all.drain(all.len().min(ASKED_MAX)..).count();
    (others > 0).then(|| Finding::skipped(of, format!("{others} more not checked: the limit is {ASKED_MAX}")))
}

/// What is checked.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scope<'a> {
    /// Engines are asked.
    pub(super) engines: bool,
    /// A cluster without nodes is broken.
    pub(super) requires_nodes: bool,
    /// Where labelled pods have to have the cache.
    pub(super) namespaces: &'a [String],
}

/// Checks the cluster. An unreachable cluster is broken only if the arguments name one.
pub(super) async fn check(args: &ClusterArgs, scope: Scope<'_>) -> Vec<Finding> {
    let cluster = match args.open() {
        Ok(cluster) => cluster,
        Err(error) => {
            let state = if args.is_named() { State::Broken } else { State::Skipped };
            return vec![Finding { state, ..Finding::skipped("cluster", format!("{error:#}")) }];
        }
    };
    let findings = ask_all(&cluster, scope).await;
    cluster.fabric.close().await;
    findings
}

async fn ask_all(cluster: &Cluster, scope: Scope<'_>) -> Vec<Finding> {
    let answers = match ask(cluster).await {
        Ok(answers) => answers,
        Err(error) => {
            let remedy = "are the members running? Does a firewall block UDP 7400? Is the certificate for this cluster \
                          and the role admin?";
            return vec![Finding::broken("members", format!("{error:#}"), remedy)];
        }
    };
    let mut findings = of_members(&answers);
    findings.extend(freshest(&answers).map(of_room));
    let roster = match reader(cluster, &answers).roster(ROSTER_WITHIN).await {
        Ok(roster) => roster,
        Err(error) => {
            findings.push(Finding::broken("roster", error.to_string(), "see the members' logs"));
            return findings;
        }
    };
    findings.push(super::sampling::check(&reader(cluster, &answers)).await);
    let mut nodes = roster.nodes.values().collect();
    let others = pass_over("nodes", &mut nodes);
    findings.extend(of_nodes(cluster, &nodes, scope).await);
    findings.extend(others);
    findings.extend(tiers::check(&cluster.fabric, &nodes).await);
    findings.extend(super::rails::check(&cluster.fabric, &nodes).await);
    findings.extend(bucket::check(&cluster.fabric, &nodes).await);
    let (of_engines, serving) = match scope.engines {
        true => engines::check(&roster).await,
        false => (vec![Finding::skipped("engines", "not checked: --no-engines")], Vec::new()),
    };
    findings.extend(of_missing_nodes(&roster, &serving));
    findings.push(versions::check(&cluster.fabric, &answering(&answers), &roster).await);
    findings.extend(of_engines);
    if !scope.namespaces.is_empty() {
        findings.push(super::labelled::check(scope.namespaces, &roster).await);
    }
    let identities = IdentitySummary::ask(cluster, &roster, nodes.into_iter()).await;
    findings.extend(of_contracts(&roster.endpoints.values().collect::<Vec<_>>(), &identities));
    findings.extend(super::sharing::check(&identities));
    findings
}

fn of_members(answers: &StatusResults) -> Vec<Finding> {
    let mut out = Vec::new();
    let mut strangers = Vec::new();
    let mut moved = Vec::new();
    for (addr, answer) in answers {
        match answer {
            Err(_) if is_listed(answers, *addr, answer) == Some(false) => strangers.push(addr.to_string()),
            Err(reason) => {
                out.push(format!("{addr}: {reason}"));
                moved.extend(add_moved(answers, *addr));
            }
            Ok(status) if status.applied == 0 => out.push(format!("{addr}: member {} has no state", status.member)),
            Ok(_) => {}
        }
    }
    let remedy = match moved.is_empty() {
        true => "restart these members, or remove those that are permanently gone. `/ready` of a member without state \
                 gives the reason. If a member has a new address, run `weft metadata add <id> <address>`"
            .to_owned(),
        false => format!("tell the group the new address: {}", moved.join(", ")),
    };
    let members = match (out.is_empty(), strangers.is_empty()) {
        (false, _) => Finding::broken("members", out.join("; "), remedy),
        (true, false) => Finding::poor(
            "members",
            format!("no answer at {}, which is not the address of any member", strangers.join(", ")),
            "remove it from all configurations that list metadata's addresses",
        ),
        (true, true) => Finding::ok("members", format!("{} answer", answers.len())),
    };
    vec![members, of_leader(answers)]
}

/// Checks that there is a leader, and that no member is a candidate although there is one.
fn of_leader(answers: &StatusResults) -> Finding {
    let Some((leader, group)) = leader_of(answers).zip(freshest(answers)) else {
        return Finding::broken(
            "leader",
            "none",
            "start a majority of the members, and check that they reach each other over UDP",
        );
    };
    let deaf = |(addr, answer): &(SocketAddr, StatusResult)| {
        let status = answer.as_ref().ok().filter(|status| status.state == MemberState::Candidate)?;
        // The leader does not call removed members, nor members at an address that the group does not know.
        let is_called = group.members.iter().any(|member| member.id == status.member && member.addr == *addr);
        is_called.then(|| format!("member {} at {addr} does not receive its messages", status.member))
    };
    let deaf: Vec<_> = answers.iter().filter_map(deaf).collect();
    match deaf.is_empty() {
        true => Finding::ok("leader", format!("member {leader}")),
        false => Finding::poor(
            "leader",
            format!("member {leader}; {}", deaf.join("; ")),
            "does a firewall block UDP between the members' ports (7400), in either direction?",
        ),
    }
}

/// Checks whether the directory has room for new blocks.
fn of_room(status: &StatusResponse) -> Finding {
    let of = "directory";
    let seen = format!("{} distinct blocks", blocks(status));
    match status.blocks_max {
        0 => Finding::skipped(of, "the member is of an older release, which does not report its limit"),
        // Leave a margin of 1 %: a full directory has room for a moment whenever a node evicts something.
        most if status.blocks < most - most / 100 => Finding::ok(of, seen),
        _ => Finding::poor(
            of,
            format!("full: {seen}, {} refused since the group was formed", status.refused_blocks),
            "upgrade all members and nodes, so that nodes list a sample, or raise `blocks_max` of every member \
             (`metadata.blocksMax` in the chart): until then, routers cannot find new blocks",
        ),
    }
}

/// If the group expects a member at `addr`, but the member answers at another address, where the leader does not call
/// it: returns the command that adds it there.
fn add_moved(answers: &StatusResults, addr: SocketAddr) -> Option<String> {
    let group = leader_of(answers).and(freshest(answers))?;
    let id = group.members.iter().find(|member| member.addr == addr)?.id;
    let is_it =
        |answer: &StatusResult| answer.as_ref().is_ok_and(|status| status.member == id && status.leader.is_none());
    let (now, _) = answers.iter().find(|(_, answer)| is_it(answer))?;
    Some(format!("`weft metadata add {id} {now}`"))
}

async fn of_nodes(cluster: &Cluster, nodes: &[&NodeSpec], scope: Scope<'_>) -> Vec<Finding> {
    if nodes.is_empty() {
        let remedy = "start `weft node` on the engines' hosts: without it, no KV cache is stored. With the chart, \
                      check that `node.nodeSelector` and `node.tolerations` fit these hosts";
        let state = if scope.requires_nodes { State::Broken } else { State::Poor };
        return vec![Finding { state, ..Finding::poor("nodes", "none", remedy) }];
    }
    let ask = async |node: &&NodeSpec| {
        let at = target(node);
        let mut answer = cluster.fabric.call::<Inventory>(&at, &InventoryRequest {}, NODE_WITHIN).await;
        if answer.is_err() {
            // Retry once: all nodes are asked at the same time, and on a busy host some answer late.
            answer = cluster.fabric.call::<Inventory>(&at, &InventoryRequest {}, NODE_WITHIN).await;
        }
        answer.map_err(|error| format!("{} at {}: {error}", node.id, node.fabric))
    };
    let mut alive = Vec::new();
    let mut held = Vec::new();
    let mut silent = Vec::new();
    for (node, answer) in nodes.iter().zip(join_all(nodes.iter().map(ask)).await) {
        match answer {
            Ok(inventory) => {
                alive.push(*node);
                held.push(inventory);
            }
            Err(error) => silent.push(error),
        }
    }
    let control = match silent.is_empty() {
        true => Finding::ok("nodes", format!("{} answer", nodes.len())),
        false => Finding::broken(
            "nodes",
            silent.join("; "),
            "is the daemon running? Does a firewall block the UDP port of its `fabric` (7410)?",
        ),
    };
    let (clocks, blocks) = tokio::join!(of_clocks(cluster, &alive), of_blocks(cluster, &alive));
    let transfers = super::transfers::check(&cluster.fabric, &alive).await;
    vec![control, of_disks(&alive, &held), of_connectors(&alive, &held), clocks, blocks, transfers]
}

/// Checks whether nodes use the disk tiers that they are configured with: they continue without one that failed.
fn of_disks(nodes: &[&NodeSpec], held: &[InventoryResponse]) -> Finding {
    let of = "disk tiers";
    let disks: Vec<_> = nodes.iter().zip(held).filter(|(node, _)| node.capacity.contains_key(&Tier::Disk)).collect();
    if disks.is_empty() {
        return Finding::skipped(of, "no reachable node has one");
    }
    let unused = disks.iter().filter(|(_, held)| held.disk.is_none());
    let unused: Vec<_> = unused.map(|(node, _)| format!("{} does not use its disk", node.id)).collect();
    Finding::ok(of, format!("{} in use", disks.len())).unless(
        State::Poor,
        &unused,
        "`weft node inspect` shows whether the disk tier is still opening or has failed; for a failure, see the node's \
         log",
    )
}

/// Reports engines whose connector has turned itself off.
fn of_connectors(nodes: &[&NodeSpec], held: &[InventoryResponse]) -> Finding {
    let off = nodes.iter().zip(held).flat_map(|(node, held)| held.off.iter().map(|off| (&node.id, off)));
    let off: Vec<_> = off.map(|(node, (engine, reason))| format!("{engine} at {node}: {reason}")).collect();
    Finding::ok("connectors", "none has turned itself off").unless(
        State::Broken,
        &off,
        "these engines run without weft. docs/engines.md lists the versions of vLLM that work",
    )
}

async fn of_clocks(cluster: &Cluster, nodes: &[&NodeSpec]) -> Finding {
    let ask = async |node: &&NodeSpec| {
        // A node of an older build does not say.
        let clock = cluster.fabric.call::<AskClock>(&target(node), &(), NODE_WITHIN).await.ok()?;
        Some((node.id.to_string(), clocks::ahead(clock.now)))
    };
    let clocks: Vec<_> = join_all(nodes.iter().map(ask)).await.into_iter().flatten().collect();
    clocks::compare("nodes' clocks", "nodes", &clocks)
}

/// Checks the ports at which nodes send each other blocks, by TCP or UDP. A port that is closed to this host may still
/// be open to other nodes.
async fn of_blocks(cluster: &Cluster, nodes: &[&NodeSpec]) -> Finding {
    let of = "ports for blocks";
    if nodes.is_empty() {
        return Finding::skipped(of, "no node answers");
    }
    let ask = async |node: &&NodeSpec| {
        let to = Target { addr: node.bulk, ..target(node) };
        let by_tcp = timeout(NODE_WITHIN, TcpStream::connect(node.bulk));
        let (by_udp, by_tcp) = tokio::join!(cluster.fabric.call::<AskRelease>(&to, &(), NODE_WITHIN), by_tcp);
        let error = by_udp.err().filter(|_| !matches!(by_tcp, Ok(Ok(_))))?;
        Some(format!("{} at {}: {error}, nor by TCP", node.id, node.bulk))
    };
    let closed: Vec<_> = join_all(nodes.iter().map(ask)).await.into_iter().flatten().collect();
    match closed.is_empty() {
        true => Finding::ok(of, format!("{} open", nodes.len())),
        false => Finding::poor(
            of,
            closed.join("; "),
            "does a firewall block the port of `bulk` (7412, TCP and UDP) between nodes? Then they cannot fetch each \
             other's blocks. If only this host is blocked, ignore this",
        ),
    }
}

/// Reports engines whose node is gone. That is broken if one of them is `serving`. Otherwise, their host may be gone, as
/// autoscalers and spot markets have it every day.
fn of_missing_nodes(roster: &Roster, serving: &[&EndpointId]) -> Option<Finding> {
    let mut missing: BTreeMap<&NodeId, Vec<String>> = BTreeMap::new();
    let mut state = State::Poor;
    for endpoint in roster.endpoints.values() {
        if let Some(node) = engines::missing_node(roster, endpoint) {
            missing.entry(node).or_default().push(endpoint.id.to_string());
            if serving.contains(&&endpoint.id) {
                state = State::Broken;
            }
        }
    }
    let seen: Vec<_> = missing
        .iter()
        .map(|(node, engines)| format!("{node} is down; its engines are {}", engines.join(", ")))
        .collect();
    let remedy = "start the daemon, or if it is running, see its log for why it cannot reach metadata. Until then, \
                  these engines have no cached blocks from the node. If the host is gone, they are removed by \
                  themselves, or at once by `weft metadata node remove`";
    (!seen.is_empty()).then(|| Finding { state, ..Finding::poor("engines' nodes", seen.join("; "), remedy) })
}

const REMEDY_OF_APART: &str = "give all engines of a model the same weights and settings, or serve them under \
                               different names: docs/identity.md says which settings count";

/// Reports engines that serve the same model under different contracts or identities, and what differs: they do not
/// find each other's blocks.
fn of_contracts(endpoints: &[&EndpointSpec], identities: &IdentitySummary) -> Vec<Finding> {
    let mut first: BTreeMap<&str, (&EndpointSpec, &Contract)> = BTreeMap::new();
    let mut apart = identities.difference_lines();
    let explained: Vec<_> = identities.differences.iter().flat_map(|one| one.engines.iter().flatten()).collect();
    let mut tokens = Vec::new();
    let mut contracts = Vec::new();
    for endpoint in endpoints {
        for (contract, _) in endpoint.attached().into_iter().filter(|(contract, _)| !contract.is_off()) {
            contracts.push((*endpoint, contract));
        }
    }
    for (endpoint, contract) in contracts {
        let (other, agreed) = *first.entry(&contract.model_key.model).or_insert((endpoint, contract));
        if let Err(conflict) = agreed.check(contract) {
            if conflict.field == "model_key" && explained.contains(&&endpoint.id) {
                continue;
            }
            let of_tokens = matches!(conflict.field.as_str(), "tokenizer" | "chat_template");
            let list = if of_tokens { &mut tokens } else { &mut apart };
            list.push(format!("{} and {}: {conflict}", other.id, endpoint.id));
        }
    }
    if first.is_empty() {
        return ["contracts", "tokenizers"].map(|of| Finding::skipped(of, "no engine serves a model")).into();
    }
    let contracts = match apart.is_empty() {
        true => Finding::ok("contracts", format!("one for each of {} models", first.len())),
        false => Finding::poor(
            "contracts",
            apart.join("; "),
            [REMEDY_OF_APART.to_owned()]
                .into_iter()
                .chain(identities.declaration_lines())
                .collect::<Vec<_>>()
                .join("; "),
        ),
    };
    let parity = match tokens.is_empty() {
        true => Finding::ok("tokenizers", "the engines of each model report the same tokenizer, if they report one"),
        false => Finding::broken(
            "tokenizers",
            tokens.join("; "),
            "give engines and routers the same tokenizer and chat template files",
        ),
    };
    vec![contracts, parity]
}

#[cfg(test)]
mod tests {
    use weft_metadata_proto::v1::MemberStatus;
    use weft_types::{ByteSize, Incarnation, MemberId, ModelKey};

    use super::*;
    use crate::cluster::tests::given;
    use crate::metadata::status::tests::leader;

    #[tokio::test]
    async fn only_a_named_cluster_is_broken_if_it_is_unreachable() {
        let seen = async |line: &str| check(&given(line, &[]), Scope::default()).await[0].state;
        assert_eq!((seen("").await, seen("--state /nowhere").await), (State::Skipped, State::Broken));
    }

    #[test]
    fn a_disk_tier_that_is_set_aside_is_reported() {
        let node = |tier| NodeSpec {
            id: "n1".parse().unwrap(),
            incarnation: Incarnation::new(1),
            fabric: SocketAddr::from(([10, 0, 0, 1], 7410)),
            bulk: SocketAddr::from(([10, 0, 0, 1], 7412)),
            capacity: [(tier, ByteSize::from_mib(1))].into(),
            labels: BTreeMap::new(),
        };
        let seen = |tier, disk| {
            let held = InventoryResponse {
                host: 0,
                devices: BTreeMap::new(),
                differed: BTreeMap::new(),
                waiting: 0,
                disk,
                off: disk.map(|_| ("e1".parse().unwrap(), "no".to_owned())).into_iter().collect(),
            };
            let connectors = of_connectors(&[&node(tier)], std::slice::from_ref(&held));
            assert_eq!(connectors.state == State::Broken, disk.is_some(), "{connectors:?}");
            of_disks(&[&node(tier)], &[held]).state
        };
        assert_eq!([seen(Tier::Disk, Some(0)), seen(Tier::Disk, None)], [State::Good, State::Poor]);
        assert_eq!(seen(Tier::Host, None), State::Skipped);
    }

    #[test]
    fn a_member_without_state_is_broken_and_an_old_address_is_not() {
        let [alive, other] = [1, 2].map(|host| SocketAddr::from(([10, 0, 0, host], 7400)));
        let status = |members: &[SocketAddr], applied| {
            let member =
                |(id, addr): (u64, &SocketAddr)| MemberStatus { id: MemberId::new(id), addr: *addr, voter: true };
            StatusResponse { members: (1..).zip(members).map(member).collect(), applied, ..leader() }
        };
        let silent = || Err("timed out".to_owned());
        let seen = |answers: StatusResults| of_members(&answers)[0].state;
        assert_eq!(seen(vec![(alive, Ok(status(&[alive], 1))), (other, silent())]), State::Poor);
        assert_eq!(seen(vec![(alive, Ok(status(&[alive, other], 1))), (other, silent())]), State::Broken);
        let wiped = Ok(status(&[], 0));
        assert_eq!(seen(vec![(alive, Ok(status(&[alive, other], 1))), (other, wiped)]), State::Broken);
    }

    #[test]
    fn a_member_that_moved_is_to_be_added_where_it_is() {
        let [here, before, now] = [1, 2, 9].map(|host| SocketAddr::from(([10, 0, 0, host], 7400)));
        let status = |member, leads: Option<u64>| {
            let member_at = |(id, addr)| MemberStatus { id: MemberId::new(id), addr, voter: true };
            let members = [(1, here), (2, before)].map(member_at).into();
            Ok(StatusResponse { member: MemberId::new(member), leader: leads.map(MemberId::new), members, ..leader() })
        };
        let remedy = |leads| {
            let silent = Err("timed out".to_owned());
            let answers = vec![(here, status(1, Some(1))), (before, silent), (now, status(2, leads))];
            of_members(&answers)[0].remedy.clone()
        };
        assert!(remedy(None).ends_with("`weft metadata add 2 10.0.0.9:7400`"), "{}", remedy(None));
        assert!(remedy(Some(1)).starts_with("restart these members"), "only this host cannot reach it");
    }

    #[test]
    fn a_candidate_beside_a_leader_is_reported_as_cut_off() {
        let at = |id: u8| SocketAddr::from(([10, 0, 0, id], 7400));
        let seen = |group: &[u8], third| {
            let status = |id: u8, state: MemberState| {
                let member = |id: &u8| MemberStatus { id: MemberId::new((*id).into()), addr: at(*id), voter: true };
                let (member, members) = (MemberId::new(id.into()), group.iter().map(member).collect());
                let hears = (state != MemberState::Candidate).then_some(MemberId::new(1));
                (at(id), Ok(StatusResponse { member, members, state, leader: hears, ..leader() }))
            };
            let answers = vec![status(1, MemberState::Leader), status(2, MemberState::Follower), status(3, third)];
            let finding = of_members(&answers).swap_remove(1);
            (finding.state, finding.seen)
        };
        let cut_off = "member 1; member 3 at 10.0.0.3:7400 does not receive its messages".to_owned();
        assert_eq!(seen(&[1, 2, 3], MemberState::Candidate), (State::Poor, cut_off));
        assert_eq!(seen(&[1, 2, 3], MemberState::Follower).0, State::Good);
        assert_eq!(seen(&[1, 2], MemberState::Candidate).0, State::Good, "it was taken out of the group");
    }

    #[test]
    fn a_contract_conflict_is_reported_once_and_by_kind() {
        let endpoint = |id: &str, tokenizer: &str, bytes| EndpointSpec {
            id: id.parse().unwrap(),
            incarnation: Incarnation::new(1),
            url: String::new(),
            node: None,
            ranks: 1,
            contracts: vec![Contract {
                tokenizer: tokenizer.to_owned(),
                ..Contract::of_one_rank(ModelKey::default(), bytes)
            }],
        };
        let [first, other_parts, other_tokens] =
            [endpoint("e1", "a", 1), endpoint("e2", "a", 2), endpoint("e3", "b", 1)];
        let of_contracts = |all: &[&EndpointSpec]| {
            let endpoints = all.iter().map(|&one| (one.id.clone(), one.clone())).collect();
            of_contracts(all, &IdentitySummary::of(&Roster { endpoints, ..Roster::default() }, []))
        };
        let mut changed = endpoint("e4", "a", 1);
        changed.revise("second");
        assert_eq!(of_contracts(&[&changed])[0].state, State::Good, "it has one revision, though it lists two");
        assert_eq!(of_contracts(&[&first, &changed])[0].state, State::Poor);
        let findings = of_contracts(&[&first, &other_parts, &other_tokens]);
        let says = |at: usize, engine: &str| findings[at].seen.contains(engine);
        assert_eq!(
            [says(0, "e2"), says(0, "e3"), says(1, "e2"), says(1, "e3")],
            [true, false, false, true],
            "{findings:?}"
        );
    }

    #[test]
    fn a_full_directory_is_found() {
        let state = |blocks| of_room(&StatusResponse { blocks, blocks_max: 6000, ..leader() }).state;
        assert_eq!([state(5900), state(5990)], [State::Good, State::Poor]);
    }

    #[test]
    fn without_engines_contracts_are_not_said_to_agree() {
        assert!(of_contracts(&[], &IdentitySummary::default()).iter().all(|finding| finding.state == State::Skipped));
    }
}
