//! A lost metadata group is recovered: first completely from a backup, then, after the loss of two of three members,
//! from the remaining one. Nodes and engines join the new group by themselves.

use std::fs::{self, File};
use std::process::Command;

use weft_cluster_tests::{Cluster, await_that, weft};

/// Starts the first member of a new group, and adds the others with empty data directories.
fn begin_with(cluster: &mut Cluster, first: u64, others: [u64; 2]) {
    cluster.start_again(&format!("metadata-{first}")).unwrap();
    await_that("the first member leads", || Ok((cluster.member(first)?["state"] == "leader").then_some(()))).unwrap();
    for other in others {
        cluster.start_again(&format!("metadata-{other}")).unwrap();
        cluster.operator(&["metadata", "add", &other.to_string(), &cluster.member_addr(other)]).unwrap();
    }
    cluster
        .await_status("everybody is in the new group", |status| {
            let members = status["members"].as_array()?;
            let of = |what: &str| status[what].as_array().map(Vec::len);
            let well = members.len() == 3 && members.iter().all(|member| member["applied"].is_u64());
            (well && of("nodes") == Some(2) && of("endpoints") == Some(4)).then_some(())
        })
        .unwrap();
}

fn lose(cluster: &mut Cluster, members: &[u64]) {
    for member in members {
        cluster.kill_and_wait(&format!("metadata-{member}")).unwrap();
        fs::remove_dir_all(cluster.member_data(*member)).unwrap();
    }
}

#[test]
fn a_lost_group_comes_back_from_a_backup_and_then_from_the_last_member() {
    let mut cluster = Cluster::start(&[]).unwrap();
    cluster.operator(&["tenant", "add", "acme"]).unwrap();
    let file = cluster.state().join("group.weft");
    let path = file.to_str().unwrap();
    cluster.operator(&["metadata", "backup", path]).unwrap();
    // The backup does not contain later changes.
    cluster.operator(&["tenant", "add", "late"]).unwrap();
    lose(&mut cluster, &[1, 2, 3]);

    let restored = cluster.offline(&["metadata", "restore", path], &cluster.member_config(1)).unwrap();
    assert_eq!(restored["member"], 1, "{restored}");
    begin_with(&mut cluster, 1, [2, 3]);
    let tenants = cluster.operator(&["tenant", "list"]).unwrap().to_string();
    assert!(tenants.contains("acme") && !tenants.contains("late"), "{tenants}");

    // Without --force-single, the command refuses, so that no members are given up by accident.
    lose(&mut cluster, &[1, 2]);
    cluster.kill_and_wait("metadata-3").unwrap();
    let refused = cluster.offline(&["metadata", "recover"], &cluster.member_config(3)).unwrap_err();
    assert!(refused.to_string().contains("--force-single"), "{refused}");
    cluster.offline(&["metadata", "recover", "--force-single"], &cluster.member_config(3)).unwrap();
    begin_with(&mut cluster, 3, [1, 2]);
    let tenants = cluster.operator(&["tenant", "list"]).unwrap().to_string();
    assert!(tenants.contains("acme"), "the data of the last member is there: {tenants}");
}

/// As in pods, where commands only run beside a running member.
#[test]
fn a_backup_goes_through_pipes_and_takes_effect_once_all_members_have_it() {
    let mut cluster = Cluster::start(&["--no-engines"]).unwrap();
    cluster.operator(&["tenant", "add", "acme"]).unwrap();
    let taken =
        Command::new(weft()).args(["metadata", "backup", "-", "--state"]).arg(cluster.state()).output().unwrap();
    assert!(taken.status.success(), "{}", String::from_utf8_lossy(&taken.stderr));
    let backup = taken.stdout;
    cluster.operator(&["tenant", "add", "late"]).unwrap();
    let stage = |cluster: &Cluster, member, bytes: &[u8]| {
        let file = cluster.state().join("input");
        fs::write(&file, bytes).unwrap();
        let mut command = Command::new(weft());
        command.args(["metadata", "restore", "-", "--stage"]).arg(cluster.member_data(member));
        command.stdin(File::open(file).unwrap()).status().unwrap().success()
    };
    for cut in [0, 20, backup.len() - 1] {
        assert!(!stage(&cluster, 1, &backup[..cut]) && !cluster.member_data(1).join("restore.weft").exists());
    }

    assert!(stage(&cluster, 1, &backup));
    cluster.kill_and_wait("metadata-1").unwrap();
    let log = cluster.state().join("first.log");
    let _first = weft_cluster_tests::Running::start(
        Command::new(weft()).args(["metadata", "--config"]).arg(cluster.member_config(1)),
        log.clone(),
    )
    .unwrap();
    await_that("it waits", || Ok(fs::read_to_string(&log)?.contains("a restore waits").then_some(()))).unwrap();
    assert!(cluster.member(1).is_err(), "there is no second group");

    for other in [2, 3] {
        assert!(stage(&cluster, other, &backup));
        cluster.kill_and_wait(&format!("metadata-{other}")).unwrap();
        cluster.start_again(&format!("metadata-{other}")).unwrap();
    }
    await_that("the first member leads", || Ok(cluster.member(1).ok().filter(|it| it["state"] == "leader"))).unwrap();
    for other in [2, 3] {
        cluster.operator(&["metadata", "add", &other.to_string(), &cluster.member_addr(other)]).unwrap();
    }
    let tenants = cluster.operator(&["tenant", "list"]).unwrap().to_string();
    assert!(tenants.contains("acme") && !tenants.contains("late"), "{tenants}");
}
