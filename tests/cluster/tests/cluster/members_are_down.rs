//! What operators' commands say while metadata members are down, or refuse the operator's certificate. They find out at
//! once, instead of trying until their time is up.

use std::process::Command;

use weft_cluster_tests::{Cluster, await_that, output, weft};

/// Runs a command that has to fail. Returns its exit code and message.
fn failure(cluster: &Cluster, args: &[&str]) -> String {
    cluster.operator(args).unwrap_err().to_string()
}

#[test]
fn commands_need_only_the_members_that_run() {
    let mut cluster = Cluster::start(&[]).unwrap();
    cluster.kill_and_wait("metadata-1").unwrap();
    await_that("the others have a leader", || Ok(cluster.operator(&["tenant", "add", "acme"]).ok())).unwrap();
    assert!(cluster.operator(&["tenant", "list"]).unwrap().to_string().contains("acme"));

    cluster.kill_and_wait("metadata-2").unwrap();
    assert!(cluster.operator(&["tenant", "list"]).unwrap().to_string().contains("acme"), "one can still be read from");
    let error = failure(&cluster, &["tenant", "add", "late"]);
    assert!(error.contains("exit Some(69)") && error.contains("1 of 3 metadata members answer"), "{error}");

    cluster.kill_and_wait("metadata-3").unwrap();
    for command in [&["status"][..], &["tenant", "list"], &["pins"], &["tenant", "add", "late"]] {
        let error = failure(&cluster, command);
        let silent = error.matches("it does not answer").count();
        assert!(error.contains("exit Some(69)") && silent == 3, "{error}");
    }
}

#[test]
fn a_revoked_operator_is_told_so() {
    let cluster = Cluster::start(&[]).unwrap();
    let certs = cluster.state().join("certs");
    let file = |name: &str| certs.join(name).to_str().unwrap().to_owned();
    let dir = certs.to_str().unwrap().to_owned();
    let cert = file("admin-eve.pem");
    let key = file("admin-eve.key");
    let ca = file("ca.pem");
    let issue = ["certs", "issue", "--dir", &dir, "--role", "admin", "--name", "eve", "--out", &dir];
    assert!(output(Command::new(weft()).args(issue)).unwrap().status.success());
    let members = (1..=3).map(|member| cluster.member_addr(member)).collect::<Vec<_>>().join(",");
    let eve = || {
        let identity = ["--metadata", &members, "--cert", &cert, "--key", &key, "--ca", &ca];
        output(Command::new(weft()).args(["tenant", "list"]).args(identity)).unwrap()
    };
    assert!(eve().status.success());
    cluster.operator(&["certs", "revoke", &cert, "--reason", "lost", "--yes"]).unwrap();
    // Members learn of it one after the other.
    let refused = await_that("all members refuse the certificate", || {
        let said = eve();
        Ok((said.status.code() == Some(77)).then(|| String::from_utf8_lossy(&said.stderr).into_owned()))
    });
    let message = refused.unwrap();
    assert!(message.contains("which is revoked"), "{message}");
}
