//! The polls of readers of events.
//!
//! A poll changes nothing and contains its cursor. So it needs neither a session nor a sequence
//! number, and is simply sent again on each new connection.
//!
//! A replica answers a poll without events only after the leader has confirmed that the replica is
//! up to date. It may also wait for a busy worker. So an overdue poll is treated like a slow call: the
//! session asks whether the replica is alive, and leaves it only if it is silent or cut off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::BytesMut;
use concoord_protocol::call::{Outcome, Refusal};
use concoord_protocol::message::{EventPoll, Request, write_frame};

use super::link::Link;
use super::{NewCall, Reply, Session, Ticket};
use crate::Error;

#[derive(Debug, Default)]
pub(super) struct Polls {
    /// Each poll, and the end of its wait.
    open: BTreeMap<Ticket, (EventPoll, Duration)>,
    ends: BTreeSet<(Duration, Ticket)>,
    /// When the replica last worked for this client, or was probed. Polls may wait behind other answers.
    progressed_at: Duration,
}

impl Polls {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns when the wait of this poll ends.
    pub(super) fn end_of(&self, ticket: Ticket) -> Option<Duration> {
        self.open.get(&ticket).map(|(_, end)| *end)
    }

    /// Returns from when on the replica owes an answer.
    pub(super) fn answer_due_at(&self) -> Option<Duration> {
        self.ends.first().map(|(end, _)| self.progressed_at.max(*end))
    }

    pub(super) const fn progressed(&mut self, now: Duration) {
        self.progressed_at = now;
    }

    /// Removes all polls, and returns their tickets.
    pub(super) fn take(&mut self) -> Vec<Ticket> {
        self.ends.clear();
        std::mem::take(&mut self.open).into_keys().collect()
    }

    /// Returns whether the poll was open.
    fn remove(&mut self, ticket: Ticket) -> bool {
        self.open.remove(&ticket).is_some_and(|(_, end)| self.ends.remove(&(end, ticket)))
    }
}

impl Session {
    /// Sends the poll that this call stands for.
    pub(super) fn poll(&mut self, now: Duration, ticket: Ticket, call: NewCall) {
        let Some(poll) = EventPoll::of_call(call.object, &call.arguments) else {
            let refusal = Refusal::Malformed("a position and a time were expected".into());
            return self.done.push_back((ticket, Err(Error::Refusal(refusal))));
        };
        let end = now + poll.wait();
        if matches!(self.link, Link::Up(_)) {
            write(ticket, &poll, poll.wait(), &mut self.output);
        }
        self.polls.open.insert(ticket, (poll, end));
        self.polls.ends.insert((end, ticket));
    }

    /// A replica has accepted the client.
    pub(super) fn resend_polls(&mut self, now: Duration) {
        self.polls.progressed(now);
        for (ticket, (poll, end)) in &self.polls.open {
            write(*ticket, poll, end.saturating_sub(now), &mut self.output);
        }
    }

    pub(super) fn fail_polls(&mut self, error: &Error) {
        self.done.extend(self.polls.take().into_iter().map(|ticket| (ticket, Err(error.clone()))));
    }

    pub(super) fn abandon_poll(&mut self, ticket: Ticket) {
        if self.polls.remove(ticket) && matches!(self.link, Link::Up(_)) {
            write_frame(&Request::CancelEvents(ticket.0), &mut self.output);
        }
    }

    pub(super) fn poll_answered(&mut self, now: Duration, ticket: Ticket, outcome: Outcome) {
        if let Link::Up(connection) = &mut self.link {
            connection.reset_probe_delay();
        }
        self.polls.progressed(now);
        self.route.call_answered();
        // With a session, its keep-alives show whether the cluster answers.
        if self.id.is_none() {
            self.confirmed(now, None);
        }
        if self.polls.remove(ticket) {
            self.done.push_back((ticket, Ok(Reply::Outcome(outcome, None))));
        }
    }
}

fn write(ticket: Ticket, poll: &EventPoll, wait: Duration, to: &mut BytesMut) {
    let wait_ms = wait.as_millis().try_into().unwrap_or(u64::MAX);
    write_frame(&Request::Events(ticket.0, EventPoll { wait_ms, ..poll.clone() }), to);
}
