//! The client's side of a session: makes each call take effect exactly once.
//!
//! # The problem
//!
//! A connection may break after a call and before its reply. Then the client doesn't know whether
//! the cluster has executed the call. If the client repeats the call, it may run twice. If not, it
//! may never run.
//!
//! # The steps
//!
//! 1. The first call opens a session. The cluster replicates it, and returns its id.
//! 2. Each call gets the next sequence number of the session. It keeps this number for ever.
//! 3. If the connection breaks, the session connects to another replica, and sends all calls
//!    without a reply again. The cluster executes each number once: for a repeated call it returns
//!    the reply that it has stored.
//! 4. Each call acknowledges earlier replies. The cluster then deletes them.
//!
//! # Failures of a replica
//!
//! A replica may accept requests and not answer them: it is paused, or cut off from the majority.
//! The session finds out as follows, and then tries another replica (`route.rs`):
//!
//! | sign | time | what the session does |
//! | --- | --- | --- |
//! | no byte arrives while an answer is due | [`PROBE_DELAY`](link::PROBE_DELAY) | sends a keep-alive |
//! | the keep-alive is not answered | [`PROBE_TIMEOUT`](link::PROBE_TIMEOUT) | leaves the replica |
//! | the replica reports only that calls wait | [`STUCK_TIMEOUT`](link::STUCK_TIMEOUT) | leaves the replica |
//! | the replica answers, but opens no session | [`OPEN_TIMEOUT`](link::OPEN_TIMEOUT) | leaves the replica |
//!
//! A call may take minutes, so a slow call is no sign of a failure. Nor is a poll for events, whose
//! answer is due at the end of its wait.
//!
//! # Expiry of the session
//!
//! The cluster expires a session from which it has heard nothing for the session timeout. The
//! client counts this time from `confirmed_at`: the time at which it sent the last request that the
//! cluster has answered. The cluster heard of the session after that, so the client's time ends
//! first.
//!
//! - After half of the timeout, the session sends no new calls until a keep-alive is answered. If
//!   the session has expired, these calls go into the next session. If they had been sent, their
//!   outcome would be unknown.
//! - After the whole timeout, the session is [`SessionState::Doubtful`].
//! - If the session has expired, the calls that were sent fail with [`Error::SessionExpired`]. The
//!   others go into a new session, unless they continue a batch (`batch.rs`).
//!
//! # Invariants
//!
//! - A connection carries at most one session. Otherwise a late reply could be taken for the reply
//!   to a call with the same number in the next session.
//! - A call that was sent never moves to another session.
//!
//! # The driver
//!
//! This module has no socket, thread or clock. A driver does the I/O: `client.rs` with threads,
//! `tokio.rs` with a task, the simulation of the core in virtual time. It
//!
//! - gets a connection as [`Session::dial`] says,
//! - writes to it with [`Session::write`], and passes what it reads to [`Session::received`],
//! - calls [`Session::wake`] at [`Session::wake_at`],
//! - takes finished calls from [`Session::next_result`].
//!
//! All times are durations since the start of the driver's clock.

mod batch;
mod calls;
mod creation;
mod deadlines;
mod ledger;
mod link;
mod polls;
mod release_on_cancel;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use concoord_protocol::activity::Activity;
use concoord_protocol::address::Address;
use concoord_protocol::call::{Origin, Outcome, Refusal, SessionId, SessionPassword};
use concoord_protocol::history_query::HistoryStatus;
use concoord_protocol::interface::Interface;
use concoord_protocol::limits::{SESSION_CALLS_MAX, SESSION_TIMEOUT};
use concoord_protocol::message::{Answer, EVENTS, Request, Status, Welcome, write_frame};
use concoord_protocol::quota::QuotaStatus;
use concoord_protocol::version::{STEPS_FROM_2_X, Versions, explain_refusal};
use concoord_protocol::view::ClusterId;

pub use self::batch::BatchSession;
use self::calls::Calls;
pub use self::calls::NewCall;
pub use self::creation::Creation;
use self::deadlines::Deadline;
pub(crate) use self::deadlines::first_check;
pub use self::ledger::{KnownToken, Ledger};
use self::link::{Connection, Link};
use self::polls::Polls;
pub use self::release_on_cancel::{ReleasableCall, ReleaseOnCancel, ReleaseWhen};
use crate::Error;
use crate::bootstrap::Bootstrap;
pub use crate::error::Loss;
use crate::request::check_name;
use crate::route::Route;

