//! How a cluster refuses data before its replicas run out of space.
//!
//! - `quotas` compares the size of the data with the limits that operators have set.
//! - `disks` compares the free space of the members' disks with what the log and the store need.
//!
//! Both modules measure the store, and both influence its checkpoints. So the component `snapshots`
//! owns their state. It describes its checkpoints to them as a [`StoreState`], and makes the
//! checkpoints that they request.

pub(crate) mod disks;
pub(crate) mod quotas;

use std::time::Duration;

use concoord_store::Summaries;

/// A leader proposes a command again if the command has had no effect within this time.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of this replica's store, and of the checkpoints that the store has yet to write.
#[derive(Clone, Copy)]
pub(crate) struct StoreState<'a> {
    /// The sizes of the tables at the stored checkpoint.
    pub(crate) summaries: &'a Summaries,
    /// The index of the stored checkpoint.
    pub(crate) stored_index: Option<u64>,
    /// The bytes of the log entries after the stored checkpoint; `None` while a later checkpoint is in
    /// progress.
    pub(crate) bytes_since_stored: Option<usize>,
    /// The bytes of the complete checkpoints that the store has yet to write.
    pub(crate) unstored_bytes: usize,
    /// The bytes of the log on disk whose changes are not stored because checkpoints have failed. The
    /// next complete checkpoint must store these changes.
    pub(crate) unsaved_log_bytes: usize,
    /// The bytes of the log on disk after the oldest checkpoint that the worker has not reached.
    pub(crate) backlog_bytes: usize,
    /// Whether a checkpoint is under way that may contain a large record.
    pub(crate) may_save_large_record: bool,
    /// Whether the worker has failed at its last checkpoint.
    pub(crate) is_failing: bool,
}
