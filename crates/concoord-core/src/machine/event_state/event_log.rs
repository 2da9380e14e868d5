//! The latest events of many objects, in one order.
//!
//! The log knows the last position that it has dropped for each of 4,096 groups of objects, by a
//! hash of their names. A reader gets an error only if its position is below that of its group, so
//! a busy object ends few readers of other objects. From version 3 on, the hosted log knows the
//! same for groups of classes.
//!
//! From version 5 on, each hosted class has positions and groups of its own (`class_positions`).
//!
//! An event outlives its object, and keeps the name that its class had at the time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::call::ObjectName;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::class_positions::{ClassPositions, WHOLE_CLASS};
use super::numbering::{self, Numbering};
use super::{AgeLimit, Rules};
use crate::error::RestoreError;
use crate::machine::records::{Kind, Loading, Saving};
use crate::machine::tracked::Tracked;

/// Approximate memory of an event, besides its value and the name of its object.
const EVENT_BYTES: usize = 256;

/// The number of groups of objects for which a log knows the last event that it has dropped. A mark
/// for each object would have no limit.
const GROUPS: u64 = 4096;

/// After the groups of objects come as many of classes, and then this one. It has the last event that was
/// dropped before classes had marks.
const UNMARKED: u16 = 2 * GROUPS as u16;

/// The group of all objects. It has the position up to which a restore has dropped all events.
const ALL: u16 = UNMARKED + 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EventLog {
    /// By number. An object has the name that its class had at that time.
    events: Tracked<u64, (Arc<ObjectName>, Bytes)>,
    /// The last position that was dropped, by the [`group`] of its object, and by that of its class.
    dropped: Tracked<u16, u64>,
    /// A single record, once there is a position.
    numbering: Tracked<(), Numbering>,
    /// The number of the last event of each [period](AgeLimit), by its end.
    #[serde(skip)]
    periods: Tracked<u64, u64>,
    /// The numbers of the events of each object, in order.
    of_object: BTreeMap<Arc<ObjectName>, VecDeque<u64>>,
    bytes: u64,
    /// The positions that are not the numbers of their events.
    #[serde(skip)]
    classes: ClassPositions,
}

/// Writing.
impl EventLog {
    /// Follows rules that may have changed. Returns whether that has changed the log.
    pub(super) fn follow(&mut self, rules @ Rules { start, .. }: Rules) -> bool {
        let skips = start > self.last();
        if skips {
            self.numbering.get_or_insert_with((), Numbering::default).skip_to(start);
        }
        let classes_skip = self.classes.skip_to(start);
        self.trim(rules) || skips || classes_skip
    }

    /// Lets renamed classes keep their positions. `renamed` has the present name for each former name.
    /// Returns whether that has changed the log.
    pub(super) fn follow_renames(&mut self, renamed: &BTreeMap<String, String>) -> bool {
        let mut has_changed = false;
        for (former, present) in renamed {
            has_changed |= self.classes.follow_rename(former, present);
        }
        has_changed
    }

    /// Assigns a number.
    pub(super) fn next_number(&mut self) -> u64 {
        self.numbering.get_or_insert_with((), Numbering::default).next_position()
    }

    pub(super) fn append(&mut self, object: &ObjectName, value: Bytes, rules: Rules) {
        if rules.counts_by_class {
            self.classes.begin(self.numbering.get(&()).unwrap_or(&numbering::UNUSED));
            self.classes.add(&object.class, self.last() + 1);
        }
        let number = self.next_number();
        self.insert(number, object, value);
        self.trim(rules);
    }

    fn insert(&mut self, number: u64, object: &ObjectName, value: Bytes) {
        let known = self.of_object.get_key_value(object).map(|(name, _)| Arc::clone(name));
        let object = known.unwrap_or_else(|| Arc::new(object.clone()));
        self.bytes += size(&object, &value);
        self.of_object.entry(Arc::clone(&object)).or_default().push_back(number);
        self.events.insert(number, (object, value));
    }

    /// Deletes the events of an object. No reader gets an error for them.
    pub(super) fn erase(&mut self, names: &[ObjectName]) {
        for number in names.iter().filter_map(|name| self.of_object.remove(name)).flatten() {
            let (object, value) = self.events.remove(&number).expect("only events are listed");
            self.classes.remove(&object.class, number);
            self.bytes -= size(&object, &value);
        }
    }

