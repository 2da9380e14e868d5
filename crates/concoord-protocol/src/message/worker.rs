//! The messages between a replica and its worker.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::activity::WorkerReport;
use crate::call::{CallId, EncodedOrigin, Guard, ObjectName, Outcome, SessionId};
use crate::classes::ClassList;
use crate::code::{Code, Direction, Sources, UpgradeId};
use crate::error::ExternalError;
use crate::operation::Operation;
use crate::platform::Platform;
use crate::state_part::StatePart;
use crate::unit::{Block, SkippedUnit};
use crate::version::Version;
use crate::worker::Salt;

/// Names a snapshot that a worker writes: who needs it, and the number that this one gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SnapshotId {
    /// For the core: for the disk, a peer or a backup. It numbers these like its calls.
    Core(u64),
    /// For a worker with other code.
    Export(u64),
}

/// The size of the cache of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheLimit {
    /// Bytes, which the worker estimates from the sizes of the records.
    Bytes(u64),
    /// A number of objects, for tests.
    Objects(u64),
}

impl CacheLimit {
    /// Returns the default size of the worker's cache for a replica that may use `bytes` of memory:
    /// an eighth of that memory, and at most 1 GiB. With more, calls would wait too long for a
    /// fork, or for the growth of the cache's table.
    #[must_use]
    pub fn for_memory(bytes: u64) -> Self {
        Self::Bytes((bytes / 8).min(1 << 30))
    }
}

impl Default for CacheLimit {
    fn default() -> Self {
        Self::Bytes(128 << 20)
    }
}

/// A request of a replica to its worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToWorker {
    /// Load these classes. [`FromWorker::Loaded`] or [`FromWorker::NotLoaded`] follows. The socket
    /// through which the worker reads the store comes with this.
    Load {
        /// The names, as `module.Class`.
        classes: Vec<String>,
        /// The source files to import the classes from; `None` to use the files on this host.
        sources: Option<Sources>,
        /// The default class of the cluster. If it is the first of `classes`, the worker starts with
        /// an object of it.
        default_class: String,
        /// How much memory the objects may take that the store has as well.
        cache: CacheLimit,
    },
    /// Run these calls of one log entry in order. [`FromWorker::Done`] follows.
    Apply {
        /// The index of the entry.
        index: u64,
        /// The time of the entry, milliseconds since 1970.
        time_ms: u64,
        /// The log time of the entry. Timers that are due fire
        /// before the calls.
        clock_ms: u64,
        /// The cluster version at the entry.
        version: Version,
        /// The calls.
        calls: Vec<HostedCall>,
        /// By how much operators have set the time back so far.
        rewound_ms: u64,
        /// The last salt in the log, up to this entry.
        salt: Option<Salt>,
    },
    /// Run these calls, which only read. [`FromWorker::Done`] follows.
    Read {
        /// The time of the state, milliseconds since 1970. A worker that has started from a
        /// snapshot does not know it.
        time_ms: u64,
        /// The cluster version.
        version: Version,
        /// The calls.
        calls: Vec<HostedCall>,
        /// By how much operators have set the time back so far.
        rewound_ms: u64,
    },
    /// Write a snapshot of the present state to the pipe whose descriptor comes with this.
    /// [`FromWorker::Snapshot`] with this id follows. Later calls don't wait for it.
    Snapshot(SnapshotId),
    /// Restore the snapshot in the pipe whose descriptor comes with this. [`FromWorker::Restored`]
    /// follows.
    Restore,
    /// Create a checkpoint: write a snapshot as for [`ToWorker::Snapshot`], and restore it at once.
    /// So sets iterate as they do on a replica that starts from this snapshot.
    /// [`FromWorker::Checkpointed`] follows, and later calls wait for it. Then
    /// [`FromWorker::Snapshot`] follows. The version is that of the cluster.
    Checkpoint(SnapshotId, Version),
    /// As [`ToWorker::Restore`], for a snapshot that other code has written: also call
    /// `__concoord_migrate__` of each object. An empty snapshot has no objects.
    Migrate {
        /// The id of the upgrade. See [`Migration`](crate::code::Migration).
        id: UpgradeId,
        /// The time, milliseconds since 1970.
        time_ms: u64,
        /// The log time.
        clock_ms: u64,
        /// The cluster version.
        version: Version,
    },
    /// As [`ToWorker::Snapshot`], for a worker with other code: each value of an object is written
    /// with the name of its field.
    Export(SnapshotId),
    /// Drop all objects: the store has them from now on. [`FromWorker::Restored`] follows.
    Open,
    /// Create the checkpoint with this number: write the records that have changed since the last
    /// complete one to the pipe whose descriptor comes with this. The worker answers as it does for
    /// [`ToWorker::Checkpoint`].
    SaveChanges(u64, Version),
    /// The store has the checkpoints up to this number. Nothing follows.
    Stored(u64),
    /// As [`ToWorker::Export`], for the last records of some objects.
    ExportPage(SnapshotId, ExportPage),
    /// As [`ToWorker::Migrate`], for what [`ToWorker::ExportPage`] has written. It replaces only the
    /// objects of that page.
    MigratePage {
        /// The id of the upgrade.
        id: UpgradeId,
        /// The time, milliseconds since 1970.
        time_ms: u64,
        /// The log time.
        clock_ms: u64,
        /// The cluster version.
        version: Version,
        /// By how much operators have set the time back so far.
        rewound_ms: u64,
        /// The salt when the upgrade began.
        salt: Option<Salt>,
    },
    /// From now on, write each [mark](crate::unit::Mark) to the end of the file whose descriptor comes
    /// with this, and send [`FromWorker::Slow`] and [`FromWorker::Report`].
    Observe {
        /// The time of a step above which it is slow.
        slow_step: Duration,
        /// The time of a unit above which a report names it.
        slow_unit: Duration,
    },
    /// Skip these units of the later step or checkpoint with this number. Nothing follows.
    Skip(u64, Vec<SkippedUnit>),
    /// Read what other code has exported for [`TablePart::Types`]. [`FromWorker::Restored`] follows,
    /// with the reason if the table needs a migration.
    CompareTypes(Version),
    /// The replicas compare their copies at the later checkpoint with this number. If an object can't be
    /// saved there, write the changes all the same, with an empty record for that object. Nothing follows.
    Compared(u64),
    /// The next piece of the encoded changes of the last checkpoint. Apply them after the last piece, which
    /// is empty. [`FromWorker::Done`] then tells when the next timer is due, and [`FromWorker::Patched`] follows.
    Patch(Bytes),
    /// The next patch has all changes that the store lacks. Undo the others with it. This has no answer.
    Revert,
}

