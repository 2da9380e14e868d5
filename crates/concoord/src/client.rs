//! The blocking client: threads and a socket around a [`Session`].
//!
//! The threads that call share one socket. Each thread writes its own calls to it. Of the threads
//! that wait for replies, one reads for all. When that thread has its own reply, it wakes another
//! one to read. So a single call costs one write and one read, and wakes no other thread.
//!
//! An I/O thread (`io_thread.rs`) does the rest: it connects, sends keep-alives, and reads while no
//! other thread waits.

mod completion_queue;
mod io_thread;
mod shared;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use concoord_protocol::call::{Guard, ObjectName};
use concoord_protocol::history_query::HistoryStatus;
use concoord_protocol::interface::Interface;
use concoord_protocol::message::Status;

pub use self::completion_queue::{Completion, CompletionQueue, PreparedCall, StartedCall};
use self::shared::Shared;
use crate::bootstrap::Bootstrap;
use crate::reply::{self, ReleasableReply};
use crate::session::{
    Creation, Ledger, NewCall, Query, ReleaseOnCancel, Reply, Session, SessionHealth, Ticket,
};
use crate::{Arguments, Error, Value, request};

/// The options of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// How long a call may take, including the time to connect.
    pub timeout: Duration,
    /// The class of the object; `None` for the class that the cluster was started with.
    pub class: Option<String>,
    /// The name of the object. An empty name means the default object of the class.
    pub name: String,
}

/// The options of a single call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallOptions {
    /// The object to call; `None` for the object of the client's options.
    pub object: Option<ObjectName>,
    /// The caller, as objects see it: a number for each thread or task. `None` for the current
    /// thread.
    pub thread: Option<u64>,
    /// A lock and its fencing token. If the lock is no longer held under this token when the call
    /// runs, the cluster refuses the call with [`Refusal::Fenced`](crate::Refusal::Fenced).
    pub guard: Option<Guard>,
    /// The call that releases what this call acquired, if its caller stops waiting.
    pub release_on_cancel: Option<ReleaseOnCancel>,
    /// The arguments of the object. The session creates the object with them before its first call
    /// in each cluster, unless the object exists.
    pub creation: Option<Creation>,
    /// Run the call even if its caller stops waiting before it is sent, as long as the session
    /// exists. Releases need this.
    pub runs_if_abandoned: bool,
    /// Record in the session's ledger what the call acquires or releases. The ledger then sets
    /// `release_on_cancel` and `guard`. See [`Resource`](crate::Resource).
    pub updates_ledger: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { timeout: Duration::from_secs(60), class: None, name: String::new() }
    }
}

impl Options {
    /// Returns the object of the client. An empty class means the default one of the cluster.
    fn object(&self) -> ObjectName {
        ObjectName { class: self.class.clone().unwrap_or_default(), name: self.name.clone() }
    }

    /// Encodes a call. Its caller is `thread`, unless `call_options` name another one.
    pub(crate) fn new_call(
        &self,
        call_options: CallOptions,
        thread: u64,
        method: &str,
        arguments: &Arguments,
    ) -> Result<NewCall, Error> {
        let arguments = request::encode(method, arguments, self.class.as_deref())?;
        Ok(self.encoded_call(call_options, thread, method, arguments))
    }

    fn encoded_call(
        &self,
        call_options: CallOptions,
        thread: u64,
        method: &str,
        arguments: Bytes,
    ) -> NewCall {
        NewCall {
            object: call_options.object.unwrap_or_else(|| self.object()),
            thread: call_options.thread.unwrap_or(thread),
            guard: call_options.guard.map(Box::new),
            release_on_cancel: call_options.release_on_cancel,
            creation: call_options.creation,
            runs_if_abandoned: call_options.runs_if_abandoned,
            updates_ledger: call_options.updates_ledger,
            method: method.to_owned(),
            arguments,
            ..NewCall::default()
        }
    }
}

/// A client of a replicated object. All threads of a process can share it.
///
/// A forked process gets its own connection and session at its first call.
#[derive(Debug)]
pub struct Client {
    bootstrap: Bootstrap,
    options: Options,
    process: fn() -> u32,
    process_state: ProcessState,
}

/// Returns the status of the replica at `"host:port"`. For a domain name, this is the first replica
/// that answers.
///
/// Unlike [`Client::status`], this never moves to the leader.
///
/// # Errors
/// See [`Error`].
pub fn status_of(address: &str, timeout: Duration) -> Result<Status, Error> {
    Client::of_replica(address, Options { timeout, ..Options::default() })?.status()
}

