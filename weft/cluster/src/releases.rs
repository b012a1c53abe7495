//! Which release each member and node runs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use weft_transport::{AskRelease, Fabric, Release, Target};
use weft_types::{NodeSpec, Role};

use crate::cluster::target;
use crate::table::Table;

/// Asks members and nodes. Returns the name and the release of each that responds `within` this time.
pub(crate) async fn ask(
    fabric: &Fabric,
    members: &[SocketAddr],
    nodes: impl Iterator<Item = &NodeSpec>,
    within: Duration,
) -> Vec<(String, Release)> {
    let members =
        members.iter().map(|addr| (format!("member {addr}"), Target { addr: *addr, role: Role::Metadata, name: None }));
    let nodes = nodes.map(|node| (node.id.to_string(), target(node)));
    let ask = async |(name, target): (String, Target)| {
        Some((name, fabric.call::<AskRelease>(&target, &(), within).await.ok()?))
    };
    join_all(members.chain(nodes).map(ask)).await.into_iter().flatten().collect()
}

/// The names of these processes, by their version.
pub(crate) fn by_version(releases: &[(String, Release)]) -> BTreeMap<&str, Vec<&str>> {
    let mut versions = BTreeMap::<_, Vec<_>>::new();
    for (name, release) in releases {
        versions.entry(release.version()).or_default().push(name.as_str());
    }
    versions
}

/// How many of them run each version.
pub(crate) fn table(releases: &[(String, Release)]) -> Table {
    let mut table = Table::new(&["version", "members and nodes"]);
    for (version, names) in by_version(releases) {
        table.row([version.to_owned(), names.len().to_string()]);
    }
    table
}
