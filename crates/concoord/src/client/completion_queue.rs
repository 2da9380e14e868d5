//! Calls that no thread waits for: their results go to a [`CompletionQueue`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use super::{Client, thread_number};
use crate::reply::{self, ReleasableReply};
use crate::request::check_method;
use crate::session::{BatchSession, NewCall, Reply, Session, Ticket};
use crate::{Arguments, CallOptions, Error, Value};

/// Collects the results of calls that no thread waits for.
pub struct CompletionQueue {
    done: Mutex<Vec<(u64, Result<Reply, Error>)>>,
    wake: Box<dyn Fn() + Send + Sync>,
}

/// A call of a [`CompletionQueue`] that has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Completion {
    /// The number that the caller gave to the call.
    pub number: u64,
    /// The result.
    pub result: Result<Value, Error>,
    /// Pass this to [`Client::release_undelivered`] if the result can't be delivered. `None` if the
    /// call acquired and took nothing.
    pub releasable: Option<ReleasableReply>,
}

impl fmt::Debug for CompletionQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gathered").finish_non_exhaustive()
    }
}

impl CompletionQueue {
    /// Creates a queue. `wake` is called when a result arrives in the empty queue. It must return
    /// at once, and must not call the client.
    #[must_use]
    pub fn new(wake: Box<dyn Fn() + Send + Sync>) -> Self {
        Self { done: Mutex::default(), wake }
    }

    /// Removes and returns all results.
    #[must_use]
    pub fn take(&self) -> Vec<Completion> {
        let completion = |(number, reply)| {
            let (result, releasable) = reply::releasable(reply);
            Completion { number, result, releasable }
        };
        self.take_replies().into_iter().map(completion).collect()
    }

    /// Removes and returns all replies, each after the number of its call.
    #[doc(hidden)] // Only for the Python package.
    #[must_use]
    pub fn take_whole(&self) -> Vec<(u64, reply::WholeReply)> {
        self.take_replies().into_iter().map(|(number, it)| (number, reply::whole(it))).collect()
    }

    fn take_replies(&self) -> Vec<(u64, Result<Reply, Error>)> {
        std::mem::take(&mut *self.done.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Removes and returns the result of one call, if the queue contains it.
    fn remove(&self, number: u64) -> Option<Result<Reply, Error>> {
        let mut done = self.done.lock().unwrap_or_else(PoisonError::into_inner);
        let at = done.iter().position(|(ended, _)| *ended == number)?;
        Some(done.swap_remove(at).1)
    }

    fn put(&self, number: u64, result: Result<Reply, Error>) {
        let mut done = self.done.lock().unwrap_or_else(PoisonError::into_inner);
        let is_first = done.is_empty();
        done.push((number, result));
        drop(done);
        // The reader takes all results at once, so one wake-up is enough for them.
        if is_first {
            (self.wake)();
        }
    }
}

/// Identifies a call of [`Client::start_batch`], for [`Client::cancel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartedCall {
    ticket: Ticket,
    /// The process that made the call. A forked child can't cancel it.
    process: u32,
}

/// The calls of a client that no thread waits for.
#[derive(Debug, Default)]
pub(super) struct BackgroundCalls {
    calls: BTreeMap<Ticket, BackgroundCall>,
    /// When to check each call for its timeout.
    deadlines: BTreeSet<(Duration, Ticket)>,
}

#[derive(Debug)]
struct BackgroundCall {
    number: u64,
    /// Where the result goes.
    to: Arc<CompletionQueue>,
    start: Duration,
    timeout: Duration,
    deadline: Duration,
}

impl BackgroundCalls {
    /// Returns whether all calls have ended.
    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns when to check for timeouts next.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Puts the result of a call into its queue. Returns the result if a thread waits for it
    /// instead.
    pub(super) fn end(
        &mut self,
        ticket: Ticket,
        result: Result<Reply, Error>,
    ) -> Option<Result<Reply, Error>> {
        let Some(call) = self.remove(ticket) else { return Some(result) };
        call.to.put(call.number, result);
        None
    }

    /// Removes a call. Returns `None` if it has ended.
    fn remove(&mut self, ticket: Ticket) -> Option<BackgroundCall> {
        let call = self.calls.remove(&ticket)?;
        self.deadlines.remove(&(call.deadline, ticket));
        Some(call)
    }

    fn add(&mut self, ticket: Ticket, call: BackgroundCall) {
        self.deadlines.insert((call.deadline, ticket));
        self.calls.insert(ticket, call);
    }

    /// Ends the calls whose timeouts have passed.
    pub(super) fn time_out_overdue(&mut self, now: Duration, session: &mut Session) {
        while let Some((at, ticket)) = self.deadlines.first().copied().filter(|(at, _)| *at <= now)
        {
            self.deadlines.remove(&(at, ticket));
            let Some(call) = self.calls.get_mut(&ticket) else { continue };
            match session.check_timeout(now, ticket, call.start, call.timeout) {
                Ok(deadline) => {
                    call.deadline = deadline;
                    self.deadlines.insert((deadline, ticket));
                }
                // A call that has timed out has no result that could be released.
                Err(error) => drop(self.end(ticket, Err(error))),
            }
        }
    }
}

/// A call with encoded arguments, for [`Client::start_batch`].
#[derive(Debug)]
pub struct PreparedCall {
    new_call: NewCall,
    timeout: Duration,
}

impl PreparedCall {
    /// Makes the call keep its place among the other calls of a batch, even if a message is lost.
    #[doc(hidden)] // Only for the Python package.
    #[must_use]
    pub const fn ordered(mut self) -> Self {
        self.new_call.is_ordered = true;
        self
    }

