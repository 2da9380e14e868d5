//! Runs a *batch* of steps, and returns all that it has done as one result. This applies only while
//! the [`Switch`](crate::objects::changes::Switch) is on.
//!
//! A save scans its objects, which takes long for a large one. So consecutive calls of clients form
//! a *group*, which has one savepoint and one save. If a call or the save fails, the group is undone,
//! and its calls run again singly. No call runs more than twice. Only the last state of a group must
//! be fit for saving, so a call may get away with a value that a later call of its group removes.

use concoord_protocol::call::Outcome;
use concoord_protocol::message::{HostedCall, HostedStep, StepProgress};
use pyo3::prelude::*;

use crate::driver::{Driver, Entry};
use crate::objects::record_changes::RecordChange;
use crate::objects::{changes, reads};
use crate::python::codec::Codec;
use crate::runner::all_or_nothing::{self, Ending};
use crate::runner::savepoints::Owner;

pub(crate) struct BatchResult {
    pub(crate) records: Vec<RecordChange>,
    /// The replies, the woken calls, the events and the notes for the history.
    pub(crate) progress: Vec<StepProgress>,
    /// The log time at which the next timer or other background work is due.
    pub(crate) wake_at: Option<u64>,
}

pub(crate) struct Batch<'a, 'py> {
    pub(crate) py: Python<'py>,
    pub(crate) driver: &'a Driver,
    pub(crate) codec: &'a dyn Codec,
}

impl Batch<'_, '_> {
    pub(crate) fn run(&self, entry: Entry, calls: &[HostedCall]) -> PyResult<BatchResult> {
        let Self { py, driver, .. } = *self;
        let mut progress = Vec::with_capacity(calls.len());
        let (ended, records) = driver.objects().records().collect_changes(|| {
            driver.begin_entry(py, entry, calls)?;
            for calls in calls.chunk_by(|one, next| may_be_grouped(one) && may_be_grouped(next)) {
                if !self.run_as_group(calls, &mut progress)? {
                    calls.iter().try_for_each(|call| self.run_step(call, &mut progress))?;
                }
            }
            driver.end_request(py)
        });
        ended?;
        Ok(BatchResult { records, progress, wake_at: driver.wake_at(py)? })
    }

    /// Returns false if the calls must run singly. They have had no effect then.
    fn run_as_group(&self, calls: &[HostedCall], to: &mut Vec<StepProgress>) -> PyResult<bool> {
        let Self { py, driver, .. } = *self;
        // No savepoint undoes the work that a call first does for late timers and ended sessions.
        if calls.len() < 2 || driver.objects().headers().may_have_late_work() {
            return Ok(false);
        }
        changes::end_step(py, driver.objects())?;
        let runner = driver.runner();
        let mut progress = Vec::with_capacity(calls.len());
        let run_all = || {
            for call in calls {
                self.run_step(call, &mut progress)?;
                // The save, the undo and a second run are no part of the call's time.
                runner.activity().restart_limit();
                // A savepoint can't undo a cascade, so a call that needs one ends the group.
                let needs_cascade = !runner.new_cascades().take_parents().is_empty();
                let has_costly_read = reads::take_costly(driver.objects());
                if needs_cascade || has_costly_read || !progress.last().is_some_and(has_succeeded) {
                    return Ok(Ending::Undone);
                }
            }
            Ok(Ending::Succeeded)
        };
        reads::take_costly(driver.objects());
        let is_last = true;
        let has_failed = |ending: &Ending| *ending == Ending::Undone;
        // The error of a save concerns one of the calls, which gets it again when it runs alone.
        let (_, ending) =
            all_or_nothing::run(py, runner, Owner::Group, is_last, run_all, has_failed);
        changes::end_step(py, driver.objects())?;
        runner.activity().restart_limit();
        if ending == Ending::Succeeded {
            to.append(&mut progress);
        }
        Ok(ending == Ending::Succeeded)
    }

    fn run_step(&self, call: &HostedCall, to: &mut Vec<StepProgress>) -> PyResult<()> {
        self.driver.runner().activity().begin_step(call);
        self.driver.apply(self.py, self.codec, call, to)
    }
}

/// A guard first fires the due timers of its object, which no savepoint undoes.
fn may_be_grouped(call: &HostedCall) -> bool {
    matches!(&call.step, HostedStep::Call(call) | HostedStep::Create(call) if call.guard.is_none())
}

const fn has_succeeded(reply: &StepProgress) -> bool {
    matches!(reply, StepProgress::Ended(_, Outcome::Returned(_)) | StepProgress::Parked(_))
}
