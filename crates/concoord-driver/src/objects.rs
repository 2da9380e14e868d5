//! The objects of a worker. `table` has the objects in memory, and `saver` writes them to their
//! `records`.
//!
//! Saving an object and loading it again can change it slightly: a set may get another order, and
//! two references to one value may become two equal values. So all replicas save an object at the
//! same log entries, and afterwards use the object as its record describes it. A changed object
//! stays in memory until it is saved. Each worker may evict an unchanged object at any time.

mod backlog;
mod changed;
pub(crate) mod changes;
mod condition_cache;
pub(crate) mod freeing;
pub(crate) mod headers;
pub(crate) mod index_entries;
pub(crate) mod index_search;
mod instance_cache;
pub(crate) mod key_kinds;
pub(crate) mod keys;
pub(crate) mod mappings;
mod named_objects;
pub(crate) mod names;
pub(crate) mod object_records;
pub(crate) mod pairs;
pub(crate) mod patch;
pub(crate) mod reads;
mod record_cache;
pub(crate) mod record_changes;
pub(crate) mod records;
pub(crate) mod references;
pub(crate) mod saver;
pub(crate) mod set_aside;
pub(crate) mod staging;
pub(crate) mod sweep;
pub(crate) mod table;
mod type_list;
pub(crate) mod unloadable;
pub(crate) mod wait_indexes;
