//! Tells the replica which unit is running, measures it, and knows the units that the log skips.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use concoord_os::SharedPage;
use concoord_protocol::activity::{RunTime, WorkerReport};
use concoord_protocol::limits::NAME_BYTES_MAX;
use concoord_protocol::message::{HostedCall, MethodCall};
use concoord_protocol::unit::{Attempt, Mark, MethodName, Place, SkippedUnit, Unit, UnitKind};
use foldhash::HashMap;

use super::classes::Key;

/// The shortest time between two reports.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// A report names so many slow units.
const SLOW_MAX: usize = 16;

/// The undo and the saving of an object are slow from this fraction of the time of a slow unit on.
const OBJECT_DIVISOR: u32 = 10;

#[derive(Default)]
pub(crate) struct Units {
    /// `None` if no replica observes this driver.
    page: Option<SharedPage>,
    slow_unit: Duration,
    mark: Mark,
    encoded: Vec<u8>,
    /// When the running unit began.
    start: Option<Instant>,
    /// What runs between the units.
    between: UnitKind,
    /// How many places the running step or checkpoint has had.
    places: u32,
    /// By the numbers of their steps and checkpoints.
    skipped: BTreeMap<u64, Vec<SkippedUnit>>,
    /// The times since the last report, by class and method.
    times: HashMap<String, HashMap<String, RunTime>>,
    report: WorkerReport,
    /// The start of the busy time that is not reported yet.
    busy_since: Option<Instant>,
}

impl Units {
    pub(crate) fn observe(&mut self, page: SharedPage, slow_unit: Duration) {
        (self.page, self.slow_unit) = (Some(page), slow_unit);
    }

    pub(crate) fn skip(&mut self, number: u64, units: Vec<SkippedUnit>) {
        self.skipped = self.skipped.split_off(&self.mark.number);
        self.skipped.insert(number, units);
    }

    /// Begins a step or a read, unless that has begun with its request.
    pub(crate) fn begin_step(&mut self, call: &HostedCall) {
        if self.mark.number != call.number {
            let skips = self.skipped.get(&call.number).map_or(0, Vec::len) as u32;
            let attempt = Some(Attempt { step: call.first_token, skips }).filter(|it| it.step > 0);
            self.mark.call = call.step.label().0;
            self.begin_request(call.number, attempt, UnitKind::Step);
        }
    }

    pub(crate) fn begin_checkpoint(&mut self, number: u64) {
        self.begin_request(number, None, UnitKind::Saving);
    }

    fn begin_request(&mut self, number: u64, attempt: Option<Attempt>, kind: UnitKind) {
        (self.mark.number, self.mark.attempt, self.places) = (number, attempt, 0);
        self.between = kind;
        self.set(Place::Own, kind, ("", ""), "");
        self.restart_limit();
    }

    /// Gives a call the blame from now on, also for loading the objects that it needs.
    pub(crate) fn blame(&mut self, MethodCall { object, method, .. }: &MethodCall) {
        let kind = if self.mark.attempt.is_some() { UnitKind::Call } else { UnitKind::Read };
        let unit = &self.mark.unit;
        if (unit.kind, &unit.method, &unit.object) != (kind, method, object) {
            self.set(Place::Own, kind, (&object.class, &object.name), method);
            self.publish();
        }
    }

    /// Begins the call of the step or read. The calls of a transaction share one time limit.
    pub(crate) fn begin_call(&mut self, call: &MethodCall) {
        self.blame(call);
        self.start = Some(Instant::now());
    }

    /// Begins a timer, a hook, or the saving of an object.
    pub(crate) fn begin_next(&mut self, kind: UnitKind, key: &Key, method: &str) {
        self.begin_unmeasured(kind, key, method);
        self.start = Some(Instant::now());
    }

    /// Begins such a unit, which does not count as a run of the method.
    pub(crate) fn begin_unmeasured(&mut self, kind: UnitKind, key: &Key, method: &str) {
        self.places += 1;
        self.set(Place::Nth(self.places), kind, key.names(), method);
        self.restart_limit();
    }

