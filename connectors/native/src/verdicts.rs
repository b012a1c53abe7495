//! A node's verdicts, as Python reads them.

use std::collections::HashSet;
use std::sync::Arc;

use pyo3::prelude::*;
use weft_node_client::Standing;

/// Blocks, by the first 8 bytes of their hashes.
type Names = HashSet<[u8; 8]>;

/// Which blocks an engine has to avoid or to check, and what it may do.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct Verdicts {
    pub(crate) inner: Arc<weft_node_client::Verdicts>,
    /// Grows with each change.
    #[pyo3(get)]
    pub(crate) number: u64,
}

#[pymethods]
impl Verdicts {
    /// The wrong, the disputed and the doubted blocks.
    #[getter]
    fn blocks(&self) -> (Names, Names, Names) {
        let names = |blocks: &[u64]| blocks.iter().map(|name| name.to_le_bytes()).collect();
        (names(&self.inner.wrong), names(&self.inner.disputed), names(&self.inner.doubted))
    }

    /// Whether the engine may load blocks.
    #[getter]
    fn may_load(&self) -> bool {
        !matches!(self.inner.standing, Standing::Apart(_))
    }

    /// Why it may not store any; `None` if it may.
    #[getter]
    fn fault(&self) -> Option<&str> {
        match &self.inner.standing {
            Standing::Trusted => None,
            Standing::LoadsOnly(reason) | Standing::Apart(reason) => Some(reason),
        }
    }
}
