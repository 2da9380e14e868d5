//! Shows the warnings that a replica has sent with a reply, as Python warnings.

use pyo3::prelude::*;

/// Issues each text as a Python warning. Fails if the program's warning filters turn a warning into
/// an exception.
pub(super) fn show(py: Python<'_>, warnings: &[String]) -> PyResult<()> {
    if !warnings.is_empty() {
        py.import("concoord._base.program_warnings")?.call_method1("show", (warnings,))?;
    }
    Ok(())
}