/// How long a client that closes waits until [`Session::is_releasing`] is false. This is enough to
/// find a new leader.
pub(crate) const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// How often to check whether the cluster still answers, for a parked call past its timeout.
const PARKED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The client acknowledges a reply of at least this size at once. The replica stores each reply
/// until it is acknowledged. If many sessions waited for their next keep-alive to do so, large
/// replies could fill the replica's memory.
const HUGE_REPLY_BYTES: usize = 256 << 10;

/// The driver's id of a call or query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A request that needs no session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    /// Waits until a replica accepts the client.
    Ready,
    Interface,
    Status,
    Quotas,
    History,
    Activity,
}

/// The successful result of a call or query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// How a call has ended, and how to release what it acquired.
    Outcome(Outcome, Option<Box<ReleasableCall>>),
    /// A replica has accepted the client. The text is the default class.
    Ready(String),
    /// The methods of the client's class.
    Interface(Interface),
    /// The status of the replica.
    Status(Box<Status>),
    /// The quotas of the cluster and its usage, if it has any.
    Quotas(Option<Box<QuotaStatus>>),
    /// How much history the replica has.
    History(Box<HistoryStatus>),
    /// What the worker of the replica does.
    Activity(Box<Activity>),
}

/// The health of a client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionHealth {
    /// Whether the cluster answers.
    pub state: SessionState,
    /// The id of the session in the cluster; `None` if there is no session.
    pub session: Option<u64>,
    /// How many sessions of this client have ended.
    pub losses: u64,
}

/// Whether a client can rely on its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionState {
    /// There is no session: no call was made yet, or the last session ended.
    None,
    /// The cluster answers.
    Connected,
    /// The cluster does not answer. The session has not expired yet.
    Reconnecting {
        /// For how long the cluster has not answered.
        silent_for: Duration,
    },
    /// The client was closed.
    Closed,
    /// The cluster has not answered for the session timeout, so the session may have expired. Other
    /// clients may hold its locks by now.
    Doubtful,
}

pub(crate) type Done = (Ticket, Result<Reply, Error>);

/// A client without its I/O.
#[derive(Debug, Default)]
pub struct Session {
    class: Option<String>,
    /// The program that this client acts for; `None` for this process.
    origin: Option<Origin>,
    cluster: Option<ClusterId>,
    id: Option<SessionId>,
    /// Proves to the next replica that this client has opened the session.
    password: SessionPassword,
    timeout: Duration,
    /// When the session sent the last request that the cluster has answered. The cluster counts the
    /// silence of the session from a later time.
    confirmed_at: Duration,
    calls: Calls,
    /// The deadlines of the calls that are slow.
    deadlines: BTreeMap<Ticket, Deadline>,
    /// How many sessions have ended.
    losses: u64,
    closed: bool,
    /// The class of the cluster's default object.
    default_class: String,
    queries: Vec<(Ticket, Query)>,
    polls: Polls,
    /// What calls wait for, as the replica last reported it.
    waiting_reason: Option<String>,
    link: Link,
    link_number: u64,
    disconnected_at: Duration,
    route: Route,
    /// How many replicas in a row the client has left since the cluster last answered for the
    /// session.
    failed_replicas: u32,
    /// Since when the cluster has not answered for the session, although the connection broke or
    /// the replica reported that calls wait.
    no_contact_since: Option<Duration>,
    /// The error for queued calls, if a replica of another cluster answered in this round.
    other_cluster: Option<Error>,
    output: BytesMut,
    done: VecDeque<Done>,
    /// Records what the callers hold. Only the session changes it. Others can read it without
    /// waiting for the driver, which may be writing to a socket.
    ledger: Arc<Mutex<Ledger>>,
}

impl Session {
    /// Returns a session that connects at its first call or query.
    #[must_use]
    pub fn new(bootstrap: Bootstrap, class: Option<String>) -> Self {
        let route = Route::new(bootstrap);
        Self { class, timeout: SESSION_TIMEOUT, route, ..Self::default() }
    }

    /// Starts with the ledger that a forked child inherits from its parent.
    #[must_use]
    pub(crate) fn with_ledger(self, ledger: Ledger) -> Self {
        Self { ledger: Arc::new(Mutex::new(ledger)), ..self }
    }

    /// Reports another program than this process to the cluster.
    pub fn set_origin(&mut self, origin: Origin) {
        self.origin = Some(origin.bounded());
    }

