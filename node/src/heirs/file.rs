//! This node's records about heirs, in its state directory. A change takes effect only once it is synced.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use weft_service::files::replace;
use weft_types::ContractId;

use super::record::HeirRecord;

const NAME: &str = "heirs.json";

/// Most records: 4,096, years of a new model every day. Beyond that, the oldest without a claim is dropped. A claim
/// never is: the new record is refused instead.
const RECORDS_MAX: usize = 4096;

/// The oldest first.
type Records = Vec<(ContractId, HeirRecord)>;

/// The records, in memory and in a file.
#[derive(Debug)]
pub(super) struct HeirFile {
    folder: PathBuf,
    /// An error if the file cannot be read. It may name heirs, so it is not replaced.
    records: Result<Arc<Mutex<Records>>, String>,
}

impl HeirFile {
    pub(super) fn open(state_dir: &Path) -> Self {
        let file = state_dir.join(NAME);
        let records = match fs::read(&file).and_then(|text| serde_json::from_slice(&text).map_err(io::Error::from)) {
            Ok(records) => Ok(Arc::new(Mutex::new(records))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Arc::default()),
            Err(error) => Err(format!(
                "cannot read {}: {error}; restore it, or clear the cache and delete it, then restart the node",
                file.display()
            )),
        };
        Self { folder: state_dir.to_owned(), records }
    }

    pub(super) async fn get(&self, contract: ContractId) -> Result<Option<HeirRecord>, String> {
        let records = self.records.as_ref()?.lock().await;
        Ok(find(&records, contract))
    }

    /// Changes a record atomically, and returns it. A missing one counts as [`HeirRecord::Unused`].
    pub(super) async fn update(
        &self,
        contract: ContractId,
        change: impl FnOnce(HeirRecord) -> HeirRecord,
    ) -> Result<HeirRecord, String> {
        let mut records = self.records.clone()?.lock_owned().await;
        let before = find(&records, contract);
        let after = change(before.clone().unwrap_or(HeirRecord::Unused));
        if before.as_ref() == Some(&after) {
            return Ok(after);
        }
        let mut next = records.clone();
        next.retain(|(known, _)| *known != contract);
        if next.len() >= RECORDS_MAX {
            let oldest = next.iter().position(|(_, record)| record.digest().is_none());
            next.remove(oldest.ok_or_else(|| format!("{NAME} has {RECORDS_MAX} heirs, which is the limit"))?);
        }
        next.push((contract, after.clone()));
        let folder = self.folder.clone();
        // The thread keeps the lock, so that file and memory agree even if the caller stops waiting.
        let written = spawn_blocking(move || {
            replace(&folder.join(NAME), &serde_json::to_vec(&next)?, 0o644)?;
            File::open(folder)?.sync_all()?;
            *records = next;
            Ok(after)
        });
        let written = written.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(|error| format!("cannot write {NAME} in {}: {error}", self.folder.display()))
    }
}

fn find(records: &Records, contract: ContractId) -> Option<HeirRecord> {
    records.iter().find(|(known, _)| *known == contract).map(|(_, record)| record.clone())
}
