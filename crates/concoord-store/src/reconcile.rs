//! Compares tables in two stores, and repairs one side without transferring whole tables. The
//! *original* is the side that counts as correct. The *copy* is the side that is made equal to it.
//!
//! The copy sends questions, and the original answers them. Each side reads from a fixed view of
//! its store, so both stores may be written meanwhile.
//!
//! 1. [`Search`] finds the keys whose records differ. It asks the original for the hashes of ranges
//!    of keys, and subdivides each range whose hash differs from the copy's hash. Each side reads
//!    the table once, and finding a hundred differences among a million records transfers about 200
//!    kB. If only certain keys can differ, the search asks only for the hashes of their records.
//! 2. [`Patch`] fetches the differing records from the original, and collects them as changes for
//!    the copy.
//!
//! # Invariants
//!
//! - The size of each question and answer, and the work to produce it, is limited, however large
//!   the tables are.
//! - After the original has read a whole table, it checks the records against the table's
//!   [`Summary`], which has their checksums. So a table that has lost a write is not passed on.
//! - A patch completes only if it gives each table of the copy the same summary as the original.

mod original;
mod patch;
mod search;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use self::original::Original;
pub use self::patch::{Patch, Patching};
pub use self::search::{Search, Searching};
use crate::backend::{Record, StoreError};
use crate::table::Summary;

/// The approximate size limit of a question or an answer. No further item is added once a message
/// has reached this many bytes.
pub const MESSAGE_BYTES: usize = 256 << 10;

/// To limit the work for one answer, the answering store stops after it has read about this many
/// records.
const READ_RECORDS: usize = 32 << 10;

/// To limit the work for one answer, the answering store stops after it has read about this many
/// bytes.
pub const READ_BYTES: usize = 16 << 20;

/// A request about one table, from the store that is being compared or repaired (the copy) to the
/// store that counts as correct (the original).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    table: String,
    subject: Subject,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Subject {
    /// Asks the store that counts as correct to divide each of these spans of keys into smaller
    /// ranges, and to return a hash for each range.
    Ranges(Vec<Span>),
    /// Asks for the hash of the record with each of these keys.
    Hashes(Vec<Bytes>),
    /// Asks for the records with these keys. The number is how many bytes of the first record's
    /// value have already arrived, so the answer continues from there.
    Records(Vec<Bytes>, u64),
}

/// The answer to a [`Question`], from the store that counts as correct. To limit its size, the
/// answer may cover only the first items of the question. The asking store then asks again for the
/// rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer(Content);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Content {
    Ranges(Vec<Division>),
    /// The hash of each requested record, or 0 if the record does not exist.
    Hashes(Vec<u64>),
    Records(Vec<Option<Piece>>),
}

/// A range of keys that still has to be compared: from `start` (inclusive) to `stop` (exclusive).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    start: Bytes,
    /// `None` if the span extends to the end of the table.
    stop: Option<Bytes>,
    level: Level,
}

impl Span {
    fn ends_before(&self, key: &[u8]) -> bool {
        self.stop.as_ref().is_some_and(|stop| **stop <= *key)
    }

    fn bytes(&self) -> usize {
        self.start.len() + self.stop.as_ref().map_or(0, Bytes::len) + size_of::<u64>()
    }
}

/// The size of the ranges into which a span of keys is divided. A range whose hashes differ is
/// divided again at the next finer level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Level {
    /// The first level, with the largest ranges. A span of this level extends to the end of the
    /// table.
    Coarse,
    Fine,
    Single,
}

impl Level {
    /// Returns the maximum number of records in one range at this level.
    const fn records(self) -> usize {
        match self {
            Self::Coarse => 1024,
            Self::Fine => 32,
            Self::Single => 1,
        }
    }
}

/// The answering store's result for one span of keys: the consecutive ranges into which it has
/// divided the span.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Division {
    ranges: Vec<Range>,
    /// Whether `ranges` covers all records of the span. It is false if the answer has reached its
    /// limit first, which can happen only in the last division of an answer.
    is_complete: bool,
}

/// A run of consecutive records of the store that counts as correct. It begins after the previous
/// range, and ends with the key `last`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Range {
    last: Bytes,
    /// The sum of the hashes of all records in the range.
    #[serde(with = "postcard::fixint::le")]
    hash: u64,
}

/// A record in an answer. A large record is sent as several pieces, in consecutive answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Piece {
    version: u64,
    bytes: Bytes,
    is_last: bool,
}

/// Why the search for differing records, or the fetching of these records, can't continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReconcileError {
    /// The other replica's answer does not match the question that was asked.
    #[error("the other replica has sent an invalid answer")]
    InvalidAnswer,
    /// Reading or writing the local store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The difference between the checksums of two versions of a table: the sums in one [`Summary`]
/// minus the sums in the other.
///
/// A summary adds up the hashes of its records. So the offsets that single differing records cause
/// add up to the offset of the whole table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offset {
    digest: u64,
    checksums: u64,
}

impl Offset {
    /// Returns the checksums of `copy` minus the checksums of `original`.
    #[must_use]
    pub const fn between(copy: &Summary, original: &Summary) -> Self {
        Self {
            digest: copy.digest.wrapping_sub(original.digest),
            checksums: copy.checksums.wrapping_sub(original.checksums),
        }
    }
}

impl std::iter::Sum for Offset {
    fn sum<I: Iterator<Item = Self>>(offsets: I) -> Self {
        offsets.fold(Self::default(), |sum, offset| Self {
            digest: sum.digest.wrapping_add(offset.digest),
            checksums: sum.checksums.wrapping_add(offset.checksums),
        })
    }
}

/// Returns as many keys from the beginning of `keys` as fit into one question.
pub fn first_keys<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Vec<Bytes> {
    let mut first = Vec::new();
    let mut bytes = 0;
    for key in keys {
        if bytes > MESSAGE_BYTES / 4 {
            break;
        }
        bytes += key.len() + size_of::<u64>();
        first.push(key.clone());
    }
    first
}

fn hash(key: &[u8], record: &Record) -> u64 {
    xxh3_64_with_seed(key, record.version.rotate_left(32) ^ u64::from(record.checksum))
}
