//! The bucket's record about the heir of a contract, for nodes that share nothing else. It is a small object that is
//! created once, and that the node does not interpret here.

use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt as _, PutMode};
use tokio::time::sleep;
use weft_types::ContractId;

use super::Objects;
use super::failure::describe;

/// Bytes read of a record: twice what the longest digest takes.
const READ_MAX: u64 = 1024;

/// Interval for checking whether the first listing of the bucket has ended.
const LISTED_PAUSE: Duration = Duration::from_millis(20);

impl Objects {
    /// Reads the record, if there is one. The caller sets the deadline, as for the other methods here.
    pub(crate) async fn heir(&self, contract: ContractId) -> Result<Option<Bytes>, String> {
        match self.store.get_range(&self.heir_path(contract), 0..READ_MAX).await {
            Ok(record) => Ok(Some(record)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(describe(&error)),
        }
    }

    /// Creates the record, unless there is one.
    pub(crate) async fn create_heir(&self, contract: ContractId, record: Vec<u8>) -> Result<(), String> {
        match self.store.put_opts(&self.heir_path(contract), record.into(), PutMode::Create.into()).await {
            Ok(_) | Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(()),
            Err(error) => Err(describe(&error)),
        }
    }

    /// Whether the bucket has blocks of a contract. If it has none, this waits until all of it has been listed.
    pub(crate) async fn has_contract(&self, contract: ContractId) -> Result<bool, String> {
        let is_known = || !self.packs.read().with(&[contract.checksum()], None).is_empty();
        while !is_known() {
            if self.packs.read().complete {
                return self.learn().await.map(|()| is_known());
            }
            sleep(LISTED_PAUSE).await;
        }
        Ok(true)
    }

    fn heir_path(&self, contract: ContractId) -> Path {
        self.path(&format!("weft-heir-{contract}.json"))
    }
}
