//! Cleans up after a session has ended: ends its parked calls, releases its locks, and calls the
//! hooks of the objects. This cleanup is called the *sweep*.
//!
//! A sweep may concern any number of objects, so one step does only a part of it. The header of
//! each class records the work that remains. Before a call changes an object, the sweep of that one
//! object is completed. A read-only call may still see the state from before the sweep.
//!
//! An index lists the objects in which a session waits, owns a lock, or has a `call_when_lost`, so
//! the sweep loads only the listed objects. The hook `__concoord_lost__` is different: it must be
//! called on every object of its class, in a *walk* over all of them. If several sessions end
//! during one walk, the next walk serves all of them. Locks are released before hooks are called.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::call::{CallId, Outcome, Refusal, SessionId};
use concoord_protocol::unit::LOAD;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use super::timer_calls::{self, Loaded};
use crate::base::classes::{CANCELLED_HOOK, Class, Key, LOST_HOOK};
use crate::objects::keys::{self, SESSION};
use crate::objects::set_aside::ParkedCall;
use crate::objects::sweep::{Sweep, Walk};
use crate::runner::Runner;
use crate::runner::steps::{self, Seed};

/// One step cleans up after an ended session in at most this many objects of a class.
const SWEPT_MAX: usize = 500;

#[derive(Clone)]
pub(crate) struct SessionEnds {
    runner: Arc<Runner>,
}

/// Says whether the step that ends a session also continues the unfinished cleanup for sessions
/// that ended earlier.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EarlierWork {
    Continue,
    /// The earlier cleanup is left to [`SessionEnds::resume`]. So is any cleanup for the new
    /// session that would run a part of the earlier cleanup.
    Leave,
}

/// An object in which a session waits or owns something, with the index keys that say so.
struct Concerned {
    key: Key,
    in_index: Vec<Bytes>,
}

impl SessionEnds {
    pub(crate) const fn new(runner: Arc<Runner>) -> Self {
        Self { runner }
    }

    /// Begins the cleanup for a session that has just ended. Later steps do what does not fit into
    /// this step.
    pub(super) fn end(&self, py: Python<'_>, session: u64, earlier: EarlierWork) -> PyResult<()> {
        for class in &self.runner.objects().classes().as_loaded {
            let must_wait = earlier == EarlierWork::Leave && self.has_ending(class);
            let is_done = !must_wait && self.end_in_class(py, class, session)?;
            if !is_done {
                self.sweep(class, |sweep| sweep.add_ending(session));
            }
        }
        self.add_pending(session);
        if earlier == EarlierWork::Leave {
            return Ok(());
        }
        for class in self.hooked() {
            if self.sweep(class, |sweep| sweep.pending_count()) == 1 && self.may_load(class) {
                self.walk(py, class)?;
            }
        }
        Ok(())
    }

    /// Only records that a session needs its cleanup, and leaves the work to later steps. This
    /// replaces [`SessionEnds::end`] if that step has crashed workers and is skipped.
    pub(super) fn end_later(&self, session: u64) {
        for class in &self.runner.objects().classes().as_loaded {
            self.sweep(class, |sweep| sweep.add_ending(session));
        }
        self.add_pending(session);
    }

    /// Returns the next class that has cleanup left for ended sessions. Classes with locks to
    /// release come before classes that only have hooks to call.
    pub(crate) fn next_class(&self) -> Option<&Arc<Class>> {
        let all = self.runner.objects().classes().by_name.iter();
        let ending = all.filter(|class| self.has_ending(class));
        let pending = self.hooked().filter(|class| self.sweep(class, |it| it.pending_count() > 0));
        ending.chain(pending).find(|class| self.may_load(class))
    }

    /// Does the next part of the cleanup for ended sessions in `class`.
    pub(super) fn resume(&self, py: Python<'_>, class: &Arc<Class>) -> PyResult<()> {
        let Some(session) = self.sweep(class, |sweep| sweep.ending().first().copied()) else {
            return self.walk(py, class);
        };
        if self.end_in_class(py, class, session)? {
            self.sweep(class, Sweep::finish_first_ending);
        }
        Ok(())
    }

