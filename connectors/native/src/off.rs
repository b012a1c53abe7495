//! Tells the node that this engine runs without weft.

use std::path::PathBuf;

use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use tokio::runtime::Builder;
use weft_node_client::Serving;
use weft_types::{EndpointId, Incarnation};

use crate::client::boot_counter;

/// Tells the node behind `socket` that the connector of this engine has turned itself off, and why, for as long as this
/// process lives. Returns at once: a thread connects, and does so again when the node was away.
/// With `url` and `models`, the node registers the engine, so that routers send it requests.
#[pyfunction]
#[pyo3(signature = (socket, endpoint, reason, *, url=None, models=vec![]))]
pub(crate) fn report_off(
    socket: PathBuf,
    endpoint: &str,
    reason: String,
    url: Option<String>,
    models: Vec<String>,
) -> PyResult<()> {
    let endpoint: EndpointId = endpoint.parse().map_err(|error| PyValueError::new_err(format!("endpoint: {error}")))?;
    let failed = |error: std::io::Error| PyRuntimeError::new_err(format!("cannot start a thread: {error}"));
    let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let incarnation = Incarnation::new(boot_counter());
    let serving = url.map(|url| Serving { incarnation, url, models });
    let work = move || runtime.block_on(weft_node_client::report_off(socket, endpoint, reason, serving));
    std::thread::Builder::new().name("weft-off".to_owned()).spawn(work).map_err(failed)?;
    Ok(())
}
