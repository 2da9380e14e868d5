//! The files of the history. Each segment is a file whose name is a number.
//!
//! A file is synced before the next one is created. So only the end of the last one can be torn.
//!
//! The history can be ahead of the log on disk, since entries are applied before this replica has
//! persisted them. So a replica that continues alone removes the records after its last applied
//! entry. A replica that gets a new id deletes all records, since its next cluster may use the same
//! positions.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::io::ErrorKind::{InvalidData, UnexpectedEof};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use concoord_core::format::history_block::{HEADER_BYTES, Index};
use concoord_protocol::history::Position;

use crate::storage::folder_watch::end_if_gone;
use crate::storage::free_bytes;

/// The history leaves this many bytes of the disk free, for the log and the store.
const RESERVED_BYTES: u64 = 64 << 20;

const TEMPORARY: &str = "new";

/// The blocks of a file: the index of each, and the offset of its records.
type Blocks = Vec<(Index, u64)>;

pub(super) struct SegmentFiles {
    /// It is created with the first file: release 2.0 refuses a data folder that contains it.
    folder: PathBuf,
    last_number: u64,
    /// The file that blocks are appended to, and its size.
    open: Option<(File, u64)>,
}

impl SegmentFiles {
    pub(super) const fn new(folder: PathBuf) -> Self {
        Self { folder, last_number: 0, open: None }
    }

    /// Returns the path, the blocks and the size of all files, the oldest first. Deletes what follows
    /// damage in a file, but nothing that it only fails to read.
    pub(super) fn load(&mut self) -> Vec<(PathBuf, Blocks, u64)> {
        drop(fs::remove_file(self.folder.join(TEMPORARY)));
        let names = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let mut numbers: Vec<u64> =
            names.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect();
        numbers.sort_unstable();
        self.last_number = numbers.last().copied().unwrap_or_default();
        let (mut loaded, mut until) = (Vec::new(), Position::default());
        for number in numbers {
            let path = self.folder.join(number.to_string());
            let mut blocks = Vec::new();
            match load(&path, number == self.last_number, &mut blocks) {
                Ok(()) if blocks.is_empty() => {
                    self.delete(&path, false);
                    continue;
                }
                Ok(()) => {}
                Err(error) => {
                    tracing::warn!("the history may have a gap: {}: {error}", path.display());
                }
            }
            // A start that could not read the previous file has recorded its end again.
            blocks.retain(|(index, _)| index.from >= until);
            until = blocks.last().map_or(until, |(last, _)| last.until);
            let size = fs::metadata(&path).map_or(0, |it| it.len());
            loaded.push((path, blocks, size));
        }
        loaded
    }

