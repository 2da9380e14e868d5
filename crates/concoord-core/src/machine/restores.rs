//! Restores: all replicas of a running cluster switch to an uploaded state, at the same entry.
//!
//! # Problem
//!
//! An operator wants to replace all objects by those of a backup, the *source*. The source may not fit
//! into memory, and its upload takes long. Replicas may crash or lose contact at any moment. Still, no
//! client may see a mixture of the two states, or the old state after the new one.
//!
//! # Steps
//!
//! The source passes through the log, as ordinary calls of the operator (`format::upload`). So each
//! replica that has the log can switch without the help of another one.
//!
//! 1. [`Part::Begin`] makes the restore *pending*, and closes the cluster for writes (`closure`). Reads
//!    continue on the old state, and the operator saves a backup of it.
//! 2. Each batch adds records of hosted classes to *staged tables*. Checkpoints write these tables beside
//!    the tables of the old state, so a replica has only the latest records in memory.
//! 3. The last batch has the part of the source that a replica keeps in memory anyway. At the end of its
//!    entry, the state machine *switches*: it loads that part, and keeps the members and the settings of
//!    the old state.
//! 4. The replica writes a checkpoint for that entry, which gives the staged tables the names of their
//!    classes. The new worker gets no request until the store has that checkpoint.
//! 5. The next entry releases what the sessions of the source held. The checkpoint of step 4 must not
//!    depend on the worker, so the switch itself can't do that.
//!
//! # Invariants
//!
//! - The pending restore and the staged tables are replicated state. A replica that restarts, installs a
//!   snapshot or is repaired continues the restore.
//! - Whether the switch succeeds depends only on the log.
//! - No session outlives the switch. So a call or a read that was meant for the old state never runs on
//!   the new state.
//!
//! # Failures
//!
//! - The leader dies: the operator's client repeats its call, which takes effect once.
//! - The operator dies: its session expires, and the state machine drops the pending restore. It does the
//!   same if the operator hangs. The cluster then opens again.
//! - A part is invalid, or a disk is nearly full: the call raises, and drops the pending restore.
//! - A replica crashes before it has stored the checkpoint of step 4: it applies the switch again.
//! - A replica lags behind the switch: it can't check the passwords of new sessions, since the switch draws a
//!   new secret. It sends their clients to another replica.
//! - The operator gets no reply to the last piece. That is the usual case, since the switch ends the
//!   operator's session, too. The operator asks for [`Part::Status`] in a new session.

use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::call::{CallId, SessionId};
use concoord_protocol::quota::{Refusing, Size};
use concoord_protocol::unit::Attempt;
use concoord_protocol::value::{Arguments, Exception, Value};
use concoord_store::{
    Checkpoint, NamedChanges, Store, StoreError, Table, Tables, is_staged, unstaged_name,
};

use super::Machine;
use super::applying::{Applying, Effect, outcome_of, raised};
use super::encoding::CapturedState;
use super::quota_state::RECORD_BYTES;
use super::records::{Loading, TABLE};
use super::restore_state::PendingRestore;
use super::state::State;
use super::stored_objects::{self, Instances};
use crate::error::RestoreError;
use crate::format::durable::Snapshot;
use crate::format::upload::{Batch, LastBatch, Part, Upload, encode};
use crate::old_versions::machine as version1;

/// Why a restore is refused or dropped.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the upload is invalid")]
    Invalid,
    #[error("another restore is running")]
    InProgress,
    #[error("this session has begun no restore")]
    NotBegun,
    #[error(
        "the cluster has given the restore up and takes writes again, because the command stood still \
         or a method crashed: repeat the command"
    )]
    GivenUp,
    #[error("an upgrade is under way: repeat the command when it has ended")]
    Upgrading,
    #[error("a client has written to the cluster meanwhile: repeat the command with --replace")]
    HasData,
    #[error(
        "a disk is nearly full, and each replica needs space for both the old data and the source: \
         `concoord status` names the replica"
    )]
    DiskFull,
    #[error(
        "the source needs more memory than the quota of {0}: raise it with `concoord quota \
         --memory-quota SIZE`"
    )]
    TooLarge(Size),
    #[error("the source is from a newer release than this cluster")]
    NewerRelease,
    #[error("the source has the embedded class {0}, which this cluster lacks")]
    MissingClass(String),
    #[error(transparent)]
    Unreadable(#[from] RestoreError),
}

impl From<Failure> for Exception {
    fn from(failure: Failure) -> Self {
        Self::builtin("RuntimeError", failure.to_string())
    }
}

/// What the store must get after a switch.
pub(crate) struct Switch {
    /// The staged tables under their old names, with the records that no checkpoint has taken yet.
    pub(crate) staged: Checkpoint,
    /// The new state.
    pub(crate) checkpoint: Checkpoint,
}

