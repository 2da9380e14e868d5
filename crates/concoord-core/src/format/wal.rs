//! The write-ahead log: the format in which a durable replica stores its log on disk.
//!
//! # Problem
//!
//! A replica must not lose a vote or an entry that it has acknowledged, even if the power fails
//! while it writes. If the log ends with invalid bytes after a restart, there are two cases:
//!
//! - A *torn tail*: the last write was interrupted. Nothing of it was acknowledged, so the log
//!   simply ends before it.
//! - *Damage*: acknowledged data has changed or disappeared. The replica must not start, since it
//!   could vote twice in a term or lose committed entries.
//!
//! # Format
//!
//! The log is a sequence of *segments*. A segment is a file of fixed size that is filled with zeros
//! before it is used. Its first block identifies the segment and contains the position at which the
//! previous segment ended. After it follow *batches*. A batch contains the records of one write and
//! one sync, and starts at a block boundary.
//!
//! ```text
//! log-7  │ start │ batch ······ │ batch │ batch ··· │ 0 0 0 0 0 0 │
//!        0       4096                                             size of the segment
//! ```
//!
//! # Invariants
//!
//! 1. A batch is written only after everything before it was synced. So if a valid batch or a later
//!    segment follows invalid bytes, these bytes were valid once: the log is damaged. If nothing
//!    follows, they are a torn tail.
//! 2. No block is written twice. After a torn tail, the log continues in a new segment, which
//!    contains the position where the valid part ended.
//! 3. The first batch of a segment starts with the latest hard state, so earlier segments can be
//!    deleted.
//!
//! # Writing
//!
//! 1. [`WalWriter::needs`] returns whether the records need a new segment. The server creates and
//!    syncs it, and then calls [`WalWriter::begin`].
//! 2. [`WalWriter::write`] encodes the records as a batch. They are persisted as soon as the server
//!    has written and synced it.
//! 3. When the log is idle, the server writes an empty batch, a *mark*. By invariant 1 it proves
//!    that the last records were synced. Without it, damage to them would look like a torn tail.
//! 4. After a snapshot was persisted, [`WalWriter::cut`] returns the segments that can be deleted.
//!
//! # Reading
//!
//! [`Scan`] reads all segments in order. It returns the records and the end of the log, or
//! [`ScanError::Damaged`].
//!
//! This module accesses no files. `docs/design/storage.md` describes how the server does.

mod layout;
mod scan;
#[cfg(test)]
mod tests;
mod writer;

use std::fmt;

use concoord_protocol::view::ReplicaId;

pub use self::layout::BLOCK;
pub use self::scan::{End, Log, Scan, ScanError, Void};
pub use self::writer::{Next, WalWriter};

/// The version of the format.
pub const VERSION: u32 = 1;

/// Identifies the data folder. Segments of other folders are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Folder {
    /// The replica.
    pub replica: ReplicaId,
    /// A random number that never leaves the replica. It is part of the checksums, so a client
    /// can't send bytes that look like a valid batch.
    pub data: u64,
}

/// A position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The number of the segment. Segments are numbered from 1.
    pub segment: u64,
    /// Bytes from the start of the segment.
    pub offset: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "log-{}, byte {}", self.segment, self.offset)
    }
}
