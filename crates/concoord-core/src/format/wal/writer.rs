//! Encodes records as batches, and decides which segments can be deleted.

use std::collections::VecDeque;

use bytes::Bytes;
use concoord_protocol::limits::SEGMENT_BYTES;

use super::layout::{BLOCK, Start, batch_size, record_size, write_batch};
use super::{Folder, Log, Position};
use crate::format::durable::{Record, RecordKind};

/// Encodes what must be written, and tracks the end of the log and the content of its segments.
#[derive(Debug)]
pub struct WalWriter {
    folder: Folder,
    /// The position of the next batch.
    at: Position,
    /// The size of the current segment in bytes.
    size: u64,
    /// The least size of a new segment in bytes.
    size_min: u64,
    /// Set until the first block of the current segment was written: the end of the previous
    /// segment, if there is one.
    start: Option<Option<Position>>,
    segments: Segments,
}

/// A segment that must be created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Next {
    /// The number of the segment.
    pub segment: u64,
    /// The minimum size in bytes.
    pub bytes: u64,
}

impl WalWriter {
    /// Continues a log that [`Scan`](super::Scan) has read. After a torn tail, the next batch needs
    /// a new segment.
    #[must_use]
    pub fn new(folder: Folder, log: &Log) -> Self {
        let mut segments = Segments::default();
        let mut records = log.records.iter();
        for (segment, count) in &log.segments {
            segments.begin(*segment);
            for record in records.by_ref().take(*count) {
                segments.add(record);
            }
        }
        let (at, size) = match log.end {
            Some(end) if end.torn == 0 => (end.at, end.size),
            // A torn tail follows, so the rest of the segment can't be used.
            Some(end) => (end.at, end.at.offset),
            None => (Position { segment: 0, offset: 0 }, 0),
        };
        Self { folder, at, size, size_min: SEGMENT_BYTES, start: None, segments }
    }

    /// Sets the least size of new segments, in place of [`SEGMENT_BYTES`].
    pub const fn set_segment_bytes_min(&mut self, bytes: u64) {
        self.size_min = bytes;
    }

    /// Returns the number of the current segment; 0 if there is none yet.
    #[must_use]
    pub const fn segment(&self) -> u64 {
        self.at.segment
    }

    /// Returns the segment that must be created before these records can be written; `None` if they
    /// fit in the current one.
    #[must_use]
    pub fn needs(&self, records: &[Record]) -> Option<Next> {
        let room = self.size.saturating_sub(self.at.offset);
        let batch = batch_size(records.iter().map(record_size).sum());
        // A new segment has yet to get its first block.
        let start = if self.start.is_some() { self.start_size() } else { 0 };
        if (start + batch) as u64 <= room {
            return None;
        }
        let bytes = (self.start_size() + batch) as u64;
        Some(Next { segment: self.at.segment + 1, bytes: bytes.max(self.size_min) })
    }

    /// Returns the maximum number of bytes that [`WalWriter::write`] appends for these records.
    #[must_use]
    pub fn size(&self, records: &[Record]) -> usize {
        self.start_size() + batch_size(records.iter().map(record_size).sum())
    }

    /// Whether the current segment has [begun](Self::begin), and has no first block yet.
    #[must_use]
    pub const fn start_is_due(&self) -> bool {
        self.start.is_some()
    }

    #[cfg(test)]
    pub(super) fn latest_hard_state(&self) -> Option<Record> {
        self.segments.hard_state.clone()
    }

    /// Returns an upper bound of the bytes that precede the first records of a segment: its first
    /// block and the hard state.
    fn start_size(&self) -> usize {
        BLOCK
            + self
                .segments
                .hard_state
                .as_ref()
                .map_or(0, |hard_state| batch_size(record_size(hard_state)))
    }

    /// Whether a segment before the current one is still needed.
    #[must_use]
    pub fn has_older_segments(&self) -> bool {
        self.segments.list.len() > 1
    }

    /// Returns the number of the oldest segment that is still needed; 0 if there is none yet.
    #[must_use]
    pub fn first_segment(&self) -> u64 {
        self.segments.list.front().map_or(0, |segment| segment.number)
    }

    /// Returns the number of the segment with the entry at that index. The entry must still be on disk.
    #[must_use]
    pub fn segment_with(&self, index: u64) -> Option<u64> {
        let segment = self.segments.list.iter().find(|segment| segment.last >= index)?;
        Some(segment.number)
    }

    /// Makes the next batch need a new segment.
    pub const fn end_segment(&mut self) {
        self.size = self.at.offset;
    }

