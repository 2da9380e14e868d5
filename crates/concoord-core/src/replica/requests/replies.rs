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
//! # The budget of the replica
//!
//! Hundreds of connections may each have a large reply. So the replies of all full windows share a
//! [`ReplyBudget`]. Beyond it, a large result of a read is dropped, and its connection queues for a turn
//! to run that read again. Each window that drains gives the next connection its turn. Only the reads
//! of a connection in that queue wait for the budget, and never the reply of a logged call.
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
//! `reads::hosted` until the worker has room for them.

use std::collections::VecDeque;

use concoord_protocol::call::{Call, ConnectionId, Outcome};
use concoord_protocol::limits::{CONNECTION_HOSTED_READS_MAX, UNREAD_REPLY_BYTES};
use concoord_protocol::message::Answer;

use crate::replica::base::Actions;
use crate::replica::events::Action;

/// The memory for the replies of all connections.
pub(super) struct ReplyBudget {
    limit: usize,
    used: usize,
    /// The connections that wait for a turn. Some may have closed.
    queue: VecDeque<ConnectionId>,
}

impl Default for ReplyBudget {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl ReplyBudget {
    pub(super) const fn new(limit: usize) -> Self {
        Self { limit, used: 0, queue: VecDeque::new() }
    }

    /// Returns the connection whose turn it is, if there is room.
    pub(super) fn next_turn(&mut self) -> Option<ConnectionId> {
        if self.has_room() { self.queue.pop_front() } else { None }
    }

    /// Whether a connection waits for its turn.
    pub(super) fn has_queue(&self) -> bool {
        !self.queue.is_empty()
    }

    const fn has_room(&self) -> bool {
        self.used <= self.limit
    }

    const fn is_half_used(&self) -> bool {
        self.used > self.limit / 2
    }

    /// That connection has closed.
    pub(super) const fn release(&mut self, window: &Window) {
        self.used -= window.charged;
    }
}

/// The replies and waiting reads of one connection.
#[derive(Default)]
pub(super) struct Window {
    /// Bytes that were sent since the connection had taken everything.
    unread: usize,
    /// Whether the window is full: replies wait until [`Event::Drained`](crate::replica::events::Event::Drained).
    is_full: bool,
    /// Replies that wait for that event.
    waiting: VecDeque<WaitingReply>,
    /// The bytes that count against the budget: the bytes of waiting results, and the bytes of a full
    /// window.
    charged: usize,
    turn: Turn,
    /// Reads that have not run yet.
    reads: VecDeque<Call>,
    /// Reads that run in the worker.
    hosted: usize,
}

struct WaitingReply {
    sequence: u64,
    outcome: Outcome,
    /// The bytes that it counts against the budget.
    charged: usize,
}

/// The place of a connection in the queue for the budget.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Turn {
    #[default]
    NotNeeded,
    Awaited,
    /// The next large result goes before the queue.
    Granted,
    /// A result was dropped earlier. So the worker gets one read at a time, until a result is small.
    Limited,
}

/// The window of a connection, together with the budget.
pub(super) struct Replies<'a> {
    pub(super) id: ConnectionId,
    pub(super) window: &'a mut Window,
    pub(super) budget: &'a mut ReplyBudget,
}

