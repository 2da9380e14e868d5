//! Keeps a large value in a file without a name. The system can then take its memory back at any time.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use memmap2::Mmap;

use crate::system::unnamed_file_in;

/// A value stays in memory up to this size.
const MEMORY_BYTES_MAX: usize = 8 << 20;

/// The disk must keep room for the log, and for this many further copies of all spooled values.
const COPIES_ON_DISK: u64 = 3;
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The size of the finished values that this process has in files.
static MAPPED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Collects the bytes of one value. If the disk is short of space or a write fails, they are in memory.
/// A failed read of a finished value ends the process, as it would for swapped memory.
pub struct Spool {
    /// Where the file may be created. There is only one attempt.
    folder: Option<Box<Path>>,
    file: Option<File>,
    bytes_in_file: usize,
    /// What follows these.
    rest: Vec<u8>,
}

impl Spool {
    /// Without a folder, the value is in memory.
    #[must_use]
    pub fn new(folder: Option<&Path>) -> Self {
        Self { folder: folder.map(Box::from), file: None, bytes_in_file: 0, rest: Vec::new() }
    }

    /// Returns the next `length` bytes of a reader.
    ///
    /// # Errors
    /// If it has fewer.
    pub fn read(folder: Option<&Path>, from: &mut dyn Read, length: u64) -> io::Result<Bytes> {
        let is_large = length > MEMORY_BYTES_MAX as u64;
        let mut spool = Self::new(if is_large { folder } else { None });
        spool.rest.reserve_exact(length.min(MEMORY_BYTES_MAX as u64) as usize);
        let mut from = from.take(length);
        if spool.folder.is_some() {
            io::copy(&mut from, &mut spool)?;
        } else {
            from.read_to_end(&mut spool.rest)?;
        }
        if from.limit() > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        spool.finish()
    }

    /// Adds bytes at the end.
    ///
    /// # Errors
    /// If the memory is exhausted, or the file can neither be extended nor read.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.rest.try_reserve(bytes.len())?;
        self.rest.extend_from_slice(bytes);
        if self.rest.len() > MEMORY_BYTES_MAX {
            if let Some(folder) = self.folder.take() {
                self.file = unnamed_file_in(&folder).ok();
            }
            self.flush()?;
        }
        Ok(())
    }

    /// Returns the value.
    ///
    /// # Errors
    /// As [`Spool::append`].
    pub fn finish(mut self) -> io::Result<Bytes> {
        self.flush()?;
        if let Some(Ok(mapped)) = self.file.as_ref().map(map) {
            return Ok(Bytes::from_owner(mapped));
        }
        self.leave_file()?;
        self.rest.shrink_to_fit();
        Ok(self.rest.into())
    }

    /// Moves the bytes of the file back into memory.
    fn leave_file(&mut self) -> io::Result<()> {
        let Some(file) = self.file.take() else { return Ok(()) };
        let mut all = Vec::new();
        all.try_reserve_exact(self.bytes_in_file + self.rest.len())?;
        all.resize(std::mem::take(&mut self.bytes_in_file), 0);
        file.read_exact_at(&mut all, 0)?;
        all.append(&mut self.rest);
        self.rest = all;
        Ok(())
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes).map(|()| bytes.len())
    }

    /// Moves all bytes into the file, if there is one.
    fn flush(&mut self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let total = self.bytes_in_file + self.rest.len();
        // A write that fails later would change the value in silence.
        let write = |mut file: &File| file.write_all(&self.rest).and_then(|()| file.sync_data());
        if !has_room(file, total as u64) || write(file).is_err() {
            return self.leave_file();
        }
        self.bytes_in_file = total;
        self.rest.clear();
        Ok(())
    }
}

fn has_room(file: &File, bytes: u64) -> bool {
    let needed = FREE_BYTES_MIN + COPIES_ON_DISK * (bytes + MAPPED_BYTES.load(Relaxed));
    rustix::fs::fstatvfs(file).is_ok_and(|it| it.f_bavail.saturating_mul(it.f_frsize) >= needed)
}

struct Mapped(Mmap);

#[expect(unsafe_code, reason = "Rust has no safe way to map a file")]
fn map(file: &File) -> io::Result<Mapped> {
    // SAFETY: the file has no name, and its only handle is closed without a further write.
    let mapped = unsafe { Mmap::map(file) }?;
    MAPPED_BYTES.fetch_add(mapped.len() as u64, Relaxed);
    Ok(Mapped(mapped))
}

impl AsRef<[u8]> for Mapped {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Mapped {
    fn drop(&mut self) {
        MAPPED_BYTES.fetch_sub(self.0.len() as u64, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(length: usize) -> Vec<u8> {
        let pattern = Vec::from_iter(0..=250);
        let mut value = pattern.repeat(length / pattern.len() + 1);
        value.truncate(length);
        value
    }

    #[test]
    fn value_is_the_same_wherever_it_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let missing = folder.path().join("missing");
        for length in [0, 1, MEMORY_BYTES_MAX, MEMORY_BYTES_MAX + 1, 2 * MEMORY_BYTES_MAX + 9999] {
            let value = value(length);
            for place in [Some(folder.path()), Some(&*missing), None] {
                let read = Spool::read(place, &mut &*value, length as u64).unwrap();
                assert!(read == value, "{length} bytes in {place:?}");
                assert!(Spool::read(place, &mut &*value, length as u64 + 1).is_err());
            }
        }
        assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn value_returns_to_memory_if_its_file_cannot_grow() {
        let value = value(3 * MEMORY_BYTES_MAX);
        let (first, second) = value.split_at(1000);
        let named = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&named, first).unwrap();
        let read_only = File::open(&named).ok();
        let mut spool = Spool { file: read_only, bytes_in_file: first.len(), ..Spool::new(None) };
        spool.append(second).unwrap();
        assert!(spool.finish().unwrap() == value);
    }
}
