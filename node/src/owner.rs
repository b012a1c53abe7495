//! The cluster that a node's places on its host belong to: its state, its disk tier, and the socket through which
//! engines hand the host's memory to the next daemon.
//!
//! A file beside each of them names the cluster. Without one, as released versions left it, the first daemon that uses
//! the place becomes its owner. A daemon of another cluster refuses it at once, also while nobody uses it: otherwise it
//! would take the place, and the engines, whenever the owner restarts.
//!
//! Clusters may have the same name, and anything else about a cluster can change: its CA is replaced, its members move.
//! So a cluster is recognised by its name together with either a CA or a metadata address that it had when the place
//! was last used. Nodes without a certificate belong to no cluster; they use any place, and leave its owner as it is.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_service::certs::{certificates, name_of};
use weft_service::config::IdentityPem;
use weft_service::files::replace;
use weft_service::run::chain;
use weft_types::{Checksum, codec};

use crate::config::Config;

/// What identifies a cluster, as the files contain it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cluster {
    /// Its name, which every certificate contains.
    cluster: String,
    /// Addresses of metadata members, as the node's configuration lists them.
    metadata: Vec<String>,
    /// BLAKE3 hashes of the certificates of its CA, in hexadecimal. There are two while the CA is being replaced.
    ca: Vec<String>,
}

/// A place on the host that belongs to one cluster, with the setting that chooses it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HostPlace {
    setting: &'static str,
    path: PathBuf,
    /// Contains the [`Cluster`].
    file: PathBuf,
}

/// Cluster of this node; `None` if it belongs to none.
#[derive(Clone, Debug)]
pub(crate) struct Owner(Option<Cluster>);

/// Why a place on the host cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OwnerFault {
    /// It belongs to another cluster.
    #[error(
        "{path} belongs to {theirs}, and this node to {ours}: give this node another {setting}. If the other cluster \
         no longer runs on this host, delete {file}",
        path = .path.display(),
        file = .file.display()
    )]
    OtherCluster {
        /// The setting that chose the place.
        setting: &'static str,
        /// The place.
        path: PathBuf,
        /// Owner of the place.
        theirs: Box<Cluster>,
        /// Cluster of this node.
        ours: Box<Cluster>,
        /// The file that names the owner.
        file: PathBuf,
    },
    /// The file that names the owner contains something else.
    #[error("{file} does not say which cluster {path} belongs to: if it is this node's, delete the file",
        file = .file.display(), path = .path.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// The place.
        path: PathBuf,
        /// Why it cannot be read.
        #[source]
        source: serde_json::Error,
    },
    /// The file system returned an error.
    #[error("cannot {operation} {file}", file = .file.display())]
    Io {
        /// What was attempted.
        operation: &'static str,
        /// The file that names the owner.
        file: PathBuf,
        /// Why it failed.
        #[source]
        source: io::Error,
    },
}

impl Cluster {
    /// The cluster that issued a certificate; `None` if the certificate names none.
    fn new(pem: &IdentityPem, metadata: &[String]) -> Option<Self> {
        let name = name_of(&pem.cert)?;
        let cluster = name.strip_prefix("weft://")?.split('/').next()?.to_owned();
        // A company's CA above it may have signed those of other clusters, too.
        let own = format!("weft://{cluster}/ca");
        let own = certificates(&pem.ca).filter(|ca| name_of(ca).as_ref() == Some(&own));
        // Programs break the lines of a certificate differently.
        let hash = |ca: &str| blake3::hash(ca.split_whitespace().collect::<String>().as_bytes()).to_hex().to_string();
        Some(Self { cluster, metadata: metadata.to_vec(), ca: own.map(hash).collect() })
    }

