//! The positions of hosted events from cluster version 5 on: each class counts its own events.
//!
//! A class that is not deterministic may emit an event at only some replicas. With one counter, all
//! later events of all classes would have other positions there, and a reader that moves to another
//! replica would miss or repeat events.
//!
//! So an event has a *number* and a *position*. The number orders the events of all classes in the
//! log, and decides which event is dropped next. Readers see only the position. For an event of an
//! earlier version, and for that of a built-in object, the position is the number.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::numbering::Numbering;
use crate::error::RestoreError;
use crate::machine::records::{Kind, Loading, Saving};
use crate::machine::tracked::Tracked;

/// The hash of the name of a class.
type ClassKey = u64;

/// The key of the counter from which a class starts at its first event. That counter only skips.
const NEW_CLASS: ClassKey = 0;

/// Stands for all groups of the objects of a class.
pub(super) const WHOLE_CLASS: u16 = u16::MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClassPositions {
    /// The position of each event, by its number.
    positions: Tracked<u64, u64>,
    /// The number of each event, by its class and its position. This follows from `positions`.
    numbers: BTreeMap<(ClassKey, u64), u64>,
    counters: Tracked<ClassKey, Numbering>,
    /// The last position that was dropped, by the class and the group of the event's object.
    dropped: Tracked<(ClassKey, u16), u64>,
}

/// Writing.
impl ClassPositions {
    /// Lets all classes continue after the positions of `shared`, the counter of earlier versions. Only
    /// the first call has an effect.
    pub(super) fn begin(&mut self, shared: &Numbering) {
        if self.counters.is_empty() {
            self.counters.insert(NEW_CLASS, shared.clone());
        }
    }

    /// Gives the event with this number the next position of its class. Call [`Self::begin`] first.
    pub(super) fn add(&mut self, class: &str, number: u64) {
        let class = key(class);
        if !self.counters.contains_key(&class) {
            let first = self.counters.get(&NEW_CLASS).expect("the classes have begun to count");
            self.counters.insert(class, first.clone());
        }
        let position = self.counters.get_mut(&class).expect("it was just added").next_position();
        self.positions.insert(number, position);
        self.numbers.insert((class, position), number);
    }

    /// Forgets an event, and returns its position; `None` if its position is its number.
    pub(super) fn remove(&mut self, class: &str, number: u64) -> Option<u64> {
        let position = self.positions.remove(&number)?;
        self.numbers.remove(&(key(class), position));
        Some(position)
    }

    /// Forgets all events and counters. The next checkpoint deletes their records.
    pub(super) fn clear(&mut self) {
        self.positions.extract(.., |_| true);
        self.counters.extract(.., |_| true);
        self.dropped.extract(.., |_| true);
        self.numbers.clear();
    }

    /// Notes that the log has dropped an event of an object in this group.
    pub(super) fn mark_dropped(&mut self, class: &str, group: u16, position: u64) {
        let class = key(class);
        self.dropped.insert((class, group), position);
        self.dropped.insert((class, WHOLE_CLASS), position);
    }

    /// Lets a renamed class continue after the positions of its former name. Returns whether a counter
    /// has changed.
    pub(super) fn follow_rename(&mut self, former: &str, present: &str) -> bool {
        let Some(counter) = self.counters.get(&key(former)) else { return false };
        let is_behind =
            self.counters.get(&key(present)).is_none_or(|it| it.last() < counter.last());
        if is_behind {
            self.counters.insert(key(present), counter.clone());
        }
        is_behind
    }

    /// Lets all classes continue after `start`. Returns whether a counter has changed.
    pub(super) fn skip_to(&mut self, start: u64) -> bool {
        // No counter is behind that of a new class.
        if self.counters.get(&NEW_CLASS).is_none_or(|first| start <= first.last()) {
            return false;
        }
        for class in self.counters.keys().copied().collect::<Vec<_>>() {
            self.counters.get_mut(&class).expect("it was just listed").skip_to(start);
        }
        true
    }
}

/// Reading.
impl ClassPositions {
    /// Returns the counter of the class with these names, of which the first is its present name.
    /// Returns `None` if no event has a position of its class yet.
    pub(super) fn counter<'a>(&self, names: impl Iterator<Item = &'a str>) -> Option<&Numbering> {
        // The worker may still report steps from before a rename.
        let counters = names.filter_map(|name| self.counters.get(&key(name)));
        let latest =
            counters.reduce(|one, other| if other.last() > one.last() { other } else { one });
        latest.or_else(|| self.counters.get(&NEW_CLASS))
    }

    /// Returns the position of the event with this number; `None` if its position is its number.
    pub(super) fn position(&self, number: u64) -> Option<u64> {
        self.positions.get(&number).copied()
    }

    /// Returns the position and the number of each event of a class after a position.
    pub(super) fn after(
        &self,
        class: &str,
        after: u64,
    ) -> impl Iterator<Item = (u64, u64)> + use<'_> {
        let class = key(class);
        let events = self.numbers.range((class, after + 1)..=(class, u64::MAX));
        events.map(|((_, position), number)| (*position, *number))
    }

    /// Whether the log has dropped an event of this group of objects after a position.
    pub(super) fn has_dropped(&self, class: &str, group: u16, after: u64) -> bool {
        self.dropped.get(&(key(class), group)).is_some_and(|dropped| *dropped > after)
    }
}

/// Checkpoints.
impl ClassPositions {
    pub(super) fn save(&mut self, to: &mut Saving) {
        to.map(Kind::ClassPosition, &mut self.positions);
        to.map(Kind::ClassNumbering, &mut self.counters);
        to.map(Kind::ClassDropped, &mut self.dropped);
    }

    /// Loads the positions. `events` has the number and the class of each event in the log.
    pub(super) fn load<'a>(
        from: Loading<'_>,
        events: impl Iterator<Item = (u64, &'a str)>,
    ) -> Result<Self, RestoreError> {
        let positions: Tracked<u64, u64> = from.map(Kind::ClassPosition)?;
        let numbers = events
            .filter_map(|(number, class)| Some(((key(class), *positions.get(&number)?), number)))
            .collect();
        Ok(Self {
            positions,
            numbers,
            counters: from.map(Kind::ClassNumbering)?,
            dropped: from.map(Kind::ClassDropped)?,
        })
    }
}

fn key(class: &str) -> ClassKey {
    xxh3_64(class.as_bytes())
}
