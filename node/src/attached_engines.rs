//! The attached engines, and those that run without weft, as the admin port, metrics and operators' commands show them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use weft_attach::Identity;
use weft_types::{Checksum, Contract, EndpointId, EndpointSpec};

use crate::identities::{EngineIdentity, Identities};
use crate::notices::EngineStart;
use crate::report::DeviceHeld;

/// Bytes of settings in an answer to operators: 2 MiB, half of a message, and enough for a hundred engines. Further
/// engines are shown without theirs.
const SETTINGS_BYTES_MAX: usize = 2 << 20;

/// Attached engines, by session. There are no more than connections.
#[derive(Debug, Default)]
pub(crate) struct AttachedEngines {
    engines: Mutex<BTreeMap<u64, Entry>>,
    /// Engines whose connector has turned itself off, with the reason.
    off: Mutex<BTreeMap<u64, (EndpointId, String)>>,
    /// Engines, or ranks of them, whose verification has failed, with what differed.
    mismatches: Mutex<BTreeMap<u64, (EndpointId, String)>>,
}

#[derive(Debug)]
struct Entry {
    start: Arc<EngineStart>,
    /// See [`crate::healing::Judgement::dispute_of`].
    dispute: Option<String>,
    contract: Contract,
    /// The revision that it is listed with.
    revision: String,
    /// The settings of its identity.
    settings: BTreeMap<String, String>,
    block_bytes: u64,
    device: Arc<Mutex<DeviceHeld>>,
}

impl AttachedEngines {
    /// Adds an engine that was admitted.
    pub(crate) fn insert(
        &self,
        spec: &EndpointSpec,
        session: u64,
        contract: &Contract,
        device: &Arc<Mutex<DeviceHeld>>,
    ) {
        let entry = Entry {
            start: Arc::new(EngineStart { endpoint: spec.id.clone(), incarnation: spec.incarnation }),
            dispute: None,
            contract: contract.clone(),
            revision: contract.model_key.revision.clone(),
            settings: BTreeMap::new(),
            block_bytes: contract.block_bytes(),
            device: Arc::clone(device),
        };
        self.engines.lock().insert(session, entry);
    }

    /// Adds an engine whose connector has turned itself off.
    pub(crate) fn insert_off(&self, session: u64, endpoint: EndpointId, reason: String) {
        self.off.lock().insert(session, (endpoint, reason));
    }

    /// Removes an engine.
    pub(crate) fn remove(&self, session: u64) {
        self.engines.lock().remove(&session);
        self.off.lock().remove(&session);
        self.mismatches.lock().remove(&session);
    }

    /// Records the settings of a new identity, which ends the session's mismatch.
    pub(crate) fn identify(&self, session: u64, settings: BTreeMap<String, String>) {
        self.mismatches.lock().remove(&session);
        if let Some(entry) = self.engines.lock().get_mut(&session) {
            entry.settings = settings;
        }
    }

    /// Records the revision that an engine is listed with.
    pub(crate) fn revise(&self, session: u64, revision: &str) {
        if let Some(entry) = self.engines.lock().get_mut(&session) {
            revision.clone_into(&mut entry.revision);
        }
    }

    /// Records a failed verification. Returns whether the session had none.
    pub(crate) fn insert_mismatch(&self, session: u64, endpoint: EndpointId, description: String) -> bool {
        self.mismatches.lock().insert(session, (endpoint, description)).is_none()
    }

    /// Records whether an engine disagrees with others.
    pub(crate) fn set_dispute(&self, session: u64, dispute: Option<String>) {
        if let Some(entry) = self.engines.lock().get_mut(&session) {
            entry.dispute = dispute;
        }
    }

    /// All attached engines.
    pub(crate) fn starts(&self) -> Vec<EngineStart> {
        self.engines.lock().values().map(|entry| EngineStart::clone(&entry.start)).collect()
    }

    /// The latest engine with this name.
    pub(crate) fn start_of(&self, endpoint: &EndpointId) -> Option<Arc<EngineStart>> {
        let engines = self.engines.lock();
        engines.values().rev().find(|entry| entry.start.endpoint == *endpoint).map(|entry| Arc::clone(&entry.start))
    }

    /// Engines that compute other KV than is stored, or than other engines do, with what differed.
    pub(crate) fn mismatches(&self) -> BTreeMap<EndpointId, String> {
        let mut all: BTreeMap<_, _> = self.mismatches.lock().values().cloned().collect();
        let engines = self.engines.lock();
        all.extend(engines.values().filter_map(|entry| Some((entry.start.endpoint.clone(), entry.dispute.clone()?))));
        all
    }

    /// For each engine that stores blocks: its name, its model, and a number that those have in common that share them.
    pub(crate) fn caches(&self) -> Vec<(EndpointId, String, u32)> {
        let mut caches = Vec::new();
        for Entry { start, contract, revision, .. } in
            self.engines.lock().values().filter(|entry| entry.block_bytes > 0)
        {
            let own = if revision == Identity::PRIVATE { start.endpoint.to_string() } else { String::new() };
            let number = Checksum::of(format!("{} {revision} {own}", contract.id()).as_bytes()).get() as u32;
            caches.push((start.endpoint.clone(), contract.model_key.model.clone(), number));
        }
        caches
    }

    /// The identities of the engines that store blocks.
    pub(crate) fn identities(&self) -> Identities {
        let off = self.off();
        let mut engines = Vec::new();
        let mut bytes = 0;
        for entry in self.engines.lock().values() {
            if entry.block_bytes == 0 || off.contains_key(&entry.start.endpoint) {
                continue;
            }
            bytes += weft_types::codec::encode(&entry.settings).len();
            engines.push(EngineIdentity {
                endpoint: entry.start.endpoint.clone(),
                contract: entry.contract.clone(),
                revision: entry.revision.clone(),
                settings: if bytes <= SETTINGS_BYTES_MAX { entry.settings.clone() } else { BTreeMap::new() },
            });
        }
        Identities { engines, mismatches: self.mismatches() }
    }

    /// Why the connectors of engines have turned themselves off.
    pub(crate) fn off(&self) -> BTreeMap<EndpointId, String> {
        self.off.lock().values().cloned().collect()
    }

    /// Number of blocks, and their bytes, that all engines report to hold in device memory.
    pub(crate) fn device_held(&self) -> (u64, u64) {
        let engines = self.engines.lock();
        let held = engines.values().map(|entry| (entry.device.lock().len() as u64, entry.block_bytes));
        held.fold((0, 0), |(blocks, bytes), (more, block_bytes)| (blocks + more, bytes + more * block_bytes))
    }

    /// Number of blocks that each engine reports to hold in device memory.
    pub(crate) fn devices(&self) -> BTreeMap<EndpointId, u64> {
        let engines = self.engines.lock();
        engines.values().map(|entry| (entry.start.endpoint.clone(), entry.device.lock().len() as u64)).collect()
    }

    /// State for the admin port.
    pub(crate) fn state(&self) -> Value {
        let mut engines = Vec::new();
        for entry in self.engines.lock().values() {
            engines.push(json!({
                "endpoint": entry.start.endpoint.to_string(),
                "contract": entry.contract.id().to_string(),
                "revision": entry.revision,
                "device_blocks": entry.device.lock().len(),
            }));
        }
        engines.into()
    }
}
