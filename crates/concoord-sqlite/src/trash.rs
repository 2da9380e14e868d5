//! Large records that are deleted, but whose pages are not overwritten yet.
//!
//! SQLite overwrites each page that it frees, through the WAL. So one transaction that deletes a
//! gigabyte would need a gigabyte of free space, just when the disk may have none. Instead it sets
//! `tab` to `NULL`, which hides a row from all queries, including the queries of older releases.
//! Later transactions purge these rows in small batches.

use concoord_store::backend::TableId;
use rusqlite::{Connection, OptionalExtension};

use crate::error::Result;
use crate::file::PAGE_BYTES;

/// The bytes of large values that a transaction deletes before it hides the rest, and that one purge
/// in the background frees.
pub(crate) const BATCH_BYTES: usize = 8 << 20;

/// A shorter value lies in the page of its row, which each change writes anyway.
const LARGE_BYTES: usize = PAGE_BYTES / 4 * 3;

/// Counts the bytes of values in one transaction.
#[derive(Clone, Copy, Default)]
pub(crate) struct Budget {
    deleted: usize,
    /// What was purged, and no write has used yet.
    room: usize,
    /// Saves a query for each write.
    is_trash_empty: bool,
}

impl Budget {
    /// Counts a change from `old` to `new` bytes. Returns whether the old row must be hidden.
    pub(crate) const fn must_hide(&mut self, old: usize, new: usize) -> bool {
        // A new value of similar size reuses the old pages.
        if old <= 2 * new + LARGE_BYTES {
            return false;
        }
        self.deleted += old;
        self.is_trash_empty = false;
        self.deleted > BATCH_BYTES
    }

    /// Purges hidden values until `bytes` are freed, or none is left. Each write begins with this, so
    /// that constant writes can't fill the trash faster than it is purged.
    pub(crate) fn make_room(&mut self, to: &Connection, bytes: usize) -> Result<()> {
        while self.room < bytes && !self.is_trash_empty {
            match first(to)? {
                Some(id) => self.room += purge_part(to, id)?,
                None => self.is_trash_empty = true,
            }
        }
        self.room = self.room.saturating_sub(bytes);
        Ok(())
    }
}

/// Hides the row with that id. `table` and `version` are its present values.
pub(crate) fn hide(to: &Connection, id: i64, table: TableId, version: u64) -> Result<()> {
    // If a row keeps its length, SQLite writes only the pages that change.
    let padding = integer_bytes(table.0.cast_signed()) + integer_bytes(version.cast_signed());
    to.prepare_cached("UPDATE records SET tab = NULL, version = zeroblob(?) WHERE id = ?")?
        .execute([padding, id])?;
    Ok(())
}

/// Returns the length of an integer in a row: <https://www.sqlite.org/fileformat.html#record_format>.
fn integer_bytes(number: i64) -> i64 {
    let fits = |bytes: &i64| matches!(number >> (8 * bytes - 1), 0 | -1);
    if matches!(number, 0 | 1) { 0 } else { [1, 2, 3, 4, 6].into_iter().find(fits).unwrap_or(8) }
}

/// Returns the id of a hidden row.
pub(crate) fn first(from: &Connection) -> Result<Option<i64>> {
    let mut select = from.prepare_cached("SELECT id FROM records WHERE tab IS NULL")?;
    Ok(select.query_row([], |row| row.get(0)).optional()?)
}

const DELETE_PART: &str = "
    DELETE FROM parts WHERE rowid = (SELECT rowid FROM parts WHERE record = ?) RETURNING length(value)";
const DELETE_RECORD: &str = "DELETE FROM records WHERE id = ? RETURNING length(value)";

/// Deletes one part of a hidden value, and returns its length.
fn purge_part(to: &Connection, id: i64) -> Result<usize> {
    let delete = |query| to.prepare_cached(query)?.query_one([id], |row| row.get::<_, u32>(0));
    // The record goes last, since a new one may then get its id.
    Ok(delete(DELETE_PART).optional()?.map_or_else(|| delete(DELETE_RECORD), Ok)? as usize)
}

#[cfg(test)]
mod tests {
    #[test]
    fn integers_have_the_lengths_of_the_file_format() {
        let numbers = [0, 1, 2, 127, 128, -128, -129, 1 << 15, 1 << 23, 1 << 31, 1 << 47, i64::MIN];
        assert_eq!(numbers.map(super::integer_bytes), [0, 0, 1, 1, 2, 1, 2, 3, 4, 6, 8, 8]);
    }
}
