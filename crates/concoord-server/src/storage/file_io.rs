//! File operations of the storage. Tests can make each one fail.

use std::fmt::Display;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use concoord_core::format::wal::BLOCK;
use concoord_os::{open_direct, preallocate};
use rustix::io::Errno;

use super::folder_watch::end_if_gone;

/// Bytes that are written at a time when a file is filled with zeros.
const PIECE_BYTES: usize = 1 << 20;

/// Capacity above which a [`Buffer`] frees its memory before it is used again.
const BUFFER_KEPT_BYTES: usize = 4 << 20;

/// The kind of a file, as the names of fail points contain it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Identity,
    Segment,
    Snapshot,
    Store,
    Partial,
    /// The state of a discarded replica.
    Discarded,
}

/// Returns an error or ends the process if the fail point `storage::NAME-KIND` is set.
///
/// This needs the feature `failpoints`. The environment variable `FAILPOINTS` sets what happens:
/// `return(EIO)`, `return(ENOSPC)`, `return(EMFILE)`, or `return(abort)`, which ends the process.
#[cfg(feature = "failpoints")]
pub(super) fn maybe_fail(name: &str, kind: Kind) -> io::Result<()> {
    let name = format!("storage::{name}-{kind:?}").to_lowercase();
    fail::fail_point!(&name, |what| match what.as_deref() {
        Some("ENOSPC") => Err(Errno::NOSPC.into()),
        Some("EMFILE") => Err(Errno::MFILE.into()),
        Some("abort") => std::process::abort(),
        _ => Err(Errno::IO.into()),
    });
    Ok(())
}

#[cfg(not(feature = "failpoints"))]
#[expect(clippy::unnecessary_wraps, reason = "it fails with the feature only")]
pub(super) const fn maybe_fail(_: &str, _: Kind) -> io::Result<()> {
    Ok(())
}

/// Syncs a folder. This persists which files it contains, and their names.
pub(super) fn sync_folder(folder: &Path, kind: Kind) -> io::Result<()> {
    maybe_fail("folder", kind)?;
    File::open(folder)?.sync_all()
}

/// Writes a file atomically: after a crash it exists completely or not at all.
pub(super) fn write_whole(
    path: &Path,
    kind: Kind,
    write: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = temporary(path);
    let written = write_and_rename(&temporary, path, kind, write);
    if written.is_err() {
        // The partial file is never used, and may take space that others need.
        drop(fs::remove_file(&temporary));
    }
    written
}

fn write_and_rename(
    temporary: &Path,
    path: &Path,
    kind: Kind,
    write: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    maybe_fail("create", kind)?;
    end_if_gone();
    // Never reuse a file: it may be a link, or readable by others. If it stays, `open` fails.
    drop(fs::remove_file(temporary));
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(temporary)?;
    maybe_fail("write", kind)?;
    write(&file)?;
    // Persist the content before the name, otherwise a crash could leave an empty file.
    maybe_fail("sync", kind)?;
    file.sync_all()?;
    drop(file);
    maybe_fail("rename", kind)?;
    end_if_gone();
    fs::rename(temporary, path)?;
    sync_folder(path.parent().unwrap_or_else(|| Path::new(".")), kind)
}

/// Returns the name of a file until it is complete.
pub(super) fn temporary(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    name.into()
}

/// Returns the free space on the disk of a folder, which need not exist yet.
pub(crate) fn free_bytes(folder: &Path) -> io::Result<u64> {
    Ok(size_and_free(folder)?.1)
}

pub(super) fn size_and_free(folder: &Path) -> io::Result<(u64, u64)> {
    let existing = folder.ancestors().find(|it| it.exists()).unwrap_or_else(|| Path::new("."));
    let disk = rustix::fs::statvfs(existing)?;
    Ok((disk.f_blocks.saturating_mul(disk.f_frsize), disk.f_bavail.saturating_mul(disk.f_frsize)))
}

/// Fills `range` of the file with zeros, in large writes.
pub(super) fn write_zeros(file: &File, range: Range<u64>) -> io::Result<()> {
    let zeros = vec![0; PIECE_BYTES];
    for at in range.clone().step_by(PIECE_BYTES) {
        let left = usize::try_from(range.end - at).unwrap_or(usize::MAX);
        file.write_all_at(zeros.get(..left).unwrap_or(&zeros), at)?;
    }
    Ok(())
}

