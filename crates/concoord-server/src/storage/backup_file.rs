//! Reads a file of `concoord snapshot save`, and checks its signature.

use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use concoord_auth::{KeyStore, Signature, Signed};
use concoord_core::format::durable::Snapshot;
use concoord_core::format::snapshot_file::{self, SnapshotError};
use concoord_protocol::message::SnapshotMetadata;

/// Maximum bytes of one read.
const BUFFER_BYTES: usize = 1 << 20;

/// The contents of a backup.
#[derive(Debug)]
pub struct BackupFile {
    /// What the file says about the snapshot.
    pub metadata: SnapshotMetadata,
    /// The state.
    pub snapshot: Snapshot,
    /// The id of the key that has signed the backup, if the key file contains it. Without one, the
    /// backup may be forged, and can run code.
    pub signer: Option<String>,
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
    pub fn read(mut opened: impl Read + Seek, key_file: &Path) -> Result<Self, BackupFileError> {
        let bytes = opened.seek(SeekFrom::End(0))?;
        let signature = Signature::read(&mut opened)?;
        let bytes = bytes - signature.as_ref().map_or(0, |_| Signature::BYTES);
        let reader = BufReader::with_capacity(BUFFER_BYTES, opened.take(bytes));

        // Without a file of keys, none of them has signed the backup.
        let keys = KeyStore::load(key_file).ok();
        let signed_by = signature.as_ref().zip(keys.as_ref());
        let signer = signed_by.and_then(|(signature, keys)| signature.key(keys.ring()));
        let mut signed = Signed::new(signer, reader);
        let (metadata, snapshot) = snapshot_file::read(&mut signed, bytes).map_err(|error| {
            BackupFileError::Flawed(match error {
                SnapshotError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    format!("it is incomplete: it ends at byte {bytes}")
                }
                // The file differs already in its first bytes, which are the same in all backups.
                SnapshotError::Damaged(0..=16) => "it is not a backup".into(),
                SnapshotError::Damaged(at) => format!("it is damaged before byte {at}"),
                error @ (SnapshotError::Io(_) | SnapshotError::Newer(_)) => error.to_string(),
            })
        })?;
        if signer.is_some() && !signature.is_some_and(|signature| signed.is_genuine(&signature)) {
            return Err(BackupFileError::Changed);
        }
        Ok(Self { metadata, snapshot, signer: signer.map(|key| key.public().id()) })
    }
}
