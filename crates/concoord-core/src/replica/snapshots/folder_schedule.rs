//! When the replica of a folder makes a checkpoint, in addition to the checkpoints of any replica.
//!
//! The calls after the last checkpoint can be repeated only with the Python and the packages that ran
//! them. A user may replace those at any time after a kill. So a folder makes a checkpoint
//!
//! - two seconds after its last write, and
//! - ten seconds after its first unsaved write, if the writes continue.
//!
//! After each checkpoint, the schedule pauses for nine times the duration of that checkpoint. So its
//! checkpoints take at most a tenth of the time.

use std::time::Duration;

use super::checkpoints::CheckpointStage;
use crate::replica::base::Facts;

/// The time from the last write to a checkpoint.
const AFTER_LAST_WRITE: Duration = Duration::from_secs(2);

/// The longest time from the first unsaved write to a checkpoint.
const AFTER_FIRST_WRITE: Duration = Duration::from_secs(10);

/// The pause after a checkpoint is this many times its duration.
const PAUSE_FACTOR: u32 = 9;

/// While a timer is set, an idle folder logs the time every ten seconds. This many of those entries
/// count as one write, so that the log is shortened once an hour.
const TIME_ENTRIES_MAX: u32 = 360;

/// What an applied entry means for the schedule.
#[derive(Clone, Copy)]
pub(crate) enum EntryKind {
    /// The entry has a command of a client, a step of the worker, or any other change.
    Write,
    /// The entry only advances the time, which may fire timers of built-in objects.
    TimeOnly,
}

#[derive(Default)]
pub(super) struct FolderSchedule {
    /// Whether a write was applied since the last tick.
    has_new_write: bool,
    /// The writes since the last checkpoint began, as far as a tick has seen them.
    unsaved: Option<Writes>,
    /// The number of entries since the last checkpoint that only advance the time.
    time_entries: u32,
    /// Since when the last checkpoint is being saved. This is the clock's run time, so a pause of the
    /// process does not count.
    saving_since: Option<Duration>,
    /// When the pause after the last checkpoint ends.
    pause_until: Duration,
}

/// The local times of the first and the last of some writes.
#[derive(Clone, Copy)]
struct Writes {
    first: Duration,
    last: Duration,
}

impl FolderSchedule {
    pub(super) const fn entry_applied(&mut self, kind: EntryKind) {
        match kind {
            EntryKind::Write => self.has_new_write = true,
            EntryKind::TimeOnly => {
                self.time_entries += 1;
                self.has_new_write |= self.time_entries >= TIME_ENTRIES_MAX;
            }
        }
    }

    /// A checkpoint has begun, for any reason. It covers all writes so far.
    pub(super) fn checkpoint_began(&mut self) {
        *self = Self { pause_until: self.pause_until, ..Self::default() };
    }

    /// Returns whether a checkpoint is due. Call this at each tick.
    pub(super) fn tick(&mut self, stage: CheckpointStage, facts: Facts<'_>) -> bool {
        let now = facts.now();
        // A write lasts until the worker has run it.
        let is_still_writing = self.unsaved.is_some() && facts.machine.steps().count() > 0;
        if std::mem::take(&mut self.has_new_write) || is_still_writing {
            let first = self.unsaved.map_or(now, |writes| writes.first);
            self.unsaved = Some(Writes { first, last: now });
        }
        let run_time = facts.clock.run_time();
        match stage {
            CheckpointStage::WaitsForSteps => false,
            CheckpointStage::Saving => {
                self.saving_since.get_or_insert(run_time);
                false
            }
            CheckpointStage::Ended => {
                if let Some(since) = self.saving_since.take() {
                    self.pause_until = now + PAUSE_FACTOR * (run_time - since);
                }
                self.due_at().is_some_and(|at| at <= now)
            }
        }
    }

    /// Returns the local time at which the next checkpoint is due, unless more writes come.
    pub(super) fn due_at(&self) -> Option<Duration> {
        let Writes { first, last } = self.unsaved?;
        Some((last + AFTER_LAST_WRITE).min(first + AFTER_FIRST_WRITE).max(self.pause_until))
    }

    /// Whether a write that no checkpoint covers has ended after that local time.
    pub(super) fn has_write_since(&self, time: Duration) -> bool {
        self.has_new_write || self.unsaved.is_some_and(|writes| writes.last > time)
    }

    pub(super) const fn has_unsaved_writes(&self) -> bool {
        self.has_new_write || self.unsaved.is_some()
    }
}