/// Deletes a file. It may not exist.
pub(super) fn delete(path: &Path, kind: Kind) -> io::Result<()> {
    maybe_fail("delete", kind)?;
    end_if_gone();
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// A segment of the log, open for writing.
#[derive(Debug)]
pub(super) struct Segment {
    file: File,
    /// Whether the file is open for direct, synchronous writes: a write bypasses the page cache and
    /// returns when the data is persisted.
    direct: bool,
}

impl Segment {
    /// Creates a segment that is filled with zeros. Later writes only replace these bytes. Unless
    /// the file system copies on write, they need no space, and change no metadata that would need a sync.
    pub(super) fn create(path: &Path, bytes: u64) -> io::Result<()> {
        write_whole(path, Kind::Segment, |file| {
            maybe_fail("preallocate", Kind::Segment)?;
            // Where this does nothing, the zeros below allocate the space.
            preallocate(file, bytes)?;
            write_zeros(file, 0..bytes)
        })
    }

    /// Opens a segment for direct writes. Falls back to normal writes and syncs if the file system
    /// does not support direct writes, or only with larger blocks.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        maybe_fail("open", Kind::Segment)?;
        end_if_gone();
        match Self::open_direct(path) {
            Ok(file) => Ok(Self { file, direct: true }),
            // The kernel reports a missing support as an invalid argument.
            Err(error) if is_invalid(&error) => {
                Ok(Self { file: OpenOptions::new().write(true).open(path)?, direct: false })
            }
            Err(error) => Err(error),
        }
    }

    fn open_direct(path: &Path) -> io::Result<File> {
        let file = open_direct(OpenOptions::new().read(true).write(true), path)?;
        // Some file systems open the file, but then fail to read or write single blocks.
        let mut probe = Buffer::default();
        let block = probe.clear(BLOCK);
        block.resize(block.len() + BLOCK, 0);
        file.read_exact_at(probe.filled_mut(), 0)?;
        Ok(file)
    }

    /// Writes whole blocks. Returns when they are persisted.
    pub(super) fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        maybe_fail("append", Kind::Segment)?;
        #[cfg(feature = "failpoints")]
        self.tear(bytes, at)?;
        self.file.write_all_at(bytes, at)?;
        maybe_fail("flush", Kind::Segment)?;
        if self.direct { Ok(()) } else { self.file.sync_data() }
    }

    /// With `storage::tear-segment`, ends the process after half of the blocks were written.
    #[cfg(feature = "failpoints")]
    fn tear(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        fail::fail_point!("storage::tear-segment", |_| {
            let half = (bytes.len() / 2).next_multiple_of(BLOCK);
            self.file.write_all_at(bytes.get(..half).unwrap_or_default(), at)?;
            std::process::abort()
        });
        Ok(())
    }

    /// Persists what an earlier process wrote.
    pub(super) fn sync(path: &Path) -> io::Result<()> {
        maybe_fail("flush", Kind::Segment)?;
        OpenOptions::new().write(true).open(path)?.sync_all()
    }
}

/// Whether the error means that disk space, file descriptors or memory have run out.
///
/// Such an error may pass, and it does not mean that the disk is faulty. So the creation of a file
/// can be tried again.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::NOSPC | Errno::DQUOT | Errno::MFILE | Errno::NFILE | Errno::NOMEM)
    )
}

/// Whether deleting files can help. [`is_full`] also accepts a lack of descriptors or memory.
pub(super) fn lacks_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Puts a text before the message of an error. Keeps its kind, but not the number that
/// [`is_full`] needs.
pub(super) fn with_context(error: &io::Error, context: impl Display) -> io::Error {
    io::Error::new(error.kind(), format!("{context}: {error}"))
}

fn is_invalid(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::INVAL)
}

/// Bytes that start at a multiple of the block size in memory, as direct I/O requires.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    bytes: Vec<u8>,
    start: usize,
}

impl Buffer {
    /// Clears the buffer and reserves this many bytes. Append to the returned vector, and get the
    /// result from [`Buffer::filled`].
    pub(super) fn clear(&mut self, bytes: usize) -> &mut Vec<u8> {
        if self.bytes.capacity() > BUFFER_KEPT_BYTES {
            self.bytes = Vec::new();
        }
        self.bytes.clear();
        self.bytes.reserve(bytes + BLOCK);
        self.start = self.bytes.as_ptr().align_offset(BLOCK);
        self.bytes.resize(self.start, 0);
        &mut self.bytes
    }

    pub(super) fn filled(&self) -> &[u8] {
        self.bytes.get(self.start..).unwrap_or_default()
    }

    fn filled_mut(&mut self) -> &mut [u8] {
        self.bytes.get_mut(self.start..).unwrap_or_default()
    }
}

/// Reads a segment into `buffer`. Bypasses the page cache if possible, because the cache may
/// contain data that never reached the disk.
pub(super) fn read_segment(path: &Path, buffer: &mut Buffer) -> io::Result<()> {
    maybe_fail("read", Kind::Segment)?;
    let size = fs::metadata(path)?.len();
    let whole = usize::try_from(size).map_err(io::Error::other)?;
    let bytes = buffer.clear(whole.next_multiple_of(BLOCK));
    // In a debug build, `resize` would take most of a replica's start.
    let end = bytes.len() + whole;
    while bytes.len() < end {
        bytes.extend_from_slice(&[0; BLOCK]);
    }
    bytes.truncate(end);
    let direct = open_direct(OpenOptions::new().read(true), path);
    let read = direct.and_then(|file| file.read_exact_at(buffer.filled_mut(), 0));
    match read {
        Err(error) if is_invalid(&error) => File::open(path)?.read_exact_at(buffer.filled_mut(), 0),
        read => read,
    }
}
