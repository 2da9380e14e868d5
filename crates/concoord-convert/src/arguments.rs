//! The arguments of a call, as Python objects.

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};

/// The arguments of a call.
#[derive(Clone, FromPyObject)]
pub struct Arguments<'py> {
    /// The positional arguments.
    pub args: Bound<'py, PyTuple>,
    /// The keyword arguments.
    pub kwargs: Option<Bound<'py, PyDict>>,
}

impl<'py> Arguments<'py> {
    /// Returns the arguments of a call that has none.
    pub fn none(py: Python<'py>) -> Self {
        Self { args: PyTuple::empty(py), kwargs: None }
    }

    /// Returns the token of the interpreter.
    pub fn py(&self) -> Python<'py> {
        self.args.py()
    }

    /// Calls a function with these arguments.
    pub fn pass_to(self, function: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        function.call(self.args, self.kwargs.as_ref())
    }
}
