//! Computes the *outline* of a record: a hash of its whole value, and a hash of each attribute.
//! Replicas exchange outlines to compare their records without sending them.
//!
//! Equal values may have different pickles, so a hash of the bytes would not do. Instead, the
//! pickle is read as a graph of objects, and that graph is hashed. [`shapes`] decides which
//! properties of each object go into the hash. [`hashes`] combines them, even if the graph has
//! cycles. [`names`] finds the attributes.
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
//! Replicas of different releases compare these hashes. So the way to compute them is part of the
//! protocol, and must not change.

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

/// An [`Outline`] has hashes for at most this many attributes.
const NAMES_MAX: usize = 64;

/// An [`Outline`] keeps at most this many bytes of an attribute's name.
const NAME_BYTES_MAX: usize = 48;

/// A pickle with more bytes than this is not parsed, but hashed as plain bytes. Parsing a pickle
/// takes up to 17 times its size in memory.
const PICKLE_BYTES_MAX: usize = 16 << 20;

/// The opcode with which every pickle of a worker begins.
const PROTO: u8 = 0x80;

/// The marker that a worker appends to the pickle of a large object.
const LARGE: &[u8] = b"L";

/// A digest of a record's value: one hash of the whole value, and one hash for each attribute.
/// Equal values have equal outlines, even if their pickles differ. An outline takes a few KiB at
/// most.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline {
    /// The hash of the whole value.
    hash: u64,
    /// The hash of each attribute, by its name. If there are too many attributes, only the names
    /// that sort first are kept.
    attributes: BTreeMap<String, u64>,
    /// Whether the value has further attributes, which did not fit into `attributes`.
    has_more: bool,
}

impl Outline {
    /// Computes the outline of a record's value. This never fails: a value that is very large, or
    /// is not a valid pickle, is hashed as plain bytes.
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

    /// Whether the two outlines were computed from equal values.
    #[must_use]
    pub const fn is_same(&self, other: &Self) -> bool {
        self.hash == other.hash
    }

    /// Returns the sorted names of the attributes that differ between the two objects, or that only
    /// one of them has. Other parts of an object's record have names in parentheses, such as
    /// `(timers)`.
    ///
    /// The list may be empty although the values differ, because an outline has only a limited
    /// number of attributes.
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
        // Several parts may have the same name, for example after the names are cut. Add their
        // hashes, because a sum doesn't depend on their order.
        let sum = self.attributes.entry(short.to_owned()).or_default();
        *sum = sum.wrapping_add(hash_pair(xxh3_64(name.as_bytes()), hash));
        if self.attributes.len() > NAMES_MAX {
            self.attributes.pop_last();
            self.has_more = true;
        }
    }

    /// Whether this outline would list an attribute with this name, if the value had one. False if
    /// the name sorts after the point where the list was cut.
    fn covers(&self, name: &str) -> bool {
        let last = self.attributes.keys().next_back();
        !self.has_more || last.is_some_and(|last| name <= last.as_str())
    }
}

/// Parses `value` if all of it is one pickle, apart from the marker of a large object. Otherwise
/// returns `None`. Some records are texts or sort keys, whose first bytes may happen to look like a
/// pickle.
fn whole_pickle(value: &[u8]) -> Option<Pickle<'_>> {
    if value.first() != Some(&PROTO) {
        return None;
    }
    Pickle::read(value).ok().filter(|pickle| pickle.rest.is_empty() || pickle.rest == LARGE)
}

#[cfg(test)]
mod tests;
