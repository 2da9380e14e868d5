//! Unix sockets that are files in a folder. Such a socket reaches all processes that can open the
//! folder, also processes in other containers.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;

use rustix::fs::{AtFlags, unlinkat};
use rustix::process::Uid;
use socket2::{Domain, SockAddr, Socket, Type};

use crate::{BACKLOG, system};

/// The longest path of a socket that all systems accept.
const PATH_BYTES_MAX: usize = 103;

/// The file of a listening socket. Dropping this deletes the file, even if its folder was moved.
#[derive(Debug)]
pub struct SocketFile {
    folder: File,
    name: String,
}

impl SocketFile {
    /// Creates the file `name` in a folder, and listens there. The listener does not block.
    ///
    /// # Errors
    /// If the file exists, or the file system has no sockets.
    pub fn listen(folder: &Path, name: &str) -> io::Result<(UnixListener, Self)> {
        let opened = File::open(folder)?;
        let socket = new_socket()?;
        with_address(folder, name, |address| socket.bind(address))?;
        let file = Self { folder: opened, name: name.into() };
        socket.listen(BACKLOG)?;
        Ok((socket.into(), file))
    }

    /// Connects to the socket `name` in a folder, without waiting. Returns a socket that does not
    /// block, and the user of the listener.
    ///
    /// # Errors
    /// If there is no such listener, or it is busy.
    pub fn connect(folder: &Path, name: &str) -> io::Result<(OwnedFd, Uid)> {
        let socket = new_socket()?;
        with_address(folder, name, |address| socket.connect(address))?;
        let socket = OwnedFd::from(socket);
        let user = system::user_of_listener(&socket, &folder.join(name))?;
        Ok((socket, user))
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The folder may have been deleted.
        unlinkat(&self.folder, &self.name, AtFlags::empty()).ok();
    }
}

fn new_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Calls `act` with an address of the socket `name` in a folder, however long the folder's path is.
fn with_address(
    folder: &Path,
    name: &str,
    act: impl FnOnce(&SockAddr) -> io::Result<()>,
) -> io::Result<()> {
    let act_in = |folder: &Path| act(&SockAddr::unix(folder.join(name))?);
    if folder.join(name).as_os_str().len() <= PATH_BYTES_MAX {
        act_in(folder)
    } else {
        system::with_short_path(folder, act_in)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::process::geteuid;

    use super::*;

    #[test]
    fn socket_works_at_any_path_and_its_file_is_deleted_also_after_a_move() {
        let parent = tempfile::tempdir().unwrap();
        for length in [1, 200] {
            let folder = parent.path().join("f".repeat(length));
            fs::create_dir(&folder).unwrap();
            assert!(SocketFile::connect(&folder, "socket").is_err());
            let (listener, file) = SocketFile::listen(&folder, "socket").unwrap();
            let (_socket, user) = SocketFile::connect(&folder, "socket").unwrap();
            assert_eq!(user, geteuid());
            listener.accept().unwrap();
            let moved = parent.path().join("moved");
            fs::rename(&folder, &moved).unwrap();
            drop(file);
            fs::remove_dir(moved).unwrap();
        }
    }
}
