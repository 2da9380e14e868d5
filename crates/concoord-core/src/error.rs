//! The errors of a replica. Their texts are for operators.

#![expect(missing_docs, reason = "the text of each variant describes it")]

use concoord_protocol::address::Address;
use concoord_protocol::code::UpgradeError;
use concoord_protocol::error::ExternalError;
use concoord_protocol::version::UnsupportedVersion;
use concoord_store::StoreError;
use thiserror::Error;

/// Why a replica can't start or continue.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FatalError {
    #[error("a witness starts no cluster: name a replica to join")]
    WitnessWithoutCluster,
    #[error("{0} belongs to another cluster than the cluster that this replica began to join")]
    OtherCluster(Address),
    #[error("{0} refuses this replica: {1}")]
    Refused(Address, ExternalError),
    #[error(
        "{0} runs an older release of ConCoord at a cluster version below 4, so this replica stops. The \
         release that this replica ran before can still use its data folder: start that release again. \
         Finish the move to release 2.3 on all replicas (from 2.0 or 2.1, by way of 2.2), and start 2.4 once \
         `concoord members` shows cluster version 4. If all replicas have data folders, you can instead \
         stop them all, and start them with 2.4. If the others run 2.4 already, update {0}"
    )]
    OlderPeer(Address),
    #[error("the persisted view contains no voter: `concoord rebuild` sets the data folder aside")]
    NoVoter,
    #[error("entry {0} can't be decoded: {1}")]
    InvalidEntry(u64, postcard::Error),
    #[error("this replica can't host the cluster's objects: {0}")]
    WorkerRestore(ExternalError),
    #[error("{0}; this replica stops")]
    Store(StoreError),
    #[error(
        "{0}; this replica stops. `concoord rebuild` sets the data folder aside: then start the \
         replica with -b, or restore a backup if it was the only one"
    )]
    StoreDamaged(StoreError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Class(#[from] MissingClass),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error(transparent)]
    Version(#[from] UnsupportedVersion),
}

/// Why a snapshot, or an object in it, can't be restored.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RestoreError {
    #[error("the snapshot can't be read: {0}")]
    InvalidState(postcard::Error),
    #[error("the state can't be read: {0}")]
    InvalidObject(postcard::Error),
    #[error("the snapshot of a witness can't be read: {0}")]
    InvalidView(postcard::Error),
    #[error("{0}. `concoord rebuild` sets the data folder aside")]
    Store(#[from] StoreError),
    #[error("the snapshot contains an invalid view")]
    ImpossibleView,
    #[error("the snapshot contains an object without a name")]
    UnnamedObject,
    #[error(transparent)]
    Class(#[from] MissingClass),
    #[error("the classes don't fit the backup: {0}")]
    Classes(UpgradeError),
    #[error("the snapshot has no object: it belongs to a witness")]
    MembershipOnly,
    #[error("the snapshot contains objects, and a witness hosts none: start it without --witness")]
    ObjectsAtWitness,
    #[error(transparent)]
    Version(#[from] UnsupportedVersion),
}

/// What the program of a replica lacks to run an embedded class of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MissingClass {
    #[error("this replica lacks the class {0}: start a program that registers it")]
    Class(String),
    #[error(
        "the class {0} of this replica lacks the method {1}, or has it with other parameters: start \
         a program that has the cluster's version of it"
    )]
    Method(String, String),
}

/// Why the records on disk form no valid log.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReplayError {
    #[error(
        "the log ends at index {last}, but entries up to {committed} were committed: data is \
         missing; `concoord rebuild` sets the data folder aside"
    )]
    Truncated { last: u64, committed: u64 },
    #[error("the log lacks the entries between {last} and {next}")]
    Gap { last: u64, next: u64 },
    #[error("the log continues from a snapshot at {needed}, but the latest one is at {latest}")]
    MissingSnapshot { needed: u64, latest: u64 },
    #[error(
        "the log is damaged: Raft's saved state lacks its vote. `concoord rebuild` sets the data \
         folder aside: then start the replica with -b, or restore a backup if it was the only one"
    )]
    MissingVote,
    #[error("invalid index {index} or term {term} in the log")]
    InvalidPosition { index: u64, term: u64 },
    #[error("entry {0} can't be read: {1}")]
    InvalidChange(u64, postcard::Error),
    #[error("a view can't be read: {0}")]
    InvalidView(postcard::Error),
}
