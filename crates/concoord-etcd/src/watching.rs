//! Gives watchers the changes of their keys: in order, completely, and each revision in one piece.
//!
//! # Steps
//!
//! 1. While there are watchers, the [`Feed`] reads all new changes from the state of this replica. It
//!    keeps the latest ones.
//! 2. For each change, it finds the watchers of that key in an index, and marks them as *due*. A new
//!    watcher with a past revision is due at once.
//! 3. A stream takes its due watchers when its client can take more. It reads their changes from the
//!    feed, or from the replica if they are older.
//!
//! # Invariants
//!
//! - A watcher that is not due has got all its changes up to the revision of the feed. So a stream
//!   without due watchers may report that revision as its progress.
//! - No changes are queued for a watcher. A slow stream holds only a few responses.

mod feed;
mod watcher_index;
mod watchers;

pub(crate) use self::feed::Feed;
pub(crate) use self::watchers::{Delivery, Watchers};
