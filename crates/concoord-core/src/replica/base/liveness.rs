//! Which members this replica has contact with, and which are proven dead.
//!
//! A silent member may be dead, paused or cut off. So silence alone removes a member only if a
//! majority of at least three voters remains. The last of two voters needs a proof of death before
//! it may continue alone. There are three kinds of proof:
//!
//! - **Processes.** The kernel reports that a process has ended, if it runs on the same host. A
//!   member is dead once every process that ever spoke for it here has ended. A member that was
//!   started again from its disk speaks through a new process, and so is alive.
//! - **Refused connections**, if `--peer-death=refused` is set. A host that refuses
//!   [`REFUSALS_MIN`] connections in a row, for at least [`REFUSALS_TIME_MIN`], runs and has no
//!   replica at that address. Any message from the member deletes this evidence.
//! - **The operator's fence command** has succeeded, and the member has been silent since it began.
//!
//! `docs/design/members.md` explains why this is sound, and when it is not.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use concoord_protocol::error::ExternalError;
use concoord_protocol::limits::MEMBERS_MAX;
use concoord_protocol::view::{Member, Process, ReplicaId, View};

use super::clock::Clock;

/// A restarted service or a changed route may refuse some connections, too.
const REFUSALS_MIN: u32 = 5;
const REFUSALS_TIME_MIN: Duration = Duration::from_secs(1);

/// Processes that are recorded for one member. A member that had more is never proven dead.
const PROCESSES_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Liveness {
    /// When the last message of each member arrived, or since when its silence counts.
    heard: BTreeMap<ReplicaId, Duration>,
    /// Members that have sent a message to this replica while both were members.
    met: BTreeSet<ReplicaId>,
    /// Since when silence counts for all: this replica became the leader, or was paused before.
    reset: Duration,
    /// What each peer said about itself in its last handshake. It may be newer than the view.
    announced: BTreeMap<ReplicaId, Member>,
    /// The processes that spoke for each member, and whether each has ended.
    processes: BTreeMap<ReplicaId, Vec<(Process, bool)>>,
    /// Members whose stream broke, with the connections that were refused since.
    refusals: BTreeMap<ReplicaId, Refusals>,
    /// Members that are proven dead by refused connections.
    refused: BTreeSet<ReplicaId>,
    /// The member for which the fence command runs, as long as it has shown no sign of life.
    fencing: Option<ReplicaId>,
    /// How the fence command has ended, until the next turn.
    fence_result: Option<Result<(), ExternalError>>,
    /// When the last fence command, or the last pause of this replica, has ended.
    fence_ended: Duration,
    /// When this replica last had contact with a leader.
    last_leader_contact: Duration,
    /// The run time of this replica at that contact.
    run_time_at_leader_contact: Duration,
}

#[derive(Default)]
struct Refusals {
    count: u32,
    since: Option<Duration>,
}

impl Liveness {
    /// Records a message from that member.
    pub(crate) fn heard(&mut self, id: ReplicaId, now: Duration) {
        self.heard.insert(id, now);
        self.met.insert(id);
        // It runs, so refused connections prove nothing any more.
        self.refusals.remove(&id);
        self.refused.remove(&id);
        self.fencing.take_if(|fenced| *fenced == id);
    }

    /// Begins to fence that member, if it has been silent for this time since the last attempt.
    pub(crate) fn begin_fence(&mut self, id: ReplicaId, now: Duration, silence: Duration) -> bool {
        let is_due = self.fencing.is_none()
            && self.fence_ended + silence < now
            && !self.heard_within(id, now, silence);
        if is_due {
            self.fencing = Some(id);
        }
        is_due
    }

    /// Keeps the result of the fence command for the turn: only that notices a pause.
    pub(crate) fn set_fence_result(&mut self, result: Result<(), ExternalError>) {
        self.fence_result = Some(result);
    }

    pub(crate) const fn take_fence_result(&mut self) -> Option<Result<(), ExternalError>> {
        self.fence_result.take()
    }

    /// Ends an attempt. Returns its member, unless that has shown a sign of life.
    pub(crate) const fn end_fence(&mut self, now: Duration) -> Option<ReplicaId> {
        self.fence_ended = now;
        self.fencing.take()
    }

    pub(crate) fn heard_within(&self, id: ReplicaId, now: Duration, silence: Duration) -> bool {
        self.heard.get(&id).is_some_and(|heard| *heard + silence >= now)
    }

    /// Whether messages have been counted for at least this time since the last reset.
    pub(crate) fn has_listened(&self, now: Duration, time: Duration) -> bool {
        self.reset + time < now
    }

    /// Starts to count the silence of all members now.
    pub(crate) fn reset(&mut self, now: Duration) {
        for heard in self.heard.values_mut() {
            *heard = now;
        }
        self.reset = now;
    }

    /// Whether that member has sent a message while both replicas were members.
    pub(crate) fn has_met(&self, id: ReplicaId) -> bool {
        self.met.contains(&id)
    }

