//! [`IndexReader`]: lookups from any thread, concurrently with the writer.

use std::fmt;
use std::sync::Arc;

use weft_types::IndexKey;

use crate::estimate::{self, Sighting};
use crate::shared::Shared;
use crate::walk::{self, Match};

/// Reads an index. Clone is cheap, and all clones read the same index.
///
/// Lookups never wait for the writer. If the index changes during a lookup, the answer reflects the state of each block
/// at some moment of the lookup.
#[derive(Clone)]
pub struct IndexReader(pub(crate) Arc<Shared>);

impl IndexReader {
    /// Returns how many leading blocks of `prefix` each holder has, up to the first one that it lacks. Sorted by this
    /// number, highest first, then by holder.
    #[must_use]
    pub fn leading(&self, prefix: &[IndexKey]) -> Vec<Match> {
        walk::leading(&self.0, prefix)
    }

    /// Like [`IndexReader::leading`], but a [sampled](crate::Level) holder counts up to its last leading landmark.
    #[must_use]
    pub fn estimate(&self, prefix: &[IndexKey]) -> Vec<Match> {
        estimate::estimate(&self.0, prefix)
    }

    /// The [sampled](crate::Level) holders that may have the first block of `span`. If a holder lists nothing of the
    /// span, the last landmark of the blocks `before` it counts.
    #[must_use]
    pub fn sightings(&self, before: &[IndexKey], span: &[IndexKey]) -> Vec<Sighting> {
        estimate::sightings(&self.0, before, span)
    }
}

impl fmt::Debug for IndexReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IndexReader").finish_non_exhaustive()
    }
}
