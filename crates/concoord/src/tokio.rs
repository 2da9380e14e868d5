//! The asynchronous client, for tokio.
//!
//! One task owns the session and the socket. Clients and their clones send commands to it.

mod async_events;
mod async_finding;
mod async_resource;

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ::tokio::io::AsyncReadExt;
use ::tokio::net::TcpStream;
use ::tokio::sync::{mpsc, oneshot};
use ::tokio::time::{Instant, sleep, timeout};
use bytes::BytesMut;
use concoord_auth::Channel;
use concoord_protocol::address::Address;
use concoord_protocol::call::{IdempotencyKey, Origin, Refusal};
use concoord_protocol::operation::Operation;
use concoord_protocol::quota::QuotaStatus;

pub use self::async_events::Events;
pub use self::async_finding::Objects;
pub use self::async_resource::{Resource, ResourceGuard};
use crate::bootstrap::Bootstrap;
use crate::names;
use crate::resource::LedgerHandle;
use crate::route::{Dial, Route};
use crate::session::{NewCall, Query, RELEASE_TIMEOUT, Reply, Session, SessionHealth, Ticket};
use crate::transport::{AsyncStream, connect_on_same_host, tls_channel};
use crate::{Arguments, CallOptions, Error, Interface, Options, Status, Value, reply};

/// How often the task wakes the session while nothing happens.
const WAKE_INTERVAL: Duration = Duration::from_millis(250);

/// Minimum buffer space for a read.
const READ_BYTES: usize = 16 << 10;

/// How long [`Client::close`] tries to end the session at the cluster.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// How often [`Client::call_once`] asks whether the first call with its key has ended.
const OUTCOME_INTERVAL: Duration = Duration::from_millis(100);

/// An asynchronous client of a replicated object. Its clones share one session.
///
/// ```no_run
/// # async fn example() -> Result<(), concoord::Error> {
/// use concoord::{Arguments, Options, tokio::Client};
///
/// let client = Client::connect("127.0.0.1:14000", Options::default()).await?;
/// client.call("increment", &Arguments::default()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    commands_tx: mpsc::UnboundedSender<Command>,
    tickets: Arc<AtomicU64>,
    pub(crate) options: Options,
    ledger_handle: LedgerHandle,
}

type ReplyTx = oneshot::Sender<Result<Reply, Error>>;

/// The commands of clients to their task.
#[derive(Debug)]
enum Command {
    Call(Ticket, NewCall, ReplyTx),
    Query(Ticket, Query, ReplyTx),
    /// Abandons the call if its timeout has passed. Otherwise replies with the time left.
    TimeOut(Ticket, Instant, Duration, oneshot::Sender<Duration>),
    /// The caller no longer waits. Contains the result, if it arrived just before.
    Abandon(Ticket, Option<Result<Reply, Error>>),
    Health(oneshot::Sender<SessionHealth>),
    Close,
}

impl Client {
    /// Connects to the first replica that accepts the client. [`crate::Client::connect`] describes
    /// `bootstrap`.
    ///
    /// # Errors
    /// [`Error::Bootstrap`], [`Error::Unreachable`], [`Error::Refused`], [`Error::Denied`].
    pub async fn connect(bootstrap: &str, options: Options) -> Result<Self, Error> {
        Self::connect_to(bootstrap.parse()?, options).await
    }

    /// Like [`Client::connect`], with a parsed bootstrap. The crate `concoord-server` uses this.
    #[doc(hidden)]
    pub async fn connect_to(bootstrap: Bootstrap, options: Options) -> Result<Self, Error> {
        let session = Session::new(bootstrap.clone(), options.class.clone());
        Self::start(session, bootstrap, options).await
    }

    /// Connects on behalf of another program. Lists of lock holders show its `origin`.
    ///
    /// # Errors
    /// As for [`Client::connect`].
    pub async fn connect_for(
        origin: Origin,
        bootstrap: Bootstrap,
        options: Options,
    ) -> Result<Self, Error> {
        let mut session = Session::new(bootstrap.clone(), options.class.clone());
        session.set_origin(origin);
        Self::start(session, bootstrap, options).await
    }

