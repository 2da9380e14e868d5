//! Shows the warnings that have come with a reply.

use pyo3::prelude::*;

/// Raises an exception if a filter of the program turns a warning into one.
pub(super) fn show(py: Python<'_>, warnings: &[String]) -> PyResult<()> {
    if !warnings.is_empty() {
        py.import("concoord._base.program_warnings")?.call_method1("show", (warnings,))?;
    }
    Ok(())
}
