//! Runs the steps that are not calls of clients, such as firing timers, ending a session, or
//! cancelling a parked call.

use concoord_protocol::call::{CallId, ObjectName, Outcome, Refusal, SessionId};
use concoord_protocol::message::HostedStep;
use pyo3::prelude::*;

use super::session_ends::SessionEnds;
use super::timer_calls;
use super::timers::Timers;
use crate::calls::methods;
use crate::objects::keys::{self, SESSION, Split};
use crate::old_versions::background::Version2;
use crate::python::codec::Codec;
use crate::python::errors::removed;
use crate::runner::Runner;
use crate::runner::steps::Step;

pub(crate) struct Maintenance<'a, 'py> {
    pub(crate) py: Python<'py>,
    pub(crate) runner: &'a Runner,
    pub(crate) timers: &'a Timers,
    pub(crate) session_ends: &'a SessionEnds,
    pub(crate) version2: &'a Version2,
}

impl Maintenance<'_, '_> {
    pub(crate) fn run(
        &self,
        codec: &dyn Codec,
        work: &HostedStep,
        step: &mut Step<'_, '_>,
    ) -> PyResult<()> {
        let Self { py, runner, timers, session_ends, version2 } = *self;
        match work {
            HostedStep::EndSession(session) => {
                session_ends.end(py, session.0, version2.earlier_work())?;
            }
            HostedStep::SkippedSweep(Some(session)) => session_ends.end_later(session.0),
            HostedStep::Wake | HostedStep::SkippedSweep(None) if version2.defers_sweep() => {}
            HostedStep::Wake => self.continue_sweep()?,
            HostedStep::SkippedSweep(None) => version2.count_sweep_failure(py, session_ends)?,
            HostedStep::Fire(count) => {
                timers.take_turn(py, *count)?;
                self.continue_sweep()?;
            }
            HostedStep::SetBlocks(blocks) => {
                runner.objects().headers().set_blocks(runner.objects().classes(), blocks);
            }
            HostedStep::Cancel(id) => {
                if session_ends.cancel(py, *id)? {
                    step.add_ended(*id, Outcome::Refused(Refusal::Cancelled));
                }
            }
            HostedStep::Remove(object) => self.remove(object)?,
            HostedStep::RemoveClass(class) => self.end_parked_calls(codec, class, step)?,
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

    fn continue_sweep(&self) -> PyResult<()> {
        if let Some(class) = self.session_ends.next_class() {
            self.session_ends.resume(self.py, class)?;
            self.version2.reset_sweep_failures();
        }
        Ok(())
    }

    fn remove(&self, object: &ObjectName) -> PyResult<()> {
        let Self { py, runner, .. } = *self;
        let Ok(key) = runner.objects().classes().key(object) else { return Ok(()) };
        if runner.objects().exists(&key) {
            timer_calls::load_for_removal(py, runner, &key);
            let object = runner.change(py, &key)?;
            runner.upkeep(py, &object, |frame| methods::remove(py, runner, frame, true))?;
        }
        Ok(())
    }

    /// Ends all calls that are parked at objects of `class` with `ObjectRemovedError`, because the
    /// class is being removed.
    fn end_parked_calls(
        &self,
        codec: &dyn Codec,
        class: &str,
        step: &mut Step<'_, '_>,
    ) -> PyResult<()> {
        let Self { py, runner, .. } = *self;
        let indexes = runner.objects().wait_indexes();
        for key in indexes.session_keys(py, class, SESSION, b"", usize::MAX)? {
            let Split { numbers: [session, sequence], name } = keys::split(&key);
            // A key with the sequence number 0 is not a parked call. It only says that the session
            // owns a lock or has a `call_when_lost` in the object.
            if sequence == 0 {
                continue;
            }
            let id = CallId { session: SessionId(session), sequence };
            let outcome = codec.failure(py, removed(py, name).into());
            runner.notes().add_wait_end(class, name, "", id, &outcome);
            step.add_ended(id, outcome);
        }
        Ok(())
    }
}
