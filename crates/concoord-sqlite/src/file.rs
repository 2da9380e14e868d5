//! The files of a database, and the writes to them that SQLite does not make.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::error::{Result, failed};
#[cfg(test)]
use crate::faults::{Call, replace};

pub(crate) const PAGE_BYTES: usize = 4096;

/// Bytes before each page in the WAL.
pub(crate) const FRAME_HEADER_BYTES: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Database,
    Wal,
    Journal,
    Checksums,
}

impl Kind {
    pub(crate) const ALL: [Self; 4] = [Self::Database, Self::Wal, Self::Journal, Self::Checksums];

    /// Returns what the name of this file adds to that of the database.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::Database => "",
            Self::Wal => "-wal",
            Self::Journal => "-journal",
            Self::Checksums => "-sums",
        }
    }

    pub(crate) fn path(self, database: &Path) -> PathBuf {
        let mut name = database.as_os_str().to_owned();
        name.push(self.suffix());
        name.into()
    }
}

pub(crate) fn write(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    #[cfg(test)]
    if let Some(result) = replace(Call::Write) {
        return result;
    }
    file.write_all_at(bytes, offset)
}

pub(crate) fn sync(file: &File, _kind: Kind) -> Result<()> {
    #[cfg(test)]
    if let Some(result) = replace(Call::Sync(_kind)) {
        return result.map_err(failed);
    }
    file.sync_data().map_err(failed)
}
