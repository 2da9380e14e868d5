//! The files of commit b9b70ff, which came before release 2.0. Its backups and data folders have
//! format 1.
//!
//! A backup is converted to a snapshot of cluster version 1, whose encoding never changes:
//!
//! | part of the backup | becomes |
//! | --- | --- |
//! | names, timers, sessions and what they hold | the same (`old_machine`) |
//! | objects that are still built-in | the same, with today's fields (`old_objects`) |
//! | Bank, Stack and the four others that are now hosted | attributes for the worker |
//! | hosted objects | the same pickle, which `concoord._host.old_versions.format1` reads |
//! | stored replies, watches | nothing: no client of that time can connect |
//!
//! Such a backup has no code. So the restore migrates it to the classes in the files of this host.

mod old_machine;
mod old_objects;

use std::io::{self, Read};
use std::path::Path;

use concoord_core::format::durable::Snapshot;
use concoord_core::format::snapshot_file::SnapshotError;
use concoord_protocol::limits::SNAPSHOT_METADATA_BYTES_MAX;
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::view::ClusterId;
use serde::Deserialize;

pub use self::old_objects::convert_object;
use crate::storage::storage_error::StorageError;

/// The magic and the version.
const START: [u8; 12] = *b"CCRDSNAP\x01\0\0\0";

/// Each part of this size follows its checksum.
const PART_BYTES: u64 = 1 << 20;

const FIRST_LINE: &str = "ConCoord data folder, format 1\n";

#[derive(Deserialize)]
struct Header {
    class: String,
    _runtime: String,
    cluster: Option<ClusterId>,
    recovery_epoch: u64,
    written_ms: u64,
    index: u64,
    term: u64,
    state: u64,
    hosted: Option<u64>,
}

/// Refuses a data folder of format 1, and changes nothing.
///
/// # Errors
/// If it is one. The text says how to move the data.
pub fn refuse_folder(folder: &Path) -> Result<(), StorageError> {
    let mut line = [0; FIRST_LINE.len()];
    let read =
        std::fs::File::open(folder.join("identity")).and_then(|mut it| it.read_exact(&mut line));
    if read.is_err() || line != FIRST_LINE.as_bytes() {
        return Ok(());
    }
    let text = format!(
        " has format 1, of a version before 2.0. Move its data with a backup: start the replicas \
         with the old program, run its `concoord snapshot save FILE`, and stop them. Then run \
         `concoord snapshot restore FILE --trust --replace --data-dir {0}` with this program, and \
         start the replica with that --data-dir. On the other hosts, run `concoord rebuild \
         --for-restore --data-dir DIR`, and join with -b",
        folder.display()
    );
    Err(StorageError::new(folder, text))
}

/// Returns the size of the backup that begins with these bytes, if it has format 1.
#[must_use]
pub fn size(mut start: &[u8]) -> Option<u64> {
    let mut from = Source { from: &mut start, bytes: 0, header: 0, parts: 0 };
    let Header { state, hosted, .. } = from.header().ok()?;
    let with_checksums = |bytes: u64| bytes.saturating_add(4 * bytes.div_ceil(PART_BYTES));
    Some(
        [state, hosted.unwrap_or(0)]
            .map(with_checksums)
            .into_iter()
            .fold(from.bytes, u64::saturating_add),
    )
}

/// Returns whether the file begins as a backup of format 1 does.
pub(crate) fn is_backup(from: &mut impl Read) -> bool {
    let mut start = [0; START.len()];
    from.read_exact(&mut start).is_ok() && start == START
}

/// A backup that was converted.
pub(crate) struct OldBackup {
    pub(crate) metadata: SnapshotMetadata,
    pub(crate) snapshot: Snapshot,
    /// The size of the hosted objects in the file.
    pub(crate) content_bytes: Option<u64>,
    pub(crate) hosted_classes: Vec<String>,
}

/// Reads and converts a backup. Memory is taken only for parts whose checksum is right.
pub(crate) fn read(from: &mut impl Read) -> Result<OldBackup, SnapshotError> {
    let mut from = Source { from, bytes: 0, header: 0, parts: 0 };
    let Header { class, cluster, recovery_epoch, written_ms, index, term, state, hosted, .. } =
        from.header()?;
    let (state, pickle) = (from.parts(state)?, from.parts(hosted.unwrap_or(0))?);
    if from.from.read(&mut [0])? > 0 {
        return Err(SnapshotError::Damaged(from.bytes));
    }
    let converted = old_machine::convert(&state, &pickle, &class).map_err(io::Error::other)?;
    let content = Some(converted.dump.into()).into();
    Ok(OldBackup {
        metadata: SnapshotMetadata { class, cluster, recovery_epoch, written_ms },
        snapshot: Snapshot { index, term, state: converted.state.into(), content },
        content_bytes: hosted,
        hosted_classes: converted.hosted,
    })
}

struct Source<'a, R> {
    from: &'a mut R,
    /// How many bytes and parts were read.
    bytes: u64,
    parts: u64,
    /// The checksum of the header.
    header: u32,
}

impl<R: Read> Source<'_, R> {
    fn header(&mut self) -> Result<Header, SnapshotError> {
        let (start, length) = (self.take(START.len())?, self.number()?);
        self.header = self.number()?;
        if start != START || length as usize > SNAPSHOT_METADATA_BYTES_MAX {
            return Err(SnapshotError::Damaged(self.bytes));
        }
        let fields = self.take(length as usize)?;
        let checked = [&start[..], &length.to_le_bytes(), &fields].concat();
        let header = postcard::from_bytes(&fields).ok();
        header
            .filter(|_| crc32c::crc32c(&checked) == self.header)
            .ok_or(SnapshotError::Damaged(self.bytes))
    }

    fn parts(&mut self, bytes: u64) -> Result<Vec<u8>, SnapshotError> {
        let mut whole = Vec::new();
        while let left @ 1.. = bytes - whole.len() as u64 {
            let (checksum, part) = (self.number()?, self.take(left.min(PART_BYTES) as usize)?);
            let place = crc32c::crc32c_append(self.header, &self.parts.to_le_bytes());
            if crc32c::crc32c_append(place, &part) != checksum {
                return Err(SnapshotError::Damaged(self.bytes));
            }
            whole.extend(part);
            self.parts += 1;
        }
        Ok(whole)
    }

    fn number(&mut self) -> io::Result<u32> {
        Ok(u32::from_le_bytes(self.take(4)?.try_into().expect("four bytes were read")))
    }

    fn take(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; count];
        self.from.read_exact(&mut bytes)?;
        self.bytes += count as u64;
        Ok(bytes)
    }
}