    /// The members have changed: silence of new ones counts from now on. Other records of a replica
    /// that is no member stay until the next periodic [`Self::forget_others`]: several changes are
    /// applied in one turn, and a later one may add it.
    pub(crate) fn set_members(&mut self, view: &View, now: Duration) {
        for (member, _) in &view.members {
            self.heard.entry(member.id).or_insert(now);
        }
        self.heard.retain(|id, _| view.member(*id).is_some());
    }

    /// Forgets messages of replicas that are no members.
    pub(crate) fn forget_others(&mut self, view: &View) {
        let is_member = |id: &ReplicaId| view.member(*id).is_some();
        self.heard.retain(|id, _| is_member(id));
        self.met.retain(is_member);
        self.refusals.retain(|id, _| is_member(id));
        self.refused.retain(is_member);
    }

    /// Records what a peer has said about itself in a handshake.
    pub(crate) fn announce(&mut self, peer: Member, view: &View) {
        // Keep other peers as long as there is room: a later view may contain them.
        if self.announced.len() >= 4 * MEMBERS_MAX {
            self.announced.retain(|id, _| view.member(*id).is_some());
        }
        self.fencing.take_if(|fenced| *fenced == peer.id);
        self.announced.insert(peer.id, peer);
    }

    pub(crate) fn announced(&self, id: ReplicaId) -> Option<&Member> {
        self.announced.get(&id)
    }

    pub(crate) fn retain_processes(&mut self, is_known: impl Fn(&ReplicaId) -> bool) {
        self.processes.retain(|id, _| is_known(id));
    }

    /// Records a process that speaks for that replica. Returns whether it is a new one.
    pub(crate) fn add_process(&mut self, id: ReplicaId, process: &Process) -> bool {
        if self.processes.len() >= 2 * MEMBERS_MAX && !self.processes.contains_key(&id) {
            return false;
        }
        let known = self.processes.entry(id).or_default();
        let is_new = known.len() < PROCESSES_MAX && known.iter().all(|(known, _)| known != process);
        if is_new {
            known.push((process.clone(), false));
        }
        is_new
    }

    /// Records the end of a process. Returns whether the replica is now dead.
    pub(crate) fn end_process(&mut self, id: ReplicaId, process: &Process) -> bool {
        let mut known = self.processes.get_mut(&id).into_iter().flatten();
        let Some((_, has_ended)) = known.find(|(known, _)| known == process) else { return false };
        *has_ended = true;
        self.have_processes_ended(id)
    }

    fn have_processes_ended(&self, id: ReplicaId) -> bool {
        let known = self.processes.get(&id).map_or(&[][..], Vec::as_slice);
        !known.is_empty() && known.len() < PROCESSES_MAX && known.iter().all(|(_, ended)| *ended)
    }

    /// Whether that member is proven dead.
    pub(crate) fn is_dead(&self, id: ReplicaId) -> bool {
        self.have_processes_ended(id) || self.refused.contains(&id)
    }

    /// Whether the kernel of this process would report the death of that member.
    fn is_watched(&self, id: ReplicaId, own: &Process) -> bool {
        let processes = self.processes.get(&id).into_iter().flatten();
        let alive = processes.filter(|(_, has_ended)| !*has_ended).map(|(process, _)| process);
        alive.into_iter().any(|process| {
            process.boot == own.boot
                && process.namespace == own.namespace
                // A process can't watch itself.
                && process.pid != own.pid
        })
    }

    /// A stream to or from that member broke: from now on refused connections count.
    pub(crate) fn stream_lost(&mut self, id: ReplicaId) {
        self.refusals.entry(id).or_default();
    }

    /// A connection was accepted, or failed without a refusal.
    pub(crate) fn not_refused(&mut self, id: ReplicaId) {
        if let Some(refusals) = self.refusals.get_mut(&id) {
            *refusals = Refusals::default();
        }
    }

    /// Counts a refused connection. Returns whether this proves now that the member is dead. It
    /// does not if the kernel would report the death. `own` is the process of this replica.
    pub(crate) fn refused(&mut self, id: ReplicaId, now: Duration, own: Option<&Process>) -> bool {
        let Some(refusals) = self.refusals.get_mut(&id) else { return false };
        refusals.count += 1;
        let since = *refusals.since.get_or_insert(now);
        refusals.count >= REFUSALS_MIN
            && since + REFUSALS_TIME_MIN <= now
            && !own.is_some_and(|own| self.is_watched(id, own))
            && self.refused.insert(id)
    }

    pub(crate) const fn set_leader_contact(&mut self, clock: &Clock) {
        self.last_leader_contact = clock.now();
        self.run_time_at_leader_contact = clock.run_time();
    }

    /// Returns how long this replica has run without a leader. Pauses don't count.
    pub(super) fn run_time_without_leader(&self, clock: &Clock) -> Duration {
        clock.run_time() - self.run_time_at_leader_contact
    }

    /// Returns when this replica last had contact with a leader.
    pub(crate) const fn last_leader_contact(&self) -> Duration {
        self.last_leader_contact
    }
}
