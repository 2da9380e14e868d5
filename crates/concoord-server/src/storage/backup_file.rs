//! Reads a file of `concoord snapshot save`, and checks its signature.

use std::fmt;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use aws_lc_rs::digest::{Context, Digest, SHA256};
use concoord_auth::{KeyStore, Signature, Signed};
use concoord_core::format::durable::Snapshot;
use concoord_core::format::snapshot_file::{self, SnapshotError};
use concoord_protocol::message::SnapshotMetadata;
use concoord_protocol::version::Version;
use concoord_store::{Import, Store, View};

use crate::old_versions::format1;

/// Maximum bytes of one read.
const BUFFER_BYTES: usize = 1 << 20;

/// How the files of each compression begin.
const COMPRESSIONS: [(&str, &[u8]); 5] = [
    ("gzip", b"\x1f\x8b"),
    ("bzip2", b"BZh"),
    ("xz", b"\xfd7zXZ"),
    ("zstd", b"\x28\xb5\x2f\xfd"),
    ("zip", b"PK\x03\x04"),
];

/// What a file of bbolt, the store of etcd, has after its first 16 bytes.
const ETCD_MAGIC: &[u8] = &0xED0C_DAED_u32.to_le_bytes();

/// The contents of a backup.
#[derive(Debug)]
pub struct BackupFile {
    /// What the file says about the snapshot.
    pub metadata: SnapshotMetadata,
    /// The state.
    pub snapshot: Snapshot,
    /// The size of the backup's content in bytes: the dump of the hosted objects in version 1, and
    /// the tables in later versions.
    pub content_bytes: Option<u64>,
    /// The tables, which `snapshot` lacks. A backup of version 1 has none.
    pub tables: Option<BackupTables>,
    /// The id of the key that has signed the backup, if the key file contains it. Without one, the
    /// backup may be forged, and can run code.
    pub signer: Option<String>,
    /// The hosted classes of a backup of format 1. Their code must come from the files of this host.
    pub classes_without_code: Vec<String>,
}

/// The file of a backup.
pub trait BackupInput: Read + Seek + Send {}

impl<T: Read + Seek + Send> BackupInput for T {}

/// The tables of a backup that was checked. They may not fit into memory, so they are read again.
pub struct BackupTables {
    file: Box<dyn BackupInput>,
    bytes: u64,
    /// Shows whether the file has changed since its signature was checked.
    hash: Digest,
}

impl fmt::Debug for BackupTables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupTables").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl BackupTables {
    /// Writes the tables into drafts of a store.
    ///
    /// # Errors
    /// If the file can't be read again, or the store can't take the records.
    pub fn import(mut self, store: Store) -> Result<View, SnapshotError> {
        self.file.rewind()?;
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, self.file.take(self.bytes));
        let (mut import, mut hash) = (Import::new(store), Context::new(&SHA256));
        snapshot_file::read_in_parts(&mut reader, self.bytes, |_, part| {
            hash.update(part);
            import.push(part).map_err(io::Error::other)
        })?;
        if hash.finish().as_ref() != self.hash.as_ref() {
            return Err(io::Error::other("the file has changed while it was read").into());
        }
        Ok(import.finish().map_err(io::Error::other)?)
    }
}

