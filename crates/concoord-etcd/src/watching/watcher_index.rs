//! Finds the watchers of a key, and marks them as due.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;

use concoord_core::builtin::keyspace::KeyRange;
use tokio::sync::Notify;

use crate::api::Event;
use crate::budget::Charge;
use crate::fields::Keywords;

pub(super) struct Watcher {
    /// Its id in its stream.
    pub(super) id: i64,
    pub(super) keys: KeyRange,
    /// The range `keys`, as the arguments of a call.
    pub(super) keywords: Keywords,
    pub(super) wants_previous: bool,
    pub(super) start: i64,
    /// The first and the last revision that may have changes which it has not got.
    pub(super) due: Cell<Option<(i64, i64)>>,
    pub(super) inbox: Rc<Inbox>,
    pub(super) _charges: [Charge; 2],
}

/// What the feed tells a stream.
#[derive(Default)]
pub(super) struct Inbox {
    /// The ids of the due watchers.
    pub(super) due: RefCell<VecDeque<i64>>,
    /// Whether the revision of the replica has gone back.
    pub(super) is_broken: Cell<bool>,
    pub(super) wake: Notify,
}

impl Watcher {
    /// Marks it as due for these revisions, which follow all earlier ones.
    pub(super) fn mark(&self, first: i64, last: i64) {
        match self.due.get() {
            _ if last < self.start => {}
            Some((earlier, _)) => self.due.set(Some((earlier, last))),
            None => {
                self.due.set(Some((first.max(self.start), last)));
                self.inbox.due.borrow_mut().push_back(self.id);
                self.inbox.wake.notify_one();
            }
        }
    }
}

/// Watchers by their address.
type Group = BTreeMap<*const Watcher, Rc<Watcher>>;

/// The watchers by the common prefix of their keys, and that by its length. So a change costs one
/// lookup for each length in use, however many watchers there are for other keys.
#[derive(Default)]
pub(super) struct WatcherIndex(BTreeMap<usize, HashMap<Vec<u8>, Group>>);

impl WatcherIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, watcher: &Rc<Watcher>) {
        let prefix = watcher.keys.common_prefix();
        let group = self.0.entry(prefix.len()).or_default().entry(prefix.into()).or_default();
        group.insert(Rc::as_ptr(watcher), Rc::clone(watcher));
    }

    pub(super) fn remove(&mut self, watcher: &Rc<Watcher>) {
        let prefix = watcher.keys.common_prefix();
        let Some(groups) = self.0.get_mut(&prefix.len()) else { return };
        let Some(group) = groups.get_mut(prefix) else { return };
        group.remove(&Rc::as_ptr(watcher));
        if group.is_empty() {
            groups.remove(prefix);
        }
        if groups.is_empty() {
            self.0.remove(&prefix.len());
        }
    }

    /// Marks the watchers of these changes, which are in the order of their revisions.
    pub(super) fn mark(&self, events: &[Event]) {
        let mut touched = HashMap::<&[u8], (&Group, Vec<_>)>::new();
        for (key, revision) in events.iter().map(Event::place) {
            for (length, groups) in self.0.range(..=key.len()) {
                if let Some((prefix, group)) = groups.get_key_value(key.split_at(*length).0) {
                    touched.entry(prefix).or_insert((group, Vec::new())).1.push((key, revision));
                }
            }
        }
        // Each watcher is looked at once, however many changes there are.
        for (group, mut changes) in touched.into_values() {
            let [first, last] = [changes.first(), changes.last()].map(|it| it.map_or(0, |it| it.1));
            changes.sort_unstable();
            for watcher in group.values() {
                let least = changes.partition_point(|(key, _)| *key < watcher.keys.start());
                if changes.get(least).is_some_and(|(key, _)| watcher.keys.contains(key)) {
                    watcher.mark(first, last);
                }
            }
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Rc<Watcher>> {
        self.0.values().flat_map(HashMap::values).flat_map(Group::values)
    }
}
