//! One Ctrl-C ends every process that `weft up` started, without a warning in the logs. So does the death of `weft up`
//! itself.

use rustix::process::Signal;
use weft_cluster_tests::{Cluster, alive, await_that, kill, output, weft};

#[test]
fn one_interrupt_ends_every_process() {
    let mut cluster = Cluster::start(&[]).unwrap();
    let pids = cluster.pids().unwrap();
    assert_eq!(pids.len(), 10, "3 members, 2 nodes, 4 engines, 1 router: {pids:?}");
    assert_eq!(cluster.interrupt().unwrap(), Some(0));
    let left: Vec<_> = pids.into_iter().filter(|(_, pid)| alive(*pid)).collect();
    assert!(left.is_empty(), "still running: {left:?}");
    assert!(!cluster.state().join("data").exists(), "the data of a demonstration is deleted");
    assert!(!cluster.state().join("up.json").exists());

    // Lines begin with the time, so these are the ones after the first process was told to end.
    let logs: Vec<_> = cluster.logs().unwrap().lines().map(str::to_owned).collect();
    let first = logs.iter().filter(|line| line.contains("SIGTERM")).min().unwrap();
    // On a busy host, a leader may transfer leadership to a member that is about to stop, and wait two seconds for it.
    let is_expected = |line: &str| line.contains(" INFO ") || line.contains("a member of the group does not answer");
    let complaints: Vec<_> = logs.iter().filter(|line| *line >= first && !is_expected(line)).collect();
    assert!(complaints.is_empty(), "{complaints:#?}");
}

#[test]
fn killing_weft_up_ends_its_children_too() {
    let cluster = Cluster::start(&[]).unwrap();
    let pids = cluster.pids().unwrap();
    kill(cluster.pid(), Signal::KILL).unwrap();
    await_that("every child is gone", || Ok(pids.iter().all(|(_, pid)| !alive(*pid)).then_some(()))).unwrap();
}

/// The second one would otherwise take the answers of the first cluster for those of its own processes.
#[test]
fn a_second_weft_up_on_the_same_addresses_says_so() {
    let first = Cluster::start(&[]).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut second = std::process::Command::new(weft());
    second.args(["up", "--no-replay", "--subnet", first.subnet(), "--state"]).arg(folder.path());
    let second = output(&mut second).unwrap();
    let stderr = String::from_utf8_lossy(&second.stderr);
    assert_eq!(second.status.code(), Some(69), "{stderr}");
    assert!(stderr.contains("--subnet") && !stderr.contains("weft is up"), "{stderr}");
    assert!(first.pids().unwrap().into_iter().all(|(_, pid)| alive(pid)), "the first cluster is not affected");
}

/// `weft up` does not restart a process that cannot start, since that would only repeat the error for a minute.
#[test]
fn a_process_that_cannot_start_is_the_error() {
    let folder = tempfile::tempdir().unwrap();
    let mut up = std::process::Command::new(weft());
    up.args(["up", "--no-replay", "--subnet", "127.251.1", "--device-tokens", "1", "--state"]).arg(folder.path());
    let up = output(&mut up).unwrap();
    let stderr = String::from_utf8_lossy(&up.stderr);
    assert_eq!(up.status.code(), Some(69), "{stderr}");
    assert!(stderr.contains("device_tokens is 1: expected at least one block"), "{stderr}");
}
