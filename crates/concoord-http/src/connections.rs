//! Accepts connections, and limits them.
//!
//! A *stranger* is a connection that has shown no valid identity. Anybody can open many of those, so
//! a new connection replaces the oldest stranger when there are too many.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

/// A connection is closed if its client reads nothing, or answers no TCP keep-alive, for this long.
const DEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);

/// How many connections a server may have.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of connections. Further ones wait.
    pub connections_max: usize,
    /// Maximum number of connections that have shown no identity. Beyond it the oldest is closed.
    pub strangers_max: usize,
}

/// A listener with the tasks that serve its connections. Dropping it closes them all.
pub struct Connections {
    listener: TcpListener,
    limits: fn() -> ConnectionLimits,
    open: JoinSet<()>,
    strangers: VecDeque<Stranger>,
}

struct Stranger {
    is_still_one: Box<dyn Fn() -> bool>,
    task: AbortHandle,
}

impl Connections {
    /// Takes a listener. `limits` is called for each connection, so its result may change.
    #[must_use]
    pub fn new(listener: TcpListener, limits: fn() -> ConnectionLimits) -> Self {
        Self { listener, limits, open: JoinSet::new(), strangers: VecDeque::new() }
    }

    /// Waits for the next connection. No connection is lost if the future is dropped.
    pub async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            let has_room = self.open.len() < (self.limits)().connections_max;
            let accepted = tokio::select! {
                Some(_) = self.open.join_next() => continue,
                accepted = self.listener.accept(), if has_room => accepted,
            };
            match accepted {
                Ok((stream, address)) => match set_options(&stream) {
                    Ok(()) => return (stream, address),
                    Err(error) => tracing::debug!("the connection of {address} ended: {error}"),
                },
                Err(error) => {
                    tracing::warn!("can't accept a connection: {error}");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Runs the task that serves a connection. That counts as a stranger until `is_stranger` returns
    /// false, or the task ends.
    ///
    /// # Panics
    /// Outside a [`tokio::runtime::LocalRuntime`] or `LocalSet`.
    pub fn spawn(
        &mut self,
        is_stranger: impl Fn() -> bool + 'static,
        serve: impl Future<Output = ()> + 'static,
    ) {
        self.strangers.retain(|it| !it.task.is_finished() && (it.is_still_one)());
        if self.strangers.len() >= (self.limits)().strangers_max
            && let Some(oldest) = self.strangers.pop_front()
        {
            oldest.task.abort();
        }
        let task = self.open.spawn_local(serve);
        self.strangers.push_back(Stranger { is_still_one: Box::new(is_stranger), task });
    }

    /// Closes the listener, and waits until all tasks have ended.
    pub async fn finish(self) {
        let Self { listener, mut open, .. } = self;
        drop(listener);
        while open.join_next().await.is_some() {}
    }
}

fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(DEAD_TIMEOUT / 3).with_interval(DEAD_TIMEOUT / 3);
    SockRef::from(stream).set_tcp_keepalive(&probes)?;
    concoord_os::set_unacknowledged_timeout(stream.as_fd(), DEAD_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
    use tokio::task::LocalSet;

    use super::*;

    /// Opens a connection whose server returns each byte.
    async fn connect(to: &mut Connections, is_stranger: bool) -> TcpStream {
        let client = TcpStream::connect(to.listener.local_addr().unwrap()).await.unwrap();
        let (mut from, mut back) = to.accept().await.0.into_split();
        to.spawn(move || is_stranger, async move { drop(copy(&mut from, &mut back).await) });
        client
    }

    #[tokio::test]
    async fn only_the_oldest_stranger_makes_room() {
        let test = async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let limits = || ConnectionLimits { connections_max: 10, strangers_max: 2 };
            let mut server = Connections::new(listener, limits);
            let known = connect(&mut server, false).await;
            let mut oldest = connect(&mut server, true).await;
            let second = connect(&mut server, true).await;
            let third = connect(&mut server, true).await;
            assert_eq!(oldest.read(&mut [0]).await.unwrap(), 0);
            for mut client in [known, second, third] {
                client.write_u8(7).await.unwrap();
                assert_eq!(client.read_u8().await.unwrap(), 7);
            }
            server.finish().await;
        };
        LocalSet::new().run_until(test).await;
    }
}
