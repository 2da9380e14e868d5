//! Finds the records in which a *copy* of some tables differs from their *original* in another store,
//! and makes the copy equal.
//!
//! The copy asks, and the original answers. Both read a view, so their stores may change meanwhile.
//!
//! 1. [`Search`] asks for the hashes of ranges of keys, and divides each range whose hash differs from
//!    its own. A hundred differences in a million records take about 200 kB. Each side reads the table
//!    once. If the copy suspects certain keys, it asks only for their hashes.
//! 2. [`Patch`] asks for the records that the search has found, and collects them as changes.
//!
//! # Invariants
//!
//! - Each question, each answer and the work for them has a limit, however large the tables are.
//! - The original compares a table that it has read whole with its summary. So it passes on no table
//!   that has lost a write.
//! - A patch is complete only if it gives the copy the summaries of the original.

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

/// A question or an answer ends with the item that exceeds so many bytes.
pub const MESSAGE_BYTES: usize = 256 << 10;

/// The original reads at most about so many records for one answer.
const READ_RECORDS: usize = 32 << 10;

/// The original reads at most about so many bytes for one answer.
pub const READ_BYTES: usize = 16 << 20;

/// What a copy asks about a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    table: String,
    subject: Subject,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Subject {
    /// Divide these spans into ranges.
    Ranges(Vec<Span>),
    /// Return the hashes of these records.
    Hashes(Vec<Bytes>),
    /// Return these records, and the first one from this offset of its value on.
    Records(Vec<Bytes>, u64),
}

/// The answer for the first few items of a question.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer(Content);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Content {
    Ranges(Vec<Division>),
    /// An absent record has the hash 0.
    Hashes(Vec<u64>),
    Records(Vec<Option<Piece>>),
}

/// The keys from `start` on that are less than `stop`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    start: Bytes,
    /// `None` for the end of the table.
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

/// How finely a span is divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Level {
    /// The span is the rest of the table.
    Coarse,
    Fine,
    Single,
}

impl Level {
    /// Returns how many records a range has at most.
    const fn records(self) -> usize {
        match self {
            Self::Coarse => 1024,
            Self::Fine => 32,
            Self::Single => 1,
        }
    }
}

/// The consecutive ranges of a span.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Division {
    ranges: Vec<Range>,
    /// Whether the span has no further record. Only the last division of an answer may be incomplete.
    is_complete: bool,
}

/// The records after the previous range, up to a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Range {
    last: Bytes,
    /// The sum of their hashes.
    #[serde(with = "postcard::fixint::le")]
    hash: u64,
}

/// A record, or a part of a large one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Piece {
    version: u64,
    bytes: Bytes,
    is_last: bool,
}

/// Why a search or a patch can't continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReconcileError {
    /// The answer does not fit the question.
    #[error("the other replica has sent an invalid answer")]
    InvalidAnswer,
    /// The store of the copy has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// By how much the hashes in one summary exceed those in another. Offsets of single records add up to
/// the offset of their table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offset {
    digest: u64,
    checksums: u64,
}

impl Offset {
    /// Returns the offset of a copy from its original.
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

/// Returns the first keys, as many as fit into a message.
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
