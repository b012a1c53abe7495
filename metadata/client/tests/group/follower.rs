//! The follower: its copy matches the directory, whatever happens to its watch.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use tokio::time::Instant;
use weft_index::{Change, Report, ReportForm};
use weft_metadata_client::Follower;
use weft_metadata_proto::v1::WatchItem;
use weft_metadata_state::{Command, Outcome};
use weft_types::{HolderGrant, HolderId, Incarnation, LogTime, NodeId, Role};

use crate::service::{Group, in_time, key, metrics, node, report, until};

const AT: LogTime = LogTime::ZERO;
const KEYS: u32 = 1_000;

/// Random traffic from a seed: nodes that join, report and expire.
struct Traffic {
    random: ChaCha8Rng,
    granted: Vec<(HolderGrant, u64)>,
}

impl Traffic {
    fn new(seed: u64) -> Self {
        Self { random: ChaCha8Rng::seed_from_u64(seed), granted: Vec::new() }
    }

    fn below(&mut self, end: u32) -> u32 {
        self.random.next_u32() % end
    }

    fn run(&mut self, group: &Group, commands: usize) {
        for _ in 0..commands {
            match self.below(20) {
                0 | 1 => self.join(group),
                2 => {
                    let node = self.name();
                    let incarnation = Incarnation::new(1);
                    group.apply(Command::Expire { at: AT, node, incarnation });
                }
                // Sweep often, so that holder numbers are reused soon: a follower must not confuse their generations.
                3 | 4 => {
                    group.apply(Command::Sweep { at: AT, budget: 20_000 });
                }
                _ => self.report(group),
            }
        }
    }

    fn name(&mut self) -> NodeId {
        format!("n{}", self.below(6)).parse().unwrap()
    }

    fn join(&mut self, group: &Group) {
        let name = self.name();
        if let Outcome::Granted(grants) = group.apply(Command::Join { at: AT, node: node(name.name().as_str(), 1) }) {
            self.granted.extend(grants.into_iter().map(|grant| (grant, 0)));
        }
    }

    fn report(&mut self, group: &Group) {
        if self.granted.is_empty() {
            return self.join(group);
        }
        let recent = self.granted.len().min(6) as u32;
        let at = self.granted.len() - 1 - self.below(recent) as usize;
        let changes = (0..self.below(200)).map(|_| match (self.below(4), key(self.below(KEYS))) {
            (0, key) => Change::Removed(key),
            (_, key) => Change::Stored(key),
        });
        let changes = changes.collect();
        let (grant, number) = &mut self.granted[at];
        *number += 1;
        group.apply(Command::Reports { at: AT, reports: vec![report(grant, *number, changes)] });
    }
}

/// Waits until the follower has caught up with the directory, and compares everything.
async fn assert_same(follower: &Follower, group: &Group) {
    let (index, directory) = group.directory();
    in_time("the follower to catch up", follower.reached(index)).await;
    assert_eq!(follower.log_index(), Some(index));
    assert_eq!(*follower.roster(), *directory.roster());
    assert_eq!(*follower.roster_changes().borrow().clone(), *directory.roster());
    for number in 0..KEYS {
        let prefix = [key(number), key((number * 7) % KEYS)];
        let (matches, roster) = follower.lookup(&prefix);
        assert_eq!(matches, directory.leading(&prefix), "block {number}");
        assert!(matches.iter().all(|found| roster.holders.contains_key(&found.holder)));
    }
}

async fn warm(group: &Group, members: &[usize]) -> (Follower, crate::service::Counters) {
    let (metrics, counters) = metrics();
    let follower = group.client(Role::Router, members).follow(None, metrics);
    in_time("a first snapshot", follower.warm()).await;
    (follower, counters)
}

