//! Where a backup is written to and read from: a file, a pipe, a device, or `-`.

use std::fs::{File, Permissions};
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use concoord_auth::Signature;
use concoord_core::format::snapshot_file;
use concoord_os::{Destination, OPEN_FILES_FOLDER, folder_of};
use rustix::fs::{AtFlags, CWD, linkat};
use tempfile::NamedTempFile;

/// The output of `snapshot save` and `export`.
pub(crate) enum BackupOutput {
    /// A regular file. Its replacement has no name until it is finished, so that a command that is
    /// killed leaves nothing behind.
    File { path: PathBuf, unfinished: Option<File> },
    /// Anything else is written in place. A pipe gets a backup through a temporary file, since the
    /// replica can't wait for a slow reader.
    Stream { stream: File, spool: Option<File> },
}

impl BackupOutput {
    /// Opens the output. A named pipe makes this wait for its reader.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        match Self::open_for_text(path)? {
            Self::Stream { stream, .. } => {
                let is_file = stream.metadata()?.is_file();
                let spool = if is_file { None } else { tempfile::tempfile().ok() };
                Ok(Self::Stream { stream: refuse_terminal(stream)?, spool })
            }
            file @ Self::File { .. } => Ok(file),
        }
    }

    /// As [`BackupOutput::open`], but the output may be a terminal.
    pub(crate) fn open_for_text(path: &Path) -> io::Result<Self> {
        let stream = match Destination::of(path)? {
            Destination::File(path) => return Ok(Self::File { path, unfinished: None }),
            Destination::Stream(path) => File::options().append(true).open(path)?,
            Destination::StandardOutput => duplicate(io::stdout())?,
        };
        Ok(Self::Stream { stream, spool: None })
    }

    /// Returns whether text on standard output would end up in the backup.
    pub(crate) fn is_standard_output(&self) -> bool {
        let Self::Stream { stream, .. } = self else { return false };
        let identity = |file: &File| file.metadata().ok().map(|it| (it.dev(), it.ino()));
        duplicate(io::stdout()).is_ok_and(|output| identity(&output) == identity(stream))
    }

    /// Persists the backup. A file gets its name now, which replaces an older backup at once.
    pub(crate) fn finish(self) -> io::Result<()> {
        match self {
            Self::File { path, unfinished } => {
                give_name(unfinished.expect("a backup is never empty"), &path)?;
                File::open(folder_of(&path))?.sync_all()
            }
            Self::Stream { stream, .. } if stream.metadata()?.is_file() => stream.sync_all(),
            Self::Stream { mut stream, spool } => pass_on(spool, &mut stream),
        }
    }
}

impl Write for BackupOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::File { unfinished: Some(file), .. } => file.write(bytes),
            Self::File { path, unfinished } => {
                unfinished.insert(tempfile::tempfile_in(folder_of(path))?).write(bytes)
            }
            Self::Stream { stream, spool } => {
                if let Some(Ok(written)) = spool.as_mut().map(|spool| spool.write(bytes)) {
                    return Ok(written);
                }
                // The temporary folder may be smaller than the backup.
                pass_on(spool.take(), stream)?;
                stream.write(bytes)
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Persists a file without a name, and lets it replace `path` in one step.
fn give_name(mut file: File, path: &Path) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(0o600))?;
    let open = Path::new(OPEN_FILES_FOLDER).join(file.as_raw_fd().to_string());
    file.sync_all()?;
    let link = |name: &Path| Ok(linkat(CWD, &open, CWD, name, AtFlags::SYMLINK_FOLLOW)?);
    if let Ok(linked) = tempfile::Builder::new().make_in(folder_of(path), link) {
        return Ok(linked.persist(path)?);
    }
    // Only Linux can link such a file, and not on all file systems.
    let mut copy = NamedTempFile::new_in(folder_of(path))?;
    file.rewind()?;
    io::copy(&mut file, &mut copy)?;
    copy.as_file().sync_all()?;
    Ok(copy.persist(path).map(drop)?)
}

fn pass_on(spool: Option<File>, stream: &mut File) -> io::Result<()> {
    let Some(mut spool) = spool else { return Ok(()) };
    spool.rewind()?;
    io::copy(&mut spool, stream).map(drop)
}

/// Opens the input of `snapshot restore` and `show`. They need its end first, which has the signature.
/// So anything but a regular file is copied to a temporary one.
pub(crate) fn open_input(path: &Path) -> io::Result<File> {
    if path == Path::new("-") {
        return receive(duplicate(io::stdin())?);
    }
    let file = File::open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { receive(file) }
}

/// Copies a stream, but no more than the backup that it announces. The caller finds its flaws.
fn receive(stream: File) -> io::Result<File> {
    let mut stream = refuse_terminal(stream)?.take(snapshot_file::HEADER_BYTES_MAX as u64);
    let (mut start, mut copy) = (Vec::new(), tempfile::tempfile()?);
    stream.read_to_end(&mut start)?;
    copy.write_all(&start)?;
    let size = snapshot_file::read_size(&mut start.as_slice()).ok();
    if let Some(size) = size.or_else(|| concoord_server::old_versions::format1::size(&start)) {
        // One more byte shows whether the stream is too long.
        let limit = size.saturating_add(Signature::BYTES + 1);
        stream.set_limit(limit.saturating_sub(start.len() as u64));
        io::copy(&mut stream, &mut copy)?;
    }
    Ok(copy)
}

fn duplicate(stream: impl AsFd) -> io::Result<File> {
    Ok(stream.as_fd().try_clone_to_owned()?.into())
}

fn refuse_terminal(stream: File) -> io::Result<File> {
    if stream.is_terminal() {
        return Err(io::Error::other("it is a terminal: name a file, or use a pipe"));
    }
    Ok(stream)
}
