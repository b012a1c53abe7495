//! Addresses in the configuration, as `host:port`. Addresses of other processes may be given by name, which is resolved
//! while the configuration is read. A name of a metadata member may have no address then, since its machine may be gone:
//! an [`Address`] and [`Addresses`] can be resolved again later.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::ops::Deref;
use std::str::FromStr;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::config::ConfigError;

/// Prefix of the error for a failed DNS lookup. serde passes errors on as text, so [`is_lookup`] recognises them by
/// this prefix.
const UNKNOWN: &str = "cannot look up the name in";

/// Why a text could not be resolved to an address.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AddressError {
    /// Neither `ip:port` nor `name:port`.
    #[error("'{0}' is not an address: expected ip:port or name:port, such as 10.0.0.1:7400")]
    Form(String),
    /// The name could not be resolved. This may be temporary: after a power loss, many hosts are up before their DNS
    /// server.
    #[error("{UNKNOWN} '{text}': check it, and that DNS answers on this host")]
    Lookup {
        /// The text as given.
        text: String,
        /// The resolver's error.
        #[source]
        source: std::io::Error,
    },
}

/// Resolves `name:port` or parses `ip:port`.
///
/// # Errors
/// The text is not an address, or its name cannot be resolved.
pub fn resolve(text: &str) -> Result<SocketAddr, AddressError> {
    resolve_all(text).map(|found| found[0])
}

/// All addresses of a name, at least one.
fn resolve_all(text: &str) -> Result<Vec<SocketAddr>, AddressError> {
    if let Ok(addr) = text.parse() {
        return Ok(vec![addr]);
    }
    let (name, port) = text.rsplit_once(':').ok_or_else(|| AddressError::Form(text.to_owned()))?;
    let port: u16 = port.parse().map_err(|_| AddressError::Form(text.to_owned()))?;
    // A remaining colon means an IPv6 address without brackets.
    if name.is_empty() || name.contains(':') {
        return Err(AddressError::Form(text.to_owned()));
    }
    let lookup = |source| AddressError::Lookup { text: text.to_owned(), source };
    let found: Vec<_> = (name, port).to_socket_addrs().map_err(lookup)?.collect();
    match found.is_empty() {
        true => Err(lookup(std::io::Error::other("no address is listed under it"))),
        false => Ok(found),
    }
}

/// Whether an error that went through serde was [`AddressError::Lookup`].
pub(crate) fn is_lookup(error: &toml::de::Error) -> bool {
    error.message().starts_with(UNKNOWN)
}

/// An address that may be given by name. Holds all addresses of the name, which are none if it cannot be resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    found: Vec<SocketAddr>,
    text: String,
}

impl Address {
    /// The first address that a socket bound to `own` can send to: a socket on `[::]` can send to both address
    /// families, any other only to its own. If there is none, the first of all addresses, if the name has any.
    #[must_use]
    pub fn reached_from(&self, own: SocketAddr) -> Option<SocketAddr> {
        let sends = |to: &&SocketAddr| own.ip() == Ipv6Addr::UNSPECIFIED || to.is_ipv4() == own.is_ipv4();
        self.found.iter().find(sends).or(self.found.first()).copied()
    }

    /// Resolves the name again. Blocks on DNS.
    #[must_use]
    pub fn look_up(&self) -> Self {
        Self { found: resolve_all(&self.text).unwrap_or_default(), text: self.text.clone() }
    }

