//! Weft block hash v1 for Python: the same function as the router's and the node's, so that they agree by construction.

use std::collections::HashMap;
use std::num::NonZero;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use weft_types::{BlockHash, Chained, ModelKey, Owner};

use crate::contract::Contract;
use crate::hashes;

/// Hashes blocks of tokens under one model key: a contract's, with an adapter and a cache salt, and if the weights have
/// changed since the engine attached, with another revision.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct BlockHasher {
    inner: weft_types::BlockHasher,
    owner: Owner,
}

#[pymethods]
impl BlockHasher {
    #[new]
    #[pyo3(signature = (contract, *, adapter="", salt="", revision=None))]
    fn new(contract: &Contract, adapter: &str, salt: &str, revision: Option<String>) -> Self {
        let mut key = ModelKey { adapter: adapter.into(), salt: salt.into(), ..contract.inner.model_key.clone() };
        if let Some(revision) = revision {
            key.revision = revision;
        }
        Self { inner: weft_types::BlockHasher::new(&key), owner: Owner::of_salt(salt) }
    }

    /// Tag of the tenant of these blocks, for `Client.of`.
    #[getter]
    fn owner(&self) -> [u8; Owner::LEN] {
        self.owner.to_bytes()
    }

    /// Hashes the full blocks of `tokens`, which follow `before` blocks whose last has the hash `parent` (`None` if the
    /// prompt begins here). `extra` has what else the KV of a block depends on: number of the block in `tokens` → keys
    /// in order of position.
    #[pyo3(signature = (tokens, *, before=0, parent=None, extra=None))]
    fn hash<'py>(
        &self,
        py: Python<'py>,
        tokens: Vec<u32>,
        before: usize,
        parent: Option<&[u8]>,
        extra: Option<HashMap<usize, Vec<Vec<u8>>>>,
    ) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        let mut parent = Chained::new(before, parent.map_or(Ok(BlockHash::ROOT), hashes::one)?);
        let extra = extra.unwrap_or_default();
        let size = self.inner.block_size().tokens();
        if let Some(number) = extra.keys().find(|number| **number > tokens.len() / size) {
            return Err(PyValueError::new_err(format!("extra keys for block {number}, which has no tokens")));
        }
        let blocks = py.detach(|| {
            let chunks = tokens.chunks_exact(size).enumerate();
            let hash = |(number, block): (usize, &[u32])| {
                let extra: &[Vec<u8>] = extra.get(&number).map_or(&[], Vec::as_slice);
                parent = self.inner.block(&parent, block, extra);
                parent.hash
            };
            chunks.map(hash).collect::<Vec<_>>()
        });
        Ok(hashes::to_python(py, &blocks))
    }

    /// Hashes the inner ends of one block, of which `tokens` are known: one for each `unit` of them. The other arguments
    /// are as for `hash`, with `extra` by the number of the unit.
    #[pyo3(signature = (tokens, unit, *, before, parent, extra))]
    fn inner_ends<'py>(
        &self,
        py: Python<'py>,
        tokens: Vec<u32>,
        unit: NonZero<usize>,
        before: usize,
        parent: Option<&[u8]>,
        extra: HashMap<usize, Vec<Vec<u8>>>,
    ) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        let parent = Chained::new(before, parent.map_or(Ok(BlockHash::ROOT), hashes::one)?);
        let extra = |number| extra.get(&number).cloned().unwrap_or_default();
        Ok(hashes::to_python(py, &py.detach(|| self.inner.inner_ends(&parent, &tokens, unit.get(), extra))))
    }

    /// Hashes blocks for which the engine gives names instead of tokens.
    fn named<'py>(&self, py: Python<'py>, names: &Bound<'py, PyAny>) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        let named = |name: PyResult<Bound<'_, PyAny>>| -> PyResult<BlockHash> {
            Ok(self.inner.named(name?.cast::<PyBytes>()?.as_bytes()))
        };
        let blocks: Vec<_> = names.try_iter()?.map(named).collect::<PyResult<_>>()?;
        Ok(hashes::to_python(py, &blocks))
    }
}
