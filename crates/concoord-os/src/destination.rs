//! Finds out where output for a path must go.
//!
//! A program replaces a file at once by renaming a new one to its path. But a rename also replaces
//! a link, a pipe or a device. So only the regular file at the end of all links may be renamed to.
//!
//! The system does not check links that a program follows itself. Another user could plant a link
//! that leads to a file of this user. So the link of another user must lead to that user's own
//! file.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::process::geteuid;

use crate::OPEN_FILES_FOLDER;

/// Maximum number of links that are followed, as in the kernel of Linux.
const LINKS_MAX: usize = 40;

/// What a path for output stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A regular file, or none yet. The path is no link, so a rename may replace it.
    File(PathBuf),
    /// A pipe, a character device, or an open file of this process. It must be written in place.
    Stream(PathBuf),
    /// Standard output: `-`, or a path such as `/dev/stdout`.
    StandardOutput,
}

impl Destination {
    /// Follows the links of a path.
    ///
    /// # Errors
    /// If it leads to a folder, a socket or a disk, or if another user may have planted it.
    pub fn of(path: &Path) -> io::Result<Self> {
        if path == Path::new("-") {
            return Ok(Self::StandardOutput);
        }
        let open_files = fs::canonicalize(OPEN_FILES_FOLDER).ok();
        let mut path = path.to_owned();
        for _ in 0..LINKS_MAX {
            let folder = folder_of(&path);
            if open_files.is_some() && fs::canonicalize(folder).ok() == open_files {
                let is_output = path.ends_with("1");
                return Ok(if is_output { Self::StandardOutput } else { Self::Stream(path) });
            }
            let found = match path.symlink_metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    return Ok(Self::File(path));
                }
                found => found?,
            };
            let kind = found.file_type();
            if kind.is_file() {
                return Ok(Self::File(path));
            } else if kind.is_symlink() {
                path = follow(&path, &found)?;
            } else if !kind.is_fifo() && !kind.is_char_device() {
                return Err(not_regular());
            } else if is_foreign(&found) && folder.metadata()?.mode() & 0o002 != 0 {
                return Err(io::Error::other("it is another user's pipe in a shared folder"));
            } else {
                return Ok(Self::Stream(path));
            }
        }
        Err(Errno::LOOP.into())
    }

    /// Returns the path that a rename may replace.
    ///
    /// # Errors
    /// If this is no regular file.
    pub fn into_file(self) -> io::Result<PathBuf> {
        match self {
            Self::File(path) => Ok(path),
            Self::Stream(_) | Self::StandardOutput => Err(not_regular()),
        }
    }
}

/// Returns the folder that contains a path.
#[must_use]
pub fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

/// Returns the path that a link names.
fn follow(path: &Path, link: &Metadata) -> io::Result<PathBuf> {
    let target = folder_of(path).join(fs::read_link(path)?);
    let reached = target.symlink_metadata().or_else(|_| folder_of(&target).metadata());
    if is_foreign(link) && !reached.is_ok_and(|reached| reached.uid() == link.uid()) {
        let text = format!("it is another user's link to {}: name that path", target.display());
        return Err(io::Error::other(text));
    }
    Ok(target)
}

/// Returns whether a file belongs neither to this user nor to root.
fn is_foreign(file: &Metadata) -> bool {
    ![0, geteuid().as_raw()].contains(&file.uid())
}

fn not_regular() -> io::Error {
    io::Error::other("it is not a regular file")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_are_followed_even_if_their_file_does_not_exist() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name| folder.path().join(name);
        symlink("second", path("first")).unwrap();
        symlink(path("file"), path("second")).unwrap();
        assert_eq!(Destination::of(&path("first")).unwrap(), Destination::File(path("file")));
        fs::write(path("file"), "").unwrap();
        assert_eq!(Destination::of(&path("first")).unwrap(), Destination::File(path("file")));
        symlink("loop", path("loop")).unwrap();
        Destination::of(&path("loop")).unwrap_err();
        Destination::of(folder.path()).unwrap_err();
    }
}
