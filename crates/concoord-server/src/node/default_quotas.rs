//! The quotas that fit this host.

use std::io;
use std::path::Path;

use concoord_protocol::quota::PerQuota;

/// Returns half of the space for the store, and a third of the memory. The rest is for the log, the
/// cache, calls in progress, and the calls that are allowed above a quota.
pub(super) fn default_quotas(data_dir: Option<&Path>) -> io::Result<PerQuota> {
    let memory = concoord_os::memory_limit();
    let space = data_dir.map_or(Ok(memory), free_bytes)?;
    Ok(PerQuota { stored: space / 2, memory: memory / 3 })
}

/// Returns the free space on the disk of a folder, which need not exist yet.
fn free_bytes(folder: &Path) -> io::Result<u64> {
    let existing = folder.ancestors().find(|it| it.exists()).unwrap_or_else(|| Path::new("."));
    let disk = rustix::fs::statvfs(existing)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}
