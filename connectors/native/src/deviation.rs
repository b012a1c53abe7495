//! Compares computed KV with stored KV, without the interpreter lock.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use weft_node_client::NumberType;

use crate::buffer::Readable;

/// The deviation of each row of two equally large matrices of bytes. `kind` is PyTorch's name of the type of their numbers.
#[pyfunction]
pub(crate) fn deviations_of(
    py: Python<'_>,
    computed: &Bound<'_, PyAny>,
    stored: &Bound<'_, PyAny>,
    kind: &str,
) -> PyResult<Vec<f64>> {
    let kind = kind.parse::<NumberType>().map_err(|error| PyValueError::new_err(error.to_string()))?;
    let rows = computed.len()?;
    let computed = Readable::whole(computed)?;
    let stored = Readable::of(stored, computed.bytes().len())?;
    let row_bytes = (computed.bytes().len() / rows.max(1)).max(1);
    let pairs = computed.bytes().chunks(row_bytes).zip(stored.bytes().chunks(row_bytes));
    Ok(py.detach(|| pairs.map(|(ours, theirs)| kind.deviation(ours, theirs)).collect()))
}
