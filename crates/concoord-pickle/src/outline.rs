//! Sums up the value of a record, so that replicas can compare it without sending it.
//!
//! Equal values may have different pickles. So the pickle is read as a graph of objects, and that is
//! hashed: [`shapes`] says what counts of each object, and [`hashes`] combines that, also in cycles.
//! [`names`] finds the attributes, each of which gets its own hash.
//!
//! | makes no difference | makes a difference |
//! | --- | --- |
//! | whether equal parts are shared or repeated | types: `1`, `1.0` and `True`; list, tuple and set |
//! | frames, batches, and the encoding of a number or a text | classes |
//! | the order of sets | the order of lists and dicts |
//! | the order of the attributes of an instance | which attributes it has |
//! | the bits of a NaN, which depend on the processor | the sign of zero |
//! | the marker of a large object | any other bytes after a pickle |
//!
//! Replicas of different releases compare these hashes, so the method is part of their protocol.

mod hashes;
mod names;
mod shapes;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use self::hashes::Hashes;
use self::names::ObjectRecord;
use self::shapes::{Node, hash_pair};
use crate::reader::Pickle;

/// Maximum number of names in an outline.
const NAMES_MAX: usize = 64;

/// Longer names are cut.
const NAME_BYTES_MAX: usize = 48;

/// A larger pickle counts as bytes. Reading one takes up to 17 times its size in memory.
const PICKLE_BYTES_MAX: usize = 16 << 20;

/// Each pickle of a worker begins with this instruction.
const PROTO: u8 = 0x80;

/// Follows the pickle of a large object.
const LARGE: &[u8] = b"L";

/// What a record's value is, whichever pickle encodes it. A few KiB at most.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline {
    /// Covers the whole value.
    hash: u64,
    /// The hashes of the attributes whose names sort first.
    attributes: BTreeMap<String, u64>,
    /// Whether further attributes are left out.
    has_more: bool,
}

impl Outline {
    /// Never fails: a very large pickle, and one that it does not understand, count as bytes.
    #[must_use]
    pub fn of(value: &[u8]) -> Self {
        if value.len() > PICKLE_BYTES_MAX {
            return Self::without_names(xxh3_64(value));
        }
        match whole_pickle(value) {
            Some(pickle) => Self::of_pickle(&pickle),
            None => Self::without_names(xxh3_64(value)),
        }
    }

    /// Whether both stand for equal values.
    #[must_use]
    pub const fn is_same(&self, other: &Self) -> bool {
        self.hash == other.hash
    }

    /// Returns the sorted names of the attributes of the hosted instance that differ or that only one
    /// has. Other parts of its record have names in parentheses, such as `(timers)`.
    ///
    /// The list may be empty although the values differ.
    #[must_use]
    pub fn differing_attributes(&self, other: &Self) -> Vec<String> {
        let names: BTreeSet<_> = self.attributes.keys().chain(other.attributes.keys()).collect();
        let known = names.into_iter().filter(|name| self.covers(name) && other.covers(name));
        let differs = |name: &&String| self.attributes.get(*name) != other.attributes.get(*name);
        known.filter(differs).take(NAMES_MAX).cloned().collect()
    }

    const fn without_names(hash: u64) -> Self {
        Self { hash, attributes: BTreeMap::new(), has_more: false }
    }

    fn of_pickle(pickle: &Pickle<'_>) -> Self {
        let record = ObjectRecord::of(pickle);
        let host = record.as_ref().and_then(ObjectRecord::host);
        let mut hashes = Hashes::new(pickle, host);
        let mut outline = Self::without_names(hashes.of(Node::value(pickle.root())));
        if let Some(host) = host {
            outline.hash = hash_pair(outline.hash, hashes.of(Node::host(host)));
        }
        for part in record.iter().flat_map(ObjectRecord::parts) {
            outline.add(part.name, hashes.of(Node::value(part.value)));
        }
        outline
    }

    fn add(&mut self, name: &str, hash: u64) {
        let short = name.get(..name.floor_char_boundary(NAME_BYTES_MAX)).unwrap_or_default();
        // Parts may share a name. A sum doesn't depend on their order.
        let sum = self.attributes.entry(short.to_owned()).or_default();
        *sum = sum.wrapping_add(hash_pair(xxh3_64(name.as_bytes()), hash));
        if self.attributes.len() > NAMES_MAX {
            self.attributes.pop_last();
            self.has_more = true;
        }
    }

    /// Whether an attribute with this name would be listed.
    fn covers(&self, name: &str) -> bool {
        let last = self.attributes.keys().next_back();
        !self.has_more || last.is_some_and(|last| name <= last.as_str())
    }
}

/// Returns `None` unless the value is a pickle and nothing else. Some records are texts or sort keys,
/// whose first bytes may look like a pickle.
fn whole_pickle(value: &[u8]) -> Option<Pickle<'_>> {
    if value.first() != Some(&PROTO) {
        return None;
    }
    Pickle::read(value).ok().filter(|pickle| pickle.rest.is_empty() || pickle.rest == LARGE)
}

#[cfg(test)]
mod tests;
