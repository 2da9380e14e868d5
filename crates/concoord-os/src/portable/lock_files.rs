//! Proves the end of a process by a lock file in the private folder of its user.
//!
//! The files outlive their processes. If a file is deleted early, peers have no proof of death.

use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use rustix::process::geteuid;

use crate::{ProcessIdentity, host_name, private_folder};

/// Pause before waiting for a lock is tried again.
const RETRY: Duration = Duration::from_millis(100);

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
    let user = geteuid().as_raw();
    let folder = private_folder::path_of(user);
    private_folder::create(&folder, user)?;
    Ok(folder.join(format!("{pid}-{started}.lock")))
}

#[cfg(test)]
mod tests {
    use std::fs;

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
}
