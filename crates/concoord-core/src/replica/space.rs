//! How a cluster refuses data before its replicas run out of space.
//!
//! - `quotas` compares the size of the data with the limits that operators have set.
//! - `disks` compares the free space of the members' disks with what the log and the store need.
//!
//! Both measure the store, and both influence its checkpoints. So the component `snapshots` owns their
//! state. It describes its checkpoints as a [`StoreState`], and makes those that they ask for.

pub(crate) mod disks;
pub(crate) mod quotas;

use std::time::Duration;

use concoord_store::Summaries;

/// A leader proposes a command again if that has had no effect within this time.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The store of this replica, and the checkpoints that are on their way to it.
#[derive(Clone, Copy)]
pub(crate) struct StoreState<'a> {
    /// The sizes of the tables at the stored checkpoint.
    pub(crate) summaries: &'a Summaries,
    /// The index of the stored checkpoint.
    pub(crate) stored_index: Option<u64>,
    /// The bytes of the entries after the stored checkpoint; `None` while a later one is under way.
    pub(crate) bytes_since_stored: Option<usize>,
    /// The bytes of the complete checkpoints that the store has yet to write.
    pub(crate) unstored_bytes: usize,
    /// The bytes of log on disk that incomplete checkpoints have left to the next complete one.
    pub(crate) unsaved_log_bytes: usize,
    /// The bytes of log on disk after the first checkpoint that waits for the worker.
    pub(crate) backlog_bytes: usize,
    /// Whether a checkpoint is under way that may contain a large record.
    pub(crate) may_save_large_record: bool,
    /// Whether the worker has failed at its last checkpoint.
    pub(crate) is_failing: bool,
}
