//! The state that the threads of a blocking client share: the session, the socket and the replies.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use concoord_auth::Channel;

use super::completion_queue::BackgroundCalls;
use crate::Error;
use crate::bootstrap::Bootstrap;
use crate::error::Attempts;
use crate::session::{Ledger, RELEASE_TIMEOUT, Reply, Session, Ticket};
use crate::transport::BlockingStream;

/// Maximum duration of one read, write or wait. After that, a thread checks whether it was
/// interrupted, has timed out, or has something to write.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(50);

/// The state that the threads of one process share. A forked child has its own.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) state: Mutex<State>,
    /// What the I/O thread runs. It starts with the first call.
    run_io: fn(&Arc<Self>, &Bootstrap),
    /// Wakes the I/O thread.
    pub(super) io_wakeup: Condvar,
    pub(super) clock_start: Instant,
    /// The ledger of the session. It can be read without locking `state`.
    pub(super) ledger: Arc<Mutex<Ledger>>,
    /// The copy of the ledger for a forked child. Only a thread that is about to fork changes it.
    at_fork: Mutex<Option<Ledger>>,
    /// See [`Shared::fail`]. A forked child can read it without a lock.
    pub(super) failure: OnceLock<Error>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) session: Session,
    pub(super) socket: Option<Socket>,
    /// Whether a thread is reading from the socket.
    pub(super) reading: bool,
    /// The threads that wait while another one reads.
    pub(super) waiting_threads: BTreeMap<Ticket, Arc<Condvar>>,
    /// The calls that no thread waits for.
    pub(super) background: BackgroundCalls,
    pub(super) replies: BTreeMap<Ticket, Result<Reply, Error>>,
    pub(super) tickets: u64,
    pub(super) has_io_thread: bool,
    /// Whether new calls are refused.
    pub(super) closing: bool,
    pub(super) closed: bool,
}

#[derive(Debug)]
pub(super) struct Socket {
    pub(super) link: u64,
    pub(super) stream: Arc<BlockingStream>,
    pub(super) channel: Channel,
    pub(super) inbox: Inbox,
}

/// The bytes that were read, and the buffer for the next read.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    pub(super) bytes: BytesMut,
    pub(super) buffer: Vec<u8>,
}

