//! Stores the files of an archive in a folder of the file system. Only the user who runs this
//! process can read the files and folders that it creates.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tempfile::NamedTempFile;

/// The archive leaves this many bytes of its disk free, or a tenth of the disk if that is less. The
/// reason is that a replica's data folder may be on the same disk.
const RESERVED_BYTES: u64 = 1 << 30;

/// How many levels of folders an archive has below its root. The root has a folder for each
/// cluster, which has a folder for each chain of backups.
const DEPTH: usize = 2;

/// Files are written and read in pieces of this size. Each piece increases [`Folder::progress`], so
/// that a slow transfer is not mistaken for a hanging one.
const PIECE_BYTES: usize = 1 << 20;

/// The folder of an archive. Its methods match the trait [`Files`](crate::Files), but they may
/// block for ever on a network mount. `WatchedFolder` adds a time limit.
pub(crate) struct Folder {
    root: PathBuf,
    progress: AtomicU64,
    /// The top-level folders in which this process has found or written files. If such a folder
    /// disappears, the disk has probably been unmounted.
    known: Mutex<BTreeSet<PathBuf>>,
}

impl Folder {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root, progress: AtomicU64::new(0), known: Mutex::default() }
    }

    /// Returns a counter that increases as long as an operation makes progress. Another thread
    /// watches the counter to detect a hanging operation.
    pub(crate) fn progress(&self) -> u64 {
        self.progress.load(Ordering::Relaxed)
    }

    fn advance(&self) {
        self.progress.fetch_add(1, Ordering::Relaxed);
    }

    fn known(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if the top-level folder of the file `name` existed earlier, but has disappeared. The
    /// disk has then probably been unmounted, and new files would land in the empty mount point.
    fn check_known(&self, name: &str) -> io::Result<()> {
        let first = first_part(name);
        let is_known = self.known().contains(&first);
        if is_known && !fs::exists(self.root.join(&first))? {
            return Err(io::Error::other(format!(
                "{} has vanished: mount it again, or create this folder for a new full backup",
                self.root.join(first).display()
            )));
        }
        Ok(())
    }

    pub(crate) fn create(&self) -> io::Result<()> {
        create(&self.root)
    }

    pub(crate) fn put(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.check_known(name)?;
        // This call also fails if the root folder is missing, as it may be after an unmount.
        let disk = rustix::fs::statvfs(&self.root)?;
        let (size, free) = (disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize);
        // Some network file systems report a size of 0. Their free space can't be checked.
        if size > 0 && free < content.len() as u64 + RESERVED_BYTES.min(size / 10) {
            return Err(io::Error::new(ErrorKind::StorageFull, "its disk is nearly full"));
        }
        let mut folder = self.root.clone();
        for part in Path::new(name).parent().into_iter().flatten() {
            folder.push(part);
            create(&folder)?;
        }
        let mut file = NamedTempFile::new_in(&folder)?;
        for piece in content.chunks(PIECE_BYTES) {
            file.write_all(piece)?;
            file.as_file().sync_all()?;
            self.advance();
        }
        file.persist(self.root.join(name))?;
        self.known().insert(first_part(name));
        File::open(folder)?.sync_all()
    }

    pub(crate) fn get(&self, name: &str) -> io::Result<Bytes> {
        let file = File::open(self.root.join(name))?;
        let mut content = Vec::new();
        while (&file).take(PIECE_BYTES as u64).read_to_end(&mut content)? > 0 {
            self.advance();
        }
        Ok(content.into())
    }

    pub(crate) fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        fs::read_dir(&self.root)?;
        let first = first_part(folder);
        let (mut files, mut folders) = (Vec::new(), vec![PathBuf::from(folder)]);
        while let Some(folder) = folders.pop() {
            // The leader may delete old backups during this listing, so skip missing files.
            for entry in
                unless_missing(fs::read_dir(self.root.join(&folder)))?.into_iter().flatten()
            {
                self.advance();
                let name = folder.join(entry?.file_name());
                let Some(found) = unless_missing(fs::metadata(self.root.join(&name)))? else {
                    continue;
                };
                if found.is_file() {
                    files.push((name.to_string_lossy().into(), found.len()));
                } else if found.is_dir()
                    && name.iter().count() <= DEPTH
                    && !name.ends_with("lost+found")
                {
                    folders.push(name);
                }
            }
        }
        if !files.is_empty() {
            self.known().insert(first);
        }
        Ok(files)
    }

    pub(crate) fn delete(&self, name: &str) -> io::Result<()> {
        unless_missing(fs::remove_file(self.root.join(name)))?;
        if let Some((folder, _)) = name.rsplit_once('/') {
            // Delete the parent folder if it is empty now. Otherwise this call fails harmlessly.
            drop(fs::remove_dir(self.root.join(folder)));
        }
        Ok(())
    }
}

fn first_part(name: &str) -> PathBuf {
    Path::new(name).iter().take(1).collect()
}

/// Creates a folder unless it exists, and syncs its parent so that the new folder survives a crash.
/// The parent must exist.
fn create(folder: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Ok(()) => File::open(folder.join(".."))?.sync_all(),
        Err(_) if folder.is_dir() => Ok(()),
        Err(error) => Err(error),
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
