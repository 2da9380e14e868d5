//! Reads the data folder when it is opened.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::sync::Arc;

use concoord_core::format::durable::{Record, RecordKind, Recovered, Snapshot};
use concoord_core::format::snapshot_file::{self, SnapshotError};
use concoord_core::format::wal::{self, Log, Scan, ScanError, WalWriter};
use concoord_protocol::limits::{SEGMENT_BYTES_MAX, SMALL_SEGMENT_BYTES};
use concoord_sqlite::{Sqlite, StoreCopy};
use concoord_store::{Store, StoreError};

use super::data_folder::{Content, DataFolder, delete_history};
use super::file_io::{Buffer, Kind, Segment, delete, read_segment, sync_folder};
use super::identity_file::Identity;
use super::storage_error::StorageError;

/// The state of a data folder after recovery.
#[derive(Debug)]
pub(super) struct FolderState {
    /// The persisted state; `None` if there is none.
    pub(super) recovered: Option<Recovered>,
    /// Continues at the end of the log.
    pub(super) writer: WalWriter,
    /// Number and size in bytes of an unused segment that can be the next one.
    pub(super) spare: Option<(u64, u64)>,
    /// The index of the snapshot.
    pub(super) snapshot_index: u64,
    /// Whether no mark follows the last batch.
    pub(super) is_unmarked: bool,
}

impl FolderState {
    /// The state of an empty folder.
    pub(super) fn new(identity: &Identity) -> Self {
        let writer = WalWriter::new(identity.wal, &Log::default());
        Self { recovered: None, writer, spare: None, snapshot_index: 0, is_unmarked: false }
    }
}

/// Reads snapshot and log, and deletes files that are not needed.
pub(super) fn recover(
    folder: &DataFolder,
    identity: &Identity,
    store: &Store,
) -> Result<FolderState, StorageError> {
    let Some((snapshot, log)) = read(folder, identity, store)? else {
        return Ok(FolderState::new(identity));
    };
    // Everything is readable and complete. Only now may files be deleted.
    let spare = clean_up(folder, &log, snapshot.index).map_err(|error| folder.failed(error))?;
    // A slow thread of a discarded replica may have created its folder again.
    let (histories, own) = (folder.content()?.histories, folder.history(identity));
    histories.iter().filter(|it| **it != own).for_each(|it| delete_history(it));
    Ok(FolderState {
        writer: WalWriter::new(identity.wal, &log),
        spare,
        snapshot_index: snapshot.index,
        is_unmarked: log.end.is_some_and(|end| !end.marked),
        recovered: Some(Recovered { snapshot, records: log.records }),
    })
}

/// Reads the snapshot and the log of a closed folder, and changes none of its files. The tables of the
/// snapshot are in a temporary copy of the store.
pub(super) fn read_closed(
    folder: &DataFolder,
    identity: &Identity,
) -> Result<Option<Recovered>, StorageError> {
    let store = StoreCopy::of(&folder.store(identity)).and_then(Store::open);
    let store = store.map_err(|error| unusable(folder, &error))?;
    let found = read(folder, identity, &store)?;
    Ok(found.map(|(snapshot, log)| Recovered { snapshot, records: log.records }))
}

fn read(
    folder: &DataFolder,
    identity: &Identity,
    store: &Store,
) -> Result<Option<(Snapshot, Log)>, StorageError> {
    let log = read_log(folder, identity.wal)?;
    let Some(snapshot) = read_snapshot(folder, store, &log.records)? else { return Ok(None) };
    check_continuity(folder, &snapshot, &log.records)?;
    Ok(Some((snapshot, log)))
}

/// Opens the store of that identity. It has no file before its first write.
pub(super) fn open_store(
    folder: &Arc<DataFolder>,
    identity: &Identity,
) -> Result<Store, StorageError> {
    let backend = Sqlite::new(folder.store(identity)).guarded_by(Arc::<DataFolder>::clone(folder));
    Store::open(backend).map_err(|error| unusable(folder, &error))
}

fn unusable(folder: &DataFolder, error: &StoreError) -> StorageError {
    match error {
        StoreError::Damaged(_) => folder.damaged(&error.to_string()),
        StoreError::Full(_) | StoreError::Failed(_) => {
            StorageError::new(folder.path(), format!(": {error}"))
        }
    }
}

/// Deletes the log, the snapshots and the store of an earlier replica.
pub(super) fn clear(folder: &DataFolder) -> Result<(), StorageError> {
    delete_all(folder, &folder.content()?).map_err(|error| folder.failed(error))
}

fn delete_all(folder: &DataFolder, content: &Content) -> io::Result<()> {
    let Content { segments, stores, histories, .. } = content;
    histories.iter().for_each(|folder| delete_history(folder));
    stores.iter().try_for_each(|path| delete(path, Kind::Store))?;
    for index in folder.snapshots()? {
        delete(&folder.snapshot(index), Kind::Snapshot)?;
    }
    for number in segments {
        delete(&folder.segment(*number), Kind::Segment)?;
    }
    sync_folder(folder.path(), Kind::Segment)
}

