//! How long a worker may take for one unit.

use std::time::Duration;

use concoord_protocol::unit::{Mark, UnitKind};

use super::Journal;
use super::progress::Awaited;

/// The limit of a method that has had a timeout.
const SHORT_LIMIT: Duration = Duration::from_secs(2);

/// A step that takes more than this fraction of the short limit waits for a verdict. So the speeds of
/// replicas may differ by this factor.
const SPEED_FACTOR: u32 = 10;

/// A step that can't be skipped any more gets so many times the usual limit.
const SETTLED_FACTOR: u32 = 4;

impl Journal {
    /// Takes the present mark of the worker, which has had the time `passed` since the last one.
    /// Returns whether it has exceeded its limit, and must be killed.
    pub fn observe(&mut self, mark: Option<Mark>, passed: Duration) -> bool {
        let is_running = !self.is_holding() && !self.progress.awaited.is_empty();
        let progress = &mut self.progress;
        let count = |mark: &Option<Mark>| mark.as_ref().map(|it| it.count);
        let is_same =
            !std::mem::take(&mut progress.has_answered) && count(&mark) == count(&progress.mark);
        progress.age = if is_same && is_running { progress.age + passed } else { Duration::ZERO };
        progress.mark = mark;
        self.has_timed_out()
    }

    /// Returns the last mark, and for how long its unit has run.
    pub fn running(&self) -> Option<(&Mark, Duration)> {
        self.progress.mark.as_ref().map(|mark| (mark, self.progress.age))
    }

    /// Returns the time of a step above which the worker must send [`FromWorker::Slow`].
    ///
    /// [`FromWorker::Slow`]: concoord_protocol::message::FromWorker::Slow
    pub fn slow_step(&self) -> Duration {
        self.short_limit() / SPEED_FACTOR
    }

    /// Whether the next answers belong to a slow step that has no verdict yet. They must not be read.
    pub fn is_holding(&self) -> bool {
        self.progress.held.is_some_and(|step| !self.record.borrow().is_settled(step))
    }

    pub(super) fn short_limit(&self) -> Duration {
        SHORT_LIMIT.min(self.apply_timeout)
    }

    /// Whether the unit of the last mark has exceeded its limit.
    pub fn has_timed_out(&self) -> bool {
        self.progress.age > self.limit()
    }

    fn limit(&self) -> Duration {
        let record = self.record.borrow();
        match (&self.progress.mark, self.progress.awaited.front()) {
            (Some(mark), _) if mark.unit.kind == UnitKind::Saving => self.load_timeout,
            (Some(mark), _) if mark.attempt.is_some_and(|it| record.is_settled(it.step)) => {
                self.apply_timeout.saturating_mul(SETTLED_FACTOR)
            }
            (Some(mark), _) if record.restrictions().has_short_limit(&mark.unit) => {
                self.short_limit()
            }
            (Some(_), _) | (None, Some(Awaited::Calls { .. })) => self.apply_timeout,
            (None, _) => self.load_timeout,
        }
    }
}
