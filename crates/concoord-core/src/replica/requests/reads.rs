//! Reads: calls that only read, and how they bypass the log.
//!
//! Such a call runs on the replica that the client is connected to. The result must be
//! linearizable: it contains every call that was answered before the read was sent. Raft solves
//! this with a *read index* (Raft thesis, section 6.4):
//!
//! 1. The replica collects the reads of a turn and requests one read index for all of them.
//! 2. The leader notes its commit index, confirms by a round of heartbeats that it still leads, and
//!    returns the index.
//! 3. The replica waits until it has applied this index. Then the reads run on its own state, those
//!    of hosted objects in the worker.
//!
//! If no read index arrives within [`INDEX_TIMEOUT`], the replica requests another one. A late answer
//! still counts, since a slow link may need longer for each. Each attempt has a new number: a late
//! acknowledgement of a number that is used again would confirm newer reads at a former leader.
//!
//! Keep-alives and backups use the same path: a keep-alive confirms that the session is open, and a
//! backup must contain all answered calls.
//!
//! This file has the reads that wait for their index. `serving` runs them. `hosted` queues those that need
//! the worker, and `delegation` passes some of these to other members.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `read_index.txt`: a read at a follower
//! - `read_partitioned_leader.txt`: a read at a leader that is cut off

pub(super) mod delegation;
pub(super) mod hosted;
mod serving;
mod short_methods;

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::call::{Call, ConnectionId, SessionId};

use crate::raft::ConfirmedRead;

/// Time after which a replica requests a read index again. It checks this every `CHECK_TICKS`.
const INDEX_TIMEOUT: Duration = Duration::from_millis(100);

/// The reads that have not been answered.
#[derive(Default)]
pub(super) struct Reads {
    /// Keep-alives that wait until the replica is ready.
    held: Vec<Read>,
    /// Reads for which no index was requested yet.
    queued: Vec<Read>,
    /// The tick in which the last index was requested.
    last_request_tick: u64,
    /// Reads that wait for their index, by the number of the request.
    unconfirmed: BTreeMap<u64, IndexRequest>,
    /// The numbers of those that must be repeated.
    overdue: Vec<u64>,
    /// The number of the first attempt, by that of each later one.
    first_attempts: BTreeMap<u64, u64>,
    /// Reads that run once this index is applied.
    confirmed: BTreeMap<u64, Vec<Read>>,
}

/// A request for a read index.
struct IndexRequest {
    sent_at: Duration,
    reads: Vec<Read>,
}

pub(super) struct Read {
    pub(super) connection: ConnectionId,
    pub(super) kind: ReadKind,
}

pub(super) enum ReadKind {
    Call(Call),
    /// Asks whether the session is open.
    KeepAlive(SessionId),
    Backup,
    /// The poll for events with this number.
    Events(u64),
}

impl ReadKind {
    /// Returns the session whose client sent this, and so is active.
    pub(super) const fn session(&self) -> Option<SessionId> {
        match self {
            Self::Call(call) => Some(call.session),
            Self::KeepAlive(session) => Some(*session),
            Self::Backup | Self::Events(_) => None,
        }
    }
}

impl Reads {
    pub(super) fn push(&mut self, connection: ConnectionId, kind: ReadKind) {
        self.queued.push(Read { connection, kind });
    }

    pub(super) fn hold(&mut self, connection: ConnectionId, session: SessionId) {
        self.held.push(Read { connection, kind: ReadKind::KeepAlive(session) });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
            && self.queued.is_empty()
            && self.unconfirmed.is_empty()
            && self.confirmed.is_empty()
    }

    pub(super) const fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn release_held(&mut self) {
        self.queued.append(&mut self.held);
    }

    /// Whether a read index must be requested now. For keep-alives alone that happens at most once
    /// per tick.
    pub(super) fn needs_index(&self, ticks: u64) -> bool {
        if self.last_request_tick != ticks {
            return !self.queued.is_empty();
        }
        self.queued.iter().any(|read| !matches!(read.kind, ReadKind::KeepAlive(_)))
    }

    /// Takes the reads for which a read index is requested now.
    pub(super) fn take_queued(&mut self, ticks: u64) -> Vec<Read> {
        self.last_request_tick = ticks;
        std::mem::take(&mut self.queued)
    }

    /// These reads wait for the read index with that request number.
    pub(super) fn await_index(&mut self, number: u64, now: Duration, reads: Vec<Read>) {
        let earlier = self.unconfirmed.insert(number, IndexRequest { sent_at: now, reads });
        assert!(earlier.is_none(), "each request for a read index has its own number");
    }

    /// There is a new leader: requests the index again.
    pub(super) fn resubmit_all(&mut self) {
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        self.queued.extend(unconfirmed.into_values().flat_map(|request| request.reads));
    }

    /// Marks the requests that must be repeated.
    pub(super) fn find_overdue(&mut self, now: Duration) {
        self.unconfirmed.retain(|_, request| !request.reads.is_empty());
        self.first_attempts.retain(|_, first| self.unconfirmed.contains_key(first));
        let overdue = self.unconfirmed.iter().filter(|(_, it)| it.sent_at + INDEX_TIMEOUT <= now);
        self.overdue = overdue.map(|(number, _)| *number).collect();
    }

    pub(super) const fn has_overdue(&self) -> bool {
        !self.overdue.is_empty()
    }

    /// Takes a request that is repeated now: its number, and its reads.
    pub(super) fn take_overdue(&mut self, now: Duration) -> Option<(u64, &[Read])> {
        let number = std::iter::from_fn(|| self.overdue.pop())
            .find(|number| self.unconfirmed.contains_key(number))?;
        let request = self.unconfirmed.get_mut(&number)?;
        request.sent_at = now;
        Some((number, &request.reads))
    }

    pub(super) fn add_attempt(&mut self, first: u64, number: u64) {
        self.first_attempts.insert(number, first);
    }

    pub(super) fn confirm(&mut self, confirmed: Vec<ConfirmedRead>) {
        for ConfirmedRead { request: number, index } in confirmed {
            let number = self.first_attempts.remove(&number).unwrap_or(number);
            if let Some(request) = self.unconfirmed.remove(&number) {
                self.confirmed.entry(index).or_default().extend(request.reads);
            }
        }
    }

    /// Takes reads whose index is applied.
    pub(super) fn take_confirmed(&mut self, applied: u64) -> Option<Vec<Read>> {
        let first = self.confirmed.first_entry()?;
        if *first.key() <= applied { Some(first.remove()) } else { None }
    }

    pub(super) fn disconnected(&mut self, connection: ConnectionId) {
        let unconfirmed = self.unconfirmed.values_mut().map(|request| &mut request.reads);
        for reads in
            unconfirmed.chain(self.confirmed.values_mut()).chain([&mut self.queued, &mut self.held])
        {
            reads.retain(|read| read.connection != connection);
        }
    }
}
