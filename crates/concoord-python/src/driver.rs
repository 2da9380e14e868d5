//! The driver runs the code of users: in a worker, and in `LocalObjects`.
//!
//! ```text
//! step ─▶ Driver ─┬─ timers, session_ends ─┐
//!                 └─ client_call ──────────┴─▶ frame ─▶ user's method ─▶ functions ─▶ inner_calls
//!
//! Runner: frames, savepoints, outbox, woken calls, notes ─▶ Objects ─▶ Records ─▶ store
//! ```
//!
//! A *step* is what the replica asks for. It runs *units* of user code: the timers and hooks that are
//! late, and then its own call. Each unit runs in a *frame*, and so does each of its inner calls.
//!
//! Python does what is about Python: imports, determinism, pickles, migrations, and the waits inside
//! of a record. `python` declares what the driver calls there, and `functions` what is called here.
//!
//! # Invariants
//!
//! - No result depends on a cache, or on how the replica divides an entry into requests.
//! - No frame, savepoint, woken call or event outlives its step.
//! - Cluster versions differ only in [`Rules`]. Version 1 has no records, and does not come here.

pub(crate) mod classes;
mod client_call;
pub(crate) mod codec;
pub(crate) mod errors;
pub(crate) mod exclusive;
mod frames;
pub(crate) mod functions;
mod inner_calls;
pub(crate) mod items;
mod method_ends;
mod methods;
pub(crate) mod migration;
mod object;
pub(crate) mod objects;
mod owned;
pub(crate) mod parts;
pub(crate) mod python;
pub(crate) mod queries;
pub(crate) mod record_range;
mod repair;
pub(crate) mod runner;
mod session_ends;
mod timers;
mod unattended;
pub(crate) mod units;

use std::sync::Arc;

use concoord_protocol::call::{CallId, ObjectName, Outcome, Refusal, SessionId};
use concoord_protocol::message::{HostedCall, HostedStep, MethodCall, StepProgress};
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use self::classes::Key;
use self::client_call::ClientCall;
use self::codec::{Codec, DONE, Failure};
use self::exclusive::Exclusive;
use self::frames::Frame;
use self::functions::Running;
use self::object::Object;
use self::objects::keys::{self, SESSION};
use self::objects::records::Records;
use self::objects::table::Objects;
use self::objects::{index_entries, mappings};
use self::python::{Host, Rules, Unstored};
use self::runner::Runner;
use self::runner::savepoints::Owner;
use self::runner::woken::WokenCall;
use self::session_ends::SessionEnds;
use self::timers::Timers;
use self::units::Units;

/// A log entry.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) index: u64,
    pub(crate) time_ms: u64,
    pub(crate) clock_ms: u64,
}

pub(crate) struct Driver {
    runner: Arc<Runner>,
    timers: Timers,
    session_ends: SessionEnds,
}

impl Driver {
    /// Starts with the objects in the store.
    pub(crate) fn open(
        py: Python<'_>,
        host: Host,
        records: Arc<Exclusive<Records>>,
        units: Arc<Exclusive<Units>>,
    ) -> PyResult<Self> {
        let runner = Arc::new(Runner::new(py, host, records, units)?);
        let session_ends = SessionEnds(Arc::clone(&runner));
        Ok(Self {
            timers: Timers::new(Arc::clone(&runner), session_ends.clone()),
            session_ends,
            runner,
        })
    }

    pub(crate) fn objects(&self) -> &Objects {
        &self.runner.objects
    }

    /// Returns what the functions of `concoord` must use while this driver runs.
    pub(crate) fn running(&self) -> Running {
        Running(Arc::clone(&self.runner))
    }

    pub(crate) fn set_rules(&self, rules: Rules) {
        self.runner.context.lock().rules = rules;
    }

    /// Takes over an object that has no record yet, with the mappings that were created for it.
    pub(crate) fn adopt(
        &self,
        py: Python<'_>,
        name: &ObjectName,
        (contents, created): Unstored<'_>,
    ) -> PyResult<()> {
        let key = self.objects().classes.key(name)?;
        let object = self.objects().adopt(py, &key, contents);
        mappings::adopt(self.objects(), &object, &created, 1)?;
        // Version 1 has checked no keys. An object with an invalid one is left out.
        index_entries::update(py, self.objects(), &object, |_, _| Ok(()))
            .unwrap_or_else(|error| error.display(py));
        let Some(method) = &key.class.lost_hook_replacement else { return Ok(()) };
        unattended::call_hook(&self.runner, &key, method, PyTuple::empty(py), None)
    }

