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
use concoord_protocol::events::EventFilter;
use concoord_protocol::message::{EventPoll, Request, write_frame};
use concoord_protocol::version::Version;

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
    /// The protocol version of the connection.
    version: Version,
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
            if let Some(error) = refusal(&poll, self.polls.version) {
                return self.done.push_back((ticket, Err(error)));
            }
            write(ticket, &poll, poll.wait(), &mut self.output);
        }
        self.polls.open.insert(ticket, (poll, end));
        self.polls.ends.insert((end, ticket));
    }

    /// A replica with this protocol version has accepted the client.
    pub(super) fn resend_polls(&mut self, now: Duration, version: Version) {
        self.polls.version = version;
        self.polls.progressed(now);
        let refused = self
            .polls
            .open
            .iter()
            .filter_map(|(ticket, (poll, _))| Some((*ticket, refusal(poll, version)?)));
        for (ticket, error) in refused.collect::<Vec<_>>() {
            self.polls.remove(ticket);
            self.done.push_back((ticket, Err(error)));
        }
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
            let is_too_old = matches!(outcome, Outcome::Refused(Refusal::NoSuchMethod { .. }));
            let reply = Reply::Outcome(outcome, None);
            self.done.push_back((ticket, if is_too_old { Err(lacks_events()) } else { Ok(reply) }));
        }
    }
}

fn write(ticket: Ticket, poll: &EventPoll, wait: Duration, to: &mut BytesMut) {
    let wait_ms = wait.as_millis().try_into().unwrap_or(u64::MAX);
    write_frame(&Request::Events(ticket.0, EventPoll { wait_ms, ..poll.clone() }), to);
}

/// An older replica would close the connection at a poll that it does not know.
fn refusal(poll: &EventPoll, version: Version) -> Option<Error> {
    if poll.filter == EventFilter::Class && version < Version::V3 {
        return Some(Error::Refused(
            "the events of a class need ConCoord 2.2 or later on all replicas".into(),
        ));
    }
    (version < Version::V2).then(lacks_events)
}

fn lacks_events() -> Error {
    Error::Refused(
        "events need ConCoord 2.1 or later on all replicas, and cluster version 2: see `concoord \
         status`"
            .into(),
    )
}
