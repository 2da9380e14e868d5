//! The answering side of a comparison of two stores: it reads the tables that count as correct (the
//! *original*), and answers the questions of one other store (the *copy*).

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{
    Answer, Content, Division, Level, MESSAGE_BYTES, Piece, Question, READ_BYTES, READ_RECORDS,
    Range, Span, Subject, hash,
};
use crate::backend::{Record, StoreError};
use crate::reader::View;
use crate::table::Summary;

/// Answers the questions of one store that compares itself with these tables. It keeps state
/// between questions, so it must get each question exactly once and in order.
#[derive(Debug)]
pub struct Original {
    view: View,
    /// The summary (the sums of the hashes) of the records that the first, coarse pass over the
    /// current table has read so far. At the end of the table it must equal the stored summary, or
    /// else the table is damaged.
    covered: Summary,
    /// The large record of which the last answer has sent only a part. It is kept so that the next
    /// answer need not read it again.
    begun: Option<Record>,
}

/// Counts the work that was done for one answer, so that the answer can end at a limit.
#[derive(Default)]
struct Effort {
    read_records: usize,
    read_bytes: usize,
    answer_bytes: usize,
}

impl Effort {
    fn count(&mut self, record: Option<&Record>) {
        self.read_records += 1;
        self.read_bytes += record.map_or(0, |record| record.value.len());
    }

    const fn is_enough(&self) -> bool {
        self.read_records >= READ_RECORDS
            || self.read_bytes >= READ_BYTES
            || self.answer_bytes >= MESSAGE_BYTES
    }
}

impl Original {
    /// Creates the answering side of a comparison. All its answers come from this view of the
    /// store.
    #[must_use]
    pub fn new(view: View) -> Self {
        Self { view, covered: Summary::default(), begun: None }
    }

    /// Answers a question, or only its first items if the answer reaches a limit.
    ///
    /// # Errors
    /// If the records can't be read, or don't match their checksums.
    pub fn answer(&mut self, Question { table, subject }: &Question) -> Result<Answer, StoreError> {
        Ok(Answer(match subject {
            Subject::Ranges(spans) => Content::Ranges(self.divide_all(table, spans)?),
            Subject::Hashes(keys) => Content::Hashes(self.hashes(table, keys)?),
            Subject::Records(keys, offset) => Content::Records(self.pieces(table, keys, *offset)?),
        }))
    }

    fn divide_all(&mut self, table: &str, spans: &[Span]) -> Result<Vec<Division>, StoreError> {
        let mut effort = Effort::default();
        let mut divisions = Vec::new();
        for span in spans {
            divisions.push(self.divide(table, span, &mut effort)?);
            if effort.is_enough() {
                break;
            }
        }
        Ok(divisions)
    }

    fn divide(
        &mut self,
        table: &str,
        span: &Span,
        effort: &mut Effort,
    ) -> Result<Division, StoreError> {
        let is_coarse = span.level == Level::Coarse;
        if is_coarse && span.start.is_empty() {
            self.covered = Summary::default();
        }
        let mut division = Division { ranges: Vec::new(), is_complete: true };
        let mut open = OpenRange::default();
        self.view.visit(table, &span.start, |key, record| {
            if span.ends_before(key) {
                return ControlFlow::Break(());
            }
            if is_coarse {
                self.covered.add(key, record);
            }
            effort.count(Some(record));
            open.add(key, record);
            if open.records == span.level.records() {
                effort.answer_bytes += key.len() + size_of::<u64>();
                division.ranges.extend(open.close());
            }
            division.is_complete = !effort.is_enough();
            if division.is_complete { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        division.ranges.extend(open.close());
        if is_coarse && division.is_complete && self.covered != self.view.summary(table) {
            return Err(StoreError::other_records(table));
        }
        Ok(division)
    }

    fn hashes(&self, table: &str, keys: &[Bytes]) -> Result<Vec<u64>, StoreError> {
        let mut effort = Effort::default();
        let mut hashes = Vec::new();
        for key in keys {
            let record = self.view.record(table, key)?;
            effort.count(record.as_ref());
            hashes.push(record.map_or(0, |record| hash(key, &record)));
            if effort.is_enough() {
                break;
            }
        }
        Ok(hashes)
    }

    fn pieces(
        &mut self,
        table: &str,
        keys: &[Bytes],
        first_offset: u64,
    ) -> Result<Vec<Option<Piece>>, StoreError> {
        let mut offset = usize::try_from(first_offset).unwrap_or(usize::MAX);
        let mut room = MESSAGE_BYTES;
        let mut pieces = Vec::new();
        for key in keys {
            let record = match self.begun.take() {
                Some(begun) if offset > 0 => Some(begun),
                Some(_) | None => self.view.record(table, key)?,
            };
            let Some(record) = record else {
                pieces.push(None);
                continue;
            };
            let rest = record.value.slice(offset.min(record.value.len())..);
            let is_last = rest.len() <= room;
            let bytes = rest.slice(..rest.len().min(room));
            room -= bytes.len();
            offset = 0;
            pieces.push(Some(Piece { version: record.version, bytes, is_last }));
            if !is_last {
                self.begun = Some(record);
            }
            if room == 0 {
                break;
            }
        }
        Ok(pieces)
    }
}

/// Accumulates the hash and the last key of a [`Range`] while its records are being read.
#[derive(Default)]
struct OpenRange {
    records: usize,
    last: Vec<u8>,
    hash: u64,
}

impl OpenRange {
    fn add(&mut self, key: &[u8], record: &Record) {
        self.records += 1;
        self.last.clear();
        self.last.extend_from_slice(key);
        self.hash = self.hash.wrapping_add(hash(key, record));
    }

    /// Returns the finished range, or `None` if it has no records. Resets `self` for the next
    /// range.
    fn close(&mut self) -> Option<Range> {
        let Self { records, last, hash } = std::mem::take(self);
        if records == 0 { None } else { Some(Range { last: last.into(), hash }) }
    }
}
