//! The bucket's copy of the notices, for nodes that share nothing else, and for a cluster that has only kept its bucket.

use bytes::Bytes;
use object_store::{Error, ObjectStoreExt as _};
use weft_types::codec::CONTROL_BYTES_MAX;

use super::Objects;
use super::failure::describe;

const NAME: &str = "weft-notices";

impl Objects {
    /// Reads them, if there are any. The caller sets the deadline.
    pub(crate) async fn notices(&self) -> Result<Option<Bytes>, String> {
        match self.store.get_range(&self.path(NAME), 0..CONTROL_BYTES_MAX as u64).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(describe(&error)),
        }
    }

    /// Replaces them.
    pub(crate) async fn put_notices(&self, bytes: Vec<u8>) -> Result<(), String> {
        self.store.put(&self.path(NAME), bytes.into()).await.map(drop).map_err(|error| describe(&error))
    }
}