    /// Continues in the next segment, which has this size. It must contain only zeros and must have
    /// been synced.
    pub const fn begin(&mut self, bytes: u64) {
        let previous = self.at;
        self.start = Some(if previous.segment > 0 { Some(previous) } else { None });
        self.at = Position { segment: previous.segment + 1, offset: 0 };
        self.size = bytes;
    }

    /// Appends a batch with these records to `to`. Returns the position at which it must be
    /// written. It consists of whole blocks, and must be synced before the next write. Without
    /// records, the batch is a mark: by invariant 1 of the log, it proves that everything before it
    /// was synced.
    ///
    /// # Panics
    /// If the records [need](Self::needs) a new segment.
    pub fn write(&mut self, records: &[Record], to: &mut Vec<u8>) -> Position {
        assert!(self.needs(records).is_none(), "the current segment has no room");
        let from = to.len();
        let at = self.at;
        let mut carried = None;
        if let Some(previous) = self.start.take() {
            Start::new(self.folder, at.segment, self.size, previous).write(to);
            self.at.offset += BLOCK as u64;
            self.segments.begin(at.segment);
            // Repeat the hard state, so that earlier segments can be deleted.
            carried = self.segments.hard_state.clone();
        }
        write_batch(self.folder, self.at, carried.iter().chain(records), to);
        for record in carried.iter().chain(records) {
            self.segments.add(record);
        }
        self.at.offset = at.offset + (to.len() - from) as u64;
        at
    }

    /// Returns the segments that are no longer needed after a snapshot at `index` was persisted and
    /// all batches were synced. They should be deleted in this order. The writer forgets them.
    pub fn cut(&mut self, index: u64) -> Vec<u64> {
        let Segments { list, hard_state_segment, .. } = &mut self.segments;
        let first_needed = list.iter().position(|segment| {
            segment.last_needed() > index || segment.number == *hard_state_segment
        });
        // The log continues in the last segment.
        let last = list.len().saturating_sub(1);
        let cut = first_needed.unwrap_or(last).min(last);
        list.drain(..cut).map(|segment| segment.number).collect()
    }
}

/// What the segments contain, as far as it decides when they can be deleted.
#[derive(Debug, Default)]
struct Segments {
    list: VecDeque<Segment>,
    /// The latest hard state.
    hard_state: Option<Record>,
    /// The number of the segment that contains it. This is not always the last one: a crash may
    /// have interrupted the first write to a segment.
    hard_state_segment: u64,
}

#[derive(Debug)]
struct Segment {
    number: u64,
    /// The index of the last entry in this segment that no later record has made void.
    last: u64,
    /// If the replica continued alone after an entry in this segment, the index after that entry. A
    /// snapshot at the entry itself may have been taken before, so only a snapshot at this index or
    /// later contains the change.
    alone: u64,
}

impl Segment {
    /// Returns the index at which a snapshot replaces the segment.
    fn last_needed(&self) -> u64 {
        self.last.max(self.alone)
    }
}

impl Segments {
    fn begin(&mut self, number: u64) {
        self.list.push_back(Segment { number, last: 0, alone: 0 });
    }

    /// Tracks a record that was added to the last segment.
    fn add(&mut self, record: &Record) {
        if matches!(record.kind, RecordKind::HardState | RecordKind::Alone) {
            self.hard_state_segment = self.list.back().map_or(0, |segment| segment.number);
        }
        match record.kind {
            RecordKind::Entry | RecordKind::Change => self.end_at(record.index),
            RecordKind::Restored => {
                // The snapshot replaces everything before.
                for segment in &mut self.list {
                    segment.last = 0;
                    segment.alone = 0;
                }
                self.end_at(record.index);
            }
            RecordKind::HardState => self.hard_state = Some(record.clone()),
            RecordKind::Alone => {
                if let Some(segment) = self.list.back_mut() {
                    segment.alone = record.index.saturating_add(1);
                }
                // The record also sets the hard state: its term, and no vote.
                let payload = Bytes::from_static(&[0; 8]);
                self.hard_state = Some(Record { kind: RecordKind::HardState, payload, ..*record });
            }
        }
    }

    /// Records that the log now ends at `index`. Earlier entries from `index` on are void.
    fn end_at(&mut self, index: u64) {
        let mut segments = self.list.iter_mut().rev();
        if let Some(current) = segments.next() {
            current.last = index;
        }
        for earlier in segments {
            earlier.last = earlier.last.min(index.saturating_sub(1));
        }
    }
}
