//! The store of a replica: its state as records, at one index of the log.
//!
//! A [`Table`] is an ordered map from keys to records. The *head* names the tables that form the
//! state, and the log entry after which they have it. A [`Checkpoint`] changes the records and the
//! head in one transaction.
//!
//! A table that the head does not name is a *draft*. A snapshot from a peer, a backup and a
//! migration are each written into drafts, in many small transactions. One checkpoint then names
//! these tables in place of the old ones.
//!
//! # Invariants
//!
//! - After a crash the store has the state of one checkpoint, and no drafts.
//! - A table is deleted only when the head does not name it, and no handle of it is left.
//! - A record that is not what was written is an [error](StoreError::Damaged), never a result.
//! - Each table has a [`Summary`], which each write updates. A slow scan computes it again, and so
//!   finds an outdated record that the backend has not reported. So does each reader of a
//!   [whole table](WholeTable).
//!
//! A [`Backend`](backend::Backend) only keeps the records. This crate has the one in memory.

pub mod backend;
mod changes;
mod key_range;
mod known_keys;
mod memory;
mod overlay;
mod preview;
mod reader;
pub mod reconcile;
pub mod remote;
mod store;
mod stream;
mod table;
mod tracker;

pub use self::backend::StoreError;
pub use self::changes::{Changes, Checkpoint, NamedChanges, Versioned};
pub use self::key_range::KeyRange;
pub use self::memory::Memory;
pub use self::overlay::{Overlay, Replaced, Skipped, Source};
pub use self::reader::{Reader, View, WholeTable};
pub use self::store::{Head, Store, Summaries};
pub use self::stream::{Export, Import, ImportBatch, ImportError, Sections};
pub use self::table::{
    Follower, LARGE_VALUE_BYTES, Summary, Table, Tables, is_staged, staged_name, unstaged_name,
};
pub use self::tracker::Tracker;
