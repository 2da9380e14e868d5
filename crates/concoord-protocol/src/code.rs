//! The code of the hosted classes. It is part of the replicated state, so the log determines which
//! code runs each call. The module `upgrades` describes how it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use crate::address::Address;
use crate::error::ExternalError;
use crate::fingerprint::{Fingerprint, RULE};
use crate::interface::Interface;
use crate::value::Value;
use crate::worker::Salt;

/// The note of all code from release 3.0 on. Without it, `None` in any attribute leaves an object out of
/// an index.
pub const INDEX_ENTRIES: &str = "concoord/notes/index_entries.py";

/// Source files by their relative paths, such as `shop/rules.py`. Their total size is at most
/// [`SOURCE_BYTES_MAX`](crate::limits::SOURCE_BYTES_MAX).
pub type Sources = BTreeMap<String, Bytes>;

/// The file with the former names of classes of values and exceptions. `concoord upgrade --rename` adds it
/// to the sources, from version 4 on. Each line has the form `# old.Name=new.Name`.
pub const FORMER_NAMES: &str = "concoord/former_names.py";

/// The folder of the *ready-made* classes among the sources: those that come with ConCoord, such as `Jobs`.
pub const READY_MADE_FOLDER: &str = "concoord/object/";

/// One version of the hosted classes. It is empty in a cluster that has only built-in objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Code {
    /// The hosted classes, in the order in which workers load them.
    pub interfaces: Vec<Interface>,
    /// Identifies the sources, and the Python and packages that each host must provide.
    pub fingerprint: Fingerprint,
    /// The files from which workers import the classes, and their [notes](crate::code_notes).
    pub sources: Sources,
}

impl Code {
    /// Returns the names of the classes, each as `module.Class`.
    #[must_use]
    pub fn classes(&self) -> Vec<String> {
        self.interfaces.iter().map(|interface| interface.class.clone()).collect()
    }

    /// Returns whether the code has a class with this name.
    #[must_use]
    pub fn has(&self, class: &str) -> bool {
        self.interfaces.iter().any(|interface| interface.class == class)
    }

    /// Returns whether a class is *absent*: the source files no longer define it, but its records
    /// are kept. This needs version 5. See `concoord/_host/code/absent_classes.py`.
    #[must_use]
    pub fn is_absent(&self, class: &str) -> bool {
        self.fingerprint.get(&format!("class {class} is absent")).is_some()
    }

    /// Returns the source files of the [ready-made classes](READY_MADE_FOLDER).
    pub fn ready_made_files(&self) -> impl Iterator<Item = (&String, &Bytes)> {
        self.sources.iter().filter(|(file, _)| file.starts_with(READY_MADE_FOLDER))
    }

    /// Returns the present name for each of the [`FORMER_NAMES`].
    #[must_use]
    pub fn renamed_values(&self) -> BTreeMap<&str, &str> {
        let text = self.sources.get(FORMER_NAMES).and_then(|it| str::from_utf8(it).ok());
        let lines = text.into_iter().flat_map(str::lines);
        lines.filter_map(|line| line.strip_prefix("# ")?.split_once('=')).collect()
    }

    /// Returns whether there is nothing to load, and so no worker.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.interfaces.is_empty() && self.fingerprint.is_empty()
    }

    /// Returns a hash of the interfaces, the fingerprint and the sources.
    #[must_use]
    pub fn digest(&self) -> u64 {
        xxh3_64(&postcard::to_vec(self).expect("encoding into memory can't fail"))
    }

    /// Encodes the code as an argument or a result.
    #[must_use]
    pub fn to_value(&self) -> Value {
        to_value(self)
    }

    /// Decodes the result of [`Code::to_value`]; `None` for any other value.
    #[must_use]
    pub fn from_value(value: &Value) -> Option<Self> {
        from_value(value)
    }
}

/// Identifies an upgrade: the number of the step that began it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeId(pub u64);