    /// Begins an entry with these steps, or a further part of it. Timers fire with the first part.
    pub(crate) fn begin_entry(
        &self,
        py: Python<'_>,
        entry: Entry,
        calls: &[HostedCall],
    ) -> PyResult<()> {
        let (runner, first) = (&self.runner, calls.first());
        self.fetch(calls);
        runner.host().begin_entry(py, entry.index, entry.time_ms)?;
        runner.notes.set_wanted(first.is_some_and(|call| call.wants_notes));
        let mut context = runner.context.lock();
        (context.clock_ms, context.time_ms) = (context.clock_ms.max(entry.clock_ms), entry.time_ms);
        context.first_token = first.map_or(0, |call| call.first_token);
        drop(context);
        if entry.index == self.objects().index() {
            return Ok(());
        }
        self.objects().begin_entry(entry.index);
        mappings::free_due(self.objects(), self.clock_ms());
        self.timers.begin_entry(py, first.is_some_and(|call| call.step.is_skipped()))
    }

    pub(crate) fn begin_reads(
        &self,
        py: Python<'_>,
        time_ms: u64,
        calls: &[HostedCall],
    ) -> PyResult<()> {
        self.fetch(calls);
        self.runner.host().begin_reads(py, time_ms)
    }

    pub(crate) fn end_request(&self, py: Python<'_>) -> PyResult<()> {
        self.runner.notes.set_wanted(false);
        self.runner.host().end_request(py)
    }

