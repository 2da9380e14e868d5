//! Finds out whether a call is made inside the `with` block of a transaction or of
//! `Session.batch`. `_base/block.py` collects the calls of such a block.

use concoord_convert::value::own_error;
use concoord_protocol::transaction::Flaw;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;

const MODULE: &str = "concoord._base.block";

/// Returns the transaction or batch whose `with` block this thread or task is in, if there is one.
pub(crate) fn open_block(py: Python<'_>) -> PyResult<Option<Bound<'_, PyAny>>> {
    static INHERITED: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    static OPEN: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    // Every call of a proxy runs this check, so it must be fast. Outside of a transaction, it runs
    // no Python code.
    if INHERITED.import(py, MODULE, "inherited_block")?.call0()?.is_none() {
        return Ok(None);
    }
    Ok(Some(OPEN.import(py, MODULE, "open_block")?.call0()?).filter(|block| !block.is_none()))
}

/// Fails inside the `with` block of a transaction. There, a call must join the transaction, and
/// can't be sent by itself.
pub(crate) fn check_outside(py: Python<'_>) -> PyResult<()> {
    if open_block(py)?.is_some() {
        let what = "a call in the background";
        py.import(MODULE)?.call_method1(intern!(py, "refuse_in_block"), (what,))?;
    }
    Ok(())
}

pub(crate) fn to_exception(py: Python<'_>, flaw: &Flaw) -> PyErr {
    if *flaw == Flaw::TooManyCalls {
        let words = format!("{flaw}. If they need not be atomic, use db.batch()");
        return own_error(py, "TooLargeError", words);
    }
    own_error(py, "TransactionError", flaw.to_string())
}
