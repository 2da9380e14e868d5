//! How a cluster refuses data before the disks of a majority are full.
//!
//! # Problem
//!
//! A quota counts the bytes of records. Their pages may take twice as much, and other files may share the
//! disk. On a full disk, neither a lock nor a removal can be logged.
//!
//! # Steps
//!
//! 1. Each replica compares the space that is left for its store with a *margin*, which is for the log, the
//!    store's transactions, and the calls that are under way. Less than the margin asks for the refusal of
//!    additions, and less than two thirds of it for that of all hosted writes.
//! 2. It tells the leader, as long as it or the cluster refuses anything.
//! 3. The leader proposes [`Command::Disks`] with the mildest refusal that satisfies a quorum. Silent voters
//!    don't count, so one full disk of three causes a refusal only while another voter is down.
//! 4. A replica with little free space asks for small checkpoints, and takes no entries while its store lags
//!    by more than that size. So the log and the changes that are under way fit into the margin.
//! 5. No checkpoint ends while a method hangs, so a *backlog* of log grows. Its limit is half of the space that
//!    is still free, and so a third of what was free before. The operator may set a lower one. Beyond it, at the
//!    leader or at too many others, the leader proposes only the verdict on that method. Calls wait, and none is
//!    refused. Log time stands still, so no lease ends. While the stores write the backlog, the disks may look
//!    full. So the first calls in the leader's queue are logged before a new refusal.
//! 6. No checkpoint completes while an object can't be saved. Calls can't wait for that to end, since one of
//!    them must change the object. They go on, and the *room* in the status warns of the growing log.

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

/// The default margin. On a small disk, it is three eighths of it.
const MARGIN_MAX: u64 = 256 << 20;

/// A checkpoint should take at most this fraction of the free space. Three may be under way, each in the
/// log, SQLite's WAL and the store, and pages may double their size.
const CHECKPOINT_DIVISOR: u64 = 32;
const CHECKPOINT_BYTES_MIN: u64 = 4 << 20;

/// A migration of up to this size fits into the margin. It may bring the method that deletes data.
const SMALL_COPY_BYTES: u64 = 4 << 20;

/// A page of the store. Deleting a record rewrites one, however large the record is.
const PAGE_BYTES: u64 = 4096;

/// While the store writes a checkpoint, a changed byte may take two bytes of pages in the WAL and two in the store.
const SPACE_PER_CHANGED_BYTE: u64 = 4;

const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_LIFETIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Disks {
    /// The last measurement; `None` without a data folder.
    own: Option<DiskSpace>,
    /// The last report of each other voter.
    reports: BTreeMap<ReplicaId, Need>,
    /// The last report of this replica.
    reported: Need,
    /// The last proposal of this replica.
    proposed: Need,
    /// When other members have last reported that their log is too long.
    long_logs: BTreeMap<ReplicaId, Duration>,
    admission: Admission,
    is_own_log_growing: bool,
    own_needs: OwnNeeds,
    /// Whether waiting calls have had their turn before a refusal. Then the next tick with a short log may
    /// propose it, even if the log was too long in between. Otherwise it might never be logged.
    have_calls_gone_first: bool,
}

/// What the disk of this replica has no space for, as its health sees it. A store that waits for space counts
/// as a disk without room for writes.
#[derive(Clone, Copy, Default)]
pub(crate) struct OwnNeeds {
    /// With an estimate for the changes that the store has yet to write.
    pub(crate) expected: Refusing,
    /// Without that estimate.
    pub(crate) measured: Refusing,
}

/// Whether the backlog lets a leader propose calls.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Admission {
    #[default]
    Open,
    /// The log is too long, so calls wait.
    Closed,
    /// It was too long, and the calls that have waited are next.
    Reopening,
    /// The same, and a refusal waits for them.
    DelayingRefusal,
}

