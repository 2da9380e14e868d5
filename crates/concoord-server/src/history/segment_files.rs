//! The files of the history. Each segment is a file whose name is a number.
//!
//! A file is synced before the next one is created. So only the end of the last one can be torn.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use concoord_core::format::history_block::{HEADER_BYTES, Index};
use concoord_protocol::history::Position;

use crate::storage::free_bytes;

/// The history leaves so much of the disk free, for the log and the store.
const RESERVED_BYTES: u64 = 64 << 20;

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

    /// Reads the indexes of all files, the oldest first. Deletes what follows damage in a file.
    pub(super) fn load(&mut self) -> Vec<(PathBuf, Blocks)> {
        let names = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let mut numbers: Vec<u64> =
            names.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect();
        numbers.sort_unstable();
        self.last_number = numbers.last().copied().unwrap_or_default();
        let (mut loaded, mut until) = (Vec::new(), Position::default());
        for number in numbers {
            let path = self.folder.join(number.to_string());
            let blocks = load(&path, until, number == self.last_number).unwrap_or_else(|error| {
                tracing::warn!("the history has a gap: {}: {error}", path.display());
                Vec::new()
            });
            if let Some((last, _)) = blocks.last() {
                until = last.until;
                loaded.push((path, blocks));
            } else {
                self.delete(&path, false);
            }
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

    /// Whether that file takes more blocks.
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
        if let Err(error) = fs::remove_file(path) {
            tracing::warn!("{} can't be deleted: {error}", path.display());
        }
    }

    /// Whether the disk is nearly full.
    pub(super) fn is_tight(&self) -> bool {
        free_bytes(&self.folder).is_ok_and(|free| free < RESERVED_BYTES)
    }
}

/// Reads the indexes of a file whose blocks begin at `from` or later, and cuts off the rest. If the
/// file `may_be_torn`, this also checks the records.
fn load(path: &Path, mut from: Position, may_be_torn: bool) -> io::Result<Blocks> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let size = file.metadata()?.len();
    let (mut blocks, mut end) = (Vec::new(), 0);
    while let Some(index) = read_index(&file, end).filter(|index| index.from >= from) {
        let offset = end + index.bytes() as u64;
        let next = offset + index.records_bytes as u64;
        if next > size || may_be_torn && read_from(&file, offset, &index).is_err() {
            break;
        }
        (from, end) = (index.until, next);
        blocks.push((index, offset));
    }
    if end < size {
        if !may_be_torn {
            tracing::warn!("the history has a gap: {} is damaged at byte {end}", path.display());
        }
        file.set_len(end)?;
    }
    // After `kill -9` the blocks may be only in the page cache.
    if may_be_torn {
        file.sync_data()?;
    }
    Ok(blocks)
}

fn read_index(file: &File, offset: u64) -> Option<Index> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, offset).ok()?;
    let mut bytes = vec![0; Index::bytes_of(&header)?];
    file.read_exact_at(&mut bytes, offset).ok()?;
    Index::decode(&bytes)
}

/// Reads and checks the records of a block.
pub(super) fn read_records(path: &Path, offset: u64, index: &Index) -> io::Result<Vec<u8>> {
    read_from(&File::open(path)?, offset, index)
}

fn read_from(file: &File, offset: u64, index: &Index) -> io::Result<Vec<u8>> {
    let mut records = vec![0; index.records_bytes];
    file.read_exact_at(&mut records, offset)?;
    let damaged = || io::Error::other(format!("the records at byte {offset} are damaged"));
    index.matches(&records).then_some(records).ok_or_else(damaged)
}
