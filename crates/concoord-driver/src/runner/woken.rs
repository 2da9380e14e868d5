//! Collects the parked calls that a step has ended, in the order in which it did.
//!
//! The waits of each object list the calls that have ended there. One object at a time is *watched*.
//! Its calls are collected before the step turns to another object.

use std::sync::Arc;

use concoord_protocol::call::CallId;
use pyo3::prelude::*;

use crate::base::classes::Key;
use crate::base::object::Object;
use crate::python::cells::Exclusive;
use crate::python::host::Host;

pub(super) struct WokenCall {
    pub(super) id: CallId,
    pub(super) key: Key,
    pub(super) method: String,
    /// Its result, or its exception.
    pub(super) value: Py<PyAny>,
}

#[derive(Default)]
pub(super) struct Woken(Exclusive<State>);

#[derive(Default)]
struct State {
    /// The results of these are copies, so they follow no later change of an object.
    detached: Vec<WokenCall>,
    later: Vec<WokenCall>,
    watched: Option<Arc<Object>>,
}

impl Woken {
    /// Notes that the waits of this object may end calls next.
    pub(super) fn watch(&self, py: Python<'_>, host: &Host, object: &Arc<Object>) -> PyResult<()> {
        self.turn_to(py, host, &object.key)?;
        self.0.with(|state| state.watched.replace(Arc::clone(object)));
        Ok(())
    }

    /// Takes the calls from the watched object, unless that has this key.
    pub(super) fn turn_to(&self, py: Python<'_>, host: &Host, key: &Key) -> PyResult<()> {
        let left = self.0.with(|state| state.watched.take_if(|watched| watched.key != *key));
        self.collect_from(py, host, left)
    }

    /// Takes the calls from the watched object.
    pub(super) fn collect(&self, py: Python<'_>, host: &Host) -> PyResult<()> {
        self.collect_from(py, host, self.0.with(|state| state.watched.take()))
    }

    /// Adds a call that no waits list.
    pub(super) fn add(&self, call: WokenCall) {
        self.0.with(|state| state.later.push(call));
    }

    /// Replaces all results by copies. Returns their number.
    pub(super) fn detach(&self, py: Python<'_>, host: &Host) -> PyResult<usize> {
        self.collect(py, host)?;
        for call in self.0.with(|state| std::mem::take(&mut state.later)) {
            let value = host.detached(py, call.value.bind(py))?.unbind();
            let copy = WokenCall { value, ..call };
            self.0.with(|state| state.detached.push(copy));
        }
        Ok(self.0.with(|state| state.detached.len()))
    }

    /// Returns to a number that [`Woken::detach`] has returned.
    pub(super) fn truncate(&self, count: usize) {
        let undone = self.0.with(|state| {
            let mut undone = state.detached.split_off(count.min(state.detached.len()));
            undone.append(&mut state.later);
            undone
        });
        drop(undone);
    }

    pub(super) fn take(&self, py: Python<'_>, host: &Host) -> PyResult<Vec<WokenCall>> {
        self.collect(py, host)?;
        Ok(self.0.with(|state| {
            let mut all = std::mem::take(&mut state.detached);
            all.append(&mut state.later);
            all
        }))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.with(|it| it.detached.is_empty() && it.later.is_empty() && it.watched.is_none())
    }

    fn collect_from(&self, py: Python<'_>, host: &Host, from: Option<Arc<Object>>) -> PyResult<()> {
        let Some(object) = from else { return Ok(()) };
        for ended in object.ask(py, |waits| host.take_woken(py, &waits))? {
            let call = WokenCall {
                id: ended.id(),
                key: object.key.clone(),
                method: ended.method,
                value: ended.value,
            };
            self.0.with(|state| state.later.push(call));
        }
        Ok(())
    }
}
