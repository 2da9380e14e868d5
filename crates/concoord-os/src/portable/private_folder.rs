//! Sockets and lock files in `/tmp/concoord-UID`, a folder that only its user can access.
//!
//! The path does not depend on the environment, so that all processes of a user agree on it. The
//! files outlive their processes. If a file is deleted early, clients use TLS, and peers have no
//! proof of death.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use rustix::process::{Uid, geteuid};
use socket2::{Domain, SockAddr, Socket, Type};

use crate::{BACKLOG, ProcessIdentity, host_name};

/// The mode bit of a folder in which users can rename only their own files.
const STICKY: u32 = 0o1000;

/// Pause before waiting for a lock is tried again.
const RETRY: Duration = Duration::from_millis(100);

/// Listens for processes of this host and user under a name. The listener does not block.
///
/// # Errors
/// If another process uses the name, or the folder is not private.
pub fn listen_locally(name: &str) -> io::Result<UnixListener> {
    let path = folder()?.join(name);
    // Probe with a datagram socket. A stale socket returns `ECONNREFUSED`. A live listener returns
    // `EPROTOTYPE`, even if it is busy.
    let probe = UnixDatagram::unbound()?.connect(&path);
    if probe.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
        fs::remove_file(&path)?;
    }
    let socket = unix_socket()?;
    socket.bind(&SockAddr::unix(path)?)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Connects to the listener with that name, without waiting. Returns a socket that does not block,
/// and the user of the listener. That is always the user of this process.
///
/// # Errors
/// If there is no such listener, it is busy, or the folder is not private.
pub fn connect_locally(name: &str) -> io::Result<(OwnedFd, Uid)> {
    let socket = unix_socket()?;
    let folder = folder()?;
    socket.connect(&SockAddr::unix(folder.join(name))?)?;
    // A cleaner may have deleted the folder since the check, and another user created it again.
    check_private(&folder)?;
    Ok((socket.into(), geteuid()))
}

fn unix_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Returns the identity of this process, by which others can watch it. The process locks a file
/// with that name until it ends. Returns `None` if that fails.
#[must_use]
pub fn own_identity() -> Option<ProcessIdentity> {
    static LOCKED: LazyLock<Option<(ProcessIdentity, File)>> = LazyLock::new(|| {
        let pid = std::process::id();
        let started = u64::try_from(UNIX_EPOCH.elapsed().ok()?.as_nanos()).ok()?;
        let file = File::create_new(lock_path(pid, started).ok()?).ok()?;
        file.try_lock().ok()?;
        let namespace = geteuid().as_raw().into();
        Some((ProcessIdentity { boot: host_name(), namespace, pid, started }, file))
    });
    LOCKED.as_ref().map(|(identity, _)| identity.clone())
}

/// Watches a process of this host and user. Returns a file descriptor that becomes readable when
/// the process has ended, and never before.
///
/// Only the process takes the exclusive lock on its file, and only its end releases it. So the
/// proof is that the file was locked, and no longer is.
///
/// # Errors
/// If the process can't be watched. This does not prove that it has ended.
pub fn watch_exit(pid: u32, started: u64) -> io::Result<Option<OwnedFd>> {
    let file = File::open(lock_path(pid, started)?)?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => {}
        Err(TryLockError::Error(error)) => return Err(error),
        // The file may be a copy from another host with the same name, where the process still runs.
        Ok(()) => return Err(io::Error::other("its file is not locked")),
    }
    let (reader, writer) = io::pipe()?;
    thread::Builder::new().name("watch".into()).spawn(move || {
        // Closing the pipe reports that the process has ended, so retry after an error.
        while file.lock_shared().is_err() {
            thread::sleep(RETRY);
        }
        drop(writer);
    })?;
    Ok(Some(reader.into()))
}

fn lock_path(pid: u32, started: u64) -> io::Result<PathBuf> {
    Ok(folder()?.join(format!("{pid}-{started}.lock")))
}

/// Returns the folder, and creates it if necessary.
fn folder() -> io::Result<PathBuf> {
    let folder = PathBuf::from(format!("/tmp/concoord-{}", geteuid().as_raw()));
    create_private(&folder)?;
    Ok(folder)
}

fn create_private(folder: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    check_private(folder)
}

/// Checks that no other user has created the folder, can access it, or can replace it.
fn check_private(folder: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(folder)?;
    let parent = fs::metadata(folder.parent().unwrap_or(folder))?.mode();
    let is_replaceable = parent & 0o022 != 0 && parent & STICKY == 0;
    let is_own = found.is_dir() && found.uid() == geteuid().as_raw();
    if is_own && found.mode() & 0o077 == 0 && !is_replaceable {
        return Ok(());
    }
    Err(io::Error::other(format!("{} is not a private folder of this user", folder.display())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn file_that_was_never_seen_locked_proves_nothing() {
        let pid = std::process::id();
        assert!(watch_exit(pid, 1).is_err(), "there is no file");
        let path = lock_path(pid, 1).unwrap();
        File::create(&path).unwrap();
        assert!(watch_exit(pid, 1).is_err());
        fs::remove_file(path).unwrap();
    }

    #[test]
    fn folder_that_others_can_replace_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        for (mode, is_private) in [(0o1777, true), (0o777, false)] {
            fs::set_permissions(&parent, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(create_private(&parent.path().join("folder")).is_ok(), is_private);
        }
    }

    #[test]
    fn link_or_folder_that_others_can_access_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let (folder, link) = (parent.path().join("folder"), parent.path().join("link"));
        create_private(&folder).unwrap();
        symlink(&folder, &link).unwrap();
        assert!(create_private(&link).is_err());
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o770)).unwrap();
        assert!(create_private(&folder).is_err());
    }
}
