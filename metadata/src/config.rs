//! Configuration of a metadata member.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Deserializer};
use weft_index::PrefixIndex;
use weft_metadata_state::Limits;
use weft_service::address::{self, Address};
use weft_service::config::{IdentityFiles, duration};
use weft_types::{ByteSize, MemberId};

/// Configuration of a metadata member.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Number of this member, from 1. It must match the name in the member's certificate. No default.
    pub member: MemberId,
    /// Fabric addresses of all members, by member number. Use the same list in the configuration of every member. Host
    /// names are resolved at start; one that is unknown then is looked up until it is found. At the first start, the
    /// member with the lowest number forms the group. No default.
    #[serde(deserialize_with = "members")]
    pub members: BTreeMap<MemberId, Address>,
    /// Whether the group follows `members`: a member that starts and that the group lacks adds itself, and the leader
    /// removes members that its list lacks, after a minute without an answer. Use the same value for every member.
    /// Default `false`: only `weft metadata add` and `weft metadata remove` change the group. The Helm chart enables
    /// this.
    #[serde(default)]
    pub follow_members: bool,
    /// Time without an answer after which such a member is removed. Only tests change it.
    #[serde(skip, default = "gone_after_default")]
    pub gone_after: Duration,
    /// Directory for the log and the snapshots; created if it is missing. No default. It must be on a device that does
    /// not lose acknowledged writes when the power fails.
    pub data: PathBuf,
    /// Certificate, key and CA for the fabric. No default.
    pub identity: IdentityFiles,
    /// UDP address on which other members, nodes and routers reach this member (the fabric). Default `127.0.0.1:7400`.
    #[serde(default = "fabric_default", deserialize_with = "address::own")]
    pub fabric: SocketAddr,
    /// TCP address of the admin port (HTTP): probes, metrics and state. Default `127.0.0.1:7401`.
    #[serde(default = "admin_default", deserialize_with = "address::own")]
    pub admin: SocketAddr,
    /// Timing of elections, which determines how soon a lost leader is replaced.
    #[serde(default)]
    pub raft: RaftConfig,
    /// Sizes of the log, on disk and in memory. Only tests change them.
    #[serde(skip)]
    pub wal: WalConfig,
    /// When a snapshot is written, and how much of the log is kept.
    #[serde(default)]
    pub snapshot: SnapshotConfig,
    /// Time without a keep-alive after which a node is considered dead and its blocks are no longer listed. Default
    /// `2s`. Right after a change of leader it may take twice as long.
    #[serde(default = "node_lease_default", with = "duration")]
    pub node_lease: Duration,
    /// Time after which an endpoint is removed if its node is gone and does not come back. Until then the engine may
    /// serve without its node. Routers have it removed sooner if it does not (`health.lost_after`).
    /// Default `24h`; a change of leader restarts the count.
    #[serde(default = "endpoint_grace_default", with = "duration")]
    pub endpoint_grace: Duration,
    /// Maximum number of distinct blocks that the directory lists. If nodes hold more, they list a sample, beginning
    /// with their disks: see `docs/sizing.md`. Default 32,000,000, for which a member takes up to 2 GiB of memory; at
    /// most 134,217,600. The leader's value applies, so set the same value for every member.
    #[serde(default = "blocks_max_default")]
    pub blocks_max: u64,
}

/// How soon a lost leader is replaced. Members consider a leader lost after `election_max` without a message, and then
/// wait for between `election_min` and `election_max` before they start an election. With the defaults, this takes 0.95
/// to 1.4 s in total.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftConfig {
    /// Maximum time between two messages of the leader to each member. A message that is not answered within this time
    /// is sent again. Default `150ms`.
    #[serde(with = "duration")]
    pub heartbeat: Duration,
    /// Minimum time that a member waits before it starts an election; must be more than two heartbeats. Default
    /// `400ms`.
    #[serde(with = "duration")]
    pub election_min: Duration,
    /// Maximum time that a member waits before it starts an election, and time without a message after which a leader
    /// is considered lost. Default `700ms`.
    #[serde(with = "duration")]
    pub election_max: Duration,
}

