//! Moves the stored objects to new code.
//!
//! `migration` exports records in the old worker, and converts them in the new worker. `misfits`
//! collects the objects that don't fit the new indexes. `definitions` speeds up the pickles that pass
//! between the two workers.

pub(crate) mod definitions;
pub(crate) mod migration;
pub(crate) mod misfits;
