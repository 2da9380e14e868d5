//! Flow control of replies to a client.
//!
//! A small request may have a large reply: one packet holds nine reads of 4 MB each. So a
//! connection gets replies only as fast as its client reads them.
//!
//! 1. Each reply that is sent counts as unread. At [`UNREAD_REPLY_BYTES`] the replica asks the
//!    server to report when the connection has taken everything ([`Action::Drain`]).
//! 2. Until that report ([`Event::Drained`](crate::replica::events::Event::Drained)) further replies wait here.
//!    Replies of logged calls share their bytes with the session table. Reads wait before they run,
//!    so they have no results in memory yet.
//! 3. After the report the next replies are sent, until the window is full again.
//!
//! Other answers, such as those to keep-alives, are small. They are not held back. If a client
//! leaves [`UNREAD_REPLY_BYTES`] unread for [`UNREAD_TIMEOUT`](concoord_protocol::limits::UNREAD_TIMEOUT), the
//! server closes its connection.
//!
//! # Where a read waits
//!
//! ```text
//! answer_read ─▶ admit ────────────▶ admit_to_worker ──────▶ the worker runs it
//!                  │ window is full        │ 64 reads of this connection run there
//!                  └──────▶ reads ◀────────┘
//!                             │ Drained, or the worker has answered a read
//!                             └─▶ run_waiting_reads ─▶ answer_read
//! ```
//!
//! A read that needs no worker runs after `admit`. Two more queues belong to the replica as a
//! whole: [`Reads`](super::reads::Reads) holds reads until this replica is up to date, and
//! `hosted_reads` until the worker has room for them.

use std::collections::VecDeque;

use concoord_protocol::call::{Call, ConnectionId, Outcome};
use concoord_protocol::limits::{CONNECTION_HOSTED_READS_MAX, UNREAD_REPLY_BYTES};
use concoord_protocol::message::Answer;

use crate::replica::base::Actions;
use crate::replica::events::Action;

/// The replies of one connection.
#[derive(Default)]
pub(super) struct Replies {
    /// Bytes that were sent since the connection had taken everything.
    unread: usize,
    /// Whether the window is full: replies wait until [`Event::Drained`](crate::replica::events::Event::Drained).
    is_full: bool,
    /// Replies that wait for that event, with the numbers of their calls.
    waiting: VecDeque<(u64, Outcome)>,
    /// Reads that have not run yet.
    reads: VecDeque<Call>,
    /// Reads that run in the worker.
    hosted: usize,
}

impl Replies {
    /// Sends a reply, now or once the connection has room.
    pub(super) fn send(
        &mut self,
        connection: ConnectionId,
        (sequence, outcome): (u64, Outcome),
        actions: &mut Actions,
    ) {
        if self.is_full {
            self.waiting.push_back((sequence, outcome));
            return;
        }
        self.push(connection, outcome.size(), Answer::Reply { sequence, outcome }, actions);
    }

    /// Sends the answer to a poll. While the window [is full](Self::is_full), polls wait instead.
    pub(super) fn send_events(
        &mut self,
        connection: ConnectionId,
        number: u64,
        outcome: Outcome,
        actions: &mut Actions,
    ) {
        self.push(connection, outcome.size(), Answer::Events(number, outcome), actions);
    }

    pub(super) const fn is_full(&self) -> bool {
        self.is_full
    }

    fn push(
        &mut self,
        connection: ConnectionId,
        bytes: usize,
        answer: Answer,
        actions: &mut Actions,
    ) {
        self.unread += bytes;
        actions.answer(connection, answer);
        if self.unread >= UNREAD_REPLY_BYTES {
            // The server reports when the client has read everything.
            self.is_full = true;
            actions.push(Action::Drain(connection));
        }
    }

    /// The connection has taken everything that was sent.
    pub(super) fn drained(&mut self, connection: ConnectionId, actions: &mut Actions) {
        self.unread = 0;
        self.is_full = false;
        // Waiting replies may fill the window again.
        while !self.is_full
            && let Some(reply) = self.waiting.pop_front()
        {
            self.send(connection, reply, actions);
        }
    }

    /// Returns the read if it may run now; otherwise queues it.
    pub(super) fn admit(&mut self, read: Call) -> Option<Call> {
        if self.is_full {
            self.reads.push_back(read);
            return None;
        }
        Some(read)
    }

    /// Returns the read if the worker may run it now; otherwise queues it.
    pub(super) fn admit_to_worker(&mut self, read: Call) -> Option<Call> {
        if self.hosted >= CONNECTION_HOSTED_READS_MAX {
            self.reads.push_back(read);
            return None;
        }
        self.hosted += 1;
        Some(read)
    }

    /// The worker has answered a read.
    pub(super) const fn hosted_ended(&mut self) {
        self.hosted -= 1;
    }

    /// Takes the next read from the queue if it may run now.
    pub(super) fn next_read(&mut self) -> Option<Call> {
        let may_run = !self.is_full && self.hosted < CONNECTION_HOSTED_READS_MAX;
        if may_run { self.reads.pop_front() } else { None }
    }
}
