//! The errors of a replica. Their texts are for operators.

#![expect(missing_docs, reason = "the text of each variant describes it")]

use std::convert::Infallible;

use concoord_protocol::address::Address;
use concoord_protocol::code::UpgradeError;
use concoord_protocol::error::ExternalError;
use concoord_protocol::version::{STEPS_FROM_2_X, UnsupportedVersion};
use concoord_store::StoreError;
use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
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
        "{0} runs release 2.x of ConCoord, so this replica stops. If this replica ran 2.x before, that \
         release can still use its data folder. {STEPS_FROM_2_X}"
    )]
    OlderPeer(Address),
    #[error(
        "the cluster of {0} still runs, and has had a replica at this address, so a new cluster here \
         would answer its clients. To join it, add `-b {0}`. To start another cluster, stop that one, \
         or choose another port"
    )]
    AddressOfOtherCluster(Address),
    #[error("the persisted view contains no voter: `concoord rebuild` sets the data folder aside")]
    NoVoter,
    #[error("entry {0} can't be decoded: {why}", why = why_undecodable(.1))]
    InvalidEntry(u64, PostcardError),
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
    #[error("the snapshot can't be read: {}", why_undecodable(.0))]
    InvalidState(PostcardError),
    #[error("the state can't be read: {}", why_undecodable(.0))]
    InvalidObject(PostcardError),
    #[error("the state can't be read: The original data was not well encoded")]
    InvalidItems,
    #[error("the state has more fields than its type: bring the removed field back")]
    LostField,
    #[error("the snapshot of a witness can't be read: {}", why_undecodable(.0))]
    InvalidView(PostcardError),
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
    #[error("entry {0} can't be read: {why}", why = why_undecodable(.1))]
    InvalidChange(u64, PostcardError),
    #[error("a view can't be read: {}", why_undecodable(.0))]
    InvalidView(PostcardError),
}

/// Why postcard can't decode some bytes.
pub type PostcardError = DeserializerError<UnexpectedEnd, Infallible>;

/// A restore into a running cluster raises the text of a [`RestoreError`], and its replay must raise
/// the same. So these texts never change, whatever the library calls its errors.
const fn why_undecodable(error: &PostcardError) -> &'static str {
    let DeserializerError::Decode(error) = error else {
        return if matches!(error, DeserializerError::Custom(_)) {
            "Serde Deserialization Error"
        } else {
            "This is a feature that PostCard will never implement"
        };
    };
    match error {
        DecodeError::Pop(_) => "Hit the end of buffer, expected more data",
        DecodeError::BadVarint => {
            "Found a varint that didn't terminate. Is the usize too big for this platform?"
        }
        DecodeError::BadBool => "Found a bool that wasn't 0 or 1",
        DecodeError::BadOption => "Found an Option discriminant that wasn't 0 or 1",
        DecodeError::BadUtf8 => "Tried to parse invalid utf-8",
        DecodeError::BadChar => "Found an invalid unicode char",
        _ => "The original data was not well encoded",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> String {
        RestoreError::InvalidObject(postcard::from_bytes::<T>(bytes).err().unwrap()).to_string()
    }

    #[test]
    fn undecodable_state_has_the_texts_of_stored_replies() {
        for (text, why) in [
            (text::<u32>(&[0x80]), "Hit the end of buffer, expected more data"),
            (text::<bool>(&[2]), "Found a bool that wasn't 0 or 1"),
            (text::<Option<u8>>(&[2]), "Found an Option discriminant that wasn't 0 or 1"),
            (text::<String>(&[1, 0xff]), "Tried to parse invalid utf-8"),
            (text::<char>(&[1, 0xff]), "Found an invalid unicode char"),
            (text::<Result<u8, u8>>(&[2, 0]), "Serde Deserialization Error"),
        ] {
            assert_eq!(text, format!("the state can't be read: {why}"));
        }
    }
}