impl Shared {
    pub(super) fn new(session: Session, run_io: fn(&Arc<Self>, &Bootstrap)) -> Self {
        let ledger = Arc::clone(session.shared_ledger());
        Self {
            state: Mutex::new(State { session, ..State::default() }),
            run_io,
            io_wakeup: Condvar::new(),
            clock_start: Instant::now(),
            ledger,
            at_fork: Mutex::default(),
            failure: OnceLock::new(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.clock_start.elapsed()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        // If a thread has panicked, the state is still usable: the session checks everything that
        // the driver passes to it.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes a call or query, and waits for the reply.
    pub(super) fn wait_for(
        self: &Arc<Self>,
        bootstrap: &Bootstrap,
        make: impl FnOnce(&mut Session, Duration, Ticket),
        timeout: Duration,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> Result<Reply, Error> {
        let (state, ticket, start) = self.start(bootstrap, make)?;
        self.wait(state, ticket, start, timeout, interrupted)
    }

    /// Makes a call or query without waiting for its reply. Returns the locked state, the ticket
    /// and the time.
    pub(super) fn start(
        self: &Arc<Self>,
        bootstrap: &Bootstrap,
        make: impl FnOnce(&mut Session, Duration, Ticket),
    ) -> Result<(MutexGuard<'_, State>, Ticket, Duration), Error> {
        let now = self.now();
        let mut state = self.lock();
        let ticket = self.submit(&mut state, bootstrap, now, make)?;
        self.drive(&mut state, now);
        Ok((state, ticket, now))
    }

    pub(super) fn submit(
        self: &Arc<Self>,
        state: &mut State,
        bootstrap: &Bootstrap,
        now: Duration,
        make: impl FnOnce(&mut Session, Duration, Ticket),
    ) -> Result<Ticket, Error> {
        if state.closing {
            return Err(self.failure.get().cloned().unwrap_or(Error::Closed));
        }
        self.ensure_io_thread(state, bootstrap)?;
        state.tickets += 1;
        let ticket = Ticket(state.tickets);
        make(&mut state.session, now, ticket);
        Ok(ticket)
    }

    /// Waits for the reply to a call or query that was made at `start`.
    pub(super) fn wait<'a>(
        &'a self,
        state: MutexGuard<'a, State>,
        ticket: Ticket,
        start: Duration,
        timeout: Duration,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> Result<Reply, Error> {
        let (mut state, result) = self.await_reply(state, ticket, start, timeout, interrupted);
        if result.is_err() {
            // The session may have to send a cancellation. The I/O thread reads the answer, and a
            // release may follow.
            let now = self.now();
            self.drive(&mut state, now);
            self.io_wakeup.notify_one();
        }
        state.waiting_threads.remove(&ticket);
        state.wake_reader();
        result
    }

    /// Does the same as `wait`, and leaves it to `wait` to clean up.
    fn await_reply<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        ticket: Ticket,
        start: Duration,
        timeout: Duration,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> (MutexGuard<'a, State>, Result<Reply, Error>) {
        let mut last_check = start;
        loop {
            if let Some(result) = state.replies.remove(&ticket) {
                return (state, result);
            }
            let now = self.now();
            let check_at = match state.session.check_timeout(now, ticket, start, timeout) {
                Ok(check_at) => check_at,
                Err(error) => return (state, Err(error)),
            };
            // The check may have added the deadline of the call.
            if !state.session.output().is_empty() {
                self.drive(&mut state, now);
            }
            let mut was_signalled = false;
            if !state.reading && state.socket.is_some() {
                (state, was_signalled) = read_next(self, state);
            } else {
                // Wait for the thread that reads.
                let left = check_at.saturating_sub(now).min(WAIT_MAX);
                let waiter = Arc::clone(state.waiting_threads.entry(ticket).or_default());
                let woken = waiter.wait_timeout(state, left);
                state = woken.unwrap_or_else(PoisonError::into_inner).0;
            }
            let now = self.now();
            let is_check_due = was_signalled || now.saturating_sub(last_check) >= WAIT_MAX;
            if !is_check_due || state.replies.contains_key(&ticket) {
                continue;
            }
            last_check = now;
            // The callback may take long, or call the client.
            drop(state);
            let is_interrupted = interrupted();
            state = self.lock();
            if is_interrupted {
                state.abandon(now, ticket);
                return (state, Err(Error::Interrupted));
            }
        }
    }

    fn ensure_io_thread(
        self: &Arc<Self>,
        state: &mut State,
        bootstrap: &Bootstrap,
    ) -> Result<(), Error> {
        if state.has_io_thread {
            return Ok(());
        }
        let shared = Arc::clone(self);
        let bootstrap = bootstrap.clone();
        let spawned = thread::Builder::new()
            .name("concoord".into())
            .spawn(move || (shared.run_io)(&shared, &bootstrap));
        if let Err(error) = spawned {
            let attempt = ("the I/O thread of the client".into(), error.to_string());
            return Err(Error::Unreachable {
                attempts: Attempts(vec![attempt]),
                timeout: Duration::ZERO,
            });
        }
        state.has_io_thread = true;
        Ok(())
    }

    /// Carries out what the session wants: writes its output, closes a connection that it has left,
    /// and delivers replies.
    pub(super) fn drive(&self, state: &mut State, now: Duration) {
        state.write(now);
        if state.socket.as_ref().is_some_and(|socket| socket.link != state.session.link_number()) {
            state.hang_up();
        }
        if state.socket.is_none() && !state.session.is_connected() {
            // The I/O thread connects.
            self.io_wakeup.notify_one();
        }
        while let Some((ticket, result)) = state.session.next_result() {
            let result = result.map_err(|error| self.failure.get().cloned().unwrap_or(error));
            let Some(result) = state.background.end(ticket, result) else { continue };
            if let Some(waiter) = state.waiting_threads.get(&ticket) {
                waiter.notify_one();
            }
            state.replies.insert(ticket, result);
        }
    }

    pub(super) fn close(&self) {
        let mut state = self.lock_after_releases();
        if state.closed {
            return;
        }
        state.closed = true;
        state.session.close();
        self.drive(&mut state, self.now());
        state.hang_up();
        self.io_wakeup.notify_one();
    }

    /// Closes the client at once, since its replica will never return. Open and later calls get
    /// this error. A client that is closed already stays as it is.
    pub(super) fn fail(&self, error: &Error) {
        let mut state = self.lock();
        if state.closed {
            return;
        }
        self.failure.get_or_init(|| error.clone());
        state.closing = true;
        state.closed = true;
        state.session.close_as_lost();
        self.drive(&mut state, self.now());
        state.hang_up();
        self.io_wakeup.notify_one();
    }

    /// Refuses new calls, and cancels the calls that may take an item. Waits until the items are
    /// put back, for [`RELEASE_TIMEOUT`] at most. Returns the locked state.
    fn lock_after_releases(&self) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        let now = self.now();
        let end = now + RELEASE_TIMEOUT;
        // Another thread may be closing the client already.
        if !state.closing {
            state.closing = true;
            state.session.cancel_takes(now);
            self.drive(&mut state, now);
        }
        while !state.closed && state.session.is_releasing() && self.now() < end {
            if !state.reading && state.socket.is_some() {
                state = read_next(self, state).0;
            } else {
                // Another thread reads, or the I/O thread connects.
                drop(state);
                thread::sleep(Duration::from_millis(1));
                state = self.lock();
            }
        }
        state
    }

    pub(super) fn before_fork(&self) {
        let inherited = self.ledger.lock().unwrap_or_else(PoisonError::into_inner).inherited();
        *self.at_fork.lock().unwrap_or_else(PoisonError::into_inner) = Some(inherited);
    }

    /// In a forked child: closes the child's copy of the parent's socket, without sending anything.
    /// Returns a ledger in which the entries of the parent are lost.
    pub(super) fn abandon_after_fork(&self) -> Ledger {
        if let Ok(mut state) = self.state.try_lock() {
            state.socket = None;
        }
        if let Ok(ledger) = self.ledger.try_lock() {
            return ledger.inherited();
        }
        // Another thread held this mutex at the fork, so it stays locked in the child. Use the copy
        // from right before the fork.
        match self.at_fork.try_lock() {
            Ok(mut copy) => copy.take().unwrap_or_default(),
            Err(_) => Ledger::default(),
        }
    }
}

impl State {
    /// The caller of a call stopped waiting. The reply may have arrived already.
    pub(super) fn abandon(&mut self, now: Duration, ticket: Ticket) {
        match self.replies.remove(&ticket) {
            Some(reply) => self.session.release_undelivered(now, reply),
            None => self.session.abandon(now, ticket),
        }
    }

    /// Writes the output of the session, until the socket would block.
    pub(super) fn write(&mut self, now: Duration) {
        if let Some(Socket { link, stream, channel, .. }) = &mut self.socket {
            self.session.write(now, *link, channel, |bytes| stream.write(bytes));
        }
    }

    /// Passes the result of a read to the session.
    pub(super) fn read(
        &mut self,
        now: Duration,
        link: u64,
        mut inbox: Inbox,
        read: std::io::Result<usize>,
    ) {
        if link != self.session.link_number() {
            return;
        }
        let Some(socket) = self.socket.as_mut().filter(|socket| socket.link == link) else {
            return;
        };
        match read {
            Ok(0) => self.session.connection_lost(now, "it closed the connection".into()),
            Ok(count) => {
                let arrived = inbox.buffer.get(..count).unwrap_or_default();
                match socket.channel.receive(arrived, &mut inbox.bytes) {
                    Ok(()) => self.session.received(now, &mut inbox.bytes),
                    Err(error) => self.session.channel_failed(now, &error),
                }
            }
            Err(error) if is_timeout(&error) || error.kind() == ErrorKind::Interrupted => {}
            Err(error) => self.session.connection_lost(now, error.to_string()),
        }
        socket.inbox = inbox;
    }

    /// Wakes a waiting thread to read, if no thread does.
    pub(super) fn wake_reader(&self) {
        if !self.reading
            && let Some(waiter) = self.waiting_threads.values().next()
        {
            waiter.notify_one();
        }
    }

    pub(super) fn hang_up(&mut self) {
        if let Some(socket) = self.socket.take() {
            // Dropping is not enough: a thread in a read or a forked child may own it as well.
            socket.stream.shut_down();
        }
    }
}

/// Reads once, without holding the lock. The caller must have checked that there is a socket, and
/// that no thread reads from it.
pub(super) fn read_next<'a>(
    shared: &'a Shared,
    mut state: MutexGuard<'a, State>,
) -> (MutexGuard<'a, State>, bool) {
    let Some(socket) = state.socket.as_mut() else { return (state, false) };
    let link = socket.link;
    let stream = Arc::clone(&socket.stream);
    let mut inbox = std::mem::take(&mut socket.inbox);
    state.reading = true;
    drop(state);
    let read = stream.read(&mut inbox.buffer);
    let mut state = shared.lock();
    state.reading = false;
    let was_signalled = read.as_ref().is_err_and(|error| error.kind() == ErrorKind::Interrupted);
    let now = shared.now();
    state.read(now, link, inbox, read);
    shared.drive(&mut state, now);
    (state, was_signalled)
}

fn is_timeout(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}
