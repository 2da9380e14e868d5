//! What the threads of the storage send to each other, and to the replica.

use std::io;

use concoord_core::format::durable::{Persist, Record, Snapshot};

use super::file_io::Segment;

/// The progress of requests to the storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageEvent {
    /// Every [`Persist`] up to that number is persisted.
    Persisted(u64),
    /// The snapshot at that index is persisted, or the reason why not. It can be requested again.
    Saved(u64, Result<(), String>),
    /// The records of the segment that was to be read, or the reason why there are none.
    Read(Result<Vec<Record>, String>),
    /// The disk is full, or file descriptors or memory have run out. The operation is tried again
    /// every second. The reason is a sentence for operators.
    Full(String),
    /// The operation that reported [`Self::Full`] has succeeded.
    SpaceAvailable,
    /// The disk failed. Pending requests get no answer: whether their data is persisted is unknown,
    /// and another attempt would not find out. The reason is a sentence for operators.
    Failed(String),
}

/// Requests to the log writer, and answers of the other two threads.
#[derive(Debug)]
pub(super) enum ToLogWriter {
    Persist(Persist),
    Save(Snapshot),
    /// Read the segment with the entry at this index.
    Read(u64),
    /// The requested segment exists.
    Created(ReadySegment),
    /// The snapshot at this index is persisted. A [`Persist`] waits for it.
    Stored(u64),
    /// The snapshot at this index is persisted, and older ones are deleted. The segments that it
    /// covers can be deleted, too.
    Truncate(u64),
    /// The store has the checkpoint at this index.
    Checkpointed(u64),
    /// The disk is full. The other thread tries again.
    Full(io::Error),
    /// The other thread failed for another reason, and the log writer must stop.
    Failed(String),
    Stop,
}

/// A segment that exists and is not used yet.
#[derive(Debug)]
pub(super) struct ReadySegment {
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) file: Segment,
}

/// Requests to the segment allocator.
#[derive(Debug)]
pub(super) enum ToSegmentAllocator {
    /// Create a segment with this number and this size in bytes.
    Create(u64, u64),
    /// Delete these segments.
    Delete(Vec<u64>),
}

/// Requests to the snapshot writer.
#[derive(Debug)]
pub(super) enum ToSnapshotWriter {
    /// Write a snapshot for [`StorageEvent::Saved`]. If this fails, it is not tried again.
    Save(Snapshot),
    /// Write a snapshot that the log writer waits for.
    Store(Snapshot),
    /// Delete the snapshots before this index, and the log entries that they cover.
    DeleteBefore(u64),
}
