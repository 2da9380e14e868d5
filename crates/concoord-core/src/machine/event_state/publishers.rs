//! The built-in and embedded objects that publish their changes.
//!
//! They are known by name, so an object stays one while it is deleted in its initial state.
//!
//! The log does not show who still reads. So each publisher counts for the client that has turned it
//! on. Beyond the limit of the events, the client with the most bytes loses its oldest one. That ends
//! all readers of the object, including the readers of other clients.
//!
//! An object also stops publishing when a client removes it. A new publisher takes a position of
//! its own, so a position from an earlier period is never valid.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use concoord_protocol::call::ObjectName;
use serde::{Deserialize, Serialize};

use crate::error::RestoreError;
use crate::machine::records::{Kind, Loading, Saving};
use crate::machine::tracked::Tracked;

/// What the memory quota counts for a publisher without a data folder, besides its name.
const PUBLISHER_BYTES: usize = 800;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Publishers {
    /// Each with its client, by the position after which it has published. The rest follows from it.
    oldest_first: Tracked<u64, (Arc<ObjectName>, u64)>,
    since: BTreeMap<Arc<ObjectName>, u64>,
    of_client: BTreeMap<u64, Share>,
    /// The [`Share::rank`] of each client.
    ranks: BTreeSet<(usize, Reverse<u64>)>,
    bytes: usize,
}

/// The publishers of one client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Share {
    positions: BTreeSet<u64>,
    bytes: usize,
}

impl Share {
    /// Returns its bytes and its oldest publisher. The share with the greatest rank loses that one.
    fn rank(&self) -> Option<(usize, Reverse<u64>)> {
        Some((self.bytes, Reverse(*self.positions.first()?)))
    }
}

impl Publishers {
    pub(super) fn is_empty(&self) -> bool {
        self.since.is_empty()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    /// Returns the position after which an object has published; `None` if it does not publish.
    pub(super) fn since(&self, object: &ObjectName) -> Option<u64> {
        self.since.get(object).copied()
    }

    /// Returns the objects that have begun to publish after a position.
    pub(super) fn begun_after(&self, position: u64) -> impl Iterator<Item = &ObjectName> + Clone {
        self.oldest_first.range(position + 1..).map(|(_, (object, _))| &**object)
    }

    /// Adds a publisher, and makes room for it.
    pub(super) fn add(&mut self, object: ObjectName, client: u64, since: u64, limit: u64) {
        self.trim(limit.saturating_sub(size(&object) as u64));
        self.insert(object, client, since);
    }

    /// Removes publishers until they take at most `limit` bytes. Returns whether it has removed any.
    pub(super) fn trim(&mut self, limit: u64) -> bool {
        let before = self.bytes;
        while self.bytes as u64 > limit
            && let Some(&(_, Reverse(oldest))) = self.ranks.last()
        {
            self.take(oldest);
        }
        self.bytes < before
    }

    /// Returns whether the object has published.
    pub(super) fn remove(&mut self, object: &ObjectName) -> bool {
        self.since(object).map(|since| self.take(since)).is_some()
    }

    /// Gives the objects of a class its new name, or removes them.
    pub(super) fn class_changed(&mut self, old: &str, new: Option<&str>) {
        let of_class = self.since.iter().filter(|(object, _)| object.class == old);
        for since in of_class.map(|(_, since)| *since).collect::<Vec<_>>() {
            let (object, client) = self.take(since);
            if let Some(class) = new {
                let object = ObjectName { class: class.into(), name: object.name.clone() };
                self.insert(object, client, since);
            }
        }
    }

    fn insert(&mut self, object: ObjectName, client: u64, since: u64) {
        let (bytes, object) = (size(&object), Arc::new(object));
        self.bytes += bytes;
        self.since.insert(Arc::clone(&object), since);
        self.oldest_first.insert(since, (object, client));
        self.change_share(client, |share| {
            share.positions.insert(since);
            share.bytes += bytes;
        });
    }

    fn take(&mut self, since: u64) -> (Arc<ObjectName>, u64) {
        let (object, client) = self.oldest_first.remove(&since).expect("each publisher is listed");
        self.bytes -= size(&object);
        self.since.remove(&object);
        self.change_share(client, |share| {
            share.positions.remove(&since);
            share.bytes -= size(&object);
        });
        (object, client)
    }

    fn change_share(&mut self, client: u64, change: impl FnOnce(&mut Share)) {
        let mut share = self.of_client.remove(&client).unwrap_or_default();
        if let Some(rank) = share.rank() {
            self.ranks.remove(&rank);
        }
        change(&mut share);
        if let Some(rank) = share.rank() {
            self.ranks.insert(rank);
            self.of_client.insert(client, share);
        }
    }

    pub(super) fn save(&mut self, to: &mut Saving) {
        to.map(Kind::Publisher, &mut self.oldest_first);
    }

    pub(super) fn load(from: Loading<'_>) -> Result<Self, RestoreError> {
        let mut publishers = Self::default();
        for (since, (object, client)) in from.map::<u64, (ObjectName, u64)>(Kind::Publisher)?.iter()
        {
            publishers.insert(object.clone(), *client, *since);
        }
        // The store has them.
        publishers.oldest_first.take_changes(|_, _| {});
        Ok(publishers)
    }
}

const fn size(object: &ObjectName) -> usize {
    PUBLISHER_BYTES + object.class.len() + object.name.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many such objects fit.
    const ROOM: u64 = 512;

    const LIMIT: u64 = ROOM * (PUBLISHER_BYTES as u64 + 5);

    fn object(number: u64) -> ObjectName {
        ObjectName { class: "c".into(), name: format!("{number:04}") }
    }

    /// Returns the objects that publish, after each was turned on by the client with that number.
    fn kept(client_of: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut publishers = Publishers::default();
        for number in 0..2 * ROOM {
            publishers.add(object(number), client_of(number), number, LIMIT);
            assert!(publishers.bytes as u64 <= LIMIT);
        }
        let kept: Vec<_> = (0..2 * ROOM).filter_map(|it| publishers.since(&object(it))).collect();
        assert!(kept.iter().all(|number| publishers.remove(&object(*number))));
        assert_eq!(
            (publishers.bytes, publishers.of_client.len(), publishers.ranks.len()),
            (0, 0, 0)
        );
        kept
    }

    #[test]
    fn client_with_many_publishers_loses_only_its_own() {
        let expected: Vec<_> = (0..10).chain(ROOM + 10..2 * ROOM).collect();
        assert_eq!(kept(|number| u64::from(number < 10)), expected);
    }

    #[test]
    fn oldest_publisher_stops_among_equal_clients() {
        assert_eq!(kept(|number| number), (ROOM..2 * ROOM).collect::<Vec<_>>());
    }
}
