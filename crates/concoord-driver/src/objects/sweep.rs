//! Records how far the *sweep*, the cleanup for ended sessions, has come in one class.
//! `background::session_ends` does the work.

use pyo3::prelude::*;

use super::set_aside::SetAside;

/// The cleanup for ended sessions that remains to be done in one class. This is a part of the
/// class's header.
#[derive(Clone, Default, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Sweep {
    /// The sessions that have ended, but may still have parked calls or locks in objects of the
    /// class.
    ending: Vec<u64>,
    /// The first session in `ending`, if cluster version 2 has given up its calls of
    /// `call_when_lost` because they crash workers.
    muted: Option<u64>,
    /// How many sessions have ended while the class had `__concoord_lost__`.
    ended: u64,
    /// The latest ended sessions, for which some objects may still need their call of
    /// `__concoord_lost__`.
    pending: Vec<u64>,
    walk: Option<Walk>,
    set_aside: SetAside,
}

/// The progress of one pass over all objects of a class, which calls `__concoord_lost__` on each
/// object.
#[derive(Clone, PartialEq, Eq, FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Walk {
    /// For how many ended sessions, from the beginning of `Sweep::pending`, this pass calls the
    /// hook.
    pub(crate) sessions: usize,
    pub(crate) next_key: Vec<u8>,
}

impl Sweep {
    pub(crate) fn ending(&self) -> &[u64] {
        &self.ending
    }

    pub(super) fn is_done(&self) -> bool {
        self.ending.is_empty() && self.pending.is_empty() && self.set_aside.is_empty()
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

    /// Returns the sessions for which an object still needs its call of `__concoord_lost__`. `seen`
    /// is the number of ended sessions that the object has been told about.
    pub(crate) fn unseen(&self, seen: u64) -> Vec<u64> {
        let count = self.ended.saturating_sub(seen) as usize;
        let first = self.pending.len().saturating_sub(count);
        self.pending.iter().skip(first).copied().collect()
    }

    /// Returns the running pass that calls `__concoord_lost__` on all objects of the class. If
    /// there is none, returns a new pass for all ended sessions that some objects may not have been
    /// told about yet.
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

    /// Notes that an object which had failed to load is loaded now, and queues the cleanup that it
    /// has missed. Returns false if the object was not set aside for such a failure.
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
