//! The types that the table of objects, the runner and the calls share.
//!
//! `classes` describes the hosted classes, and `object` is one object in memory. `frames` says whose
//! code is running, and `shelf` keeps items of a `SortedDict` for a frame. `activity` shows the
//! replica which code is running.

pub(crate) mod activity;
pub(crate) mod classes;
pub(crate) mod frames;
pub(crate) mod object;
pub(crate) mod shelf;
