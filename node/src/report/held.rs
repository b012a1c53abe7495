//! What the directory should list for a holder, whatever was reported of it.

use weft_index::Change;
use weft_types::IndexKey;

/// The keys that a holder lists, and their changes.
pub trait Held: Send + Sync {
    /// Changes since the last call; `None` if there were too many to keep. Then only [`Held::cut`] shows the state.
    fn take_changes(&self) -> Option<Vec<Change>>;

    /// Passes all keys to `each`, and takes the changes since the last call. For each key, both are consistent with each
    /// other. `None` if there were too many changes to keep.
    fn cut(&self, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Change>>;
}
