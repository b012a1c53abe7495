//! Changes the metadata group with an operator's commands: a member whose disk is lost is replaced, comes back empty
//! with its old id, leadership is handed to the new member, and that member is removed again.

use anyhow::Result;
use serde_json::Value;
use weft_cluster_tests::{Cluster, await_that, get};

/// Ids and roles of the members, from `weft metadata list`.
fn list(cluster: &Cluster) -> Result<Vec<(u64, String)>> {
    let listed = cluster.operator(&["metadata", "list"])?;
    let member = |member: &Value| (member["id"].as_u64().unwrap(), member["role"].as_str().unwrap().to_owned());
    Ok(listed["members"].as_array().unwrap().iter().map(member).collect())
}

fn ids(cluster: &Cluster) -> Vec<u64> {
    list(cluster).unwrap().into_iter().map(|(id, _)| id).collect()
}

/// Waits until a member other than `former` leads. Without a leader, the group may not answer.
fn await_leader_after(cluster: &Cluster, former: u64) {
    let leads = |(id, role): &(u64, String)| role == "leader" && *id != former;
    await_that("another leads", || Ok(list(cluster).is_ok_and(|all| all.iter().any(leads)).then_some(()))).unwrap();
}

#[test]
fn a_member_is_replaced_and_added_again_and_the_new_leader_is_removed() {
    let mut cluster = Cluster::start(&[]).unwrap();
    assert_eq!(ids(&cluster), [1, 2, 3]);

    cluster.kill_and_wait("metadata-2").unwrap();
    std::fs::remove_dir_all(cluster.member_data(2)).unwrap();
    cluster.prepare_member(4).unwrap();
    cluster.start_again("metadata-4").unwrap();
    cluster.operator(&["metadata", "replace", "2", "4", &cluster.member_addr(4)]).unwrap();
    assert_eq!(ids(&cluster), [1, 3, 4]);

    // The replaced member starts with its old id and no data. It is not part of the group until it is added.
    cluster.start_again("metadata-2").unwrap();
    assert_eq!(ids(&cluster), [1, 3, 4]);
    cluster.operator(&["metadata", "add", "2", &cluster.member_addr(2)]).unwrap();
    assert_eq!(ids(&cluster), [1, 2, 3, 4]);

    // On a busy machine, the member may be too late, and another be elected.
    await_that("member 4 leads", || Ok(cluster.operator(&["metadata", "transfer-leader", "4"]).ok())).unwrap();
    // The leader hands leadership over before it is removed. A second time, nothing is left to do.
    for _ in 0..2 {
        cluster.operator(&["metadata", "remove", "--above", "3"]).unwrap();
        await_leader_after(&cluster, 4);
        assert_eq!(ids(&cluster), [1, 2, 3]);
    }
    let audit = cluster.operator(&["metadata", "audit"]).unwrap();
    let recorded: Vec<&str> =
        audit["entries"].as_array().unwrap().iter().filter_map(|entry| entry["what"].as_str()).collect();
    for what in ["put member 4 in the place of member 2", "hand leadership to member 4", "remove member 4"] {
        assert!(recorded.contains(&what), "{what}: {recorded:?}");
    }
    // Nodes are still listed after all these changes.
    let status = cluster.status().unwrap();
    assert_eq!(status["nodes"].as_array().unwrap().len(), 2, "{status}");
}

#[test]
fn members_are_removed_for_a_rollback_while_one_is_down_and_a_group_that_is_down_does_not_prevent_it() {
    let mut cluster = Cluster::start(&[]).unwrap();
    let remove = ["metadata", "remove", "--above", "1", "--down-after", "1s"];
    // If member 3 went first, member 1 would be no majority of the rest.
    cluster.kill_and_wait("metadata-2").unwrap();
    await_leader_after(&cluster, 2);
    await_that("they are removed", || Ok(cluster.operator(&remove).ok())).unwrap();
    cluster.kill_and_wait("metadata-3").unwrap();
    await_that("one member is enough", || Ok(cluster.operator(&["tenant", "add", "acme"]).ok())).unwrap();
    assert_eq!(ids(&cluster), [1]);

    cluster.kill_and_wait("metadata-1").unwrap();
    assert_eq!(cluster.operator(&remove).unwrap()["members"], serde_json::json!([]));
}

#[test]
fn the_first_member_without_its_disk_says_how_to_bring_it_back() {
    let mut cluster = Cluster::start(&[]).unwrap();
    cluster.operator(&["tenant", "add", "acme"]).unwrap();
    // Member 1 would form a new group if there were none.
    cluster.kill_and_wait("metadata-1").unwrap();
    std::fs::remove_dir_all(cluster.member_data(1)).unwrap();
    cluster.start_again("metadata-1").unwrap();
    let ready = format!("http://{}.11:7401/ready", cluster.subnet());
    let message = await_that("it says what to run", || match get(&ready) {
        Ok((503, message)) if message.contains("the group expects member 1 with the data directory") => {
            Ok(Some(message))
        }
        _ => Ok(None),
    })
    .unwrap();
    let commands: Vec<Vec<&str>> = message
        .split('`')
        .filter_map(|quoted| quoted.strip_prefix("weft "))
        .map(|command| command.split_whitespace().collect())
        .collect();
    assert_eq!(commands.len(), 2, "{message}");
    for command in commands {
        cluster.operator(&command).unwrap();
    }
    assert_eq!(ids(&cluster), [1, 2, 3]);
    await_that("it takes part", || Ok(matches!(get(&ready), Ok((200, _))).then_some(()))).unwrap();
    let tenants = cluster.operator(&["tenant", "list"]).unwrap().to_string();
    assert!(tenants.contains("acme"), "the group is the one that was: {tenants}");
}
