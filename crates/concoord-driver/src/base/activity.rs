//! Shows the replica which unit is running, and knows which units the cluster has agreed to skip.
//!
//! The worker writes a *mark*, which describes the running unit, into a page of memory that it
//! shares with the replica. The replica reads the mark to enforce the time limit, and to learn in
//! which unit a worker has crashed.
//!
//! The timers and hooks of a step are numbered in the order in which they run, and so are the
//! objects that a checkpoint saves. That number is the *place* of the unit. Places are the same on
//! all replicas. So a *verdict*, the log entry that makes all replicas skip a unit, names the unit
//! by its place.

mod run_times;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use concoord_os::SharedPage;
use concoord_protocol::activity::WorkerReport;
use concoord_protocol::limits::NAME_BYTES_MAX;
use concoord_protocol::message::{HostedCall, MethodCall};
use concoord_protocol::unit::{Attempt, Mark, Place, SkippedUnit, UnitKind};

pub(crate) use self::run_times::REPORT_INTERVAL;
use self::run_times::RunTimes;
use super::classes::Key;
use crate::python::cells::Exclusive;

#[derive(Default)]
pub(crate) struct Activity(Exclusive<State>);

#[derive(Default)]
struct State {
    /// The memory that is shared with the replica; `None` if no replica observes this driver.
    page: Option<SharedPage>,
    mark: Mark,
    /// Whether the shared page currently contains `mark`, the description of the running unit for
    /// the replica. The page is empty while the worker is idle.
    is_marked: bool,
    encoded: Vec<u8>,
    /// When the running unit began; `None` if its run time is not measured.
    start: Option<Instant>,
    /// The kind of work that the replica is shown while no unit is running: a step, or the saving
    /// for a checkpoint.
    between: UnitKind,
    /// How many timers, hooks or saved objects the running step or checkpoint has numbered so far.
    places: u32,
    /// The units that the cluster has agreed to skip, by the number of their step or checkpoint.
    skipped: BTreeMap<u64, Vec<SkippedUnit>>,
    times: RunTimes,
}

impl Activity {
    pub(crate) fn observe(&self, page: SharedPage, slow_unit: Duration) {
        self.0.with(|state| {
            state.page = Some(page);
            state.times.set_slow_unit(slow_unit);
        });
    }

    /// Notes which units must be skipped in the step or checkpoint with this number, which has not
    /// run yet.
    pub(crate) fn skip(&self, number: u64, units: Vec<SkippedUnit>) {
        self.0.with(|state| {
            state.skipped = state.skipped.split_off(&state.mark.number);
            state.skipped.insert(number, units);
        });
    }

    /// Shows the replica that a step or a read is running. Does nothing if it is shown already: the
    /// first step of a request is shown as soon as the request arrives.
    pub(crate) fn begin_step(&self, call: &HostedCall) {
        self.0.with(|state| {
            if state.mark.number == call.number {
                return;
            }
            let skips = state.skipped.get(&call.number).map_or(0, Vec::len) as u32;
            let is_read = call.first_token == 0;
            let attempt =
                if is_read { None } else { Some(Attempt { step: call.first_token, skips }) };
            let (id, _) = call.step.label();
            state.mark.call = id;
            state.begin_request(call.number, attempt, UnitKind::Step);
        });
    }

    pub(crate) fn begin_checkpoint(&self, number: u64) {
        self.0.with(|state| state.begin_request(number, None, UnitKind::Saving));
    }

    /// Shows the replica that a client's call is running, before its method begins. A crash while
    /// its objects are loaded is then blamed on this call.
    pub(crate) fn mark_call(&self, call: &MethodCall) {
        self.0.with(|state| state.mark_call(call));
    }

    /// Shows the replica that a client's call is running, and starts to measure its run time. The
    /// time limit does not restart: the call shares the limit of its step or read.
    pub(crate) fn begin_call(&self, call: &MethodCall) {
        self.0.with(|state| {
            state.mark_call(call);
            state.start = Some(Instant::now());
        });
    }

    /// Shows the replica that a timer or a hook is running, and starts to measure its run time. The
    /// unit gets the next place (position number) in its step, and a new time limit.
    pub(crate) fn begin_next(&self, kind: UnitKind, key: &Key, method: &str) {
        self.0.with(|state| {
            state.mark_next(kind, key, method);
            state.start = Some(Instant::now());
        });
    }

    /// As [`Activity::begin_next`], but the unit's run time is not added to the statistics of its
    /// method.
    pub(crate) fn begin_next_unmeasured(&self, kind: UnitKind, key: &Key, method: &str) {
        self.0.with(|state| state.mark_next(kind, key, method));
    }

    /// Skips one number in the numbering of the step's units, for a unit that does not need to run.
    pub(crate) fn omit_place(&self) {
        self.0.with(|state| state.places += 1);
    }

    /// Ends the running unit, and records its run time. After a client's call, the replica still
    /// sees that call as running until the step ends.
    pub(crate) fn end_unit(&self) {
        self.0.with(|state| {
            if let Some(start) = state.start.take()
                && state.page.is_some()
            {
                state.times.add_run(&state.mark.unit, start.elapsed());
            }
            if state.mark.place != Place::Own {
                state.mark_between();
            }
        });
    }