    /// Drops all events, and continues after `position`.
    pub(super) fn drop_all_until(&mut self, position: u64) {
        self.events.extract(.., |_| true);
        self.periods.extract(.., |_| true);
        self.dropped.extract(.., |_| true);
        self.of_object.clear();
        self.bytes = 0;
        self.dropped.insert(ALL, position);
        self.numbering.insert((), Numbering::after(position));
        self.classes.clear();
    }

    /// Returns the end of a period that is too old.
    pub(super) fn expired(&self, age: AgeLimit) -> Option<u64> {
        self.periods.keys().next().copied().filter(|end| *end <= age.cutoff_ms())
    }

    /// Gives the latest events the present period, and ends old periods. Returns the last number that is too
    /// old, or 0; `None` if nothing has changed.
    fn follow_age(&mut self, age: AgeLimit) -> Option<u64> {
        let (end, mut too_old) = (age.period_end_ms(), None);
        // After a change of the limit, an earlier period may end later.
        let known = self.periods.range(..=end).map(|(_, number)| number).max();
        if let Some(&last) = self.events.keys().next_back().filter(|last| Some(*last) > known) {
            self.periods.insert(end, last);
            too_old = Some(0);
        }
        while let Some(end) = self.expired(age) {
            too_old = too_old.max(self.periods.remove(&end));
        }
        too_old
    }

    /// Drops the oldest events beyond the limits. The last one may exceed that of bytes. Returns whether
    /// the log has changed.
    fn trim(&mut self, Rules { limit, marks_classes, age, .. }: Rules) -> bool {
        let (before, too_old) = (self.bytes, age.and_then(|age| self.follow_age(age)));
        while let Some(&number) = self.events.keys().next()
            && (Some(number) <= too_old || self.bytes > limit && self.events.len() > 1)
        {
            let (object, value) = self.events.remove(&number).expect("it was just found");
            self.bytes -= size(&object, &value);
            match self.classes.remove(&object.class, number) {
                Some(position) => {
                    self.classes.mark_dropped(&object.class, group(&object), position);
                }
                None => self.mark_dropped(&object, number, marks_classes),
            }
            let numbers = self.of_object.get_mut(&object).expect("each event is listed");
            numbers.pop_front();
            if numbers.is_empty() {
                self.of_object.remove(&object);
            } else if numbers.capacity() > 4 * numbers.len() {
                numbers.shrink_to(2 * numbers.len());
            }
        }
        self.bytes < before || too_old.is_some()
    }

    /// Notes that the log has dropped an event whose position is its number.
    fn mark_dropped(&mut self, object: &ObjectName, position: u64, marks_classes: bool) {
        if marks_classes {
            if self.dropped.get(&UNMARKED).is_none() {
                self.dropped.insert(UNMARKED, self.last_unmarked());
            }
            self.dropped.insert(class_group(&object.class), position);
        }
        self.dropped.insert(group(object), position);
    }
}

/// Reading.
impl EventLog {
    /// Returns the last number that was assigned.
    pub(super) fn last(&self) -> u64 {
        self.numbering.get(&()).map_or(0, Numbering::last)
    }

