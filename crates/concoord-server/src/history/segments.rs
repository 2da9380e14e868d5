//! The segments of the history, and their limit. For space, whole segments are deleted, the oldest first.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use concoord_core::format::history_block::{Index, OpenBlock};
use concoord_protocol::history::Position;

use super::segment_files::{SegmentFiles, read_records};

/// A segment has at most this fraction of the limit, and at most [`SEGMENT_BYTES_MAX`].
const SEGMENTS_MIN: u64 = 16;
const SEGMENT_BYTES_MAX: u64 = 8 << 20;

/// A block is closed when it has this many bytes of records, or a quarter of a segment.
const BLOCK_BYTES: u64 = 32 << 10;

/// The memory of a block besides its filter and its records, approximately.
const BLOCK_OVERHEAD_BYTES: u64 = 128;

/// What a file may take besides its content.
const FILE_OVERHEAD_BYTES: u64 = 4 << 10;

/// A new process continues only a smaller segment, because each start reads the whole last one.
const CONTINUED_BYTES_MAX: u64 = 256 << 10;

/// How long the replacement of a file waits for the queries that read it. Later, these report a gap.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// What becomes of a block.
pub(super) enum Edit {
    Keep,
    Drop,
    Replace(OpenBlock),
}

pub(super) struct Block {
    pub(super) index: Index,
    place: Place,
    /// Set by the first query that can't read the records.
    is_damaged: AtomicBool,
}

enum Place {
    Memory(Box<[u8]>),
    /// The offset of the records in the file of the segment.
    File(u64),
}

impl Block {
    pub(super) fn in_memory(index: Index, records: &[u8]) -> Self {
        Self { index, place: Place::Memory(records.into()), is_damaged: false.into() }
    }

    fn in_file(index: Index, offset: u64) -> Self {
        Self { index, place: Place::File(offset), is_damaged: false.into() }
    }

    pub(super) fn is_intact(&self) -> bool {
        !self.is_damaged.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Default)]
pub(super) struct Segment {
    /// Its file. The path is empty for a segment in memory.
    pub(super) path: PathBuf,
    pub(super) blocks: Vec<Arc<Block>>,
    /// What it takes on the disk and in memory together.
    pub(super) bytes: u64,
}

impl Segment {
    /// Returns the records of one of its blocks; `None` if they are damaged, or were deleted.
    pub(super) fn read<'a>(&self, block: &'a Block) -> Option<Cow<'a, [u8]>> {
        let read = match &block.place {
            Place::Memory(records) => return Some(Cow::Borrowed(records)),
            Place::File(offset) => read_records(&self.path, *offset, &block.index),
        };
        let was_damaged = block.is_damaged.swap(read.is_err(), Ordering::Relaxed);
        if let Err(error) = &read
            && !was_damaged
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!("the history has a gap: {}: {error}", self.path.display());
        }
        read.ok().map(Cow::Owned)
    }

    /// Returns the segment after an edit of each block, and the content of its file.
    fn edited(&self, edits: Vec<Edit>, has_file: bool) -> (Self, Vec<u8>) {
        let bytes = if has_file { FILE_OVERHEAD_BYTES } else { 0 };
        let (mut new, mut file) =
            (Self { path: self.path.clone(), blocks: Vec::new(), bytes }, Vec::new());
        for (block, edit) in self.blocks.iter().zip(edits) {
            let (index, records) = match &edit {
                Edit::Keep if let Some(records) = self.read(block) => {
                    (block.index.clone(), records)
                }
                Edit::Keep | Edit::Drop => continue,
                Edit::Replace(block) => (block.index(), block.records().into()),
            };
            file.extend(index.encode());
            new.push(if has_file {
                Block::in_file(index, file.len() as u64)
            } else {
                Block::in_memory(index, &records)
            });
            file.extend_from_slice(&records);
        }
        (new, file)
    }

    fn push(&mut self, block: Block) {
        self.bytes += bytes_of(&block.index, matches!(block.place, Place::File(_)));
        self.blocks.push(Arc::new(block));
    }
}

