//! The socket inside a data folder of `concoord.open`. Programs in other containers reach the
//! folder's replica only there.
//!
//! The name of the socket contains the replica's address, which depends on the folder's inode. So a
//! client never connects to the replica of another folder that has taken the same path.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;

use concoord_os::SocketFile;
use rustix::process::Uid;

/// The subfolder of a data folder in which `concoord.open` keeps its locks, its socket, its log and
/// its backups.
pub const OPEN_FOLDER: &str = "concoord-open";

const PREFIX: &str = "socket-";

/// Listens in a data folder, for the replica with this address. The listener does not block.
///
/// Deletes the sockets that killed replicas have left, so no other replica may serve the folder.
///
/// # Errors
/// If `concoord.open` does not use the folder, or its file system has no sockets.
pub fn listen_in_folder(
    folder: &Path,
    address: SocketAddr,
) -> io::Result<(UnixListener, SocketFile)> {
    let own_folder = folder.join(OPEN_FOLDER);
    for file in fs::read_dir(&own_folder)?.flatten() {
        if file.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
            fs::remove_file(file.path())?;
        }
    }
    SocketFile::listen(&own_folder, &name(address))
}

/// Connects to the replica with this address in a data folder. Also returns the replica's user.
pub(super) fn connect(folder: &Path, address: SocketAddr) -> io::Result<(OwnedFd, Uid)> {
    SocketFile::connect(&folder.join(OPEN_FOLDER), &name(address))
}

/// Returns the name of the socket. It has only the digits of the address, since some file systems
/// refuse colons.
///
/// `shutil.copytree` fails at a socket, and its error shows the name. That failure is right, because the
/// copy of an open folder can be damaged. So the name gives the advice, in the few bytes that macOS allows.
fn name(address: SocketAddr) -> String {
    let digits: String = address.ip().to_string().matches(char::is_alphanumeric).collect();
    format!("{PREFIX}close-to-copy-{digits}")
}
