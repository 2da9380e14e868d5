//! The parts of an object's record, as Rust and Python pass them to each other.

use pyo3::prelude::*;

use super::extra_records::ExtraRecords;

/// Everything that is stored in the record of one object. `_concoord.pyi` describes the attributes.
#[pyclass(frozen, get_all, module = "concoord._concoord")]
pub(crate) struct Contents {
    pub(crate) instance: Py<PyAny>,
    pub(crate) waits: Option<Py<PyAny>>,
    pub(crate) sessions_seen: u64,
    pub(crate) extra_records: Option<Py<PyAny>>,
}

#[pymethods]
impl Contents {
    #[new]
    #[pyo3(signature = (instance, waits, sessions_seen = 0, extra_records = None))]
    const fn new(
        instance: Py<PyAny>,
        waits: Option<Py<PyAny>>,
        sessions_seen: u64,
        extra_records: Option<Py<PyAny>>,
    ) -> Self {
        Self { instance, waits, sessions_seen, extra_records }
    }
}

impl Contents {
    pub(crate) fn read_extra_records(&self, py: Python<'_>) -> PyResult<ExtraRecords> {
        match &self.extra_records {
            Some(listed) => listed.extract(py),
            None => Ok(ExtraRecords::default()),
        }
    }
}