    /// Makes the call fail if the session of its batch has ended before the call is sent.
    #[doc(hidden)] // As above.
    #[must_use]
    pub fn in_batch(mut self, batch: &BatchSession) -> Self {
        self.new_call.batch = Some(batch.clone());
        self
    }

    /// Returns the bytes of the encoded arguments.
    #[doc(hidden)] // As above.
    #[must_use]
    pub const fn argument_bytes(&self) -> usize {
        self.new_call.arguments.len()
    }
}

impl Client {
    /// Encodes a call, for [`Client::start_batch`].
    ///
    /// # Errors
    /// [`Error::Encode`], [`Error::TooLarge`].
    pub fn prepare(
        &self,
        call_options: CallOptions,
        method: &str,
        arguments: &Arguments,
        timeout: Duration,
    ) -> Result<PreparedCall, Error> {
        let new_call = self.options.new_call(call_options, thread_number(), method, arguments)?;
        Ok(PreparedCall { new_call, timeout })
    }

    /// Like [`Client::prepare`], for arguments that are encoded already and within their limit.
    #[doc(hidden)] // Only for the Python package.
    pub fn prepare_encoded(
        &self,
        call_options: CallOptions,
        method: &str,
        arguments: Bytes,
        timeout: Duration,
    ) -> Result<PreparedCall, Error> {
        check_method(method, self.options.class.as_deref())?;
        let new_call = self.options.encoded_call(call_options, thread_number(), method, arguments);
        Ok(PreparedCall { new_call, timeout })
    }

    /// Like [`Client::call_releasable`], for a call that is encoded already.
    #[doc(hidden)] // As above.
    pub fn call_prepared(
        &self,
        call: PreparedCall,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> reply::WholeReply {
        reply::whole(self.reply_to(call, interrupted))
    }

    pub(super) fn reply_to(
        &self,
        PreparedCall { new_call, timeout }: PreparedCall,
        interrupted: &mut dyn FnMut() -> bool,
    ) -> Result<Reply, Error> {
        self.shared().wait_for(
            &self.bootstrap,
            |session, now, ticket| session.call(now, ticket, new_call),
            timeout,
            interrupted,
        )
    }

    /// Sends calls with a single write, without waiting for their replies. They take effect in this
    /// order. Each result goes to `to`, with the number of its call.
    ///
    /// # Errors
    /// [`Error::Closed`], and [`Error::Unreachable`] if the I/O thread can't be started. Then no
    /// call is made.
    pub fn start_batch(
        &self,
        calls: impl IntoIterator<Item = (u64, PreparedCall)>,
        to: &Arc<CompletionQueue>,
    ) -> Result<Vec<StartedCall>, Error> {
        let shared = self.shared();
        let process = (self.process)();
        let mut state = shared.lock();
        let now = shared.now();
        let mut started = Vec::new();
        for (number, PreparedCall { new_call, timeout }) in calls {
            let ticket =
                shared.submit(&mut state, &self.bootstrap, now, |session, now, ticket| {
                    session.call(now, ticket, new_call);
                })?;
            let call = BackgroundCall {
                number,
                to: Arc::clone(to),
                start: now,
                timeout,
                deadline: now.saturating_add(crate::session::first_check(timeout)),
            };
            state.background.add(ticket, call);
            started.push(StartedCall { ticket, process });
        }
        shared.drive(&mut state, now);
        shared.io_wakeup.notify_one();
        Ok(started)
    }

    /// Makes a call without arguments, and ignores its result.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub(crate) fn send(&self, call_options: CallOptions, method: &str) -> Result<(), Error> {
        let call = self.prepare(call_options, method, &Arguments::default(), Duration::MAX)?;
        let ignored = Arc::new(CompletionQueue::new(Box::new(|| ())));
        self.start_batch([(0, call)], &ignored).map(drop)
    }

    /// Cancels a call, as a timeout of [`Client::call_as`] does. Returns false if the call has
    /// ended already: then its result is in the completion queue, and the caller must release what
    /// the call acquired.
    pub fn cancel(&self, started: StartedCall) -> bool {
        if started.process != (self.process)() {
            return true;
        }
        let shared = self.shared();
        let mut state = shared.lock();
        let now = shared.now();
        let is_open = state.background.remove(started.ticket).is_some();
        if is_open {
            state.session.abandon(now, started.ticket);
            shared.drive(&mut state, now);
        }
        is_open
    }

    /// Releases what a call acquired, if its result is still in `queue`. Returns false if the
    /// result was already taken.
    pub fn release_completed(&self, number: u64, queue: &CompletionQueue) -> bool {
        let Some(reply) = queue.remove(number) else { return false };
        self.release_reply(reply);
        true
    }
}
