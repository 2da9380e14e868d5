//! The checksum that each page must have. It tells the last write of a page from an earlier one.
//!
//! The seal of a page is still right if the disk has lost a later write. So each write notes its
//! checksum in memory, and each read is compared with that. This takes 4 bytes for a page.
//!
//! # After a restart
//!
//! The WAL needs no list: each frame has a checksum of all frames so far, and SQLite reads them all.
//! The list of the database is saved in `<path>-sums`, whenever the WAL has been copied completely
//! and before it may be overwritten. Until the next save, SQLite changes only pages that the WAL
//! has. After a crash it reads those from the WAL, so their outdated entries are never compared.
//!
//! The file has two copies of the list, in alternating blocks. The [mark](crate::mark) in the
//! database has the *digest* of the list. A save has three steps, each with a sync:
//!
//! 1. Write the changed blocks of the copy that may be incomplete.
//! 2. Write the mark with the new digest.
//! 3. Write the changed blocks of the other copy.
//!
//! # Invariants
//!
//! - After a crash, one copy has the digest that the mark has.
//! - After a save, no copy has an earlier digest. So it shows if either file is rolled back.
//! - Before the first save, the list is empty and nothing is committed.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Mutex;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::{Result, damaged};
use crate::file::{self, FRAME_HEADER_BYTES, Kind, PAGE_BYTES};
use crate::lock;

const WAL_HEADER_BYTES: usize = 32;
const FRAME_BYTES: usize = FRAME_HEADER_BYTES + PAGE_BYTES;

const BLOCK_BYTES: usize = 4096;
const BLOCK_PAGES: usize = BLOCK_BYTES / size_of::<u32>();

/// The checksums of one database. All its connections share them.
#[derive(Default)]
pub(crate) struct Checksums(Mutex<Lists>);

#[derive(Default)]
struct Lists {
    pages: List,
    frames: List,
    frame_headers: List,
    /// Until then a read is noted like a write: SQLite must read to recover its WAL, and to tell
    /// the format. [`Checksums::load`] checks these reads.
    is_loaded: bool,
    /// The blocks in which a copy may differ from `pages`.
    changed: BTreeSet<usize>,
    /// The copy that the next save writes first. The other one has the digest of the mark.
    first_copy: usize,
}

/// A list of checksums by position. A checksum that was never set is 0, and adds nothing to the
/// digest.
#[derive(Default)]
struct List {
    checksums: Vec<u32>,
    digest: u64,
}

impl List {
    fn get(&self, index: usize) -> u32 {
        self.checksums.get(index).copied().unwrap_or(0)
    }

    fn set(&mut self, index: usize, checksum: u32) {
        let hash = |checksum: u32| match checksum {
            0 => 0,
            _ => xxh3_64_with_seed(&checksum.to_le_bytes(), index as u64),
        };
        self.checksums.resize(self.checksums.len().max(index + 1), 0);
        let entry = self.checksums.get_mut(index).expect("the list is long enough");
        let old = std::mem::replace(entry, checksum);
        self.digest = self.digest.wrapping_sub(hash(old)).wrapping_add(hash(checksum));
    }

    fn block(&self, block: usize) -> Vec<u8> {
        (0..BLOCK_PAGES).flat_map(|at| self.get(block * BLOCK_PAGES + at).to_le_bytes()).collect()
    }
}

impl Lists {
    /// Returns the list and the position for the page or the header of a frame at that offset.
    fn entry(&mut self, kind: Kind, offset: i64) -> (&mut List, usize) {
        let offset = offset as usize;
        if kind != Kind::Wal {
            return (&mut self.pages, offset / PAGE_BYTES);
        }
        let is_header = offset % FRAME_BYTES == WAL_HEADER_BYTES;
        (if is_header { &mut self.frame_headers } else { &mut self.frames }, offset / FRAME_BYTES)
    }
}

impl Checksums {
    /// Notes the write of a page, or of the header of a frame.
    pub(crate) fn written(&self, kind: Kind, offset: i64, checksum: u32) {
        let mut lists = lock(&self.0);
        let (list, index) = lists.entry(kind, offset);
        list.set(index, checksum);
        if kind == Kind::Database {
            lists.changed.insert(index / BLOCK_PAGES);
        }
    }

    /// Returns whether a read has found the last write of a page.
    pub(crate) fn is_current(&self, kind: Kind, offset: i64, checksum: u32) -> bool {
        let mut lists = lock(&self.0);
        let is_loaded = lists.is_loaded;
        let (list, index) = lists.entry(kind, offset);
        if !is_loaded {
            list.set(index, checksum);
        }
        list.get(index) == checksum
    }