/// Returns what a block takes. The index of one in a file is in memory, too.
fn bytes_of(index: &Index, is_in_file: bool) -> u64 {
    let copies = 1 + usize::from(is_in_file);
    (copies * index.bytes() + index.records_bytes) as u64 + BLOCK_OVERHEAD_BYTES
}

/// Returns the position and the time from which on the segments have no gap.
pub(super) fn complete_part(segments: &[Arc<Segment>]) -> (Position, u64) {
    let mut blocks = segments.iter().flat_map(|segment| &segment.blocks).rev();
    let mut first = &blocks.next().expect("there is an open block").index;
    for block in blocks {
        if block.index.until != first.from || !block.is_intact() {
            break;
        }
        first = &block.index;
    }
    (first.from, first.first_ms)
}

pub(super) struct Segments {
    /// The oldest first. Queries keep their own copies of these.
    all: VecDeque<Arc<Segment>>,
    bytes: u64,
    limit: u64,
    /// `None` for a history in memory.
    files: Option<SegmentFiles>,
}

impl Segments {
    /// Loads what the folder has, as far as it can be read.
    pub(super) fn open(folder: Option<PathBuf>, limit: u64) -> Self {
        let mut files = folder.map(SegmentFiles::new);
        let mut all = VecDeque::new();
        for (path, blocks, size) in files.iter_mut().flat_map(SegmentFiles::load) {
            // The limit also covers what could not be read.
            let read: usize = blocks.iter().map(|(it, _)| it.bytes() + it.records_bytes).sum();
            let bytes = FILE_OVERHEAD_BYTES + size.saturating_sub(read as u64);
            let mut segment = Segment { path, blocks: Vec::new(), bytes };
            for (index, offset) in blocks {
                segment.push(Block::in_file(index, offset));
            }
            all.push_back(Arc::new(segment));
        }
        let bytes = all.iter().map(|segment| segment.bytes).sum();
        let mut segments = Self { all, bytes, limit, files };
        segments.trim(0);
        segments
    }

