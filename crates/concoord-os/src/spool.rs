//! Keeps a large byte string in an unnamed temporary file ("spools" it), and maps the file into
//! memory. Unlike heap memory, the pages of a mapped file can be reclaimed by the operating system
//! at any time.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use memmap2::Mmap;

use crate::system::unnamed_file_in;

/// A value of up to this size stays on the heap. Only a larger value is written to a file.
const MEMORY_BYTES_MAX: usize = 8 << 20;

/// A value is written to a file only if the disk then has room for this many copies of all spooled
/// values, plus [`FREE_BYTES_MIN`] for the replica's log.
const COPIES_ON_DISK: u64 = 3;
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The total size of the values that this process currently has in mapped files.
static MAPPED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Collects the bytes of one value, in a temporary file if the value is large. If the disk is
/// nearly full or a write fails, the bytes are kept on the heap instead.
///
/// The finished value is mapped from its file. So a disk error while the value is read ends the
/// process, as it would for swapped memory.
pub struct Spool {
    /// The folder in which to create the file. It becomes `None` at the first attempt to create the
    /// file, so a failed attempt is not repeated.
    folder: Option<Box<Path>>,
    file: Option<File>,
    bytes_in_file: usize,
    /// The bytes that are still on the heap. They follow the bytes in the file.
    rest: Vec<u8>,
}

impl Spool {
    /// Starts an empty value whose file will be in `folder`. Without a folder, the value stays on
    /// the heap, however large it grows.
    #[must_use]
    pub fn new(folder: Option<&Path>) -> Self {
        Self { folder: folder.map(Box::from), file: None, bytes_in_file: 0, rest: Vec::new() }
    }

    /// Reads exactly `length` bytes from a reader. A large value is kept in a temporary file in
    /// `folder`.
    ///
    /// # Errors
    /// If the reader fails, or ends before `length` bytes.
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

    /// Appends bytes to the value.
    ///
    /// # Errors
    /// If memory is exhausted, or if writing to the file fails and its bytes can't be read back
    /// either.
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

    /// Returns the complete value. If it is in a file, the result is a memory mapping of that file.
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

    /// Stops using the file, and moves its bytes back to the heap.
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

    /// Moves the bytes on the heap to the file, if there is a file. If the disk is nearly full or
    /// the write fails, moves the whole value to the heap instead.
    fn flush(&mut self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let total = self.bytes_in_file + self.rest.len();
        // Sync, so that a disk error shows now. If the system failed to write the pages later, the
        // mapped value would change without any error.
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
