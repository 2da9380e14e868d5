//! Ends the parked calls and locks of a session that has ended, and calls the hooks: the *sweep*.
//!
//! It may concern any number of objects, so a step does only part of it. Before a call changes an
//! object, that object's share is done. A read-only call may still see the earlier state. The headers
//! of the classes have what remains to be done.
//!
//! An index names the objects at which a session waits, owns a lock, or has a `call_when_lost`, so
//! only these are loaded. `__concoord_lost__` needs a walk over all objects of its class; sessions
//! that end during one walk share the next one. Locks are released before hooks are called.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::call::{CallId, Outcome, Refusal, SessionId};
use concoord_protocol::unit::LOAD;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use super::classes::{CANCELLED_HOOK, Class, Key, LOST_HOOK};
use super::objects::headers::{Header, STRIKES_MAX};
use super::objects::keys::{self, SESSION};
use super::runner::Runner;
use super::unattended::{call_hook, fire, load};

/// One step tells so many objects of a class that a session has ended.
const SWEPT_MAX: usize = 500;

#[derive(Clone)]
pub(super) struct SessionEnds(pub(super) Arc<Runner>);

impl SessionEnds {
    fn header<T>(&self, class: &Class, with: impl FnOnce(&mut Header) -> T) -> T {
        with(self.0.objects.headers.lock().of(class))
    }

    fn hooked(&self) -> impl Iterator<Item = &Arc<Class>> {
        self.0.objects.classes.by_name.iter().filter(|class| class.has_lost_hook)
    }

    fn may_load(&self, class: &Arc<Class>) -> bool {
        !self.0.objects.headers.lock().is_blocked(&Key::new(class, ""), LOAD)
    }

    pub(super) fn end(&self, py: Python<'_>, session: u64) -> PyResult<()> {
        // After a strike, leave the work of earlier sessions to `resume`: it might crash this step.
        let is_safe = self.0.objects.headers.lock().strikes().sweep == 0;
        for class in &self.0.objects.classes.as_loaded {
            let must_wait = !is_safe && self.header(class, |it| !it.ending.is_empty());
            if must_wait || !self.end_in_class(py, class, session)? {
                self.header(class, |it| it.ending.push(session));
            }
        }
        self.add_pending(session);
        for class in self.hooked().filter(|_| is_safe) {
            if self.header(class, |it| it.pending.len() == 1) && self.may_load(class) {
                self.walk(py, class)?;
            }
        }
        Ok(())
    }

    /// Takes the place of [`SessionEnds::end`], at which workers have crashed.
    pub(super) fn end_later(&self, session: u64) {
        for class in &self.0.objects.classes.as_loaded {
            self.header(class, |it| it.ending.push(session));
        }
        self.add_pending(session);
    }

    fn add_pending(&self, session: u64) {
        // A replaced hook still finishes what was pending at an upgrade.
        for class in self.hooked().filter(|class| class.lost_hook_replacement.is_none()) {
            self.header(class, |header| {
                header.ended += 1;
                header.pending.push(session);
            });
        }
    }

    /// Returns the class in which the sweep continues. Locks come before hooks.
    pub(super) fn next_class(&self) -> Option<&Arc<Class>> {
        let all = self.0.objects.classes.by_name.iter();
        let ending = all.filter(|class| self.header(class, |it| !it.ending.is_empty()));
        let pending = self.hooked().filter(|class| self.header(class, |it| !it.pending.is_empty()));
        ending.chain(pending).find(|class| self.may_load(class))
    }

    /// Does the next part of the sweep.
    pub(super) fn resume(&self, py: Python<'_>) -> PyResult<()> {
        let Some(class) = self.next_class() else { return Ok(()) };
        match self.header(class, |it| it.ending.first().copied()) {
            None => self.walk(py, class)?,
            Some(session) if self.end_in_class(py, class, session)? => {
                self.header(class, finish_first);
            }
            Some(_) => {}
        }
        self.0.objects.headers.lock().strikes().sweep = 0;
        Ok(())
    }