    /// Appends the next blocks to the last segment of an earlier process, if that segment is small.
    pub(super) fn continue_last(&mut self) -> io::Result<()> {
        if let Some(files) = &mut self.files
            && let Some(segment) = self.all.back()
            && segment.bytes < CONTINUED_BYTES_MAX
            && let Some(block) = segment.blocks.last()
            && let Place::File(offset) = block.place
        {
            files.reopen(&segment.path, offset + block.index.records_bytes as u64)?;
        }
        Ok(())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.all.iter()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the index of the newest block.
    pub(super) fn last(&self) -> Option<&Index> {
        self.all.iter().flat_map(|segment| &segment.blocks).next_back().map(|block| &block.index)
    }

    /// Returns the size of the records at which a block is full.
    pub(super) fn block_bytes(&self) -> usize {
        BLOCK_BYTES.min(self.segment_bytes() / 4) as usize
    }

    fn segment_bytes(&self) -> u64 {
        SEGMENT_BYTES_MAX.min(self.limit / SEGMENTS_MIN)
    }

    /// Appends a block. After an error it is lost.
    pub(super) fn push(&mut self, index: Index, records: &[u8]) -> io::Result<()> {
        self.trim(bytes_of(&index, self.files.is_some()) + FILE_OVERHEAD_BYTES);
        let has_room = self.all.back().is_some_and(|last| last.bytes < self.segment_bytes());
        if !has_room || self.files.as_ref().is_some_and(|files| !files.is_open()) {
            let path = self.files.as_mut().map(SegmentFiles::create).transpose()?;
            let bytes = if path.is_some() { FILE_OVERHEAD_BYTES } else { 0 };
            let path = path.unwrap_or_default();
            self.all.push_back(Arc::new(Segment { path, blocks: Vec::new(), bytes }));
            self.bytes += bytes;
        }
        let block = match &mut self.files {
            Some(files) => files.append(&index, records).map(|at| Block::in_file(index, at))?,
            None => Block::in_memory(index, records),
        };
        let last = Arc::make_mut(self.all.back_mut().expect("a segment is open"));
        self.bytes -= last.bytes;
        last.push(block);
        self.bytes += last.bytes;
        Ok(())
    }

    /// Removes the blocks that end after a position. Returns the first of them, with its records if
    /// they can be read.
    pub(super) fn remove_after(&mut self, end: Position) -> Option<(Index, Option<Vec<u8>>)> {
        let mut first = None;
        for segment in self.all.iter_mut().rev() {
            let kept = segment.blocks.partition_point(|block| block.index.until <= end);
            let Some(block) = segment.blocks.get(kept) else { continue };
            first = Some((block.index.clone(), segment.read(block).map(Cow::into_owned)));
            if let (Some(files), Place::File(offset)) = (&mut self.files, &block.place) {
                files.truncate(&segment.path, offset - block.index.bytes() as u64);
            }
            let segment = Arc::make_mut(segment);
            for block in segment.blocks.drain(kept..) {
                let bytes = bytes_of(&block.index, self.files.is_some());
                segment.bytes -= bytes;
                self.bytes -= bytes;
            }
        }
        first
    }

    /// Applies `edit` to each block, and rewrites every segment in which a block changes. A segment
    /// that can't be rewritten is deleted.
    pub(super) fn edit(&mut self, edit: impl Fn(&Segment, &Block) -> Edit) -> io::Result<()> {
        let (mut old, mut result, deadline) =
            (std::mem::take(&mut self.all), Ok(()), Instant::now() + QUERY_TIMEOUT);
        while let Some(segment) = old.pop_front() {
            let edits = Vec::from_iter(segment.blocks.iter().map(|block| edit(&segment, block)));
            if edits.iter().all(|edit| matches!(edit, Edit::Keep)) {
                self.all.push_back(segment);
                continue;
            }
            let (mut new, content) = segment.edited(edits, self.files.is_some());
            if let Some(files) = &mut self.files {
                while Arc::strong_count(&segment) > 1 && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(5));
                }
                if let Err(error) = files.replace(&new.path, old.is_empty(), &content) {
                    new.blocks.clear();
                    result = Err(error);
                }
                if new.blocks.is_empty() {
                    files.delete(&new.path, old.is_empty());
                }
            }
            self.all.extend((!new.blocks.is_empty()).then(|| new.into()));
        }
        self.bytes = self.all.iter().map(|segment| segment.bytes).sum();
        result
    }

    /// Persists all blocks.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.files.as_mut().map_or(Ok(()), SegmentFiles::sync)
    }

    /// Deletes the oldest segments until the disk has room for the log. Fails if it has deleted any.
    pub(super) fn give_way(&mut self) -> io::Result<()> {
        let mut result = Ok(());
        while self.files.as_ref().is_some_and(SegmentFiles::is_tight) && self.delete_oldest() {
            result = Err(io::ErrorKind::StorageFull.into());
        }
        result
    }

    /// Deletes the oldest segments until `needed` more bytes fit within the history's size limit.
    fn trim(&mut self, needed: u64) {
        // The open block needs memory, too.
        let limit = self.limit - 2 * self.block_bytes() as u64;
        while self.bytes + needed > limit && self.delete_oldest() {}
    }

    /// Returns whether there was a segment.
    fn delete_oldest(&mut self) -> bool {
        let Some(oldest) = self.all.pop_front() else { return false };
        self.bytes -= oldest.bytes;
        if let Some(files) = &mut self.files {
            files.delete(&oldest.path, self.all.is_empty());
        }
        true
    }
}