    /// Returns the verdict on the present place, if the log skips it.
    pub(crate) fn verdict(&self) -> Option<&SkippedUnit> {
        self.skipped.get(&self.mark.number)?.iter().find(|it| it.place == self.mark.place)
    }

    /// Whether the log skips a timer or hook of the running step.
    pub(crate) fn has_skips(&self) -> bool {
        self.mark.attempt.is_some_and(|attempt| attempt.skips > 0)
    }

    /// Ends the running unit. A call keeps the blame for the rest of its step.
    pub(crate) fn end(&mut self) {
        if let Some(start) = self.start.take().filter(|_| self.page.is_some()) {
            self.measure(start.elapsed());
        }
        if self.mark.place != Place::Own {
            self.set(Place::Own, self.between, ("", ""), "");
            self.restart_limit();
        }
    }

    /// Shows that work on many objects advances.
    pub(crate) fn restart_limit(&mut self) {
        self.mark.count += 1;
        self.publish();
    }

    pub(crate) fn set_busy(&mut self) {
        self.busy_since = Some(Instant::now());
    }

    pub(crate) fn set_idle(&mut self) {
        self.report.busy += self.busy_since.take().map_or(Duration::ZERO, |it| it.elapsed());
        self.page.iter().for_each(|page| page.write(&[]));
    }

    /// The copy of an object for its undo has taken so long.
    pub(crate) fn add_undo(&mut self, key: &Key, time: Duration) {
        if self.page.is_some() && time > self.slow_unit / OBJECT_DIVISOR {
            let unit = Unit { kind: UnitKind::Undo, object: key.object_name(), ..Unit::default() };
            self.add_slow(unit, time);
        }
    }

    /// Whether the replica lacks a report on some request.
    pub(crate) const fn has_report(&self) -> bool {
        self.page.is_some() && !self.report.busy.is_zero()
    }

    /// Returns a report in the middle of a request, if that takes long.
    pub(crate) fn take_interim_report(&mut self) -> Option<WorkerReport> {
        self.page.as_ref()?;
        self.report.busy += self.busy_since.take_if(|it| it.elapsed() > REPORT_INTERVAL)?.elapsed();
        self.set_busy();
        Some(self.take_report(self.report.failed_timers))
    }

    pub(crate) fn take_report(&mut self, failed_timers: u64) -> WorkerReport {
        for (class, methods) in self.times.drain() {
            let named = |(method, time)| (MethodName { class: class.clone(), method }, time);
            self.report.methods.extend(methods.into_iter().map(named));
        }
        self.report.failed_timers = failed_timers;
        std::mem::replace(
            &mut self.report,
            WorkerReport { failed_timers, ..WorkerReport::default() },
        )
    }

    fn measure(&mut self, time: Duration) {
        let (Unit { kind, object, method }, one) = (&self.mark.unit, RunTime::of_one(time));
        if let Some(sum) = self.times.get_mut(&object.class).and_then(|it| it.get_mut(method)) {
            sum.add(one);
        } else if !method.is_empty() {
            self.times.entry(object.class.clone()).or_default().insert(method.clone(), one);
        }
        if *kind == UnitKind::Timer {
            self.report.timers.add(one);
        }
        if time * if *kind == UnitKind::Saving { OBJECT_DIVISOR } else { 1 } > self.slow_unit {
            self.add_slow(self.mark.unit.clone(), time);
        }
    }

    fn add_slow(&mut self, unit: Unit, time: Duration) {
        if self.report.slow.len() < SLOW_MAX {
            self.report.slow.push((unit, time));
        }
    }

    fn set(&mut self, place: Place, kind: UnitKind, (class, name): (&str, &str), method: &str) {
        let unit = &mut self.mark.unit;
        (self.mark.place, unit.kind) = (place, kind);
        let texts = [&mut unit.object.class, &mut unit.object.name, &mut unit.method];
        for (text, new) in texts.into_iter().zip([class, name, method]) {
            text.clear();
            text.push_str(new.split_at(new.floor_char_boundary(NAME_BYTES_MAX)).0);
        }
    }

    fn publish(&mut self) {
        if let Some(page) = &self.page {
            self.mark.encode(&mut self.encoded);
            page.write(&self.encoded);
        }
    }
}
