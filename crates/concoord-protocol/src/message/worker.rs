//! The messages between a replica and its worker.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::call::{CallId, ObjectName, Outcome};
use crate::code::{Code, Sources, UpgradeId};
use crate::error::ExternalError;
use crate::version::Version;

/// A request of a replica to its worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToWorker {
    /// Load these classes and create the default object, of the first class. [`FromWorker::Loaded`]
    /// or [`FromWorker::NotLoaded`] follows.
    Load {
        /// The names, as `module.Class`.
        classes: Vec<String>,
        /// The files to import them from; `None` to use those of this host.
        sources: Option<Sources>,
    },
    /// Run these calls of one log entry in order. [`FromWorker::Done`] follows.
    Apply {
        /// The index of the entry.
        index: u64,
        /// The time of the entry, milliseconds since 1970.
        time_ms: u64,
        /// The [log time](crate::object::Step::clock_ms) of the entry. Timers that are due fire
        /// before the calls.
        clock_ms: u64,
        /// The cluster version at the entry.
        version: Version,
        /// The calls.
        calls: Vec<HostedCall>,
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
    },
    /// Write a snapshot of the present state to the pipe whose descriptor comes with this.
    /// [`FromWorker::Snapshot`] with this number follows. Later calls don't wait for it.
    Snapshot(u64),
    /// Restore the snapshot in the pipe whose descriptor comes with this. [`FromWorker::Restored`]
    /// follows.
    Restore,
    /// Create a checkpoint: write a snapshot as for [`ToWorker::Snapshot`], and restore it at once.
    /// So sets iterate as they do on a replica that starts from this snapshot.
    /// [`FromWorker::Checkpointed`] follows, and later calls wait for it. Then
    /// [`FromWorker::Snapshot`] follows. The version is that of the cluster.
    Checkpoint(u64, Version),
    /// As [`ToWorker::Restore`], for a snapshot that other code has written: also call
    /// `__concoord_migrate__` of each object.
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
    /// with the name of its field. Since version 2.
    Export(u64),
}

/// A call or another step for the worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostedCall {
    /// The number that the replica has assigned. Numbers increase while the worker runs.
    pub number: u64,
    /// The id of the call.
    pub call: CallId,
    /// See [`Call::thread`](crate::call::Call::thread).
    pub thread: u64,
    /// The object. It is created by its first call.
    pub object: ObjectName,
    /// The method, or one of those that no client can call: [`STEPS`], [`REMOVE`].
    pub method: String,
    /// The encoded arguments.
    pub arguments: Bytes,
}

/// Method of a [`HostedCall`]: the session of the call has ended. Release what it holds, and end
/// the wait of its parked calls.
pub const LOST: &str = "__concoordlost__";

/// Method of a [`HostedCall`]: cancel the call, which may be parked.
pub const CANCEL: &str = "__concoordcancel__";

/// Method that deletes the object. Its parked calls raise `ObjectRemovedError`. Clients may call it
/// too, except for the default object.
pub const REMOVE: &str = "__concoordremove__";

/// Method of a [`HostedCall`]: fire the timers that are due.
pub const WAKE: &str = "__concoordwake__";

/// Method of a [`HostedCall`]: replaces a step that all replicas skip, since it crashed their
/// workers.
pub const SKIPPED: &str = "__concoordskipped__";

/// The methods that only replicas may call.
pub const STEPS: [&str; 4] = [LOST, CANCEL, WAKE, SKIPPED];

/// The progress of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepProgress {
    /// The call with this number has ended.
    Ended(u64, Outcome),
    /// The call with this number is parked.
    Parked(u64),
    /// The call with this number has ended another call, which was parked.
    Woken(u64, CallId, Outcome),
}

impl StepProgress {
    /// Returns the number of the step that has caused this.
    #[must_use]
    pub const fn number(&self) -> u64 {
        match self {
            Self::Ended(number, _) | Self::Parked(number) | Self::Woken(number, ..) => *number,
        }
    }

    /// Whether nothing more follows for this number.
    #[must_use]
    pub const fn is_last(&self) -> bool {
        !matches!(self, Self::Woken(..))
    }
}

/// A message of the worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromWorker {
    /// The classes are loaded. Their interfaces are in the requested order.
    Loaded(Code),
    /// The classes can't be loaded. The text is the reason, for operators.
    NotLoaded(String),
    /// The progress of these steps, in order. Calls that a step has ended come before its own end.
    Done {
        /// The progress.
        done: Vec<StepProgress>,
        /// The log time at which the next timer fires.
        wake_at: Option<u64>,
    },
    /// The snapshot with this number is written, or the reason why it is not.
    Snapshot(u64, Result<Written, ExternalError>),
    /// The snapshot is restored, or the reason why it is not.
    Restored(Result<(), ExternalError>),
    /// The checkpoint with this number is complete, or the reason why the state has not changed.
    Checkpointed(u64, Result<(), ExternalError>),
}

/// A snapshot that the worker has written to its pipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The size in bytes.
    pub bytes: u64,
    /// Whether the state contains sets. After a restore these may iterate in another order.
    pub has_sets: bool,
}
