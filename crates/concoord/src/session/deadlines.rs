//! Tells the cluster how long the caller of a slow call still waits. An overloaded cluster then refuses
//! the call in time, and the caller learns that it has not run. A quick call costs nothing.

use std::time::Duration;

use concoord_protocol::call::CallId;
use concoord_protocol::limits::DEADLINE_NOTICE;
use concoord_protocol::message::{Request, write_frame};

use super::link::Link;
use super::{Session, Ticket};

/// A call is slow after this time, or after half of its timeout.
const SLOW: Duration = Duration::from_millis(250);

/// The deadline is repeated for a new replica or leader.
const REPEAT_INTERVAL: Duration = Duration::from_millis(600);

#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    pub(super) timeout: Duration,
    at: Duration,
    repeat_at: Duration,
}

/// Returns how long after the start of a call [`Session::check_timeout`] is first needed.
pub(crate) fn first_check(timeout: Duration) -> Duration {
    timeout.saturating_sub(DEADLINE_NOTICE).max(SLOW.min(timeout / 2))
}

impl Session {
    /// Sends the deadline of a call if it is time for that. Returns when to call this again.
    pub(super) fn announce_deadline(
        &mut self,
        now: Duration,
        ticket: Ticket,
        at: Duration,
        timeout: Duration,
    ) -> Duration {
        let first_at = at.saturating_sub(timeout) + first_check(timeout);
        let due_at = self.deadlines.get(&ticket).map_or(first_at, |known| known.repeat_at);
        if now < due_at {
            return due_at;
        }
        let repeat_at = at.min(now + REPEAT_INTERVAL);
        self.deadlines.insert(ticket, Deadline { timeout, at, repeat_at });
        self.send_deadline(now, ticket);
        repeat_at
    }

    /// Sends the deadline of a call that was sent, if that is slow.
    pub(super) fn send_deadline(&mut self, now: Duration, ticket: Ticket) {
        if let Some(deadline) = self.deadlines.get(&ticket) {
            self.send_time_left(ticket, deadline.at.saturating_sub(now));
        }
    }

    /// The caller has stopped waiting, so the call need not wait for the worker either.
    pub(super) fn end_deadline(&mut self, ticket: Ticket) {
        self.deadlines.remove(&ticket);
        self.send_time_left(ticket, Duration::ZERO);
    }

    fn send_time_left(&mut self, ticket: Ticket, left: Duration) {
        if matches!(self.link, Link::Up(_))
            && let Some((session, sequence)) = self.id.zip(self.calls.refusable(ticket))
        {
            write_frame(&Request::Deadline(CallId { session, sequence }, left), &mut self.output);
        }
    }
}
