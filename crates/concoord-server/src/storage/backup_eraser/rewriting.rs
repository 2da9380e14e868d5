//! Replaces one backup by a copy without some objects. No code of a user runs, so that also works for
//! a backup whose packages are gone.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs::{self, DirBuilder, File};
use std::io::{BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use concoord_auth::{KeyStore, Signed};
use concoord_core::format::durable::Content;
use concoord_core::format::{snapshot_file, upload};
use concoord_pickle::{Object, Pickle};
use concoord_protocol::call::ObjectName;
use concoord_protocol::message::OBJECT_KEY;
use concoord_protocol::quota::Size;
use concoord_protocol::record_owner::{HEADER_KEY, RecordOwner};
use concoord_protocol::retention::Erased;
use concoord_sqlite::Sqlite;
use concoord_store::{Changes, NamedChanges, Store, Table, View, unstaged_name};

use crate::storage::backup_file::BackupFile;
use crate::storage::file_io::{Kind, free_bytes, write_whole};

type Failure = Box<dyn Error + Send + Sync>;

/// The records of a backup may not fit into memory, so they pass through a store in this folder.
pub(super) const SCRATCH_FOLDER: &str = "erasing";

/// That store and the new backup together need this many times the size of the old backup.
const SPACE_FACTOR: u64 = 3;

/// Says why a backup can't be rewritten. This reads the whole backup.
pub(super) fn check_content(backup: &Path, key_file: &Path) -> Result<(), String> {
    if backup.is_dir() {
        return Err("it is a copy of a whole folder".into());
    }
    let read = File::open(backup).map_err(Into::into).and_then(|it| BackupFile::read(it, key_file));
    let read = read.map_err(|error| format!("it {error}"))?;
    read.snapshot.summary().map_err(|error| error.to_string())?;
    let is_old = read.content_bytes.is_some() && read.tables.is_none();
    if is_old { Err("its format is too old".into()) } else { Ok(()) }
}

/// Fails unless the disk has room to rewrite a backup of this size.
pub(super) fn check_space(backup: &Path, bytes: u64) -> Result<(), String> {
    let needed = bytes.saturating_mul(SPACE_FACTOR);
    if free_bytes(backup).is_ok_and(|free| free < needed) {
        return Err(format!("rewriting it needs {} of free disk space", Size(needed)));
    }
    Ok(())
}

/// Applies the erasures that are later than the backup. A crash leaves the old backup or the
/// new one.
pub(super) fn rewrite(backup: &Path, erasures: &[Erased], key_file: &Path) -> Result<(), Failure> {
    let scratch = backup.with_file_name(SCRATCH_FOLDER);
    DirBuilder::new().mode(0o700).create(&scratch)?;
    let rewritten = rewrite_through(&scratch, backup, erasures, key_file);
    fs::remove_dir_all(&scratch)?;
    rewritten
}

fn rewrite_through(
    scratch: &Path,
    backup: &Path,
    erasures: &[Erased],
    key_file: &Path,
) -> Result<(), Failure> {
    let read = BackupFile::read(File::open(backup)?, key_file);
    let BackupFile { metadata, mut snapshot, tables, signer, content_bytes, .. } =
        read.map_err(|error| format!("it {error}"))?;
    let summary = snapshot.summary()?;
    // A later backup may have a new object of the same name.
    let saved_ms = summary.time_ms.saturating_add(summary.rewound_ms);
    let later = erasures.iter().filter(|it| it.monotonic_ms >= saved_ms);
    let names = Vec::from_iter(later.flat_map(|it| it.names.iter().cloned()));
    if names.is_empty() || content_bytes.is_none() {
        return Ok(());
    }
    let tables = tables.ok_or("its format is too old")?;
    let store = Store::open(Sqlite::new(scratch.join("store")))?;
    let view = tables.import(store.clone())?;
    snapshot.content = Content::Tables(view.clone());

    let mut changes = NamedChanges::default();
    *changes.of(upload::TABLE) = snapshot.erase(&names)?;
    for (name, table) in view.tables().iter().filter(|(name, _)| *name != upload::TABLE) {
        let of_class = names.iter().filter(|it| it.class == unstaged_name(name));
        delete_objects(&view, table, of_class, changes.of(name))?;
    }
    if changes.0.values().all(|it| it.iter().next().is_none()) {
        return Ok(());
    }
    store.write_drafts(view.tables(), &changes)?;
    snapshot.content = Content::Tables(store.view(view.tables().clone())?);

    // A backup that this host did not trust must not gain its signature.
    let keys = signer.map(|_| KeyStore::load(key_file)).transpose()?;
    let key = keys.as_ref().map(|keys| keys.ring().primary());
    Ok(write_whole(backup, Kind::Snapshot, |file| {
        let mut signed = Signed::new(key, BufWriter::new(file));
        snapshot_file::write(&metadata, &snapshot, &mut signed)?;
        signed.finish()?.flush()
    })?)
}

/// Adds the changes that delete all records of these objects from the table of their class.
fn delete_objects<'a>(
    view: &View,
    table: &Table,
    objects: impl Iterator<Item = &'a ObjectName>,
    changes: &mut Changes,
) -> Result<(), Failure> {
    let names = BTreeSet::from_iter(objects.map(|it| it.name.as_bytes()));
    if names.is_empty() {
        return Ok(());
    }
    let mut removed = 0;
    for read in view.reader().values(table, b"") {
        let (key, value) = read?;
        let is_erased = match RecordOwner::of(&key) {
            RecordOwner::Object(name) => names.contains(name),
            RecordOwner::InValue => names.contains(name_in_entry(&value)?),
            RecordOwner::Class => false,
        };
        if is_erased {
            removed += u32::from(key.starts_with(OBJECT_KEY));
            changes.delete(key);
        }
    }
    if removed > 0 {
        let header = view.reader().get(table, HEADER_KEY)?.ok_or("a class has no header")?;
        let lowered = lower_count(&header.value, removed).ok_or("a class has an invalid header")?;
        changes.put(HEADER_KEY, header.version, lowered);
    }
    Ok(())
}

