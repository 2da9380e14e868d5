//! What the sweep for ended sessions has yet to do in one class. `session_ends` does the work.

use pyo3::prelude::*;

use super::set_aside::SetAside;

/// A part of the header of a class.
#[derive(Clone, Default, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Sweep {
    /// Sessions that have ended, and still have keys in the index.
    ending: Vec<u64>,
    /// The first of these, if version 2 has dropped its calls of `call_when_lost`.
    muted: Option<u64>,
    /// How many sessions have ended while the class had `__concoord_lost__`.
    ended: u64,
    /// The last of these sessions, as far as some object has yet to be called for them.
    pending: Vec<u64>,
    walk: Option<Walk>,
    set_aside: SetAside,
}

/// The walk over all objects of a class, which calls `__concoord_lost__`.
#[derive(Clone, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Walk {
    /// For how many of the pending sessions it is.
    pub(crate) sessions: usize,
    pub(crate) next_key: Vec<u8>,
}

impl Sweep {
    pub(crate) fn ending(&self) -> &[u64] {
        &self.ending
    }

    pub(crate) fn add_ending(&mut self, session: u64) {
        self.ending.push(session);
    }

    pub(crate) fn finish_first_ending(&mut self) {
        self.ending.remove(0);
        self.muted = None;
    }

    pub(crate) const fn muted(&self) -> Option<u64> {
        self.muted
    }

    pub(crate) const fn mute(&mut self, session: u64) {
        self.muted = Some(session);
    }

    pub(crate) const fn ended_count(&self) -> u64 {
        self.ended
    }

    pub(crate) const fn pending_count(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn add_pending(&mut self, session: u64) {
        self.ended += 1;
        self.pending.push(session);
    }

    pub(crate) fn drop_pending(&mut self) {
        self.pending.clear();
        self.walk = None;
    }

    /// Returns the pending sessions for an object that has seen the ends of this many.
    pub(crate) fn unseen(&self, seen: u64) -> Vec<u64> {
        let count = self.ended.saturating_sub(seen) as usize;
        let first = self.pending.len().saturating_sub(count);
        self.pending.iter().skip(first).copied().collect()
    }

    /// Returns the walk that is under way, or else a new one for all pending sessions.
    pub(crate) fn walk(&self) -> Walk {
        let new = || Walk { sessions: self.pending.len(), next_key: Vec::new() };
        self.walk.clone().unwrap_or_else(new)
    }

    pub(crate) fn pause_walk(&mut self, walk: Walk) {
        self.walk = Some(walk);
    }

    pub(crate) fn finish_walk(&mut self, walk: &Walk) {
        self.walk = None;
        self.set_aside.add_swept(self.pending.drain(..walk.sessions));
    }

    pub(crate) const fn set_aside(&mut self) -> &mut SetAside {
        &mut self.set_aside
    }

    /// Returns whether that object was set aside. If so, the sweep has work for it.
    pub(super) fn take_back(&mut self, name: &str) -> bool {
        let Some(missed) = self.set_aside.take_back(name) else { return false };
        self.ending.extend(missed.ended);
        self.pending.splice(..0, missed.swept);
        self.walk = None;
        true
    }

    pub(super) fn take_all_back(&mut self) {
        for name in self.set_aside.names() {
            self.take_back(&name);
        }
    }
}
