//! A sequence of values that changes at its ends, and saves only what has changed.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::stored_value::StoredValue;
use super::tracker::{self, Tracker};
use crate::error::RestoreError;
use crate::object::{Container, ItemChange, Items, ListedItem};

/// The position of the first value when all are saved. It leaves room in both directions.
const START: u64 = 1 << 63;

/// Values in order. Each is saved as an item whose number is its position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Sequence {
    values: VecDeque<StoredValue>,
    /// The position of the first value. It has no meaning while the tracker saves all.
    #[serde(skip)]
    front: u64,
    #[serde(skip)]
    tracker: Tracker,
}

impl Sequence {
    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &StoredValue> {
        self.values.iter()
    }

    pub(crate) fn push_back(&mut self, value: StoredValue) {
        self.tracker.add((self.front.wrapping_add(self.len() as u64), ()), &value);
        self.values.push_back(value);
    }

    pub(crate) fn push_front(&mut self, value: StoredValue) {
        self.front = self.front.wrapping_sub(1);
        self.tracker.add((self.front, ()), &value);
        self.values.push_front(value);
    }

    pub(crate) fn pop_front(&mut self) -> Option<StoredValue> {
        let value = self.values.pop_front()?;
        self.tracker.remove((self.front, ()));
        self.front = self.front.wrapping_add(1);
        Some(value)
    }

    /// Removes this many values from the front.
    pub(crate) fn trim(&mut self, count: usize) {
        if count == self.len() {
            self.tracker.clear();
        }
        for _ in 0..count {
            self.pop_front();
        }
    }

    /// Reports the changed items. Returns the position that [`Sequence::load`] needs.
    pub(crate) fn save(&mut self, changes: &mut Vec<ItemChange>) -> u64 {
        if self.tracker.saves_all() {
            // A snapshot has no positions, so until now they may differ between replicas.
            self.front = START;
        }
        self.tracker.save(changes, (START..).map(|position| (position, ())).zip(&self.values));
        self.front
    }

    /// Creates the sequence that was saved.
    ///
    /// # Errors
    /// If an item is invalid, or one is missing before the last.
    pub(crate) fn load(front: u64, items: Items<'_>) -> Result<Self, RestoreError> {
        let mut values = VecDeque::new();
        let tracker = Tracker::load(items, |(position, ()), value| {
            if position != front.wrapping_add(values.len() as u64) {
                return Err(tracker::INVALID_ITEMS);
            }
            values.push_back(tracker::stored(value)?);
            Ok(())
        })?;
        Ok(Self { values, front, tracker })
    }
}

impl Container for Sequence {
    fn size(&self) -> usize {
        self.len()
    }

    fn listed(&self, start: usize) -> Box<dyn Iterator<Item = ListedItem<'_>> + '_> {
        Box::new(self.values.iter().skip(start).map(|value| ListedItem::Encoded(value.into())))
    }
}
