//! The quotas that fit this host.

use std::io;
use std::path::Path;

use concoord_protocol::quota::PerQuota;

use crate::storage::free_bytes;

/// Returns half of the space for the store, and a third of the memory. The rest is for the log, the
/// cache, calls in progress, and the calls that are allowed above a quota.
pub(super) fn default_quotas(data_dir: Option<&Path>) -> io::Result<PerQuota> {
    let memory = concoord_os::memory_limit();
    let space = data_dir.map_or(Ok(memory), free_bytes)?;
    Ok(PerQuota { stored: space / 2, memory: memory / 3 })
}
