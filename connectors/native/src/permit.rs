//! The right to copy some pages of an engine, which the engine can take back at any time.

use parking_lot::{Condvar, Mutex};
use pyo3::import_exception;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

import_exception!(concurrent.futures, CancelledError);

/// Once it is revoked and not in use, nothing touches its pages any more. One thread uses it; any may revoke it.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug, Default)]
pub(crate) struct Permit {
    state: Mutex<State>,
    unused: Condvar,
}

#[derive(Debug, Default)]
struct State {
    is_revoked: bool,
    is_in_use: bool,
}

#[pymethods]
impl Permit {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    fn __enter__(&self) -> PyResult<()> {
        if self.enter() { Ok(()) } else { Err(CancelledError::new_err("the engine has taken its pages back")) }
    }

    #[pyo3(signature = (*_exception))]
    fn __exit__(&self, _exception: &Bound<'_, PyTuple>) {
        self.leave();
    }

    /// Lets no further use begin.
    fn revoke(&self) {
        self.state.lock().is_revoked = true;
    }

    /// Whether it was revoked.
    #[getter]
    fn revoked(&self) -> bool {
        self.state.lock().is_revoked
    }

    /// Whether pages are being copied.
    #[getter]
    fn in_use(&self) -> bool {
        self.state.lock().is_in_use
    }

    /// Waits until it is not in use.
    fn wait(&self, py: Python<'_>) {
        py.detach(|| self.unused.wait_while(&mut self.state.lock(), |state| state.is_in_use));
    }
}

/// A use of a permit, until this is dropped.
pub(crate) struct Use<'a>(&'a Permit);

impl Permit {
    /// Begins a use, unless the permit is revoked.
    pub(crate) fn begin_use(&self) -> Option<Use<'_>> {
        self.enter().then(|| Use(self))
    }

    fn enter(&self) -> bool {
        let mut state = self.state.lock();
        state.is_in_use = !state.is_revoked;
        state.is_in_use
    }

    fn leave(&self) {
        self.state.lock().is_in_use = false;
        self.unused.notify_all();
    }
}

impl Drop for Use<'_> {
    fn drop(&mut self) {
        self.0.leave();
    }
}
