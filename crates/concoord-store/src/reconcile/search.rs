//! Finds the keys whose records differ between a local table (the *copy*) and the same table in
//! another store (the *original*).

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{
    Answer, Content, Division, Level, MESSAGE_BYTES, Question, Range, ReconcileError, Span,
    Subject, first_keys, hash,
};
use crate::backend::StoreError;
use crate::key_range::after;
use crate::reader::View;

/// One step of the search reports at most this many keys that exist only in the local table.
const SURPLUS_KEYS: usize = 4096;

/// The search for differing records in one table. Call [`Search::advance`] until it returns
/// [`Searching::Ended`].
#[derive(Debug)]
pub struct Search {
    copy: View,
    table: String,
    /// The spans of keys for which the other store must still send hashes. Subdivided spans go to
    /// the front, so that the search is depth-first and this queue stays short.
    spans: VecDeque<Span>,
    /// The spans of keys in which the other store has no record. Every local key in these spans is
    /// a difference.
    surplus: Vec<Span>,
    /// The single keys whose hashes must still be compared with the other store.
    suspects: VecDeque<Bytes>,
    found: Vec<Bytes>,
}

/// The result of [`Search::advance`], which tells the caller what to do next.
#[derive(Debug, PartialEq, Eq)]
pub enum Searching {
    /// The records with these keys differ, or exist in only one of the stores. The list may be
    /// empty. Call [`Search::advance`] again for more keys.
    Found(Vec<Bytes>),
    /// Send this question to the other store, and pass its answer to [`Search::take_answer`].
    Ask(Question),
    /// The search is complete: all differing keys have been reported.
    Ended,
}

impl Search {
    /// Starts a search of the whole table.
    #[must_use]
    pub fn whole(copy: View, table: &str) -> Self {
        let all = Span { start: Bytes::new(), stop: None, level: Level::Coarse };
        Self { spans: [all].into(), ..Self::among(copy, table, Vec::new()) }
    }

    /// Starts a search that compares only the records with these keys.
    #[must_use]
    pub fn among(copy: View, table: &str, keys: Vec<Bytes>) -> Self {
        Self {
            copy,
            table: table.into(),
            spans: VecDeque::new(),
            surplus: Vec::new(),
            suspects: keys.into(),
            found: Vec::new(),
        }
    }

    /// Returns the name of the table.
    #[must_use]
    pub fn table(&self) -> &str {
        &self.table
    }

    /// Does the next step of the search, and returns what the caller must do next.
    ///
    /// # Errors
    /// If the local store can't be read.
    pub fn advance(&mut self) -> Result<Searching, StoreError> {
        if !self.found.is_empty() {
            return Ok(Searching::Found(std::mem::take(&mut self.found)));
        }
        if !self.surplus.is_empty() {
            return self.list_surplus().map(Searching::Found);
        }
        let subject = if !self.suspects.is_empty() {
            Subject::Hashes(first_keys(&self.suspects))
        } else if !self.spans.is_empty() {
            Subject::Ranges(self.first_spans())
        } else {
            return Ok(Searching::Ended);
        };
        Ok(Searching::Ask(Question { table: self.table.clone(), subject }))
    }

    /// Processes the other store's answer to the question that [`Self::advance`] has last returned.
    ///
    /// # Errors
    /// If the answer is invalid, or the local store can't be read.
    pub fn take_answer(&mut self, Answer(content): Answer) -> Result<(), ReconcileError> {
        match content {
            Content::Hashes(hashes) if (1..=self.suspects.len()).contains(&hashes.len()) => {
                Ok(self.compare_hashes(&hashes)?)
            }
            Content::Ranges(divisions) if (1..=self.spans.len()).contains(&divisions.len()) => {
                let mut finer = Vec::new();
                let asked: Vec<_> = self.spans.drain(..divisions.len()).collect();
                for (span, division) in asked.into_iter().zip(divisions) {
                    self.compare_ranges(span, division, &mut finer)?;
                }
                finer.into_iter().rev().for_each(|span| self.spans.push_front(span));
                Ok(())
            }
            Content::Hashes(_) | Content::Ranges(_) | Content::Records(_) => {
                Err(ReconcileError::InvalidAnswer)
            }
        }
    }

