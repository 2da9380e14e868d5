//! Objects whose loading has hung or crashed workers, when a timer or the end of a session needed them.
//!
//! Such an object must not hold back the timers and the sweep of its class. So it loses each key in the
//! indexes that is due, and is listed with one failed timer. The next step that changes it has loaded it
//! after all, and *takes it back*: it gets its keys again, and the sweep repeats what it has missed.

use std::collections::BTreeMap;

use pyo3::prelude::*;

/// `__concoord_lost__` is repeated for at most so many sessions.
const SWEPT_MAX: usize = 10_000;

/// A part of the header of a class.
#[derive(Clone, Default, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct SetAside {
    pub(crate) objects: BTreeMap<String, Unloaded>,
    /// The sessions for which the other objects have had `__concoord_lost__` meanwhile.
    pub(crate) swept: Vec<u64>,
    /// The cancelled calls that are still parked, by the names of their objects. Entries may remain after
    /// an object is taken back.
    pub(crate) cancelled: BTreeMap<String, Vec<(u64, u64)>>,
}

#[derive(Clone, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Unloaded {
    /// The number and the time of its failed timer.
    pub(crate) number: u64,
    pub(crate) time_ms: u64,
    /// The ended sessions that have calls or locks in it.
    pub(crate) ended: Vec<u64>,
}

impl SetAside {
    pub(crate) fn add_swept(&mut self, sessions: impl Iterator<Item = u64>) {
        if !self.objects.is_empty() {
            self.swept.extend(sessions);
            self.swept.drain(..self.swept.len().saturating_sub(SWEPT_MAX));
        }
    }
}
