//! What an undo needs to take back an edit (`concoord.edit`).
//!
//! A method may change any part of its object, so its undo needs a
//! [copy of the whole state](super::before_image). An edit replaces only a few values, so its undo
//! just puts these values back. That needs no pickle, and costs no more for a large object.
//!
//! That suffices only if no method runs between the edit and its undo, because the old values may
//! share parts with the new ones. So a transaction with other calls than edits copies the whole state.

use std::sync::Arc;

use pyo3::prelude::*;

use crate::base::classes::Key;
use crate::base::object::Object;
use crate::formats::extra_records::ExtraRecords;
use crate::objects::table::Objects;

pub(super) struct EditImage {
    object: Arc<Object>,
    /// The old values with their paths. `_host/editing/changing.py` creates and reads this value.
    replaced: Py<PyAny>,
    /// Describes the index entries and each `SortedDict` that the object had before the edit. The
    /// savepoint restores their records.
    extra_records: ExtraRecords,
}

impl EditImage {
    pub(super) fn new(
        object: &Arc<Object>,
        extra_records: ExtraRecords,
        replaced: Py<PyAny>,
    ) -> Self {
        Self { object: Arc::clone(object), replaced, extra_records }
    }

    pub(super) fn key(&self) -> &Key {
        &self.object.key
    }

    /// Undoes the edit. All later edits of the object must be undone already.
    pub(super) fn restore(&self, py: Python<'_>, objects: &Objects) -> PyResult<()> {
        let instance = self.object.instance(py).expect("an edited object exists");
        self.object.with_extra_records(|extra| extra.clone_from(&self.extra_records));
        objects.host().undo_edit(py, &instance, &self.replaced)
    }
}
