//! Tells clients what the log has made of their requests.

use std::time::Duration;

use concoord_protocol::call::{Call, CallId, ConnectionId, Outcome, SessionId};
use concoord_protocol::message::Answer;
use concoord_protocol::view::ReplicaId;

use super::Requests;
use super::connections::OverLimit;
use super::pending::RequestKey;
use crate::machine::session::Sessions;
use crate::machine::{Effect, Ending};
use crate::replica::base::Actions;
use crate::replica::events::Action;

impl Requests {
    /// An entry with that call is applied.
    pub(crate) fn applied(&mut self, call: &Call) {
        self.pending.applied(call.id());
    }

    /// Handles an effect of an applied command: answers the client, if it is connected to this
    /// replica.
    pub(crate) fn effect(
        &mut self,
        effect: Effect,
        me: ReplicaId,
        now: Duration,
        actions: &mut Actions,
    ) {
        match effect {
            Effect::Opened(replica, connection, result) => {
                if let Ok(session) = result {
                    self.activity.opened(session, now);
                }
                if replica == me && self.pending.remove(RequestKey::Open(connection)).is_some() {
                    if let Ok(session) = result {
                        self.activity.opened_here(session, connection);
                    }
                    let answer = result.map_or_else(Answer::NotOpened, Answer::Opened);
                    actions.push(Action::Answer(connection, answer));
                }
            }
            Effect::Replied(call, outcome) => self.reply(call, outcome, actions),
            Effect::Parked(call) => self.park(call, actions),
            Effect::Ended(session, ending) => self.end_session(session, ending, actions),
            Effect::Host(_)
            | Effect::HostDeferred(..)
            | Effect::Skip(_)
            | Effect::SkipUnit(..)
            | Effect::Blocked(..)
            | Effect::Checkpoint
            | Effect::Upgraded(..)
            | Effect::UpgradeAborted(_) => {}
        }
    }

    /// Sends the reply of a call, if its client is connected to this replica.
    fn reply(&mut self, call: CallId, outcome: Outcome, actions: &mut Actions) {
        // The client may wait for the call itself, or for its cancellation. End all of them.
        let waiting = self.end_request(RequestKey::Call(call));
        let parked = self.unpark(call);
        let cancelled = self.end_request(RequestKey::Cancel(call));
        let called = waiting.or(parked).or(cancelled);
        let mut send = |connection, outcome| {
            if let Some(mut replies) = self.connections.replies(connection) {
                replies.send(call.sequence, outcome, actions);
            }
        };
        // The client has reconnected, and this replica can't tell which connection is alive.
        if let Some(connection) = cancelled.filter(|_| cancelled != called) {
            send(connection, outcome.clone());
        }
        if let Some(connection) = called {
            send(connection, outcome);
        }
    }

    /// Removes a request. Returns the connection that waits for the answer.
    fn end_request(&mut self, key: RequestKey) -> Option<ConnectionId> {
        let request = self.pending.remove(key)?;
        self.connections.discharge(request.connection, request.bytes());
        Some(request.connection)
    }

    /// The call is parked: its reply may take any time, so it no longer counts towards the limit of
    /// open calls.
    fn park(&mut self, call: CallId, actions: &mut Actions) {
        let Some(connection) = self.end_request(RequestKey::Call(call)) else { return };
        self.unpark(call);
        self.parked.insert(call, connection);
        actions.push(match self.connections.park(connection) {
            Ok(()) => Action::Answer(connection, Answer::Parked { sequence: call.sequence }),
            Err(OverLimit) => Action::Disconnect(connection),
        });
    }

    fn unpark(&mut self, call: CallId) -> Option<ConnectionId> {
        self.parked.remove(&call).inspect(|connection| self.connections.unpark(*connection))
    }

    /// Answers the request to end the session, or tells its client that it has expired. Forgets its
    /// parked calls and cancellations: they get no reply.
    fn end_session(&mut self, session: SessionId, ending: Ending, actions: &mut Actions) {
        self.gate.session_ended(session);
        let first = CallId { session, sequence: 0 };
        let last = CallId { session, sequence: u64::MAX };
        for (_, connection) in self.parked.extract_if(first..=last, |_, _| true) {
            self.connections.unpark(connection);
        }
        for connection in self.pending.remove_cancellations(session) {
            self.connections.discharge(connection, 0);
        }
        if let Some(connection) = self.end_request(RequestKey::Close(session)) {
            actions.push(Action::Answer(connection, Answer::Closed(session)));
        }
        if let Some(connection) = self.activity.ended(session)
            && ending == Ending::Expired
        {
            actions.push(Action::Answer(connection, Answer::Expired(session)));
        }
    }

    /// Answers the calls whose entries a snapshot has replaced.
    pub(crate) fn reply_from_snapshot(&mut self, sessions: &Sessions, actions: &mut Actions) {
        let calls = self.pending.calls().chain(self.parked.keys().copied());
        for call in calls.collect::<Vec<_>>() {
            let CallId { session, sequence } = call;
            if let Some(outcome) = sessions.outcome(session, sequence).cloned() {
                if sessions.was_parked(session, sequence) {
                    // The client must know that the call was parked, since it acknowledges such
                    // replies one by one.
                    self.park(call, actions);
                }
                self.reply(call, outcome, actions);
            } else if sessions.is_parked(session, sequence) {
                self.park(call, actions);
            }
        }
    }
}
