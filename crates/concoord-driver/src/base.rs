//! The types that the table of objects, the runner and the calls share.
//!
//! `classes` describes the hosted classes, and `object` is one object in memory. `frames` says
//! whose code is running. `shelf` holds the items of a `SortedDict` that a running method has
//! fetched and no longer refers to. `activity` shows the replica which code is running.

pub(crate) mod activity;
pub(crate) mod classes;
pub(crate) mod frames;
pub(crate) mod object;
pub(crate) mod shelf;
