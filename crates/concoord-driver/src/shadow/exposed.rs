//! Exposes shadows to Python, for tests and benchmarks. `_concoord.pyi` describes the methods.

use concoord_pickle::patched;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use super::{Saved, Savepoint, Shadow, Shapes, Tools};
use crate::pickling::parts::Layouts;
use crate::pickling::plain::Plain;
use crate::python::host::{Any, Host, ShadowHost};

#[pyclass(name = "Shadow", module = "concoord._concoord")]
pub(crate) struct ExposedShadow {
    shared: Shared,
    shadow: Shadow,
}

struct Shared {
    host: Host,
    shadow_host: ShadowHost,
    layouts: Layouts,
    shapes: Shapes,
}

impl Shared {
    const fn tools<'py>(&self, py: Python<'py>) -> Tools<'_, 'py> {
        let plain = Plain { layouts: &self.layouts, host: &self.host };
        Tools { py, host: &self.shadow_host, shapes: &self.shapes, plain }
    }
}

#[pymethods]
impl ExposedShadow {
    #[new]
    fn new(
        py: Python<'_>,
        host: Host,
        shadow_host: ShadowHost,
        roots: Vec<Any<'_>>,
    ) -> PyResult<Self> {
        let shared =
            Shared { host, shadow_host, layouts: Layouts::default(), shapes: Shapes::default() };
        let mut shadow = Shadow::new(shared.tools(py))?;
        shadow.savepoint(shared.tools(py), &roots)?;
        shadow.accept();
        Ok(Self { shared, shadow })
    }

    fn savepoint<'py>(&mut self, py: Python<'py>, roots: Vec<Any<'py>>) -> PyResult<Savepoint> {
        self.shadow.savepoint(self.shared.tools(py), &roots)
    }

    #[pyo3(signature = (savepoint = None))]
    fn undo<'py>(
        &mut self,
        py: Python<'py>,
        savepoint: Option<Savepoint>,
    ) -> PyResult<Vec<Any<'py>>> {
        self.shadow.undo(self.shared.tools(py), savepoint.unwrap_or(Savepoint::SAVED))
    }

    fn save<'py>(
        &mut self,
        py: Python<'py>,
        roots: Vec<Any<'py>>,
    ) -> PyResult<(bool, Bound<'py, PyBytes>)> {
        let (is_whole, bytes) = match self.shadow.prepare(self.shared.tools(py), &roots)? {
            Saved::Unchanged => (false, Vec::new()),
            Saved::Whole(record) => (true, record),
            Saved::Patch(patch) => (false, patch),
        };
        self.shadow.accept();
        Ok((is_whole, PyBytes::new(py, &bytes)))
    }
}

#[pyfunction]
pub(crate) fn whole_pickle<'py>(py: Python<'py>, record: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
    Ok(PyBytes::new(py, &patched::whole(record)?))
}

#[pyfunction]
pub(crate) fn compact_record<'py>(py: Python<'py>, record: &[u8]) -> PyResult<Bound<'py, PyBytes>> {
    Ok(PyBytes::new(py, &patched::compact(record)?))
}
