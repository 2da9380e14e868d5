//! Serves the requests about objects that don't call a method of the user.
//!
//! `queries` lists and shows objects. `repair` restores an object to the state that it has in a
//! backup.

pub(crate) mod queries;
pub(crate) mod repair;
