//! The parts of a stored record that both Rust and Python read and write.
//!
//! `contents` holds the parts of an object's record. `extra_records` lists the index entries and
//! `SortedDict`s that belong to an object. `sort_key` encodes the keys of indexes and of
//! `SortedDict`.

pub(crate) mod contents;
pub(crate) mod extra_records;
pub(crate) mod sort_key;
