//! Lets a leader *delegate* hosted reads to the workers of other members, if the client has asked for
//! that.
//!
//! The leader confirms the read as usual, and sends it to a member together with the leader's applied
//! index. The member runs the read once it has applied that index, so the read is linearizable. If the
//! member fails or falls behind, the leader runs the read itself. If the member has not begun a read
//! within a second, the leader takes the read back, to run it elsewhere.
//!
//! If all members are busy and the leader's worker is idle, the leader runs a read of a
//! [short method](super::short_methods) itself. Such a read is *kept*.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::call::{Call, CallId, ConnectionId, Outcome};
use concoord_protocol::limits::FORWARDED_BYTES_MAX;
use concoord_protocol::view::ReplicaId;

use super::hosted::OpenRead;
use super::short_methods::{QUICK, SLOW, ShortMethods};
use crate::replica::base::HealthReports;

/// The leader takes back a read that a member has not begun within this time, if the member has stalled
/// or another member is free.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Delegation {
    /// The members to which this leader may delegate reads. The map is empty at a follower.
    members: BTreeMap<ReplicaId, Member>,
    last_number: u64,
    short_methods: ShortMethods,
    /// Whether this leader's own worker can run reads.
    pub(crate) may_keep: bool,
    /// The read that this leader has kept, until that read ends or is late.
    kept: Option<KeptRead>,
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
    /// When the member last answered a read.
    answered_at: Duration,
    /// The last wait for an answer of the member that was longer than a quick read.
    last_delay: Delay,
    /// The delegated reads that the member has not answered, by their numbers.
    reads: BTreeMap<u64, SentRead>,
    bytes: usize,
    last_number: u64,
    /// Since when the member has had delegated reads without answering any of them.
    silent_since: Option<Duration>,
    /// Whether the member has answered nothing for `BEGIN_TIMEOUT`, and is not running a read. It gets
    /// no further reads until it answers.
    is_stalled: bool,
}

#[derive(Clone, Copy, Default)]
struct Delay {
    length: Duration,
    ended_at: Duration,
}

struct SentRead {
    read: ClientRead,
    sent_at: Duration,
}

struct KeptRead {
    call: Call,
    since: Duration,
}

impl Member {
    /// Returns how long the leader has waited for the member's next answer, which is due for a read that
    /// was sent at `sent_at`.
    fn waiting_time(&self, sent_at: Duration, now: Duration) -> Duration {
        now.saturating_sub(sent_at.max(self.answered_at))
    }

    /// Records the answer to a read that was sent at `sent_at`. Returns how long that read may have run.
    /// A worker answers several reads together, so each read that was open during a delay may be its cause.
    fn note_answer(&mut self, sent_at: Duration, now: Duration) -> Duration {
        let waited = self.waiting_time(sent_at, now);
        self.answered_at = now;
        let was_open = sent_at < self.last_delay.ended_at;
        let length = if was_open { waited.max(self.last_delay.length) } else { waited };
        if waited > QUICK {
            self.last_delay = Delay { length, ended_at: now };
        }
        length
    }

    fn is_slow(&self, now: Duration) -> bool {
        self.is_stalled || self.has_waited(now, SLOW)
    }

    /// Whether the member's oldest unanswered read has taken longer than `time`. If all its reads were
    /// taken back, the time for which it has answered nothing counts instead.
    fn has_waited(&self, now: Duration, time: Duration) -> bool {
        let oldest = self.reads.values().next().map(|oldest| oldest.sent_at);
        oldest.or(self.silent_since).is_some_and(|since| since + time < now)
    }
}

impl Delegation {
    /// Decides whether the leader's worker, which must be idle, runs this read. Records it if so.
    pub(crate) fn try_keep(&mut self, call: &Call, now: Duration) -> bool {
        let is_busy = |member: &Member| !member.reads.is_empty() || member.is_stalled;
        let keeps = self.may_keep
            && self.members.values().all(is_busy)
            && self.short_methods.contains(call);
        if keeps {
            self.kept = Some(KeptRead { call: call.clone(), since: now });
        }
        keeps
    }

    /// Records that this replica's worker has answered a read, which may be the kept one.
    pub(crate) fn end_own(&mut self, id: CallId, outcome: &Outcome, now: Duration) {
        if let Some(KeptRead { call, since }) = self.kept.take_if(|kept| kept.call.id() == id) {
            self.short_methods.learn(&call, outcome, now.saturating_sub(since));
        }
    }

    /// Rules out the methods of the reads that have run for too long. Such a read may never end.
    pub(crate) fn rule_out_slow_reads(&mut self, now: Duration) {
        for member in self.members.values() {
            if let Some(oldest) = member.reads.values().next()
                && member.waiting_time(oldest.sent_at, now) > SLOW
            {
                self.short_methods.rule_out(&oldest.read.call);
            }
        }
        if let Some(kept) = self.kept.take_if(|kept| kept.since + SLOW < now) {
            self.short_methods.rule_out(&kept.call);
        }
    }

    /// Forgets which methods are short, since an upgrade has changed the code.
    pub(crate) fn forget_methods(&mut self) {
        self.short_methods = ShortMethods::default();
    }

    /// Chooses a member to run the read, and records the assignment; `None` if no member can take
    /// another read.
    pub(crate) fn assign(
        &mut self,
        connection: ConnectionId,
        call: &Call,
        now: Duration,
    ) -> Option<Assignment> {
        let able = self.members.iter_mut();
        let able =
            able.filter(|(_, member)| member.bytes < FORWARDED_BYTES_MAX && !member.is_stalled);
        // Prefer a member that is not slow, then the member with the fewest reads, then the least
        // recently used member.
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

    /// Records that the member `by` has answered a delegated read, and returns the read; `None` if it
    /// is no longer assigned to that member.
    pub(crate) fn end(
        &mut self,
        by: ReplicaId,
        (number, id): (u64, CallId),
        outcome: &Outcome,
        now: Duration,
    ) -> Option<ClientRead> {
        let member = self.members.get_mut(&by)?;
        member.silent_since = None;
        member.is_stalled = false;
        // Check the id too, because before a restart, this replica may have used the same number for
        // another read.
        if member.reads.get(&number)?.read.call.id() != id {
            return None;
        }
        let SentRead { read, sent_at } = member.reads.remove(&number)?;
        member.bytes -= read.call.size();
        self.short_methods.learn(&read.call, outcome, member.note_answer(sent_at, now));
        Some(read)
    }

    pub(crate) fn busy_members(&self) -> impl Iterator<Item = ReplicaId> {
        self.members.iter().filter(|(_, it)| !it.reads.is_empty()).map(|(id, _)| *id)
    }

    /// Allows delegating reads to the `able` members. Returns the members whose reads must be taken
    /// back: members that are no longer able, and members that have left a read unanswered for longer
    /// than `limit`.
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

    /// Takes back the reads that members have not begun in time. A member that is merely busy keeps its
    /// reads unless another member is free, because long reads must not end up at the leader.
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

    /// Stops delegating to the member `id`, and returns its unanswered reads.
    pub(crate) fn remove(&mut self, id: ReplicaId) -> impl Iterator<Item = ClientRead> + use<> {
        let reads = self.members.remove(&id).unwrap_or_default().reads;
        reads.into_values().map(|sent| sent.read)
    }
}
