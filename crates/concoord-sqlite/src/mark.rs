//! Tells damage in the WAL from a commit that a crash has interrupted.
//!
//! SQLite reads the WAL up to the first invalid frame. One changed bit would silently undo commits.
//! If some of their pages were already copied into the database, it would even mix two states.
//!
//! So each commit counts itself in the table `commits`. Once it is durable, the count is also
//! written straight into the database file, without a sync. This *mark* may be behind, but never
//! ahead. It is in the page of an empty table, which SQLite never reads or writes again.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rusqlite::Connection;

use crate::error::{Result, damaged};
use crate::vfs::PAGE_BYTES;

/// Must come first, so that the empty table gets the second page.
pub(crate) const SCHEMA: &str = "
    CREATE TABLE mark (unused);
    CREATE TABLE commits (count INTEGER);
    INSERT INTO commits VALUES (0);";

/// The middle of the second page.
const OFFSET: u64 = PAGE_BYTES as u64 * 3 / 2;

#[derive(Clone, Copy)]
pub(crate) struct Mark {
    commits: u64,
    /// The last commit is in the WAL, and the database file may have only a part of it.
    needs_wal: bool,
}

impl Mark {
    /// Returns the mark for what the connection sees.
    pub(crate) fn of(connection: &Connection, needs_wal: bool) -> Result<Self> {
        let mut select = connection.prepare_cached("SELECT count FROM commits")?;
        Ok(Self {
            commits: select.query_row([], |row| row.get(0)).map(i64::cast_unsigned)?,
            needs_wal,
        })
    }

    /// Counts the open transaction. Returns the mark to write after its commit.
    pub(crate) fn advance(connection: &Connection) -> Result<Self> {
        connection.prepare_cached("UPDATE commits SET count = count + 1")?.execute([])?;
        Self::of(connection, true)
    }

    pub(crate) fn write(self, file: &File) -> io::Result<()> {
        let number = self.commits << 1 | u64::from(self.needs_wal);
        // With its negative as the check, the zeros of a new page are a mark too.
        file.write_all_at(
            [number, number.wrapping_neg()].map(u64::to_le_bytes).as_flattened(),
            OFFSET,
        )
    }

    /// Fails if SQLite has recovered less than the mark in the file promises.
    pub(crate) fn check(file: &File, connection: &Connection, has_invalid_wal: bool) -> Result<()> {
        let found = Self::of(connection, false)?;
        let mut bytes = [[0; 8]; 2];
        file.read_exact_at(bytes.as_flattened_mut(), OFFSET)?;
        let [number, negative] = bytes.map(u64::from_le_bytes);
        let mark = Self { commits: number >> 1, needs_wal: number & 1 == 1 };
        if number != negative.wrapping_neg() {
            return Err(damaged("its count of commits is invalid"));
        }
        if found.commits < mark.commits || (mark.needs_wal && has_invalid_wal) {
            return Err(damaged("its last commits are missing"));
        }
        Ok(())
    }
}
