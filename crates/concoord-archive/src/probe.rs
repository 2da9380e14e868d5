//! Tests whether a replica can write and read an archive. So wrong settings or permissions show
//! early, and not only when the replica must upload a backup.

use std::io;

use bytes::Bytes;
use concoord_protocol::view::ClusterId;

use crate::files::Files;
use crate::location::random;

/// The access that a replica has to the files of an archive.
#[derive(Debug)]
pub enum Access {
    /// The replica can write, list and read files, so it can both upload and restore backups.
    Full,
    /// The replica can upload backups, but reading a file has failed with this error.
    WriteOnly(io::Error),
}

/// Tests the access to an archive: writes a small file, lists it, reads it and deletes it. Creates
/// the root folder of the archive if necessary, but not the parent of the root.
///
/// # Errors
/// If files can't be written or listed.
pub fn probe(files: &dyn Files) -> io::Result<Access> {
    files.create()?;
    probe_in(files, "")
}

/// Tests the access to the folder of this cluster in the archive, like [`probe`]. Returns `None`
/// without a test if no leader has written a file to that folder yet.
///
/// # Errors
/// As [`probe`].
pub fn probe_cluster(files: &dyn Files, cluster: ClusterId) -> io::Result<Option<Access>> {
    // Leave it to the leader to create the folder. If this replica created it, the leader might
    // lack the permission to write there.
    if files.list(&cluster.to_string())?.is_empty() {
        return Ok(None);
    }
    probe_in(files, &format!("{cluster}/")).map(Some)
}

fn probe_in(files: &dyn Files, parent: &str) -> io::Result<Access> {
    let folder = format!("{parent}probe-{:016x}", random()?);
    let name = format!("{folder}/probe");
    files.put(&name, Bytes::from_static(b"probe"))?;
    let listed = files.list(&folder);
    let read = files.get(&name, 0);
    // Ignore a failure: a bucket may forbid deletions on purpose, to protect the backups.
    drop(files.delete(&name));
    listed?;
    Ok(read.map_or_else(Access::WriteOnly, |_| Access::Full))
}
