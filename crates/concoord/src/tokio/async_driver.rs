//! The task that owns the session and the socket of an asynchronous client.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use ::tokio::io::AsyncReadExt;
use ::tokio::net::TcpStream;
use ::tokio::sync::{mpsc, oneshot};
use ::tokio::time::{Instant, sleep, timeout};
use bytes::BytesMut;
use concoord_auth::Channel;
use concoord_protocol::address::Address;

use crate::Error;
use crate::bootstrap::Bootstrap;
use crate::names;
use crate::resource::LedgerHandle;
use crate::route::Dial;
use crate::session::{NewCall, Query, RELEASE_TIMEOUT, Reply, Session, SessionHealth, Ticket};
use crate::transport::{AsyncStream, connect_on_same_host, is_folder_address, tls_channel};

/// How often the task wakes the session while nothing happens.
const WAKE_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum bytes of one read.
const READ_BYTES: usize = 16 << 10;

/// How long a closed client tries to end the session at the cluster.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

pub(super) type ReplyTx = oneshot::Sender<Result<Reply, Error>>;

/// The commands of clients to their task.
#[derive(Debug)]
pub(super) enum Command {
    Call(Ticket, NewCall, ReplyTx),
    Query(Ticket, Query, ReplyTx),
    /// Abandons the call if its timeout has passed. Otherwise replies with the time left.
    TimeOut(Ticket, Instant, Duration, oneshot::Sender<Duration>),
    /// The caller no longer waits. Contains the result, if it arrived just before.
    Abandon(Ticket, Option<Result<Reply, Error>>),
    Health(oneshot::Sender<SessionHealth>),
    Close,
}

/// Starts the task. Returns the sender of its commands, and the ledger of its session.
pub(super) fn spawn(
    session: Session,
    bootstrap: Bootstrap,
) -> (mpsc::UnboundedSender<Command>, LedgerHandle) {
    let (commands_tx, commands_rx) = mpsc::unbounded_channel();
    let (names_tx, names_rx) = mpsc::unbounded_channel();
    let clock_start = Instant::now();
    let ledger_handle =
        LedgerHandle::new(Arc::clone(session.shared_ledger()), clock_start.into_std());
    let driver = Driver { session, replies: HashMap::new(), names_tx, clock_start, close_by: None };
    ::tokio::spawn(driver.run(bootstrap, commands_rx, names_rx));
    (commands_tx, ledger_handle)
}

/// The task that owns a session.
struct Driver {
    session: Session,
    replies: HashMap<Ticket, ReplyTx>,
    names_tx: mpsc::UnboundedSender<LookUpResult>,
    clock_start: Instant,
    /// The latest time to close, once the client was closed.
    close_by: Option<Duration>,
}

/// The connection to a replica.
enum Socket {
    Closed,
    Connecting(Pin<Box<dyn Future<Output = ConnectResult> + Send>>),
    /// The channel decrypts `arrived` into `inbox`.
    Open {
        link: u64,
        stream: AsyncStream,
        channel: Channel,
        arrived: Vec<u8>,
        inbox: BytesMut,
    },
}

type ConnectResult = io::Result<(AsyncStream, Channel)>;

/// The index of a name in the bootstrap, and its addresses.
type LookUpResult = (usize, Result<Vec<SocketAddr>, String>);

/// What happens to the socket.
enum SocketEvent {
    Connected(ConnectResult),
    Read(io::Result<usize>),
    Writable,
}

impl Driver {
    async fn run(
        mut self,
        bootstrap: Bootstrap,
        mut commands_rx: mpsc::UnboundedReceiver<Command>,
        mut names_rx: mpsc::UnboundedReceiver<LookUpResult>,
    ) {
        let mut socket = Socket::Closed;
        let mut timer = pin!(sleep(WAKE_INTERVAL));
        while !self.may_close() {
            if let Some(at) = self.drive(&mut socket, &bootstrap)
                && self.clock_start + at < timer.deadline()
            {
                timer.as_mut().reset(self.clock_start + at);
            }
            let wants_to_write = !self.session.output().is_empty();
            ::tokio::select! {
                command = commands_rx.recv(), if self.close_by.is_none() => {
                    // All clones of the client were dropped.
                    self.execute(command.unwrap_or(Command::Close));
                    while self.close_by.is_none()
                        && let Ok(command) = commands_rx.try_recv()
                    {
                        self.execute(command);
                    }
                }
                event = socket.event(wants_to_write) => self.process(event, &mut socket),
                Some((nth, found)) = names_rx.recv() => self.session.name_looked_up(nth, found),
                () = timer.as_mut() => {
                    self.session.wake(self.clock_start.elapsed());
                    timer.as_mut().reset(Instant::now() + WAKE_INTERVAL);
                }
            }
        }
        self.close(socket).await;
    }