/// Applies a call of the operator.
pub(super) fn apply(at: &mut Applying<'_>, call: CallId, arguments: &Arguments) {
    at.state.extend_closure(call.session);
    let result = match Part::from_arguments(arguments) {
        None => Err(Failure::Invalid),
        Some(Part::Status) => Ok(at.state.restores.status().to_value()),
        Some(Part::Begin { id, may_replace }) => {
            let pending = PendingRestore { id, session: call.session, may_replace };
            begin(at.state, pending).map(|()| Value::None)
        }
        Some(Part::Piece { .. }) if !at.state.restores.is_pending_for(call.session) => {
            Err(not_pending(at.state))
        }
        Some(Part::Piece { bytes, ends_batch }) => match add_piece(at.state, bytes, ends_batch) {
            Ok(None) => Ok(Value::None),
            Ok(Some(last)) => {
                at.state.sessions.start(call.session, call.sequence);
                at.state.restores.completed = Some((call, last));
                return;
            }
            Err(failure) => {
                at.state.restores.drop_pending();
                Err(failure)
            }
        },
    };
    at.finish(call, outcome_of(result.map_err(Exception::from)));
}

fn begin(state: &mut State, pending: PendingRestore) -> Result<(), Failure> {
    if state.restores.is_pending() {
        return Err(Failure::InProgress);
    }
    check_consent(state, pending)?;
    if state.closes_for_restores() {
        // The end of an upgrade is a step.
        if state.upgrade.is_some() {
            return Err(Failure::Upgrading);
        }
        // A cluster from a backup may have the pieces of a restore that was running when that was saved.
        state.restores.drop_pending();
        state.begin_closure();
    }
    state.restores.pending = Some(pending);
    Ok(())
}

fn not_pending(state: &State) -> Failure {
    if state.closes_for_restores() { Failure::GivenUp } else { Failure::NotBegun }
}

const fn check_consent(state: &State, pending: PendingRestore) -> Result<(), Failure> {
    if pending.may_replace || state.restores.is_unused { Ok(()) } else { Err(Failure::HasData) }
}

/// Returns the last batch, if this piece completes it.
fn add_piece(
    state: &mut State,
    bytes: Bytes,
    ends_batch: bool,
) -> Result<Option<LastBatch>, Failure> {
    if state.quotas.disks != Refusing::Nothing {
        return Err(Failure::DiskFull);
    }
    let memory_quota = state.quotas.limits.map_or(u64::MAX, |limits| limits.memory);
    let batch_bytes = state.restores.add_piece(bytes);
    if batch_bytes > memory_quota {
        return Err(Failure::TooLarge(Size(memory_quota)));
    }
    if !ends_batch {
        return Ok(None);
    }
    match postcard::from_bytes(&state.restores.take_batch()).map_err(|_| Failure::Invalid)? {
        Batch::Hosted(records) => {
            if records.0.keys().any(|table| table == TABLE || is_staged(table)) {
                return Err(Failure::Invalid);
            }
            state.restores.stage(records);
            Ok(None)
        }
        Batch::Last(last) => {
            if batch_bytes + overhead_bytes(&last) > memory_quota {
                return Err(Failure::TooLarge(Size(memory_quota)));
            }
            Ok(Some(last))
        }
    }
}

/// Returns the memory that the records take as built-in objects, besides their bytes in the batch.
fn overhead_bytes(last: &LastBatch) -> u64 {
    last.records.iter().count() as u64 * RECORD_BYTES
}

impl Upload<'_> {
    /// Returns the smallest memory quota with which a cluster accepts the last batch.
    ///
    /// # Errors
    /// If the tables can't be read.
    pub fn memory_bytes(&self) -> Result<u64, StoreError> {
        let last = self.last_batch()?;
        let overhead = overhead_bytes(&last);
        Ok(encode(&Batch::Last(last)).len() as u64 + overhead)
    }
}

impl Machine {
    /// Ends an entry. If the entry has completed an upload, switches to the uploaded state.
    pub(crate) fn end_entry(&mut self, effects: &mut dyn FnMut(Effect)) -> Option<Switch> {
        let (call, last) = self.state.restores.completed.take()?;
        match self.load_source(&last) {
            Ok((source, instances)) => Some(self.switch(source, instances, last)),
            Err(failure) => {
                let Self { state, recorder, last_index: index, .. } = self;
                state.restores.drop_pending();
                let at = &mut Applying { index: *index, state, recorder, effects };
                at.finish(call, raised(failure.into()));
                None
            }
        }
    }