    /// Finds the object at which a call is parked, and cancels the call. Returns false if the call
    /// is no longer parked.
    pub(super) fn cancel(&self, py: Python<'_>, id: CallId) -> PyResult<bool> {
        let call = ParkedCall { session: id.session.0, sequence: id.sequence };
        for class in &self.runner.objects().classes().as_loaded {
            let mut concerned = self.concerned(py, class, &[call.session, call.sequence])?;
            let Some(Concerned { key, in_index }) = concerned.pop() else { continue };
            if timer_calls::load(py, &self.runner, &key, &in_index)? == Loaded::SetAside {
                self.sweep(class, |sweep| sweep.set_aside().add_cancelled(&key.name, call));
                return Ok(true);
            }
            self.release_ended(py, &key)?;
            if self.cancel_at(py, &key, call)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Ends the parked calls and releases the locks that ended sessions still have in one object.
    /// This must happen before any method or timer changes the object.
    pub(crate) fn release_ended(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        // The object has failed to load before, and still does. Its cleanup waits until it can be
        // loaded.
        if self.runner.objects().is_set_aside(key) && self.runner.change(py, key)?.is_unloadable() {
            return Ok(());
        }
        self.cancel_missed(py, key)?;
        for session in self.ending(&key.class) {
            self.end_at(py, key, session)?;
        }
        Ok(())
    }

    /// Whether an ended session still has a parked call, a lock or a `call_when_lost` in this
    /// object.
    pub(crate) fn has_ended_at(&self, py: Python<'_>, key: &Key) -> PyResult<bool> {
        for session in self.ending(&key.class) {
            if self.concerns(py, key, session)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Calls `__concoord_lost__` of an object once for each ended session that the object has not
    /// been told about yet.
    pub(crate) fn call_lost_hook(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        let runner = &self.runner;
        if self.sweep(&key.class, |sweep| sweep.pending_count()) == 0 {
            return Ok(());
        }
        let found = runner.objects().find(py, key);
        if found.is_unloadable() {
            return Ok(());
        }
        let seen = found.sessions_seen();
        let unseen = self.sweep(&key.class, |sweep| sweep.unseen(seen));
        if unseen.is_empty() || !found.exists() {
            return Ok(());
        }
        let ended = self.sweep(&key.class, |sweep| sweep.ended_count());
        runner.change(py, key)?.set_sessions_seen(ended);
        for session in unseen {
            steps::reseed(py, runner, &Seed::LostHook { key, session })?;
            let args = PyTuple::new(py, [session])?;
            timer_calls::call_hook(runner, key, LOST_HOOK, args, Some(session))?;
        }
        Ok(())
    }

    fn add_pending(&self, session: u64) {
        // If an upgrade has replaced the hook of a class, the class gets no further sessions. It
        // only finishes the hook calls that were pending at the upgrade.
        for class in self.hooked().filter(|class| class.lost_hook_replacement.is_none()) {
            self.sweep(class, |sweep| sweep.add_pending(session));
        }
    }

    /// Cancels a parked call in one object, and calls the object's `__concoord_cancelled__`.
    /// Returns false if the call is not parked there.
    fn cancel_at(&self, py: Python<'_>, key: &Key, call: ParkedCall) -> PyResult<bool> {
        let runner = &self.runner;
        let ParkedCall { session, sequence } = call;
        if !runner
            .objects()
            .find(py, key)
            .ask(py, |waits| waits.is_parked(py, session, sequence))?
        {
            return Ok(false);
        }
        let command = runner.change_waits(py, key, |waits| waits.cancel(py, session, sequence))?;
        let method: String = command.getattr("command")?.extract()?;
        let id = CallId { session: SessionId(session), sequence };
        let outcome = Outcome::Refused(Refusal::Cancelled);
        runner.notes().add_wait_end(&key.class.name, &key.name, &method, id, &outcome);
        if key.class.has(py, CANCELLED_HOOK) {
            let args = PyTuple::new(py, [command])?;
            timer_calls::call_hook(runner, key, CANCELLED_HOOK, args, Some(session))?;
        }
        Ok(true)
    }

    /// Looks up objects in the index of sessions. `numbers` is a session, or a session and the
    /// sequence number of a call. Reads at most [`SWEPT_MAX`] index keys.
    fn concerned(
        &self,
        py: Python<'_>,
        class: &Arc<Class>,
        numbers: &[u64],
    ) -> PyResult<Vec<Concerned>> {
        self.runner.collect_woken(py)?;
        let prefix = keys::join(SESSION, numbers, "");
        let indexes = self.runner.objects().wait_indexes();
        let found = indexes.session_keys(py, &class.name, &prefix, b"", SWEPT_MAX)?;
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for key in &found {
            by_name.entry(keys::split::<2>(key).name).or_default().push(key.clone());
        }
        let objects = by_name.into_iter();
        Ok(objects
            .map(|(name, in_index)| Concerned { key: Key::new(class, name), in_index })
            .collect())
    }

    /// Cleans up after `session` in the next batch of objects of `class`. Returns true if no such
    /// object is left.
    fn end_in_class(&self, py: Python<'_>, class: &Arc<Class>, session: u64) -> PyResult<bool> {
        let concerned = self.concerned(py, class, &[session])?;
        let objects: Vec<_> = concerned.iter().map(|object| object.key.clone()).collect();
        self.runner.objects().fetch(&objects);
        // Sessions are cleaned up in the order in which they ended. A session that is not in the
        // queue `ending` has just ended, so the queued sessions go first. A queued session must not
        // run the cleanup of later sessions, because that may crash workers.
        let is_latest = self.sweep(class, |sweep| !sweep.ending().contains(&session));
        for Concerned { key, in_index } in &concerned {
            if !self.may_load(class) {
                return Ok(false);
            }
            if timer_calls::load(py, &self.runner, key, in_index)? == Loaded::SetAside {
                self.sweep(class, |sweep| sweep.set_aside().add_ended(&key.name, session));
                continue;
            }
            if is_latest {
                self.release_ended(py, key)?;
            } else {
                self.cancel_missed(py, key)?;
            }
            self.end_at(py, key, session)?;
        }
        let found: usize = concerned.iter().map(|object| object.in_index.len()).sum();
        Ok(found < SWEPT_MAX)
    }

    /// Cancels the parked calls whose clients gave up at a time when the object could not be
    /// loaded.
    fn cancel_missed(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        for call in self.sweep(&key.class, |sweep| sweep.set_aside().take_cancelled(&key.name)) {
            self.cancel_at(py, key, call)?;
        }
        Ok(())
    }

    fn end_at(&self, py: Python<'_>, key: &Key, session: u64) -> PyResult<()> {
        if !self.concerns(py, key, session)? {
            return Ok(());
        }
        self.runner.notes().add_session_end(key, session);
        let waits = self.runner.change_waits(py, key, |waits| {
            waits.end_session(py, session)?;
            Ok(waits)
        })?;
        if self.sweep(&key.class, |sweep| sweep.muted()) != Some(session) {
            for call in waits.lost_calls(py, session)? {
                // An earlier call in this loop may have cancelled this `call_when_lost`.
                if waits.stop_timer(py, call.number)? {
                    timer_calls::fire(&self.runner, key, call, Some(session))?;
                }
            }
        }
        // One of these calls may have used `call_when_lost` again for the same session. Drop such
        // new calls, or the cleanup would never end.
        for call in waits.lost_calls(py, session)? {
            waits.stop_timer(py, call.number)?;
        }
        Ok(())
    }

    fn concerns(&self, py: Python<'_>, key: &Key, session: u64) -> PyResult<bool> {
        self.runner.objects().find(py, key).ask(py, |waits| waits.concerns(py, session))
    }

    /// Calls `__concoord_lost__` on the next batch of objects of a class, and records where the
    /// following batch begins.
    fn walk(&self, py: Python<'_>, class: &Arc<Class>) -> PyResult<()> {
        let walk = self.sweep(class, |sweep| sweep.walk());
        let names = self.runner.objects().names(class, "", &walk.next_key, SWEPT_MAX);
        let objects: Vec<_> = names.iter().map(|name| Key::new(class, name)).collect();
        self.runner.objects().fetch(&objects);
        let count_set_aside = || self.sweep(class, |sweep| sweep.set_aside().count());
        for key in &objects {
            if !self.may_load(class) {
                return Ok(());
            }
            if timer_calls::load(py, &self.runner, key, &[])? == Loaded::SetAside {
                continue;
            }
            let set_aside_before = count_set_aside();
            self.release_ended(py, key)?;
            self.call_lost_hook(py, key)?;
            // An inner call of the hook has loaded an object that had failed to load before. That
            // object has missed hook calls, so the walk over the class starts again.
            if count_set_aside() < set_aside_before {
                return Ok(());
            }
        }
        if let Some(last) = names.get(SWEPT_MAX - 1) {
            let next_key = keys::after(&keys::object(last));
            self.sweep(class, |sweep| sweep.pause_walk(Walk { next_key, ..walk }));
        } else {
            self.sweep(class, |sweep| sweep.finish_walk(&walk));
        }
        Ok(())
    }

    fn sweep<T>(&self, class: &Class, code: impl FnOnce(&mut Sweep) -> T + Send) -> T {
        self.runner.objects().headers().sweep(class, code)
    }

    fn ending(&self, class: &Class) -> Vec<u64> {
        self.sweep(class, |sweep| sweep.ending().to_vec())
    }

    fn has_ending(&self, class: &Class) -> bool {
        self.sweep(class, |sweep| !sweep.ending().is_empty())
    }

    fn hooked(&self) -> impl Iterator<Item = &Arc<Class>> {
        self.runner.objects().classes().by_name.iter().filter(|class| class.has_lost_hook)
    }

    fn may_load(&self, class: &Arc<Class>) -> bool {
        !self.runner.objects().headers().is_blocked(&Key::new(class, ""), LOAD)
    }
}