impl Replies<'_> {
    /// Sends the reply of a logged call, now or once the connection has room.
    pub(super) fn send(&mut self, sequence: u64, outcome: Outcome, actions: &mut Actions) {
        if self.window.is_full {
            return self.window.waiting.push_back(WaitingReply { sequence, outcome, charged: 0 });
        }
        self.push(outcome.size(), Answer::Reply { sequence, outcome }, actions);
    }

    /// Sends the result of a read, now or once the connection has room. A waiting result counts against
    /// the budget, since it shares no bytes with the session table.
    pub(super) fn send_result(&mut self, sequence: u64, result: Outcome, actions: &mut Actions) {
        if !self.window.is_full {
            return self.send(sequence, result, actions);
        }
        let bytes = result.size();
        self.charge(bytes);
        self.window.waiting.push_back(WaitingReply { sequence, outcome: result, charged: bytes });
    }

    /// Sends the answer to a poll.
    pub(super) fn send_events(&mut self, number: u64, outcome: Outcome, actions: &mut Actions) {
        self.push(outcome.size(), Answer::Events(number, outcome), actions);
    }

    /// Whether reads and polls must wait.
    pub(super) fn is_congested(&self) -> bool {
        self.window.is_full || self.window.turn == Turn::Awaited
    }

    /// Returns whether the budget has room for this result of a read or poll. If not, it must run again.
    pub(super) fn accept(&mut self, result: &Outcome) -> bool {
        let turn = &mut self.window.turn;
        let budget = &mut *self.budget;
        if self.window.is_full && budget.is_half_used() {
            // The other half is for the clients that keep up. This read runs again when its window drains.
            if *turn == Turn::NotNeeded {
                *turn = Turn::Limited;
            }
            return false;
        }
        if result.size() <= UNREAD_REPLY_BYTES {
            return true;
        }
        let has_room = budget.has_room();
        match *turn {
            Turn::Granted if has_room => *turn = Turn::Limited,
            Turn::NotNeeded | Turn::Limited if has_room && budget.queue.is_empty() => {}
            Turn::Awaited => {}
            Turn::NotNeeded | Turn::Granted | Turn::Limited => {
                *turn = Turn::Awaited;
                budget.queue.push_back(self.id);
            }
        }
        *turn != Turn::Awaited
    }

    pub(super) const fn grant_turn(&mut self) {
        self.window.turn = Turn::Granted;
    }

    /// Runs a read again whose result was not accepted.
    pub(super) fn repeat(&mut self, read: Call) {
        self.window.reads.push_front(read);
    }

    fn push(&mut self, bytes: usize, answer: Answer, actions: &mut Actions) {
        self.window.unread += bytes;
        actions.answer(self.id, answer);
        if self.window.unread >= UNREAD_REPLY_BYTES {
            // The server reports when the client has read everything.
            self.window.is_full = true;
            self.charge(self.window.unread);
            actions.push(Action::Drain(self.id));
        }
    }

    const fn charge(&mut self, bytes: usize) {
        self.window.charged += bytes;
        self.budget.used += bytes;
    }

    const fn discharge(&mut self, bytes: usize) {
        self.window.charged -= bytes;
        self.budget.used -= bytes;
    }

    /// The connection has taken everything that was sent.
    pub(super) fn drained(&mut self, actions: &mut Actions) {
        if self.window.is_full {
            self.discharge(self.window.unread);
        }
        self.window.is_full = false;
        self.window.unread = 0;
        // Waiting replies may fill the window again.
        while !self.window.is_full
            && let Some(WaitingReply { sequence, outcome, charged }) =
                self.window.waiting.pop_front()
        {
            self.discharge(charged);
            self.send(sequence, outcome, actions);
        }
    }

    /// Returns the read if it may run now; otherwise queues it.
    pub(super) fn admit(&mut self, read: Call) -> Option<Call> {
        if self.is_congested() {
            self.window.reads.push_back(read);
            return None;
        }
        Some(read)
    }

    /// Returns the read if the worker may run it now; otherwise queues it.
    pub(super) fn admit_to_worker(&mut self, read: Call) -> Option<Call> {
        if !self.has_room_in_worker() {
            self.window.reads.push_back(read);
            return None;
        }
        self.window.hosted += 1;
        Some(read)
    }

    fn has_room_in_worker(&self) -> bool {
        let most =
            if self.window.turn == Turn::NotNeeded { CONNECTION_HOSTED_READS_MAX } else { 1 };
        self.window.hosted < most
    }

    /// The worker has answered a read.
    pub(super) fn hosted_ended(&mut self, result: &Outcome) {
        self.window.hosted -= 1;
        if result.size() <= UNREAD_REPLY_BYTES
            && self.budget.queue.is_empty()
            && !self.budget.is_half_used()
        {
            self.window.turn = Turn::NotNeeded;
        }
    }

    /// Takes the next read from the queue if it may run now.
    pub(super) fn next_read(&mut self) -> Option<Call> {
        let may_run = !self.is_congested() && self.has_room_in_worker();
        if may_run { self.window.reads.pop_front() } else { None }
    }
}
