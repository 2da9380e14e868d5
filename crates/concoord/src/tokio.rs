//! The asynchronous client, for tokio.
//!
//! One task owns the session and the socket (`async_driver.rs`). Clients and their clones send
//! commands to it.

mod async_driver;
mod async_events;
mod async_finding;
mod async_indexes;
mod async_resource;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ::tokio::sync::{mpsc, oneshot};
use ::tokio::time::{Instant, sleep, timeout};
use concoord_protocol::call::{IdempotencyKey, Origin, Refusal};
use concoord_protocol::operation::Operation;
use concoord_protocol::quota::QuotaStatus;

use self::async_driver::{Command, ReplyTx};
#[doc(hidden)]
pub use self::async_driver::{connect, resolve};
pub use self::async_events::Events;
pub use self::async_finding::Objects;
pub use self::async_resource::{Resource, ResourceGuard};
use crate::bootstrap::Bootstrap;
use crate::names;
use crate::resource::LedgerHandle;
use crate::route::Route;
use crate::session::{NewCall, Query, Reply, Session, SessionHealth, Ticket};
use crate::{
    Arguments, CallOptions, Error, Interface, Options, Status, Value, WarnedResult, reply,
};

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
        let (commands_tx, ledger_handle) = async_driver::spawn(session, bootstrap);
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
        self.call_warned(None, call_options, method, arguments, timeout).await.result
    }

    /// Calls a method at most once for each idempotency key.
    ///
    /// If a client with the same name has used `key` within the last ten minutes, this waits for
    /// that first call and returns its outcome. Read-only methods ignore the key.
    ///
    /// # Errors
    /// See [`Error`]. [`Refusal::Repeated`] if the first call has not ended within `timeout`.
    /// [`Error::is_overloaded`] concerns only this attempt, so repeat it with the same key.
    pub async fn call_once(
        &self,
        key: &str,
        call_options: &CallOptions,
        method: &str,
        arguments: &Arguments,
        timeout: Duration,
    ) -> Result<Value, Error> {
        self.call_warned(Some(key), call_options, method, arguments, timeout).await.result
    }

    /// Like [`Client::call_as`], or like [`Client::call_once`] with a `key`. It also returns the warnings
    /// of the call.
    pub async fn call_warned(
        &self,
        key: Option<&str>,
        call_options: &CallOptions,
        method: &str,
        arguments: &Arguments,
        timeout: Duration,
    ) -> WarnedResult {
        const REPEATED: Result<Value, Error> = Err(Error::Refusal(Refusal::Repeated));
        let start = Instant::now();
        let idempotency_key = key.map(IdempotencyKey::new);
        // Objects see all tasks as one caller.
        let mut outcome = match self.options.new_call(call_options.clone(), 0, method, arguments) {
            Ok(new_call) => self.send(NewCall { idempotency_key, ..new_call }, timeout).await,
            Err(error) => return WarnedResult::of(Err(error)),
        };
        while outcome.result == REPEATED && start.elapsed() < timeout {
            let method = Operation::GetOutcome.method().into();
            let read = NewCall { idempotency_key, method, ..NewCall::default() };
            outcome = self.send(read, timeout).await;
            if outcome.result == REPEATED
                || outcome.result.as_ref().is_err_and(Error::is_overloaded)
            {
                outcome.result = REPEATED;
                sleep(OUTCOME_INTERVAL).await;
            }
        }
        outcome
    }

    async fn send(&self, new_call: NewCall, timeout: Duration) -> WarnedResult {
        let make = |ticket, reply_tx| Command::Call(ticket, new_call, reply_tx);
        WarnedResult::of(self.wait_for(make, timeout).await)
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

    /// Returns the quotas and the usage. The gateway uses this.
    #[doc(hidden)]
    pub async fn quotas(&self) -> Result<Option<QuotaStatus>, Error> {
        reply::quotas(self.query(Query::Quotas).await?)
    }

    /// Returns what the worker of the replica does.
    ///
    /// # Errors
    /// If no replica answers in time, or the token may not read all objects.
    #[doc(hidden)]
    pub async fn activity(&self) -> Result<concoord_protocol::activity::Activity, Error> {
        reply::activity(self.query(Query::Activity).await?)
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
        let mut left = crate::session::first_check(within);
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

#[cfg(test)]
mod tests;