/// Returns the name of the object to which an entry of an index belongs.
fn name_in_entry(entry: &[u8]) -> Result<&[u8], Failure> {
    let pickle = Pickle::read(entry)?;
    match pickle.items(pickle.root()).first().map(|id| pickle.get(*id)) {
        Some(&Object::Str(name)) => Ok(name),
        _ => Err("an index has an invalid entry".into()),
    }
}

/// Lowers the number of objects in the header of a class. The header is the pickle of a tuple that
/// begins with this number. The number keeps its width, so the rest of the pickle stays valid.
fn lower_count(header: &[u8], removed: u32) -> Option<Vec<u8>> {
    const PROTO: u8 = 0x80;
    const FRAME: u8 = 0x95;
    let mut header = header.to_vec();
    let [PROTO, _, FRAME, _, _, _, _, _, _, _, _, b'(', opcode, rest @ ..] = &mut header[..] else {
        return None;
    };
    let width = match opcode {
        b'K' => 1,
        b'M' => 2,
        b'J' => 4,
        _ => return None,
    };
    let stored = rest.get_mut(..width)?;
    let count = stored.iter().rfold(0, |count, byte| count << 8 | u32::from(*byte));
    stored.copy_from_slice(count.checked_sub(removed)?.to_le_bytes().get(..width)?);
    Some(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_is_lowered_in_each_width() {
        let header = |count: &[u8]| [b"\x80\x04\x95\0\0\0\0\0\0\0\0(", count, b"t."].concat();
        assert_eq!(lower_count(&header(b"K\x05"), 5), Some(header(b"K\0")));
        assert_eq!(lower_count(&header(b"M\0\x01"), 1), Some(header(b"M\xff\0")));
        assert_eq!(lower_count(&header(b"J\0\0\x01\0"), 1), Some(header(b"J\xff\xff\0\0")));
        assert_eq!(lower_count(&header(b"K\x05"), 6), None);
    }
}
