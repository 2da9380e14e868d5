//! Records as rows.
//!
//! The values are not in the index, so that it stays shallow and keys are listed quickly. A value
//! is cut into parts, since SQLite limits a blob to 1 GB and copies it whole. The first part is in
//! the row of the record. Only if that one is full can there be others.

use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use concoord_os::Spool;
use concoord_store::backend::{Record, TableId};
use rusqlite::{Connection, Row, params};

use crate::error::Result;
use crate::trash::{self, Budget};

pub(crate) const SCHEMA: &str = "
    CREATE TABLE records (
        id INTEGER PRIMARY KEY, tab INTEGER, key BLOB, version INTEGER, checksum INTEGER, value BLOB
    );
    CREATE UNIQUE INDEX keys ON records (tab, key);
    CREATE TABLE parts (record INTEGER, number INTEGER, value BLOB, UNIQUE (record, number));";

/// This is a part of the format.
const PART_BYTES: usize = 1 << 20;

/// Returns the record with that key, and the id of its row. A large one is spooled in the folder, if any.
pub(crate) fn get(
    from: &Connection,
    table: TableId,
    key: &[u8],
    folder: Option<&Path>,
) -> Result<Option<(i64, Record)>> {
    let mut select = from.prepare_cached(
        "SELECT id, version, checksum, value FROM records WHERE tab = ? AND key = ?",
    )?;
    let mut rows = select.query(params![table.0.cast_signed(), key])?;
    rows.next()?.map(|row| Ok((row.get(0)?, record(from, row, folder)?))).transpose()
}

pub(crate) fn scan(
    from: &Connection,
    table: TableId,
    start: &[u8],
    visit: &mut dyn FnMut(&[u8], Record) -> ControlFlow<()>,
) -> Result<()> {
    let mut select = from.prepare_cached(
        "SELECT id, version, checksum, value, key FROM records
        WHERE tab = ? AND key >= ? ORDER BY key",
    )?;
    let mut rows = select.query(params![table.0.cast_signed(), start])?;
    while let Some(row) = rows.next()?
        && visit(row.get_ref(4)?.as_blob()?, record(from, row, None)?).is_continue()
    {}
    Ok(())
}

pub(crate) const KEYS_FROM: &str =
    "SELECT key FROM records WHERE tab = ? AND key >= ? ORDER BY key";
pub(crate) const KEYS_BEFORE: &str =
    "SELECT key FROM records WHERE tab = ? AND key < ? ORDER BY key DESC";

/// Runs one of these two queries.
pub(crate) fn keys(
    from: &Connection,
    query: &str,
    table: TableId,
    bound: &[u8],
    visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
) -> Result<()> {
    let mut select = from.prepare_cached(query)?;
    let mut rows = select.query(params![table.0.cast_signed(), bound])?;
    while let Some(row) = rows.next()?
        && visit(row.get_ref(0)?.as_blob()?).is_continue()
    {}
    Ok(())
}

pub(crate) fn tables(from: &Connection) -> Result<Vec<TableId>> {
    let mut select = from.prepare_cached("SELECT min(tab) FROM records WHERE tab > ?")?;
    let (mut tables, mut last) = (Vec::new(), -1_i64);
    while let Some(next) = select.query_row([last], |row| row.get(0))? {
        last = next;
        tables.push(TableId(last.cast_unsigned()));
    }
    Ok(tables)
}

/// Sets a record, or deletes it. Returns the record that had this key.
pub(crate) fn set(
    to: &Connection,
    table: TableId,
    key: &[u8],
    new: Option<&Record>,
    budget: &mut Budget,
) -> Result<Option<Record>> {
    // Spool the old value only if a new one occupies memory, too.
    let folder = new.and_then(|_| Path::new(to.path()?).parent());
    let (mut id, old) = get(to, table, key, folder)?.unzip();
    let [old_bytes, new_bytes] = [old.as_ref(), new].map(|it| it.map_or(0, |it| it.value.len()));
    if budget.must_hide(old_bytes, new_bytes)
        && let Some((row, old)) = id.zip(old.as_ref())
    {
        trash::hide(to, row, table, old.version)?;
        // From here on, the key has no row.
        id = None;
    } else if old_bytes > PART_BYTES {
        to.prepare_cached("DELETE FROM parts WHERE record = ?")?.execute([id])?;
    }
    if let Some(new) = new {
        // An update reuses the pages of the old value.
        budget.make_room(to, new_bytes.saturating_sub(id.map_or(0, |_| old_bytes)))?;
        put(to, id, table, key, new)?;
    } else if id.is_some() {
        to.prepare_cached("DELETE FROM records WHERE id = ?")?.execute([id])?;
    }
    Ok(old)
}

fn put(to: &Connection, id: Option<i64>, table: TableId, key: &[u8], new: &Record) -> Result<()> {
    let mut parts = new.value.chunks(PART_BYTES);
    let (version, first) = (new.version.cast_signed(), parts.next().unwrap_or_default());
    let id =
        if let Some(id) = id {
            to.prepare_cached(
                "UPDATE records SET version = ?, checksum = ?, value = ? WHERE id = ?",
            )?
            .execute(params![version, new.checksum, first, id])?;
            id
        } else {
            to.prepare_cached("INSERT INTO records VALUES (NULL, ?, ?, ?, ?, ?)")?
                .insert(params![table.0.cast_signed(), key, version, new.checksum, first])?
        };
    for (number, part) in (1_i64..).zip(parts) {
        to.prepare_cached("INSERT INTO parts VALUES (?, ?, ?)")?
            .execute(params![id, number, part])?;
    }
    Ok(())
}

/// Reads a row that begins with the id, the version, the checksum and the value.
fn record(from: &Connection, row: &Row<'_>, folder: Option<&Path>) -> Result<Record> {
    let first = row.get_ref(3)?.as_blob()?;
    let value = if first.len() == PART_BYTES {
        with_other_parts(from, row.get(0)?, first, Spool::new(folder))?
    } else {
        Bytes::copy_from_slice(first)
    };
    let version = row.get(1).map(i64::cast_unsigned)?;
    Ok(Record { version, checksum: row.get(2)?, value })
}

fn with_other_parts(from: &Connection, id: i64, first: &[u8], mut value: Spool) -> Result<Bytes> {
    value.append(first)?;
    let mut select =
        from.prepare_cached("SELECT value FROM parts WHERE record = ? ORDER BY number")?;
    let mut parts = select.query([id])?;
    while let Some(part) = parts.next()? {
        value.append(part.get_ref(0)?.as_blob()?)?;
    }
    Ok(value.finish()?)
}