    /// Returns whether the client was closed, and has released everything or reached its time
    /// limit.
    fn may_close(&self) -> bool {
        match self.close_by {
            None => false,
            Some(by) => !self.session.is_releasing() || self.clock_start.elapsed() >= by,
        }
    }

    fn execute(&mut self, command: Command) {
        let now = self.clock_start.elapsed();
        match command {
            Command::Call(ticket, new_call, reply_tx) => {
                self.replies.insert(ticket, reply_tx);
                self.session.call(now, ticket, new_call);
            }
            Command::Query(ticket, query, reply_tx) => {
                self.replies.insert(ticket, reply_tx);
                self.session.query(now, ticket, query);
            }
            Command::TimeOut(ticket, start, timeout, left_tx) => {
                let start = start.saturating_duration_since(self.clock_start);
                // Without an entry in `replies`, the reply was just sent.
                if !self.replies.contains_key(&ticket) {
                    return;
                }
                match self.session.check_timeout(now, ticket, start, timeout) {
                    // If the caller no longer waits, it has abandoned the call.
                    Ok(at) => drop(left_tx.send(at.saturating_sub(now))),
                    Err(error) => {
                        if let Some(reply_tx) = self.replies.remove(&ticket) {
                            drop(reply_tx.send(Err(error)));
                        }
                    }
                }
            }
            Command::Abandon(ticket, None) => {
                self.replies.remove(&ticket);
                self.session.abandon(now, ticket);
            }
            Command::Abandon(_, Some(reply)) => self.session.release_undelivered(now, reply),
            Command::Health(health_tx) => {
                // The caller may no longer wait.
                health_tx.send(self.session.health(now)).ok();
            }
            Command::Close => {
                self.session.cancel_takes(now);
                self.close_by = Some(now + RELEASE_TIMEOUT);
            }
        }
    }

    fn process(&mut self, event: SocketEvent, socket: &mut Socket) {
        let now = self.clock_start.elapsed();
        match event {
            SocketEvent::Connected(Ok((stream, channel))) => {
                self.session.connected(now);
                let link = self.session.link_number();
                *socket = Socket::Open {
                    link,
                    stream,
                    channel,
                    arrived: vec![0; READ_BYTES],
                    inbox: BytesMut::new(),
                };
            }
            SocketEvent::Connected(Err(error)) => {
                *socket = Socket::Closed;
                self.session.connect_failed(now, &error);
            }
            SocketEvent::Read(Ok(0)) => {
                self.session.connection_lost(now, "it closed the connection".into());
            }
            SocketEvent::Read(Ok(bytes)) => {
                if let Socket::Open { channel, arrived, inbox, .. } = socket {
                    match channel.receive(arrived.split_at(bytes).0, inbox) {
                        Ok(()) => self.session.received(now, inbox),
                        Err(error) => self.session.channel_failed(now, &error),
                    }
                }
            }
            SocketEvent::Read(Err(error)) => self.session.connection_lost(now, error.to_string()),
            SocketEvent::Writable => {}
        }
    }

    /// Carries out what the session wants: writes its output, closes a connection that it has left,
    /// delivers replies, and connects. Returns when to wake the session next.
    fn drive(&mut self, socket: &mut Socket, bootstrap: &Bootstrap) -> Option<Duration> {
        let now = self.clock_start.elapsed();
        if let Socket::Open { link, stream, channel, .. } = socket {
            self.session.write(now, *link, channel, |bytes| stream.writer.try_write(bytes));
        }
        if matches!(socket, Socket::Open { link, .. } if *link != self.session.link_number()) {
            *socket = Socket::Closed;
        }
        self.deliver_results(now);
        if !matches!(socket, Socket::Closed) {
            return self.session.wake_at();
        }
        loop {
            match self.session.dial(now) {
                Dial::LookUp => self.look_up(bootstrap),
                Dial::Connect { address, within } => {
                    let connecting = connect(address, bootstrap.clone(), within);
                    *socket = Socket::Connecting(Box::pin(connecting));
                    return self.session.wake_at();
                }
                Dial::WaitUntil(at) => return self.session.wake_at().into_iter().chain([at]).min(),
                Dial::Idle => return self.session.wake_at(),
            }
        }
    }