/// The refusal that a replica has asked for, and when.
#[derive(Default)]
struct Need {
    refusing: Refusing,
    at: Duration,
}

impl Disks {
    pub(crate) const fn set_space(&mut self, space: DiskSpace) {
        self.own = Some(space);
    }

    /// That member's disk would fill unless these calls are refused.
    pub(crate) fn handle_report(&mut self, from: ReplicaId, refusing: Refusing, now: Duration) {
        self.reports.insert(from, Need { refusing, at: now });
    }

    /// That member needs the rest of its disk for verdicts.
    pub(crate) fn handle_long_log(&mut self, from: ReplicaId, now: Duration) {
        self.long_logs.insert(from, now);
    }

    /// Whether a leader must keep the rest of the disks for verdicts.
    pub(crate) const fn is_log_too_long(&self) -> bool {
        matches!(self.admission, Admission::Closed)
    }

    /// The first calls have left the queue, or it has none.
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

    /// Whether the log that waits for this replica's worker is too long, or half as long as the disk allows.
    pub(crate) const fn is_own_log_growing(&self) -> bool {
        self.is_own_log_growing
    }

    pub(crate) const fn own_needs(&self) -> OwnNeeds {
        self.own_needs
    }

    /// Returns the largest checkpoint that suits the free space; `None` if any size does.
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
        // The log counts as space that is left, but it shrinks only when the store can be written.
        if self.own.is_some_and(|space| space.is_store_waiting) {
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
                // Any of them may be the next leader.
                actions.send_to_each(facts.other_voters_with_objects(), &PeerMessage::Disk(own));
            }
            return None;
        }
        let others = facts.view().voters().filter(|it| it.id != facts.id());
        let others = others.filter(|it| facts.is_reachable(it.id)).map(|voter| {
            // A witness does not know what the cluster refuses, so it reports only a lack of space.
            let unknown = if voter.witness { Refusing::Nothing } else { present };
            self.reports.get(&voter.id).map_or(unknown, |report| report.refusing)
        });
        let mut needs = Vec::from_iter(others.chain([own]));
        needs.sort_unstable();
        let needed = *needs.get(facts.view().voters().count() / 2)?;
        // The command would wait with the calls, and then refuse them for a need that has passed.
        if self.is_log_too_long() {
            return None;
        }
        if self.admission != Admission::Open && needed > present {
            self.admission = Admission::DelayingRefusal;
            return None;
        }
        let is_pending =
            self.proposed.refusing == needed && now < self.proposed.at + PROPOSAL_TIMEOUT;
        if needed == present || is_pending {
            return None;
        }
        self.proposed = Need { refusing: needed, at: now };
        Some(Command::Disks(needed))
    }
}

fn status(space: DiskSpace, store: StoreState<'_>) -> DiskStatus {
    let summaries = store.summaries;
    let unstored = store.unstored_bytes as u64;
    let stored: u64 = summaries.0.values().map(|table| table.bytes).sum();
    let pages_per_byte = (space.store as f64 / stored.max(1) as f64).max(1.0);
    // One `clear` of a container is one transaction, which must fit beside the pages that it frees.
    let clearing = summaries.0.get(TABLE).map_or(0, |table| {
        ((table.bytes as f64 * pages_per_byte) as u64).min(table.records * PAGE_BYTES)
    });
    let third = space.margin.unwrap_or_else(|| MARGIN_MAX.min(space.size / 8 * 3)) / 3;
    let left = space.left.saturating_sub(2 * unstored + clearing.saturating_sub(third));
    let copyable = (left.saturating_sub(2 * third) as f64 / pages_per_byte) as u64;
    let mut room = left.saturating_sub(3 * third);
    if store.is_failing {
        // This only warns. The log may be far larger than its changes, which then still fit.
        let for_changes = SPACE_PER_CHANGED_BYTE * store.unsaved_log_bytes as u64;
        // The log, the history and backups need space while the store writes those changes.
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
