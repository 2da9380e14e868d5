//! The history of a replica: keeps the records that the core produces, and answers queries.
//!
//! ```text
//!           batches                           a list of the blocks
//! driver ───────────▶ thread "history" ──────────────────────────▶ thread "history-reader"
//!    ▲                       │                                              │
//!    │                       ▼ blocks                                       │
//!    │                   segments: files, or memory ───────────────────────▶│
//!    └─────────────────────────────── page ─────────────────────────────────┘
//! ```
//!
//! The driver only copies records, and never waits. The first thread indexes and appends them
//! (`appender`), and deletes the oldest segments (`segments`). The second one reads blocks for
//! queries (`scanner`). Only `erasures` and old age replace blocks, once no query reads them.
//!
//! # No duplicates, no silent gaps
//!
//! Each block covers a range of positions, also where these have no records. After a restart, the
//! core applies the log after its checkpoint again, and the appender skips what it has. Before each
//! checkpoint, the history is synced, so a crash loses only what the log still has.
//!
//! Whatever else loses records leaves a gap between two ranges: a snapshot from the leader, a full or
//! slow disk, damage. Each page says where the last gap ends.

mod appender;
mod erasures;
mod handle;
mod readers;
mod scanner;
mod segment_files;
mod segments;
#[cfg(test)]
mod tests;

pub use self::handle::HISTORY_BYTES_MIN;
pub(crate) use self::handle::History;
pub(crate) use self::readers::HistoryReaders;