    /// Decodes the state and the built-in objects of the source. Changes nothing.
    fn load_source(&self, last: &LastBatch) -> Result<(State, Instances), Failure> {
        let pending = self.state.restores.pending.ok_or(Failure::NotBegun)?;
        if self.state.has_step_in_closure() {
            return Err(Failure::GivenUp);
        }
        // Without a closure, a client may have written since the restore began.
        check_consent(&self.state, pending)?;
        if Snapshot::version_of(&last.state) > self.version() {
            return Err(Failure::NewerRelease);
        }
        let mut captured = CapturedState::decode(&last.state, "")?;
        let source = &mut captured.state;
        if !version1::can_be_uploaded(source) || last.secret == [0; 32] {
            return Err(Failure::Invalid);
        }
        // The registry of a replica may have further classes, but only the catalog is the same on all.
        let embedded = &self.state.catalog.embedded;
        for interface in &source.catalog.embedded {
            if !embedded.iter().any(|own| own.class == interface.class) {
                return Err(Failure::MissingClass(interface.class.clone()));
            }
        }
        let store = Store::in_memory();
        let tables = Tables::from([(TABLE.into(), Table::default())]);
        let records = NamedChanges([(TABLE.into(), last.records.clone())].into());
        store.write_drafts(&tables, &records).map_err(RestoreError::Store)?;
        let view = store.view(tables).map_err(RestoreError::Store)?;
        let table = view.whole(TABLE);
        source.load(Loading(&table))?;
        let instances = stored_objects::load(Loading(&table), &source.directory, self.classes())?;
        table.finish().map_err(RestoreError::Store)?;
        captured.record_late_results();
        Ok((captured.state, instances))
    }

    fn switch(&mut self, source: State, instances: Instances, last: LastBatch) -> Switch {
        let index = self.last_index;
        let mut old = std::mem::replace(&mut self.state, source);
        let staged = old.restores.take_staged();
        self.state.take_over_from(old, index, self.term);
        self.state.session_secret = last.secret;
        self.objects.replace(instances);
        self.steps.reset(self.state.clock_ms);
        self.recorder.restart(&self.state, index);

        let (mut captured, changed) = self.checkpoint(index);
        let mut records = last.records;
        records.merge(changed);
        let mut tables = Tables::from([(TABLE.into(), Table::default())]);
        for (name, table) in &staged.tables {
            tables.insert(unstaged_name(name).into(), table.clone());
        }
        let changes = NamedChanges([(TABLE.into(), records)].into());
        let checkpoint =
            Checkpoint { index, term: self.term, state: captured.encode(), tables, changes };
        Switch { staged, checkpoint }
    }
}

impl State {
    /// Makes this state of a source the successor of the `old` state, at the entry with that index and
    /// term.
    fn take_over_from(&mut self, old: Self, index: u64, term: u64) {
        // The source may have been saved during an upgrade or a restore of its own.
        self.upgrade = None;
        self.restores.drop_pending();
        self.restores.closure = None;
        self.restores.is_unused = false;
        self.restores.last = old.restores.pending.map(|pending| pending.id);
        self.last_checkpoint = index;

        // The log time of the source continues. The wall clock time never goes back.
        let entry_ms = old.restores.entry_time_of(old.clock_ms);
        self.restores.clock_offset_ms = self.clock_ms.wrapping_sub(entry_ms).cast_signed();
        self.origin_ms = old.origin_ms;
        self.time_ms = self.time_ms.max(old.time_ms);
        self.rewound_ms = self.rewound_ms.max(old.rewound_ms);

        // Fencing tokens and positions of events continue above those of both states.
        self.step = self.step.max(old.step) + 1;
        self.skip_lost_steps(self.time_ms);
        self.events.begin_anew(old.events.rules, self.step);
        // The log may still get verdicts on steps of the old state.
        self.containment.keep(Attempt { step: self.step, skips: 0 });

        // All sessions end, and the ids of new ones continue above the ids of both states.
        let ended: Vec<SessionId> = self.sessions.ids().collect();
        let recovery_epoch = old.view.recovery_epoch_of(term);
        let session_epoch =
            self.sessions.close_all(&old.sessions, recovery_epoch + old.restores.session_epochs);
        self.restores.unreleased.extend(ended);
        self.restores.session_epochs = session_epoch - recovery_epoch;
        self.restores.first_session = SessionId(self.sessions.opened());

        // These belong to the cluster, and not to its data.
        Arc::make_mut(&mut self.catalog).embedded.clone_from(&old.catalog.embedded);
        self.quotas = old.quotas.unmeasured_since(index);
        let source = std::mem::replace(&mut self.view, old.view).cluster;
        if self.has_ancestors() {
            self.ancestors.extend(old.ancestors.into_iter().chain([source]));
        } else {
            self.revocations.clear();
        }
        self.add_revocations(old.revocations);
        self.erasures = old.erasures;
        self.salt = old.salt;
    }
}