    /// Returns the ledger, for readers outside the session.
    pub const fn shared_ledger(&self) -> &Arc<Mutex<Ledger>> {
        &self.ledger
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A call or query has ended. Updates the ledger, and stores the result for the caller.
    fn finish(&mut self, ticket: Ticket, result: Result<Reply, Error>) {
        let result = self.ledger().finish(ticket, result);
        self.done.push_back((ticket, result));
    }

    /// Connects only to the addresses of the bootstrap, and never moves to a leader.
    pub const fn set_bootstrap_only(&mut self) {
        self.route.set_bootstrap_only();
    }

    /// Returns the addresses of the bootstrap, and those of the members that a replica last reported.
    pub(crate) fn known_addresses(&self) -> Vec<Address> {
        self.route.known()
    }

    /// Makes a call, or a poll for events.
    pub fn call(&mut self, now: Duration, ticket: Ticket, mut new_call: NewCall) {
        let guarding = new_call.guard.as_ref().map(|guard| &guard.object);
        let names = guarding.into_iter().chain([&new_call.object]);
        let names = names.flat_map(|it| [&it.class, &it.name]);
        let checked = names.chain(&self.class).try_for_each(|name| check_name(name));
        if let Err(error) = checked {
            return self.done.push_back((ticket, Err(error)));
        }
        if new_call.has_lost_its_batch(self.id) {
            return self.done.push_back((ticket, Err(Error::SessionExpired)));
        }
        if new_call.method == EVENTS {
            return self.poll(now, ticket, new_call);
        }
        if new_call.updates_ledger {
            let begun = self.ledger().begin(ticket, &mut new_call);
            if let Err(error) = begun {
                self.done.push_back((ticket, Err(error)));
                return;
            }
        }
        self.calls.add(ticket, new_call);
        self.flush(now);
    }

    /// Sends a query.
    pub(crate) fn query(&mut self, now: Duration, ticket: Ticket, query: Query) {
        if let Some(Err(error)) = self.class.as_deref().map(check_name) {
            return self.done.push_back((ticket, Err(error)));
        }
        if matches!((&self.link, query), (Link::Up(_), Query::Ready)) {
            self.done.push_back((ticket, Ok(Reply::Ready(self.default_class.clone()))));
            return;
        }
        self.queries.push((ticket, query));
        if matches!(self.link, Link::Up(_)) {
            self.send_query(now, query);
        }
    }

    /// The caller no longer waits. A parked call is cancelled. Any other call that was sent may
    /// still run, once.
    pub fn abandon(&mut self, now: Duration, ticket: Ticket) {
        self.queries.retain(|(asked, _)| *asked != ticket);
        self.end_deadline(ticket);
        self.abandon_poll(ticket);
        self.ledger().abandon(ticket);
        self.calls.abandon(ticket, self.id.is_some());
        if matches!(self.link, Link::Up(_)) {
            self.flush(now);
        } else {
            self.calls.cancel_abandoned();
        }
    }

    /// The reply arrived, but no caller received it. Releases what the call acquired.
    pub fn release_undelivered(&mut self, now: Duration, reply: Result<Reply, Error>) {
        let Ok(Reply::Outcome(outcome, Some(releasable))) = reply else { return };
        let call = releasable.call();
        let mut object = call.object.clone();
        if object.class.is_empty() {
            object.class.clone_from(&self.default_class);
        }
        self.ledger().release_undelivered(&object, call, &outcome);
        if self.id == Some(releasable.session()) {
            self.calls.release(*releasable, &outcome);
            self.flush(now);
        }
    }

    /// Returns when a call or query that was made at `start` times out. For a parked call, the
    /// timeout only runs while the cluster does not answer: returns `None` while it does. For a
    /// poll, it starts at the end of the wait.
    fn deadline(&self, ticket: Ticket, start: Duration, timeout: Duration) -> Option<Duration> {
        if !self.calls.is_parked(ticket) {
            let start = self.polls.end_of(ticket).unwrap_or(start);
            return Some(start.saturating_add(timeout));
        }
        self.no_contact_since.map(|since| since.max(start).saturating_add(timeout))
    }

    /// Returns the health of the session.
    pub fn health(&self, now: Duration) -> SessionHealth {
        let expires_at = self.confirmed_at + self.timeout;
        let state = match (self.id, self.no_contact_since) {
            (None, _) if self.closed => SessionState::Closed,
            (None, _) => SessionState::None,
            // The cluster may have expired the session. This also happens without a broken
            // connection, if this process was paused.
            (Some(_), _) if now >= expires_at => SessionState::Doubtful,
            (Some(_), Some(since)) => {
                SessionState::Reconnecting { silent_for: now.saturating_sub(since) }
            }
            (Some(_), None) => SessionState::Connected,
        };
        SessionHealth { state, session: self.id.map(|id| id.0), losses: self.losses }
    }

    /// Returns when to check the timeout of a call or query again. If it has passed, abandons the
    /// call.
    ///
    /// # Errors
    /// The error for the caller, if the timeout has passed.
    pub fn check_timeout(
        &mut self,
        now: Duration,
        ticket: Ticket,
        start: Duration,
        timeout: Duration,
    ) -> Result<Duration, Error> {
        match self.deadline(ticket, start, timeout) {
            None => Ok(now + PARKED_CHECK_INTERVAL),
            Some(at) if now < at => Ok(self.announce_deadline(now, ticket, at, timeout)),
            Some(_) => Err(self.time_out(now, ticket, timeout)),
        }
    }

    /// Abandons a call or query that was not answered within `timeout`. Returns the error, which
    /// says why.
    fn time_out(&mut self, now: Duration, ticket: Ticket, timeout: Duration) -> Error {
        // A call that runs without its caller has an unknown outcome, too.
        let was_sent = self.calls.was_sent(ticket)
            || self.calls.runs_without_caller(ticket, self.id.is_some());
        let is_overloaded = self.no_contact_since.is_none() && self.calls.lacks_room(ticket);
        self.abandon(now, ticket);
        let attempts = self.route.attempts().clone();
        if is_overloaded {
            Error::overloaded(timeout)
        } else if matches!(self.link, Link::Up(_)) || self.waiting_reason.is_some() {
            Error::TimedOut { timeout, reason: self.waiting_reason.clone() }
        } else if was_sent {
            Error::TimedOut { timeout, reason: Some(attempts.to_string()) }
        } else {
            Error::Unreachable { attempts, timeout }
        }
    }

    /// Whether calls are left that a client should wait for before it closes: cancelled calls that
    /// may have taken an item, and calls without a caller that must run, such as releases.
    pub(crate) fn is_releasing(&self) -> bool {
        self.id.is_some() && self.calls.are_releasing()
    }

    /// The client is about to close. Cancels the calls that may take an item, so that the session
    /// can put the items back. After the session is closed, they would be lost.
    pub(crate) fn cancel_takes(&mut self, now: Duration) {
        self.fail_queued_and_queries(&Error::Closed);
        for ticket in self.calls.cancel_takes() {
            self.finish(ticket, Err(Error::SessionExpired));
        }
        self.flush(now);
    }

    /// Ends the session. The driver must still write [`Session::output`] before it closes the
    /// connection.
    pub fn close(&mut self) {
        if let (Some(id), Link::Up(_)) = (self.id, &self.link) {
            write_frame(&Request::Close(id), &mut self.output);
        }
        self.closed = true;
        self.end_session();
        self.fail_queued_and_queries(&Error::Closed);
        self.link = Link::Down;
    }

    /// Ends the session, since its replica will never return. Unlike [`Session::close`], this tells
    /// the holders of locks of their loss.
    pub(crate) fn close_as_lost(&mut self) {
        self.end_session();
        self.close();
    }

    /// Whether the end of the session would release something, or cut off a call.
    pub(crate) fn holds_something(&self) -> bool {
        self.calls.need_connection() || self.is_releasing() || self.ledger().holds_something()
    }

    /// Returns the next finished call or query.
    pub fn next_result(&mut self) -> Option<Done> {
        self.done.pop_front().inspect(|(ticket, _)| {
            self.deadlines.remove(ticket);
        })
    }

    fn end_session(&mut self) {
        if self.id.take().is_some() {
            self.losses += 1;
        }
        self.ledger().end_session(self.closed);
        for ticket in self.calls.end_session() {
            self.finish(ticket, Err(Error::SessionExpired));
        }
    }

    fn fail_queued_and_queries(&mut self, error: &Error) {
        self.fail_queued(error);
        self.fail_polls(error);
        let ended = self.queries.drain(..).map(|(ticket, _)| (ticket, Err(error.clone())));
        self.done.extend(ended);
    }

    fn fail_queued(&mut self, error: &Error) {
        for ticket in self.calls.take_queued() {
            self.finish(ticket, Err(error.clone()));
        }
    }
}

/// Processes the answers of replicas.
impl Session {
    fn welcome(&mut self, now: Duration, welcome: Welcome) {
        let Link::Handshake { address, .. } = &self.link else { return };
        let address = address.clone();
        match welcome {
            Welcome::Client {
                cluster,
                replica,
                leader,
                members,
                class,
                session_timeout_ms,
                version,
            } => {
                if let Err(error) = Versions::SUPPORTED.check(version) {
                    return self.rejected(now, &address, error.to_string());
                }
                // Another cluster has other locks and counters, so a client never switches to it.
                if let Some(own) = self.cluster.filter(|own| *own != cluster) {
                    let why = format!(
                        "it belongs to another cluster, {cluster}, and this client to {own}; if \
                         the cluster was replaced, create a new client or restart the program"
                    );
                    return self.rejected(now, &address, why);
                }
                self.cluster = Some(cluster);
                self.calls.connected_to(cluster);
                self.default_class = class;
                self.timeout = Duration::from_millis(session_timeout_ms.max(1));
                let leader = leader.filter(|leader| *leader != replica);
                // Followers forward calls, but the leader answers them faster.
                if self.route.welcomed(&address, leader.as_ref(), members) {
                    self.disconnect(now);
                } else {
                    self.resume(now, Connection::new(now, address, replica, leader));
                    self.resend_polls(now);
                }
            }
            Welcome::Peer { .. }
            | Welcome::Removed(_)
            | Welcome::Empty { .. }
            | Welcome::AwaitsCluster
            | Welcome::Unsupported(_) => {
                self.connection_lost(now, "it answered as if to a replica".into());
            }
            Welcome::NotYet(why) => {
                self.route.not_ready(&address, why);
                self.disconnect(now);
                self.check_round();
            }
            Welcome::Denied(why) => self.denied(now, why),
            Welcome::Refused(why) => self.rejected(now, &address, explain_refusal(why)),
        }
    }

