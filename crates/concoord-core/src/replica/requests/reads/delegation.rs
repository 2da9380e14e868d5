//! Reads at followers: a leader lets the workers of other members run the hosted reads of a client that
//! has asked for that.
//!
//! The leader confirms the read as usual, and sends it with its own applied index. The member runs it once
//! it has applied as much, so the read is linearizable. If the member fails or falls behind, the leader
//! runs the read itself. A read that the member has not begun within a second goes elsewhere.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::call::{Call, CallId, ConnectionId};
use concoord_protocol::limits::FORWARDED_BYTES_MAX;
use concoord_protocol::view::ReplicaId;

use super::hosted::OpenRead;
use crate::replica::base::HealthReports;

/// A member whose oldest read has taken longer is slow. It gets further reads only if all members are slow.
const SLOW: Duration = Duration::from_millis(200);

/// A read that a member has not begun within this time is taken back, if it has a better place.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// Since when it has had reads without answering any.
    silent_since: Option<Duration>,
    /// Whether it has been silent for long, and runs no read. It gets none until it answers.
    is_stalled: bool,
}

struct SentRead {
    read: ClientRead,
    sent_at: Duration,
}

impl Member {
    fn is_slow(&self, now: Duration) -> bool {
        self.is_stalled || self.has_waited(now, SLOW)
    }

    /// Whether its oldest read has taken longer than `time`. That may be one which was taken back.
    fn has_waited(&self, now: Duration, time: Duration) -> bool {
        let oldest = self.reads.values().next().map(|oldest| oldest.sent_at);
        oldest.or(self.silent_since).is_some_and(|since| since + time < now)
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
        let able = self.members.iter_mut();
        let able =
            able.filter(|(_, member)| member.bytes < FORWARDED_BYTES_MAX && !member.is_stalled);
        // Prefer a member that is not slow, then the one with the fewest reads, then the one that was
        // used least recently.
        let (id, member) = able.min_by_key(|(_, member)| {
            (member.is_slow(now), member.reads.len(), member.last_number)
        })?;
        self.last_number += 1;
        let number = self.last_number;
        member.last_number = number;
        member.silent_since.get_or_insert(now);
        member.bytes += call.size();
        let read = ClientRead { connection, call: call.clone() };
        member.reads.insert(number, SentRead { read, sent_at: now });
        Some(Assignment { member: *id, number })
    }

    /// Returns the read that a member has answered.
    pub(crate) fn end(&mut self, by: ReplicaId, number: u64, id: CallId) -> Option<ClientRead> {
        let member = self.members.get_mut(&by)?;
        member.silent_since = None;
        member.is_stalled = false;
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

    /// Takes back the reads that members have not begun in time. A member that is only busy keeps them
    /// unless another one is free: long reads must not move to the leader.
    pub(crate) fn take_late(
        &mut self,
        health_reports: &HealthReports,
        now: Duration,
    ) -> Vec<ClientRead> {
        let has_free_member = self.members.values().any(|member| !member.is_slow(now));
        let mut late = Vec::new();
        for (id, member) in &mut self.members {
            let Some(worker) = health_reports.of(*id).and_then(|heard| heard.report.worker) else {
                continue;
            };
            if !member.reads.is_empty() {
                member.silent_since.get_or_insert(now);
            }
            let is_silent = member.silent_since.is_some_and(|since| since + BEGIN_TIMEOUT < now);
            member.is_stalled = is_silent && worker.reading.is_none();
            let is_too_busy = has_free_member && member.has_waited(now, BEGIN_TIMEOUT);
            if !member.is_stalled && !is_too_busy {
                continue;
            }
            let is_late = |_: &u64, sent: &mut SentRead| {
                sent.sent_at + BEGIN_TIMEOUT < now && worker.reading != Some(sent.read.call.id())
            };
            for (_, SentRead { read, .. }) in member.reads.extract_if(.., is_late) {
                member.bytes -= read.call.size();
                late.push(read);
            }
        }
        late
    }

    /// Takes back the reads of a member.
    pub(crate) fn remove(&mut self, id: ReplicaId) -> impl Iterator<Item = ClientRead> + use<> {
        let reads = self.members.remove(&id).unwrap_or_default().reads;
        reads.into_values().map(|sent| sent.read)
    }
}