    /// The address as it was given, `ip:port` or `name:port`.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl From<SocketAddr> for Address {
    fn from(addr: SocketAddr) -> Self {
        Self { found: vec![addr], text: addr.to_string() }
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        match resolve_all(text) {
            Err(malformed @ AddressError::Form(_)) => Err(malformed),
            found => Ok(Self { found: found.unwrap_or_default(), text: text.to_owned() }),
        }
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// Addresses that may be given by name. Dereferences to the addresses that were found when the configuration was read;
/// the texts are kept, since the addresses of names may change. Reading them fails only if no name can be resolved.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Addresses {
    found: Vec<SocketAddr>,
    texts: Vec<String>,
    unknown: Vec<String>,
}

impl Addresses {
    /// Resolves the names again, and skips those that fail. Blocks on DNS.
    #[must_use]
    pub fn look_up(&self) -> Vec<SocketAddr> {
        let names = self.texts.iter().filter(|text| text.parse::<SocketAddr>().is_err());
        names.filter_map(|name| resolve_all(name).ok()).flatten().collect()
    }

    /// The addresses as they were given, `ip:port` or `name:port`.
    #[must_use]
    pub fn texts(&self) -> &[String] {
        &self.texts
    }

    /// Logs the names that could not be resolved when the configuration was read.
    pub fn log_unknown(&self) {
        for name in &self.unknown {
            tracing::warn!(name, "cannot look up the name of a metadata member: starting with the others");
        }
    }
}

impl Deref for Addresses {
    type Target = [SocketAddr];

    fn deref(&self) -> &[SocketAddr] {
        &self.found
    }
}

impl From<Vec<SocketAddr>> for Addresses {
    fn from(found: Vec<SocketAddr>) -> Self {
        let texts = found.iter().map(SocketAddr::to_string).collect();
        Self { found, texts, unknown: Vec::new() }
    }
}

impl<'de> Deserialize<'de> for Addresses {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let texts = Vec::<String>::deserialize(deserializer)?;
        let mut addresses = Self { texts: texts.clone(), ..Self::default() };
        let mut failure = None;
        for text in texts {
            match resolve(&text) {
                Ok(addr) => addresses.found.push(addr),
                Err(malformed @ AddressError::Form(_)) => return Err(de::Error::custom(malformed)),
                Err(error) => {
                    failure.get_or_insert(error);
                    addresses.unknown.push(text);
                }
            }
        }
        match failure.filter(|_| addresses.is_empty()) {
            Some(error) => Err(de::Error::custom(crate::run::chain(&error))),
            None => Ok(addresses),
        }
    }
}

impl Serialize for Addresses {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.found.serialize(serializer)
    }
}

/// Checks that other processes can reach `own`, the address that this process advertises, which is the value of
/// `setting`. It must not be an unspecified address such as `0.0.0.0`, nor a loopback address if one of the `others` is
/// on another host.
///
/// # Errors
/// Other processes could not reach the address.
pub fn check_advertised(setting: &str, own: SocketAddr, others: &[SocketAddr]) -> Result<(), ConfigError> {
    let elsewhere = others.iter().find(|other| !other.ip().is_loopback());
    let ip = own.ip().to_canonical();
    let reason = match elsewhere {
        _ if ip.is_unspecified() => "which no other host can reach".to_owned(),
        Some(other) if ip.is_loopback() => format!("which only this host can reach, but {other} is on another host"),
        _ => return Ok(()),
    };
    let port = own.port();
    let said = format!(
        "`{setting}` is {own}, {reason}: expected an address at which others can reach this host, such as \
         10.0.0.7:{port}"
    );
    let source = <toml::de::Error as de::Error>::custom(said);
    Err(ConfigError::Value { layers: setting.to_owned(), source })
}

/// Deserialises an address to listen on: `#[serde(deserialize_with = "weft_service::address::own")]`. Names are
/// refused: `localhost` has two addresses, and on many hosts their own name resolves to 127.0.1.1, which no other host
/// can reach.
///
/// # Errors
/// The value is not an IP address with a port.
pub fn own<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    deserializer.deserialize_str(Own)
}

struct Own;

