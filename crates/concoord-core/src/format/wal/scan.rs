//! Reads the log after a restart, and distinguishes a torn tail from damage.

use super::layout::{BLOCK, BatchHeader, Start, read_records};
use super::{Folder, Position, VERSION};
use crate::format::durable::Record;

/// Why a log can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanError {
    /// Persisted data has changed or disappeared.
    #[error("the log is damaged ({at}): {flaw}")]
    Damaged {
        /// The position of the damage.
        at: Position,
        /// A description of the damage.
        flaw: &'static str,
    },
    /// A segment is missing.
    #[error("log-{0} is missing")]
    Missing(u64),
    /// The segment belongs to another folder, or its file was renamed.
    #[error("log-{0} does not belong to this folder: it was copied here or renamed")]
    Foreign(u64),
    /// A later version of the program wrote the segment.
    #[error("log-{segment} is of format {version}, this program reads {VERSION}")]
    Newer {
        /// The number of the segment.
        segment: u64,
        /// The version of its format.
        version: u32,
    },
}

/// The content of the log on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// The records, in order.
    pub records: Vec<Record>,
    /// The numbers of the segments, with the number of records in each.
    pub segments: Vec<(u64, usize)>,
    /// The end of the log; `None` if it has no segment yet.
    pub end: Option<End>,
    /// Consecutive segments after the end. They never contained persisted data. Before the log
    /// continues, they must be deleted, the last one first. The first may be kept and used next, if
    /// it is blank.
    pub void: Vec<Void>,
}

/// The end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// The position after the last valid batch.
    pub at: Position,
    /// The size of the last segment in bytes.
    pub size: u64,
    /// The length of the torn tail in bytes. 0 if only zeros follow.
    pub torn: u64,
    /// Whether the log ends with a mark, so that damage to the last records would be detected.
    pub marked: bool,
}

/// A segment that never contained persisted data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Void {
    /// The number of the segment.
    pub segment: u64,
    /// The size in bytes.
    pub size: u64,
    /// Whether it contains only zeros, so that it can be used.
    pub blank: bool,
}

/// Reads a log, segment by segment.
#[derive(Debug)]
pub struct Scan {
    folder: Folder,
    log: Log,
    /// The latest segment. It is added to `log` only when the next one is read, which contains the
    /// position where this one ended.
    last: Option<ScannedSegment>,
}

#[derive(Debug)]
struct ScannedSegment {
    number: u64,
    size: u64,
    records: Vec<Record>,
    /// For each batch, the position after it and the number of records up to there.
    ends: Vec<(u64, usize)>,
    torn: u64,
}

impl Scan {
    /// Creates a scan that has read nothing yet.
    #[must_use]
    pub fn new(folder: Folder) -> Self {
        Self { folder, log: Log::default(), last: None }
    }

    /// Reads a segment. Segments must be read in the order of their numbers.
    ///
    /// # Errors
    /// If this segment or the previous one is damaged, missing or not part of this log.
    pub fn segment(&mut self, number: u64, bytes: &[u8]) -> Result<(), ScanError> {
        let Some(start) = Start::read(bytes) else {
            return self.without_start(number, bytes);
        };
        let segment = number;
        if start.version != VERSION {
            return Err(ScanError::Newer { segment, version: start.version });
        }
        if start.folder != self.folder || start.number != number {
            return Err(ScanError::Foreign(number));
        }
        if (bytes.len() as u64) < start.size {
            let flaw = "the file is shorter than when it was created";
            return Err(damaged(number, bytes.len() as u64, flaw));
        }
        // This segment was started, so everything before it was persisted.
        if let Some(void) = self.log.void.first() {
            return Err(damaged(void.segment, 0, "a later segment was written after this one"));
        }
        let read = self.batches(number, bytes)?;
        let end = self.check_last(number, start.previous)?;
        if read.ends.is_empty() && start.previous.is_some() {
            // A crash interrupted the write of the first block and the first batch, which contains
            // the hard state. So the segment counts as not started. The previous segment must
            // exist: it is deleted only after the first batch was persisted.
            if self.last.is_none() {
                return Err(damaged(number, read.end(), PERSISTED_DATA_IS_MISSING));
            }
            return self.void(number, bytes);
        }
        // The previous segment may have had a torn tail that is valid by now. Ignore it, as the
        // replica did when it continued in this segment.
        if let (Some(mut last), Some(end)) = (self.last.take(), end) {
            last.truncate(end);
            self.add(last);
        }
        self.last = Some(read);
        Ok(())
    }

    /// Returns the records of a single segment. Later records may have made some of them void.
    ///
    /// # Errors
    /// If the segment is damaged.
    pub fn records(folder: Folder, number: u64, bytes: &[u8]) -> Result<Vec<Record>, ScanError> {
        Ok(Self::new(folder).batches(number, bytes)?.records)
    }

