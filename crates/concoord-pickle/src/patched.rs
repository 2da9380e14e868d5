//! The *patched record*, in which a write to a large object appends only what it has changed.
//!
//! Such a record stores each container and instance as a numbered *node*. A node is a piece of a
//! pickle, in which a number stands for each other node that it contains. Node 0 is the root. The
//! record is the byte [`MAGIC`] and a series of entries, each of which defines a node or replaces
//! a part of one. A [`Patch`] is a few such entries, and is applied by appending it.
//!
//! [`whole`] turns such a record into an ordinary pickle, so the code that loads, exports or migrates
//! a record needs to know nothing about patches. [`compact`] removes what the patches have replaced.

mod compaction;
mod fragment;
mod inline;
mod nodes;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::io;

use serde::{Deserialize, Serialize, Serializer};

pub use self::fragment::{Collection, Fragment};
use self::nodes::Nodes;

/// The first byte of a patched record. A pickle begins with 0x80.
const MAGIC: u8 = b'P';

/// A record is rewritten once it has this many splices, because the time to read it grows with the
/// square of their number.
pub const SPLICES_MAX: usize = 8192;

/// Returns whether a record is a patched one, rather than a pickle.
#[must_use]
pub fn is_patched(record: &[u8]) -> bool {
    record.first() == Some(&MAGIC)
}

/// Returns the pickle of a record: the record itself, unless it is a patched one.
///
/// # Errors
/// If a patched record is invalid.
pub fn whole(record: &[u8]) -> io::Result<Cow<'_, [u8]>> {
    let Some((&MAGIC, entries)) = record.split_first() else { return Ok(record.into()) };
    let pickle = Nodes::read(entries).and_then(|nodes| inline::pickle(&nodes));
    pickle.map(Cow::Owned).ok_or_else(invalid)
}

/// Returns a patched record without the values that its patches have replaced or released. The
/// nodes keep their numbers, so later patches apply to both forms alike.
///
/// # Errors
/// If this is no valid patched record.
pub fn compact(record: &[u8]) -> io::Result<Vec<u8>> {
    let nodes = record.strip_prefix(&[MAGIC]).and_then(Nodes::read);
    nodes.and_then(|nodes| compaction::record(&nodes)).ok_or_else(invalid)
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a patched record is invalid")
}

/// The entries of a record, which postcard encodes.
#[derive(Serialize, Deserialize)]
enum Entry<'a> {
    /// Defines a node as three [fragments](Fragment). Each item is one opcode.
    Built {
        number: u32,
        #[serde(serialize_with = "as_bytes")]
        head: &'a [u8],
        #[serde(serialize_with = "as_bytes")]
        items: &'a [u8],
        #[serde(serialize_with = "as_bytes")]
        tail: &'a [u8],
    },
    /// Defines a node by Python's pickle of the pair `(value, value)`. The second item tells where
    /// the pickle's memo has the value. A persistent id is a position in `links`.
    Pickled {
        number: u32,
        links: Vec<u32>,
        #[serde(serialize_with = "as_bytes")]
        pair: &'a [u8],
    },
    /// Replaces items of a built node, or bytes of a pickled one.
    Splice {
        number: u32,
        at: usize,
        removed: usize,
        #[serde(serialize_with = "as_bytes")]
        inserted: &'a [u8],
    },
    /// Says that no later entry names this node.
    Released { number: u32 },
}

/// Serde would write a slice byte by byte.
fn as_bytes<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// The bytes to append to a patched record.
#[derive(Default)]
pub struct Patch {
    bytes: Vec<u8>,
    splices: usize,
}

impl Patch {
    /// Begins a new record. This patch must define the root.
    #[must_use]
    pub fn first() -> Self {
        Self { bytes: vec![MAGIC], splices: 0 }
    }

    /// Defines a node, or replaces its definition. Later splices count the values in `items`.
    pub fn build(&mut self, number: u32, [head, items, tail]: &[Fragment; 3]) {
        let [head, items, tail] = [head, items, tail].map(Fragment::as_bytes);
        self.add(&Entry::Built { number, head, items, tail });
    }

    /// Defines a node by Python's pickle of `(value, value)`, or replaces its definition. The
    /// persistent ids of the pickle are positions in `links`. Later splices count its bytes.
    pub fn pickle(&mut self, number: u32, links: Vec<u32>, pair: &[u8]) {
        self.add(&Entry::Pickled { number, links, pair });
    }

    /// Replaces `removed` items or bytes of a node, from position `at` on.
    pub fn splice(&mut self, number: u32, at: usize, removed: usize, inserted: &[u8]) {
        self.splices += 1;
        self.add(&Entry::Splice { number, at, removed, inserted });
    }

    /// Promises that no later patch names a node. [`compact`] then removes the node, as soon as no
    /// other node contains it.
    pub fn release(&mut self, number: u32) {
        self.add(&Entry::Released { number });
    }

    /// Returns how many splices the patch has.
    #[must_use]
    pub const fn splices(&self) -> usize {
        self.splices
    }

    /// Returns the bytes to append.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    fn add(&mut self, entry: &Entry<'_>) {
        postcard::to_extend(entry, &mut self.bytes).expect("a vector takes any entry");
    }
}
