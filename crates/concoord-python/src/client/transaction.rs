//! Finds the transaction whose block a call is made in. `_base/block.py` collects its calls.

use concoord_convert::value::own_error;
use concoord_protocol::transaction::Flaw;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

const MODULE: &str = "concoord._base.block";

/// Returns the open block of this thread or task.
pub(crate) fn open_block(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    static INHERITED: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    static OPEN: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    // Each call passes here. Outside of a block, this runs no Python code.
    if INHERITED.import(py, MODULE, "inherited_block")?.call0()?.is_none() {
        return Ok(None);
    }
    Ok(Some(OPEN.import(py, MODULE, "open_block")?.call0()?).filter(|block| !block.is_none()))
}

/// Fails in the block of a transaction, where a call must not be sent alone.
pub(crate) fn check_outside(py: Python<'_>) -> PyResult<()> {
    if open_block(py)?.is_some() {
        let what = "a batch, or a proxy that returns futures,";
        py.import(MODULE)?.call_method1(intern!(py, "refuse_in_block"), (what,))?;
    }
    Ok(())
}

pub(crate) fn to_exception(py: Python<'_>, flaw: &Flaw) -> PyErr {
    let class = if *flaw == Flaw::TooManyCalls { "TooLargeError" } else { "TransactionError" };
    own_error(py, class, flaw.to_string())
}
