//! The readers that wait for an event, by what they wait for.
//!
//! An event wakes only the readers that want it, so the others have missed nothing up to the marks of
//! the last check. Their cursors move there when their wait ends. Otherwise the events of busy
//! objects could push those cursors out of the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::call::ConnectionId;
use concoord_protocol::events::EventFilter;
use concoord_protocol::message::EventPoll;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::builtin::map::{KeyFilter, topics_of};
use crate::machine::event_state::EventMarks;
use crate::machine::{Catalog, Machine};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReaderId {
    pub(crate) connection: ConnectionId,
    /// The client's number of the poll.
    pub(crate) number: u64,
}

/// A reader that no longer waits. It has all events up to `cursor` that it wants.
pub(crate) struct EndedWait {
    pub(crate) id: ReaderId,
    pub(crate) cursor: u64,
}

/// The readers of one object, by their [topic](KeyFilter::topic). The empty topic stands for all events.
type Topics = BTreeMap<Vec<u8>, BTreeSet<ReaderId>>;

#[derive(Default)]
pub(crate) struct WaitingReaders {
    waits: BTreeMap<ReaderId, Wait>,
    /// By the hash of the object's name. A collision only wakes readers in vain.
    objects: BTreeMap<u64, Topics>,
    ends: BTreeSet<(Duration, ReaderId)>,
    /// The last events that were checked.
    marks: EventMarks,
    /// The cursor at that check, for each class whose readers have waited.
    cursors: BTreeMap<String, u64>,
    /// The classes at that check.
    catalog: Option<Arc<Catalog>>,
}

struct Wait {
    object: u64,
    topic: Vec<u8>,
    class: String,
    until: Duration,
}

impl WaitingReaders {
    /// Adds a reader that has all present events. [`Self::take_woken`] must have seen this state.
    pub(crate) fn add(
        &mut self,
        id: ReaderId,
        poll: &EventPoll,
        until: Duration,
        machine: &Machine,
    ) {
        debug_assert_eq!(self.marks, machine.event_marks());
        let class = machine.class(&poll.object.class).expect("the machine has checked the poll");
        let object = if poll.filter == EventFilter::Class {
            class_hash(class.name())
        } else {
            object_hash(class.name(), &poll.object.name)
        };
        let topic = KeyFilter::of(&poll.filter).ok().flatten().map(KeyFilter::topic);
        let topic = topic.unwrap_or_default();
        let topics = self.objects.entry(object).or_default();
        topics.entry(topic.clone()).or_default().insert(id);
        self.ends.insert((until, id));
        let class = class.name();
        self.cursors.insert(class.into(), machine.class_cursor(class));
        self.waits.insert(id, Wait { object, topic, class: class.into(), until });
    }

    /// Ends the wait of a reader. Returns its new cursor; `None` if it does not wait.
    pub(crate) fn remove(&mut self, id: ReaderId) -> Option<u64> {
        let Wait { object, topic, class, until } = self.waits.remove(&id)?;
        self.ends.remove(&(until, id));
        let topics = self.objects.get_mut(&object).expect("each reader is listed");
        let readers = topics.get_mut(&topic).expect("each reader is listed");
        readers.remove(&id);
        if readers.is_empty() {
            topics.remove(&topic);
        }
        if topics.is_empty() {
            self.objects.remove(&object);
        }
        Some(*self.cursors.get(&class).expect("the class of each reader has a cursor"))
    }

    /// Returns when the time of the next reader is over.
    pub(crate) fn next_end(&self) -> Option<Duration> {
        self.ends.first().map(|(until, _)| *until)
    }

    /// Removes the readers whose time is over, and returns them with their cursors.
    pub(crate) fn take_ended(&mut self, now: Duration) -> Vec<EndedWait> {
        let ended = self.ends.iter().take_while(|(until, _)| *until <= now);
        self.remove_all(ended.map(|(_, id)| *id).collect())
    }