    /// Returns the counter for the positions of a class. The first of its `names` is its present name.
    pub(super) fn counter<'a>(&self, names: impl Iterator<Item = &'a str>) -> &Numbering {
        self.classes
            .counter(names)
            .or_else(|| self.numbering.get(&()))
            .unwrap_or(&numbering::UNUSED)
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the log has dropped no event of an object after that position.
    pub(super) fn has_all(&self, object: &ObjectName, after: u64) -> bool {
        let group = group(object);
        self.has_group(group, after) && !self.classes.has_dropped(&object.class, group, after)
    }

    /// Whether the log has dropped no event of a class after that position.
    pub(super) fn has_class(&self, class: &str, after: u64) -> bool {
        self.last_unmarked() <= after
            && self.has_group(class_group(class), after)
            && !self.classes.has_dropped(class, WHOLE_CLASS, after)
    }

    fn has_group(&self, group: u16, after: u64) -> bool {
        let has_all_of = |group| self.dropped.get(&group).is_none_or(|dropped| *dropped <= after);
        has_all_of(group) && has_all_of(ALL)
    }

    fn last_unmarked(&self) -> u64 {
        self.dropped.get(&UNMARKED).or_else(|| self.dropped.values().max()).copied().unwrap_or(0)
    }

    /// Returns the events of all classes after a position, as long as their positions are their numbers.
    /// The events of [`Self::of_class`] come after these.
    pub(super) fn of_any_class(
        &self,
        after: u64,
    ) -> impl Iterator<Item = (u64, &ObjectName, &Bytes)> {
        let events = self.events.range(after + 1..);
        let events = events.take_while(|(number, _)| self.classes.position(**number).is_none());
        events.map(|(position, (object, value))| (*position, &**object, value))
    }

    /// Returns the events after a position that have a position of this class.
    pub(super) fn of_class(
        &self,
        class: &str,
        after: u64,
    ) -> impl Iterator<Item = (u64, (&ObjectName, &Bytes))> {
        self.classes.after(class, after).filter_map(|(position, number)| {
            let (object, value) = self.events.get(&number)?;
            Some((position, (&**object, value)))
        })
    }

    /// Returns the events of an object after a position.
    pub(super) fn of(
        &self,
        object: &ObjectName,
        after: u64,
    ) -> impl Iterator<Item = (u64, &Bytes)> {
        let position = move |number: &u64| self.classes.position(*number).unwrap_or(*number);
        let numbers = self.of_object.get(object).into_iter();
        let numbers = numbers
            .flat_map(move |all| all.range(all.partition_point(|it| position(it) <= after)..));
        numbers.filter_map(move |number| Some((position(number), &self.events.get(number)?.1)))
    }

    /// Returns the events after a number; `None` unless exactly `others` numbers have none here.
    pub(super) fn after(
        &self,
        after: u64,
        others: usize,
    ) -> Option<impl Iterator<Item = (&ObjectName, &[u8])>> {
        let count = self.last().checked_sub(after)?;
        let events = self.events.range(after + 1..);
        let is_complete = (events.clone().count() + others) as u64 == count;
        is_complete.then(|| events.map(|(_, (object, value))| (&**object, &value[..])))
    }
}

/// Checkpoints.
impl EventLog {
    pub(super) fn save(
        &mut self,
        [events, dropped, numbering, periods]: [Kind; 4],
        to: &mut Saving,
    ) {
        to.map(events, &mut self.events);
        to.map(dropped, &mut self.dropped);
        to.map(numbering, &mut self.numbering);
        to.map(periods, &mut self.periods);
        self.classes.save(to);
    }

    /// Loads the positions of the classes. Only the hosted log has any.
    pub(super) fn load_classes(&mut self, from: Loading<'_>) -> Result<(), RestoreError> {
        let events = self.events.iter().map(|(number, (object, _))| (*number, &*object.class));
        self.classes = ClassPositions::load(from, events)?;
        Ok(())
    }

    pub(super) fn load(
        [events, dropped, numbering, periods]: [Kind; 4],
        from: Loading<'_>,
    ) -> Result<Self, RestoreError> {
        let (dropped, numbering) = (from.map(dropped)?, from.map(numbering)?);
        let mut log = Self { dropped, numbering, periods: from.map(periods)?, ..Self::default() };
        // Events of one object share its name again.
        for (number, (object, value)) in from.map::<u64, (ObjectName, Bytes)>(events)?.iter() {
            log.insert(*number, object, value.clone());
        }
        // The store has them.
        log.events.take_changes(|_, _| {});
        Ok(log)
    }
}

fn size(object: &ObjectName, value: &Bytes) -> u64 {
    (EVENT_BYTES + object.class.len() + object.name.len() + value.len()) as u64
}

fn group(object: &ObjectName) -> u16 {
    (xxh3_64_with_seed(object.name.as_bytes(), xxh3_64(object.class.as_bytes())) % GROUPS) as u16
}

fn class_group(class: &str) -> u16 {
    (GROUPS + xxh3_64(class.as_bytes()) % GROUPS) as u16
}