/// Sizes of the log on disk and in memory.
#[derive(Clone, Copy, Debug)]
pub struct WalConfig {
    /// Size of a log file, preallocated when the file is created. A larger entry gets a file that fits it.
    pub segment: ByteSize,
    /// Maximum size of the recent entries kept in memory for members that are slightly behind. Older entries are read
    /// from disk.
    pub memory: ByteSize,
}

/// When a snapshot is written, and how much of the log is kept after it.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SnapshotConfig {
    /// Number of log entries since the last snapshot after which the next one is written. Default 65,536.
    pub entries: u64,
    /// Size of the commands since the last snapshot after which the next one is written, even with fewer than `entries`
    /// entries. Default `256MiB`. A restart reads up to this much into memory, and applies it in a few seconds.
    pub bytes: ByteSize,
    /// Size of the log kept from before the last snapshot, so that a member that was away briefly can catch up from the
    /// log alone; at most `entries` entries. Default `256MiB`. Only whole files are removed, so the log takes up to
    /// `keep`, plus `bytes`, plus what is written during a snapshot, plus two files of 64 MiB on disk.
    pub keep: ByteSize,
}

/// Error in a configuration.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The list of members lacks this member.
    #[error(
        "members lists {}, but not this member, {member}: add it",
        listed.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    NotListed {
        /// This member.
        member: MemberId,
        /// Members in the list.
        listed: Vec<MemberId>,
    },
    /// The fabric address is a loopback address, but other members are on other hosts.
    #[error(
        "fabric is {fabric}, which only this host can reach, but {other} is on another host: expected an address of \
         this host that can reach {other}, such as 0.0.0.0:{}", fabric.port()
    )]
    Loopback {
        /// Configured fabric address.
        fabric: SocketAddr,
        /// Address of a member on another host.
        other: SocketAddr,
    },
    /// The election timings contradict each other.
    #[error(
        "raft.heartbeat {heartbeat:?}, election_min {min:?}, election_max {max:?}: expected 2 × heartbeat < min < max"
    )]
    Timing {
        /// Configured `heartbeat`.
        heartbeat: Duration,
        /// Configured `election_min`.
        min: Duration,
        /// Configured `election_max`.
        max: Duration,
    },
    /// The directory is larger than an index can be.
    #[error(
        "blocks_max is {0}: expected at most {most}. Nodes that hold more blocks list a sample of them, see \
         docs/sizing.md", most = PrefixIndex::BLOCKS_MAX
    )]
    TooManyBlocks(u64),
    /// A setting is below its minimum.
    #[error("{setting} is {found}: expected at least {least}")]
    TooSmall {
        /// Name of the setting.
        setting: &'static str,
        /// Configured value.
        found: String,
        /// Minimum value.
        least: &'static str,
    },
}

impl Config {
    /// A configuration with defaults for all optional settings.
    #[must_use]
    pub fn new(
        member: MemberId,
        members: BTreeMap<MemberId, SocketAddr>,
        data: PathBuf,
        identity: IdentityFiles,
    ) -> Self {
        Self {
            member,
            members: members.into_iter().map(|(id, addr)| (id, addr.into())).collect(),
            follow_members: false,
            gone_after: gone_after_default(),
            data,
            identity,
            fabric: fabric_default(),
            admin: admin_default(),
            raft: RaftConfig::default(),
            wal: WalConfig::default(),
            snapshot: SnapshotConfig::default(),
            node_lease: node_lease_default(),
            endpoint_grace: endpoint_grace_default(),
            blocks_max: blocks_max_default(),
        }
    }