/// The conversion of all hosted objects to new code. Its result depends only on these fields, the
/// objects and the cluster version, so it is the same on all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    /// The id of the upgrade. It seeds the random numbers of the migration.
    pub id: UpgradeId,
    /// The time at which the upgrade began, milliseconds since 1970.
    pub time_ms: u64,
    /// The log time at which it began.
    pub clock_ms: u64,
    /// The new code.
    pub code: Arc<Code>,
    /// How long the migration may take.
    pub timeout: Duration,
    /// What happens to the classes.
    pub changes: ClassChanges,
    /// A state of version 3 encodes these after the rest.
    #[serde(skip)]
    pub options: UpgradeOptions,
    /// By how much operators had set the time back. It is decoded from the state, which has it anyway.
    #[serde(skip)]
    pub rewound_ms: u64,
    /// The salt when the upgrade began. A state of version 5 encodes it after the rest.
    #[serde(skip)]
    pub salt: Option<Salt>,
}

/// How an upgrade runs. Anything but the default needs version 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeOptions {
    /// Whether the result is discarded.
    pub is_rehearsal: bool,
    /// Whether it undoes the last upgrade.
    pub direction: Direction,
    /// The bytes of records that the fullest disk has the space to copy, and its member.
    pub copy_limit: Option<(u64, Address)>,
    /// Makes the upgrade a *conversion*, for which no replica needs a worker with the old code. This
    /// needs version 5, whose requests and states encode it after the rest.
    #[serde(skip)]
    pub conversion: Option<Repeats>,
}

/// What a conversion may run again with the new code. A replica converts its last checkpoint, and then
/// runs the steps that follow that checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Repeats {
    /// Nothing. A voter still runs the old code, and the replicas take a last checkpoint from it.
    Nothing,
    /// Timers and the ends of sessions, unless they may have answered a waiting call.
    Timers,
    /// All steps, although clients may have got other answers from the old code.
    Calls,
}

impl Repeats {
    /// The option of `concoord upgrade` that allows [`Self::Calls`]. A replica names the option if it
    /// needs that permission, and the command recognizes such a refusal by the name.
    pub const CALLS_OPTION: &str = "--repeat-calls";
}

/// Whether an upgrade undoes the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// It does not.
    #[default]
    Forward,
    /// It drops new fields that have their defaults, and fails if anything else would be lost.
    Rollback,
    /// It drops all new fields.
    ForcedRollback,
    /// It does not, but it drops the stored values for which the new code has no place. This needs
    /// version 5.
    DroppingValues,
    /// It does not, and it replaces only the [ready-made classes](READY_MADE_FOLDER). The leader begins
    /// such an upgrade itself, and a rollback ignores it. This needs version 6.
    Renewal,
}

impl Direction {
    /// Returns whether the upgrade undoes the last one.
    #[must_use]
    pub const fn is_rollback(self) -> bool {
        matches!(self, Self::Rollback | Self::ForcedRollback)
    }
}

/// What a rollback returns to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousCode {
    /// The code before the last upgrade.
    pub code: Arc<Code>,
    /// The [new names](ClassChanges::renamed) that this upgrade has given.
    pub renamed: BTreeMap<String, String>,
}

impl PreviousCode {
    /// Encodes it as a result.
    #[must_use]
    pub fn to_value(&self) -> Value {
        to_value(self)
    }

    /// Decodes the result of [`PreviousCode::to_value`]; `None` for any other value.
    #[must_use]
    pub fn from_value(value: &Value) -> Option<Self> {
        from_value(value)
    }
}

/// What an upgrade does to the classes, besides replacing the code. A hosted class is added by
/// being in the new code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassChanges {
    /// Embedded classes to add, or to give this interface.
    pub embedded: Vec<Interface>,
    /// The new name for each of these hosted classes. The new code has the class under that name.
    pub renamed: BTreeMap<String, String>,
    /// Classes to remove, and former names to give up.
    pub removed: BTreeSet<String>,
    /// Whether the objects of removed classes are deleted. If not, they must have none.
    pub deletes_objects: bool,
    /// The [digest](Code::digest) of the code that the request was made for. If the cluster has other
    /// code by now, it refuses the request, which might undo another operator's upgrade.
    pub replaces: Option<u64>,
}

