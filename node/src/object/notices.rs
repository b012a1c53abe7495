//! The bucket's copies of notices, for nodes that share nothing else, and for a cluster that has only kept its bucket.

use bytes::Bytes;
use object_store::{Error, ObjectStoreExt as _};
use weft_types::codec::CONTROL_BYTES_MAX;

use super::Objects;
use super::failure::describe;

impl Objects {
    /// Reads those of this name, if there are any. The caller sets the deadline.
    pub(crate) async fn notices(&self, name: &str) -> Result<Option<Bytes>, String> {
        match self.store.get_range(&self.path(name), 0..CONTROL_BYTES_MAX as u64).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(describe(&error)),
        }
    }

    /// Replaces them.
    pub(crate) async fn put_notices(&self, name: &str, bytes: Vec<u8>) -> Result<(), String> {
        self.store.put(&self.path(name), bytes.into()).await.map(drop).map_err(|error| describe(&error))
    }
}
