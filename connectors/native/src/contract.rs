//! An engine's contract, as Python states it.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use weft_types::{BlockSize, HitRule, ModelKey, Part};

/// What engines must have in common to share KV bytes: model, weights, layout, block size, and which ranks have which
/// part of a block.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct Contract {
    pub(crate) inner: weft_types::Contract,
}

#[pymethods]
impl Contract {
    #[new]
    #[pyo3(signature = (*, model, revision, layout, block_tokens, parts, aliases=vec![]))]
    fn new(
        model: String,
        revision: String,
        layout: String,
        block_tokens: u32,
        parts: Vec<(u64, Vec<u16>)>,
        aliases: Vec<String>,
    ) -> PyResult<Self> {
        let block_tokens = BlockSize::new(block_tokens)
            .ok_or_else(|| PyValueError::new_err("block_tokens is 0: expected the number of tokens in a block"))?;
        if parts.is_empty() || parts.iter().any(|(bytes, _)| *bytes == 0) {
            return Err(PyValueError::new_err(
                "a block has no parts, or a part of 0 bytes: expected the size of each part",
            ));
        }
        HitRule::parse(&layout).map_err(|error| PyValueError::new_err(error.to_string()))?;
        let model_key = ModelKey { model, revision, adapter: String::new(), salt: String::new(), layout, block_tokens };
        let parts = parts.into_iter().map(|(bytes, ranks)| Part { bytes, ranks }).collect();
        Ok(Self { inner: weft_types::Contract { model_key, parts, aliases, ..Default::default() } })
    }

    /// Bytes of a block with all of its parts.
    #[getter]
    fn block_bytes(&self) -> u64 {
        self.inner.block_bytes()
    }

    /// Bytes that a rank has of every block. Raises when it has no part, or several.
    pub(crate) fn rank_bytes(&self, rank: u16) -> PyResult<usize> {
        let share = self.inner.share_of(rank).map_err(|error| PyValueError::new_err(error.to_string()))?;
        Ok(usize::try_from(share.bytes.end - share.bytes.start)?)
    }

    /// Tokens of a block.
    #[getter]
    fn block_tokens(&self) -> u32 {
        self.inner.model_key.block_tokens.get()
    }

    fn __repr__(&self) -> String {
        let key = &self.inner.model_key;
        format!(
            "Contract(model={:?}, revision={:?}, layout={:?}, block_tokens={}, parts={:?})",
            key.model,
            key.revision,
            key.layout,
            key.block_tokens.get(),
            self.inner.parts.iter().map(|part| (part.bytes, &part.ranks)).collect::<Vec<_>>(),
        )
    }
}
