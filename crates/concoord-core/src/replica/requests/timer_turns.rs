//! When a leader proposes an entry for timers, and how many of the worker's that fires.
//!
//! Each entry fires a few hosted timers that are due. If more are, they fire only in *turns*. The log has
//! one unfinished turn at a time, so calls run between them.

use std::time::Duration;

use concoord_protocol::activity::RunTime;

use crate::format::entry::Command;
use crate::replica::base::Proposing;

/// A turn should take this long.
const TURN_TIME: Duration = Duration::from_millis(50);

/// The next timers may be slower than the last ones. So the first turn has so many, and each further
/// one at most so many times as many.
const GROWTH: u32 = 8;
const COUNT_MAX: u32 = 500;

#[derive(Default)]
pub(super) struct TimerTurns {
    /// The entry of the unfinished turn; [`u64::MAX`] while that is in the queue.
    open: Option<u64>,
    /// The term of that entry. One of an earlier term may never be committed.
    term: u64,
    /// The size of the last turn, if timers have been due ever since.
    last_count: Option<u32>,
    /// The mean time of the last timers.
    cost: Duration,
}

impl TimerTurns {
    pub(super) fn learn_cost(&mut self, timers: RunTime) {
        self.cost = timers.mean().unwrap_or(self.cost);
    }

    /// Returns a command for an entry with that log time, if timers need one.
    pub(super) fn next(&mut self, entry_ms: u64, parts: &mut Proposing<'_>) -> Option<Command> {
        let (machine, applied_ms) = (parts.machine, parts.machine.state().clock_ms);
        if !machine.state().has_containment() {
            return parts
                .clock
                .must_wake(machine.due(), applied_ms, entry_ms)
                .then_some(Command::Wake);
        }
        let finished = machine.steps().finished(parts.consensus.applied_index());
        let is_new_term = std::mem::replace(&mut self.term, parts.consensus.term()) != self.term;
        self.open.take_if(|index| is_new_term || *index <= finished);
        let worker_due = machine.worker_due().filter(|_| self.open.is_none());
        if worker_due.is_some_and(|due| due <= entry_ms) {
            let most = COUNT_MAX.min(GROWTH * self.last_count.unwrap_or(1));
            let count = (TURN_TIME.div_duration_f32(self.cost) as u32).clamp(1, most);
            (self.open, self.last_count) = (Some(u64::MAX), Some(count));
            return Some(Command::Fire(count));
        }
        // A worker with overdue timers asks for the next millisecond.
        if self.open.is_none() && worker_due.is_none_or(|due| due > entry_ms + 1) {
            self.last_count = None;
        }
        let keys_due = machine.keys_due().filter(|due| *due <= entry_ms);
        let due = worker_due.into_iter().chain(machine.own_due()).chain(keys_due).min();
        parts.clock.must_wake(due, applied_ms, entry_ms).then_some(Command::Fire(0))
    }

    pub(super) const fn proposed(&mut self, index: u64) {
        self.open = Some(index);
    }

    pub(super) fn queue_cleared(&mut self) {
        self.open.take_if(|index| *index == u64::MAX);
    }

    /// A test expects its timers to have fired once it has moved the clock.
    pub(super) fn allow_full_turn(&mut self) {
        *self = Self { last_count: Some(COUNT_MAX), ..Self::default() };
    }
}