/// The state of the client in one process. A forked child may find mutexes of its parent locked for
/// ever. So it does not use the state of its parent, and creates its own.
#[derive(Debug)]
struct ProcessState {
    process: u32,
    shared: Arc<Shared>,
    next: OnceLock<Box<Self>>,
}

impl Client {
    /// Connects to the first replica that accepts the client.
    ///
    /// `bootstrap` contains addresses and domain names of replicas:
    /// `"127.0.0.1:14000, example.com"`.
    ///
    /// - The default port is 14000.
    /// - A domain name without a port is looked up as SRV records at `_concoord._tcp.<name>`. If
    ///   there are none, its addresses are used.
    /// - Names are looked up again when a connection is lost.
    /// - `?dns=ADDRESS:PORT` at the end names the DNS server to ask, as does the environment
    ///   variable `CONCOORD_DNS`. The default is the configuration of this host.
    /// - `?key=FILE` names the file with the client's token or the cluster key, as does the variable
    ///   `CONCOORD_KEY_FILE`. The default is `~/.config/concoord/keys`. Join two options by `&`,
    ///   and write `&&` for an `&` in the path.
    ///
    /// # Errors
    /// [`Error::Bootstrap`], [`Error::Unreachable`], [`Error::Refused`], [`Error::Denied`].
    pub fn connect(bootstrap: &str, options: Options) -> Result<Self, Error> {
        Self::connect_with(bootstrap, options, &mut || false)
    }

    /// Like [`Client::connect`], but stops waiting when `interrupted` returns true; see
    /// [`Client::call_with`].
    ///
    /// # Errors
    /// As [`Client::connect`], and [`Error::Interrupted`].
    pub fn connect_with(
        bootstrap: &str,
        options: Options,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> Result<Self, Error> {
        Self::connect_in(std::process::id, bootstrap, options, interrupted)
    }

    /// Returns a client that connects at its first call.
    ///
    /// # Errors
    /// [`Error::Bootstrap`].
    pub fn lazy(bootstrap: &str, options: Options) -> Result<Self, Error> {
        Self::new(std::process::id, bootstrap, options)
    }

    /// Like [`Client::lazy`], but the client never moves to the leader or another replica. Use it to
    /// read the [history](crate::history) of one replica.
    ///
    /// # Errors
    /// [`Error::Bootstrap`].
    pub fn of_replica(address: &str, options: Options) -> Result<Self, Error> {
        Ok(Self::lazy(address, options)?.staying())
    }

    /// Makes a client that has not connected yet use only the addresses of its bootstrap.
    pub(crate) fn staying(self) -> Self {
        self.shared().lock().session.set_bootstrap_only();
        self
    }

    fn new(process: fn() -> u32, bootstrap: &str, options: Options) -> Result<Self, Error> {
        Ok(Self::in_process(process, bootstrap.parse()?, options))
    }

    /// Like [`Client::lazy`], with a parsed bootstrap. The crate `concoord-server` uses this.
    #[doc(hidden)]
    #[must_use]
    pub fn of(bootstrap: Bootstrap, options: Options) -> Self {
        Self::in_process(std::process::id, bootstrap, options)
    }

    fn in_process(process: fn() -> u32, bootstrap: Bootstrap, options: Options) -> Self {
        let session = Session::new(bootstrap.clone(), options.class.clone());
        let process_state = ProcessState::new(process(), session);
        Self { bootstrap, options, process, process_state }
    }

    fn connect_in(
        process: fn() -> u32,
        bootstrap: &str,
        options: Options,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> Result<Self, Error> {
        let client = Self::new(process, bootstrap, options)?;
        client.wait_until_connected(interrupted)?;
        Ok(client)
    }

    /// Connects a lazy client now.
    ///
    /// # Errors
    /// As [`Client::connect_with`].
    #[doc(hidden)]
    pub fn wait_until_connected(&self, interrupted: &mut dyn FnMut() -> bool) -> Result<(), Error> {
        self.query(Query::Ready, self.options.timeout, interrupted).map(drop)
    }

    /// Calls a method, with the timeout of the client's options.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn call(&self, method: &str, arguments: &Arguments) -> Result<Value, Error> {
        self.call_with(method, arguments, self.options.timeout, &mut || false)
    }

    /// Calls a method with this timeout.
    ///
    /// The client calls `interrupted` at least every 50 ms, without holding a lock. If it returns
    /// true, the client stops waiting. The call may still run, once.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn call_with(
        &self,
        method: &str,
        arguments: &Arguments,
        timeout: Duration,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> Result<Value, Error> {
        self.call_as(&CallOptions::default(), method, arguments, timeout, interrupted)
    }

    /// Calls a method with options. If the caller stops waiting, because of an interrupt or the
    /// timeout, a call that waits at its object is cancelled. It will not acquire anything later.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn call_as(
        &self,
        call_options: &CallOptions,
        method: &str,
        arguments: &Arguments,
        timeout: Duration,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> Result<Value, Error> {
        self.call_releasable(call_options, method, arguments, timeout, interrupted).0
    }

    /// Like [`Client::call_as`], and also returns the warnings of the call.
    pub fn call_warned(
        &self,
        call_options: &CallOptions,
        method: &str,
        arguments: &Arguments,
        timeout: Duration,
    ) -> crate::WarnedResult {
        let prepared = self.prepare(call_options.clone(), method, arguments, timeout);
        crate::WarnedResult::of(prepared.and_then(|it| self.reply_to(it, &mut || false)))
    }

    /// Like [`Client::call_as`], for a caller that may fail to deliver the result. It can then pass
    /// the second value to [`Client::release_undelivered`].
    pub fn call_releasable(
        &self,
        call_options: &CallOptions,
        method: &str,
        arguments: &Arguments,
        timeout: Duration,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> (Result<Value, Error>, Option<ReleasableReply>) {
        match self.prepare(call_options.clone(), method, arguments, timeout) {
            Ok(prepared) => reply::releasable(self.reply_to(prepared, interrupted)),
            Err(error) => (Err(error), None),
        }
    }

    /// Releases what a call acquired whose result could not be delivered: releases the lock, or
    /// puts back the item.
    pub fn release_undelivered(&self, reply: ReleasableReply) {
        self.release_reply(Ok(reply.0));
    }

    fn release_reply(&self, reply: Result<Reply, Error>) {
        let shared = self.shared();
        let mut state = shared.lock();
        let now = shared.now();
        state.session.release_undelivered(now, reply);
        shared.drive(&mut state, now);
    }

    /// Sends a call without waiting for the reply; [`PendingCall::wait`] does that.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn start(
        &self,
        call_options: &CallOptions,
        method: &str,
        arguments: &Arguments,
    ) -> Result<PendingCall, Error> {
        let new_call =
            self.options.new_call(call_options.clone(), thread_number(), method, arguments)?;
        let shared = Arc::clone(self.shared());
        let (state, ticket, start) = shared.start(&self.bootstrap, |session, now, ticket| {
            session.call(now, ticket, new_call);
        })?;
        drop(state);
        Ok(PendingCall { shared, ticket, start, is_over: false })
    }

    /// Returns the health of the session.
    #[must_use]
    pub fn health(&self) -> SessionHealth {
        let shared = self.shared();
        let now = shared.now();
        shared.lock().session.health(now)
    }

    /// Returns the methods of the object.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn interface(&self) -> Result<Interface, Error> {
        reply::interface(self.query(Query::Interface, self.options.timeout, &mut || false)?)
    }

