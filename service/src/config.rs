//! Layered configuration, read once at startup: a TOML file, then `WEFT_*` environment variables, then `--set`.
//!
//! Settings have the same name in every layer: `identity.cert` in the file is `WEFT_IDENTITY__CERT` in the environment
//! (two underscores between levels) and `--set identity.cert=…`. A value that is not valid TOML (`64GiB`, `a.pem`) is
//! taken as text. Unknown keys are refused in every layer. Variables that Kubernetes adds for Services whose name begins
//! with `weft` are no settings.

mod service_links;

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use self::service_links::ServiceLinks;
use crate::address;
use crate::exit::{self, Fault};
use crate::telemetry::LogConfig;

/// Prefix of environment variables that are settings.
const ENV_PREFIX: &str = "WEFT_";

/// Configuration of a role, and the `[log]` section that every role has.
#[derive(Debug)]
pub struct Loaded<C> {
    /// The role's own settings.
    pub config: C,
    /// The `[log]` section.
    pub log: LogConfig,
}

/// Why a configuration was refused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file could not be read.
    #[error("cannot read {path}: check that it exists and is readable", path = .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// Cause.
        #[source]
        source: std::io::Error,
    },
    /// The file is not valid TOML.
    #[error("{path} is not valid TOML", path = .path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// Position and cause.
        #[source]
        source: toml::de::Error,
    },
    /// The setting is malformed: `--set` without `=`, or a key that leads through a value that is not a table.
    #[error("{layer}: '{setting}' is not a setting: expected key=value, with dots between levels of the key")]
    Setting {
        /// The layer: `environment` or `--set`.
        layer: &'static str,
        /// The setting as given.
        setting: String,
    },
    /// A key is unknown or missing, or its value has the wrong type.
    #[error("configuration ({layers}) refused")]
    Value {
        /// The layers that were read.
        layers: String,
        /// The key and the cause.
        #[source]
        source: toml::de::Error,
    },
}

impl Fault for ConfigError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Value { source, .. } if address::is_lookup(source) => exit::UNAVAILABLE,
            _ => exit::CONFIG,
        }
    }
}

/// Files of a process's identity, as `weft certs issue` writes them.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct IdentityFiles {
    /// Certificate chain, PEM.
    pub cert: PathBuf,
    /// Private key, PEM.
    pub key: PathBuf,
    /// Certificates of the cluster's CA, PEM.
    pub ca: PathBuf,
}

/// Contents of [`IdentityFiles`].
#[derive(Clone, Default)]
pub struct IdentityPem {
    /// Certificate chain.
    pub cert: String,
    /// Private key.
    pub key: String,
    /// Certificates of the cluster's CA.
    pub ca: String,
}

impl IdentityFiles {
    /// Reads all three files.
    ///
    /// # Errors
    /// The first file that cannot be read.
    pub fn read(&self) -> Result<IdentityPem, ConfigError> {
        Ok(IdentityPem { cert: read(&self.cert)?, key: read(&self.key)?, ca: read(&self.ca)? })
    }
}

impl std::fmt::Debug for IdentityPem {
    /// Omits all fields, since one of them is a private key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IdentityPem").finish_non_exhaustive()
    }
}

/// Returns the mode of a file with a secret if it is too permissive: readable by others, or writable by anyone but its
/// owner. Its group may read it, since Kubernetes mounts Secrets that way.
///
/// # Errors
/// The file's metadata cannot be read.
pub fn exposed_mode(secret: &Path) -> std::io::Result<Option<u32>> {
    const EXPOSED: u32 = 0o027;
    let mode = std::fs::metadata(secret)?.mode() & 0o777;
    Ok(Some(mode).filter(|mode| mode & EXPOSED != 0))
}

/// Merges the layers, and deserialises the result.
///
/// # Errors
/// The layer, the key, and what was expected.
pub fn load<C: DeserializeOwned>(file: Option<&Path>, sets: &[String]) -> Result<Loaded<C>, ConfigError> {
    fold(file, std::env::vars_os(), sets)
}

