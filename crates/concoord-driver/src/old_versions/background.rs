//! How cluster version 2 fires timers, and how it finds out whether workers crash in a timer or in
//! the *sweep* (the cleanup for ended sessions).
//!
//! Version 2 can only skip whole steps, not single timers. Timers fire before the first step of an
//! entry. So if that step is skipped, this counts as a *failure* of the first timer that is due. A
//! skipped `Wake` step also counts as a failure of the sweep. After a timer has failed, the next
//! entry fires timers but does not sweep, so that only the real cause collects further failures.
//! After three failures in a row, the timer or that part of the sweep is dropped.

use std::sync::Arc;

use pyo3::prelude::*;

use crate::background::session_ends::{EarlierWork, SessionEnds};
use crate::background::timers::Timers;
use crate::base::classes::{Key, LOST_HOOK};
use crate::objects::sweep::Sweep;
use crate::objects::wait_indexes::Clock;
use crate::old_versions::objects::{FAILURES_MAX, FailureCounts};
use crate::python::cells::Exclusive;
use crate::python::host::Timer;
use crate::runner::Runner;

/// At most this many timers fire at the beginning of an entry. Further due timers wait for the next
/// entry.
const TIMERS_MAX: u32 = 500;

pub(crate) struct Version2 {
    runner: Arc<Runner>,
    /// Whether the running entry retries a timer that is suspected of crashing workers. The cleanup
    /// for ended sessions must then wait, so that another crash has only one possible cause.
    defers_sweep: Exclusive<bool>,
}

impl Version2 {
    pub(crate) fn new(runner: Arc<Runner>) -> Self {
        Self { runner, defers_sweep: Exclusive::default() }
    }

    /// Clears the counts of how often timers and the cleanup for ended sessions have crashed
    /// workers. Each entry of cluster version 3 or later calls this, since those versions don't use
    /// the counts.
    pub(crate) fn reset(&self) {
        self.failures(|counts| *counts = FailureCounts::default());
        self.defers_sweep.with(|defers| *defers = false);
    }

    /// Fires the due timers at the beginning of an entry. If the entry's first step `is_skipped`,
    /// fires none, and counts a failure of the first due timer.
    pub(crate) fn begin_entry(
        &self,
        py: Python<'_>,
        timers: &Timers,
        session_ends: &SessionEnds,
        is_skipped: bool,
    ) -> PyResult<()> {
        let counts = self.failures(|counts| *counts);
        let mut first = timers.most_overdue(py)?;
        let mut is_left = false;
        if let Some(timer) = &first
            && counts != FailureCounts::default()
            && session_ends.has_ended_at(py, &timer.key)?
        {
            // Firing this timer would first clean up after ended sessions in its object. A crash
            // could then be blamed on the wrong code, so the timer waits.
            first = None;
            is_left = !is_skipped;
        }
        timers.set_has_left_timers(is_left);
        let defers_sweep = first.is_some() && counts.has_timer_failed();
        self.defers_sweep.with(|defers| *defers = defers_sweep);
        if is_skipped {
            if let Some(timer) = first
                && self.failures(FailureCounts::add_timer_failure)
            {
                self.drop_first_timer(py, timers, &timer.key)?;
            }
            return Ok(());
        }
        self.failures(FailureCounts::reset_timers);
        for _ in 0..TIMERS_MAX {
            let Some(timer) = first else { return Ok(()) };
            if !timers.fire_first(py, &timer.key)? {
                break;
            }
            first = timers.most_overdue(py)?;
        }
        timers.set_has_left_timers(true);
        Ok(())
    }

    pub(crate) fn defers_sweep(&self) -> bool {
        self.defers_sweep.with(|defers| *defers)
    }

    /// Decides whether the end of a session also continues the cleanup for earlier sessions. If
    /// that cleanup has crashed workers, it is left out, because it could crash this step too.
    pub(crate) fn earlier_work(&self) -> EarlierWork {
        if self.failures(|counts| counts.has_sweep_failed()) {
            EarlierWork::Leave
        } else {
            EarlierWork::Continue
        }
    }

    pub(crate) fn reset_sweep_failures(&self) {
        self.failures(FailureCounts::reset_sweep);
    }

    /// Counts a skipped step as a failure of the cleanup for ended sessions. After [`FAILURES_MAX`]
    /// failures in a row, drops the next part of that cleanup.
    pub(crate) fn count_sweep_failure(
        &self,
        py: Python<'_>,
        session_ends: &SessionEnds,
    ) -> PyResult<()> {
        let Some(class) = session_ends.next_class() else { return Ok(()) };
        if !self.failures(FailureCounts::add_sweep_failure) {
            return Ok(());
        }
        let name = &class.name;
        let work = match self.runner.objects().headers().sweep(class, drop_next_work) {
            Dropped::LostHooks => format!("the pending calls of {name}.{LOST_HOOK}"),
            Dropped::LostCalls => {
                format!("the calls that call_when_lost set in {name} for a session")
            }
            Dropped::SessionEnd => format!("the end of a session in {name}"),
        };
        self.report_dropped(py, &work)
    }

    fn drop_first_timer(&self, py: Python<'_>, timers: &Timers, key: &Key) -> PyResult<()> {
        let Some(Timer { due, number, method, .. }) = timers.due_timer(py, key)? else {
            return Ok(());
        };
        self.runner.change_waits(py, key, |waits| waits.stop_timer(py, number))?;
        let setter = if Clock::of(due) == Clock::Log { "call_later" } else { "call_at" };
        self.report_dropped(py, &format!("a call of {method} that {setter} set"))
    }

    fn report_dropped(&self, py: Python<'_>, work: &str) -> PyResult<()> {
        let text = format!("dropped {work}: workers crashed there {FAILURES_MAX} times in a row");
        self.runner.host().warn(py, &text)
    }

    fn failures<T>(&self, code: impl FnOnce(&mut FailureCounts) -> T + Send) -> T {
        self.runner.objects().headers().failures(code)
    }
}

enum Dropped {
    LostHooks,
    /// Only the calls that `call_when_lost` has set for a session are dropped. The session's locks
    /// are still released.
    LostCalls,
    SessionEnd,
}

fn drop_next_work(sweep: &mut Sweep) -> Dropped {
    let Some(&session) = sweep.ending().first() else {
        sweep.drop_pending();
        return Dropped::LostHooks;
    };
    if sweep.muted().is_none() {
        sweep.mute(session);
        return Dropped::LostCalls;
    }
    sweep.finish_first_ending();
    Dropped::SessionEnd
}
