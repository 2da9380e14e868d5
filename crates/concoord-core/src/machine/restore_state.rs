//! What the state knows about restores of a running cluster. `restores` describes the protocol.

use bytes::Bytes;
use concoord_protocol::call::{CallId, SessionId};
use concoord_store::{Checkpoint, NamedChanges, Tables, is_staged, staged_name};
use serde::{Deserialize, Serialize};

use super::records::{Kind, Loading, Saving};
use super::tracked::Tracked;
use crate::error::RestoreError;
use crate::format::upload::{LastBatch, RestoreStatus};

/// A time in which the cluster takes no writes. `closure` describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Closure {
    /// The log time at which the closure has begun.
    pub(super) since_ms: u64,
    /// The last step before the pending restore.
    pub(super) step: u64,
    /// The log time at which that restore is dropped, unless its operator calls again.
    pub(super) lapses_ms: u64,
}

/// Cluster versions from 5 on encode this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restores {
    /// Whether no client has written to the cluster since it was founded.
    pub(super) is_unused: bool,
    pub(super) pending: Option<PendingRestore>,
    /// The id of the last restore that has replaced the state.
    pub(super) last: Option<u64>,
    /// That restore has ended all sessions with a lower id than this one.
    pub(crate) first_session: SessionId,
    /// Sessions that still hold locks or have parked calls, although a switch has ended them or they have
    /// ended during a closure. The next entry of an open cluster releases those.
    pub(super) unreleased: Vec<SessionId>,
    /// What the ids of sessions add to the recovery epoch. Each restore so begins a new range of ids.
    pub(super) session_epochs: u64,
    /// What the state adds to the log time in an entry. The timers of an uploaded state are set in its
    /// own log time, whereas the times in the entries just continue.
    pub(super) clock_offset_ms: i64,
    /// Set while the cluster is closed for writes. Versions from 6 on encode this.
    #[serde(skip)]
    pub(super) closure: Option<Closure>,
    /// The pieces of the incomplete batch, by their number.
    #[serde(skip)]
    pieces: Tracked<u64, Bytes>,
    /// The staged tables, and the records that they have received since the last checkpoint.
    #[serde(skip)]
    staged: Checkpoint,
    /// The last batch and the call that has completed it, until the end of the present entry.
    #[serde(skip)]
    pub(super) completed: Option<(CallId, LastBatch)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingRestore {
    pub(super) id: u64,
    /// The session of the operator.
    pub(super) session: SessionId,
    pub(super) may_replace: bool,
}

impl Restores {
    pub(super) fn status(&self) -> RestoreStatus {
        let pending = self.pending.map(|pending| pending.id);
        RestoreStatus { is_unused: self.is_unused, pending, last: self.last }
    }

    pub(crate) const fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether the pending restore belongs to that session.
    pub(super) fn is_pending_for(&self, session: SessionId) -> bool {
        self.pending.is_some_and(|pending| pending.session == session)
    }

    /// Forgets the pending restore, and all that it has uploaded.
    pub(super) fn drop_pending(&mut self) {
        self.pending = None;
        self.completed = None;
        self.staged = Checkpoint::default();
        self.pieces.extract(.., |_| true);
    }

    /// Records that a session has ended during a closure. Only its restore ends at once.
    pub(super) fn release_later(&mut self, session: SessionId) {
        self.unreleased.push(session);
        if self.is_pending_for(session) {
            self.drop_pending();
        }
    }

    /// Adds a piece to the incomplete batch. Returns the bytes that the batch has so far.
    pub(super) fn add_piece(&mut self, bytes: Bytes) -> u64 {
        self.pieces.insert(self.pieces.len() as u64, bytes);
        self.pieces.values().map(|piece| piece.len() as u64).sum()
    }

    /// Returns the joined pieces, and begins the next batch.
    pub(super) fn take_batch(&mut self) -> Vec<u8> {
        let mut batch = Vec::with_capacity(self.pieces.values().map(Bytes::len).sum());
        for (_, piece) in self.pieces.extract(.., |_| true) {
            batch.extend_from_slice(&piece);
        }
        batch
    }

    /// Adds records of hosted classes to the staged tables.
    pub(super) fn stage(&mut self, records: NamedChanges) {
        for (class, changes) in records.0 {
            let name = staged_name(&class);
            self.staged.changes.of(&name).merge(changes);
            self.staged.tables.entry(name).or_default();
        }
    }

    /// Converts the log time in an entry to the log time of the objects.
    pub(crate) const fn log_time_of(&self, entry_ms: u64) -> u64 {
        entry_ms.saturating_add_signed(self.clock_offset_ms)
    }

    /// Converts a log time of the objects to the log time in an entry.
    pub(crate) const fn entry_time_of(&self, log_ms: u64) -> u64 {
        log_ms.saturating_add_signed(self.clock_offset_ms.wrapping_neg())
    }
}

/// Checkpoints.
impl Restores {
    pub(super) fn without_records(&self) -> Self {
        Self {
            unreleased: self.unreleased.clone(),
            pieces: Tracked::default(),
            staged: Checkpoint::default(),
            completed: None,
            ..*self
        }
    }

    pub(super) fn save(&mut self, to: &mut Saving) {
        to.map(Kind::Piece, &mut self.pieces);
    }

    /// Returns the staged tables with their new records, as a checkpoint without a state.
    pub(super) fn take_staged(&mut self) -> Checkpoint {
        let changes = std::mem::take(&mut self.staged.changes);
        Checkpoint { tables: self.staged.tables.clone(), changes, ..Checkpoint::default() }
    }

    pub(super) fn load(&mut self, from: Loading<'_>) -> Result<(), RestoreError> {
        self.pieces = from.map(Kind::Piece)?;
        Ok(())
    }

    /// Continues with the staged tables among the tables of a snapshot.
    pub(super) fn load_staged(&mut self, tables: &Tables) {
        self.staged.tables = tables.clone();
        self.staged.tables.retain(|name, _| is_staged(name));
    }
}
