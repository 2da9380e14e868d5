//! How a leader *catches up* with an outage: the time in which the folder was closed, the cluster had no
//! leader, or this leader was paused.
//!
//! # Steps
//!
//! 1. The state has the *origin* of log time: the wall clock time at which log time would have been 0. A
//!    leader logs a new origin whenever the two clocks have moved apart, as when a host's clock is set.
//! 2. A new leader waits until it has applied the entries of its predecessors, and knows the agreed time.
//!    Its log time is then the time since the origin. Until then it proposes only verdicts.
//! 3. If any timer is set, the leader's first command fires all timers that are due. So does the first
//!    command after a pause. Calls follow that command in the log, and reads wait until it is applied. A
//!    worker runs its requests in order, so each hosted read and each backup sees the result.
//!
//! # Invariants
//!
//! - Log time never goes back.
//! - While most clocks are right, no outage counts for longer than it was, apart from the
//!   [tolerance](TOLERANCE_MS) of the clocks. The origin follows from the latest time that it may be, and
//!   the agreed time is never ahead.
//! - Without an origin, an outage does not count. That applies to the state of an earlier release, to a
//!   restored backup, and while the clocks are behind the time in the log.

use super::Clock;
use super::agreed_time::TOLERANCE_MS;
use crate::format::entry::{Command, Times};
use crate::machine::{Machine, State};
use crate::raft::Consensus;

#[derive(Default)]
pub(crate) struct CatchUp {
    /// The last term in which this replica has started its log time as the leader.
    term: u64,
    /// The last origin in the log of that term.
    origin_ms: Option<i64>,
    /// Whether the command that fires the timers of an outage has yet to be proposed.
    must_fire: bool,
    /// Whether writes waited for a hanging method when this leader last tried to propose.
    was_held: bool,
    /// The last entry with that command.
    fired_at: u64,
}

impl CatchUp {
    /// Starts the log time of this leader if it can. Returns whether that time runs.
    pub(crate) fn start(
        &mut self,
        clock: &mut Clock,
        consensus: &Consensus,
        machine: &Machine,
    ) -> bool {
        let term = consensus.term();
        if self.term == term {
            return true;
        }
        if consensus.term_at(consensus.applied_index()) != term {
            return false;
        }
        let state = machine.state();
        let since_origin = match (state.origin_ms, clock.agreed_ms()) {
            (None, _) => 0,
            (Some(_), None) => return false,
            (Some(origin_ms), Some(now_ms)) => now_ms.saturating_sub_signed(origin_ms),
        };
        clock.start_log_time(since_origin.max(applied_ms(state)));
        *self = Self { term, origin_ms: state.origin_ms, ..Self::default() };
        self.note_outage(machine);
        true
    }

    /// Records that this replica has proposed nothing for some time.
    pub(crate) fn note_outage(&mut self, machine: &Machine) {
        self.must_fire |= machine.state().counts_outages() && machine.may_have_timers();
    }

    /// Records whether writes wait for a hanging method. That wait is an outage, too.
    pub(crate) fn note_hold(&mut self, is_held: bool, machine: &Machine) {
        if std::mem::replace(&mut self.was_held, is_held) && !is_held {
            self.note_outage(machine);
        }
    }

    /// Whether this leader has applied the entry that fires the timers of the last outage.
    pub(super) fn is_done(&self, consensus: &Consensus) -> bool {
        self.term == consensus.term()
            && !self.must_fire
            && self.fired_at <= consensus.applied_index()
    }

    /// Returns the times of an entry that this leader proposes now. A time has no effect if the
    /// last entry has a later one.
    pub(crate) fn entry_times(&self, clock: &Clock, term: u64, state: &State) -> Times {
        let clock_ms = if self.term == term { clock.log_ms() } else { applied_ms(state) };
        Times { time_ms: clock.agreed_ms().unwrap_or(0), clock_ms }
    }

    /// Returns the command that logs a new origin, if one is needed.
    pub(crate) fn new_origin(&self, clock: &Clock, state: &State) -> Option<Command> {
        // A clock that has gone back may be corrected during the next outage.
        let now_ms =
            clock.latest_ms().filter(|it| it.saturating_add(TOLERANCE_MS) >= state.time_ms);
        let origin_ms = now_ms.map(|it| it.wrapping_sub(clock.log_ms()).cast_signed());
        let has_moved = match (origin_ms, self.origin_ms) {
            (Some(new), Some(old)) => new.abs_diff(old) > TOLERANCE_MS,
            (new, old) => new != old,
        };
        (has_moved && state.counts_outages()).then_some(Command::SetOrigin(origin_ms))
    }

    /// Returns the command that fires the timers of an outage, if it is needed. While writes wait, only
    /// an entry that `has_verdict` advances the time, and it must not expire what pauses during an outage.
    pub(crate) fn firing(&self, has_verdict: bool, state: &State) -> Option<Command> {
        let passes_hold = self.was_held && has_verdict && state.counts_outages();
        (self.must_fire || passes_hold).then_some(Command::END_OUTAGE)
    }

    /// Records that a command is in the log, at or before this index.
    pub(crate) const fn proposed(&mut self, command: &Command, index: u64) {
        if let Command::SetOrigin(origin_ms) = *command {
            self.origin_ms = origin_ms;
        } else if let Command::Fire(_) = *command {
            self.must_fire = false;
            self.fired_at = index;
        }
    }
}

/// Returns the log time of the last applied entry, as an entry would contain it.
const fn applied_ms(state: &State) -> u64 {
    state.restores.entry_time_of(state.clock_ms)
}