    /// Starts the next file, and returns its path.
    pub(super) fn create(&mut self) -> io::Result<PathBuf> {
        self.sync()?;
        self.open = None;
        if self.is_tight() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        end_if_gone();
        if !self.folder.exists() {
            DirBuilder::new().mode(0o700).create(&self.folder)?;
            self.folder.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())?;
        }
        self.last_number = self.last_number.wrapping_add(1);
        let path = self.folder.join(self.last_number.to_string());
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        let synced = File::open(&self.folder).and_then(|folder| folder.sync_all());
        synced.inspect_err(|_| self.delete(&path, false))?;
        self.open = Some((file, 0));
        Ok(path)
    }

    /// Lets the newest file take more blocks, if it has that path and its valid blocks end at its `size`.
    pub(super) fn reopen(&mut self, path: &Path, size: u64) -> io::Result<()> {
        if path == self.folder.join(self.last_number.to_string()) {
            let file = OpenOptions::new().write(true).open(path)?;
            if file.metadata()?.len() == size {
                self.open = Some((file, size));
            }
        }
        Ok(())
    }

    /// Whether the newest file takes more blocks.
    pub(super) const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Appends a block to that file. Returns the offset of its records.
    pub(super) fn append(&mut self, index: &Index, records: &[u8]) -> io::Result<u64> {
        let (file, size) = self.open.as_mut().ok_or(io::ErrorKind::NotFound)?;
        let mut block = index.encode();
        let offset = *size + block.len() as u64;
        block.extend_from_slice(records);
        // A part of the block would take space that nothing counts.
        file.write_all_at(&block, *size).inspect_err(|_| drop(file.set_len(*size)))?;
        *size += block.len() as u64;
        Ok(offset)
    }

    /// Persists that file. After an error it takes no more blocks.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        let synced = self.open.as_ref().map_or(Ok(()), |(file, _)| file.sync_data());
        synced.inspect_err(|_| self.open = None)
    }

    /// Deletes a file. The last one must be closed, so that its space becomes free.
    pub(super) fn delete(&mut self, path: &Path, is_last: bool) {
        self.open.take_if(|_| is_last);
        end_if_gone();
        if let Err(error) = fs::remove_file(path) {
            tracing::warn!("{} can't be deleted: {error}", path.display());
        }
    }

    /// Replaces a file. If it is the last one, the next block starts a new one.
    pub(super) fn replace(&mut self, path: &Path, is_last: bool, content: &[u8]) -> io::Result<()> {
        self.open.take_if(|_| is_last);
        replace(path, content)
    }

    /// Shortens a file. The next block starts a new one.
    pub(super) fn truncate(&mut self, path: &Path, size: u64) {
        self.open = None;
        if let Err(error) = truncate(path, size) {
            tracing::warn!("{} can't be shortened: {error}", path.display());
            self.delete(path, true);
        }
    }

    /// Whether the disk is nearly full.
    pub(super) fn is_tight(&self) -> bool {
        free_bytes(&self.folder).is_ok_and(|free| free < RESERVED_BYTES)
    }
}

/// Reads the indexes of a file, and cuts it at its first invalid block. If the file `may_be_torn`,
/// this also checks the records.
fn load(path: &Path, may_be_torn: bool, blocks: &mut Blocks) -> io::Result<()> {
    let file = File::open(path)?;
    let (size, mut end, mut from) = (file.metadata()?.len(), 0, Position::default());
    while end < size {
        let read = read_index(&file, end).and_then(|index| {
            let offset = end + index.bytes() as u64;
            if index.from < from || offset + index.records_bytes as u64 > size {
                return Err(InvalidData.into());
            }
            if may_be_torn {
                read_from(&file, offset, &index)?;
            }
            Ok((index, offset))
        });
        match read {
            Ok((index, offset)) => {
                (from, end) = (index.until, offset + index.records_bytes as u64);
                blocks.push((index, offset));
            }
            Err(error) if matches!(error.kind(), InvalidData | UnexpectedEof) => {
                if !may_be_torn {
                    let path = path.display();
                    tracing::warn!("the history has a gap: {path} is damaged at byte {end}");
                }
                return truncate(path, end);
            }
            Err(error) => return Err(error),
        }
    }
    // After `kill -9` the blocks may be only in the page cache.
    if may_be_torn { file.sync_data() } else { Ok(()) }
}

/// Persists another content of a file. A crash leaves the old or the new one.
pub(super) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    end_if_gone();
    let temporary = path.with_file_name(TEMPORARY);
    let write = || {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temporary)?;
        file.write_all_at(content, 0)?;
        file.sync_data()?;
        fs::rename(&temporary, path)?;
        File::open(concoord_os::folder_of(path))?.sync_all()
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Shortens a file, and persists it.
fn truncate(path: &Path, size: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    file.set_len(size)?;
    file.sync_data()
}

fn read_index(file: &File, offset: u64) -> io::Result<Index> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, offset)?;
    let mut bytes = vec![0; Index::bytes_of(&header).ok_or(InvalidData)?];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(Index::decode(&bytes).ok_or(InvalidData)?)
}

/// Reads and checks the records of a block.
pub(super) fn read_records(path: &Path, offset: u64, index: &Index) -> io::Result<Vec<u8>> {
    read_from(&File::open(path)?, offset, index)
}

fn read_from(file: &File, offset: u64, index: &Index) -> io::Result<Vec<u8>> {
    let mut records = vec![0; index.records_bytes];
    file.read_exact_at(&mut records, offset)?;
    let damaged =
        || io::Error::new(InvalidData, format!("the records at byte {offset} are damaged"));
    index.matches(&records).then_some(records).ok_or_else(damaged)
}
