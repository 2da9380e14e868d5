//! The requests about objects that call no method of a user.
//!
//! `queries` lists and shows objects. `repair` gives an object the state that it has in a backup.

pub(crate) mod queries;
pub(crate) mod repair;