    /// Returns the log time of the last entry.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.runner.context.lock().clock_ms
    }

    /// Returns the log time at which the next entry is needed.
    pub(crate) fn wake_at(&self, py: Python<'_>) -> PyResult<Option<u64>> {
        let frees_at = self.objects().headers.lock().frees_at_ms();
        let frees_at = frees_at.map(|due| due.max(self.clock_ms() + 1));
        Ok(self.timers.wake_at(py)?.into_iter().chain(frees_at).min())
    }

    /// Reads the records of the objects of these calls together.
    fn fetch(&self, calls: &[HostedCall]) {
        let steps = || calls.iter().flat_map(|call| call.step.parts());
        let mut names: Vec<_> =
            steps().filter_map(called).chain(steps().filter_map(guarding)).collect();
        // `==` calls `memcmp` even for an empty name, which is slow with AVX-512.
        names.dedup_by(|next, last| {
            next.name.bytes().eq(last.name.bytes()) && next.class == last.class
        });
        if names.len() > 1 {
            self.objects().fetch(&self.keys(names).collect::<Vec<_>>());
        }
    }

    fn keys<'a>(
        &self,
        names: impl IntoIterator<Item = &'a ObjectName>,
    ) -> impl Iterator<Item = Key> {
        names.into_iter().filter_map(|name| self.objects().classes.key(name).ok())
    }

    /// Runs a call that is not in the log.
    pub(crate) fn read(
        &self,
        py: Python<'_>,
        codec: &dyn Codec,
        step: &HostedStep,
    ) -> PyResult<Outcome> {
        self.runner.begin_unit(py, py.None())?;
        let outcome = match (step, step.call()) {
            (HostedStep::Query(call, query), _) => {
                queries::answer(py, self.objects(), codec, &call.object, query).map_err(Into::into)
            }
            (_, Some(call)) => {
                self.measured(call, || ClientCall { py, runner: &self.runner, codec, call }.read())
            }
            // The read has crashed earlier workers, or its method is blocked.
            (_, None) => Err(Failure::Refused(Refusal::ObjectCrashed)),
        };
        Ok(outcome.unwrap_or_else(|failure| codec.failure(py, failure)))
    }

    /// Runs a step. Appends its progress: the calls that it has woken, its notes, its events, its end.
    pub(crate) fn apply(
        &self,
        py: Python<'_>,
        codec: &dyn Codec,
        call: &HostedCall,
        to: &mut Vec<StepProgress>,
    ) -> PyResult<()> {
        let (runner, &HostedCall { number, ref step, .. }) = (&self.runner, call);
        runner.context.lock().first_token = call.first_token;
        if step.is_skipped() {
            self.objects().follow_verdict();
        } else if self.objects().units.lock().has_skips() {
            to.push(StepProgress::SkippedUnit(number));
        }
        // What is overdue at the object of a guard may end its lease.
        for part in step.parts() {
            let Some(key) = self.keys(guarding(part)).next() else { continue };
            self.objects().units.lock().blame(call_of(part));
            self.session_ends.release_ended(py, &key)?;
            self.timers.fire_all_due(py, &key)?;
            self.session_ends.call_lost_hook(py, &key)?;
        }
        self.add_woken(py, codec, number, to)?;
        let key = self.keys(called(step)).next();
        key.iter().try_for_each(|key| self.catch_up(py, key, call_of(step)))?;
        self.begin_unit(py, step)?;
        runner.notes.begin_own(step.call());
        let outcome = match (step, step.call()) {
            (HostedStep::Query(..), _) => Some(self.read(py, codec, step)?),
            (HostedStep::Transaction(..), _) => Some(self.transaction(py, codec, step)?),
            (_, Some(call)) => self.measured(call, || {
                let key = key.map_or_else(|| self.objects().classes.key(&call.object), Ok);
                self.call(py, codec, step, key.and_then(|key| runner.change(py, &key)))
            }),
            (_, None) => {
                // A lock that fails must not affect other objects. `print` would obey a `SystemExit`.
                self.maintain(py, codec, call, to).unwrap_or_else(|error| error.display(py));
                Some(DONE)
            }
        };
        runner.finish_removals(py)?;
        self.add_woken(py, codec, number, to)?;
        runner.notes.end_own(number, outcome.as_ref(), to);
        let mut outbox = runner.outbox.lock();
        outbox.end_unit(matches!(outcome, None | Some(Outcome::Returned(_))));
        to.extend(outbox.published.drain(..).map(|it| StepProgress::Emitted(number, Box::new(it))));
        to.push(outcome.map_or(StepProgress::Parked(number), |it| StepProgress::Ended(number, it)));
        Ok(())
    }

    /// Runs the call of a client as a unit.
    fn measured<T>(&self, call: &MethodCall, run: impl FnOnce() -> T) -> T {
        self.objects().units.lock().begin_call(call);
        let result = run();
        self.objects().units.lock().end();
        result
    }

    /// Runs the timers and hooks of an object that are late, before a call sees it.
    fn catch_up(&self, py: Python<'_>, key: &Key, call: &MethodCall) -> PyResult<()> {
        self.objects().units.lock().blame(call);
        self.timers.fire_overdue(py, key)?;
        self.session_ends.call_lost_hook(py, key)
    }

    /// Random numbers depend only on the entry and the step. So they stay the same if another step of
    /// the entry is skipped, or was run by an earlier worker.
    fn begin_unit(&self, py: Python<'_>, step: &HostedStep) -> PyResult<()> {
        let ((id, method), thread) = (step.label(), step.call().map_or(0, |call| call.thread));
        let object = called(step).map(|object| (&object.class, &object.name));
        self.runner.begin_unit(py, (id.session.0, id.sequence, thread, method, object))
    }

    /// Returns the outcome of a client's call; `None` if it is parked.
    fn call(
        &self,
        py: Python<'_>,
        codec: &dyn Codec,
        step: &HostedStep,
        object: PyResult<Arc<Object>>,
    ) -> Option<Outcome> {
        let call = ClientCall { py, runner: &self.runner, codec, call: call_of(step) };
        let ended = object.map_err(Failure::Raised).and_then(|object| call.run(step, &object));
        ended.unwrap_or_else(|failure| Some(codec.failure(py, failure)))
    }

    /// Runs calls within one savepoint. Random numbers continue, so equal calls get different ones.
    fn transaction(
        &self,
        py: Python<'_>,
        codec: &dyn Codec,
        step: &HostedStep,
    ) -> PyResult<Outcome> {
        let (runner, mut seen) = (&self.runner, foldhash::HashSet::default());
        // Late timers and hooks must not be undone, or see half a transaction.
        for part in step.parts() {
            if let Some(key) = self.keys(called(part)).find(|it| seen.insert(it.clone())) {
                self.catch_up(py, &key, call_of(part))?;
            }
        }
        self.begin_unit(py, step)?;
        let run = |part| {
            self.measured(call_of(part), || {
                let begun = self.begin_part(py, call_of(part));
                runner.notes.begin_part(call_of(part), begun.as_ref().is_ok_and(|it| it.1));
                let outcome = self.call(py, codec, part, begun.map(|it| it.0));
                runner.notes.end_part(outcome.as_ref());
                Ok((part.label().1, outcome))
            })
        };
        let has_failed = |outcome: &PyResult<_>| !matches!(outcome, Ok(Outcome::Returned(_)));
        runner.with_savepoint(
            py,
            Owner::Transaction,
            || transaction::run(step.parts(), run),
            has_failed,
        )
    }

    /// Returns the object for a call of a transaction, and whether its method is read-only.
    fn begin_part(&self, py: Python<'_>, call: &MethodCall) -> PyResult<(Arc<Object>, bool)> {
        let (runner, key) = (&self.runner, self.objects().classes.key(&call.object)?);
        runner.finish_removals(py)?;
        runner.woken.detach(py, runner.host())?;
        let is_read = key.class.public_method(&call.method).is_some_and(|it| it.is_read_only);
        if is_read || call.method == Operation::Create.method() && self.objects().exists(&key) {
            return Ok((self.objects().find(py, &key), is_read));
        }
        let object = runner.change(py, &key)?;
        runner.frames.run(Frame::changing(&object), |_| runner.prepare_undo(py, &object))?;
        Ok((object, false))
    }

    /// Runs a step that no client has asked for.
    fn maintain(
        &self,
        py: Python<'_>,
        codec: &dyn Codec,
        call: &HostedCall,
        to: &mut Vec<StepProgress>,
    ) -> PyResult<()> {
        match &call.step {
            HostedStep::EndSession(session) => self.session_ends.end(py, session.0)?,
            HostedStep::SkippedSweep(Some(session)) => self.session_ends.end_later(session.0),
            HostedStep::Wake | HostedStep::SkippedSweep(None) if self.timers.defers_sweep() => {}
            HostedStep::Wake => self.session_ends.resume(py)?,
            HostedStep::Fire(count) => {
                self.timers.take_turn(py, *count)?;
                self.session_ends.resume(py)?;
            }
            HostedStep::SetBlocks(blocks) => {
                self.objects().headers.lock().set_blocks(&self.objects().classes, blocks);
            }
            HostedStep::SkippedSweep(None) => self.session_ends.blame(py)?,
            HostedStep::Cancel(id) => {
                let cancelled =
                    StepProgress::Woken(call.number, *id, Outcome::Refused(Refusal::Cancelled));
                to.extend(self.session_ends.cancel(py, *id)?.then_some(cancelled));
            }
            HostedStep::Remove(name) => {
                if let Some(key) = self.keys([name]).find(|key| self.objects().exists(key)) {
                    let frame = Frame::changing(&self.runner.change(py, &key)?);
                    self.runner.frames.run(frame, |it| methods::remove(py, &self.runner, it))?;
                }
            }
            HostedStep::RemoveClass(class) => {
                for key in
                    self.objects().wait_indexes.session_keys(py, class, SESSION, b"", usize::MAX)?
                {
                    let ([session, sequence @ (1..)], name) = keys::split(&key) else { continue };
                    let id = CallId { session: SessionId(session), sequence };
                    let outcome = codec.failure(py, errors::removed(py, name).into());
                    self.runner.notes.add_wait_end((class, name), "", id, &outcome);
                    to.push(StepProgress::Woken(call.number, id, outcome));
                }
            }
            HostedStep::Skipped
            | HostedStep::Call(_)
            | HostedStep::Create(_)
            | HostedStep::Delete(_)
            | HostedStep::Query(..)
            | HostedStep::WithoutCreation(..)
            | HostedStep::Transaction(..) => {}
        }
        Ok(())
    }

    fn add_woken(
        &self,
        py: Python<'_>,
        codec: &dyn Codec,
        number: u64,
        to: &mut Vec<StepProgress>,
    ) -> PyResult<()> {
        for WokenCall { id, key, method, value } in
            self.runner.woken.take(py, self.runner.host())?
        {
            let outcome = codec.woken(value.into_bound(py));
            self.runner.notes.add_wait_end(key.names(), &method, id, &outcome);
            to.push(StepProgress::Woken(number, id, outcome));
        }
        Ok(())
    }
}

/// Returns the object that a client calls.
pub(crate) fn called(step: &HostedStep) -> Option<&ObjectName> {
    step.method_call().map(|call| &call.object)
}

fn guarding(step: &HostedStep) -> Option<&ObjectName> {
    step.call()?.guard.as_ref().map(|guard| &guard.object)
}

const fn call_of(step: &HostedStep) -> &MethodCall {
    step.call().expect("the step is the call of a client")
}
