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

use super::hosted::OpenRead;

/// A member whose oldest read has taken longer is slow. It gets further reads only if all members are slow.
const SLOW: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Delegation {
    /// The members that may get reads. A follower has none.
    members: BTreeMap<ReplicaId, Member>,
    last_number: u64,
}

/// A read of a client that is connected to this replica.
pub(crate) struct ClientRead {
    pub(crate) connection: ConnectionId,
    pub(crate) call: Call,
}

/// A read that this replica runs for the leader, once it has applied the entries up to `index`.
pub(crate) struct DelegatedRead {
    pub(crate) index: u64,
    pub(crate) read: OpenRead,
}

/// The member that must run a read, and the number of the read in the messages.
pub(crate) struct Assignment {
    pub(crate) member: ReplicaId,
    pub(crate) number: u64,
}

#[derive(Default)]
struct Member {
    /// The reads that it has not answered, by their numbers.
    reads: BTreeMap<u64, SentRead>,
    bytes: usize,
    last_number: u64,
}

struct SentRead {
    read: ClientRead,
    sent_at: Duration,
}

impl Member {
    /// Whether its oldest read has taken longer than `time`.
    fn has_waited(&self, now: Duration, time: Duration) -> bool {
        self.reads.values().next().is_some_and(|oldest| oldest.sent_at + time < now)
    }
}

impl Delegation {
    /// Chooses a member for a read, if any has room.
    pub(crate) fn assign(
        &mut self,
        connection: ConnectionId,
        call: &Call,
        now: Duration,
    ) -> Option<Assignment> {
        let able = self.members.iter_mut().filter(|(_, member)| member.bytes < FORWARDED_BYTES_MAX);
        // Prefer a member that is not slow, then the one with the fewest reads, then the one that was
        // used least recently.
        let (id, member) = able.min_by_key(|(_, member)| {
            (member.has_waited(now, SLOW), member.reads.len(), member.last_number)
        })?;
        self.last_number += 1;
        let number = self.last_number;
        member.last_number = number;
        member.bytes += call.size();
        let read = ClientRead { connection, call: call.clone() };
        member.reads.insert(number, SentRead { read, sent_at: now });
        Some(Assignment { member: *id, number })
    }

    /// Returns the read that a member has answered.
    pub(crate) fn end(&mut self, by: ReplicaId, number: u64, id: CallId) -> Option<ClientRead> {
        let member = self.members.get_mut(&by)?;
        // An earlier process of this replica may have used the same number for another read.
        if member.reads.get(&number)?.read.call.id() != id {
            return None;
        }
        let read = member.reads.remove(&number)?.read;
        member.bytes -= read.call.size();
        Some(read)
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
    pub(crate) fn remove(&mut self, id: ReplicaId) -> impl Iterator<Item = ClientRead> + use<> {
        let reads = self.members.remove(&id).unwrap_or_default().reads;
        reads.into_values().map(|sent| sent.read)
    }
}