#[tokio::test]
async fn a_follower_matches_the_directory_from_its_snapshot_on() {
    for seed in 0..3 {
        let group = Group::start(1);
        let mut traffic = Traffic::new(seed);
        traffic.run(&group, 200);
        let (follower, counters) = warm(&group, &[0]).await;
        for _ in 0..8 {
            traffic.run(&group, 60);
            assert_same(&follower, &group).await;
        }
        assert_eq!(counters.snapshots(), 1);
    }
}

#[tokio::test]
async fn a_follower_resumes_at_another_member_when_its_own_dies() {
    let group = Group::start(3);
    let mut traffic = Traffic::new(7);
    traffic.run(&group, 100);
    let (follower, counters) = warm(&group, &[0, 1, 2]).await;
    group.members[0].close().await;
    group.lead(Some(1));
    traffic.run(&group, 100);
    assert_same(&follower, &group).await;
    assert_eq!((counters.snapshots(), counters.ends("broken")), (1, 1), "the watch was resumed");
}

#[tokio::test]
async fn a_snapshot_of_a_member_without_a_leader_replaces_nothing() {
    let group = Group::start(3);
    let mut traffic = Traffic::new(9);
    traffic.run(&group, 100);
    let (follower, counters) = warm(&group, &[2, 0, 1]).await;
    group.shared().knobs.send_modify(|knobs| knobs.strangers = 1);
    group.members[2].close().await;
    traffic.run(&group, 100);
    assert_same(&follower, &group).await;
    // There may be more than one, since a slow machine causes silence too.
    assert!(counters.ends("silent") >= 1, "member 1 was not tried");
    assert_eq!(counters.snapshots(), 1, "the watch was resumed at member 2");
}

#[tokio::test]
async fn a_follower_without_state_starts_even_if_no_member_knows_a_leader() {
    let group = Group::start(2);
    group.shared().knobs.send_modify(|knobs| knobs.strangers = 2);
    let (follower, counters) = warm(&group, &[0, 1]).await;
    assert_eq!((follower.log_index(), counters.snapshots()), (Some(0), 1));
    assert!(counters.ends("silent") >= 2, "all members were tried first");
}

#[tokio::test]
async fn a_copy_becomes_stale_while_no_member_knows_a_leader() {
    let group = Group::start(1);
    let (follower, _) = warm(&group, &[0]).await;
    group.lead(None);
    let ended = &group.shared().redirected;
    // Once the second such watch has ended, the last heartbeat of the first has arrived.
    until(ended, |watches| watches >= 2).await;
    let since = Instant::now();
    let before = *ended.borrow();
    until(ended, |watches| watches >= before + 3).await;
    let past = since.elapsed();
    assert!(follower.staleness() >= past, "resuming a watch does not count as contact with a leader");
}

#[tokio::test]
async fn a_follower_that_lags_is_cut_off_and_starts_over() {
    let group = Group::start(1);
    let mut traffic = Traffic::new(8);
    traffic.run(&group, 50);
    let (follower, counters) = warm(&group, &[0]).await;
    group.keep(10);
    group.shared().knobs.send_modify(|knobs| knobs.changes_held = true);
    traffic.run(&group, 50);
    group.shared().knobs.send_modify(|knobs| knobs.changes_held = false);
    assert_same(&follower, &group).await;
    assert_eq!((counters.snapshots(), counters.ends("lagged")), (2, 1));
}

#[tokio::test]
async fn lookups_are_answered_while_a_new_snapshot_is_received() {
    let group = Group::start(1);
    let mut traffic = Traffic::new(9);
    traffic.run(&group, 100);
    let (follower, counters) = warm(&group, &[0]).await;
    let (before, old) = group.directory();
    in_time("the follower to catch up", follower.reached(before)).await;

    // The follower is cut off, and receives a second snapshot that does not end yet.
    group.keep(0);
    group.shared().knobs.send_modify(|knobs| (knobs.changes_held, knobs.snapshots_held) = (true, true));
    traffic.run(&group, 100);
    let watching = &group.shared().watching;
    group.shared().knobs.send_modify(|knobs| knobs.changes_held = false);
    until(watching, |watches| watches == 0).await;
    until(watching, |watches| watches == 1).await;
    for number in 0..KEYS {
        assert_eq!(follower.leading(&[key(number)]), old.leading(&[key(number)]), "block {number}");
    }
    assert_eq!((follower.log_index(), counters.snapshots()), (Some(before), 1));

    group.shared().knobs.send_modify(|knobs| knobs.snapshots_held = false);
    assert_same(&follower, &group).await;
    assert_eq!(counters.snapshots(), 2);
}

