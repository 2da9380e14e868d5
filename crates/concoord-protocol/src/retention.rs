//! What a cluster keeps of its past.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::call::ObjectName;
use crate::history::Position;

/// What a replica knows about that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// Its archive, if it has one.
    pub archive: Option<ArchiveStatus>,
    /// The age at which events are dropped, if there is one.
    pub events_keep: Option<Duration>,
}

/// The archive of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveStatus {
    /// Its URL.
    pub url: String,
    /// The time between two points.
    pub interval: Duration,
    /// The age of the oldest change that it lacks. Only the leader uploads, so the others have none.
    pub lag: Option<Duration>,
    /// Why the last attempt has failed, if it has.
    pub problem: Option<String>,
}

/// What the history of each replica must forget.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erasure {
    /// Is greater than that of each earlier erasure.
    pub number: u64,
    /// It concerns the records before this position.
    pub until: Position,
    /// The object, under each name that its class has had. `None` stands for the erasures before a
    /// snapshot: the state counts them, but must not keep their names.
    pub names: Option<Vec<ObjectName>>,
}

/// Objects whose erasure has taken effect. The backups in the data folder must lose them, too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erased {
    /// The cluster's time of the erasure, plus all by which operators have set that time back.
    pub monotonic_ms: u64,
    /// The objects, under each name that their classes have had.
    pub names: Vec<ObjectName>,
}