    /// Checks that a member can run with these settings.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn check(&self) -> Result<(), ConfigError> {
        if !self.members.contains_key(&self.member) {
            let listed = self.members.keys().copied().collect();
            return Err(ConfigError::NotListed { member: self.member, listed });
        }
        let elsewhere = |(id, addr): &(MemberId, SocketAddr)| *id != self.member && !addr.ip().is_loopback();
        if self.fabric.ip().to_canonical().is_loopback()
            && let Some((_, other)) = self.addrs().find(elsewhere)
        {
            return Err(ConfigError::Loopback { fabric: self.fabric, other });
        }
        let RaftConfig { heartbeat, election_min: min, election_max: max } = self.raft;
        if heartbeat < Duration::from_millis(1) || 2 * heartbeat >= min || min >= max {
            return Err(ConfigError::Timing { heartbeat, min, max });
        }
        if self.blocks_max > PrefixIndex::BLOCKS_MAX as u64 {
            return Err(ConfigError::TooManyBlocks(self.blocks_max));
        }
        let too_small = |setting, found, least| Err(ConfigError::TooSmall { setting, found, least });
        match self {
            Self { snapshot, .. } if snapshot.entries == 0 => too_small("snapshot.entries", "0".to_owned(), "1"),
            Self { node_lease, .. } if *node_lease < NODE_LEASE_MIN => {
                too_small("node_lease", format!("{node_lease:?}"), "400ms")
            }
            _ => Ok(()),
        }
    }

    /// All members whose names are resolved, each with the address that is reachable from `fabric`.
    pub(crate) fn addrs(&self) -> impl Iterator<Item = (MemberId, SocketAddr)> {
        self.members.iter().filter_map(|(id, addr)| Some((*id, addr.reached_from(self.fabric)?)))
    }

    pub(crate) fn limits(&self) -> Limits {
        Limits { blocks: self.blocks_max, ..Limits::default() }
    }
}

/// Minimum `node_lease`: nodes send four keep-alives per lease, and the leader checks every 100 ms.
const NODE_LEASE_MIN: Duration = Duration::from_millis(400);

impl Default for RaftConfig {
    fn default() -> Self {
        let millis = Duration::from_millis;
        Self { heartbeat: millis(150), election_min: millis(400), election_max: millis(700) }
    }
}

impl Default for WalConfig {
    fn default() -> Self {
        Self { segment: ByteSize::from_mib(64), memory: ByteSize::from_mib(64) }
    }
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        Self { entries: 65_536, bytes: ByteSize::from_mib(256), keep: ByteSize::from_mib(256) }
    }
}

fn fabric_default() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 7400).into()
}

fn admin_default() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 7401).into()
}

/// Longer than the restart of a pod.
const fn gone_after_default() -> Duration {
    Duration::from_secs(60)
}

const fn node_lease_default() -> Duration {
    Duration::from_secs(2)
}

const fn endpoint_grace_default() -> Duration {
    Duration::from_secs(24 * 60 * 60)
}

/// As many as a router's index has room for by default.
const fn blocks_max_default() -> u64 {
    32_000_000
}

/// Parses member numbers, since keys of a TOML table are strings.
fn members<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<MemberId, Address>, D::Error> {
    let members = BTreeMap::<String, Address>::deserialize(deserializer)?;
    let member = |(id, addr): (String, Address)| match id.parse() {
        Ok(number) => Ok((MemberId::new(number), addr)),
        Err(_) => Err(serde::de::Error::custom(format!("'{id}' is not a member id: expected a number, such as 1"))),
    };
    members.into_iter().map(member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_above_the_ceiling_is_refused_with_the_highest_value() {
        let identity = IdentityFiles { cert: "/".into(), key: "/".into(), ca: "/".into() };
        let config = Config::new(MemberId::new(1), [(MemberId::new(1), fabric_default())].into(), "/".into(), identity);
        Config { blocks_max: 134_217_600, ..config.clone() }.check().unwrap();
        let said = Config { blocks_max: 134_217_601, ..config }.check().unwrap_err().to_string();
        assert!(said.starts_with("blocks_max is 134217601: expected at most 134217600"), "{said}");
    }

    #[test]
    fn a_loopback_address_is_refused_if_members_are_on_other_hosts() {
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let check = |fabric: &str, other: &str| {
            let members = [(MemberId::new(1), addr("127.0.0.1:7400")), (MemberId::new(2), addr(other))];
            let identity = IdentityFiles { cert: "/".into(), key: "/".into(), ca: "/".into() };
            let config = Config::new(MemberId::new(1), members.into(), "/".into(), identity);
            Config { fabric: addr(fabric), ..config }.check()
        };
        let said = check("127.0.0.1:7400", "10.0.0.2:7400").unwrap_err().to_string();
        assert!(said.contains("10.0.0.2:7400 is on another host") && said.ends_with("such as 0.0.0.0:7400"), "{said}");
        check("127.0.0.1:7400", "127.0.0.2:7400").unwrap();
        check("0.0.0.0:7400", "10.0.0.2:7400").unwrap();
    }
}