    /// Removes the readers that may want one of the events since the last call, and returns them with
    /// their cursors.
    pub(crate) fn take_woken(&mut self, machine: &Machine) -> Vec<EndedWait> {
        let has_same_classes =
            self.catalog.as_ref().is_some_and(|it| Arc::ptr_eq(it, machine.catalog()));
        let marks = machine.event_marks();
        if has_same_classes && marks == self.marks {
            return Vec::new();
        }
        let concerned =
            if has_same_classes && !self.waits.is_empty() { self.concerned(machine) } else { None };
        let woken = concerned.unwrap_or_else(|| self.waits.keys().copied().collect());
        let woken = self.remove_all(woken);
        self.marks = marks;
        for (class, cursor) in &mut self.cursors {
            *cursor = machine.class_cursor(class);
        }
        self.catalog = Some(Arc::clone(machine.catalog()));
        woken
    }

    /// Returns the readers of the events after the marks; `None` if any reader may want one of them.
    fn concerned(&self, machine: &Machine) -> Option<Vec<ReaderId>> {
        // Many events may have the same readers, so collect each object and topic once.
        let mut found = BTreeMap::<(u64, &[u8]), &BTreeSet<ReaderId>>::new();
        for (class, name, change) in machine.events_after(self.marks)? {
            for object in [object_hash(class, name), class_hash(class)] {
                let Some(topics) = self.objects.get(&object) else { continue };
                let has_keys = topics.last_key_value().is_some_and(|(topic, _)| !topic.is_empty());
                let matching: Vec<_> = if has_keys && let Some(change) = change {
                    topics_of(change).iter().flat_map(|topic| prefixes(topics, topic)).collect()
                } else {
                    topics.iter().collect()
                };
                for (topic, readers) in matching {
                    found.insert((object, topic.as_slice()), readers);
                }
            }
        }
        Some(found.into_values().flatten().copied().collect())
    }

    fn remove_all(&mut self, readers: Vec<ReaderId>) -> Vec<EndedWait> {
        readers
            .into_iter()
            .filter_map(|id| Some(EndedWait { id, cursor: self.remove(id)? }))
            .collect()
    }
}

/// Returns the key for the readers of all objects of a class.
fn class_hash(class: &str) -> u64 {
    xxh3_64(class.as_bytes())
}

/// Returns the key for the readers of one object.
fn object_hash(class: &str, name: &str) -> u64 {
    xxh3_64_with_seed(name.as_bytes(), class_hash(class))
}

/// Returns the entries whose keys are prefixes of `text`, without looking at most others.
fn prefixes<'a, T>(map: &'a BTreeMap<Vec<u8>, T>, mut text: &[u8]) -> Vec<(&'a Vec<u8>, &'a T)> {
    let mut found = Vec::new();
    while let Some((key, value)) =
        map.range::<[u8], _>((Bound::Unbounded, Bound::Included(text))).next_back()
    {
        // A longer prefix than the common one would lie between this key and the text.
        let mut length = key.iter().zip(text).take_while(|(a, b)| a == b).count();
        if length == key.len() {
            found.push((key, value));
            let Some(shorter) = length.checked_sub(1) else { break };
            length = shorter;
        }
        (text, _) = text.split_at(length);
    }
    found
}

#[cfg(test)]
mod tests {
    use concoord_test::Random;

    use super::*;

    #[test]
    fn search_finds_exactly_the_prefixes() {
        let mut random = Random::new(0);
        let mut word = || (0..random.below(6)).map(|_| random.below(3) as u8).collect::<Vec<_>>();
        for _ in 0..1000 {
            let map: BTreeMap<_, _> = (0..20).map(|_| (word(), ())).collect();
            let text = word();
            let expected: Vec<_> =
                map.iter().rev().filter(|(key, ())| text.starts_with(key)).collect();
            assert_eq!(prefixes(&map, &text), expected);
        }
    }
}