    /// Reads the copy with that digest. Only one connection may be open.
    pub(crate) fn load(&self, file: &File, digest: u64) -> Result<()> {
        let (copies, mut changed) = read_copies(file)?;
        let Some((copy, mut pages)) =
            copies.into_iter().enumerate().find(|(_, copy)| copy.digest == digest)
        else {
            return Err(damaged("the checksums of its pages belong to another state"));
        };
        let is_new = digest == List::default().digest;
        let mut lists = lock(&self.0);
        for (index, &seen) in lists.pages.checksums.iter().enumerate().filter(|it| *it.1 != 0) {
            if is_new {
                pages.set(index, seen);
                changed.insert(index / BLOCK_PAGES);
            } else if pages.get(index) != seen {
                return Err(damaged("a page has a wrong checksum"));
            }
        }
        let read = std::mem::take(&mut *lists);
        *lists = Lists { pages, is_loaded: true, changed, first_copy: 1 - copy, ..read };
        Ok(())
    }

    /// Saves the list of the database, which nobody may write meanwhile. `write_mark` makes the
    /// digest durable. A save that has lacked space can be repeated.
    pub(crate) fn save(
        &self,
        file: &File,
        write_mark: impl FnOnce(u64) -> Result<()>,
    ) -> Result<()> {
        let (changed, first, digest) = {
            let lists = lock(&self.0);
            (lists.changed.clone(), lists.first_copy, lists.pages.digest)
        };
        let write_copy = |copy: usize| {
            for block in &changed {
                // Readers don't wait for the disk.
                let bytes = lock(&self.0).pages.block(*block);
                file::write(file, &bytes, ((2 * block + copy) * BLOCK_BYTES) as u64)?;
            }
            file::sync(file, Kind::Checksums)
        };
        write_copy(first)?;
        write_mark(digest)?;
        lock(&self.0).first_copy = 1 - first;
        write_copy(1 - first)?;
        lock(&self.0).changed.clear();
        Ok(())
    }
}

/// Returns both copies, and the blocks in which they differ. What the file lacks counts as zeros.
fn read_copies(file: &File) -> Result<([List; 2], BTreeSet<usize>)> {
    let (mut copies, mut different) = (<[List; 2]>::default(), BTreeSet::new());
    let length = file.metadata()?.len() as usize;
    for (block, start) in (0..length).step_by(2 * BLOCK_BYTES).enumerate() {
        let mut bytes = vec![0; (length - start).min(2 * BLOCK_BYTES)];
        file.read_exact_at(&mut bytes, start as u64)?;
        bytes.resize(2 * BLOCK_BYTES, 0);
        let (first, second) = bytes.split_at(BLOCK_BYTES);
        if first != second {
            different.insert(block);
        }
        for (copy, bytes) in copies.iter_mut().zip([first, second]) {
            for (index, checksum) in (block * BLOCK_PAGES..).zip(bytes.as_chunks().0) {
                copy.set(index, u32::from_le_bytes(*checksum));
            }
        }
    }
    Ok((copies, different))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;
    use crate::faults::{Call, HOOK};

    #[test]
    fn save_of_a_file_of_three_gigabytes_writes_only_changed_blocks() {
        const PAGES: usize = 750_000;
        let offset = |page: usize| (page * PAGE_BYTES) as i64;
        let (file, digest) = (tempfile::tempfile().unwrap(), Cell::new(0));
        let save = |checksums: &Checksums| {
            let write_mark = |new| {
                digest.set(new);
                Ok(())
            };
            assert!(checksums.save(&file, write_mark).is_ok());
        };
        let load = || {
            let checksums = Checksums::default();
            assert!(checksums.load(&file, digest.get()).is_ok());
            checksums
        };
        let checksums = load();
        (0..PAGES).for_each(|page| checksums.written(Kind::Database, offset(page), page as u32));
        save(&checksums);
        assert!(file.metadata().unwrap().len() < 9 * PAGES as u64);

        let (checksums, writes) = (load(), Rc::new(Cell::new(0)));
        let count = Rc::clone(&writes);
        HOOK.set(Some(Box::new(move |call| {
            count.set(count.get() + u32::from(call == Call::Write));
            None
        })));
        for page in [5, 6, 700_000] {
            checksums.written(Kind::Database, offset(page), 1);
        }
        save(&checksums);
        assert_eq!(writes.get(), 4);

        let checksums = load();
        assert!(lock(&checksums.0).pages.checksums.capacity() * 4 < 8 * PAGES);
        for (page, checksum, is_current) in
            [(700_000, 700_000, false), (700_000, 1, true), (700_001, 700_001, true)]
        {
            assert_eq!(checksums.is_current(Kind::Database, offset(page), checksum), is_current);
        }
    }
}
