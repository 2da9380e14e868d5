//! How a replica announces that it serves calls.

use std::env;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net;

use concoord_protocol::address::Address;

use crate::output::say;

/// Reports to users, scripts and systemd that the replica is ready.
pub(super) fn report_serving(address: &Address, is_witness: bool) {
    if is_witness {
        say(format!("WITNESS-{address} connected."));
        tracing::info!("{address} votes as a witness and serves no calls");
    } else {
        say(format!("REPLICA-{address} connected."));
        tracing::info!("calls are served at {address}");
    }
    if let Err(error) = notify_systemd() {
        tracing::warn!("systemd could not be notified that calls are served: {error}");
    }
}

/// Notifies systemd that calls are served, if it has started this process and wants to know. See
/// sd_notify(3).
fn notify_systemd() -> io::Result<()> {
    let Some(path) = env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match path.as_bytes().strip_prefix(b"@") {
        Some(name) => concoord_os::abstract_address(name)?,
        None => net::SocketAddr::from_pathname(&path)?,
    };
    net::UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(drop)
}