fn fold<C: DeserializeOwned>(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    sets: &[String],
) -> Result<Loaded<C>, ConfigError> {
    let mut layers = Vec::new();
    let mut table = Table::new();
    if let Some(path) = file {
        layers.push(path.display().to_string());
        table = read(path)?.parse().map_err(|source| ConfigError::Syntax { path: path.to_owned(), source })?;
    }
    let text = |text: OsString| text.to_string_lossy().into_owned();
    let variables: Vec<_> = environment.into_iter().map(|(name, value)| (text(name), text(value))).collect();
    let links = ServiceLinks::among(&variables);
    for (name, value) in &variables {
        let Some(key) = name.strip_prefix(ENV_PREFIX).filter(|_| !links.contain(name, value)) else { continue };
        let key = key.to_lowercase().replace("__", ".");
        put(&mut table, &key, value)
            .ok_or_else(|| ConfigError::Setting { layer: "environment", setting: name.clone() })?;
        layers.push(name.clone());
    }
    for set in sets {
        let error = || ConfigError::Setting { layer: "--set", setting: set.clone() };
        let (key, value) = set.split_once('=').ok_or_else(error)?;
        put(&mut table, key.trim(), value.trim()).ok_or_else(error)?;
        layers.push(format!("--set {key}"));
    }
    let refused = |source| ConfigError::Value {
        layers: if layers.is_empty() { "nothing given".to_owned() } else { layers.join(", ") },
        source,
    };
    let log = match table.remove("log") {
        Some(section) => section.try_into().map_err(refused)?,
        None => LogConfig::default(),
    };
    Ok(Loaded { config: Value::Table(table).try_into().map_err(refused)?, log })
}

fn read(path: &Path) -> Result<String, ConfigError> {
    std::fs::read_to_string(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })
}

/// Inserts `value` at a dotted key. Returns `None` if the key is empty or leads through a value that is not a table.
fn put(table: &mut Table, key: &str, value: &str) -> Option<()> {
    let (path, leaf) = match key.rsplit_once('.') {
        Some((path, leaf)) => (Some(path), leaf),
        None => (None, key),
    };
    let mut table = table;
    for level in path.into_iter().flat_map(|path| path.split('.')) {
        let entry = table.entry(level.to_owned()).or_insert_with(|| Value::Table(Table::new()));
        table = entry.as_table_mut()?;
    }
    if leaf.is_empty() {
        return None;
    }
    table.insert(leaf.to_owned(), parse(value));
    Some(())
}

/// Parses a TOML value (`3`, `true`, `["a"]`). Any other text becomes a string.
fn parse(text: &str) -> Value {
    let document: Result<Table, _> = format!("value = {text}").parse();
    document.ok().and_then(|mut table| table.remove("value")).unwrap_or_else(|| Value::String(text.to_owned()))
}

/// Durations with units, such as `250ms` or `1h 30m`: `#[serde(with = "weft_service::config::duration")]`.
pub mod duration {
    use std::fmt;
    use std::time::Duration;

    use serde::de::{self, Visitor};
    use serde::{Deserializer, Serializer};