    /// The replica has accepted the client. Sends all queries and calls that have no answer.
    fn resume(&mut self, now: Duration, connection: Connection) {
        self.other_cluster = None;
        self.link = Link::Up(connection);
        if self.route.bootstrap().reads_at_followers {
            write_frame(&Request::ReadAtFollowers, &mut self.output);
        }
        self.answer_queries(Query::Ready, &Ok(Reply::Ready(self.default_class.clone())));
        for (_, query) in self.queries.clone() {
            self.send_query(now, query);
        }
        // Send a keep-alive first: the cluster has not heard from the session while it reconnected,
        // and the calls that are sent again may be large.
        self.keep_alive(now);
        self.calls.resend_all(now, &mut self.output);
        if self.calls.await_answers() {
            self.calls_sent(now);
        }
        self.flush(now);
    }

    #[expect(clippy::too_many_lines, reason = "it has a short arm for each answer")]
    fn answer(&mut self, now: Duration, answer: Answer) {
        let Link::Up(connection) = &mut self.link else { return };
        connection.answered();
        match answer {
            Answer::Password(password) => self.password = password,
            Answer::Opened(id) => {
                // Otherwise this is a late answer to a request of an earlier session.
                if let Some(at) = connection.take_opening() {
                    self.id = Some(id);
                    self.confirmed(now, Some(at));
                }
            }
            Answer::NotOpened(refusal) => {
                // The cluster has no room for another session. All calls that wait for one fail.
                if connection.take_opening().is_some() {
                    self.fail_queued(&Error::Refusal(refusal));
                }
            }
            Answer::Reply { sequence: _, outcome: Outcome::Refused(Refusal::SessionExpired) } => {
                self.session_expired(now);
            }
            Answer::Reply { sequence, outcome } => {
                let is_huge = outcome.size() >= HUGE_REPLY_BYTES;
                self.reply(now, sequence, outcome);
                if is_huge {
                    self.acknowledge();
                }
            }
            Answer::Parked { sequence } => {
                let at = self.calls.sent_at(sequence);
                self.calls.park(sequence);
                self.call_answered(now, at);
            }
            Answer::Busy { sequence } => {
                self.calls.set_busy(now, sequence);
                self.not_confirmed(now);
            }
            Answer::Window(window) => {
                self.calls.wide_window = Some(window).filter(|it| *it > SESSION_CALLS_MAX);
                self.flush(now);
            }
            Answer::Alive(id) if self.id == Some(id) => {
                let at = connection.take_keep_alive();
                self.confirmed(now, at);
            }
            Answer::Expired(id) if self.id == Some(id) => self.session_expired(now),
            Answer::Interface(interface) => {
                self.answer_queries(Query::Interface, &Ok(Reply::Interface(interface)));
            }
            Answer::NoInterface(refusal) => {
                self.answer_queries(Query::Interface, &Err(Error::Refusal(refusal)));
            }
            Answer::Status(status) => {
                self.answer_queries(Query::Status, &Ok(Reply::Status(status)));
            }
            Answer::Quotas(status) => {
                self.answer_queries(Query::Quotas, &Ok(Reply::Quotas(status.map(Box::new))));
            }
            Answer::History(status) => {
                self.answer_queries(Query::History, &Ok(Reply::History(Box::new(status))));
            }
            Answer::Activity(it) => {
                self.answer_queries(Query::Activity, &it.map(Reply::Activity).map_err(Error::Refusal));
            }
            Answer::Events(number, outcome) => self.poll_answered(now, Ticket(number), outcome),
            Answer::Waiting(why) => self.replica_waits(now, why),
            Answer::Members(members) => self.route.set_members(members),
            Answer::Leader(leader) => {
                connection.leader = None;
                if leader != connection.replica
                    && self.route.leader_changed(&leader, &connection.address)
                {
                    self.disconnect(now);
                }
            }
            // Late answers to requests of an earlier session.
            Answer::Alive(_)
            | Answer::Expired(_)
            | Answer::Closed(_)
            // Answers to operators and backups, which have no session.
            | Answer::Admin(_)
            | Answer::ClassNames(_)
            | Answer::Backup(..)
            | Answer::Part(_)
            | Answer::Differences(_)
            | Answer::Host(_)
| Answer::Tokens(_)
            | Answer::Storage(_)
            | Answer::Disk(_) | Answer::Retention(_) | Answer::NoBackup(_) => {}
        }
        self.restart_answer_timeout(now);
    }

