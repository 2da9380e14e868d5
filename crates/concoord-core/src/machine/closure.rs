//! Closes a cluster for writes from the beginning of a restore to its switch.
//!
//! # Problem
//!
//! The operator saves a backup of the old state, in order to undo the restore later. A write between that
//! backup and the switch would be in neither state.
//!
//! # Steps
//!
//! 1. The entry that begins a restore also begins a *closure*. The operator then saves the backup.
//! 2. During the closure, the state machine takes no step. No timer fires, and an ended session keeps what
//!    it holds. Logged calls and cancellations are *held*: they have no effect, and stay open at the replicas
//!    of their clients. A held call is refused shortly before its timeout. Reads continue.
//! 3. The switch ends the closure, and all sessions. So no held call ever runs.
//! 4. If the restore is dropped instead, the next entry ends the closure as it would end an outage. The
//!    replicas then submit the held calls again.
//!
//! # Invariants
//!
//! - The switch happens only at the step at which the closure has begun. Any step in between drops the
//!   restore, such as the step that tells the worker of a blocked method.
//! - A closure ends only after its restore has, so an open cluster never switches.
//! - A restore is dropped if its operator's session ends, or makes no call for [`IDLE_MS_MAX`]. So no
//!   cluster stays closed for good.

use concoord_protocol::call::{Call, SessionId};
use concoord_protocol::operation::Operation;

use super::restore_state::Closure;
use super::state::State;
use crate::format::entry::Command;

/// How long the operator may make no call. A program that hangs in a write of a file keeps its session.
const IDLE_MS_MAX: u64 = 120_000;

impl State {
    /// Whether the cluster is closed for writes.
    pub(crate) const fn is_closed(&self) -> bool {
        self.restores.closure.is_some()
    }

    /// Closes the cluster for the restore that has just begun.
    pub(super) fn begin_closure(&mut self) {
        // An earlier restore may have been dropped in the same entry.
        let since_ms = self.restores.closure.map_or(self.clock_ms, |it| it.since_ms);
        let lapses_ms = self.clock_ms.saturating_add(IDLE_MS_MAX);
        self.restores.closure = Some(Closure { since_ms, step: self.step, lapses_ms });
    }

    /// Extends the closure, if the pending restore belongs to that session.
    pub(super) fn extend_closure(&mut self, session: SessionId) {
        if self.restores.is_pending_for(session)
            && let Some(closure) = &mut self.restores.closure
        {
            closure.lapses_ms = self.clock_ms.saturating_add(IDLE_MS_MAX);
        }
    }

    /// Whether the objects may have changed since the cluster was closed.
    pub(super) fn has_step_in_closure(&self) -> bool {
        self.restores.closure.is_some_and(|closure| closure.step != self.step)
    }

    /// Ends the closure, unless its restore continues. Returns the log time at which an ended closure has
    /// begun. Call it at the beginning of each entry.
    pub(super) fn reopen(&mut self) -> Option<u64> {
        let closure = self.restores.closure?;
        if closure.lapses_ms <= self.clock_ms || self.has_step_in_closure() {
            self.restores.drop_pending();
        }
        if self.restores.is_pending() {
            return None;
        }
        self.restores.closure = None;
        Some(closure.since_ms)
    }

    /// Returns the log time from which on an entry would end the closure; `None` if the cluster is open.
    pub(super) fn reopens_at(&self) -> Option<u64> {
        let closure = self.restores.closure?;
        Some(if self.restores.is_pending() { closure.lapses_ms } else { self.clock_ms })
    }

    /// Whether a closure holds this new call. The switch keeps revoked tokens, so a revocation runs.
    pub(super) fn holds(&self, call: &Call) -> bool {
        self.is_closed()
            && !matches!(
                Operation::of(&call.method),
                Some(Operation::RestoreAll | Operation::Revoke)
            )
    }

    /// Whether a closure drops this command. The end of the closure fires the timers, and the leader
    /// proposes the other commands again.
    pub(super) const fn drops(&self, command: &Command) -> bool {
        self.is_closed()
            && matches!(
                command,
                Command::Wake | Command::Fire(_) | Command::DropOldEvents | Command::Renew { .. }
            )
    }
}