    /// Whether this is the same cluster as it was recorded earlier.
    fn is(&self, earlier: &Self) -> bool {
        let shares = |ours: &[String], theirs: &[String]| ours.iter().any(|one| theirs.contains(one));
        self.cluster == earlier.cluster && (shares(&self.ca, &earlier.ca) || shares(&self.metadata, &earlier.metadata))
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster '{}'", self.cluster)?;
        match (self.metadata.first(), self.ca.first()) {
            (Some(member), _) => write!(f, " with metadata at {member}"),
            (None, Some(ca)) => write!(f, " with CA {}", ca.get(..12).unwrap_or(ca)),
            (None, None) => Ok(()),
        }
    }
}

impl HostPlace {
    /// Longest time that a start waits for a folder: 2 s, many times what a folder takes that does not hang.
    pub(crate) const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

    /// The folder that `state_dir` chooses.
    pub(crate) fn state(path: &Path) -> Self {
        Self::folder("state_dir", path)
    }

    /// A folder of the disk tier.
    pub(crate) fn disk(path: &Path) -> Self {
        Self::folder("disk.path", path)
    }

    /// The socket of engines, and with it the memory that they keep for the next daemon. Its folder may have sockets of
    /// other nodes.
    pub(crate) fn socket(path: &Path) -> Self {
        Self { setting: "socket", path: path.to_owned(), file: path.with_added_extension("cluster") }
    }

    /// Path of the place itself.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// All places that a node with this configuration uses.
    pub(crate) fn all(config: &Config) -> Vec<Self> {
        let disk = config.disk.iter().flat_map(|disk| disk.path.iter()).map(|path| Self::disk(path));
        [Self::state(&config.state_dir), Self::socket(&config.socket)].into_iter().chain(disk).collect()
    }

    fn folder(setting: &'static str, path: &Path) -> Self {
        Self { setting, path: path.to_owned(), file: path.join("cluster") }
    }

    /// The recorded owner; `None` if there is none.
    fn owner(&self) -> Result<Option<Cluster>, OwnerFault> {
        let content = match fs::read(&self.file) {
            Ok(content) => content,
            Err(error) if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&error.kind()) => {
                return Ok(None);
            }
            Err(source) => return Err(OwnerFault::Io { operation: "read", file: self.file.clone(), source }),
        };
        match serde_json::from_slice(&content) {
            Ok(owner) => Ok(Some(owner)),
            Err(source) => Err(OwnerFault::Damaged { file: self.file.clone(), path: self.path.clone(), source }),
        }
    }
}

impl Owner {
    /// The cluster that issued this node's certificate, whose metadata members it is configured with.
    pub(crate) fn new(pem: Option<&IdentityPem>, metadata: &[String]) -> Self {
        Self(pem.and_then(|pem| Cluster::new(pem, metadata)))
    }

    /// For a node without a certificate.
    #[cfg(test)]
    pub(crate) fn none() -> Self {
        Self(None)
    }

    /// A number that nodes of other clusters do not have. It changes with the CA, and with the addresses of the members.
    pub(crate) fn fingerprint(&self) -> Option<u64> {
        let mut cluster = self.0.clone()?;
        cluster.metadata.sort();
        cluster.ca.sort();
        Some(Checksum::of(&codec::encode(&cluster)).get())
    }

    /// Refuses a place of another cluster. Changes nothing.
    pub(crate) fn check(&self, place: &HostPlace) -> Result<(), OwnerFault> {
        self.differs(place).map(drop)
    }

    /// Records this node's cluster as the owner of a place, unless it belongs to another. The folder has to exist.
    pub(crate) fn claim(&self, place: &HostPlace) -> Result<(), OwnerFault> {
        let Some(ours) = self.differs(place)? else { return Ok(()) };
        let text = serde_json::to_string(ours).expect("three texts and lists of them") + "\n";
        let written = replace(&place.file, text.as_bytes(), 0o644);
        written.map_err(|source| OwnerFault::Io { operation: "write", file: place.file.clone(), source })
    }

