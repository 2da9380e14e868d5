//! The connections of clients: who they are, their limits, and their replies.

use std::collections::{BTreeMap, BTreeSet};

use concoord_protocol::call::{Call, ConnectionId, Lack, Origin};
use concoord_protocol::limits::{
    CLIENT_CALL_BYTES_MAX, CLIENT_READERS_MAX, CONNECTION_BYTES_MAX, CONNECTION_CALLS_MAX,
    CONNECTION_SESSIONS_MAX, METHOD_BYTES_MAX, SESSION_CALLS_MAX, SESSION_PARKED_MAX,
};

use super::replies::{Replies, ReplyBudget, Window};

/// A connection exceeds its limits, so it must be closed.
pub(super) struct OverLimit;

#[derive(Default)]
pub(super) struct Connections {
    open: BTreeMap<ConnectionId, ClientConnection>,
    /// Bytes of the arguments of open calls, for each [`Origin::client_name`].
    client_bytes: BTreeMap<String, usize>,
    /// Open polls for events, for each client name. All operators share the empty name.
    client_readers: BTreeMap<String, usize>,
    pub(super) budget: ReplyBudget,
}

#[derive(Default)]
struct ClientConnection {
    /// Host and program of the client.
    origin: Origin,
    /// Open calls, and other requests that use the log.
    calls: usize,
    /// Bytes of their arguments.
    bytes: usize,
    /// Parked calls.
    parked: usize,
    /// Open polls for events.
    readers: usize,
    /// Sessions that the client has requested so far.
    sessions: usize,
    window: Window,
    reads_at_followers: bool,
    /// Why it gets no common values, if so.
    lack: Option<Lack>,
    /// The calls that have got [`Answer::Busy`](concoord_protocol::message::Answer::Busy), and have not come
    /// again. Later ones must not overtake them.
    busy: BTreeSet<u64>,
}

impl ClientConnection {
    fn client_name(&self) -> &str {
        self.origin.client_name.as_deref().unwrap_or_default()
    }

    /// Returns the total that this connection counts towards; `None` for an operator.
    fn total_in<'a>(&self, totals: &'a mut BTreeMap<String, usize>) -> Option<&'a mut usize> {
        totals.get_mut(self.origin.client_name.as_ref()?)
    }
}

impl Connections {
    pub(super) fn add(&mut self, id: ConnectionId, origin: Origin) {
        if let Some(name) = &origin.client_name {
            self.client_bytes.entry(name.clone()).or_default();
        }
        self.open.entry(id).or_default().origin = origin;
    }

    /// Returns whether the connection had parked calls.
    pub(super) fn remove(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.open.remove(&id) else { return false };
        if let Some(total) = connection.total_in(&mut self.client_bytes) {
            *total -= connection.bytes;
        }
        if let Some(total) = self.client_readers.get_mut(connection.client_name()) {
            *total -= connection.readers;
        }
        self.budget.release(&connection.window);
        connection.parked > 0
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = ConnectionId> {
        self.open.keys().copied()
    }

    pub(super) fn with_open_calls(&self) -> impl Iterator<Item = ConnectionId> {
        self.open.iter().filter(|(_, it)| it.calls + it.readers > 0).map(|(id, _)| *id)
    }

    pub(super) fn origin(&self, id: ConnectionId) -> Origin {
        self.open.get(&id).map(|connection| connection.origin.clone()).unwrap_or_default()
    }

    /// Returns the replies of a connection that is still open.
    pub(super) fn replies(&mut self, id: ConnectionId) -> Option<Replies<'_>> {
        Some(Replies { id, window: &mut self.open.get_mut(&id)?.window, budget: &mut self.budget })
    }

    pub(super) fn set_lack(&mut self, id: ConnectionId, lack: Lack) {
        self.open.entry(id).or_default().lack = Some(lack);
    }

    pub(super) fn lack(&self, id: ConnectionId) -> Option<Lack> {
        self.open.get(&id)?.lack
    }

    pub(super) fn read_at_followers(&mut self, id: ConnectionId) {
        self.open.entry(id).or_default().reads_at_followers = true;
    }

    pub(super) fn reads_at_followers(&self, id: ConnectionId) -> bool {
        self.open.get(&id).is_some_and(|connection| connection.reads_at_followers)
    }

    /// Returns whether the client must send this write again later, and notes that.
    pub(super) fn check_busy(
        &mut self,
        id: ConnectionId,
        &Call { sequence, acked, .. }: &Call,
        lacks_room: impl FnOnce(&str) -> bool,
    ) -> bool {
        let Some(connection) = self.open.get_mut(&id) else { return false };
        if !connection.busy.is_empty() {
            // The client does not send a call again that it has acknowledged.
            connection.busy.retain(|number| *number >= acked && *number != sequence);
        }
        let is_behind = connection.busy.first().is_some_and(|first| *first < sequence);
        let is_busy = is_behind || lacks_room(connection.client_name());
        // Only a faulty client has more open calls.
        if is_busy && (connection.busy.len() as u64) < 2 * SESSION_CALLS_MAX {
            connection.busy.insert(sequence);
        }
        is_busy
    }

