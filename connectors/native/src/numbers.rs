//! Where the slots of a store have numbers, as Python describes it.

use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use weft_node_client::{NumberType, Numbers};

/// For each slot of a store in turn: the first byte, the end, and PyTorch's name of the type of each run of numbers.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct NumberLayouts(pub(crate) Arc<Numbers>);

#[pymethods]
impl NumberLayouts {
    #[new]
    fn new(slots: Vec<Vec<(usize, usize, String)>>) -> PyResult<Self> {
        let run = |(start, end, name): (usize, usize, String)| match name.parse::<NumberType>() {
            Ok(kind) => Ok((start..end, kind)),
            Err(error) => Err(PyValueError::new_err(error.to_string())),
        };
        let slots = slots.into_iter().map(|runs| runs.into_iter().map(run).collect()).collect::<PyResult<_>>()?;
        Ok(Self(Arc::new(Numbers(slots))))
    }
}
