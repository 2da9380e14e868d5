//! An archive in a folder. Only the owner can read what it adds.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tempfile::NamedTempFile;

use crate::files::Files;

/// The archive leaves so much space free, or a tenth of a smaller disk. A data folder may share it.
const RESERVED_BYTES: u64 = 1 << 30;

/// The levels of folders below the root: clusters and chains.
const DEPTH: usize = 2;

pub(crate) struct Folder(pub(crate) PathBuf);

impl Files for Folder {
    fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        // This also fails without the root, as after the loss of a mount.
        let disk = rustix::fs::statvfs(&self.0)?;
        let (size, free) = (disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize);
        // Some network file systems have no figures.
        if size > 0 && free < content.len() as u64 + RESERVED_BYTES.min(size / 10) {
            return Err(io::Error::new(ErrorKind::StorageFull, "its disk is nearly full"));
        }
        let mut folder = self.0.clone();
        for part in Path::new(name).parent().into_iter().flatten() {
            folder.push(part);
            create(&folder)?;
        }
        let mut file = NamedTempFile::new_in(&folder)?;
        file.write_all(&content)?;
        file.as_file().sync_all()?;
        file.persist(self.0.join(name))?;
        File::open(folder)?.sync_all()
    }

    fn get(&self, name: &str, _: u64) -> io::Result<Bytes> {
        fs::read(self.0.join(name)).map(Bytes::from)
    }

    fn list(&self, folder: &str) -> io::Result<Vec<(String, u64)>> {
        fs::read_dir(&self.0)?;
        let (mut files, mut folders) = (Vec::new(), vec![PathBuf::from(folder)]);
        while let Some(folder) = folders.pop() {
            // The leader may prune meanwhile.
            for entry in unless_missing(fs::read_dir(self.0.join(&folder)))?.into_iter().flatten() {
                let name = folder.join(entry?.file_name());
                let Some(found) = unless_missing(fs::metadata(self.0.join(&name)))? else {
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
        Ok(files)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        unless_missing(fs::remove_file(self.0.join(name)))?;
        if let Some((folder, _)) = name.rsplit_once('/') {
            // This fails unless the folder is empty.
            drop(fs::remove_dir(self.0.join(folder)));
        }
        Ok(())
    }
}

/// Persists a folder, unless it exists. Its parent must exist.
pub(crate) fn create(folder: &Path) -> io::Result<()> {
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