impl ClassChanges {
    /// Returns the classes of the old code whose objects are migrated, unless they are spared.
    #[must_use]
    pub fn migrated_classes(&self, old: &Code, new: &Code) -> Vec<String> {
        // Each class may store values of any module. Only additions are sure to change no value.
        let has_changed = changed_parts(old, new).next().is_some()
            || old.sources.get(INDEX_ENTRIES) != new.sources.get(INDEX_ENTRIES);
        let mut classes = old.classes();
        classes.retain(|class| !self.removed.contains(class) && !new.is_absent(class));
        // The records of a class that returns may be from any earlier code.
        classes.retain(|it| has_changed || self.renamed.contains_key(it) || old.is_absent(it));
        classes
    }

    /// Returns the subset of [`Self::migrated_classes`] that can skip the migration ("be spared")
    /// if the types in their records are unchanged. This applies from cluster version 3 on.
    #[must_use]
    pub fn sparable_classes(&self, old: &Code, new: &Code) -> Vec<String> {
        // Another release of a package may store the same types differently.
        let is_switch =
            |name| !old.sources.contains_key(name) && new.fingerprint.get(name).is_some();
        let has_switch = changed_parts(old, new).any(is_switch);
        let mut classes = self.migrated_classes(old, new);
        classes.retain(|class| !has_switch && !self.renamed.contains_key(class));
        classes.retain(|class| !old.is_absent(class));
        classes
    }
}

/// Returns the files and packages of the old code that the new one lacks, or has in another version.
fn changed_parts<'a>(old: &'a Code, new: &'a Code) -> impl Iterator<Item = &'a str> {
    old.fingerprint.differing(&new.fingerprint).into_iter().filter(|name| {
        // A new former name may revive stand-ins.
        let is_old = old.fingerprint.get(name).is_some() || *name == FORMER_NAMES;
        is_old && *name != RULE && !name.starts_with("class ")
    })
}

pub(crate) fn to_value(message: &impl Serialize) -> Value {
    Value::Bytes(postcard::to_vec(message).expect("encoding into memory can't fail"))
}

pub(crate) fn from_value<T: DeserializeOwned>(value: &Value) -> Option<T> {
    let Value::Bytes(bytes) = value else { return None };
    postcard::from_bytes(bytes).ok()
}

/// Why an upgrade was refused or aborted. The cluster continues with its old code.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the text of each variant describes it")]
pub enum UpgradeError {
    #[error("the request does not contain code for the classes of this cluster")]
    InvalidRequest,
    #[error("another upgrade is in progress: wait until it has ended")]
    InProgress,
    #[error("the upgrade failed on {0}: {1}")]
    MigrationFailed(Address, ExternalError),
    #[error("{0} did not migrate its objects in time: raise --timeout")]
    TimedOut(Address),
    #[error("an upgrade needs a majority of the replicas with objects: see `concoord status`")]
    NoMajority,
    #[error("too many calls waited for the upgrade: try again under less load")]
    TooManyCalls,
    #[error("the operator has cancelled the upgrade, or has lost the connection")]
    Cancelled,
    #[error("the cluster has just switched to a new release of ConCoord: repeat the command")]
    VersionRaised,
    #[error("the request would lose {0}, which may have just been added: repeat the command")]
    ClassLost(String),
    #[error("{0} has objects ({1}): remove them first, or add --delete-objects")]
    HasObjects(String, u64),
    #[error("{0} can't be removed: it is no hosted or embedded class of this cluster")]
    NotRemovable(String),
    #[error("{0} can't be renamed: it is no hosted class of this cluster")]
    NotRenamable(String),
    #[error("another class has the name {0}")]
    NameInUse(String),
    #[error(
        "{name} is a former name of {class}, and clients may still use it: choose another name, or \
         first give that one up with --remove {name}"
    )]
    FormerName { name: String, class: String },
    #[error(
        "another upgrade has just changed the code: make sure that your files contain that change, \
         then repeat the command"
    )]
    Overtaken,
    #[error("it was only a rehearsal, and found no problem")]
    Rehearsed,
    #[error("an upgrade needs most of the voters with objects, but these can't take part:\n{0}")]
    TooFewAble(String),
}
