//! Fires the timers that are due at the beginning of a log entry.
//!
//! Any number may be due at once, so an entry fires only some. The leader fires the others in turns,
//! and until then entries fire none. Before a call changes an object, the
//! rest of its own are fired. A read-only call may still see the earlier state.
//!
//! A timer of `call_later` follows log time, and one of `call_at` wall clock time. Each entry has both.
//! The leader waits only for log time, so it is told to look at the wall clock now and then.
//!
//! The most overdue timer fires first, and those of one object and time fire in the order of their
//! creation. A timer that is set during an entry fires with a later one, even after 0 seconds.

use std::sync::Arc;

use concoord_protocol::unit::LOAD;
use pyo3::prelude::*;

use super::classes::Key;
use super::exclusive::Exclusive;
use super::objects::headers::Strikes;
use super::objects::keys::{self, DUE, WALL_CLOCK};
use super::objects::wait_indexes::Clock;
use super::python::Timer;
use super::runner::Runner;
use super::session_ends::{SessionEnds, report_dropped};
use super::unattended::{fire, load};

/// So many timers fire at the beginning of an entry.
const TIMERS_MAX: u32 = 8;

/// The same if there are no turns. The others then wait for the next entry.
const TIMERS_MAX_WITHOUT_TURNS: u32 = 500;

/// The limits of a wait for the wall clock. That may stand still, or jump after an outage.
const CHECK_MS_MIN: i64 = 10;
const CHECK_MS_MAX: i64 = 10_000;

/// How the running entry has begun.
#[derive(Default)]
struct Entry {
    has_overdue: bool,
    /// A timer is suspected of crashing workers, so the sweep must not run beside it.
    defers_sweep: bool,
}

pub(super) struct Timers {
    runner: Arc<Runner>,
    session_ends: SessionEnds,
    entry: Exclusive<Entry>,
}

impl Timers {
    pub(super) fn new(runner: Arc<Runner>, session_ends: SessionEnds) -> Self {
        Self { runner, session_ends, entry: Exclusive::default() }
    }

    pub(super) fn defers_sweep(&self) -> bool {
        self.entry.lock().defers_sweep
    }

    /// Fires the timers of an entry. If its first step `is_skipped`, loading their objects may be the cause.
    pub(super) fn begin_entry(&self, py: Python<'_>, is_skipped: bool) -> PyResult<()> {
        if !self.runner.rules().contains_failures {
            return self.begin_entry_with_strikes(py, is_skipped);
        }
        let headers = &self.runner.objects.headers;
        *headers.lock().strikes() = Strikes::default();
        let must_wait = is_skipped || headers.lock().first().has_overdue;
        self.take_turn(py, if must_wait { 0 } else { TIMERS_MAX })
    }

    /// Fires at most so many timers.
    pub(super) fn take_turn(&self, py: Python<'_>, count: u32) -> PyResult<()> {
        let mut due = self.most_overdue(py)?;
        for _ in 0..count {
            let Some((time, key)) = &due else { break };
            let in_index = keys::join(DUE, &[*time], &key.name).into();
            if load(py, &self.runner, key, &[in_index])? && !self.fire_first(py, key)? {
                break;
            }
            due = self.most_overdue(py)?;
        }
        *self.entry.lock() = Entry { has_overdue: due.is_some(), defers_sweep: false };
        self.runner.objects.headers.lock().first().has_overdue = due.is_some();
        Ok(())
    }

    /// Version 2 skips only whole steps. So if the first one is skipped, this blames the first timer.
    fn begin_entry_with_strikes(&self, py: Python<'_>, is_skipped: bool) -> PyResult<()> {
        let headers = &self.runner.objects.headers;
        let strikes = *headers.lock().strikes();
        let (mut due, mut has_overdue) = (self.most_overdue(py)?, false);
        if let Some((_, key)) = &due
            && strikes != Strikes::default()
            && self.session_ends.has_ended_at(py, key)?
        {
            // Its share of the sweep would run before its timer, and so share the blame.
            (due, has_overdue) = (None, !is_skipped);
        }
        *self.entry.lock() =
            Entry { has_overdue, defers_sweep: due.is_some() && strikes.timers > 0 };
        if is_skipped {
            let blamed = due.filter(|_| headers.lock().strikes().blame_timer());
            return blamed.map_or(Ok(()), |(_, key)| self.drop_first(py, &key));
        }
        headers.lock().strikes().timers = 0;
        for _ in 0..TIMERS_MAX_WITHOUT_TURNS {
            let Some((_, key)) = due else { return Ok(()) };
            if !self.fire_first(py, &key)? {
                break;
            }
            due = self.most_overdue(py)?;
        }
        self.entry.lock().has_overdue = true;
        Ok(())
    }

