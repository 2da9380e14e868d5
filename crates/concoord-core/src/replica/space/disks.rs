//! How a cluster refuses data before the disks of a majority are full.
//!
//! # Problem
//!
//! A quota alone can't keep a disk from filling. It counts the bytes of records, but the store's pages
//! may take twice as much, and other files may share the disk. On a full disk, neither a lock nor a
//! removal can be logged.
//!
//! # Steps
//!
//! 1. Each replica compares the space that is left for its store with a *margin*: space reserved for
//!    the log, the store's transactions, and running calls. With less than the margin left, the replica
//!    needs the cluster to refuse calls that add data. With less than two thirds of the margin, it
//!    needs the cluster to refuse all hosted writes.
//! 2. The replica reports this need to the other voters, and repeats the report while it needs a
//!    refusal or the cluster refuses anything.
//! 3. The leader proposes [`Command::Disks`] with the mildest refusal that satisfies a quorum. Silent voters
//!    don't count, so one full disk of three causes a refusal only while another voter is down.
//! 4. A replica with little free space asks for small checkpoints, and accepts no entries while its
//!    store lags by more than one such checkpoint. So the log and the unstored changes fit into the
//!    margin.
//! 5. No checkpoint ends while a method hangs, so a *backlog* of log grows on the disk. The backlog may
//!    take half of the space that is still free, which is a third of the space that was free before.
//!    The operator may set a lower limit. If the backlog exceeds its limit at the leader, or at enough
//!    others that no quorum has room, the leader proposes only the *verdict* that skips or keeps the
//!    hanging call. Calls wait, and none is refused. While the
//!    stores write the backlog afterwards, the disks may look full. So the first calls in the leader's
//!    queue are logged before a new refusal takes effect.
//! 6. No checkpoint completes while an object can't be saved. Calls can't wait for that to end, since
//!    only a call can change the object. So calls continue, and the `room` in the status shrinks to
//!    warn of the growing log.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::quota::{DiskStatus, Refusing};
use concoord_protocol::view::ReplicaId;

use super::{PROPOSAL_TIMEOUT, StoreState};
use crate::format::entry::Command;
use crate::machine::TABLE;
use crate::peer::PeerMessage;
use crate::replica::base::{Actions, Facts};
use crate::replica::events::DiskSpace;

/// The default *margin*: the disk space reserved for the log and for unfinished writes. On a small
/// disk, the margin is three eighths of the disk's size.
const MARGIN_MAX: u64 = 256 << 20;

/// A checkpoint should take at most the free space divided by this number. Three checkpoints may be in
/// progress, each with a copy in the log, in SQLite's WAL and in the store, and pages may double their
/// size.
const CHECKPOINT_DIVISOR: u64 = 32;
const CHECKPOINT_BYTES_MIN: u64 = 4 << 20;

/// An upgrade may always migrate up to this many bytes, since they fit into the disk space that is
/// reserved for the log and for unfinished writes. The upgrade may be needed on a full disk, to add
/// a method that deletes data.
const SMALL_COPY_BYTES: u64 = 4 << 20;

/// The size of a page of the store. Deleting a record rewrites one page, however large the record is.
const PAGE_BYTES: u64 = 4096;

/// While the store writes a checkpoint, a changed byte may take two bytes of pages in the WAL and two in the store.
const SPACE_PER_CHANGED_BYTE: u64 = 4;

const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_LIFETIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Disks {
    /// The last measurement of this replica's disk; `None` without a data folder.
    own: Option<DiskSpace>,
    /// For each other voter, which calls the cluster must refuse so that the voter's disk does not
    /// fill, as last reported.
    reports: BTreeMap<ReplicaId, Need>,
    /// Which calls the cluster must refuse for the sake of this replica's disk, as last reported to
    /// the others.
    reported: Need,
    /// Which calls to refuse for lack of disk space: the choice that this replica has last proposed
    /// as the leader, if it has proposed any.
    proposed: Option<Need>,
    /// When each other member has last reported that the log waiting for its worker exceeds its limit.
    long_logs: BTreeMap<ReplicaId, Duration>,
    admission: Admission,
    is_own_log_growing: bool,
    own_needs: OwnNeeds,
    /// Whether the calls that waited while the log was too long were proposed ahead of a pending
    /// refusal, the command to refuse calls for lack of disk space. If so, the next tick with a
    /// short log may propose the refusal, even if the log was too long again in between. Otherwise
    /// the refusal might be postponed for ever.
    have_calls_gone_first: bool,
}

