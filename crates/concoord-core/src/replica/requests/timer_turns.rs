//! When a leader proposes an entry for timers, and how many hosted timers that entry fires.
//!
//! Each entry fires a few hosted timers that are due. Any further ones fire only in *turns*. The log has
//! one unfinished turn at a time, so calls run between them.

use std::time::Duration;

use concoord_protocol::activity::RunTime;

use super::costs::Cost;
use super::majority_pace::MajorityPace;
use crate::format::entry::Command;
use crate::replica::base::Proposing;

/// A turn should take this long.
const TURN_TIME: Duration = Duration::from_millis(50);

/// The first turn fires at most this many timers, and each further turn grows at most by this factor.
/// The next timers may be slower than the last ones.
const GROWTH: u32 = 8;

/// No turn fires more timers.
const COUNT_MAX: u32 = 500;

/// Where the unfinished turn is.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum OpenTurn {
    #[default]
    None,
    /// In the queue of proposals.
    Queued,
    /// In the log, in an entry up to this index.
    Proposed(u64),
}

#[derive(Default)]
pub(super) struct TimerTurns {
    open: OpenTurn,
    /// The term of the open turn. An entry of an earlier term may never be committed.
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
    pub(super) fn next(
        &mut self,
        entry_ms: u64,
        majority: &mut MajorityPace,
        parts: &mut Proposing<'_>,
    ) -> Option<Command> {
        let machine = parts.machine;
        let applied_ms = machine.state().clock_ms;

        // The open turn ends when the worker has run it, or with its term.
        let finished = machine.steps().finished(parts.consensus.applied_index());
        if self.term != parts.consensus.term() {
            self.open = OpenTurn::None;
        } else if let OpenTurn::Proposed(index) = self.open
            && index <= finished
        {
            self.open = OpenTurn::None;
            majority.add(index, Cost::of_step(self.cost * self.last_count.unwrap_or(1)));
        }
        self.term = parts.consensus.term();

        let may_begin_turn = self.open == OpenTurn::None && majority.has_room(0);
        let worker_due = if may_begin_turn { machine.worker_due() } else { None };
        if worker_due.is_some_and(|due| due <= entry_ms) {
            return Some(self.begin_turn());
        }
        // A worker with overdue timers asks for the next millisecond.
        let has_overdue_timers = worker_due.is_some_and(|due| due <= entry_ms + 1);
        if may_begin_turn && !has_overdue_timers {
            self.last_count = None;
        }

        let keys_due = machine.keys_due().filter(|due| *due <= entry_ms);
        let due = [worker_due, machine.own_due(), keys_due].into_iter().flatten().min();
        let must_wake = parts.clock.must_wake(due, applied_ms, entry_ms);
        if must_wake { Some(Command::Fire(0)) } else { None }
    }

    fn begin_turn(&mut self) -> Command {
        let fitting = TURN_TIME.div_duration_f32(self.cost) as u32;
        let most = COUNT_MAX.min(GROWTH * self.last_count.unwrap_or(1));
        let count = fitting.clamp(1, most);
        self.open = OpenTurn::Queued;
        self.last_count = Some(count);
        Command::Fire(count)
    }

    pub(super) const fn proposed(&mut self, index: u64) {
        self.open = OpenTurn::Proposed(index);
    }

    pub(super) fn queue_cleared(&mut self) {
        if self.open == OpenTurn::Queued {
            self.open = OpenTurn::None;
        }
    }

    /// A test expects its timers to have fired once it has moved the clock.
    pub(super) fn allow_full_turn(&mut self) {
        *self = Self { last_count: Some(COUNT_MAX), ..Self::default() };
    }
}
