//! Fires the timers that are due at the beginning of a log entry.
//!
//! Any number of timers may be due at once, so an entry fires only a few. The leader then proposes
//! further entries, called *turns*, that fire the rest. Until the rest has fired, ordinary entries
//! fire no timers at their beginning. But before a call changes an object, all overdue timers of
//! that object fire. A read-only call may still see the state from before these timers.
//!
//! If a class is not deterministic, a follower may have overdue timers that the leader lacks. No turn
//! comes for these timers, so all timers would stop at that follower. Therefore each step reports
//! whether timers are left. The follower then hands reads back to the leader, and the comparison of
//! the answers causes its repair.
//!
//! A timer of `call_later` follows log time, and a timer of `call_at` follows wall clock time. Each
//! entry contains both times. The leader can only wait for a log time. So for a timer of `call_at`,
//! the worker asks for an entry now and then, and checks the wall clock time in it.
//!
//! The most overdue timer fires first. Timers of one object that are due at the same time fire in
//! the order of their creation. A timer never fires in the entry that has set it, even if its delay
//! is 0.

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

/// While a timer of `call_at` is pending, the worker asks for an entry at intervals between these
/// two limits. It can't just wait once, because the wall clock may stand still, or jump after an
/// outage.
const CHECK_MS_MIN: i64 = 10;
const CHECK_MS_MAX: i64 = 10_000;

pub(crate) struct Timers {
    runner: Arc<Runner>,
    session_ends: SessionEnds,
    /// Whether some due timers were left unfired at the beginning of the running entry. From
    /// cluster version 3 on, the next entry learns this from a stored header.
    has_left_timers: Exclusive<bool>,
}

impl Timers {
    pub(crate) fn new(runner: Arc<Runner>, session_ends: SessionEnds) -> Self {
        Self { runner, session_ends, has_left_timers: Exclusive::default() }
    }

    /// Fires the first due timers at the beginning of an entry. Fires none if earlier entries have
    /// left overdue timers. Also fires none if the entry's first step `is_skipped`, because loading
    /// the timers' objects may be what has crashed the workers.
    pub(crate) fn begin_entry(&self, py: Python<'_>, is_skipped: bool) -> PyResult<()> {
        let must_wait = is_skipped || self.runner.objects().headers().has_overdue();
        self.take_turn(py, if must_wait { 0 } else { TIMERS_MAX })
    }

    /// Fires at most `count` due timers, the most overdue first. Records whether due timers are
    /// left.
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

    pub(crate) fn set_has_left_timers(&self, has_left_timers: bool) {
        self.has_left_timers.with(|own| *own = has_left_timers);
    }

    /// Prepares an object for a change: releases what ended sessions hold in it, and fires its due
    /// timers that were left unfired at the beginning of the entry.
    pub(crate) fn fire_overdue(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        let objects = self.runner.objects();
        // The beginning of the entry ignores the timers of objects whose loading is blocked
        // (banned, like a blocked method) or has failed. So such an object may have overdue timers
        // in any case.
        let is_left_out = objects.headers().is_blocked(key, LOAD) || objects.is_set_aside(key);
        let may_have_overdue = is_left_out || self.has_left_timers();
        self.session_ends.release_ended(py, key)?;
        if may_have_overdue {
            while self.fire_first(py, key)? {}
        }
        Ok(())
    }

    /// Fires all due timers of an object. If no timer is due, the object does not count as changed.
    pub(crate) fn fire_all_due(&self, py: Python<'_>, key: &Key) -> PyResult<()> {
        while self.due_timer(py, key)?.is_some() && self.fire_first(py, key)? {}
        Ok(())
    }

    /// Fires the earliest timer of an object, if that timer is due. Returns whether a timer has
    /// fired.
    pub(crate) fn fire_first(&self, py: Python<'_>, key: &Key) -> PyResult<bool> {
        self.session_ends.release_ended(py, key)?;
        let object = self.runner.change(py, key)?;
        let Some(timer) = self.due_timer(py, key)? else { return Ok(false) };
        // A timer never fires in the entry that has set it. Otherwise a method that schedules
        // itself with a delay of 0 would keep that entry from ever ending.
        if timer.number > object.last_old_timer() {
            return Ok(false);
        }
        self.runner.waits(py, &object)?.stop_timer(py, timer.number)?;
        timer_calls::fire(&self.runner, key, timer, None)?;
        Ok(true)
    }

    /// Returns the log time at which the leader should propose the next entry, so that timers fire
    /// or the cleanup for ended sessions continues.
    pub(crate) fn wake_at(&self, py: Python<'_>) -> PyResult<Option<u64>> {
        let now = self.runner.context().clock_ms();
        let must_sweep = self.session_ends.next_class().is_some();
        // Work is left, so ask for an entry at once. The leader proposes only one entry for each
        // time that the worker reports, so the time must be later than the present one.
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

    /// Returns the most overdue timer of all objects; `None` if no timer is due.
    pub(crate) fn most_overdue(&self, py: Python<'_>) -> PyResult<Option<FirstTimer>> {
        let mut due = self.firsts(py)?;
        due.retain(|timer| self.remaining_ms(timer.due) <= 0);
        Ok(due.into_iter().min_by(|one, other| {
            let by_time = self.remaining_ms(one.due).cmp(&self.remaining_ms(other.due));
            let by_class = one.key.class.name.cmp(&other.key.class.name);
            by_time.then(by_class).then(one.key.name.cmp(&other.key.name))
        }))
    }

    /// Returns the most overdue timer of one object; `None` if none of its timers is due.
    pub(crate) fn due_timer<'py>(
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

    /// Returns the earliest timer for each class and each of the two clocks. Leaves out a timer if
    /// the loading of its object is blocked.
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