fn read_log(folder: &DataFolder, wal: wal::Folder) -> Result<Log, StorageError> {
    let segments = folder.content()?.segments;
    if segments.is_empty() {
        return Err(folder.damaged("the log (log-*) is missing"));
    }
    let mut scan = Scan::new(wal);
    let mut buffer = Buffer::default();
    for number in segments {
        let path = folder.segment(number);
        let size = fs::metadata(&path).map_err(|error| StorageError::io(&path, error))?.len();
        if size > SEGMENT_BYTES_MAX {
            return Err(folder.damaged(&format!("log-{number} is larger than the maximum")));
        }
        read_segment(&path, &mut buffer).map_err(|error| {
            StorageError::unreadable(folder.path(), &format!("log-{number}"), error)
        })?;
        scan.segment(number, buffer.filled()).map_err(|error| match error {
            ScanError::Newer { version, .. } => StorageError::newer(folder.path(), version),
            ScanError::Damaged { .. } | ScanError::Missing(_) | ScanError::Foreign(_) => {
                folder.damaged(&error.to_string())
            }
        })?;
    }
    Ok(scan.finish())
}

/// Reads the latest snapshot. Returns `None` if the replica never had one.
///
/// If it can't be read, the one before is used if it still exists. This is safe: an old snapshot is
/// deleted before the log after it.
fn read_snapshot(
    folder: &DataFolder,
    store: &Store,
    records: &[Record],
) -> Result<Option<Snapshot>, StorageError> {
    // Once there is a checkpoint, no snapshot file is newer.
    if let Some(head) = store.head().map_err(|error| unusable(folder, &error))? {
        return Ok(Some(head.into()));
    }
    let snapshots = folder.snapshots().map_err(|error| folder.failed(error))?;
    let mut unreadable = None;
    for index in snapshots.into_iter().rev() {
        match read_one(folder, index) {
            Ok(snapshot) => {
                if let Some(flaw) = unreadable {
                    let folder = folder.path().display();
                    tracing::warn!("{folder}: {flaw}; using the snapshot before it");
                }
                return Ok(Some(snapshot));
            }
            Err(SnapshotError::Newer(format)) => {
                return Err(StorageError::newer(folder.path(), format));
            }
            Err(SnapshotError::Io(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(StorageError::io(&folder.snapshot(index), error));
            }
            Err(error) => {
                unreadable = unreadable.or_else(|| Some(format!("snapshot-{index}: {error}")));
            }
        }
    }
    if let Some(flaw) = unreadable {
        return Err(folder.damaged(&flaw));
    }
    // A replica may vote before it has any state. Entries always follow a snapshot.
    if records.iter().all(|record| record.kind == RecordKind::HardState) {
        return Ok(None);
    }
    Err(folder.damaged("the state (store-* or snapshot-*) is missing"))
}

fn read_one(folder: &DataFolder, index: u64) -> Result<Snapshot, SnapshotError> {
    let file = File::open(folder.snapshot(index))?;
    let bytes = file.metadata()?.len();
    let (_, snapshot) = snapshot_file::read(&mut BufReader::new(file), bytes)?;
    if snapshot.index != index {
        return Err(io::Error::other("its index differs from that in its name").into());
    }
    Ok(snapshot)
}

/// Checks that no entry is missing between the snapshot and the end of the log.
fn check_continuity(
    folder: &DataFolder,
    snapshot: &Snapshot,
    records: &[Record],
) -> Result<(), StorageError> {
    let mut last = snapshot.index;
    for record in records {
        let is_gap = match record.kind {
            RecordKind::Entry | RecordKind::Change => record.index > last + 1,
            // The log starts after a snapshot, which must be this one or an older one.
            RecordKind::Restored => record.index > snapshot.index,
            RecordKind::HardState | RecordKind::Alone => continue,
        };
        if is_gap {
            let index = record.index;
            let flaw = format!("entries are missing between {last} and {index}");
            return Err(folder.damaged(&flaw));
        }
        last = record.index.max(snapshot.index);
    }
    Ok(())
}

/// Cuts a torn write off the end of the log, and persists the log up to there. Deletes invalid
/// segments and all snapshots except the current one. Returns an unused segment that can be the
/// next one.
fn clean_up(folder: &DataFolder, log: &Log, snapshot: u64) -> io::Result<Option<(u64, u64)>> {
    if let Some(end) = log.end {
        if end.torn > 0 {
            tracing::warn!(
                "{}: the last write was incomplete and is ignored ({}, {} bytes); it was never \
                 acknowledged",
                folder.path().display(),
                end.at,
                end.torn
            );
        }
        // The last process may have ended before the end of the log was persisted.
        Segment::sync(&folder.segment(end.at.segment))?;
    }
    for index in folder.snapshots()?.into_iter().filter(|index| *index != snapshot) {
        delete(&folder.snapshot(index), Kind::Snapshot)?;
    }
    sync_folder(folder.path(), Kind::Snapshot)?;
    let next = log.end.map_or(1, |end| end.at.segment + 1);
    let mut spare = None;
    // Start at the end, so that a crash leaves no gap.
    for void in log.void.iter().rev() {
        if void.blank && void.segment == next && void.size >= SMALL_SEGMENT_BYTES {
            spare = Some((void.segment, void.size));
        } else {
            delete(&folder.segment(void.segment), Kind::Segment)?;
            sync_folder(folder.path(), Kind::Segment)?;
        }
    }
    Ok(spare)
}
