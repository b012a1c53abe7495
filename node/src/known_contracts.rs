//! The contracts of all engines that have attached to this node. Metadata forgets a contract when its last engine stops,
//! but blocks stay, and an operator may still want to look them up, pin or clear them: all of these need the contract.
//!
//! They are kept in the state directory, since blocks on disk outlive the daemon, and its tier knows only their
//! contracts' ids.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use weft_service::files::replace;
use weft_types::{Contract, ContractId, ModelKey, control_message, methods};

/// Most contracts that are kept: 256, of some 500 bytes each. A host changes its model a few times a day at most, and its
/// tiers are full of newer blocks by then.
const KEPT_MAX: usize = 256;

/// Most revisions that are kept of a contract: 16. Where weights change more often, nobody loads the older blocks.
const REVISIONS_MAX: usize = 16;

// Procedures 60 to 79 are the node's.
methods! {
    /// Returns the contracts of engines that have used this node. For operators.
    pub AskContracts = 67, "contracts": ContractsRequest => ContractsResponse;
    /// Returns the contracts that engines have attached with, and the revisions of their blocks. For operators.
    pub AskRevisions = 74, "revisions": () => RevisionsResponse;
}

/// Request of [`AskContracts`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ContractsRequest {}

/// Contracts that a node knows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ContractsResponse {
    /// The contracts, the newest last. There may be no blocks of them any more.
    pub contracts: Vec<Contract>,
}

/// Response of [`AskRevisions`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevisionsResponse {
    /// Each contract, with the revisions that its engines have hashed blocks with.
    pub contracts: Vec<(Contract, Vec<String>)>,
}

control_message!(ContractsRequest, ContractsResponse, RevisionsResponse);

/// A contract that an engine has attached with. Earlier releases ignore the other fields, and do not write them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    contract: Contract,
    /// No engine without an identity has loaded or stored blocks under it.
    #[serde(default)]
    only_identified: bool,
    /// Revisions that its engines were listed with, the newest last.
    #[serde(default)]
    revisions: Vec<String>,
}

/// The contracts, in memory and in a file.
#[derive(Debug)]
pub(crate) struct KnownContracts {
    file: PathBuf,
    /// The newest last.
    known: Mutex<Vec<Entry>>,
    /// Held while the file is written.
    writing: Mutex<()>,
}

impl KnownContracts {
    /// Reads the file from the state directory. One that cannot be read is logged, and replaced when an engine attaches.
    pub(crate) fn open(state_dir: &Path) -> Arc<Self> {
        let file = state_dir.join("contracts.json");
        let read = fs::read(&file).and_then(|text| serde_json::from_slice(&text).map_err(io::Error::from));
        let known = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(
                    file = %file.display(),
                    %error,
                    "cannot read which models have used this node: until their engines attach, operators cannot select \
                     their blocks by model"
                );
            }
            Vec::new()
        });
        Arc::new(Self { file, known: Mutex::new(known), writing: Mutex::default() })
    }

    /// All of them, the newest last. Each is followed by a copy for each other revision of its blocks.
    pub(crate) fn all(&self) -> Vec<Contract> {
        let mut all = Vec::new();
        for Entry { contract, revisions, .. } in self.known.lock().iter() {
            all.push(contract.clone());
            for revision in revisions.iter().filter(|revision| **revision != contract.model_key.revision) {
                let model_key = ModelKey { revision: revision.clone(), ..contract.model_key.clone() };
                all.push(Contract { model_key, ..contract.clone() });
            }
        }
        all
    }

    /// All of them, with the revisions of their blocks.
    pub(crate) fn revisions(&self) -> RevisionsResponse {
        let mut contracts = Vec::new();
        for Entry { contract, only_identified, mut revisions } in self.known.lock().iter().cloned() {
            if !only_identified && !revisions.contains(&contract.model_key.revision) {
                revisions.push(contract.model_key.revision.clone());
            }
            contracts.push((contract, revisions));
        }
        RevisionsResponse { contracts }
    }

    /// Whether an engine without an identity has used the contract at this node.
    pub(crate) fn is_used_without_identity(&self, contract: ContractId) -> bool {
        self.known.lock().iter().any(|entry| !entry.only_identified && entry.contract.id() == contract)
    }

    /// Whether this is the id of a known contract with another revision, with which an engine has hashed its blocks.
    pub(crate) fn is_revised_to(&self, revised: ContractId) -> bool {
        let is_attached_with = self.known.lock().iter().any(|entry| entry.contract.id() == revised);
        !is_attached_with && self.all().iter().any(|contract| contract.id() == revised)
    }

    /// Records that an engine without an identity uses a known contract.
    pub(crate) fn use_without_identity(self: &Arc<Self>, contract: ContractId) {
        self.change(contract, |entry| entry.only_identified = false);
    }

    /// Records a revision that an engine of a known contract hashes its blocks with.
    pub(crate) fn revise(self: &Arc<Self>, contract: ContractId, revision: &str) {
        self.change(contract, |Entry { revisions, .. }| {
            revisions.retain(|known| known != revision);
            revisions.push(revision.to_owned());
            revisions.drain(..revisions.len().saturating_sub(REVISIONS_MAX));
        });
    }

    /// Adds the contract of an engine.
    pub(crate) fn add(self: &Arc<Self>, contract: &Contract) {
        let mut known = self.known.lock();
        if known.iter().any(|entry| entry.contract == *contract) {
            return;
        }
        let contract = contract.clone();
        // The same model key, with other names or another tokenizer.
        let entry = match known.iter().position(|entry| entry.contract.model_key == contract.model_key) {
            Some(at) => Entry { contract, ..known.remove(at) },
            None => Entry { contract, only_identified: true, revisions: Vec::new() },
        };
        known.push(entry);
        let surplus = known.len().saturating_sub(KEPT_MAX);
        known.drain(..surplus);
        drop(known);
        self.save();
    }

    fn change(self: &Arc<Self>, contract: ContractId, change: impl FnOnce(&mut Entry)) {
        let mut known = self.known.lock();
        let Some(entry) = known.iter_mut().find(|entry| entry.contract.id() == contract) else { return };
        let before = entry.clone();
        change(entry);
        if *entry != before {
            self.save();
        }
    }

    /// Writes the file. Does not wait for the file system.
    fn save(self: &Arc<Self>) {
        let this = Arc::clone(self);
        let started = std::thread::Builder::new().name("weft-contracts".into()).spawn(move || {
            if let Err(error) = this.write() {
                tracing::warn!(file = %this.file.display(), %error, "cannot record which models have used this node");
            }
        });
        if let Err(error) = started {
            tracing::warn!(%error, "cannot start a thread to record which models have used this node");
        }
    }

    fn write(&self) -> io::Result<()> {
        let _one = self.writing.lock();
        let text = serde_json::to_vec(&*self.known.lock())?;
        replace(&self.file, &text, 0o644)
    }
}

