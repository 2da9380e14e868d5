//! Gives Python the records behind a `SortedDict` or an index, while a method runs.
//!
//! `items` reads and writes single items of a `SortedDict`. `record_range` reads items, or the entries
//! of an index, in the order of their keys. `class_objects` lists the objects of a class, and reads
//! their attributes for a search.

pub(crate) mod class_objects;
pub(crate) mod items;
pub(crate) mod record_range;
