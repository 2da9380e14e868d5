//! The work on records for a comparison or a repair. `replica::health::copies` describes the protocol.
//!
//! It reads and writes the store, so the replica does none of it. It passes a [`Job`] to the thread of
//! the store, and gets it back with its result. Each job is short, so that checkpoints need not wait.
//!
//! | at | owner | work |
//! | --- | --- | --- |
//! | the leader | `Reference` | answers the questions of one follower |
//! | a follower | `Comparison` | finds the objects that have other values |
//! | a follower | `Repair` | collects the checkpoint that makes its state the leader's |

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

/// What a follower asks about the state of the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyQuestion {
    /// A question about hashes or records.
    Records(reconcile::Question),
    /// Return the outlines of these records of that table.
    Outlines(String, Vec<Bytes>),
    /// Return the part of the state that is no record, from this offset on.
    State(u64),
}

/// The answer to the [`CopyQuestion`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyAnswer {
    /// Hashes or records.
    Records(reconcile::Answer),
    /// The outlines for the first few keys; `None` for an absent record.
    Outlines(Vec<Option<OutlinedRecord>>),
    /// The next bytes; none at the end.
    State(Bytes),
}

/// A record, with the outline of its value in place of the bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutlinedRecord {
    /// What it adds to the summary of its table.
    summary: Summary,
    outline: Outline,
}

impl OutlinedRecord {
    fn read(view: &View, table: &str, key: &[u8]) -> Result<Option<Self>, StoreError> {
        let Some(record) = view.record(table, key)? else { return Ok(None) };
        Ok(Some(Self { summary: Summary::of(key, &record), outline: Outline::of(&record.value) }))
    }
}

/// The hosted tables at a checkpoint that has failed, since some objects can't be pickled. Each of those has an
/// empty record. No store gets this: the objects would be lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialCheckpoint {
    /// The tables of all hosted classes.
    pub tables: Tables,
    /// What has changed since the last complete checkpoint.
    pub changes: NamedChanges,
}

/// Work for the thread of the store, about the checkpoint at an index.
#[derive(Debug)]
pub struct Job {
    pub(crate) index: u64,
    pub(crate) task: Box<Task>,
}

#[derive(Debug)]
pub(crate) enum Task {
    /// Open this checkpoint or else the last stored one, for followers.
    Share(Option<PartialCheckpoint>),
    /// Answer a question of that follower.
    Answer(ReplicaId, Box<Reference>, CopyQuestion),
    /// Open the tables of this checkpoint or else the last stored one, for this replica.
    Open(Option<PartialCheckpoint>),
    /// Take the answer to the last question, if there was one, and continue.
    Advance(Walk, Option<CopyAnswer>),
}

/// The result of a [`Job`].
#[derive(Debug)]
pub struct FinishedJob {
    pub(crate) index: u64,
    pub(crate) result: Result<Box<TaskResult>, ReconcileError>,
}

/// The result of the [`Task`] at the same position.
#[derive(Debug)]
pub(crate) enum TaskResult {
    Shared(Option<Head>),
    Answered(ReplicaId, Reference, CopyAnswer),
    Opened(View),
    Advanced(WalkStep),
}

/// A follower's way through the state of the leader.
#[derive(Debug)]
pub(crate) enum Walk {
    Comparison(Box<Comparison>),
    Repair(Box<Repair>),
}

/// How a walk continues.
#[derive(Debug)]
pub(crate) enum WalkStep {
    /// It has more to do.
    Busy(Walk),
    /// It needs the answer to this.
    Ask(Walk, CopyQuestion),
    /// These records have other values. There may be none.
    Compared(Vec<DifferentRecord>, Tolerated),
    /// This checkpoint gives the store the state of the leader.
    Patched(Checkpoint),
    /// These changes give the worker the objects of the leader's partial checkpoint.
    PatchedPartly(NamedChanges),
}

impl Job {
    pub(crate) fn new(index: u64, task: Task) -> Self {
        Self { index, task: Box::new(task) }
    }

    /// Does the work. It changes at most drafts.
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
