//! The requests of clients that the leader must propose, until they are answered.
//!
//! A forwarded request may be lost on its way to the leader. So it is submitted again if it is
//! not applied after a delay, and to each new leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::call::{CallId, ConnectionId, SessionId};

use crate::format::entry::Command;

/// Time after which a forwarded request is forwarded again if it is not applied: the message may be
/// lost. The delay doubles each time, so that a slow leader gets less work.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The longest delay before a request is forwarded again. A leader drops forwarded calls while its
/// queue is full, and they should not wait long once there is room.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(16);

/// Identifies a request. Requests are submitted again in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RequestKey {
    Open(ConnectionId),
    Call(CallId),
    Cancel(CallId),
    Close(SessionId),
}

impl RequestKey {
    /// Returns the request that this command carries out; `None` if no client waits for it.
    pub(super) const fn of(command: &Command) -> Option<Self> {
        match command {
            Command::Open(_, connection, _) => Some(Self::Open(*connection)),
            Command::Call(call) | Command::LimitedCall(call, _) => Some(Self::Call(call.id())),
            Command::Refuse(call) => Some(Self::Call(*call)),
            Command::Cancel(call) => Some(Self::Cancel(*call)),
            Command::Close(session) => Some(Self::Close(*session)),
            Command::Expire(_)
            | Command::Acknowledge { .. }
            | Command::Checkpoint(_)
            | Command::Skip(..)
            | Command::EndUpgrade(..)
            | Command::CommitSparing(..)
            | Command::PauseForUpgrade(_)
            | Command::FirstQuotas(_)
            | Command::Usage(..)
            | Command::Disks(_)
            | Command::Publish(..)
            | Command::SkipUnit(..)
            | Command::Keep(_)
            | Command::Penalize(_)
            | Command::PenalizeRead(..)
            | Command::Fire(_)
            | Command::Wake
            | Command::Compare
            | Command::Retry(_)
            | Command::Salt(_)
            | Command::EndReaders
            | Command::Renew { .. }
            | Command::SetOrigin(_)
            | Command::DropOldEvents => None,
        }
    }
}

pub(super) struct PendingRequest {
    /// The connection that waits for the answer.
    pub(super) connection: ConnectionId,
    command: Arc<Command>,
    /// When the request was forwarded. `None` while it is in the queue, and once it is applied.
    forwarded_at: Option<Duration>,
    /// Time after which it is forwarded again.
    retry_delay: Duration,
    /// Whether this replica has asked the cluster to refuse the call.
    is_refusing: bool,
}

impl PendingRequest {
    const fn new(connection: ConnectionId, command: Arc<Command>) -> Self {
        Self {
            connection,
            command,
            forwarded_at: None,
            retry_delay: RETRY_DELAY,
            is_refusing: false,
        }
    }

    /// Returns the bytes of the arguments.
    pub(super) fn bytes(&self) -> usize {
        if let Some(call) = self.command.call() { call.arguments.len() } else { 0 }
    }

    /// Returns the bytes that count as sent while this request is on its way to the leader. Only calls
    /// count: the answer to a cancellation may never come.
    fn sent_size(&self) -> usize {
        if let Some(call) = self.command.call() { call.size() } else { 0 }
    }

    /// Treats the request as a new one, and returns its command.
    fn resubmit(&mut self) -> Arc<Command> {
        self.forwarded_at = None;
        self.retry_delay = RETRY_DELAY;
        Arc::clone(&self.command)
    }

    /// Whether the request must be forwarded again now.
    fn is_overdue(&self, now: Duration) -> bool {
        self.forwarded_at.is_some_and(|at| at + self.retry_delay <= now)
    }
}

#[derive(Default)]
pub(super) struct PendingRequests {
    requests: BTreeMap<RequestKey, PendingRequest>,
    /// Bytes of the calls that were sent to the leader and are not applied yet.
    sent_bytes: usize,
}

impl PendingRequests {
    /// Adds a request. Returns the one with the same key that it replaces.
    pub(super) fn insert(
        &mut self,
        key: RequestKey,
        connection: ConnectionId,
        command: Arc<Command>,
    ) -> Option<PendingRequest> {
        let replaced = self.requests.insert(key, PendingRequest::new(connection, command))?;
        self.ended(&replaced);
        Some(replaced)
    }

    pub(super) fn remove(&mut self, key: RequestKey) -> Option<PendingRequest> {
        // Each reply looks for a cancellation, whose key would follow the keys of all calls.
        let (last_key, _) = self.requests.last_key_value()?;
        if *last_key < key {
            return None;
        }
        let request = self.requests.remove(&key)?;
        self.ended(&request);
        Some(request)
    }

    pub(super) fn contains(&self, key: RequestKey) -> bool {
        self.requests.contains_key(&key)
    }

    /// Removes the cancellations of calls of that session, and returns their connections.
    pub(super) fn remove_cancellations(&mut self, session: SessionId) -> Vec<ConnectionId> {
        let first = RequestKey::Cancel(CallId { session, sequence: 0 });
        let last = RequestKey::Cancel(CallId { session, sequence: u64::MAX });
        let ended: Vec<_> = self.requests.extract_if(first..=last, |_, _| true).collect();
        let mut connections = Vec::with_capacity(ended.len());
        for (_, request) in ended {
            self.ended(&request);
            connections.push(request.connection);
        }
        connections
    }