    /// Returns the class that an empty name means. A connected client sends nothing for this.
    ///
    /// # Errors
    /// See [`Error`].
    #[doc(hidden)]
    pub fn default_class(&self) -> Result<String, Error> {
        reply::default_class(self.query(Query::Ready, self.options.timeout, &mut || false)?)
    }

    /// Returns the status of the replica that this client is connected to.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn status(&self) -> Result<Status, Error> {
        reply::status(self.query(Query::Status, self.options.timeout, &mut || false)?)
    }

    /// Returns how much history that replica has. The command uses this.
    #[doc(hidden)]
    pub fn history_status(&self) -> Result<HistoryStatus, Error> {
        reply::history(self.query(Query::History, self.options.timeout, &mut || false)?)
    }

    /// Ends the session and closes the connection. The cluster releases everything that the session
    /// holds. Calls of other threads fail with [`Error::SessionExpired`], later calls with
    /// [`Error::Closed`].
    pub fn close(&self) {
        if let Some(process_state) = self.state_in((self.process)()) {
            process_state.shared.close();
        }
    }

    /// Closes the client if the replica at `address` is its only one. Open and later calls get `error`.
    /// `concoord.open` uses this for a folder that is gone.
    #[doc(hidden)]
    pub fn fail_if_at(&self, address: SocketAddr, error: &Error) {
        if self.bootstrap.addresses() == [address] {
            self.shared().fail(error);
        }
    }

    /// Returns the addresses at which the client would look for replicas now. `db.sql` passes them to
    /// the process that copies the data.
    #[doc(hidden)]
    #[must_use]
    pub fn known_addresses(&self) -> Vec<String> {
        self.shared().lock().session.known_addresses().iter().map(ToString::to_string).collect()
    }

    /// Returns the file with the client's key or token, or `None` if that is the default file.
    #[doc(hidden)]
    #[must_use]
    pub fn key_file(&self) -> Option<&std::path::Path> {
        match self.bootstrap.credentials() {
            concoord_auth::Credentials::Named(path) => Some(path),
            concoord_auth::Credentials::Received(_) | concoord_auth::Credentials::Default => None,
        }
    }

    /// Returns whether closing the client would cut off a call, or release something of a built-in
    /// object. What hosted objects keep for the session does not count.
    #[doc(hidden)]
    #[must_use]
    pub fn holds_something(&self) -> bool {
        self.shared().lock().session.holds_something()
    }

    /// Copies the record of held locks and permits, for a forked child. Call this right before the
    /// fork.
    ///
    /// Without the copy, the child can't read the record if another thread was changing it during
    /// the fork. The child may then release a semaphore permit of its parent.
    pub fn before_fork(&self) {
        if let Some(process_state) = self.state_in((self.process)()) {
            process_state.shared.before_fork();
        }
    }

    fn query(
        &self,
        query: Query,
        timeout: Duration,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> Result<Reply, Error> {
        self.shared().wait_for(
            &self.bootstrap,
            |session, now, ticket| session.query(now, ticket, query),
            timeout,
            interrupted,
        )
    }

    /// Returns the ledger of the session, and the start of its clock.
    pub(crate) fn ledger(&self) -> (Arc<Mutex<Ledger>>, Instant) {
        (Arc::clone(&self.shared().ledger), self.shared().clock_start)
    }

    pub(crate) const fn bootstrap(&self) -> &Bootstrap {
        &self.bootstrap
    }

    pub(crate) const fn options(&self) -> &Options {
        &self.options
    }

    /// Returns the state that the threads of this process share.
    fn shared(&self) -> &Arc<Shared> {
        let process = (self.process)();
        let mut process_state = &self.process_state;
        // Follow the list of forks. At the first call in a new child, this adds its state.
        while process_state.process != process {
            process_state = process_state.next.get_or_init(|| {
                let inherited = process_state.shared.abandon_after_fork();
                let session = Session::new(self.bootstrap.clone(), self.options.class.clone())
                    .with_ledger(inherited);
                let child = ProcessState::new(process, session);
                if let Some(error) = process_state.shared.failure.get() {
                    child.shared.fail(error);
                }
                Box::new(child)
            });
        }
        &process_state.shared
    }

    fn state_in(&self, process: u32) -> Option<&ProcessState> {
        let mut process_state = &self.process_state;
        while process_state.process != process {
            process_state = process_state.next.get()?;
        }
        Some(process_state)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.close();
    }
}