/// The first byte of the key of an object in the table of its class. Its name follows.
pub const OBJECT_KEY: &[u8] = b"o";

/// The first byte of the key that says when the first timer of an object is due. That time follows as
/// eight bytes in big-endian order, and then the name of the object.
pub const DUE_KEY: &[u8] = b"d";

/// A timer of `call_at` is due at this number plus its milliseconds since 1970. Lower due times are log
/// times.
pub const WALL_CLOCK: u64 = 1 << 63;
/// The key of the list of the types in such a table.
pub const TYPES_KEY: &[u8] = b"t";
/// That list, if the table may contain any type.
pub const UNKNOWN_TYPES: &str = "unknown";

/// What a worker exports of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TablePart {
    /// The objects and items with these keys. One without a record is exported as deleted.
    Records(Vec<Bytes>),
    /// Only the header: the objects of all classes are migrated, and change no more.
    End,
    /// What the code says about this list of types.
    Types(Bytes),
}

/// Some objects of one class that a worker must export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportPage {
    /// The class.
    pub class: String,
    /// The part of its table.
    pub part: TablePart,
    /// See [`ClassChanges::renamed`](crate::code::ClassChanges::renamed).
    pub renamed: BTreeMap<String, String>,
    /// The direction of the upgrade.
    pub direction: Direction,
    /// The cluster version.
    pub version: Version,
}

/// A step or a read for the worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostedCall {
    /// The number that the replica has assigned. Numbers increase while the worker runs.
    pub number: u64,
    /// The least fencing token that the step may issue: its number in the cluster. 0 for a read.
    pub first_token: u64,
    /// Whether the replica keeps a history, and so needs [`StepProgress::Noted`].
    pub wants_notes: bool,
    /// What the worker must do.
    pub step: HostedStep,
}