    /// Deserialises a duration.
    ///
    /// # Errors
    /// The text is not a number with a unit.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        deserializer.deserialize_str(Text)
    }

    /// The same for a setting that may be missing.
    pub mod optional {
        use super::{Deserializer, Duration, Serializer};

        /// Deserialises a duration that is there.
        ///
        /// # Errors
        /// The text is not a number with a unit.
        pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
            super::deserialize(deserializer).map(Some)
        }

        /// Serialises a duration, if there is one.
        ///
        /// # Errors
        /// Those of the serialiser.
        pub fn serialize<S: Serializer>(duration: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
            match duration {
                Some(duration) => super::serialize(duration, serializer),
                None => serializer.serialize_none(),
            }
        }
    }

    struct Text;

    impl Visitor<'_> for Text {
        type Value = Duration;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a duration with its unit, such as \"250ms\" or \"20s\"")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Duration, E> {
            humantime::parse_duration(text)
                .map_err(|error| E::custom(format!("'{text}' is not a duration, such as 250ms or 20s: {error}")))
        }
    }

    /// Serialises a duration.
    ///
    /// # Errors
    /// Only the serializer's own.
    pub fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&humantime::format_duration(*duration))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;
    use std::time::Duration;

    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Sample {
        name: String,
        #[serde(with = "duration")]
        deadline: Duration,
        identity: Option<IdentityFiles>,
    }

    fn fold_texts(file: &str, env: &[(&str, &str)], sets: &[&str]) -> Result<Loaded<Sample>, ConfigError> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("weft.toml");
        std::fs::write(&path, file).unwrap();
        // A variable of another program, which is not valid UTF-8.
        let other = ("X".into(), OsString::from_vec(vec![0xff]));
        let env = env.iter().map(|(name, value)| (name.into(), value.into())).chain([other]);
        let sets: Vec<_> = sets.iter().map(|set| (*set).to_owned()).collect();
        fold(Some(&path), env, &sets)
    }

    #[test]
    fn the_later_layer_wins() {
        let file = "name = 'a'\ndeadline = '1s'\n[identity]\ncert = 'c'\nkey = 'k'\nca = 'a'\n[log]\nlevel = 'debug'";
        let loaded = fold_texts(
            file,
            &[("WEFT_DEADLINE", "2s"), ("WEFT_IDENTITY__CERT", "d.pem")],
            &["deadline=3s", "identity.key = e.pem"],
        )
        .unwrap();
        let identity = loaded.config.identity.unwrap();
        assert_eq!((loaded.config.name.as_str(), loaded.config.deadline), ("a", Duration::from_secs(3)));
        assert_eq!((identity.cert, identity.key), (PathBuf::from("d.pem"), PathBuf::from("e.pem")));
        assert_eq!(loaded.log.level, "debug");
    }

    #[test]
    fn variables_that_kubernetes_adds_for_a_service_are_no_settings() {
        let file = "name = 'a'\ndeadline = '1s'";
        let links =
            [("WEFT_SERVICE_HOST", "10.96.3.7"), ("WEFT_SERVICE_PORT", "80"), ("WEFT_PORT", "tcp://10.96.3.7:80")];
        assert_eq!(fold_texts(file, &links, &[]).unwrap().config.name, "a");
        let mistake = [links[0], ("WEFT_PORT", "80")];
        let said = crate::run::chain(&fold_texts(file, &mistake, &[]).unwrap_err());
        assert!(said.contains("WEFT_PORT) refused: unknown field `port`"), "{said}");
    }

    #[test]
    fn the_example_in_the_help_is_a_setting_of_every_role() {
        #[derive(Debug, Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Nothing {}
        let args = <crate::run::RoleArgs as clap::Args>::augment_args(clap::Command::new("weft"));
        let help = args.get_arguments().find(|arg| arg.get_id() == "sets").unwrap().get_help().unwrap().to_string();
        let examples: Vec<String> =
            help.split("`--set ").skip(1).map(|text| text[..text.find('`').unwrap()].to_owned()).collect();
        assert!(!examples.is_empty(), "{help}");
        fold::<Nothing>(None, [], &examples).unwrap();
    }

    #[derive(Debug, Deserialize)]
    struct Addresses {
        #[serde(deserialize_with = "address::own")]
        _http: std::net::SocketAddr,
        _members: address::Addresses,
    }

    fn refused(http: &str, member: &str) -> (u8, String) {
        let sets = [format!("_http={http}"), format!("_members=[\"{member}\"]")];
        let error = fold::<Addresses>(None, [], &sets).unwrap_err();
        (error.exit_code(), crate::run::chain(&error))
    }

    #[test]
    fn a_name_that_dns_does_not_know_may_be_known_at_the_next_start() {
        // RFC 6761 keeps `.invalid` free of names for good.
        assert_eq!(refused("127.0.0.1:1", "weft.invalid:7400").0, exit::UNAVAILABLE);
        assert_eq!(refused("127.0.0.1:1", "weft.invalid").0, exit::CONFIG);
    }

    #[test]
    fn an_address_to_listen_on_cannot_be_a_name() {
        for http in ["localhost:8080", "8080"] {
            let (code, said) = refused(http, "127.0.0.1:1");
            assert_eq!(code, exit::CONFIG);
            assert!(said.contains(http) && said.contains("expected an IP address with a port, such as"), "{said}");
        }
    }

    #[test]
    fn errors_name_the_invalid_setting() {
        let file = "name = 'a'\ndeadline = '1s'";
        type Case<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a [&'a str], &'a str);
        let cases: [Case<'_>; 6] = [
            ("name = ", &[], &[], "not valid TOML"),
            (file, &[("WEFT_NODE", "1")], &[], "unknown field `node`"),
            (file, &[], &["dedline=3s"], "unknown field `dedline`"),
            (file, &[], &["deadline=3"], "integer `3`, expected a duration with its unit, such as \"250ms\""),
            (file, &[], &["deadline=soon"], "such as 250ms"),
            (file, &[], &["deadline"], "expected key=value"),
        ];
        for (file, env, sets, expected) in cases {
            let error = crate::run::chain(&fold_texts(file, env, sets).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