    fn reply(&mut self, now: Duration, sequence: u64, outcome: Outcome) {
        let at = self.calls.sent_at(sequence);
        let is_local = matches!(&outcome, Outcome::Refused(refusal) if refusal.may_be_local());
        // The cluster cancels a call by itself only if it has no time for it.
        if matches!(outcome, Outcome::Refused(Refusal::Cancelled))
            && let Some(ticket) = self.calls.awaited(sequence)
            && let Some(timeout) = self.deadlines.get(&ticket).map(|it| it.timeout)
        {
            self.ledger().abandon(ticket);
            self.calls.abandon(ticket, true);
            self.done.push_back((ticket, Err(Error::overloaded(timeout))));
        }
        if let Some(outcome) = self.calls.check_denial(sequence, outcome)
            && let Some((ticket, releasable)) = self.calls.finish(sequence, &outcome)
        {
            self.finish(ticket, Ok(Reply::Outcome(outcome, releasable)));
        }
        if is_local { self.not_confirmed(now) } else { self.call_answered(now, at) }
    }

    /// The replica has answered a call that was first sent at `at`.
    fn call_answered(&mut self, now: Duration, at: Option<Duration>) {
        if let Link::Up(connection) = &mut self.link {
            connection.reset_probe_delay();
        }
        self.route.call_answered();
        self.polls.progressed(now);
        self.confirmed(now, at);
    }

