//! Objects whose loading has hung or crashed workers, when a timer or the end of a session needed them.
//!
//! Such an object must not hold back the timers and the sweep of its class. So it loses each key in the
//! indexes that is due, and is listed with one failed timer. The next step that changes it has loaded it
//! after all, and *takes it back*: it gets its keys again, and the sweep repeats what it has missed.

use std::collections::BTreeMap;

use pyo3::prelude::*;

/// `__concoord_lost__` is repeated for at most this many sessions.
const SWEPT_MAX: usize = 10_000;

/// A part of the header of a class. The names of the fields are a stored format.
#[derive(Clone, Default, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct SetAside {
    objects: BTreeMap<String, Unloaded>,
    /// The sessions for which the other objects have had `__concoord_lost__` meanwhile.
    swept: Vec<u64>,
    /// The cancelled calls that are still parked, by the names of their objects. Entries may remain after
    /// an object is taken back.
    cancelled: BTreeMap<String, Vec<ParkedCall>>,
}

#[derive(Clone, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
struct Unloaded {
    number: u64,
    time_ms: u64,
    /// The ended sessions that have calls or locks in it.
    ended: Vec<u64>,
}

/// The failed timer with which an object that is set aside is listed.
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

/// The sessions whose ends the sweep must repeat for an object that is taken back.
pub(super) struct Missed {
    /// These have calls or locks in the object.
    pub(super) ended: Vec<u64>,
    /// `__concoord_lost__` was not called for these.
    pub(super) swept: Vec<u64>,
}

impl SetAside {
    pub(crate) fn add(&mut self, name: &str, FailedLoad { number, time_ms }: FailedLoad) {
        self.objects.insert(name.into(), Unloaded { number, time_ms, ended: Vec::new() });
    }

    pub(crate) fn count(&self) -> usize {
        self.objects.len()
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.objects.keys().cloned().collect()
    }

    /// Returns `None` unless the object is set aside.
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

    /// Returns `None` unless the object was set aside.
    pub(super) fn take_back(&mut self, name: &str) -> Option<Missed> {
        let Unloaded { ended, .. } = self.objects.remove(name)?;
        Some(Missed { ended, swept: std::mem::take(&mut self.swept) })
    }
}
