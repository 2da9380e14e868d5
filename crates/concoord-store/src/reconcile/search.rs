//! Finds the keys whose records differ between a copy of a table and its original.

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

/// How many keys that only the copy has are listed at once.
const SURPLUS_KEYS: usize = 4096;

/// The search in one table.
#[derive(Debug)]
pub struct Search {
    copy: View,
    table: String,
    /// The spans that the original has yet to divide. The finer ones come first, so that there are few.
    spans: VecDeque<Span>,
    /// The spans in which the original has no record.
    surplus: Vec<Span>,
    /// The keys whose hashes have yet to be compared.
    suspects: VecDeque<Bytes>,
    found: Vec<Bytes>,
}

/// How a search continues.
#[derive(Debug, PartialEq, Eq)]
pub enum Searching {
    /// The records with these keys differ, or only one side has them. There may be none.
    Found(Vec<Bytes>),
    /// The search needs the answer to this.
    Ask(Question),
    /// It has found all keys.
    Ended,
}

impl Search {
    /// Starts a search of the whole table.
    #[must_use]
    pub fn whole(copy: View, table: &str) -> Self {
        let all = Span { start: Bytes::new(), stop: None, level: Level::Coarse };
        Self { spans: [all].into(), ..Self::among(copy, table, Vec::new()) }
    }

    /// Starts a search among these keys.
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

    /// Continues the search.
    ///
    /// # Errors
    /// If the copy can't be read.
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

    /// Takes the answer to the last question.
    ///
    /// # Errors
    /// If the answer is invalid, or the copy can't be read.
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

    /// Compares the ranges of a span. Adds the parts that must be divided again to `finer`.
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

    /// The original has only the last key of that range, whose record has this hash.
    fn separate(&mut self, range: Span, last: Bytes, theirs: u64) -> Result<(), StoreError> {
        self.surplus.push(Span { stop: Some(last.clone()), ..range });
        let record = self.copy.record(&self.table, &last)?;
        if record.is_none_or(|record| hash(&last, &record) != theirs) {
            self.found.push(last);
        }
        Ok(())
    }

    /// Returns the hash of a range in the copy; `None` if that has too many records to be equal.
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

    /// Returns some of the keys that only the copy has.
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
