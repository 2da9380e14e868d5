//! Runs the operator's command that ends a silent peer for certain. The core decides when.

use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use concoord_core::replica::Event;
use concoord_protocol::address::Address;
use concoord_protocol::view::Member;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::node::inbox::Inbox;
use crate::node::replica_handle::ReplicaHandle;

/// How often the replica is asked whether to fence.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs its argument. If the standard input ends without a line, it kills the process group. So no
/// part of the command outlives its attempt, even if the replica crashes.
const WATCHDOG: &str = r#"exec 3<&0 </dev/null
(read -r _ <&3 || kill -s KILL 0) >&- 2>&- &
exec sh -c "$1" 3<&-"#;

/// How to fence a peer.
#[derive(Clone, Debug)]
pub struct FenceSpec {
    /// What `sh -c` runs. Exit code 0 says that the process of the peer has ended.
    pub command: OsString,
    /// How long it may take. Then it is killed, and proves nothing.
    pub timeout: Duration,
}

/// Fences the peer whenever the replica asks for it.
pub(crate) async fn fence_when_needed(spec: FenceSpec, replica: ReplicaHandle, inbox: Inbox) {
    loop {
        sleep(ASK_INTERVAL).await;
        let Some(peer) = replica.begin_fence() else { continue };
        let result = timeout(spec.timeout, run(&spec, &peer)).await.unwrap_or_else(|_| {
            Err(io::Error::other(format!("it took more than {:?}, and was killed", spec.timeout)))
        });
        // As an event, it follows all that the peer has sent until now.
        inbox.post(Event::Fenced(result.map_err(|error| error.to_string().into())));
    }
}

async fn run(spec: &FenceSpec, peer: &Member) -> io::Result<()> {
    let host = match &peer.address {
        Address::Ip(address) => address.ip().to_string(),
        Address::Name(name, _) => name.to_string(),
    };
    let mut child = Command::new("sh")
        .args(["-c", WATCHDOG, "sh"])
        .arg(&spec.command)
        .env("CONCOORD_PEER_ADDRESS", peer.address.to_string())
        .env("CONCOORD_PEER_IP", host)
        .env("CONCOORD_PEER_PORT", peer.address.port().to_string())
        .env("CONCOORD_PEER_ID", peer.id.to_string())
        .stdin(Stdio::piped())
        // Scripts read the standard output of the replica.
        .stdout(io::stderr())
        .process_group(0)
        .spawn()?;
    let mut watchdog = child.stdin.take().expect("it is piped");
    let status = child.wait().await?;
    if !status.success() {
        return Err(io::Error::other(format!("it ended with {status}")));
    }
    // The command may have ended the watchdog.
    drop(watchdog.write_all(b"\n").await);
    Ok(())
}
