//! A finalizer that knows whether an exception is being raised.

use pyo3::prelude::*;

/// Calls a function when it is dropped, with `True` if an exception is being raised.
// Python hides that exception from `__del__`.
#[pyclass(module = "millpond._native", frozen)]
#[derive(Debug)]
pub(crate) struct OnDrop(Py<PyAny>);

#[pymethods]
impl OnDrop {
    #[new]
    const fn new(function: Py<PyAny>) -> Self {
        Self(function)
    }
}

impl Drop for OnDrop {
    fn drop(&mut self) {
        Python::try_attach(|py| {
            let raised = PyErr::take(py);
            if let Err(error) = self.0.call1(py, (raised.is_some(),)) {
                error.write_unraisable(py, None);
            }
            if let Some(raised) = raised {
                raised.restore(py);
            }
        });
    }
}