    /// Returns the log, after all segments were read.
    #[must_use]
    pub fn finish(mut self) -> Log {
        if let Some(last) = self.last.take() {
            self.log.end = Some(End {
                at: Position { segment: last.number, offset: last.end() },
                size: last.size,
                torn: last.torn,
                marked: last.is_marked(),
            });
            self.add(last);
        }
        self.log
    }

    /// Handles a segment without a valid first block. This block and the first batch are written
    /// together, so only a second batch proves that they were persisted.
    fn without_start(&mut self, number: u64, bytes: &[u8]) -> Result<(), ScanError> {
        if self.has_batch(number, 2 * BLOCK, bytes) {
            return Err(damaged(number, 0, "the first block has changed"));
        }
        self.void(number, bytes)
    }

    /// Records that the segment never contained persisted data.
    fn void(&mut self, number: u64, bytes: &[u8]) -> Result<(), ScanError> {
        let last = self.last.as_ref().map_or(0, |last| last.number);
        let next = last + self.log.void.len() as u64 + 1;
        if number != next {
            return Err(ScanError::Missing(next));
        }
        let blank = written_length(bytes) == 0;
        self.log.void.push(Void { segment: number, size: bytes.len() as u64, blank });
        Ok(())
    }

    /// Checks the previous segment against its end as stored in segment `number`. Returns this end,
    /// or
    /// `None` for the first segment.
    fn check_last(
        &self,
        number: u64,
        previous: Option<Position>,
    ) -> Result<Option<u64>, ScanError> {
        let Some(last) = &self.last else { return Ok(None) };
        let Some(end) = previous.filter(|end| end.segment == last.number) else {
            return Err(ScanError::Missing(previous.map_or(number - 1, |end| end.segment)));
        };
        if end.offset > last.end() {
            return Err(damaged(last.number, last.end(), PERSISTED_DATA_IS_MISSING));
        }
        Ok(Some(end.offset))
    }

    fn add(&mut self, mut segment: ScannedSegment) {
        self.log.segments.push((segment.number, segment.records.len()));
        self.log.records.append(&mut segment.records);
    }

    /// Reads the valid batches of a segment, and checks that nothing valid follows them.
    fn batches(&self, number: u64, bytes: &[u8]) -> Result<ScannedSegment, ScanError> {
        let size = bytes.len() as u64;
        let mut read =
            ScannedSegment { number, size, records: Vec::new(), ends: Vec::new(), torn: 0 };
        loop {
            let at = Position { segment: number, offset: read.end() };
            let header = BatchHeader::read(self.folder, at, bytes);
            let batch = header.and_then(|header| Some((header, header.body(at.offset, bytes)?)));
            let Some((header, body)) = batch else {
                break;
            };
            if read_records(body, &mut read.records).is_none() {
                return Err(damaged(number, at.offset, "a batch contains an invalid record"));
            }
            read.ends.push((at.offset + header.size() as u64, read.records.len()));
        }
        let end = usize::try_from(read.end()).unwrap_or(usize::MAX);
        if self.has_batch(number, end + BLOCK, bytes) {
            return Err(damaged(number, read.end(), PERSISTED_DATA_IS_MISSING));
        }
        read.torn = written_length(bytes.get(end..).unwrap_or_default()) as u64;
        Ok(read)
    }

    /// Returns whether a batch starts at `from` or later. By invariant 1 of the log, everything
    /// before such a batch was persisted.
    fn has_batch(&self, segment: u64, from: usize, bytes: &[u8]) -> bool {
        (from..bytes.len()).step_by(BLOCK).any(|offset| {
            let at = Position { segment, offset: offset as u64 };
            BatchHeader::read(self.folder, at, bytes).is_some()
        })
    }
}

impl ScannedSegment {
    /// Returns the position after the last batch.
    fn end(&self) -> u64 {
        self.ends.last().map_or(BLOCK as u64, |(end, _)| *end)
    }

    /// Returns whether the last batch is a mark, which has no records.
    fn is_marked(&self) -> bool {
        let mut records = self.ends.iter().rev().map(|(_, records)| *records);
        records.next().unwrap_or(0) == records.next().unwrap_or(0)
    }

    /// Deletes the batches after `end`.
    fn truncate(&mut self, end: u64) {
        while self.ends.pop_if(|(batch, _)| *batch > end).is_some() {}
        self.records.truncate(self.ends.last().map_or(0, |(_, records)| *records));
    }
}

/// Returns the length without trailing zeros.
fn written_length(mut bytes: &[u8]) -> usize {
    // Most of a segment is often blank, and whole blocks are quicker to compare.
    while let Some(rest) = bytes.strip_suffix(&[0; BLOCK]) {
        bytes = rest;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

const PERSISTED_DATA_IS_MISSING: &str = "persisted data is missing";

const fn damaged(segment: u64, offset: u64, flaw: &'static str) -> ScanError {
    ScanError::Damaged { at: Position { segment, offset }, flaw }
}