/// What a worker does with its objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostedStep {
    /// Run a method. Create the object first if it does not exist.
    Call(MethodCall),
    /// Create the object with these arguments, unless it exists.
    Create(MethodCall),
    /// Delete the object. Its parked calls raise `ObjectRemovedError`.
    Remove(ObjectName),
    /// An upgrade has deleted the objects of this class. End their parked calls in the same way.
    RemoveClass(String),
    /// Release what this session holds, and end the wait of its parked calls.
    EndSession(SessionId),
    /// Cancel this call, which may be parked.
    Cancel(CallId),
    /// Fire the timers that are due, and continue the work that ended sessions have left.
    Wake,
    /// Stands for a step that all replicas skip, since it crashed their workers.
    Skipped,
    /// As [`HostedStep::Remove`], for a client. The result is whether the object existed.
    Delete(MethodCall),
    /// Answer an operation that needs to know which objects exist.
    Query(MethodCall, Box<Query>),
    /// As [`HostedStep::Call`] or [`HostedStep::Create`], by the method of the call. A call that
    /// would create its object does not run, and gets this outcome.
    WithoutCreation(MethodCall, Box<Outcome>),
    /// As [`HostedStep::Skipped`], for [`HostedStep::EndSession`] with its session, or for
    /// [`HostedStep::Wake`]. The worker must still end the session, and find the hook that crashes it.
    SkippedSweep(Option<SessionId>),
    /// Run the steps of these calls as one, all or none. The call has only an id and a method.
    Transaction(MethodCall, Vec<Self>),
    /// As [`HostedStep::Wake`], but fire at most this many of the due timers that earlier log
    /// entries have left unfired.
    Fire(u32),
    /// Replace the blocks.
    SetBlocks(Vec<Block>),
}

/// The result of an operation, as far as the replica knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The outcome if the object of the call exists, and the one if it does not.
    Describe(Outcome, Outcome),
    /// At most this many names of objects, as a list of pairs of class and name.
    Names(Vec<Listed>, usize),
    /// This list, with the numbers of hosted objects.
    Classes(ClassList),
    /// The result of [`Operation::GetSchemas`].
    Schemas,
    /// A part of the state of the object, or the outcome if it does not exist. The number is
    /// the time at which the clock of the log would have been 0, in milliseconds since 1970.
    State(StatePart, Outcome, i64),
    /// As [`Query::Describe`], but the worker adds the timers, holders and waiters. The number is
    /// that of [`Query::State`].
    Waits(Outcome, Outcome, i64),
    /// The result of [`Operation::ListHeldHosted`], whose sessions the replica then names.
    Held(Option<ObjectName>),
    /// The result of [`Operation::ListFailedTimers`].
    FailedTimers(Option<ObjectName>),
    /// The result of [`Operation::HasCascade`].
    HasCascade,
}

/// A part of a list of names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listed {
    /// This name.
    Object(ObjectName),
    /// The names of a hosted class in order: those with this prefix, and after this name.
    Class(String, String, Option<String>),
}

/// The call of a client, as the worker gets it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MethodCall {
    /// The id of the call.
    pub id: CallId,
    /// See [`Call::thread`](crate::call::Call::thread).
    pub thread: u64,
    /// The object, with the present name of its class.
    pub object: ObjectName,
    /// The method.
    pub method: String,
    /// The encoded arguments.
    pub arguments: Bytes,
    /// The origin of the session.
    pub origin: EncodedOrigin,
    /// A guard that names a hosted object, with the present name of its class.
    pub guard: Option<Box<Guard>>,
}

impl MethodCall {
    /// Returns the bytes that the origin and the guard add.
    #[must_use]
    pub fn context_bytes(&self) -> usize {
        self.origin.as_bytes().len()
            + self.guard.as_ref().map_or(0, |guard| guard.object.name.len())
    }
}