    async fn start(
        session: Session,
        bootstrap: Bootstrap,
        options: Options,
    ) -> Result<Self, Error> {
        let (commands_tx, commands_rx) = mpsc::unbounded_channel();
        let (names_tx, names_rx) = mpsc::unbounded_channel();
        let clock_start = Instant::now();
        let ledger_handle =
            LedgerHandle::new(Arc::clone(session.shared_ledger()), clock_start.into_std());
        let driver =
            Driver { session, replies: HashMap::new(), names_tx, clock_start, close_by: None };
        ::tokio::spawn(driver.run(bootstrap, commands_rx, names_rx));
        let client = Self { commands_tx, tickets: Arc::default(), options, ledger_handle };
        client.query(Query::Ready).await?;
        Ok(client)
    }

    /// Calls a method, with the timeout of the client's options.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn call(&self, method: &str, arguments: &Arguments) -> Result<Value, Error> {
        self.call_with(method, arguments, self.options.timeout).await
    }

    /// Calls a method with this timeout. If the future is dropped, the call may still run, once.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn call_with(
        &self,
        method: &str,
        arguments: &Arguments,
        timeout: Duration,
    ) -> Result<Value, Error> {
        self.call_as(&CallOptions::default(), method, arguments, timeout).await
    }

    /// Calls a method with options.
    ///
    /// If the future is dropped or the timeout passes, a call that waits at its object is
    /// cancelled. It will not acquire anything later. If [`CallOptions::thread`] is `None`, objects
    /// see all tasks as one caller.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn call_as(
        &self,
        call_options: &CallOptions,
        method: &str,
        arguments: &Arguments,
        timeout: Duration,
    ) -> Result<Value, Error> {
        // Objects see all tasks as one caller.
        let new_call = self.options.new_call(call_options.clone(), 0, method, arguments)?;
        self.send(new_call, timeout).await
    }

    /// Calls a method at most once for each idempotency key.
    ///
    /// If a client with the same name has used `key` within the last ten minutes, this waits for
    /// that first call and returns its outcome. Read-only methods ignore the key.
    ///
    /// # Errors
    /// See [`Error`]. [`Refusal::Repeated`] if the first call has not ended within `timeout`.
    pub async fn call_once(
        &self,
        key: &str,
        call_options: &CallOptions,
        method: &str,
        arguments: &Arguments,
        timeout: Duration,
    ) -> Result<Value, Error> {
        const REPEATED: Result<Value, Error> = Err(Error::Refusal(Refusal::Repeated));
        let start = Instant::now();
        let idempotency_key = Some(IdempotencyKey::new(key));
        let new_call = self.options.new_call(call_options.clone(), 0, method, arguments)?;
        let mut outcome = self.send(NewCall { idempotency_key, ..new_call }, timeout).await;
        let read = NewCall {
            idempotency_key,
            method: Operation::GetOutcome.method().into(),
            ..NewCall::default()
        };
        while outcome == REPEATED && start.elapsed() < timeout {
            outcome = self.send(read.clone(), timeout).await;
            if outcome == REPEATED {
                sleep(OUTCOME_INTERVAL).await;
            }
        }
        outcome
    }

    async fn send(&self, new_call: NewCall, timeout: Duration) -> Result<Value, Error> {
        let make = |ticket, reply_tx| Command::Call(ticket, new_call, reply_tx);
        reply::value(self.wait_for(make, timeout).await?)
    }

    /// Returns the methods of the object.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn interface(&self) -> Result<Interface, Error> {
        reply::interface(self.query(Query::Interface).await?)
    }

    /// Returns the status of the replica that this client is connected to.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self) -> Result<Status, Error> {
        reply::status(self.query(Query::Status).await?)
    }

    /// Returns the quotas and the usage. The cluster must have version 2. The gateway uses this.
    #[doc(hidden)]
    pub async fn quotas(&self) -> Result<Option<QuotaStatus>, Error> {
        reply::quotas(self.query(Query::Quotas).await?)
    }

    /// Returns the health of the session; `None` once the client is closed.
    pub async fn health(&self) -> Option<SessionHealth> {
        let (health_tx, health_rx) = oneshot::channel();
        self.commands_tx.send(Command::Health(health_tx)).ok()?;
        health_rx.await.ok()
    }

    /// Ends the session and closes the connection, for all clones. Open calls fail with
    /// [`Error::SessionExpired`], later calls with [`Error::Closed`]. Dropping the last clone does
    /// the same without waiting.
    pub async fn close(&self) {
        if self.commands_tx.send(Command::Close).is_ok() {
            self.commands_tx.closed().await;
        }
    }

    async fn query(&self, query: Query) -> Result<Reply, Error> {
        let timeout = self.options.timeout;
        self.wait_for(|ticket, reply_tx| Command::Query(ticket, query, reply_tx), timeout).await
    }

    async fn wait_for(
        &self,
        make: impl FnOnce(Ticket, ReplyTx) -> Command,
        within: Duration,
    ) -> Result<Reply, Error> {
        let ticket = Ticket(self.tickets.fetch_add(1, Ordering::Relaxed));
        let (reply_tx, reply_rx) = oneshot::channel();
        let commands_tx = &self.commands_tx;
        let mut request = PendingRequest { commands_tx, ticket, reply_rx, is_over: false };
        request.send(make(ticket, reply_tx))?;
        let start = Instant::now();
        let mut left = within;
        let reply = loop {
            if let Ok(reply) = timeout(left, &mut request.reply_rx).await {
                break reply;
            }
            // Only the task knows whether the call is parked. Then its timeout may not run.
            let (left_tx, left_rx) = oneshot::channel();
            request.send(Command::TimeOut(ticket, start, within, left_tx))?;
            match left_rx.await {
                Ok(more) => left = more,
                // The task has sent the reply, or the error.
                Err(_) => break (&mut request.reply_rx).await,
            }
        };
        request.is_over = true;
        // The task answers all commands that it has received. It has ended before it received this
        // one.
        reply.unwrap_or(Err(Error::Closed))
    }
}

