//! Begins and ends a step. The step also does the part of the runner's work that needs the encoded
//! outcome of a client's call: it records the history, and publishes the events.
//!
//! Each step, each timer and each call of `__concoord_lost__` starts with a new seed for random
//! numbers, and with new limits for the values and items that it may use. The [`Seed`] depends only
//! on that step, timer or hook. So the random numbers stay the same if another step of the entry is
//! skipped, or was run by an earlier worker.

use concoord_protocol::call::{CallId, Outcome};
use concoord_protocol::message::{HostedCall, HostedStep, StepProgress};
use pyo3::prelude::*;

use super::Runner;
use super::unit::Reply;
use super::woken::WokenCall;
use crate::base::classes::Key;
use crate::python::codec::Codec;
use crate::runner::partly_run;

pub(crate) enum Seed<'a> {
    Step(&'a HostedStep),
    Timer {
        key: &'a Key,
        number: u64,
        due: u64,
    },
    LostHook {
        key: &'a Key,
        session: u64,
    },
    /// The hook `__concoord_removing__` of a child that is removed with its parent. Unlike the
    /// other seeds, this one keeps the warnings that were collected for the step's caller.
    Removal(&'a Key),
    /// A read outside of the log. It gets new limits, but no new seed: it continues the random
    /// numbers of its request.
    Read,
}

/// Seeds the random numbers for the code that runs next, and resets the counts for its limits on
/// values and items.
pub(crate) fn reseed(py: Python<'_>, runner: &Runner, seed: &Seed<'_>) -> PyResult<()> {
    runner.context.reset_touched_items();
    let host = runner.host();
    match *seed {
        Seed::Step(step) => {
            let (id, method) = step.label();
            let thread = step.call().map_or(0, |call| call.thread);
            let object = step.method_call().map(|call| &call.object);
            let class = object.map(|object| &*object.class);
            let name = object.map(|object| &*object.name);
            host.seed_step(py, id.session.0, id.sequence, thread, method, class, name)
        }
        Seed::Timer { key, number, due } => {
            host.seed_timer(py, &key.class.name, &key.name, number, due)
        }
        Seed::LostHook { key, session } => {
            host.seed_lost_hook(py, &key.class.name, &key.name, session)
        }
        Seed::Removal(key) => host.seed_removal(py, &key.class.name, &key.name),
        Seed::Read => host.reset_budget(py),
    }
}

/// Adds to a caller's outcome the warnings that have been collected since the last [`reseed`].
pub(crate) fn add_warnings(
    py: Python<'_>,
    runner: &Runner,
    codec: &dyn Codec,
    to: &mut Outcome,
) -> PyResult<()> {
    if runner.warning_signs.bind(py).is_empty() || !runner.rules().warns_callers {
        return Ok(());
    }
    codec.add_warnings(py, to, &runner.host().take_warnings(py)?)
}

/// Finishes one call of a transaction before the next call begins: removes the objects that it has
/// asked to remove, and copies the results of the calls that it has woken.
pub(crate) fn between_calls(py: Python<'_>, runner: &Runner) -> PyResult<()> {
    runner.finish_removals(py)?;
    runner.woken.detach(py, runner.host())?;
    Ok(())
}

/// A running step. It collects its *progress*: the messages that tell the replica its outcome, its
/// events, and the calls that it has woken.
pub(crate) struct Step<'a, 'py> {
    py: Python<'py>,
    runner: &'a Runner,
    codec: &'a dyn Codec,
    call: &'a HostedCall,
    progress: &'a mut Vec<StepProgress>,
    /// How many frames and savepoints were open when the step began. Both are 0, unless a hosted
    /// method has itself called `LocalObjects`.
    outer_frames: usize,
    outer_savepoints: usize,
}

impl<'a, 'py> Step<'a, 'py> {
    pub(crate) fn begin(
        py: Python<'py>,
        runner: &'a Runner,
        codec: &'a dyn Codec,
        call: &'a HostedCall,
        progress: &'a mut Vec<StepProgress>,
    ) -> Self {
        runner.context.set_first_token(call.first_token);
        if call.step.is_skipped() {
            runner.follow_verdict();
        } else if runner.activity.has_skips() {
            progress.push(StepProgress::SkippedUnit(call.number));
        }
        Self {
            py,
            runner,
            codec,
            call,
            progress,
            outer_frames: runner.frames().count(),
            outer_savepoints: runner.savepoints.count(),
        }
    }

    /// Call this after the overdue timers and the hooks for ended sessions have run, and before the
    /// step's own work, such as the client's call.
    pub(crate) fn begin_own_work(&self) -> PyResult<()> {
        reseed(self.py, self.runner, &Seed::Step(&self.call.step))?;
        self.runner.notes.begin_own(self.call.step.call());
        Ok(())
    }

    /// Reports to the replica the parked calls that the step's units have woken so far, with their
    /// outcomes.
    pub(crate) fn add_woken(&mut self) -> PyResult<()> {
        let Self { py, runner, codec, .. } = *self;
        for WokenCall { id, key, method, value } in runner.woken.take(py, runner.host())? {
            let outcome = codec.woken(partly_run::woken(runner, value.into_bound(py))?);
            runner.notes.add_wait_end(&key.class.name, &key.name, &method, id, &outcome);
            self.add_ended(id, outcome);
        }
        Ok(())
    }

    /// Reports to the replica that a parked call has ended with `outcome` during this step.
    pub(crate) fn add_ended(&mut self, id: CallId, outcome: Outcome) {
        self.progress.push(StepProgress::Woken(self.call.number, id, outcome));
    }

    /// Reports to the replica that due timers were left unfired.
    pub(crate) fn add_timers_left(&mut self) {
        self.progress.push(StepProgress::TimersLeft(self.call.number));
    }

    /// Ends the step's own work, such as the client's call. Removes the objects that methods have
    /// asked to remove, and publishes the events if the work has succeeded.
    pub(crate) fn end_own_work(&self, reply: &Reply) -> PyResult<()> {
        self.runner.finish_removals(self.py)?;
        let has_succeeded = matches!(reply, Reply::Parked | Reply::Ended(Outcome::Returned(_)));
        self.runner.outbox.end(has_succeeded);
        Ok(())
    }

    /// Ends the step. Reports to the replica the woken calls, the notes for the history, the
    /// events, the erased children, and finally the step's `reply`.
    pub(crate) fn end(mut self, mut reply: Reply) -> PyResult<()> {
        let runner = self.runner;
        let number = self.call.number;
        self.add_woken()?;
        runner.notes.end_own(number, reply.outcome(), self.progress);
        for event in runner.outbox.take_published() {
            self.progress.push(StepProgress::Emitted(number, Box::new(event)));
        }
        let mut erased = runner.new_cascades.take_erased_objects();
        erased.retain(|key| !runner.objects.exists(key));
        if !erased.is_empty() {
            let names = erased.iter().map(Key::object_name).collect();
            self.progress.push(StepProgress::Erased(number, names));
        }
        if let Reply::Ended(outcome) = &mut reply
            && self.call.step.call().is_some()
        {
            add_warnings(self.py, runner, self.codec, outcome)?;
        }
        self.progress.push(reply.into_progress(number));
        self.assert_nothing_is_left();
        Ok(())
    }

    fn assert_nothing_is_left(&self) {
        let runner = self.runner;
        assert_eq!(runner.frames().count(), self.outer_frames, "no frame outlives its step");
        assert_eq!(
            runner.savepoints.count(),
            self.outer_savepoints,
            "no savepoint outlives its step"
        );
        assert!(runner.woken.is_empty(), "no woken call outlives its step");
        assert!(runner.outbox.is_empty(), "no event outlives its step");
        assert_eq!(runner.notes.count(), 0, "no note outlives its step");
    }
}