/// Why a backup can't be used. The text follows the name of the file.
#[derive(Debug, thiserror::Error)]
pub enum BackupFileError {
    /// The file can't be opened or read.
    #[error("can't be read: {0}")]
    Unreadable(#[from] io::Error),
    /// The file has this flaw.
    #[error("can't be used: {0}. Try another copy of it")]
    Flawed(String),
    /// The signature does not match.
    #[error("can't be used: it was changed after it was signed")]
    Changed,
}

impl BackupFile {
    /// Reads a backup.
    ///
    /// # Errors
    /// If it is not exactly what was written.
    pub fn read(
        mut opened: impl BackupInput + 'static,
        key_file: &Path,
    ) -> Result<Self, BackupFileError> {
        let bytes = opened.seek(SeekFrom::End(0))?;
        refuse_foreign(&mut opened)?;
        if format1::is_backup(&mut opened) {
            opened.rewind()?;
            let old = format1::read(&mut opened).map_err(|error| flaw(error, bytes))?;
            return Ok(Self {
                metadata: old.metadata,
                snapshot: old.snapshot,
                content_bytes: old.content_bytes,
                tables: None,
                signer: None,
                classes_without_code: old.hosted_classes,
            });
        }
        let signature = Signature::read(&mut opened)?;
        let bytes = bytes - signature.as_ref().map_or(0, |_| Signature::BYTES);
        let reader = BufReader::with_capacity(BUFFER_BYTES, (&mut opened).take(bytes));

        // Without a file of keys, none of them has signed the backup.
        let keys = KeyStore::load(key_file).ok();
        let signed_by = signature.as_ref().zip(keys.as_ref());
        let signer = signed_by.and_then(|(signature, keys)| signature.key(keys.ring()));
        let mut signed = Signed::new(signer, reader);
        let (mut dump, mut content_bytes, mut hash) = (Vec::new(), 0, Context::new(&SHA256));
        let read = snapshot_file::read_in_parts(&mut signed, bytes, |state, part| {
            content_bytes += part.len() as u64;
            if Snapshot::version_of(state) < Version::V2 {
                dump.extend_from_slice(part);
            } else {
                hash.update(part);
            }
            Ok(())
        });
        let (metadata, mut snapshot) = read.map_err(|error| flaw(error, bytes))?;
        if signer.is_some() && !signature.is_some_and(|signature| signed.is_genuine(&signature)) {
            return Err(BackupFileError::Changed);
        }
        let content_bytes = snapshot.content.dump().map(|_| content_bytes);
        let has_tables = content_bytes.is_some() && snapshot.version() >= Version::V2;
        snapshot.content = content_bytes.filter(|_| !has_tables).map(|_| dump.into()).into();
        let tables =
            has_tables.then(|| BackupTables { file: Box::new(opened), bytes, hash: hash.finish() });
        Ok(Self {
            metadata,
            snapshot,
            content_bytes,
            tables,
            signer: signer.map(|key| key.public().id()),
            classes_without_code: Vec::new(),
        })
    }
}

/// Fails for a compressed file, and for one of etcd. Leaves any other at its start.
fn refuse_foreign(file: &mut impl BackupInput) -> io::Result<()> {
    let mut start = Vec::new();
    file.rewind()?;
    file.by_ref().take(20).read_to_end(&mut start)?;
    if start.get(16..) == Some(ETCD_MAGIC) {
        return Err(io::Error::other(
            "it is a snapshot of etcd. Run `etcdutl snapshot restore FILE --data-dir old` and \
             `etcd --data-dir old`. Then `concoord etcd import http://127.0.0.1:2379` copies its keys \
             into a running cluster",
        ));
    }
    if let Some((name, _)) = COMPRESSIONS.iter().find(|(_, magic)| start.starts_with(magic)) {
        return Err(io::Error::other(format!("it is compressed with {name}: decompress it first")));
    }
    file.rewind()
}

/// Describes why a backup of this size can't be read.
fn flaw(error: SnapshotError, bytes: u64) -> BackupFileError {
    BackupFileError::Flawed(match error {
        SnapshotError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            format!("it is incomplete: it ends at byte {bytes}")
        }
        // The file differs already in its first bytes, which are the same in all backups.
        SnapshotError::Damaged(0..=16) => "it is not a backup".into(),
        SnapshotError::Damaged(at) => format!("it is damaged before byte {at}"),
        error @ (SnapshotError::Io(_) | SnapshotError::Newer(_)) => error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compression_is_named() {
        let error = BackupFile::read(io::Cursor::new(b"\x1f\x8b\x08"), Path::new("")).unwrap_err();
        assert!(error.to_string().contains("compressed with gzip"), "{error}");
    }
}