impl Visitor<'_> for Own {
    type Value = SocketAddr;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an IP address with a port, such as \"127.0.0.1:8080\" for this host alone, or \"0.0.0.0:8080\"")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<SocketAddr, E> {
        text.parse().map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_an_ip_or_a_name_with_a_port() {
        assert_eq!(resolve("10.0.0.1:7400").unwrap(), SocketAddr::from(([10, 0, 0, 1], 7400)));
        assert_eq!(resolve("[::1]:7400").unwrap().port(), 7400);
        let local = resolve("localhost:7400").unwrap();
        assert!(local.ip().is_loopback() && local.port() == 7400, "{local}");
    }

    #[test]
    fn a_name_is_kept_beside_where_it_led() {
        let table: toml::Table = "of = ['10.0.0.1:7400', 'localhost:7400']".parse().unwrap();
        let addresses: Addresses = table["of"].clone().try_into().unwrap();
        assert_eq!((addresses.len(), addresses[0]), (2, SocketAddr::from(([10, 0, 0, 1], 7400))));
        let now = addresses.look_up();
        assert!(now.contains(&addresses[1]) && !now.contains(&addresses[0]), "{now:?}");
    }

    #[test]
    fn a_name_that_is_gone_is_left_out_while_another_address_remains() {
        let read = |list: &str| format!("of = {list}").parse::<toml::Table>().unwrap()["of"].clone().try_into();
        let addresses: Addresses = read("['weft.invalid:7400', '10.0.0.1:7400']").unwrap();
        assert_eq!((addresses.len(), addresses.texts().len()), (1, 2));
        assert!(read("['weft.invalid:7400']").is_err() && read("['weft.invalid', '10.0.0.1:7400']").is_err());
        assert_eq!("weft.invalid:7400".parse::<Address>().unwrap().reached_from(addresses[0]), None);
    }

    #[test]
    fn a_name_with_both_address_families_resolves_to_a_reachable_one() {
        let [six, four] = ["[fd62::1]:7400", "10.62.0.1:7400"].map(|addr| addr.parse::<SocketAddr>().unwrap());
        let from = |found: &[SocketAddr], own: &str| {
            Address { found: found.to_vec(), text: String::new() }.reached_from(own.parse().unwrap()).unwrap()
        };
        assert_eq!(["10.62.0.2:1", "0.0.0.0:1", "[::]:1"].map(|own| from(&[six, four], own)), [four, four, six]);
        assert_eq!(["[fd62::2]:1", "[::]:1"].map(|own| from(&[four, six], own)), [six, four]);
        assert_eq!(from(&[six], "10.62.0.2:1"), six, "the name has no IPv4 address");
    }

    #[test]
    fn an_advertised_address_must_be_reachable_from_the_others() {
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let here = [addr("127.0.0.2:7400")];
        let elsewhere = [addr("127.0.0.2:7400"), addr("10.0.0.1:7400")];
        let refused = |own, others: &[SocketAddr]| check_advertised("fabric", addr(own), others).is_err();
        let own = ["0.0.0.0:7410", "[::]:7410", "127.0.0.1:7410"];
        assert_eq!(own.map(|own| refused(own, &here)), [true, true, false]);
        let own = ["127.0.0.1:7410", "[::1]:7410", "[::ffff:127.0.0.1]:7410", "10.0.0.7:7410"];
        assert_eq!(own.map(|own| refused(own, &elsewhere)), [true, true, true, false]);
        let said = crate::run::chain(&check_advertised("fabric", addr("0.0.0.0:7410"), &here).unwrap_err());
        assert!(said.contains("`fabric` is 0.0.0.0:7410") && said.contains("such as 10.0.0.7:7410"), "{said}");
    }

    #[test]
    fn malformed_addresses_differ_from_unknown_names() {
        for text in ["", "7400", "10.0.0.1", ":7400", "host:port", "::1:7400", "host:70000"] {
            assert!(matches!(resolve(text), Err(AddressError::Form(_))), "{text}");
        }
        // RFC 6761 keeps `.invalid` free of names for good.
        let error = resolve("weft.invalid:7400").unwrap_err();
        assert!(error.to_string().contains("look up the name in 'weft.invalid:7400'"), "{error}");
    }
}
