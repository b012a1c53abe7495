//! The addresses of a host's further network cards, and which of them belong together at two hosts.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::SockaddrStorage;
use serde::{Deserialize, Serialize};

/// How an operator names network cards, so that one configuration suits all hosts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RailSpec {
    /// An address of this host.
    Address(IpAddr),
    /// All addresses of this host in a network.
    Network(IpNet),
    /// The first address of an interface.
    Interface(String),
}

/// A text that names no network card.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "'{0}' is no rail: expected an interface such as eth1, a network such as 10.1.0.0/16, or an address without a port"
)]
pub struct NotARail(String);

impl FromStr for RailSpec {
    type Err = NotARail;

    fn from_str(text: &str) -> Result<Self, NotARail> {
        /// `IFNAMSIZ`, less the final zero.
        const NAME_BYTES_MAX: usize = 15;
        let text = text.trim();
        let is_name = text.len() <= NAME_BYTES_MAX
            && text.starts_with(|first: char| first.is_ascii_alphabetic())
            && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
        let named = is_name.then(|| Self::Interface(text.to_owned()));
        let parsed = text.parse().map(Self::Address).ok().or_else(|| text.parse().map(Self::Network).ok());
        parsed.or(named).ok_or_else(|| NotARail(text.to_owned()))
    }
}

impl TryFrom<String> for RailSpec {
    type Error = NotARail;

    fn try_from(text: String) -> Result<Self, NotARail> {
        text.parse()
    }
}

impl From<RailSpec> for String {
    fn from(spec: RailSpec) -> Self {
        spec.to_string()
    }
}

impl fmt::Display for RailSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Network(network) => network.fmt(f),
            Self::Interface(name) => name.fmt(f),
        }
    }
}

/// The addresses of this host, each with its network, by the names of their interfaces.
pub(super) fn of_this_host() -> Vec<(String, IpNet)> {
    let ip = |address: Option<SockaddrStorage>| {
        let address = address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    let network = |one: InterfaceAddress| {
        Some((one.interface_name, IpNet::with_netmask(ip(one.address)?, ip(one.netmask)?).ok()?))
    };
    // A link-local address means nothing without the name of an interface at the peer.
    let is_global = |(_, network): &(_, IpNet)| !matches!(network.addr(), IpAddr::V6(v6) if v6.is_unicast_link_local());
    let mut all: Vec<_> = getifaddrs().into_iter().flatten().filter_map(network).filter(is_global).collect();
    all.sort();
    all
}

impl RailSpec {
    /// Those of a host's addresses that it names.
    pub(super) fn find(&self, host: &[(String, IpNet)]) -> Vec<IpNet> {
        let all = host.iter().map(|(_, network)| *network);
        match self {
            Self::Network(wanted) => all.filter(|network| wanted.contains(&network.addr())).collect(),
            Self::Interface(wanted) => {
                host.iter().filter(|(name, _)| name == wanted).map(|(_, it)| *it).take(1).collect()
            }
            Self::Address(wanted) => {
                // A host has all addresses of its loopback network.
                let has =
                    |network: &IpNet| network.addr() == *wanted || wanted.is_loopback() && network.contains(wanted);
                all.filter(has).filter_map(|network| IpNet::new(*wanted, network.prefix_len()).ok()).take(1).collect()
            }
        }
    }
}

/// Which of a peer's `count` rails belongs to the one at `position` here: one on the same network if there is any, and of
/// several, the one at the same position. `None` if the peer has none.
pub fn counterpart(position: usize, count: usize, is_on_same_network: impl Fn(usize) -> bool) -> Option<usize> {
    let near: Vec<_> = (0..count).filter(|far| is_on_same_network(*far)).collect();
    if near.is_empty() || near.contains(&position) {
        position.checked_rem(count)
    } else {
        Some(near[position % near.len()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rails_are_named_by_interface_network_or_address() {
        let host = [("eth0", "10.0.0.5/24"), ("ib0", "10.1.0.5/24"), ("ib0", "fd00::5/64"), ("ib1", "10.1.1.5/24")];
        let host = host.map(|(name, network)| (name.to_owned(), network.parse().unwrap()));
        let found =
            |text: &str| text.parse::<RailSpec>().unwrap().find(&host).iter().map(IpNet::to_string).collect::<Vec<_>>();
        assert_eq!(found("10.1.0.0/16"), ["10.1.0.5/24", "10.1.1.5/24"]);
        assert_eq!(found(" ib0 "), ["10.1.0.5/24"]);
        assert_eq!(found("fd00::5"), ["fd00::5/64"]);
        assert!(found("10.1.0.6").is_empty() && found("ib2").is_empty());
        for bad in ["", "10.1.0.5:7412", "10.1.0.0/99", "10.1.0", "eth0,eth1", "host.example.com.long"] {
            assert!(bad.parse::<RailSpec>().unwrap_err().to_string().contains("expected an interface"), "{bad}");
        }
    }

    #[test]
    fn rails_are_paired_by_network_and_then_by_position() {
        assert_eq!(counterpart(0, 3, |far| far == 2), Some(2));
        assert_eq!([0, 1, 2].map(|position| counterpart(position, 2, |_| true)), [Some(0), Some(1), Some(0)]);
        assert_eq!([0, 1, 2].map(|position| counterpart(position, 3, |_| false)), [Some(0), Some(1), Some(2)]);
        assert_eq!([0, 1, 3].map(|position| counterpart(position, 4, |far| far != 2)), [Some(0), Some(1), Some(3)]);
        assert_eq!(counterpart(0, 0, |_| true), None);
    }
}
