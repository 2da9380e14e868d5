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

use super::session_ends::SessionEnds;
use super::timer_calls::{self, Loaded};
use crate::base::classes::Key;
use crate::objects::keys::{self, DUE, WALL_CLOCK};
use crate::objects::wait_indexes::{Clock, FirstTimer};
use crate::python::cells::Exclusive;
use crate::python::host::Timer;
use crate::runner::Runner;

/// At most this many timers fire at the beginning of an entry.
const TIMERS_MAX: u32 = 8;

/// The limits of a wait for the wall clock. That may stand still, or jump after an outage.
const CHECK_MS_MIN: i64 = 10;
const CHECK_MS_MAX: i64 = 10_000;

pub(crate) struct Timers {
    runner: Arc<Runner>,
    session_ends: SessionEnds,
    /// Whether the running entry has left due timers. The header tells the next entry, from version 3 on.
    has_left_timers: Exclusive<bool>,
}

impl Timers {
    pub(crate) fn new(runner: Arc<Runner>, session_ends: SessionEnds) -> Self {
        Self { runner, session_ends, has_left_timers: Exclusive::default() }
    }

    /// Fires the timers of an entry. If its first step `is_skipped`, loading their objects may be the cause.
    pub(crate) fn begin_entry(&self, py: Python<'_>, is_skipped: bool) -> PyResult<()> {
        let must_wait = is_skipped || self.runner.objects().headers().has_overdue();
        self.take_turn(py, if must_wait { 0 } else { TIMERS_MAX })
    }

    /// Fires at most `count` timers.
    pub(super) fn take_turn(&self, py: Python<'_>, count: u32) -> PyResult<()> {
        let mut first = self.most_overdue(py)?;
        for _ in 0..count {
            let Some(FirstTimer { due, key }) = &first else { break };
            let in_index = keys::join(DUE, &[*due], &key.name).into();
            let loaded = timer_calls::load(py, &self.runner, key, &[in_index])?;
            if loaded == Loaded::Ready && !self.fire_first(py, key)? {
                break;
            }
            first = self.most_overdue(py)?;
        }
        self.set_has_left_timers(first.is_some());
        self.runner.objects().headers().set_has_overdue(first.is_some());
        Ok(())
    }

    pub(super) fn set_has_left_timers(&self, has_left_timers: bool) {
        self.has_left_timers.with(|own| *own = has_left_timers);
    }

    /// Releases the ended sessions of an object, and fires its timers that the entry has left.
    pub(crate) fn fire_overdue(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        let objects = self.runner.objects();
        // The entry has not looked at the timers of an object that it must not load.
        let is_left_out = objects.headers().is_blocked(key, LOAD) || objects.is_set_aside(key);
        let may_have_overdue = is_left_out || self.has_left_timers();
        self.session_ends.release_ended(py, key)?;
        if may_have_overdue {
            while self.fire_first(py, key)? {}
        }
        Ok(())
    }

    /// Fires all due timers of an object. If it has none, the object is only read.
    pub(crate) fn fire_all_due(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        while self.due_timer(py, key)?.is_some() && self.fire_first(py, key)? {}
        Ok(())
    }

    /// Fires the first timer of an object, if that is due. Returns whether it was.
    pub(super) fn fire_first(&self, py: Python<'_>, key: &Key) -> PyResult<bool> {
        self.session_ends.release_ended(py, key)?;
        let object = self.runner.change(py, key)?;
        let Some(timer) = self.due_timer(py, key)? else { return Ok(false) };
        // A timer never fires with the entry that has set it. Otherwise a method that calls itself
        // after 0 seconds would never end.
        if timer.number > object.last_old_timer() {
            return Ok(false);
        }
        self.runner.waits(py, &object)?.stop_timer(py, timer.number)?;
        timer_calls::fire(&self.runner, key, timer, None)?;
        Ok(true)
    }

    /// Returns the log time at which the worker needs the next entry.
    pub(crate) fn wake_at(&self, py: Python<'_>) -> PyResult<Option<u64>> {
        let now = self.runner.context().clock_ms();
        let must_sweep = self.session_ends.next_class().is_some();
        // The leader proposes one entry for each time that it is told.
        if must_sweep || (self.has_left_timers() && self.most_overdue(py)?.is_some()) {
            return Ok(Some(now + 1));
        }
        let times =
            self.firsts(py)?.into_iter().map(|FirstTimer { due, .. }| match Clock::of(due) {
                Clock::Log => due,
                Clock::Wall => {
                    now + self.remaining_ms(due).clamp(CHECK_MS_MIN, CHECK_MS_MAX) as u64
                }
            });
        Ok(times.min())
    }

    /// Returns the timer that must fire next, if that is due.
    pub(super) fn most_overdue(&self, py: Python<'_>) -> PyResult<Option<FirstTimer>> {
        let mut due = self.firsts(py)?;
        due.retain(|timer| self.remaining_ms(timer.due) <= 0);
        Ok(due.into_iter().min_by(|one, other| {
            let by_time = self.remaining_ms(one.due).cmp(&self.remaining_ms(other.due));
            let by_class = one.key.class.name.cmp(&other.key.class.name);
            by_time.then(by_class).then(one.key.name.cmp(&other.key.name))
        }))
    }

    /// Returns the timer of an object that must fire next, if that is due.
    pub(super) fn due_timer<'py>(
        &self,
        py: Python<'py>,
        key: &Key,
    ) -> PyResult<Option<Timer<'py>>> {
        let timers = self.runner.objects().find(py, key).ask(py, |waits| waits.first_timers(py))?;
        let due = timers.into_iter().filter(|timer| self.remaining_ms(timer.due) <= 0);
        Ok(due.min_by_key(|timer| (self.remaining_ms(timer.due), timer.number)))
    }

    fn has_left_timers(&self) -> bool {
        self.has_left_timers.with(|own| *own)
    }

    fn remaining_ms(&self, due: u64) -> i64 {
        let context = self.runner.context();
        let now = match Clock::of(due) {
            Clock::Log => context.clock_ms(),
            Clock::Wall => WALL_CLOCK + context.time_ms(),
        };
        due.wrapping_sub(now).cast_signed()
    }

    /// Returns the first timer of each class and clock, unless its object must not be loaded.
    fn firsts(&self, py: Python<'_>) -> PyResult<Vec<FirstTimer>> {
        let objects = self.runner.objects();
        let mut firsts = Vec::new();
        for class in &objects.classes().by_name {
            for clock in [Clock::Log, Clock::Wall] {
                if let Some(timer) = objects.wait_indexes().first_timer(py, class, clock)?
                    && !objects.headers().is_blocked(&timer.key, LOAD)
                {
                    firsts.push(timer);
                }
            }
        }
        Ok(firsts)
    }
}
