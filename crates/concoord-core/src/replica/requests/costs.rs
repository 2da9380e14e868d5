//! Estimates how long the worker takes for calls. No result depends on that.

use std::collections::BTreeMap;
use std::ops::{AddAssign, SubAssign};
use std::time::Duration;

use concoord_protocol::activity::WorkerReport;
use concoord_protocol::call::Call;
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction;
use concoord_protocol::unit::MethodName;

use crate::machine::Machine;

/// The estimated time of the logged calls that a worker gets at once. Reads have a budget of the same size.
/// Further calls wait where they can still be refused.
pub(super) const BUDGET: Duration = Duration::from_millis(100);

/// The estimate for a method that has not run yet.
const UNKNOWN: Duration = Duration::from_millis(5);

/// An estimate rises at once, and with each call it falls by the difference divided by this number.
const FALL_DIVISOR: u64 = 4;

/// Approximate memory of a call besides its own size.
const CALL_BYTES: usize = 256;

/// The most estimates for one class. A class may make up the names of its timers' methods.
const METHODS_MAX: usize = 1000;

/// The estimated cost of some calls.
#[derive(Clone, Copy, Default)]
pub(super) struct Cost {
    pub(super) time: Duration,
    /// Their share of the budget. One slow call leaves room for others.
    pub(super) share: Duration,
    pub(super) bytes: usize,
    pub(super) calls: usize,
}

impl Cost {
    pub(super) fn of(call: &Call, time: Duration) -> Self {
        Self { bytes: call.size() + CALL_BYTES, ..Self::of_step(time) }
    }

    pub(super) fn of_step(time: Duration) -> Self {
        Self { time, share: time.min(BUDGET / 2), bytes: 0, calls: 1 }
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.time += other.time;
        self.share += other.share;
        self.bytes += other.bytes;
        self.calls += other.calls;
    }
}

impl SubAssign for Cost {
    fn sub_assign(&mut self, other: Self) {
        self.time -= other.time;
        self.share -= other.share;
        self.bytes -= other.bytes;
        self.calls -= other.calls;
    }
}

#[derive(Default)]
pub(super) struct Costs {
    /// The estimated time of a call, by class and method.
    times: BTreeMap<String, BTreeMap<String, Duration>>,
}

impl Costs {
    pub(super) fn learn(&mut self, report: &WorkerReport) {
        for (MethodName { class, method }, time) in &report.methods {
            let methods = self.times.entry(class.clone()).or_default();
            let mean = time.mean().unwrap_or_default();
            if methods.len() > METHODS_MAX {
                methods.clear();
            }
            let estimate = methods.entry(method.clone()).or_insert(mean);
            let kept = FALL_DIVISOR.saturating_sub(time.count) as u32;
            *estimate = mean + estimate.saturating_sub(mean) * kept / FALL_DIVISOR as u32;
        }
    }

    /// Returns the time of a read in the worker, which may also be a search.
    pub(super) fn time_of_read(&self, call: &Call, machine: &Machine) -> Duration {
        // A search of an index has no method, and so no estimate.
        self.estimate(call, machine).unwrap_or(UNKNOWN)
    }

    /// Returns the time of a call; `None` if it runs no hosted method.
    pub(super) fn time_of(&self, call: &Call, machine: &Machine) -> Option<Duration> {
        let time = self.estimate(call, machine)?;
        if machine.state().would_run(call) { Some(time) } else { None }
    }

    fn estimate(&self, call: &Call, machine: &Machine) -> Option<Duration> {
        let state = machine.state();
        if !machine.has_worker() {
            return None;
        }
        match Operation::of(&call.method) {
            None
            | Some(
                Operation::Create
                | Operation::Remove
                | Operation::Erase
                | Operation::Restore
                | Operation::Edit,
            ) => {}
            Some(Operation::Transaction) => {
                let calls = transaction::calls(call).ok()?;
                return calls.iter().map(|inner| self.estimate(inner, machine)).sum();
            }
            Some(_) => return None,
        }
        let class = machine.class(&call.object.class).filter(|class| class.is_hosted())?.name();
        if state.containment.restrictions.is_blocked(class, &call.object.name, &call.method) {
            return None;
        }
        let known = self.times.get(class).and_then(|methods| methods.get(&call.method));
        Some(known.copied().unwrap_or(UNKNOWN))
    }
}
