//! Answers at the port of a replica that has no data, and can't start before its cluster answers.
//!
//! A first replica creates no cluster while a former member is silent. If that member in turn waited in
//! silence for the first replica, neither would ever start.

use std::io;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use concoord_auth::tls::server_config;
use concoord_auth::{Channel, Identity, KeyStore, announced_bytes};
use concoord_protocol::limits::HANDSHAKE_TIMEOUT;
use concoord_protocol::message::Welcome;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::date::{timestamp, wall_ms};
use crate::net::connection::Connection;
use crate::net::dialer::REDIAL;
use crate::node::driver::runtime;

/// How many connections are answered at once. Further ones wait in the queue of the socket.
const CONNECTIONS_MAX: usize = 256;

/// A thread that tells other replicas that this one has no data, until it is dropped.
#[derive(Debug)]
pub struct StandIn {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl StandIn {
    /// Starts to answer at that socket, which must not block.
    ///
    /// # Errors
    /// If the system can't provide a thread or a file descriptor.
    pub fn start(listener: &std::net::TcpListener, key_file: &Path) -> io::Result<Self> {
        let (listener, key_file) = (listener.try_clone()?, key_file.to_owned());
        let (stop, stopped) = oneshot::channel();
        let answering = async {
            tokio::select! {
                _ = stopped => Ok(()),
                failed = accept(listener, key_file) => failed,
            }
        };
        let thread = thread::Builder::new().spawn(move || {
            if let Err(error) = runtime().and_then(|runtime| runtime.block_on(answering)) {
                tracing::warn!("this replica answers no others while it waits: {error}");
            }
        })?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for StandIn {
    /// Waits for the thread, so that it takes no connection from the replica that starts next.
    fn drop(&mut self) {
        drop(self.stop.take());
        drop(self.thread.take().map(JoinHandle::join));
    }
}

async fn accept(listener: std::net::TcpListener, key_file: PathBuf) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = tasks.join_next() => {}
            accepted = listener.accept(), if tasks.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => {
                    tasks.spawn_local(timeout(HANDSHAKE_TIMEOUT, answer(stream, key_file.clone())));
                }
                Err(_) => sleep(REDIAL).await,
            },
        }
    }
}

/// Answers by the token alone, since the hello can't change the answer.
async fn answer(stream: TcpStream, key_file: PathBuf) -> Option<()> {
    // The operator may add the key of the cluster while this replica waits.
    let keys = KeyStore::load(&key_file).ok()?;
    let channel = Channel::tls_server(server_config(keys.ring()));
    let (connection, mut reader) = Connection::new(stream.into(), channel);
    let token = loop {
        match announced_bytes(&reader.pending).ok()? {
            Some(bytes) if bytes <= reader.pending.len() => break reader.pending.split_to(bytes),
            _ => reader.fill().await.ok()?,
        };
    };
    let is_replica =
        matches!(keys.ring().verify(&token, timestamp(wall_ms())), Ok(Identity::Replica));
    connection.send(&if is_replica {
        Welcome::AwaitsCluster
    } else {
        Welcome::NotYet("it waits for the cluster that it joins".into())
    });
    // Closing a socket with unread bytes resets the connection, which may discard the answer.
    loop {
        reader.pending.clear();
        reader.fill().await.ok()?;
    }
}
