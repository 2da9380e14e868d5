//! Joins what the core and the monitor know about the worker, for operators.

use std::rc::Rc;
use std::time::Duration;

use concoord_protocol::activity::{Activity, Running};
use concoord_protocol::unit::UnitKind;

use crate::hosting::monitor::Monitor;
use crate::node::replica_handle::ReplicaHandle;

/// The status warns of a unit that has run for longer.
const LONG: Duration = Duration::from_secs(1);

pub(crate) struct WorkerView {
    pub(crate) replica: ReplicaHandle,
    pub(crate) monitor: Rc<Monitor>,
}

impl WorkerView {
    /// Returns the activity without the largest objects.
    pub(crate) fn activity(&self) -> Activity {
        let statistics = self.monitor.statistics.borrow();
        Activity {
            busy: statistics.busy_so_far(),
            running: self.running(),
            methods: statistics.methods.clone(),
            interrupted: statistics.interrupted,
            failed_timers: statistics.failed_timers,
            ..self.replica.activity()
        }
    }

    pub(crate) fn activity_with_largest(&self) -> Activity {
        Activity {
            largest: self.monitor.largest.borrow_mut().get(),
            migration: self.monitor.migration.borrow().clone(),
            ..self.activity()
        }
    }

    fn running(&self) -> Option<Running> {
        let (mark, age) = self.monitor.statistics.borrow().running.clone()?;
        let has_caller = matches!(mark.unit.kind, UnitKind::Call | UnitKind::Read);
        let caller = self.replica.origin_of(mark.call.session).filter(|_| has_caller);
        Some(Running { unit: mark.unit, caller, age })
    }

    /// Returns what needs the attention of an operator. Only `with_names` does it name any object or client.
    pub(crate) fn warnings(&self, with_names: bool) -> impl Iterator<Item = String> {
        let running = self.running().filter(|it| it.age > LONG);
        let is_overloaded = self.replica.is_overloaded();
        let has_blocks = !self.replica.activity().restrictions.all_blocks().is_empty();
        let has_failed = self.monitor.statistics.borrow().failed_timers > 0;
        let others = [
            (running.is_some() && !with_names, "a slow method delays hosted calls"),
            (is_overloaded, "calls are refused for overload: see `concoord top`"),
            (has_blocks, "a method is blocked: see `concoord calls list`"),
            (has_failed, "timers have failed: see `concoord timers list`"),
        ];
        let others = others.into_iter().filter(|it| it.0).map(|it| it.1.into());
        running.filter(|_| with_names).map(|it| it.to_string()).into_iter().chain(others)
    }
}
