//! The Unix socket by which the processes of a host reach a server, in place of its network address.
//!
//! The socket is a file in the private folder of a user. Several network namespaces may share that
//! folder and use the same address, so on Linux the name of the file also contains the namespace.
//!
//! A killed server leaves its file behind. The next server of that user deletes it.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, lchown};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Uid, geteuid};

use crate::{SocketFile, private_folder, system};

/// How long a server waits for another one that is creating its socket.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Listens under an address, for the processes of `user` and of root. Only root may name another user
/// than itself. The listener does not block.
///
/// # Errors
/// If another process listens there, or the user's folder is not private or can't be created.
pub fn listen_locally(address: &str, user: u32) -> io::Result<(UnixListener, SocketFile)> {
    let folder = private_folder::path_of(user);
    private_folder::create(&folder, user)?;
    let name = system::socket_name(address)?;
    // Without the lock, a server could find a stale file, and then delete the socket with which
    // another server has just replaced that file.
    let _lock = lock(&folder)?;
    delete_stale_sockets(&folder)?;
    let listening = SocketFile::listen(&folder, &name)?;
    if user != geteuid().as_raw() {
        lchown(folder.join(name), Some(user), None)?;
    }
    Ok(listening)
}

/// Connects to the listener with that address in the folder of `user`, without waiting. Returns a
/// socket that does not block, and the user of the listener.
///
/// # Errors
/// If there is no such listener, it is busy, or the folder is not private.
pub fn connect_locally(address: &str, user: u32) -> io::Result<(OwnedFd, Uid)> {
    let folder = private_folder::path_of(user);
    private_folder::check(&folder, user)?;
    let connected = SocketFile::connect(&folder, &system::socket_name(address)?)?;
    // A cleaner may have deleted the folder since the check, and another user created it again.
    private_folder::check(&folder, user)?;
    Ok(connected)
}

/// Locks a folder until the result is dropped. The wait has a limit, since the holder may be paused.
fn lock(folder: &Path) -> io::Result<File> {
    let opened = File::open(folder)?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while matches!(opened.try_lock(), Err(TryLockError::WouldBlock)) && Instant::now() < deadline {
        sleep(Duration::from_millis(1));
    }
    Ok(opened)
}

fn delete_stale_sockets(folder: &Path) -> io::Result<()> {
    let probe = UnixDatagram::unbound()?;
    for file in fs::read_dir(folder)?.flatten() {
        // A stale socket answers a datagram socket with `ECONNREFUSED`. A live listener answers with
        // `EPROTOTYPE`, even if it is busy, and notices nothing.
        if file.file_type().is_ok_and(|it| it.is_socket())
            && probe.connect(file.path()).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
        {
            // A file that stays matters only if it has the wanted name. Listening then fails.
            fs::remove_file(file.path()).ok();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stale_sockets_are_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name| folder.path().join(name);
        drop(UnixListener::bind(path("stale")).unwrap());
        let _live = UnixListener::bind(path("live")).unwrap();
        File::create(path("file")).unwrap();
        delete_stale_sockets(folder.path()).unwrap();
        assert_eq!(["stale", "live", "file"].map(|it| path(it).exists()), [false, true, true]);
    }
}
