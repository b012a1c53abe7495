//! Checks versions: whether all members and nodes are of one release, and if not, whether they can still talk to each
//! other.

use std::net::SocketAddr;

use weft_transport::{Fabric, Release};
use weft_types::Roster;

use super::cluster::{ASKED_MAX, NODE_WITHIN};
use super::finding::Finding;
use crate::releases;

/// Asks members and nodes for their releases, and compares them.
pub(super) async fn check(fabric: &Fabric, members: &[SocketAddr], roster: &Roster) -> Finding {
    // Other checks report members and nodes that do not answer.
    let parts = releases::ask(fabric, members, roster.nodes.values().take(ASKED_MAX), NODE_WITHIN).await;
    compare(&Release::ours(), &parts)
}

fn compare(ours: &Release, parts: &[(String, Release)]) -> Finding {
    let of = "versions";
    let apart = parts.iter().enumerate().find_map(|(at, (name, release))| {
        let (other, theirs) = parts[..at].iter().find(|(_, before)| !before.understands(release))?;
        Some(format!("{other} is {theirs}, and {name} {release}"))
    });
    if let Some(apart) = apart {
        let remedy = "these releases are incompatible: upgrade the older processes, one release at a time";
        return Finding::broken(of, apart, remedy);
    }
    let others: Vec<_> = parts
        .iter()
        .filter(|(_, release)| release != ours)
        .map(|(name, release)| format!("{name} is {release}"))
        .collect();
    match (parts.is_empty(), others.is_empty()) {
        (true, _) => Finding::skipped(of, "no member or node reports its release"),
        (_, true) => {
            Finding::ok(of, format!("{} members and nodes have the release of this program, {ours}", parts.len()))
        }
        _ => Finding::poor(
            of,
            format!("{}; this program is {ours}", others.join("; ")),
            "finish the upgrade: only consecutive releases are compatible",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;

    #[test]
    fn releases_that_refuse_each_other_are_broken_and_neighbours_are_poor() {
        let release = |speaks: (u16, u16)| -> Release {
            serde_json::from_value(serde_json::json!({ "version": format!("0.{}", speaks.1), "speaks": speaks }))
                .unwrap()
        };
        let part = |name: &str, speaks| (name.to_owned(), release(speaks));
        let of = |parts: &[_]| compare(&release((2, 3)), parts);
        assert_eq!(of(&[part("a", (2, 3)), part("b", (2, 3))]).state, State::Good);
        let neighbours = of(&[part("a", (2, 3)), part("b", (1, 2))]);
        assert_eq!(neighbours.state, State::Poor);
        assert!(neighbours.seen.starts_with("b is 0.2 (protocol 1 to 2); this program is 0.3"), "{}", neighbours.seen);
        let apart = of(&[part("a", (1, 2)), part("b", (3, 4))]);
        assert_eq!(
            (apart.state, apart.seen.as_str()),
            (State::Broken, "a is 0.2 (protocol 1 to 2), and b 0.4 (protocol 3 to 4)")
        );
        assert_eq!(of(&[]).state, State::Skipped);
    }
}
