//! The liveness of sessions.
//!
//! The leader expires a session whose client has been silent for the session timeout:
//!
//! 1. Each replica collects the sessions whose clients were active, and reports them to the leader
//!    ([`PeerMessage::ActiveSessions`]).
//! 2. The leader records the last contact with each session. It proposes
//!    [`Command::Expire`] for silent ones.
//! 3. A new leader does not know these times, so it starts to count at zero.
//!
//! A client that gets an answer to a keep-alive relies on its session for the whole timeout, from
//! the time when it sent the request. So the replica reports the session to the leader before it
//! requests the read index for the answer.
//!
//! # Contested expirations
//!
//! A client may become active while the expiration of its session is already in the log. The session
//! then ends nevertheless. So the leader confirms no read index until that entry is applied, and no
//! keep-alive confirms a session that is about to end.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use concoord_protocol::call::{ConnectionId, SessionId};
use concoord_protocol::view::ReplicaId;
use tracing::Level;

use super::proposal_queue::ProposalQueue;
use crate::format::entry::Command;
use crate::machine::session::Sessions;
use crate::peer::PeerMessage;
use crate::replica::base::{Actions, Facts};

#[derive(Default)]
pub(super) struct SessionActivity {
    /// The newest open connection that each session was active on.
    connections: BTreeMap<SessionId, ConnectionId>,
    /// Sessions that were active here and are not reported to the leader yet.
    unreported: BTreeSet<SessionId>,
    /// The last contact with each session, as far as this replica knows. Only a leader acts on it.
    last_contact: BTreeMap<SessionId, Duration>,
    /// Sessions whose expiration this leader has proposed, each with an index at or after that
    /// entry.
    expiring: BTreeMap<SessionId, u64>,
    /// The last entry with an expiration whose session has been active since the proposal.
    contested_index: u64,
}

impl SessionActivity {
    /// A client that is connected to this replica was active.
    pub(super) fn active(&mut self, session: SessionId, connection: ConnectionId, now: Duration) {
        self.renew(session, now);
        self.unreported.insert(session);
        let newest = self.connections.entry(session).or_insert(connection);
        *newest = connection.max(*newest);
    }

    /// Whether the session has been active on a newer connection that is still open.
    pub(super) fn has_moved_from(&self, session: SessionId, connection: ConnectionId) -> bool {
        self.connections.get(&session).is_some_and(|newest| *newest > connection)
    }

    /// Marks sessions that must be reported to the leader, again if they were before: that report may
    /// have been lost.
    pub(super) fn mark_unreported(&mut self, sessions: impl Iterator<Item = SessionId>) {
        self.unreported.extend(sessions);
    }

    /// Reports the active sessions to the leader.
    pub(super) fn report(&mut self, leader: ReplicaId, actions: &mut Actions) {
        if !self.unreported.is_empty() {
            let sessions = std::mem::take(&mut self.unreported).into_iter().collect();
            actions.send(leader, PeerMessage::ActiveSessions(sessions));
        }
    }

    /// Records contact with a session, here or at another replica. Unknown sessions are ignored.
    pub(super) fn renew(&mut self, session: SessionId, now: Duration) {
        if let Some(last_contact) = self.last_contact.get_mut(&session) {
            *last_contact = now;
            // The expiration is in the log already and can't be withdrawn.
            if let Some(index) = self.expiring.get(&session) {
                self.contested_index = self.contested_index.max(*index);
            }
        }
    }

    pub(super) fn opened(&mut self, session: SessionId, now: Duration) {
        self.last_contact.insert(session, now);
    }

    pub(super) fn opened_here(&mut self, session: SessionId, connection: ConnectionId) {
        self.connections.insert(session, connection);
    }

    /// Forgets an ended session. Returns the connection that it was last active on.
    pub(super) fn ended(&mut self, session: SessionId) -> Option<ConnectionId> {
        self.last_contact.remove(&session);
        self.expiring.remove(&session);
        self.connections.remove(&session)
    }

    pub(super) fn disconnected(&mut self, connection: ConnectionId) {
        self.connections.retain(|_, seen| *seen != connection);
    }

    /// Returns the sessions that were last active on this connection.
    pub(super) fn on(&self, connection: ConnectionId) -> Vec<SessionId> {
        let seen = self.connections.iter().filter(|(_, seen)| **seen == connection);
        seen.map(|(session, _)| *session).collect()
    }

    /// Starts to count the silence of all sessions now. A new leader does not know when the sessions
    /// were last active. A leader that was paused does not know either, so even a session whose
    /// expiration it has proposed may be active.
    pub(super) fn reset(&mut self, sessions: impl Iterator<Item = SessionId>, now: Duration) {
        self.last_contact = sessions.map(|session| (session, now)).collect();
        self.contested_index = self.expiring.values().copied().fold(self.contested_index, u64::max);
    }

    /// At the leader: queues the expirations that are due.
    pub(super) fn queue_expirations(
        &mut self,
        queue: &mut ProposalQueue,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        // The last expirations may still be in the queue.
        if queue.has_expirations() {
            return;
        }
        // The leader has recorded the activity of its own clients itself.
        self.unreported.clear();
        self.expiring.retain(|_, index| *index > facts.consensus.applied_index());
        let since = facts.now().saturating_sub(facts.config.session_timeout);
        let silent = self.last_contact.iter().filter(|(session, last_contact)| {
            **last_contact < since && !self.expiring.contains_key(session)
        });
        queue.extend(silent.map(|(session, _)| Command::Expire(*session)));
        // A client that acknowledges no replies would fill the memory of all replicas.
        for session in facts.machine.state().sessions.overfull() {
            if self.expiring.contains_key(&session) {
                continue;
            }
            queue.push(Command::Expire(session));
            let text =
                format!("session {session} expires: its client does not acknowledge replies");
            actions.note(Level::WARN, text);
        }
    }

    /// Removes queued expirations of sessions that have been active since that time.
    pub(super) fn drop_outdated_expirations(
        &self,
        queue: &mut ProposalQueue,
        sessions: &Sessions,
        since: Duration,
    ) {
        if !queue.has_expirations() {
            return;
        }
        let overfull = LazyCell::new(|| sessions.overfull());
        queue.retain_own(|command| {
            let Command::Expire(session) = command else { return true };
            self.last_contact.get(session).is_none_or(|last_contact| *last_contact < since)
                || overfull.contains(session)
        });
    }

    /// This leader has proposed the expiration of that session, in an entry up to `index`.
    pub(super) fn expire(&mut self, session: SessionId, index: u64) {
        self.expiring.insert(session, index);
    }

    /// Returns the last entry with a contested expiration.
    pub(super) const fn contested_index(&self) -> u64 {
        self.contested_index
    }

    /// There is a new leader. It commits an entry of its own term before it confirms a read index.
    /// The expirations that the last leader has proposed come before that entry, so they are
    /// applied before a keep-alive is answered.
    pub(super) fn forget_expirations(&mut self) {
        self.expiring.clear();
        self.contested_index = 0;
    }
}