    fn deliver_results(&mut self, now: Duration) {
        while let Some((ticket, result)) = self.session.next_result() {
            if let Some(reply_tx) = self.replies.remove(&ticket)
                && let Err(reply) = reply_tx.send(result)
            {
                // The caller no longer waits, so it did not receive the reply.
                self.session.release_undelivered(now, reply);
            }
        }
    }

    /// Starts to look up the names of the bootstrap. This happens in threads: a blocking task would
    /// delay the end of the runtime.
    fn look_up(&self, bootstrap: &Bootstrap) {
        let names_tx = self.names_tx.clone();
        names::look_up_all(bootstrap, &move |nth, found| {
            // The client may be closed.
            drop(names_tx.send((nth, found)));
        });
    }

    /// Ends the session, and notifies the cluster if that is possible in a short time.
    async fn close(mut self, socket: Socket) {
        self.session.close();
        self.deliver_results(self.clock_start.elapsed());
        let Socket::Open { link, stream, mut channel, .. } = socket else { return };
        let write_all = async {
            let mut is_blocked = true;
            while is_blocked && stream.writer.writable().await.is_ok() {
                let now = self.clock_start.elapsed();
                is_blocked = self
                    .session
                    .write(now, link, &mut channel, |bytes| stream.writer.try_write(bytes));
            }
        };
        // Without this message, the cluster expires the session later.
        drop(timeout(CLOSE_TIMEOUT, write_all).await);
    }
}

impl Socket {
    async fn event(&mut self, wants_to_write: bool) -> SocketEvent {
        match self {
            Self::Closed => std::future::pending().await,
            Self::Connecting(connecting) => SocketEvent::Connected(connecting.await),
            Self::Open { stream, channel, arrived, .. } => {
                let wants_to_write = wants_to_write || channel.has_output();
                let AsyncStream { reader, writer } = stream;
                ::tokio::select! {
                    read = reader.read(arrived) => SocketEvent::Read(read),
                    _ = writer.writable(), if wants_to_write => SocketEvent::Writable,
                }
            }
        }
    }
}

/// Opens a connection to one replica. The program `concoord` uses this, too.
#[doc(hidden)]
pub async fn connect(address: Address, bootstrap: Bootstrap, within: Duration) -> ConnectResult {
    if let Some(local) = &bootstrap.local {
        return Ok((local.connect()?.into(), Channel::unix_client(None)));
    }
    let credentials = bootstrap.credentials();
    let address = resolve(&address, within).await?;
    match connect_on_same_host(address, bootstrap.folder(), credentials) {
        Ok((stream, channel)) => Ok((AsyncStream::of_unix_socket(stream)?, channel)),
        Err(error) if is_folder_address(address) => Err(error),
        Err(_) => Ok((connect_by_tcp(address, within).await?.into(), tls_channel(credentials)?)),
    }
}

/// Resolves an advertised address without blocking. The program `concoord` uses this, too.
#[doc(hidden)]
pub async fn resolve(address: &Address, within: Duration) -> io::Result<SocketAddr> {
    let (result_tx, result_rx) = oneshot::channel();
    names::start_resolving(address, move |result| drop(result_tx.send(result)))?;
    timeout(within, result_rx).await?.map_err(io::Error::other)?
}

async fn connect_by_tcp(address: SocketAddr, within: Duration) -> io::Result<TcpStream> {
    match timeout(within, TcpStream::connect(address)).await {
        // If no server listens at a port of the ephemeral range, a socket can connect to itself.
        Ok(Ok(stream)) if stream.local_addr().is_ok_and(|own| own == address) => {
            Err(io::ErrorKind::ConnectionRefused.into())
        }
        Ok(Ok(stream)) => stream.set_nodelay(true).map(|()| stream),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}