impl HostedStep {
    /// Returns the call, if a client waits for this step.
    #[must_use]
    pub const fn call(&self) -> Option<&MethodCall> {
        if let Self::Call(call)
        | Self::Create(call)
        | Self::Delete(call)
        | Self::Query(call, _)
        | Self::WithoutCreation(call, _)
        | Self::Transaction(call, _) = self
        {
            Some(call)
        } else {
            None
        }
    }

    /// Returns the call if it runs a method of its object, or creates or deletes that.
    #[must_use]
    pub fn method_call(&self) -> Option<&MethodCall> {
        self.call().filter(|_| !matches!(self, Self::Query(..) | Self::Transaction(..)))
    }

    /// Returns the guard that the worker must check, to change it.
    pub fn guard_mut(&mut self) -> Option<&mut Guard> {
        if let Self::Call(call) | Self::Create(call) | Self::WithoutCreation(call, _) = self {
            call.guard.as_deref_mut()
        } else {
            None
        }
    }

    /// Returns the steps of a transaction, or else this step.
    #[must_use]
    pub fn parts(&self) -> &[Self] {
        if let Self::Transaction(_, parts) = self { parts } else { std::slice::from_ref(self) }
    }

    /// Returns the same as [`HostedStep::parts`], to change them.
    pub fn parts_mut(&mut self) -> &mut [Self] {
        if let Self::Transaction(_, parts) = self { parts } else { std::slice::from_mut(self) }
    }

    /// Returns the bytes of the arguments. For a transaction, that includes the rest of its calls.
    #[must_use]
    pub fn argument_bytes(&self) -> usize {
        let Self::Transaction(_, parts) = self else {
            return self.call().map_or(0, |call| call.arguments.len());
        };
        let size = |call: &MethodCall| {
            let words = call.object.class.len() + call.object.name.len() + call.method.len();
            size_of::<Self>() + words + call.context_bytes() + call.arguments.len()
        };
        parts.iter().filter_map(Self::call).map(size).sum()
    }

    /// Returns the object, if the step concerns a single one.
    #[must_use]
    pub fn object(&self) -> Option<&ObjectName> {
        if let Self::Remove(object) = self {
            return Some(object);
        }
        let has_many = matches!(self, Self::Transaction(..))
            || matches!(self, Self::Query(_, query) if !matches!(**query, Query::Describe(..) | Query::State(..) | Query::Waits(..) | Query::HasCascade));
        self.call().filter(|_| !has_many).map(|call| &call.object)
    }

    /// Returns the same as [`HostedStep::object`], to change it.
    pub fn object_mut(&mut self) -> Option<&mut ObjectName> {
        match self {
            Self::Call(MethodCall { object, .. })
            | Self::Create(MethodCall { object, .. })
            | Self::Delete(MethodCall { object, .. })
            | Self::WithoutCreation(MethodCall { object, .. }, _)
            | Self::Remove(object) => Some(object),
            Self::Query(call, query) => match **query {
                Query::Describe(..) | Query::State(..) | Query::Waits(..) | Query::HasCascade => {
                    Some(&mut call.object)
                }
                Query::Names(..)
                | Query::Classes(_)
                | Query::Schemas
                | Query::Held(_)
                | Query::FailedTimers(_) => None,
            },
            Self::RemoveClass(_)
            | Self::EndSession(_)
            | Self::Cancel(_)
            | Self::Wake
            | Self::Fire(_)
            | Self::SetBlocks(_)
            | Self::Skipped
            | Self::SkippedSweep(_)
            | Self::Transaction(..) => None,
        }
    }

    /// Returns the step that stands for this one if it is skipped.
    #[must_use]
    pub fn skipped(&self) -> Self {
        if let Self::EndSession(session) = self {
            return Self::SkippedSweep(Some(*session));
        }
        if *self == Self::Wake { Self::SkippedSweep(None) } else { Self::Skipped }
    }

    /// Whether this stands for a skipped step.
    #[must_use]
    pub const fn is_skipped(&self) -> bool {
        matches!(self, Self::Skipped | Self::SkippedSweep(_))
    }