    /// Records what has changed about the cluster while the node runs: its CA may be replaced now, and its members before
    /// the next start. Does not wait for the file systems.
    pub(crate) fn update(self, places: Vec<HostPlace>) {
        let started = std::thread::Builder::new().name("weft-owner".into()).spawn(move || {
            for place in places {
                if let Err(fault) = self.claim(&place) {
                    tracing::warn!(fault = chain(&fault), "cannot record the new CA of this node's cluster");
                }
            }
        });
        if let Err(error) = started {
            tracing::warn!(%error, "cannot start a thread to record the new CA of this node's cluster");
        }
    }

    /// This node's cluster, if something else is recorded for the place.
    fn differs(&self, place: &HostPlace) -> Result<Option<&Cluster>, OwnerFault> {
        let Some(ours) = &self.0 else { return Ok(None) };
        match place.owner()? {
            Some(theirs) if theirs == *ours => Ok(None),
            Some(theirs) if !ours.is(&theirs) => Err(OwnerFault::OtherCluster {
                setting: place.setting,
                path: place.path.clone(),
                theirs: theirs.into(),
                ours: ours.clone().into(),
                file: place.file.clone(),
            }),
            _ => Ok(Some(ours)),
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_service::certs::Ca;

    use super::*;

    fn owner(cas: &[&Ca], member: &str) -> Owner {
        let issued = cas[0].issue("node", "n1", 1).unwrap();
        let ca = cas.iter().map(|ca| ca.cert_pem()).collect();
        Owner::new(Some(&IdentityPem { cert: issued.cert, key: issued.key, ca }), &[member.to_owned()])
    }

    #[test]
    fn a_cluster_is_recognised_after_its_ca_or_its_members_were_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let place = HostPlace::disk(folder.path());
        let [old, new, other] = ["weft", "weft", "prod"].map(|name| Ca::create(name).unwrap());
        let accepts = |owner: &Owner| owner.claim(&place).map_err(|error| error.to_string());
        accepts(&owner(&[&old], "m1:7400")).unwrap();
        accepts(&owner(&[&old], "m2:7400")).unwrap();
        accepts(&owner(&[&new], "m2:7400")).unwrap();
        accepts(&owner(&[&new, &old], "m3:7400")).unwrap();
        let error = accepts(&owner(&[&other], "m3:7400")).unwrap_err();
        assert!(error.contains("cluster 'weft' with metadata at m3:7400, and this node to cluster 'prod'"), "{error}");
        let stranger = owner(&[&Ca::create("weft").unwrap()], "m9:7400");
        let error = accepts(&stranger).unwrap_err();
        assert!(error.contains("metadata at m3:7400") && error.contains("metadata at m9:7400"), "{error}");
        assert!(error.contains("another disk.path") && error.contains("delete /"), "{error}");
        fs::remove_file(&place.file).unwrap();
        accepts(&stranger).unwrap();
        accepts(&owner(&[&old], "m3:7400")).unwrap_err();
    }

    #[test]
    fn a_node_of_no_cluster_leaves_the_owner_as_it_is() {
        let folder = tempfile::tempdir().unwrap();
        let place = HostPlace::disk(folder.path());
        Owner::none().claim(&place).unwrap();
        assert_eq!(place.owner().unwrap(), None);
        owner(&[&Ca::create("weft").unwrap()], "m1:7400").claim(&place).unwrap();
        let before = place.owner().unwrap();
        Owner::none().claim(&place).unwrap();
        assert!(before.is_some() && place.owner().unwrap() == before);
    }

    #[test]
    fn the_file_is_as_released() {
        let text = r#"{"cluster":"weft","metadata":["m1:7400"],"ca":["00ff"]}"#;
        let cluster: Cluster = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&cluster).unwrap(), text);
        let folder = tempfile::tempdir().unwrap();
        let place = HostPlace::disk(folder.path());
        fs::write(&place.file, "weft").unwrap();
        let error = owner(&[&Ca::create("weft").unwrap()], "m1:7400").claim(&place).unwrap_err().to_string();
        assert!(error.contains("delete the file"), "{error}");
    }
}
