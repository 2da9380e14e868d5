//! The ways from a client to a replica: memory in the same process, a Unix socket on the same host,
//! and TLS.
//!
//! A Unix socket takes less processor time, and needs no key: the kernel tells each end the user of
//! the other one. The socket is a file in a private folder of the replica's user, or of the user who
//! called sudo. Its name contains the address of the replica. The replica of a folder also has a
//! socket in that folder.
//!
//! A false replica could steal tokens or grant false locks. So a client uses a socket only if the
//! other end runs as root, as the client's user, or as the user who called sudo. Otherwise, and if it
//! finds no socket, it uses TLS, where the replica must prove that it has the cluster key.
//!
//! The client reads its key file for each connection. So it follows a key rotation without a
//! restart.

#[cfg(feature = "tokio")]
mod async_stream;
mod blocking_stream;
mod folder_socket;
mod memory;
#[cfg(feature = "tokio")]
mod unix_socket;

use std::io;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;

use concoord_auth::{Channel, Credentials, KEY_FILE_VARIABLE, User};
use concoord_os::{SocketFile, connect_locally, listen_locally};
use rustix::process::{Uid, geteuid};

#[cfg(feature = "tokio")]
pub use self::async_stream::{AsyncStream, ReadHalf, WriteHalf};
pub(crate) use self::blocking_stream::BlockingStream;
#[doc(hidden)]
pub use self::folder_socket::{OPEN_FOLDER, listen_in_folder};
pub use self::memory::{
    MemoryConnector, MemoryListener, MemoryStream, PipeReader, PipeWriter, block_on,
};
#[cfg(feature = "tokio")]
pub use self::unix_socket::{UnixReader, UnixWriter, split as split_unix_socket};
pub use concoord_protocol::address::is_folder_address;

/// Listens for clients of this host, in addition to the TCP socket of a replica at that address.
/// The listener does not block.
///
/// # Errors
/// If another process listens there, or the user has no private folder for sockets.
pub fn listen_on_same_host(address: SocketAddr) -> io::Result<(UnixListener, SocketFile)> {
    listen_locally(&address.to_string(), User::current_uid())
}

/// Connects to the replica at that address if it runs on this host and can be trusted. Does not
/// wait, and returns a stream that does not block. `folder` is the replica's data folder, if the
/// bootstrap names it.
///
/// # Errors
/// If the client must use TLS.
pub(crate) fn connect_on_same_host(
    address: SocketAddr,
    folder: Option<&Path>,
    credentials: &Credentials,
) -> io::Result<(TcpStream, Channel)> {
    let (stream, replica_uid) = match folder.map(|it| folder_socket::connect(it, address)) {
        Some(Ok((socket, replica_uid))) => trusted(socket, replica_uid)?,
        // The folder may have been moved, or its file system may have no sockets.
        Some(Err(_)) | None => open_unix_socket(address)?,
    };
    let token = match credentials {
        Credentials::Named(_) | Credentials::Received(_) => {
            Some(credentials.token().map_err(io::Error::other)?)
        }
        Credentials::Default if replica_uid == geteuid() || geteuid().is_root() => None,
        Credentials::Default => credentials.token().ok(),
    };
    Ok((stream, Channel::unix_client(token.as_ref())))
}

/// Connects to the Unix socket of a replica. Returns a stream that does not block, and the replica's
/// user.
///
/// # Errors
/// If there is no such socket, its user is not trusted, or `CONCOORD_FORCE_TLS` is set.
pub fn open_unix_socket(address: SocketAddr) -> io::Result<(TcpStream, Uid)> {
    let is_on = |value: String| !["0", "false", "no", "off"].contains(&&*value.to_lowercase());
    if !is_folder_address(address) {
        if concoord_os::variable("CONCOORD_FORCE_TLS").is_some_and(is_on) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        // This bind fails unless the address belongs to this host. The address may have moved to
        // another host since the replica started here.
        UdpSocket::bind((address.ip(), 0))?;
    }
    let (address, user, own) = (address.to_string(), User::current_uid(), geteuid().as_raw());
    let (socket, replica_uid) = match connect_locally(&address, user) {
        // A process under sudo also reaches the replicas that root has started without sudo.
        Err(_) if user != own => connect_locally(&address, own)?,
        connected => connected?,
    };
    trusted(socket, replica_uid)
}

/// Returns the socket as a stream, if the user at its other end is trusted.
fn trusted(socket: OwnedFd, replica_uid: Uid) -> io::Result<(TcpStream, Uid)> {
    if replica_uid != geteuid() && !User::current().trusts(replica_uid.as_raw()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    // Wrap the Unix socket in a `TcpStream`. Reads and writes work the same, so the rest of the
    // client needs only one type.
    Ok((socket.into(), replica_uid))
}

/// Returns the channel for a TCP connection to a replica.
///
/// # Errors
/// [`io::ErrorKind::PermissionDenied`] if there is no usable key or token.
pub(crate) fn tls_channel(credentials: &Credentials) -> io::Result<Channel> {
    let text = match credentials.token() {
        Ok(token) => return Ok(Channel::tls_client(&token)),
        Err(error) if error.is_missing() => "it requires a key or a token".into(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::new(io::ErrorKind::PermissionDenied, text))
}

/// Describes a connection that failed for lack of the right key: the reason, the identity that the
/// client has used, and how to get a valid one.
#[must_use]
pub fn describe_denial(reason: &io::Error, credentials: &Credentials) -> String {
    let used = match credentials.token() {
        Ok(_) if matches!(credentials, Credentials::Received(_)) => return reason.to_string(),
        Ok(token) => {
            format!(
                "The client has connected as `{}`, with the file {}",
                token.claim(),
                credentials.path().display()
            )
        }
        Err(error) if error.is_missing() => {
            format!(
                "User {} has none: {} does not exist",
                User::current().name,
                error.path().display()
            )
        }
        Err(_) => return reason.to_string(),
    };
    format!(
        "{reason}. {used}. An operator of the cluster creates a token with \
         `concoord key client NAME --call '*' -o FILE`; name that file in {KEY_FILE_VARIABLE}. \
         Or, for full control: `concoord key show | ssh HOST concoord key add`"
    )
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn client_reaches_the_replica_at_its_address_only() {
        let connect_on_same_host =
            |address| connect_on_same_host(address, None, &Credentials::Default);
        let address = "127.9.9.9:14000".parse().unwrap();
        assert!(connect_on_same_host(address).is_err());
        let (listener, file) = listen_on_same_host(address).unwrap();
        assert!(listen_on_same_host(address).is_err(), "the name is taken");
        let (mut stream, _) = connect_on_same_host(address).unwrap();
        let (mut accepted, _) = listener.accept().unwrap();
        accepted.write_all(b"welcome").unwrap();
        let mut welcome = [0; 7];
        stream.read_exact(&mut welcome).unwrap();
        assert_eq!(&welcome, b"welcome");
        assert!(connect_on_same_host("127.9.9.9:14001".parse().unwrap()).is_err());
        drop((file, listener));
        assert!(connect_on_same_host(address).is_err());
        assert!(listen_on_same_host(address).is_ok(), "the name is free again");
    }
}