    /// Returns the cluster's decision to skip the running unit; `None` if the unit may run.
    pub(crate) fn verdict(&self) -> Option<SkippedUnit> {
        self.0.with(|state| {
            let of_step = state.skipped.get(&state.mark.number)?;
            of_step.iter().find(|unit| unit.place == state.mark.place).cloned()
        })
    }

    /// Whether the cluster has agreed to skip any timer or hook of the running step.
    pub(crate) fn has_skips(&self) -> bool {
        self.0.with(|state| {
            let of_step = state.skipped.get(&state.mark.number);
            let has_unit = of_step.into_iter().flatten().any(|unit| unit.place != Place::NONE);
            has_unit && state.mark.attempt.is_some()
        })
    }

    /// Runs `load`, which loads an object. The time for this does not count towards the limit of
    /// the running unit, because other workers may have the object in their cache and need no time
    /// at all.
    pub(crate) fn while_loading<T>(&self, load: impl FnOnce() -> T) -> T {
        let was_loading = self.0.with(|state| state.set_loading(true));
        let start = Instant::now();
        let loaded = load();
        self.0.with(|state| {
            state.set_loading(was_loading);
            if !was_loading {
                state.times.add_loading(start.elapsed());
            }
        });
        loaded
    }

    /// Restarts the time limit. Long work on many objects calls this after each object, so that the
    /// replica does not take it for a hang.
    pub(crate) fn restart_limit(&self) {
        self.0.with(State::restart_limit);
    }

    pub(crate) fn set_busy(&self, is_stepping: bool) {
        self.0.with(|state| state.times.set_busy(is_stepping));
    }

    pub(crate) fn set_idle(&self) {
        self.0.with(|state| {
            state.times.set_idle();
            state.is_marked = false;
            if let Some(page) = &state.page {
                page.write(&[]);
            }
        });
    }

    /// Notes how long it took to save an object, or to copy it for an undo. `bytes` is the size of
    /// the object's record. The next report to the replica names the object if that was slow.
    pub(crate) fn add_copy(&self, kind: UnitKind, key: &Key, bytes: usize, time: Duration) {
        self.0.with(|state| {
            if state.page.is_some() {
                state.times.add_copy(kind, key, bytes, time);
            }
        });
    }

    /// Whether the worker has done work that it has not yet reported to the replica.
    pub(crate) fn has_report(&self) -> bool {
        self.0.with(|state| state.page.is_some() && state.times.has_report())
    }

    /// Returns a report for the replica in the middle of a request, if the request has run for
    /// longer than [`REPORT_INTERVAL`].
    pub(crate) fn take_interim_report(&self) -> Option<WorkerReport> {
        self.0.with(|state| {
            state.page.as_ref()?;
            state.times.take_interim_report()
        })
    }

    pub(crate) fn take_report(&self, failed_timers: u64) -> WorkerReport {
        self.0.with(|state| state.times.take_report(failed_timers))
    }
}

impl State {
    fn begin_request(&mut self, number: u64, attempt: Option<Attempt>, kind: UnitKind) {
        self.mark.number = number;
        self.mark.attempt = attempt;
        self.places = 0;
        self.between = kind;
        self.mark_between();
    }

    fn mark_between(&mut self) {
        self.mark.place = Place::Own;
        self.name_unit(self.between, "", "", "");
        self.restart_limit();
    }

    fn mark_call(&mut self, MethodCall { object, method, .. }: &MethodCall) {
        let kind = if self.mark.attempt.is_some() { UnitKind::Call } else { UnitKind::Read };
        let marked = &self.mark.unit;
        if marked.kind == kind && marked.method == *method && marked.object == *object {
            return;
        }
        self.mark.place = Place::Own;
        self.name_unit(kind, &object.class, &object.name, method);
        self.publish();
    }

    fn mark_next(&mut self, kind: UnitKind, key: &Key, method: &str) {
        self.places += 1;
        self.mark.place = Place::Nth(self.places);
        self.name_unit(kind, &key.class.name, &key.name, method);
        self.restart_limit();
    }

    fn name_unit(&mut self, kind: UnitKind, class: &str, name: &str, method: &str) {
        let unit = &mut self.mark.unit;
        unit.kind = kind;
        copy_cut(class, &mut unit.object.class);
        copy_cut(name, &mut unit.object.name);
        copy_cut(method, &mut unit.method);
    }

    /// Shows the replica whether the worker is loading an object. Returns the previous value.
    fn set_loading(&mut self, is_loading: bool) -> bool {
        let was_loading = std::mem::replace(&mut self.mark.is_loading, is_loading);
        if self.is_marked {
            self.publish();
        }
        was_loading
    }

    fn restart_limit(&mut self) {
        self.mark.count += 1;
        self.publish();
    }

    fn publish(&mut self) {
        self.is_marked = true;
        if let Some(page) = &self.page {
            self.mark.encode(&mut self.encoded);
            page.write(&self.encoded);
        }
    }
}

/// Copies at most `NAME_BYTES_MAX` bytes of a name into an existing buffer, to avoid an allocation.
/// The limit is needed because the method name of a timer may have any length.
fn copy_cut(name: &str, to: &mut String) {
    let (kept, _) = name.split_at(name.floor_char_boundary(NAME_BYTES_MAX));
    to.clear();
    to.push_str(kept);
}