    /// Gives this result to all callers that wait for the query.
    fn answer_queries(&mut self, query: Query, result: &Result<Reply, Error>) {
        for (ticket, _) in self.queries.extract_if(.., |(_, asked)| *asked == query) {
            self.done.push_back((ticket, result.clone()));
        }
    }

    /// The replica refuses this client. If the client knows its cluster, or if the replica was left
    /// behind with release 2.x, the client may still find the cluster at another address.
    fn rejected(&mut self, now: Duration, address: &Address, why: String) {
        let error = Error::Refused(format!("the replica at {address} refuses: {why}"));
        if self.cluster.is_some() || why.contains(STEPS_FROM_2_X) {
            self.other_cluster = Some(error);
            return self.connection_lost(now, why);
        }
        self.fail_queued_and_queries(&error);
        self.disconnect(now);
    }

    /// If only replicas of other clusters have answered in a whole round, the cluster of the
    /// session no longer exists.
    fn check_round(&mut self) {
        if self.route.is_round_over()
            && let Some(error) = self.other_cluster.take()
        {
            self.end_session();
            self.fail_queued_and_queries(&error);
        }
    }

    /// The session has expired. The next session needs a new connection.
    fn session_expired(&mut self, now: Duration) {
        self.end_session();
        if let Link::Up(connection) = &self.link {
            self.route.reconnect(&connection.address);
            self.disconnect(now);
        }
    }
}

#[cfg(test)]
mod tests;
