//! Compares the records of a follower's store with the leader's records, and repairs the follower's
//! store. `replica::health::copies` describes the protocol.
//!
//! This work reads and writes the store, so the replica does not do it itself. The replica passes a
//! [`Job`] to the store's thread, and gets the result back. Each job is short, so that checkpoints need
//! not wait.
//!
//! Equal values may have different pickles. So replicas compare the *outline* of a record: a hash of
//! its value and of each attribute, which does not depend on how the value was pickled. The *summary*
//! of a table consists of sums over its records, such as the sum of their checksums.
//!
//! | at | owner | work |
//! | --- | --- | --- |
//! | the leader | `Reference` | answers the questions of one follower |
//! | a follower | `Comparison` | finds the objects that have other values |
//! | a follower | `Repair` | builds the checkpoint that makes the follower's state equal to the leader's |

mod comparison;
mod reference;
mod repair;
mod written_keys;

use bytes::Bytes;
use concoord_pickle::Outline;
use concoord_protocol::view::ReplicaId;
use concoord_store::reconcile::{self, ReconcileError};
use concoord_store::{Checkpoint, Head, NamedChanges, Store, StoreError, Summary, Tables, View};
use serde::{Deserialize, Serialize};

pub(crate) use self::comparison::{Comparison, DifferentRecord, Tolerated};
pub(crate) use self::reference::Reference;
pub(crate) use self::repair::Repair;
pub(crate) use self::written_keys::WrittenKeys;

/// A question that a follower sends to the leader about the leader's state at a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyQuestion {
    /// A question about hashes or records.
    Records(reconcile::Question),
    /// Asks for the outlines (hashes of the values) of the records with these keys in this table.
    Outlines(String, Vec<Bytes>),
    /// Asks for the bytes of the state that is stored outside of the records, from this offset on.
    State(u64),
}

/// The leader's answer. Each variant answers the [`CopyQuestion`] variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyAnswer {
    /// Hashes or records.
    Records(reconcile::Answer),
    /// The outlines for the first few requested keys; `None` for a key without a record.
    Outlines(Vec<Option<OutlinedRecord>>),
    /// The next bytes of the state; empty once all bytes were sent.
    State(Bytes),
}

/// Describes a record by hashes, so that replicas can compare the record without sending its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutlinedRecord {
    /// What this record adds to the summary of its table (the sums over the table's records, such
    /// as their checksums).
    summary: Summary,
    outline: Outline,
}

impl OutlinedRecord {
    fn read(view: &View, table: &str, key: &[u8]) -> Result<Option<Self>, StoreError> {
        let Some(record) = view.record(table, key)? else { return Ok(None) };
        Ok(Some(Self { summary: Summary::of(key, &record), outline: Outline::of(&record.value) }))
    }
}

/// The tables of the hosted classes at a checkpoint that has failed because some objects can't be
/// pickled. Each such object has an empty record. A partial checkpoint is never written to a store,
/// because these objects would be lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialCheckpoint {
    /// The tables of all hosted classes.
    pub tables: Tables,
    /// What has changed since the last complete checkpoint.
    pub changes: NamedChanges,
}

/// A piece of work for the store's thread. The work concerns the checkpoint at `index`.
#[derive(Debug)]
pub struct Job {
    pub(crate) index: u64,
    pub(crate) task: Box<Task>,
}

#[derive(Debug)]
pub(crate) enum Task {
    /// Open a view of the tables for followers to read: of the given checkpoint that lacks unsaved
    /// objects, or else of the last stored checkpoint.
    Share(Option<PartialCheckpoint>),
    /// Answer a question of that follower.
    Answer(ReplicaId, Box<Reference>, CopyQuestion),
    /// Open a view of the tables for this replica's own use: of the given checkpoint that lacks
    /// unsaved objects, or else of the last stored checkpoint.
    Open(Option<PartialCheckpoint>),
    /// Continue a comparison or repair, with the leader's answer if a question was asked.
    Advance(Walk, Option<CopyAnswer>),
}

/// The result of a [`Job`].
#[derive(Debug)]
pub struct FinishedJob {
    pub(crate) index: u64,
    pub(crate) result: Result<Box<TaskResult>, ReconcileError>,
}

/// The result of a [`Task`]. The variants are in the same order as the variants of `Task`.
#[derive(Debug)]
pub(crate) enum TaskResult {
    Shared(Option<Head>),
    Answered(ReplicaId, Reference, CopyAnswer),
    Opened(View),
    Advanced(WalkStep),
}

/// A comparison or a repair in progress. Both go through the leader's state in many short jobs.
#[derive(Debug)]
pub(crate) enum Walk {
    Comparison(Box<Comparison>),
    Repair(Box<Repair>),
}

/// The result of one job of a comparison or repair.
#[derive(Debug)]
pub(crate) enum WalkStep {
    /// More local work remains, so another job must follow.
    Busy(Walk),
    /// The follower must send this question to the leader, and continue with the answer.
    Ask(Walk, CopyQuestion),
    /// The comparison has ended. The listed records differ from the leader's; the list may be empty.
    Compared(Vec<DifferentRecord>, Tolerated),
    /// The repair has built this checkpoint. Writing it gives the store the leader's state.
    Patched(Checkpoint),
    /// The repair from a partial checkpoint, which lacks the objects that can't be pickled, has
    /// ended. These changes give the worker the leader's objects.
    PatchedPartly(NamedChanges),
}

impl Job {
    pub(crate) fn new(index: u64, task: Task) -> Self {
        Self { index, task: Box::new(task) }
    }

    /// Runs the job. The stored checkpoint stays unchanged: a job writes at most to drafts, which
    /// are tables that are not yet part of the store's state.
    #[must_use]
    pub fn run(self, store: &Store) -> FinishedJob {
        FinishedJob { index: self.index, result: self.task.run(self.index, store).map(Box::new) }
    }
}

impl Task {
    fn run(self, index: u64, store: &Store) -> Result<TaskResult, ReconcileError> {
        Ok(match self {
            Self::Share(None) => TaskResult::Shared(store.head()?),
            Self::Share(Some(PartialCheckpoint { tables, changes })) => {
                let view = store.preview(tables, &changes)?;
                TaskResult::Shared(Some(Head { index, term: 0, state: Bytes::new(), view }))
            }
            Self::Answer(follower, mut reference, question) => {
                let answer = reference.answer(&question)?;
                TaskResult::Answered(follower, *reference, answer)
            }
            Self::Open(Some(PartialCheckpoint { tables, changes })) => {
                TaskResult::Opened(store.preview(tables, &changes)?)
            }
            Self::Open(None) => TaskResult::Opened(match store.head()? {
                Some(head) => head.view,
                None => store.view(Tables::new())?,
            }),
            Self::Advance(Walk::Comparison(comparison), answer) => {
                TaskResult::Advanced(comparison.advance(answer)?)
            }
            Self::Advance(Walk::Repair(repair), answer) => {
                TaskResult::Advanced(repair.advance(answer, store)?)
            }
        })
    }
}