/// Which kinds of calls this replica's disk has no space for, as input for the replica's health. A
/// store that waits for space counts as a disk without room for writes.
#[derive(Clone, Copy, Default)]
pub(crate) struct OwnNeeds {
    /// The calls that the disk has no space for, counting an estimate of the space for changes that
    /// the store has yet to write.
    pub(crate) expected: Refusing,
    /// The calls that the disk has no space for, according to the measured space alone, without
    /// changes that the store has yet to write.
    pub(crate) measured: Refusing,
}

/// Whether a leader may propose calls, given the length of the log that waits for the workers.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Admission {
    #[default]
    Open,
    /// The log is too long, so calls wait.
    Closed,
    /// The log is short enough again, and the calls that have waited are proposed next.
    Reopening,
    /// As `Reopening`, and a new command to refuse calls for lack of disk space is held back until
    /// the waiting calls are proposed.
    DelayingRefusal,
}

/// Which calls a replica has asked the cluster to refuse for lack of disk space, and when it asked.
#[derive(Default)]
struct Need {
    refusing: Refusing,
    at: Duration,
}

impl Disks {
    pub(crate) const fn set_space(&mut self, space: DiskSpace) {
        self.own = Some(space);
    }

    /// Records that the disk of the member `from` would fill unless the cluster refuses the calls that
    /// `refusing` names.
    pub(crate) fn handle_report(&mut self, from: ReplicaId, refusing: Refusing, now: Duration) {
        self.reports.insert(from, Need { refusing, at: now });
    }

    /// Records that the log waiting for the worker of `from` is too long. That member needs its
    /// remaining disk space for the entry that skips a hanging call.
    pub(crate) fn handle_long_log(&mut self, from: ReplicaId, now: Duration) {
        self.long_logs.insert(from, now);
    }

    /// Whether the leader must stop proposing calls, so that the disks keep space for the entry that
    /// skips a hanging call.
    pub(crate) const fn is_log_too_long(&self) -> bool {
        matches!(self.admission, Admission::Closed)
    }

    /// Records that the first waiting calls have left the queue of proposals, or that no calls were
    /// waiting.
    pub(crate) const fn note_calls_moved(&mut self) {
        match self.admission {
            Admission::Open | Admission::Closed => {}
            Admission::Reopening => self.admission = Admission::Open,
            Admission::DelayingRefusal => {
                self.admission = Admission::Open;
                self.have_calls_gone_first = true;
            }
        }
    }

    /// Whether the log that waits for this replica's worker exceeds its limit, or half of what the free
    /// disk space allows.
    pub(crate) const fn is_own_log_growing(&self) -> bool {
        self.is_own_log_growing
    }

    /// Whether the store has failed to write a checkpoint for lack of space, and keeps trying.
    pub(crate) fn is_store_waiting(&self) -> bool {
        self.own.is_some_and(|space| space.is_store_waiting)
    }

    pub(crate) const fn own_needs(&self) -> OwnNeeds {
        self.own_needs
    }

    /// Returns the most bytes that a checkpoint should have, given the free space; `None` if there is
    /// no limit.
    pub(crate) fn checkpoint_bytes_max(&self) -> Option<usize> {
        let free = self.own?.free;
        CHECKPOINT_BYTES_MIN.max(free / CHECKPOINT_DIVISOR).try_into().ok()
    }

    pub(crate) fn status(&self, store: StoreState<'_>) -> Option<DiskStatus> {
        self.own.map(|space| status(space, store))
    }

    fn needs(&self, store: StoreState<'_>) -> Refusing {
        self.status(store).map(|it| it.needs).unwrap_or_default()
    }

    fn measured_needs(&self, store: StoreState<'_>) -> Refusing {
        // A store that waits for space means a full disk, whatever the figures say. They count the
        // log's space as available, but the log shrinks only when the store can be written.
        if self.is_store_waiting() {
            return Refusing::Writes;
        }
        self.needs(StoreState { unstored_bytes: 0, ..store })
    }

    fn check_log(&mut self, store: StoreState<'_>, facts: Facts<'_>, actions: &mut Actions) {
        let backlog = store.backlog_bytes as u64;
        let disk_limit = self.own.map_or(u64::MAX, |space| space.free / 2);
        let limit = disk_limit.min(facts.config.backlog_limit.unwrap_or(u64::MAX));
        let is_own_long = backlog > limit;
        self.is_own_log_growing = is_own_long || backlog > disk_limit / 2;
        if is_own_long && let Some(leader) = facts.serving_leader().filter(|it| *it != facts.id()) {
            actions.send(leader, PeerMessage::LongLog);
        }
        self.long_logs.retain(|_, at| facts.now() < *at + REPORT_INTERVAL);
        let has_room =
            |id| id == facts.id() || facts.is_reachable(id) && !self.long_logs.contains_key(&id);
        if is_own_long || !self.long_logs.is_empty() && !facts.view().has_quorum(has_room) {
            self.admission = Admission::Closed;
        } else if self.have_calls_gone_first {
            self.have_calls_gone_first = false;
            self.admission = Admission::Open;
        } else if self.admission == Admission::Closed {
            self.admission = Admission::Reopening;
        }
    }