/// A call or query that a future waits for. If the future is dropped, the call is abandoned.
struct PendingRequest<'a> {
    commands_tx: &'a mpsc::UnboundedSender<Command>,
    ticket: Ticket,
    reply_rx: oneshot::Receiver<Result<Reply, Error>>,
    is_over: bool,
}

impl PendingRequest<'_> {
    fn send(&self, command: Command) -> Result<(), Error> {
        self.commands_tx.send(command).map_err(|_| Error::Closed)
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            // The reply may have arrived just now. Return it, so that the task can release what the
            // call acquired.
            self.reply_rx.close();
            let reply = self.reply_rx.try_recv().ok();
            // If the task has ended, the end of the session has released everything.
            drop(self.send(Command::Abandon(self.ticket, reply)));
        }
    }
}

/// Returns the status of the replica at the address of `bootstrap`, as [`crate::status_of`] does.
///
/// # Errors
/// As for [`Client::connect`].
pub async fn status_of(bootstrap: Bootstrap, timeout: Duration) -> Result<Status, Error> {
    let mut session = Session::new(bootstrap.clone(), None);
    session.set_bootstrap_only();
    let options = Options { timeout, ..Options::default() };
    Client::start(session, bootstrap, options).await?.status().await
}

/// Looks up all names at the same time, and returns all addresses, as [`Bootstrap::look_up`] does.
///
/// # Errors
/// [`Error::Unreachable`] if no address was found within `within`.
pub async fn look_up(bootstrap: &Bootstrap, within: Duration) -> Result<Vec<SocketAddr>, Error> {
    let (names_tx, mut names_rx) = mpsc::unbounded_channel();
    names::look_up_all(bootstrap, &move |nth, found| {
        // The receiver is gone after the timeout.
        drop(names_tx.send((nth, found)));
    });
    let mut route = Route::looking_up(bootstrap.clone());
    let receive_all = async {
        while let Some((nth, found)) = names_rx.recv().await {
            route.name_looked_up(nth, found);
        }
    };
    // If the timeout passes, use the addresses that were found until then.
    drop(timeout(within, receive_all).await);
    route.into_addresses(within)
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
        arrived: BytesMut,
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
                    arrived: BytesMut::new(),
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
            SocketEvent::Read(Ok(_)) => {
                if let Socket::Open { channel, arrived, inbox, .. } = socket {
                    match channel.receive(arrived, inbox) {
                        Ok(()) => self.session.received(now, inbox),
                        Err(error) => self.session.channel_failed(now, &error),
                    }
                    arrived.clear();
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
                arrived.reserve(READ_BYTES);
                let AsyncStream { reader, writer } = stream;
                ::tokio::select! {
                    read = reader.read_buf(arrived) => SocketEvent::Read(read),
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
    match connect_on_same_host(address, credentials) {
        Ok((stream, channel)) => Ok((TcpStream::from_std(stream)?.into(), channel)),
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

#[cfg(test)]
mod tests;