    /// Returns an id and a name for the step. They seed its random numbers, and version 1 stores
    /// them, so they never change.
    #[must_use]
    pub fn label(&self) -> (CallId, &str) {
        let none = CallId::default();
        match self {
            Self::Call(call)
            | Self::Create(call)
            | Self::Delete(call)
            | Self::Query(call, _)
            | Self::WithoutCreation(call, _)
            | Self::Transaction(call, _) => (call.id, &call.method),
            Self::Remove(_) | Self::RemoveClass(_) => (none, Operation::Remove.method()),
            Self::EndSession(session) => (CallId { session: *session, ..none }, "__concoordlost__"),
            Self::Cancel(call) => (*call, "__concoordcancel__"),
            Self::Wake | Self::Fire(_) | Self::SetBlocks(_) => (none, "__concoordwake__"),
            Self::Skipped | Self::SkippedSweep(_) => (none, "__concoordskipped__"),
        }
    }
}

/// The progress of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepProgress {
    /// The call with this number has ended.
    Ended(u64, Outcome),
    /// The call with this number is parked.
    Parked(u64),
    /// The call with this number has ended another call, which was parked.
    Woken(u64, CallId, Outcome),
    /// The step with this number has published an event, or a timer or hook before it has.
    Emitted(u64, Box<Emitted>),
    /// The step with this number has these [notes](crate::history::Note) for the history. They are
    /// no part of its result, since other replicas may keep no history.
    Noted(u64, Bytes),
    /// The step with this number has skipped a timer or a hook.
    SkippedUnit(u64),
    /// The step with this number has removed these children of an erased object. They are erased, too.
    Erased(u64, Vec<ObjectName>),
    /// Due timers are still left unfired at the end of the step with this number.
    /// Replicas compare this like a result. From cluster version 5 on.
    TimersLeft(u64),
}

/// An event of a hosted object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Emitted {
    /// The object.
    pub object: ObjectName,
    /// The encoded value.
    pub value: Bytes,
    /// How many events the same call, timer or hook has published before. So the divergence check
    /// covers their order.
    pub place: u32,
}

impl StepProgress {
    /// Returns the number of the step that has caused this.
    #[must_use]
    pub const fn number(&self) -> u64 {
        match self {
            Self::Ended(number, _)
            | Self::Parked(number)
            | Self::SkippedUnit(number)
            | Self::TimersLeft(number)
            | Self::Woken(number, ..)
            | Self::Emitted(number, _)
            | Self::Erased(number, _)
            | Self::Noted(number, _) => *number,
        }
    }

    /// Whether nothing more follows for this number.
    #[must_use]
    pub const fn is_last(&self) -> bool {
        matches!(self, Self::Ended(..) | Self::Parked(_))
    }
}

/// A message of the worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromWorker {
    /// The classes are loaded.
    Loaded {
        /// Their code, with the interfaces in the requested order.
        code: Code,
        /// Warnings about methods, if the classes were loaded from the files on this host.
        warnings: Vec<String>,
        /// What results may depend on, besides the code.
        platform: Platform,
        /// Whether the worker's release has other [ready-made files](Code::ready_made_files) than the code.
        needs_renewal: bool,
    },
    /// The classes can't be loaded. The text is the reason, for operators.
    NotLoaded(String),
    /// The progress of these steps, in order. Calls that a step has ended come before its own end.
    Done {
        /// The progress.
        done: Vec<StepProgress>,
        /// The log time at which the next timer fires.
        wake_at: Option<u64>,
    },
    /// The snapshot with this id is written, or the reason why it is not.
    Snapshot(SnapshotId, Result<Written, ExternalError>),
    /// The snapshot is restored, or the reason why it is not.
    Restored(Result<(), ExternalError>),
    /// The checkpoint with this id is complete, or the reason why the state has not changed.
    Checkpointed(SnapshotId, Result<(), ExternalError>),
    /// The worker asks for a checkpoint, since many objects have changed.
    CheckpointDue,
    /// The step or read with this number was slow. Its progress comes next.
    Slow(u64),
    /// What the worker has done since its last report.
    Report(Box<WorkerReport>),
    /// It has applied a [`ToWorker::Patch`].
    Patched,
}

/// A snapshot that the worker has written to its pipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The size in bytes.
    pub bytes: u64,
    /// Whether the bytes are of no use, and the next checkpoint must write the objects: they contain
    /// sets, which may iterate in another order after a restore.
    pub has_sets: bool,
}
