//! Decides when a leader proposes an entry for timers, and how many hosted timers that entry fires.
//!
//! Each entry fires a few hosted timers that are due. If more are due, they fire in *turns*: extra
//! entries that each fire a batch of timers. Only one turn is unfinished at a time, so calls run
//! between the turns. Only the timers of an outage fire all at once, before any call (`base::catch_up`).

use std::time::Duration;

use concoord_protocol::activity::RunTime;

use super::costs::Cost;
use super::majority_pace::MajorityPace;
use crate::format::entry::Command;
use crate::replica::base::Proposing;

/// The intended running time of a *turn*, which is one entry's batch of timers.
const TURN_TIME: Duration = Duration::from_millis(50);

/// The first batch has at most this many timers, and each further batch is at most this many times as
/// large as the previous batch. The growth is limited because the next timers may be slower than the
/// previous timers.
const GROWTH: u32 = 8;

/// The most timers that one entry's batch may fire.
const COUNT_MAX: u32 = 500;

/// The state of the unfinished turn (batch of timers), if there is one.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum OpenTurn {
    #[default]
    None,
    /// The command that fires the batch of timers waits in the queue of proposals.
    Queued,
    /// The command that fires the batch of timers is in the log, at or before this index.
    Proposed(u64),
}

#[derive(Default)]
pub(super) struct TimerTurns {
    open: OpenTurn,
    /// The Raft term in which the unfinished turn (batch of timers) began. The turn is forgotten in
    /// a new term, because its entry may never be committed.
    term: u64,
    /// The number of timers in the last turn (one entry's batch of timers); `None` if there was a
    /// moment without due timers since then.
    last_count: Option<u32>,
    /// The mean running time of the most recent timers.
    cost: Duration,
}

impl TimerTurns {
    pub(super) fn learn_cost(&mut self, timers: RunTime) {
        self.cost = timers.mean().unwrap_or(self.cost);
    }

    /// Returns the command that fires timers, if an entry with the log time `entry_ms` needs one.
    pub(super) fn next(
        &mut self,
        entry_ms: u64,
        majority: &mut MajorityPace,
        parts: &mut Proposing<'_>,
    ) -> Option<Command> {
        let machine = parts.machine;
        let applied_ms = machine.state().clock_ms;

        // The unfinished turn (batch of timers) ends when the worker has run it, or when the term
        // changes.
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
        // A worker that still has overdue timers reports the next millisecond as its due time.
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

    /// Records a turn that [`TimerTurns::next`] has not begun.
    pub(super) const fn proposed_in(&mut self, term: u64, index: u64) {
        self.term = term;
        self.proposed(index);
    }

    pub(super) fn queue_cleared(&mut self) {
        if self.open == OpenTurn::Queued {
            self.open = OpenTurn::None;
        }
    }

    /// Lets the next turn fire the largest batch of timers at once. A test that has moved the clock
    /// expects all its due timers to have fired.
    pub(super) fn allow_full_turn(&mut self) {
        *self = Self { last_count: Some(COUNT_MAX), ..Self::default() };
    }
}