    /// Returns the command that a leader must propose, if any. Call it at each tick.
    pub(crate) fn tick(
        &mut self,
        store: StoreState<'_>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<Command> {
        let now = facts.now();
        let present = facts.machine.state().quotas.disks;
        self.check_log(store, facts, actions);
        let own = self.needs(store);
        let measured = self.measured_needs(store);
        self.own_needs = OwnNeeds { expected: own.max(measured), measured };
        self.reports.retain(|_, report| now < report.at + REPORT_LIFETIME);
        if !facts.is_established_serving_leader() {
            let is_due =
                own.max(present) > Refusing::Nothing && now > self.reported.at + REPORT_INTERVAL;
            if is_due || own != self.reported.refusing {
                self.reported = Need { refusing: own, at: now };
                // Tell all voters, because any of them may be the next leader.
                actions.send_to_each(facts.other_voters_with_objects(), &PeerMessage::Disk(own));
            }
            return None;
        }
        let others = facts.view().voters().filter(|it| it.id != facts.id());
        let others = others.filter(|it| facts.is_reachable(it.id)).map(|voter| {
            // A voter without a report is assumed to lack space for the calls that the cluster
            // refuses now. A witness is assumed to have space: it does not know what the cluster
            // refuses, and so reports only a lack of space.
            let unknown = if voter.witness { Refusing::Nothing } else { present };
            self.reports.get(&voter.id).map_or(unknown, |report| report.refusing)
        });
        let mut needs = Vec::from_iter(others.chain([own]));
        needs.sort_unstable();
        let needed = *needs.get(facts.view().voters().count() / 2)?;
        // Don't propose to refuse calls while the log is too long. The command would wait together
        // with the calls, and later refuse them for a lack of space that has passed.
        if self.is_log_too_long() {
            return None;
        }
        if self.admission != Admission::Open && needed > present {
            self.admission = Admission::DelayingRefusal;
            return None;
        }
        let is_pending = |it: &Need| it.refusing == needed && now < it.at + PROPOSAL_TIMEOUT;
        if needed == present || self.proposed.as_ref().is_some_and(is_pending) {
            return None;
        }
        self.proposed = Some(Need { refusing: needed, at: now });
        Some(Command::Disks(needed))
    }
}

fn status(space: DiskSpace, store: StoreState<'_>) -> DiskStatus {
    let summaries = store.summaries;
    let unstored = store.unstored_bytes as u64;
    let stored: u64 = summaries.0.values().map(|table| table.bytes).sum();
    let pages_per_byte = (space.store as f64 / stored.max(1) as f64).max(1.0);
    // Reserve space for clearing a built-in container. One `clear` is one transaction of the store,
    // which must fit on the disk before the container's pages are freed.
    let clearing = summaries.0.get(TABLE).map_or(0, |table| {
        ((table.bytes as f64 * pages_per_byte) as u64).min(table.records * PAGE_BYTES)
    });
    let third = space.margin.unwrap_or_else(|| MARGIN_MAX.min(space.size / 8 * 3)) / 3;
    let left = space.left.saturating_sub(2 * unstored + clearing.saturating_sub(third));
    let copyable = (left.saturating_sub(2 * third) as f64 / pages_per_byte) as u64;
    let mut room = left.saturating_sub(3 * third);
    if store.is_failing {
        // Lower only the reported `room`, as a warning, and refuse nothing. The log may be far larger
        // than the changes that it causes, so the changes may still fit.
        let for_changes = SPACE_PER_CHANGED_BYTE * store.unsaved_log_bytes as u64;
        // Also reserve a third of the margin (the space for the log and for unfinished writes),
        // because the log, the history and backups need space while the store writes these changes.
        room = room.min(space.free.saturating_sub(for_changes + third));
    }
    DiskStatus {
        size: space.size,
        free: space.free,
        room,
        copyable: Some(copyable.max(SMALL_COPY_BYTES)).filter(|bytes| *bytes < stored),
        needs: if left < 2 * third {
            Refusing::Writes
        } else if left < 3 * third {
            Refusing::Additions
        } else {
            Refusing::Nothing
        },
    }
}
