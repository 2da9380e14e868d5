//! Begins and ends a step, and with it the duties that a client's call leaves to its step.
//!
//! Random numbers and the budgets for values and items begin anew with each step, timer and hook for a
//! lost session. The [`Seed`] names that cause and nothing else. So its random numbers stay the same if
//! another step of the entry is skipped, or was run by an earlier worker.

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
    },
    LostHook {
        key: &'a Key,
        session: u64,
    },
    /// The hook of a child in a cascade. It keeps the warnings for the caller of the step.
    Removal(&'a Key),
    /// A read continues the random numbers of its request.
    Read,
}

/// Begins new random numbers and budgets.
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
        Seed::Timer { key, number } => host.seed_timer(py, &key.class.name, &key.name, number),
        Seed::LostHook { key, session } => {
            host.seed_lost_hook(py, &key.class.name, &key.name, session)
        }
        Seed::Removal(key) => host.seed_removal(py, &key.class.name, &key.name),
        Seed::Read => host.reset_budget(py),
    }
}

/// Gives a caller the warnings since the last seed.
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

/// Ends the last call of a transaction, before its next one begins.
pub(crate) fn between_calls(py: Python<'_>, runner: &Runner) -> PyResult<()> {
    runner.finish_removals(py)?;
    runner.woken.detach(py, runner.host())?;
    Ok(())
}

/// A step that has begun, and collects its progress for the replica.
pub(crate) struct Step<'a, 'py> {
    py: Python<'py>,
    runner: &'a Runner,
    codec: &'a dyn Codec,
    call: &'a HostedCall,
    progress: &'a mut Vec<StepProgress>,
    /// What was open before. That is nothing, unless a method has called `LocalObjects` itself.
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

    /// Begins what the step is for, after the timers and hooks that were late.
    pub(crate) fn begin_own_work(&self) -> PyResult<()> {
        reseed(self.py, self.runner, &Seed::Step(&self.call.step))?;
        self.runner.notes.begin_own(self.call.step.call());
        Ok(())
    }

    /// Adds the calls that its units have woken so far.
    pub(crate) fn add_woken(&mut self) -> PyResult<()> {
        let Self { py, runner, codec, .. } = *self;
        for WokenCall { id, key, method, value } in runner.woken.take(py, runner.host())? {
            let outcome = codec.woken(partly_run::woken(runner, value.into_bound(py))?);
            runner.notes.add_wait_end(&key.class.name, &key.name, &method, id, &outcome);
            self.add_ended(id, outcome);
        }
        Ok(())
    }

    /// Adds a parked call that the step itself has ended.
    pub(crate) fn add_ended(&mut self, id: CallId, outcome: Outcome) {
        self.progress.push(StepProgress::Woken(self.call.number, id, outcome));
    }

    /// Ends what the step is for: removes the objects that have asked for it, and publishes its events.
    pub(crate) fn end_own_work(&self, reply: &Reply) -> PyResult<()> {
        self.runner.finish_removals(self.py)?;
        let has_succeeded = matches!(reply, Reply::Parked | Reply::Ended(Outcome::Returned(_)));
        self.runner.outbox.end(has_succeeded);
        Ok(())
    }

    /// Adds the rest of its progress: the calls that it has woken, its notes, its events, the children
    /// that it has erased, and its end.
    pub(crate) fn end(mut self, mut reply: Reply) -> PyResult<()> {
        let runner = self.runner;
        let number = self.call.number;
        self.add_woken()?;
        runner.notes.end_own(number, reply.outcome(), self.progress);
        for event in runner.outbox.take_published() {
            self.progress.push(StepProgress::Emitted(number, Box::new(event)));
        }
        let mut erased = runner.new_cascades.take_erased();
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