impl ProcessState {
    fn new(process: u32, session: Session) -> Self {
        Self {
            process,
            shared: Arc::new(Shared::new(session, io_thread::run)),
            next: OnceLock::new(),
        }
    }
}

/// A call that was sent, and whose reply no thread waits for yet.
///
/// Dropping it cancels the call; see [`Client::call_as`].
#[derive(Debug)]
pub struct PendingCall {
    shared: Arc<Shared>,
    ticket: Ticket,
    start: Duration,
    is_over: bool,
}

impl PendingCall {
    /// Returns whether the reply has arrived, so that [`PendingCall::wait`] returns at once.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.shared.lock().replies.contains_key(&self.ticket)
    }

    /// Waits for the reply. `timeout` counts from the time at which the call was made.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn wait(
        mut self,
        timeout: Duration,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> Result<Value, Error> {
        self.is_over = true;
        let state = self.shared.lock();
        let reply = self.shared.wait(state, self.ticket, self.start, timeout, interrupted);
        reply.and_then(reply::value)
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        if !self.is_over {
            let now = self.shared.now();
            let mut state = self.shared.lock();
            state.abandon(now, self.ticket);
            self.shared.drive(&mut state, now);
        }
    }
}

/// Returns the number of this thread, which is unique in this process.
#[must_use]
pub fn thread_number() -> u64 {
    static THREADS: AtomicU64 = AtomicU64::new(0);
    thread_local! {
        static NUMBER: u64 = THREADS.fetch_add(1, Ordering::Relaxed);
    }
    NUMBER.with(|number| *number)
}

#[cfg(test)]
mod tests;