#[cfg(test)]
mod tests {
    use weft_types::ModelKey;
    use weft_types::codec::encode;

    use super::*;

    fn contract(model: &str) -> Contract {
        Contract::of_one_rank(ModelKey { model: model.to_owned(), ..ModelKey::default() }, 8)
    }

    #[test]
    fn contracts_outlive_the_daemon_and_are_bounded() {
        let folder = tempfile::tempdir().unwrap();
        let known = KnownContracts::open(folder.path());
        known.add(&contract("m"));
        let renamed = Contract { aliases: vec!["n".to_owned()], ..contract("m") };
        known.add(&renamed);
        known.write().unwrap();
        let again = KnownContracts::open(folder.path());
        assert_eq!(again.all(), [renamed]);
        for number in 0..KEPT_MAX {
            again.add(&contract(&number.to_string()));
        }
        assert_eq!((again.all().len(), &again.all()[0]), (KEPT_MAX, &contract("0")));
    }

    #[test]
    fn changed_weights_have_the_contract_of_the_former_ones() {
        let folder = tempfile::tempdir().unwrap();
        let known = KnownContracts::open(folder.path());
        known.add(&contract("m"));
        let revised = ModelKey { revision: "2".to_owned(), ..contract("m").model_key };
        known.revise(contract("m").id(), "2");
        known.revise(contract("other").id(), "2");
        assert_eq!(known.revisions().contracts, [(contract("m"), vec!["2".to_owned()])]);
        assert_eq!(known.all(), [contract("m"), Contract { model_key: revised, ..contract("m") }]);
    }

    #[test]
    fn the_file_is_shared_with_earlier_releases_whose_engines_had_no_identity() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("contracts.json");
        fs::write(&file, serde_json::to_vec(&[contract("old")]).unwrap()).unwrap();
        let known = KnownContracts::open(folder.path());
        known.add(&contract("old"));
        known.add(&contract("new"));
        for revision in 0..=REVISIONS_MAX {
            known.revise(contract("new").id(), &revision.to_string());
        }
        known.write().unwrap();
        let again = KnownContracts::open(folder.path());
        assert_eq!(["old", "new"].map(|model| again.is_used_without_identity(contract(model).id())), [true, false]);
        assert_eq!(again.revisions().contracts[1].1.len(), REVISIONS_MAX);
        let earlier: Vec<Contract> = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        assert_eq!(earlier, [contract("old"), contract("new")]);
    }

    #[test]
    fn a_file_that_cannot_be_read_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("contracts.json"), "[{").unwrap();
        let known = KnownContracts::open(folder.path());
        assert!(known.all().is_empty());
        known.add(&contract("m"));
        known.write().unwrap();
        assert_eq!(KnownContracts::open(folder.path()).all(), [contract("m")]);
    }

    #[test]
    fn messages_keep_their_bytes() {
        assert!(encode(&ContractsRequest {}).is_empty());
        let one = contract("m");
        let bytes = [&[1], &*encode(&one)].concat();
        let revisions = RevisionsResponse { contracts: vec![(one.clone(), vec!["r".to_owned()])] };
        assert_eq!(encode(&revisions), [&bytes[..], &[1, 1, b'r']].concat());
        assert_eq!(encode(&ContractsResponse { contracts: vec![one] }), bytes);
    }
}