    fn first_spans(&self) -> Vec<Span> {
        let mut first = Vec::new();
        let mut bytes = 0;
        for span in &self.spans {
            if bytes > MESSAGE_BYTES / 4 {
                break;
            }
            bytes += span.bytes();
            first.push(span.clone());
        }
        first
    }

    fn compare_hashes(&mut self, hashes: &[u64]) -> Result<(), StoreError> {
        for (key, theirs) in self.suspects.drain(..hashes.len()).zip(hashes) {
            let record = self.copy.record(&self.table, &key)?;
            if record.map_or(0, |record| hash(&key, &record)) != *theirs {
                self.found.push(key);
            }
        }
        Ok(())
    }

    /// Compares the other store's hashes for the ranges of one span with the local records. Adds
    /// the parts of the span that need another question to `finer`: ranges that differ, and any
    /// rest that the answer did not cover.
    fn compare_ranges(
        &mut self,
        mut rest: Span,
        Division { ranges, is_complete }: Division,
        finer: &mut Vec<Span>,
    ) -> Result<(), ReconcileError> {
        if ranges.is_empty() && !is_complete {
            return Err(ReconcileError::InvalidAnswer);
        }
        for Range { last, hash } in ranges {
            if last < rest.start || rest.ends_before(&last) {
                return Err(ReconcileError::InvalidAnswer);
            }
            let stop = Bytes::from(after(&last));
            let start = std::mem::replace(&mut rest.start, stop.clone());
            let range = Span { start, stop: Some(stop), level: rest.level };
            if self.own_hash(&range)? == Some(hash) {
                continue;
            }
            match range.level {
                Level::Coarse => finer.push(Span { level: Level::Fine, ..range }),
                Level::Fine => finer.push(Span { level: Level::Single, ..range }),
                Level::Single => self.separate(range, last, hash)?,
            }
        }
        if is_complete {
            self.surplus.push(rest);
        } else {
            finer.push(rest);
        }
        Ok(())
    }

    /// Handles a differing range in which the other store has exactly one record, with the key
    /// `last` and the hash `theirs`. All other local keys in the range are differences, and `last`
    /// is one if its local hash differs.
    fn separate(&mut self, range: Span, last: Bytes, theirs: u64) -> Result<(), StoreError> {
        self.surplus.push(Span { stop: Some(last.clone()), ..range });
        let record = self.copy.record(&self.table, &last)?;
        if record.is_none_or(|record| hash(&last, &record) != theirs) {
            self.found.push(last);
        }
        Ok(())
    }

    /// Returns the hash of the local records in a range. Returns `None` without reading them all if
    /// there are more records than the other store's range can have, since the ranges then differ
    /// anyway.
    fn own_hash(&self, range: &Span) -> Result<Option<u64>, StoreError> {
        let mut sum = 0_u64;
        let mut records = 0;
        self.copy.visit(&self.table, &range.start, |key, record| {
            if range.ends_before(key) {
                return ControlFlow::Break(());
            }
            sum = sum.wrapping_add(hash(key, record));
            records += 1;
            if records > range.level.records() {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        Ok(if records > range.level.records() { None } else { Some(sum) })
    }

    /// Returns the next batch of local keys from the spans in which the other store has no record.
    fn list_surplus(&mut self) -> Result<Vec<Bytes>, StoreError> {
        let mut keys = Vec::new();
        while keys.len() < SURPLUS_KEYS
            && let Some(span) = self.surplus.pop()
        {
            self.copy.visit_keys(&self.table, &span.start, |key| {
                if span.ends_before(key) {
                    return ControlFlow::Break(());
                }
                let key = Bytes::copy_from_slice(key);
                if keys.len() == SURPLUS_KEYS {
                    self.surplus.push(Span { start: key, ..span.clone() });
                    return ControlFlow::Break(());
                }
                keys.push(key);
                ControlFlow::Continue(())
            })?;
        }
        Ok(keys)
    }
}
