//! Reads at followers: a leader lets the workers of other members run the hosted reads of a client that
//! has asked for that.
//!
//! The leader confirms the read as usual, and sends it with its own applied index. The member runs it once
//! it has applied as much, so the read is linearizable. If the member fails or falls behind, the leader
//! runs the read itself.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::call::{Call, CallId, ConnectionId};
use concoord_protocol::limits::FORWARDED_BYTES_MAX;
use concoord_protocol::view::ReplicaId;

/// A member whose first read is older gets further ones only if all are as slow.
const SLOW: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Delegation {
    /// The members that may get reads. A follower has none.
    members: BTreeMap<ReplicaId, Member>,
    last_number: u64,
}

#[derive(Default)]
struct Member {
    /// By their numbers, each with the time when it was sent.
    reads: BTreeMap<u64, (ConnectionId, Call, Duration)>,
    bytes: usize,
    last_number: u64,
}

impl Member {
    fn has_waited(&self, now: Duration, time: Duration) -> bool {
        self.reads.first_key_value().is_some_and(|(_, (.., since))| *since + time < now)
    }
}

impl Delegation {
    /// Chooses a member for a read. Returns it, and the number of the read.
    pub(crate) fn assign(
        &mut self,
        connection: ConnectionId,
        call: &Call,
        now: Duration,
    ) -> Option<(ReplicaId, u64)> {
        let able = self.members.iter_mut().filter(|(_, it)| it.bytes < FORWARDED_BYTES_MAX);
        let (id, member) =
            able.min_by_key(|(_, it)| (it.has_waited(now, SLOW), it.reads.len(), it.last_number))?;
        self.last_number += 1;
        (member.last_number, member.bytes) = (self.last_number, member.bytes + call.size());
        member.reads.insert(self.last_number, (connection, call.clone(), now));
        Some((*id, self.last_number))
    }

    /// Returns the read that a member has answered. An earlier process may have used the same number.
    pub(crate) fn end(
        &mut self,
        by: ReplicaId,
        number: u64,
        id: CallId,
    ) -> Option<(ConnectionId, Call)> {
        let member = self.members.get_mut(&by)?;
        member.reads.get(&number).filter(|(_, call, _)| call.id() == id)?;
        let (connection, call, _) = member.reads.remove(&number)?;
        member.bytes -= call.size();
        Some((connection, call))
    }

    pub(crate) fn busy_members(&self) -> impl Iterator<Item = ReplicaId> {
        self.members.iter().filter(|(_, it)| !it.reads.is_empty()).map(|(id, _)| *id)
    }

    /// Uses the `able` members from now on. Returns the others, and those whose answer seems to be lost.
    pub(crate) fn follow(
        &mut self,
        able: &[ReplicaId],
        now: Duration,
        limit: Duration,
    ) -> Vec<ReplicaId> {
        for id in able {
            self.members.entry(*id).or_default();
        }
        let failed =
            self.members.iter().filter(|(id, it)| !able.contains(id) || it.has_waited(now, limit));
        failed.map(|(id, _)| *id).collect()
    }

    /// Takes back the reads of a member.
    pub(crate) fn remove(
        &mut self,
        id: ReplicaId,
    ) -> impl Iterator<Item = (ConnectionId, Call)> + use<> {
        let reads = self.members.remove(&id).unwrap_or_default().reads;
        reads.into_values().map(|(connection, call, _)| (connection, call))
    }
}
