//! The archive: a continuous backup of a store, in a folder or in S3.
//!
//! A *point* is the state at one checkpoint. A *chain* begins with a full point. Each later point of it is
//! an increment: the records that have changed since its *parent*. So a restore replays no calls.
//!
//! ```text
//! CLUSTER/EPOCH-START-RANDOM/NUMBER-PARENT-TIME-INDEX-BYTES.point
//!                            NUMBER-PART.part      for a point of more than 4 MiB
//! ```
//!
//! # Invariants
//!
//! - No name is used twice. So writers need no lock, and can't damage the work of each other. A new leader
//!   may continue a chain, with numbers that only its term has.
//! - The file of a point is written after its parts. Its name tells its parent and the bytes of all its
//!   files, so a list of the files shows whether any is missing or cut.
//! - Each file has a checksum and a signature, which also cover its name.
//! - A point has the summary of each table, and a reader compares them with what it has built.
//! - Only whole chains are pruned, and only by their own cluster. The last complete point before the
//!   time to keep stays, and so does each later one.
//!
//! All functions block.

#[cfg(feature = "s3")]
mod bucket;
mod error;
mod files;
mod folder;
mod format;
mod listing;
mod location;
mod patient;
mod probe;
mod reader;
#[cfg(test)]
mod tests;
mod watched_folder;
mod writer;

pub use self::error::ArchiveError;
pub use self::files::{Files, Interrupt};
pub use self::listing::{Chain, Listing, Point};
pub use self::location::Location;
pub use self::patient::{DelayReport, Patient};
pub use self::probe::{Access, probe, probe_cluster};
pub use self::reader::{Reader, Restored};
pub use self::writer::{StateFacts, Writer};
