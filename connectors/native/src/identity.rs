//! An engine's identity, as Python states it.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyMapping;
use weft_node_client::UnidentifiedReason;

/// All that an engine's KV bytes depend on: a digest, and the settings that it covers.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) inner: weft_node_client::Identity,
    pub(crate) former: Option<String>,
}

#[pymethods]
impl Identity {
    #[new]
    #[pyo3(signature = (digest, settings, *, may_inherit, former=None))]
    fn new(
        digest: String,
        settings: &Bound<'_, PyMapping>,
        may_inherit: bool,
        former: Option<String>,
    ) -> PyResult<Self> {
        let settings: Vec<(String, String)> = settings.items()?.extract()?;
        let stated = weft_node_client::Identity { digest, settings: settings.into_iter().collect(), may_inherit };
        let inner = stated.checked().map_err(|error| PyValueError::new_err(error.to_string()))?;
        if let Some(former) = &former {
            weft_node_client::Identity::check_digest(former)
                .map_err(|error| PyValueError::new_err(error.to_string()))?;
        }
        Ok(Self { inner, former })
    }

    /// The digest.
    #[getter]
    fn digest(&self) -> &str {
        &self.inner.digest
    }
}

/// Parses why a request could not be identified.
pub(crate) fn reason(name: &str) -> PyResult<UnidentifiedReason> {
    match name {
        "weights" => Ok(UnidentifiedReason::Weights),
        "adapter" => Ok(UnidentifiedReason::Adapter),
        "media" => Ok(UnidentifiedReason::Media),
        "embeddings" => Ok(UnidentifiedReason::Embeddings),
        "streamed_input" => Ok(UnidentifiedReason::StreamedInput),
        "stale_cache" => Ok(UnidentifiedReason::StaleCache),
        _ => Err(PyValueError::new_err(format!(
            "'{name}' is not a reason: expected weights, adapter, media, embeddings, streamed_input or stale_cache"
        ))),
    }
}
