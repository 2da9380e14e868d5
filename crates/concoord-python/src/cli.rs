//! The `concoord` command of the Python package.

use std::ffi::OsString;
use std::path::PathBuf;

use pyo3::prelude::*;

/// Runs the command line and returns its exit code. `arguments` starts with the program's name.
/// `python` is the interpreter for workers.
#[pyfunction]
#[pyo3(signature = (arguments, python, /))]
pub(crate) fn run(py: Python<'_>, arguments: Vec<OsString>, python: PathBuf) -> u8 {
    py.detach(|| concoord_cli::main(arguments, Some(python)))
}
