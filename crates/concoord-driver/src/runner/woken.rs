//! Collects the parked calls that a step has *woken* (ended), in the order in which they ended.
//!
//! Each object keeps its own list of the parked calls that have ended there. To get one order for
//! all objects, only one object at a time is *watched*. Its list is moved here before the step goes
//! on to another object.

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
    /// The result of the call, or the exception that it raises.
    pub(super) value: Py<PyAny>,
}

#[derive(Default)]
pub(super) struct Woken(Exclusive<State>);

#[derive(Default)]
struct State {
    /// The parked calls that have ended earlier in this step, and whose results have been copied. A
    /// later change or undo of an object can't alter these results.
    detached: Vec<WokenCall>,
    later: Vec<WokenCall>,
    watched: Option<Arc<Object>>,
}

impl Woken {
    /// Notes that parked calls may end in this object next. First collects the ended calls of any
    /// other object for which this was called before.
    pub(super) fn watch(&self, py: Python<'_>, host: &Host, object: &Arc<Object>) -> PyResult<()> {
        self.turn_to(py, host, &object.key)?;
        self.0.with(|state| state.watched.replace(Arc::clone(object)));
        Ok(())
    }

    /// Call this before the step works on the object `key`. If another object was last passed to
    /// [`Woken::watch`], collects the parked calls that have ended there.
    pub(super) fn turn_to(&self, py: Python<'_>, host: &Host, key: &Key) -> PyResult<()> {
        let left = self.0.with(|state| state.watched.take_if(|watched| watched.key != *key));
        self.collect_from(py, host, left)
    }

    /// Collects the parked calls that have ended in the object that was last passed to
    /// [`Woken::watch`], and stops watching it.
    pub(super) fn collect(&self, py: Python<'_>, host: &Host) -> PyResult<()> {
        self.collect_from(py, host, self.0.with(|state| state.watched.take()))
    }

    /// Adds an ended call directly. This is for an object that can't be loaded, and so can't list
    /// its own ended calls.
    pub(super) fn add(&self, call: WokenCall) {
        self.0.with(|state| state.later.push(call));
    }

    /// Replaces the results of all woken calls by copies, so that later changes of objects can't
    /// alter them. Returns the number of woken calls.
    pub(super) fn detach(&self, py: Python<'_>, host: &Host) -> PyResult<usize> {
        self.collect(py, host)?;
        for call in self.0.with(|state| std::mem::take(&mut state.later)) {
            let value = host.detached(py, call.value.bind(py))?.unbind();
            let copy = WokenCall { value, ..call };
            self.0.with(|state| state.detached.push(copy));
        }
        Ok(self.0.with(|state| state.detached.len()))
    }

    /// For an undo: forgets the calls that were woken since [`Woken::detach`] returned `count`.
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