#[tokio::test]
async fn after_a_protocol_fault_the_follower_takes_a_new_snapshot() {
    let group = Group::start(1);
    let mut traffic = Traffic::new(10);
    traffic.run(&group, 50);
    let (follower, counters) = warm(&group, &[0]).await;
    let incarnation = Incarnation::new(1);
    let generation = weft_types::Generation::new(1);
    let holder = HolderId::new(9_999);
    // The copy stays inconsistent during failed attempts, too.
    group.shared().knobs.send_modify(|knobs| knobs.overloads = 2);
    group.inject(weft_index::DirectoryChange::Blocks(Report {
        holder,
        generation,
        incarnation,
        number: 1,
        form: ReportForm::default(),
        changes: vec![Change::Stored(key(1))],
    }));
    assert_same(&follower, &group).await;
    assert_eq!((counters.snapshots(), counters.ends("fault")), (2, 1));
}

#[tokio::test]
async fn blocks_of_an_expired_node_are_swept_while_the_watch_is_idle() {
    const BLOCKS: u32 = 200_000;
    let group = Group::start(1);
    let grant = group.join("a");
    group.store(&grant, 0..BLOCKS);
    let (follower, _) = warm(&group, &[0]).await;
    assert_eq!(follower.blocks(), BLOCKS as usize);
    group.apply(Command::Expire { at: AT, node: "a".parse().unwrap(), incarnation: grant.incarnation });
    // With only one step per heartbeat, it would take 49 seconds.
    let swept = async {
        while follower.blocks() > 0 {
            tokio::time::sleep(WatchItem::HEARTBEAT_EVERY).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(40), swept).await.expect("the blocks are swept in time");
}

#[tokio::test]
async fn a_dropped_follower_ends_its_watch() {
    let group = Group::start(1);
    let (follower, _) = warm(&group, &[0]).await;
    let clone = follower.clone();
    drop(follower);
    let watching = &group.shared().watching;
    assert_eq!(*watching.borrow(), 1, "a clone is left");
    drop(clone);
    until(watching, |watches| watches == 0).await;
}

#[tokio::test]
async fn a_heartbeat_covers_entries_without_changes() {
    let group = Group::start(1);
    let (follower, _) = warm(&group, &[0]).await;
    group.apply(Command::Sweep { at: AT, budget: 1 });
    assert_same(&follower, &group).await;
}

#[tokio::test]
async fn a_filtered_follower_starts_over_when_it_selects_another_holder() {
    let group = Group::start(1);
    let mut traffic = Traffic::new(11);
    traffic.run(&group, 50);
    let (metrics, counters) = metrics();
    let models = ["sim-8b".to_owned()].into();
    let follower = group.client(Role::Router, &[0]).follow_models(models, None, metrics);
    in_time("a first snapshot", follower.warm()).await;
    group.shared().knobs.send_modify(|knobs| knobs.filter_outgrown = true);
    traffic.run(&group, 50);
    let mut knobs = group.shared().knobs.subscribe();
    let outgrown = knobs.wait_for(|knobs| !knobs.filter_outgrown);
    in_time("a filtered watch", outgrown).await.map(drop).unwrap();
    traffic.run(&group, 50);
    assert_same(&follower, &group).await;
    assert_eq!((counters.snapshots(), counters.ends("filter")), (2, 1), "a resumed watch would lack blocks");
}
