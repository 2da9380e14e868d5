//! Lists the objects that failed to load when a timer or the end of a session needed them. Loading
//! has raised, has hung, or has crashed workers.
//!
//! Such an object must not hold up the timers of its class, or the *sweep* (the cleanup for ended
//! sessions). So the object is *set aside*: whenever one of its keys in the indexes of timers and
//! sessions is due, that key is deleted. Operators see the object with one failed timer.
//!
//! If a later step changes the object, loading must have succeeded after all. That step *takes the
//! object back*: the object gets its index keys again, and the sweep does the work that the object
//! has missed.

use std::collections::BTreeMap;

use pyo3::prelude::*;

/// An object that can be loaded again gets its missed calls of `__concoord_lost__` only for this
/// many of the latest sessions.
const SWEPT_MAX: usize = 10_000;

/// The objects of one class that have failed to load, and the work that they have missed. This is a
/// part of the class's header, so the names of the fields are a stored format.
#[derive(Clone, Default, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct SetAside {
    objects: BTreeMap<String, Unloaded>,
    /// The ended sessions for which `__concoord_lost__` was called on the other objects of the
    /// class, but not on the objects that are set aside because they failed to load.
    swept: Vec<u64>,
    /// The calls that were cancelled but are still parked, because their object could not be
    /// loaded. The key is the object's name. An entry may remain for a while after its object is
    /// loaded again.
    cancelled: BTreeMap<String, Vec<ParkedCall>>,
}

#[derive(Clone, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
struct Unloaded {
    number: u64,
    time_ms: u64,
    /// The ended sessions that still have parked calls or locks in this object.
    ended: Vec<u64>,
}

/// The number and the time of the failed timer that operators see for an object that has failed to
/// load.
#[derive(Clone, Copy)]
pub(crate) struct FailedLoad {
    pub(crate) number: u64,
    pub(crate) time_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct ParkedCall {
    pub(crate) session: u64,
    pub(crate) sequence: u64,
}

/// The ended sessions whose cleanup an object has missed while it could not be loaded.
pub(super) struct Missed {
    /// The ended sessions that still have parked calls or locks in the object.
    pub(super) ended: Vec<u64>,
    /// The ended sessions for which the object's `__concoord_lost__` was not called.
    pub(super) swept: Vec<u64>,
}

impl SetAside {
    pub(super) fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.cancelled.is_empty()
    }

    pub(crate) fn add(&mut self, name: &str, FailedLoad { number, time_ms }: FailedLoad) {
        self.objects.insert(name.into(), Unloaded { number, time_ms, ended: Vec::new() });
    }

    pub(crate) fn count(&self) -> usize {
        self.objects.len()
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.objects.keys().cloned().collect()
    }

    /// Returns the failed attempt to load this object; `None` if the object is not set aside.
    pub(crate) fn failed_load(&self, name: &str) -> Option<FailedLoad> {
        let &Unloaded { number, time_ms, .. } = self.objects.get(name)?;
        Some(FailedLoad { number, time_ms })
    }

    pub(crate) fn add_ended(&mut self, name: &str, session: u64) {
        self.objects.get_mut(name).expect("it is set aside").ended.push(session);
    }

    pub(super) fn add_swept(&mut self, sessions: impl Iterator<Item = u64>) {
        if self.objects.is_empty() {
            return;
        }
        self.swept.extend(sessions);
        let excess = self.swept.len().saturating_sub(SWEPT_MAX);
        self.swept.drain(..excess);
    }

    pub(crate) fn add_cancelled(&mut self, name: &str, call: ParkedCall) {
        self.cancelled.entry(name.into()).or_default().push(call);
    }

    pub(crate) fn cancelled(&self, name: &str) -> Vec<ParkedCall> {
        self.cancelled.get(name).cloned().unwrap_or_default()
    }

    pub(crate) fn take_cancelled(&mut self, name: &str) -> Vec<ParkedCall> {
        self.cancelled.remove(name).unwrap_or_default()
    }

    /// Removes an object from the objects that have failed to load, because it has been loaded
    /// after all. Returns the cleanup that it has missed; `None` if the object was not set aside.
    pub(super) fn take_back(&mut self, name: &str) -> Option<Missed> {
        let Unloaded { ended, .. } = self.objects.remove(name)?;
        Some(Missed { ended, swept: std::mem::take(&mut self.swept) })
    }
}
