//! The thread that writes snapshots.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};

use concoord_core::format::durable::Snapshot;
use concoord_core::format::snapshot_file;
use concoord_protocol::message::SnapshotMetadata;
use concoord_store::{Store, StoreError};
use rustix::io::Errno;
use tokio::sync::mpsc::UnboundedSender;

use super::data_folder::DataFolder;
use super::discard::{delete_discarded, delete_discarded_for};
use super::file_io::{
    Kind, delete, free_bytes, is_full, lacks_space, maybe_fail, sync_folder, with_context,
    write_whole,
};
use super::identity_file::FolderOwner;
use super::messages::{StorageEvent, ToLogWriter, ToSnapshotWriter};
use super::segment_allocator::RETRY;
use super::store_thread::commit;
use crate::date::wall_ms;

/// Number of unsynced bytes after which a snapshot is synced. Frequent syncs keep the disk's queue
/// short, so that a sync of the log does not wait long.
const SYNC_BYTES: usize = 8 << 20;

pub(super) struct SnapshotWriter {
    folder: Arc<DataFolder>,
    store: Store,
    owner: FolderOwner,
    log_writer: Sender<ToLogWriter>,
    events: UnboundedSender<StorageEvent>,
    stopping: Arc<AtomicBool>,
    /// Requests that arrived while a snapshot was tried again.
    pending: VecDeque<ToSnapshotWriter>,
}

impl SnapshotWriter {
    pub(super) fn new(
        folder: Arc<DataFolder>,
        store: Store,
        owner: &FolderOwner,
        log_writer: Sender<ToLogWriter>,
        events: UnboundedSender<StorageEvent>,
        stopping: Arc<AtomicBool>,
    ) -> Self {
        let owner = owner.clone();
        Self { folder, store, owner, log_writer, events, stopping, pending: VecDeque::new() }
    }

    /// Serves requests until the log writer has ended.
    pub(super) fn run(mut self, requests: &Receiver<ToSnapshotWriter>) {
        while let Some(next) = self.pending.pop_front().or_else(|| requests.recv().ok()) {
            if self.stopping.load(Ordering::Relaxed) {
                break;
            }
            match next {
                ToSnapshotWriter::Save(snapshot) => self.save(&snapshot),
                ToSnapshotWriter::Store(snapshot) => self.store(&snapshot, requests),
                ToSnapshotWriter::DeleteBefore(index) => self.delete_before(index),
            }
        }
        // Other threads may still have the store when its files are discarded.
        self.store.close();
    }

    fn save(&self, snapshot: &Snapshot) {
        let saved = self.write(snapshot).map_err(|error| write_error(snapshot, &error).to_string());
        let is_saved = saved.is_ok();
        self.report(StorageEvent::Saved(snapshot.index, saved));
        if is_saved {
            // The log on disk continues after this snapshot, so it needs no older one.
            self.delete_before(snapshot.index);
        }
    }

    /// Writes a snapshot. Tries again while the disk is full.
    fn store(&mut self, snapshot: &Snapshot, requests: &Receiver<ToSnapshotWriter>) {
        loop {
            match self.write(snapshot) {
                Ok(()) => return self.send(ToLogWriter::Stored(snapshot.index)),
                Err(error) if is_full(&error) => {
                    if lacks_space(&error) {
                        self.make_room_for(snapshot);
                    }
                    self.send(ToLogWriter::Full(write_error(snapshot, &error)));
                }
                Err(error) => {
                    return self
                        .send(ToLogWriter::Failed(write_error(snapshot, &error).to_string()));
                }
            }
            match requests.recv_timeout(RETRY) {
                // The log writer waits for this snapshot first.
                Ok(next) => self.pending.push_back(next),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn make_room_for(&self, snapshot: &Snapshot) {
        let reserved = self.folder.reserve.refill();
        let free = free_bytes(self.folder.path()).unwrap_or(0);
        let missing = (snapshot.size() as u64).saturating_sub(free + reserved);
        delete_discarded_for(self.folder.path(), missing);
    }

    fn write(&self, snapshot: &Snapshot) -> io::Result<()> {
        let Self { folder, store, owner, stopping, .. } = self;
        folder.reserve.lend(is_full, || write_snapshot(folder, store, owner, snapshot, stopping))
    }

    /// Deletes the snapshots before `index`, and then the log entries that they cover. In this
    /// order, each existing snapshot always has all of the log after it.
    fn delete_before(&self, index: u64) {
        match delete_snapshots_before(&self.folder, index) {
            Ok(()) => self.send(ToLogWriter::Truncate(index)),
            // The deletion after the next snapshot includes these.
            Err(error) => tracing::warn!("old snapshots can't be deleted: {error}"),
        }
        if let Err(error) = delete_discarded(self.folder.path()) {
            tracing::warn!("the discarded state of an earlier replica can't be deleted: {error}");
        }
    }

    fn report(&self, event: StorageEvent) {
        // The replica may have ended.
        drop(self.events.send(event));
    }

    fn send(&self, message: ToLogWriter) {
        // If the log writer has ended, it has reported the reason.
        drop(self.log_writer.send(message));
    }
}

/// Persists a snapshot: as the checkpoint of the store if it has tables, and otherwise as a file.
pub(super) fn write_snapshot(
    folder: &DataFolder,
    store: &Store,
    owner: &FolderOwner,
    snapshot: &Snapshot,
    stopping: &AtomicBool,
) -> io::Result<()> {
    if let Some(checkpoint) = snapshot.as_checkpoint() {
        return commit(store, &checkpoint).map(drop).map_err(|error| match error {
            StoreError::Full(_) => Errno::NOSPC.into(),
            StoreError::Damaged(_) | StoreError::Failed(_) => io::Error::other(error),
        });
    }
    let metadata = SnapshotMetadata {
        class: owner.class.clone(),
        // Only backups need these two. In a data folder, the state contains them.
        cluster: None,
        recovery_epoch: 0,
        written_ms: wall_ms(),
    };
    write_whole(&folder.snapshot(snapshot.index), Kind::Snapshot, |file| {
        let mut to = BufWriter::new(SyncedRegularly { file, stopping, unsynced: 0 });
        snapshot_file::write(&metadata, snapshot, &mut to)?;
        to.flush()
    })
}

pub(super) fn delete_snapshots_before(folder: &DataFolder, index: u64) -> io::Result<()> {
    let mut old = folder.snapshots()?;
    old.retain(|of| *of < index);
    if old.is_empty() {
        return Ok(());
    }
    for of in old {
        delete(&folder.snapshot(of), Kind::Snapshot)?;
    }
    sync_folder(folder.path(), Kind::Snapshot)
}

fn write_error(snapshot: &Snapshot, error: &io::Error) -> io::Error {
    with_context(error, format_args!("the snapshot at {} can't be written", snapshot.index))
}

/// A file that is synced after every [`SYNC_BYTES`].
struct SyncedRegularly<'a> {
    file: &'a File,
    stopping: &'a AtomicBool,
    unsynced: usize,
}

impl Write for SyncedRegularly<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stopping.load(Ordering::Relaxed) {
            return Err(io::Error::other("the replica is stopping"));
        }
        maybe_fail("append", Kind::Snapshot)?;
        let written = self.file.write(bytes)?;
        self.unsynced += written;
        if self.unsynced >= SYNC_BYTES {
            self.unsynced = 0;
            self.file.sync_data()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
