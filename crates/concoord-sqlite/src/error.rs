//! Sorts errors by what the replica can do about them, and remembers those that last.

use std::io::{self, ErrorKind};
use std::sync::OnceLock;

use concoord_store::StoreError;
use rusqlite::{ErrorCode, ffi};

/// The text of [`StoreError::Full`] if SQLite has found the disk full.
pub const NO_SPACE: &str = "no space is left on the disk";

/// A [`StoreError`] into which `?` can convert.
pub(crate) struct Error(pub(crate) StoreError);

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

pub(crate) fn damaged(words: &str) -> Error {
    Error(StoreError::Damaged(words.into()))
}

/// Returns whether the disk, a quota or a limit for the size of files has refused a write.
pub(crate) fn is_full(error: &io::Error) -> bool {
    use ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge)
}

/// For a call that must not be repeated, even if it lacked only space. A second sync may succeed
/// although the data is lost.
pub(crate) fn failed(error: io::Error) -> Error {
    Error(StoreError::Failed(error.to_string()))
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        if is_full(&error) { Self(StoreError::Full(error.to_string())) } else { failed(error) }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        let words = error.to_string();
        // The other errors say that a row is missing or has a wrong type.
        let Some(&ffi::Error { code, extended_code }) = error.sqlite_error() else {
            return damaged(&words);
        };
        Self(match (code, i32::from(extended_code)) {
            (ErrorCode::DiskFull, _) => StoreError::Full(NO_SPACE.into()),
            (_, ffi::SQLITE_IOERR_DATA) => {
                StoreError::Damaged("a page has a wrong checksum".into())
            }
            (
                ErrorCode::DatabaseCorrupt
                | ErrorCode::NotADatabase
                | ErrorCode::ConstraintViolation,
                _,
            )
            | (_, ffi::SQLITE_IOERR_SHORT_READ) => StoreError::Damaged(words),
            (ErrorCode::DatabaseBusy, _) => StoreError::Failed("it is in use".into()),
            (_, ffi::SQLITE_IOERR_FSYNC) => StoreError::Failed("a sync has failed".into()),
            _ => StoreError::Failed(format!("{words} (SQLite's code {extended_code})")),
        })
    }
}

impl From<rusqlite::types::FromSqlError> for Error {
    fn from(error: rusqlite::types::FromSqlError) -> Self {
        damaged(&error.to_string())
    }
}

/// The errors after which a file must not be written again.
#[derive(Default)]
pub(crate) struct Failure {
    failed: OnceLock<StoreError>,
    damaged: OnceLock<StoreError>,
}

impl Failure {
    /// Passes a result on, and remembers its error if that lasts.
    pub(crate) fn note<T>(&self, result: Result<T>) -> Result<T, StoreError> {
        result.map_err(|Error(error)| {
            match error {
                StoreError::Full(_) => {}
                StoreError::Damaged(_) => _ = self.damaged.set(error.clone()),
                StoreError::Failed(_) => _ = self.failed.set(error.clone()),
            }
            error
        })
    }

    /// After a failed sync, a read may return an old page with a right checksum.
    pub(crate) fn allows_reads(&self) -> Result<(), StoreError> {
        self.failed.get().cloned().map_or(Ok(()), Err)
    }

    pub(crate) fn allows_writes(&self) -> Result<(), StoreError> {
        self.allows_reads()?;
        self.damaged.get().cloned().map_or(Ok(()), Err)
    }
}
