//! Ties the database, its WAL and its list of checksums to one state.
//!
//! SQLite reads the WAL up to the first invalid frame. One changed bit would silently undo commits.
//! If some of their pages were already copied into the database, it would even mix two states.
//!
//! So each commit counts itself in the table `commits`. Once it is durable, the count is also
//! written straight into the database file, without a sync. This *mark* may be behind, but never
//! ahead. It is in the page of an empty table, which SQLite never reads or writes again.
//!
//! The mark also has the digest of the [checksums](crate::checksums), and counts their saves. Each
//! commit repeats that count. So a WAL is not applied to an older database than it was written for,
//! even if the disk has lost all writes of a save.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rusqlite::Connection;

use crate::error::{Result, damaged};
use crate::file::{self, PAGE_BYTES};

/// Must come first, so that the empty table gets the second page.
pub(crate) const SCHEMA: &str = "
    CREATE TABLE mark (unused);
    CREATE TABLE commits (count INTEGER, saves INTEGER);
    INSERT INTO commits VALUES (0, 0);";

/// The middle of the second page.
const OFFSET: u64 = PAGE_BYTES as u64 * 3 / 2;

#[derive(Clone, Copy)]
pub(crate) struct Mark {
    commits: u64,
    /// The last commit is in the WAL, and the database file may have only a part of it.
    needs_wal: bool,
    pub(crate) saves: u64,
    pub(crate) digest: u64,
}

impl Mark {
    /// Reads the mark. Fails if SQLite has recovered less than it promises, or a WAL that needs a
    /// later one.
    pub(crate) fn read(
        file: &File,
        connection: &Connection,
        has_invalid_wal: bool,
    ) -> Result<Self> {
        let (commits, saves) = counts(connection)?;
        let mut bytes = [[0; 8]; 4];
        file.read_exact_at(bytes.as_flattened_mut(), OFFSET)?;
        let words = bytes.map(u64::from_le_bytes);
        let [number, ..] = words;
        let mark = Self {
            commits: number >> 1,
            needs_wal: number & 1 == 1,
            saves: words[1],
            digest: words[2],
        };
        if mark.words() != words {
            return Err(damaged("its count of commits is invalid"));
        }
        if commits < mark.commits || (mark.needs_wal && has_invalid_wal) {
            return Err(damaged("its last commits are missing"));
        }
        if saves > mark.saves {
            return Err(damaged("its file is older than its WAL"));
        }
        Ok(mark)
    }

    /// Counts the open transaction. Returns the mark to write after its commit.
    pub(crate) fn after_commit(self, connection: &Connection) -> Result<Self> {
        let mut update =
            connection.prepare_cached("UPDATE commits SET count = count + 1, saves = ?")?;
        update.execute([self.saves.cast_signed()])?;
        Ok(Self { commits: counts(connection)?.0, needs_wal: true, ..self })
    }

    /// Returns the mark for a database file that has all commits, and checksums with that digest.
    pub(crate) fn after_save(self, connection: &Connection, digest: u64) -> Result<Self> {
        let (commits, _) = counts(connection)?;
        Ok(Self { commits, needs_wal: false, saves: self.saves + 1, digest })
    }

    pub(crate) fn write(self, file: &File) -> io::Result<()> {
        file::write(file, self.words().map(u64::to_le_bytes).as_flattened(), OFFSET)
    }

    fn words(self) -> [u64; 4] {
        let number = self.commits << 1 | u64::from(self.needs_wal);
        // With the negative of the sum as the check, the zeros of a new page are a mark too.
        let check = number.wrapping_add(self.saves).wrapping_add(self.digest).wrapping_neg();
        [number, self.saves, self.digest, check]
    }
}

/// Returns the commits that the connection sees, and the saves before the last of them.
fn counts(connection: &Connection) -> Result<(u64, u64)> {
    let mut select = connection.prepare_cached("SELECT count, saves FROM commits")?;
    let (commits, saves): (i64, i64) = select.query_row([], |row| row.try_into())?;
    Ok((commits.cast_unsigned(), saves.cast_unsigned()))
}