    /// Takes the place of [`SessionEnds::resume`], at which workers of version 2 have crashed.
    pub(super) fn blame(&self, py: Python<'_>) -> PyResult<()> {
        let Some(class) = self.next_class() else { return Ok(()) };
        if !self.0.objects.headers.lock().strikes().blame_sweep() {
            return Ok(());
        }
        let name = &class.name;
        let dropped = self.header(class, |header| match (header.ending.first(), header.muted) {
            (None, _) => {
                (header.pending, header.walk) = (Vec::new(), None);
                format!("the pending calls of {name}.{LOST_HOOK}")
            }
            // Its locks are still released.
            (Some(session), None) => {
                header.muted = Some(*session);
                format!("the calls that call_when_lost set in {name} for a session")
            }
            (Some(_), Some(_)) => {
                finish_first(header);
                format!("the end of a session in {name}")
            }
        });
        report_dropped(py, &self.0, &dropped)
    }

    /// Cancels a parked call. Returns false if it no longer waits.
    pub(super) fn cancel(&self, py: Python<'_>, call: CallId) -> PyResult<bool> {
        let (runner, session, sequence) = (&self.0, call.session.0, call.sequence);
        for class in &runner.objects.classes.as_loaded {
            let Some((key, in_index)) = self.concerned(py, class, &[session, sequence])?.pop()
            else {
                continue;
            };
            if !load(py, runner, &key, &in_index)? {
                self.header(class, |header| {
                    let calls = header.set_aside.cancelled.entry(key.name.to_string()).or_default();
                    calls.push((session, sequence));
                });
                return Ok(true);
            }
            self.release_ended(py, &key)?;
            if self.cancel_at(py, &key, (session, sequence))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn cancel_at(
        &self,
        py: Python<'_>,
        key: &Key,
        (session, sequence): (u64, u64),
    ) -> PyResult<bool> {
        let (runner, call) = (&self.0, CallId { session: SessionId(session), sequence });
        if !runner.objects.find(py, key).ask(py, |it| it.is_parked(py, session, sequence))? {
            return Ok(false);
        }
        let command = runner.with_waits(py, key, |waits| waits.cancel(py, session, sequence))?;
        let method: String = command.getattr("command")?.extract()?;
        runner.notes.add_wait_end(
            key.names(),
            &method,
            call,
            &Outcome::Refused(Refusal::Cancelled),
        );
        if key.class.has(py, CANCELLED_HOOK) {
            call_hook(runner, key, CANCELLED_HOOK, PyTuple::new(py, [command])?, Some(session))?;
        }
        Ok(true)
    }

    /// Returns the first keys in the index that begin with these numbers, by their objects.
    fn concerned(
        &self,
        py: Python<'_>,
        class: &Arc<Class>,
        numbers: &[u64],
    ) -> PyResult<Vec<(Key, Vec<Bytes>)>> {
        self.0.woken.collect(py, self.0.host(), None)?;
        let prefix = keys::join(SESSION, numbers, "");
        let found =
            self.0.objects.wait_indexes.session_keys(py, &class.name, &prefix, b"", SWEPT_MAX)?;
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for key in &found {
            by_name.entry(keys::split::<2>(key).1).or_default().push(key.clone());
        }
        Ok(by_name.into_iter().map(|(name, keys)| (Key::new(class, name), keys)).collect())
    }

    /// Ends a session in its next objects of a class. Returns whether none is left.
    fn end_in_class(&self, py: Python<'_>, class: &Arc<Class>, session: u64) -> PyResult<bool> {
        let (objects, in_index): (Vec<_>, Vec<_>) =
            self.concerned(py, class, &[session])?.into_iter().unzip();
        self.0.objects.fetch(&objects);
        // A session that has just ended comes after those in `ending`. One in `ending` must not run
        // the work of later ones, which may crash workers.
        let is_latest = self.header(class, |it| !it.ending.contains(&session));
        for (key, in_index) in objects.iter().zip(&in_index) {
            if !self.may_load(class) {
                return Ok(false);
            }
            if !load(py, &self.0, key, in_index)? {
                let mut headers = self.0.objects.headers.lock();
                headers.unloaded(key).expect("it is set aside").ended.push(session);
                continue;
            }
            if is_latest {
                self.release_ended(py, key)?;
            } else {
                self.cancel_missed(py, key)?;
            }
            self.end_at(py, key, session)?;
        }
        Ok(in_index.iter().map(Vec::len).sum::<usize>() < SWEPT_MAX)
    }

    /// Cancels the calls whose clients gave up while the object was set aside.
    fn cancel_missed(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        let calls = self.header(&key.class, |it| it.set_aside.cancelled.remove(&*key.name));
        calls.into_iter().flatten().try_for_each(|call| self.cancel_at(py, key, call).map(drop))
    }

    fn end_at(&self, py: Python<'_>, key: &Key, session: u64) -> PyResult<()> {
        if !self.concerns(py, key, session)? {
            return Ok(());
        }
        self.0.notes.add_session_end(key, session);
        let waits = self.0.with_waits(py, key, |it| it.end_session(py, session).map(|()| it))?;
        if self.header(&key.class, |it| it.muted != Some(session)) {
            for call in waits.lost_calls(py, session)? {
                // An earlier call may have cancelled this one.
                if waits.stop_timer(py, call.number)? {
                    fire(&self.0, key, call, Some(session))?;
                }
            }
        }
        // A call that sets itself again must not keep the session from ending.
        let left = waits.lost_calls(py, session)?;
        left.iter().try_for_each(|call| waits.stop_timer(py, call.number).map(drop))
    }

    fn concerns(&self, py: Python<'_>, key: &Key, session: u64) -> PyResult<bool> {
        self.0.objects.find(py, key).ask(py, |waits| waits.concerns(py, session))
    }

    /// Nothing may run on an object that still has calls or locks of an ended session.
    pub(super) fn release_ended(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        if self.0.objects.is_set_aside(key) {
            self.0.change(py, key)?;
        }
        self.cancel_missed(py, key)?;
        let ending = self.header(&key.class, |it| it.ending.clone());
        ending.into_iter().try_for_each(|session| self.end_at(py, key, session))
    }

    /// Whether [`SessionEnds::release_ended`] has anything to do.
    pub(super) fn has_ended_at(&self, py: Python<'_>, key: &Key) -> PyResult<bool> {
        let ending = self.header(&key.class, |it| it.ending.clone());
        ending.into_iter().try_fold(false, |has, it| Ok(has || self.concerns(py, key, it)?))
    }

    /// Calls `__concoord_lost__` of the next objects of a class.
    fn walk(&self, py: Python<'_>, class: &Arc<Class>) -> PyResult<()> {
        let (walk, pending) = self.header(class, |it| (it.walk.clone(), it.pending.len()));
        let (sessions, start) = walk.unwrap_or_else(|| (pending, Vec::new()));
        let names = self.0.objects.names(class, "", &start, SWEPT_MAX);
        let objects: Vec<_> = names.iter().map(|name| Key::new(class, name)).collect();
        self.0.objects.fetch(&objects);
        for key in &objects {
            if !self.may_load(class) {
                return Ok(());
            }
            if load(py, &self.0, key, &[])? {
                let set_aside = self.header(class, |it| it.set_aside.objects.len());
                self.release_ended(py, key)?;
                self.call_lost_hook(py, key)?;
                // An inner call has taken an object back, so the walk begins again.
                if self.header(class, |it| it.set_aside.objects.len() < set_aside) {
                    return Ok(());
                }
            }
        }
        self.header(class, |header| {
            header.walk =
                names.get(SWEPT_MAX - 1).map(|it| (sessions, keys::after(&keys::object(it))));
            if header.walk.is_none() {
                header.set_aside.add_swept(header.pending.drain(..sessions));
            }
        });
        Ok(())
    }

    /// Calls `__concoord_lost__` of an object for the sessions that it has not seen end.
    pub(super) fn call_lost_hook(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        let (pending, ended) = self.header(&key.class, |it| (it.pending.clone(), it.ended));
        if pending.is_empty() {
            return Ok(());
        }
        let found = self.0.objects.find(py, key);
        let unseen = ended.saturating_sub(found.fields.lock().sessions_seen) as usize;
        if unseen == 0 || !found.exists() {
            return Ok(());
        }
        self.0.change(py, key)?.fields.lock().sessions_seen = ended;
        for &session in pending.iter().skip(pending.len().saturating_sub(unseen)) {
            self.0.begin_unit(py, ("lost", key.names(), session))?;
            call_hook(&self.0, key, LOST_HOOK, PyTuple::new(py, [session])?, Some(session))?;
        }
        Ok(())
    }
}

fn finish_first(header: &mut Header) {
    header.ending.remove(0);
    header.muted = None;
}

/// Logs that work is left undone.
pub(super) fn report_dropped(py: Python<'_>, runner: &Runner, work: &str) -> PyResult<()> {
    runner
        .host()
        .warn(py, &format!("dropped {work}: workers crashed there {STRIKES_MAX} times in a row"))
}
