//! Collects the parked calls that a step has ended, in the order in which it did.

use std::sync::Arc;

use concoord_protocol::call::{CallId, SessionId};
use pyo3::prelude::*;

use crate::driver::classes::Key;
use crate::driver::exclusive::Exclusive;
use crate::driver::object::Object;
use crate::driver::python::Host;

pub(crate) struct WokenCall {
    pub(crate) id: CallId,
    pub(crate) key: Key,
    pub(crate) method: String,
    /// Its result, or its exception.
    pub(crate) value: Py<PyAny>,
}

#[derive(Default)]
struct Lists {
    /// The results of these are copies, so they follow no later change of an object.
    detached: Vec<WokenCall>,
    later: Vec<WokenCall>,
    /// The one object whose waits may have further ones.
    source: Option<Arc<Object>>,
}

#[derive(Default)]
pub(crate) struct Woken(Exclusive<Lists>);

impl Woken {
    /// The waits of this object may end calls next.
    pub(super) fn watch(&self, py: Python<'_>, host: &Host, object: &Arc<Object>) -> PyResult<()> {
        self.collect(py, host, Some(&object.key))?;
        self.0.lock().source = Some(Arc::clone(object));
        Ok(())
    }

    /// Takes the calls from the watched object, unless the step `stays` there.
    pub(crate) fn collect(&self, py: Python<'_>, host: &Host, stays: Option<&Key>) -> PyResult<()> {
        let Some(object) = self.0.lock().source.take_if(|it| Some(&it.key) != stays) else {
            return Ok(());
        };
        for (session, sequence, method, value) in object.ask(py, |it| host.take_woken(py, &it))? {
            let id = CallId { session: SessionId(session), sequence };
            self.0.lock().later.push(WokenCall { id, key: object.key.clone(), method, value });
        }
        Ok(())
    }

    /// Replaces all results by copies. Returns their number.
    pub(crate) fn detach(&self, py: Python<'_>, host: &Host) -> PyResult<usize> {
        self.collect(py, host, None)?;
        let later = std::mem::take(&mut self.0.lock().later);
        for call in later {
            let value = host.detached(py, call.value.bind(py))?.unbind();
            self.0.lock().detached.push(WokenCall { value, ..call });
        }
        Ok(self.0.lock().detached.len())
    }

    /// Returns to a number that [`Woken::detach`] has returned.
    pub(super) fn truncate(&self, count: usize) {
        let mut lists = self.0.lock();
        lists.detached.truncate(count);
        lists.later.clear();
    }

    pub(crate) fn take(
        &self,
        py: Python<'_>,
        host: &Host,
    ) -> PyResult<impl Iterator<Item = WokenCall> + use<>> {
        self.collect(py, host, None)?;
        let Lists { detached, later, .. } = std::mem::take(&mut *self.0.lock());
        Ok(detached.into_iter().chain(later))
    }
}