    /// Releases the ended sessions of an object, and fires its timers that the entry has left.
    pub(super) fn fire_overdue(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        let is_left_out = self.runner.objects.headers.lock().is_blocked(key, LOAD);
        let has_overdue =
            is_left_out || self.runner.objects.is_set_aside(key) || self.entry.lock().has_overdue;
        self.session_ends.release_ended(py, key)?;
        while has_overdue && self.fire_first(py, key)? {}
        Ok(())
    }

    /// Fires all due timers of an object. If it has none, the object is only read.
    pub(super) fn fire_all_due(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        while self.due_timer(py, key)?.is_some() && self.fire_first(py, key)? {}
        Ok(())
    }

    /// Returns the log time at which the worker needs the next entry.
    pub(super) fn wake_at(&self, py: Python<'_>) -> PyResult<Option<u64>> {
        let (now, has_overdue) =
            (self.runner.context.lock().clock_ms, self.entry.lock().has_overdue);
        // The leader proposes one entry for each time that it is told.
        if self.session_ends.next_class().is_some()
            || has_overdue && self.most_overdue(py)?.is_some()
        {
            return Ok(Some(now + 1));
        }
        let times = self.firsts(py)?.into_iter().map(|(due, _)| match Clock::of(due) {
            Clock::Log => due,
            Clock::Wall => now + self.remaining_ms(due).clamp(CHECK_MS_MIN, CHECK_MS_MAX) as u64,
        });
        Ok(times.min())
    }

    fn remaining_ms(&self, due: u64) -> i64 {
        let context = self.runner.context.lock();
        let now = match Clock::of(due) {
            Clock::Log => context.clock_ms,
            Clock::Wall => WALL_CLOCK + context.time_ms,
        };
        due.wrapping_sub(now).cast_signed()
    }

    /// Returns the first timer of each class and clock.
    fn firsts(&self, py: Python<'_>) -> PyResult<Vec<(u64, Key)>> {
        let objects = &self.runner.objects;
        let all =
            objects.classes.by_name.iter().flat_map(|it| [(it, Clock::Log), (it, Clock::Wall)]);
        all.filter_map(|(class, clock)| {
            objects.wait_indexes.first_timer(py, class, clock).transpose()
        })
        .filter(|it| !it.as_ref().is_ok_and(|it| objects.headers.lock().is_blocked(&it.1, LOAD)))
        .collect()
    }

    fn most_overdue(&self, py: Python<'_>) -> PyResult<Option<(u64, Key)>> {
        let firsts = self.firsts(py)?;
        let due = firsts.iter().filter(|(due, _)| self.remaining_ms(*due) <= 0);
        Ok(due.min_by_key(|(due, key)| (self.remaining_ms(*due), key.names())).cloned())
    }

    /// Returns the timer of an object that must fire next, if that is due.
    fn due_timer<'py>(&self, py: Python<'py>, key: &Key) -> PyResult<Option<Timer<'py>>> {
        let timers = self.runner.objects.find(py, key).ask(py, |waits| waits.first_timers(py))?;
        let due = timers.into_iter().filter(|timer| self.remaining_ms(timer.due) <= 0);
        Ok(due.min_by_key(|timer| (self.remaining_ms(timer.due), timer.number)))
    }

    /// Fires the first timer of an object, if that is due. Returns whether it was.
    fn fire_first(&self, py: Python<'_>, key: &Key) -> PyResult<bool> {
        self.session_ends.release_ended(py, key)?;
        let object = self.runner.change(py, key)?;
        // A timer never fires with the entry that has set it. Otherwise a method that calls itself
        // after 0 seconds would never end.
        let last_old = object.fields.lock().last_old_timer;
        let Some(timer) = self.due_timer(py, key)?.filter(|timer| timer.number <= last_old) else {
            return Ok(false);
        };
        self.runner.waits(py, &object)?.stop_timer(py, timer.number)?;
        fire(&self.runner, key, timer, None).map(|()| true)
    }

    fn drop_first(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        let Some(Timer { due, number, method, .. }) = self.due_timer(py, key)? else {
            return Ok(());
        };
        self.runner.with_waits(py, key, |waits| waits.stop_timer(py, number))?;
        let setter = if Clock::of(due) == Clock::Log { "call_later" } else { "call_at" };
        report_dropped(py, &self.runner, &format!("a call of {method} that {setter} set"))
    }
}
