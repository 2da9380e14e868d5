//! Checks that a replica can use an archive, before it has to.

use std::io;

use bytes::Bytes;
use concoord_protocol::view::ClusterId;

use crate::files::Files;
use crate::location::random;

/// What a replica may do with the files of an archive.
#[derive(Debug)]
pub enum Access {
    /// All that an upload and a restore need.
    Full,
    /// It can upload, but reading has failed with this error.
    WriteOnly(io::Error),
}

/// Writes a file, and reads it again. This creates the root folder, but not its parent.
///
/// # Errors
/// If files can't be written or listed.
pub fn probe(files: &dyn Files) -> io::Result<Access> {
    files.create()?;
    probe_in(files, "")
}

/// Probes the folder that a leader of this cluster has written. Returns `None` if that has no files.
///
/// # Errors
/// As [`probe`].
pub fn probe_cluster(files: &dyn Files, cluster: ClusterId) -> io::Result<Option<Access>> {
    // The probe must not create the folder: the leader may be unable to write to it then.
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
    // A bucket may forbid it on purpose.
    drop(files.delete(&name));
    listed?;
    Ok(read.map_or_else(Access::WriteOnly, |_| Access::Full))
}
