//! The objects of a worker: `table` has those in memory, and `saver` writes them to their `records`.
//!
//! Loading an object again changes it: sets get another order, and identical values may become
//! merely equal. So all replicas save an object at the same entries, and from then on it is what its
//! record says. A changed object stays in memory until then. Each worker may drop an unchanged one at
//! any time.

mod backlog;
mod changed;
pub(crate) mod freeing;
pub(crate) mod headers;
pub(crate) mod index_entries;
pub(crate) mod index_search;
mod instance_cache;
pub(crate) mod key_kinds;
pub(crate) mod keys;
pub(crate) mod mappings;
mod named_objects;
mod object_records;
pub(crate) mod pairs;
pub(crate) mod patch;
mod record_cache;
pub(crate) mod records;
pub(crate) mod references;
pub(crate) mod saver;
pub(crate) mod set_aside;
pub(crate) mod staging;
pub(crate) mod sweep;
pub(crate) mod table;
mod type_list;
pub(crate) mod unloadable;
pub(crate) mod version2;
pub(crate) mod wait_indexes;
