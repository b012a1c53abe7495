//! Asks the node which of two layouts an engine's deployment uses.

use std::path::PathBuf;

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::Builder;
use weft_node_client::ChooseLayout;

use crate::contract::Contract;

/// Whether the engine should attach with the `newest` contract, and not with the `former`; `None` if no node says.
#[pyfunction]
pub(crate) fn chooses_newest(
    py: Python<'_>,
    socket: PathBuf,
    newest: &Contract,
    former: &Contract,
) -> PyResult<Option<bool>> {
    let contracts = ChooseLayout { newest: newest.inner.id(), former: former.inner.id() };
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| PyRuntimeError::new_err(format!("cannot ask the node: {error}")))?;
    Ok(py.detach(move || runtime.block_on(weft_node_client::chooses_newest(&socket, contracts))))
}