    /// Forgets the requests of a closed connection. Returns how many of their commands may still be
    /// in the queue.
    pub(super) fn disconnected(&mut self, connection: ConnectionId) -> usize {
        let ended: Vec<_> =
            self.requests.extract_if(.., |_, request| request.connection == connection).collect();
        for (_, request) in &ended {
            self.ended(request);
        }
        ended.len()
    }

    /// Returns the calls and cancellations that wait for a reply.
    pub(super) fn calls(&self) -> impl Iterator<Item = CallId> {
        self.requests.keys().filter_map(|key| match key {
            RequestKey::Call(call) | RequestKey::Cancel(call) => Some(*call),
            RequestKey::Open(_) | RequestKey::Close(_) => None,
        })
    }

    /// Returns the connections that have requested a session and don't have it yet.
    pub(super) fn opening(&self) -> impl Iterator<Item = ConnectionId> {
        // These keys come first in the map.
        self.requests.keys().map_while(|key| match key {
            RequestKey::Open(connection) => Some(*connection),
            RequestKey::Call(_) | RequestKey::Cancel(_) | RequestKey::Close(_) => None,
        })
    }

    pub(super) const fn sent_bytes(&self) -> usize {
        self.sent_bytes
    }

    /// The command is being forwarded to the leader.
    pub(super) fn forward(&mut self, command: &Command, now: Duration) {
        let request = RequestKey::of(command).and_then(|key| self.requests.get_mut(&key));
        if let Some(request) = request
            && request.forwarded_at.is_none()
        {
            request.forwarded_at = Some(now);
            self.sent_bytes += request.sent_size();
        }
    }

    /// An entry with that call is applied, so it need not be forwarded again.
    pub(super) fn applied(&mut self, call: CallId) {
        // A leader forwards nothing, so it needs no look-up for each call.
        if self.sent_bytes > 0
            && let Some(request) = self.requests.get_mut(&RequestKey::Call(call))
            && request.forwarded_at.is_some()
        {
            request.forwarded_at = None;
            self.sent_bytes -= request.sent_size();
        }
    }

    /// The request ends. If it was on its way to the leader, its bytes no longer count.
    fn ended(&mut self, request: &PendingRequest) {
        if request.forwarded_at.is_some() {
            self.sent_bytes -= request.sent_size();
        }
    }

    /// Returns the commands that must be forwarded again now.
    pub(super) fn overdue(&mut self, now: Duration) -> Vec<Arc<Command>> {
        let mut commands = Vec::new();
        for request in self.requests.values_mut().filter(|request| request.is_overdue(now)) {
            request.forwarded_at = None;
            request.retry_delay = RETRY_DELAY_MAX.min(request.retry_delay * 2);
            self.sent_bytes -= request.sent_size();
            commands.push(Arc::clone(&request.command));
        }
        commands
    }

    /// Returns whether that call is open, and its refusal was not requested before.
    pub(super) fn take_for_refusal(&mut self, call: CallId) -> bool {
        let request = self.requests.get_mut(&RequestKey::Call(call));
        request.is_some_and(|request| !std::mem::replace(&mut request.is_refusing, true))
    }

    /// Returns the commands of all calls and cancellations, for the same leader.
    pub(super) fn resubmit_calls(&mut self) -> impl Iterator<Item = Arc<Command>> {
        self.sent_bytes = 0;
        let is_call = |key: &RequestKey| matches!(key, RequestKey::Call(_) | RequestKey::Cancel(_));
        let calls = self.requests.iter_mut().filter(move |(key, _)| is_call(key));
        calls.map(|(_, request)| request.resubmit())
    }

    /// Returns the commands of all requests, for a new leader.
    pub(super) fn resubmit(&mut self) -> impl Iterator<Item = Arc<Command>> {
        self.sent_bytes = 0;
        self.requests.values_mut().map(PendingRequest::resubmit)
    }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::call::Call;

    use super::*;

    #[test]
    fn lost_request_is_forwarded_again_with_growing_delays() {
        let mut pending = PendingRequests::default();
        let close = Command::Close(SessionId(1));
        let key = RequestKey::Close(SessionId(1));
        pending.insert(key, ConnectionId(1), close.clone().into());
        pending.forward(&close, Duration::ZERO);
        let mut times = Vec::new();
        for second in 0..100 {
            let now = Duration::from_secs(second);
            for command in pending.overdue(now) {
                pending.forward(&command, now);
                times.push(second);
            }
        }
        assert_eq!(times, [2, 6, 14, 30, 46, 62, 78, 94]);
        pending.remove(key);
        assert_eq!(pending.sent_bytes(), 0);
    }

    /// A client may send two different calls with the same number in one packet. Both are queued,
    /// and only the last one is pending.
    #[test]
    fn replaced_call_of_another_size_leaves_no_bytes() {
        for sizes in [[0, 1000], [1000, 0]] {
            let mut pending = PendingRequests::default();
            let calls = sizes.map(|bytes| {
                let arguments = vec![0; bytes].into();
                Command::Call(Call { sequence: 1, arguments, ..Call::default() })
            });
            let key = RequestKey::Call(CallId { sequence: 1, ..CallId::default() });
            for call in &calls {
                pending.insert(key, ConnectionId(1), call.clone().into());
            }
            for call in &calls {
                pending.forward(call, Duration::ZERO);
            }
            pending.remove(key);
            assert_eq!(pending.sent_bytes(), 0);
        }
    }
}