    /// That call has ended, so later ones need not wait for it.
    pub(super) fn forget_busy(&mut self, id: ConnectionId, sequence: u64) {
        self.open.entry(id).or_default().busy.remove(&sequence);
    }

    /// Counts a call.
    pub(super) fn charge_call(&mut self, id: ConnectionId, call: &Call) -> Result<(), OverLimit> {
        if call.method.len() > METHOD_BYTES_MAX {
            return Err(OverLimit);
        }
        self.charge(id, call.arguments.len())
    }

    /// Counts a request with that many bytes of arguments.
    pub(super) fn charge(&mut self, id: ConnectionId, bytes: usize) -> Result<(), OverLimit> {
        let connection = self.open.entry(id).or_default();
        connection.calls += 1;
        connection.bytes += bytes;
        if let Some(total) = connection.total_in(&mut self.client_bytes) {
            *total += bytes;
            // Requests without arguments, such as keep-alives and most releases, are exempt.
            if *total > CLIENT_CALL_BYTES_MAX && bytes > 0 {
                return Err(OverLimit);
            }
        }
        let is_within =
            connection.calls <= CONNECTION_CALLS_MAX && connection.bytes <= CONNECTION_BYTES_MAX;
        if is_within { Ok(()) } else { Err(OverLimit) }
    }

    /// A request with that many bytes of arguments has ended.
    pub(super) fn discharge(&mut self, id: ConnectionId, bytes: usize) {
        if let Some(connection) = self.open.get_mut(&id) {
            connection.calls -= 1;
            connection.bytes -= bytes;
            if let Some(total) = connection.total_in(&mut self.client_bytes) {
                *total -= bytes;
            }
        }
    }

    /// Counts a requested session.
    pub(super) fn charge_session(&mut self, id: ConnectionId) -> Result<(), OverLimit> {
        let connection = self.open.entry(id).or_default();
        connection.sessions += 1;
        if connection.sessions <= CONNECTION_SESSIONS_MAX { Ok(()) } else { Err(OverLimit) }
    }

    /// Counts a poll for events. Returns false if the client has too many.
    pub(super) fn add_reader(&mut self, id: ConnectionId) -> bool {
        let connection = self.open.entry(id).or_default();
        let total = self.client_readers.entry(connection.client_name().into()).or_default();
        if *total >= CLIENT_READERS_MAX {
            return false;
        }
        *total += 1;
        connection.readers += 1;
        true
    }

    pub(super) fn remove_reader(&mut self, id: ConnectionId) {
        if let Some(connection) = self.open.get_mut(&id)
            && let Some(total) = self.client_readers.get_mut(connection.client_name())
        {
            *total -= 1;
            connection.readers -= 1;
        }
    }

    /// Counts a parked call.
    pub(super) fn park(&mut self, id: ConnectionId) -> Result<(), OverLimit> {
        let connection = self.open.entry(id).or_default();
        connection.parked += 1;
        if connection.parked <= SESSION_PARKED_MAX { Ok(()) } else { Err(OverLimit) }
    }

    pub(super) fn unpark(&mut self, id: ConnectionId) {
        if let Some(connection) = self.open.get_mut(&id) {
            connection.parked -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_write_overtakes_one_that_was_answered_with_busy() {
        let mut connections = Connections::default();
        let id = ConnectionId(1);
        connections.add(id, Origin::default());
        let mut is_busy = |sequence, acked, is_full| {
            connections.check_busy(id, &Call { sequence, acked, ..Call::default() }, |_| is_full)
        };
        assert!(is_busy(1, 1, true) && is_busy(2, 1, false));
        assert!(!is_busy(1, 1, false) && is_busy(3, 1, false));
        assert!(!is_busy(3, 3, false) && !is_busy(4, 3, false));
    }

    #[test]
    fn connections_of_one_client_share_a_quota_of_bytes() {
        let mut connections = Connections::default();
        for (id, name) in (0..).zip(["web", "web", "web", "web", "web", "cron"]) {
            let origin = Origin { client_name: Some(name.into()), ..Origin::default() };
            connections.add(ConnectionId(id), origin);
        }
        for id in [0, 1, 2, 3, 5] {
            assert!(connections.charge(ConnectionId(id), CONNECTION_BYTES_MAX).is_ok());
        }
        assert!(connections.charge(ConnectionId(4), 1).is_err());
        connections.remove(ConnectionId(0));
        assert!(connections.charge(ConnectionId(4), 1).is_ok());
    }
}
