//! Moves the stored objects to new code.
//!
//! `migration` exports records in the old worker, and converts them in the new worker. `violations`
//! collects the objects that violate the indexes of the new code. `definitions` speeds up the
//! pickles that pass between the two workers.

pub(crate) mod definitions;
pub(crate) mod migration;
pub(crate) mod violations;
