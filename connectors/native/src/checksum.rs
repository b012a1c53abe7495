//! The checksum of blocks for any buffer, such as an engine's weights: it runs at the speed of memory.

use pyo3::prelude::*;
use weft_types::Checksum;

use crate::buffer::Readable;

/// The checksum of a contiguous buffer, in hexadecimal digits.
#[pyfunction]
pub(crate) fn checksum_of(py: Python<'_>, buffer: &Bound<'_, PyAny>) -> PyResult<String> {
    let buffer = Readable::whole(buffer)?;
    Ok(py.detach(|| Checksum::of(buffer.bytes()).to_string()))
}
