//! The link of a session to a replica: sends requests, and leaves a replica that has failed. The
//! table in `session.rs` lists the signs of a failure.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use concoord_auth::Channel;
use concoord_protocol::address::Address;
use concoord_protocol::call::SessionId;
use concoord_protocol::limits::{FRAME_BYTES_MAX, HELLO_BYTES_MAX, KEEP_ALIVE};
use concoord_protocol::message::{
    ClientHello, Hello, PREAMBLE, Request, read_message, take_frame, write_frame,
};
use concoord_protocol::version::Versions;

use super::{Query, Session};
use crate::error::why_unconnected;
use crate::idle_buffer::free_if_large;
use crate::route::{Dial, REFUSED};
use crate::transport::{MemoryConnector, describe_denial};
use crate::{Error, origin};

/// How long an answer may take before the session asks whether the replica is alive. It doubles
/// with each such question, since a call may take minutes.
pub(super) const PROBE_DELAY: Duration = Duration::from_millis(300);

/// The maximum of [`PROBE_DELAY`] after doubling.
pub(super) const PROBE_DELAY_MAX: Duration = Duration::from_millis(1200);

/// How long the answer to that question may take before the session leaves the replica. Together
/// with [`PROBE_DELAY`], this is at most the time after which followers start an election. So the
/// next replica soon knows the new leader. It doubles with each replica that fails in a row:
/// clients that keep moving would only add load to replicas that are behind.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// Maximum size of the output buffer. Beyond it, further calls stay queued in the session. So a
/// keep-alive is sent soon after it is written to the buffer, and the time at which a call is
/// written there is about the time at which it is sent.
const OUTPUT_BYTES_MAX: usize = 256 << 10;

/// How long a replica may report only that calls wait before the session leaves it. The replica may
/// be cut off from a majority that another replica belongs to. It doubles like [`PROBE_TIMEOUT`].
pub(super) const STUCK_TIMEOUT: Duration = Duration::from_millis(400);

/// How long a replica that answers may take to open a session before the client asks another one.
/// It doubles like [`PROBE_TIMEOUT`].
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// How often these timeouts double at most.
const DOUBLINGS_MAX: u32 = 2;

/// A client that has left a silent leader returns to it after this time, if a follower still reports
/// it as the leader.
pub(super) const RETURN_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
#[expect(clippy::large_enum_variant, reason = "a session has one, which is usually up")]
pub(super) enum Link {
    #[default]
    Down,
    Connecting {
        address: Address,
        within: Duration,
    },
    Handshake {
        address: Address,
        deadline: Duration,
    },
    Up(Connection),
}

/// A connection to a replica that has accepted the client.
#[derive(Debug)]
pub(super) struct Connection {
    /// The address that the client connected to.
    pub(super) address: Address,
    /// The address under which the other replicas know this one.
    pub(super) replica: Address,
    /// The leader that the replica reported, if that is another replica.
    pub(super) leader: Option<Address>,
    /// Whether the session has asked for the window since its last keep-alive.
    has_asked_window: bool,
    /// When the replica accepted the client.
    connected_at: Duration,
    /// When `Open` was sent, if it has no answer yet.
    opening_since: Option<Duration>,
    /// When each keep-alive without an answer was sent, the oldest first.
    keep_alives: VecDeque<Duration>,
    /// The session that they are for.
    kept_alive: Option<SessionId>,
    /// Whether new calls wait until the cluster has answered for the session.
    is_confirming: bool,
    /// When the session asked whether the replica is alive, if it has no answer yet.
    probed_at: Option<Duration>,
    /// How long an answer may be due before the session asks whether the replica is alive.
    probe_delay: Duration,
    /// Since when an answer is due. It starts anew with each byte that is read or written.
    answer_due_since: Option<Duration>,
    /// When the session last sent something.
    last_sent_at: Duration,
    /// Since when the replica has reported only that calls wait.
    stuck_since: Option<Duration>,
    /// Whether the replica has answered any request.
    pub(super) has_answered: bool,
}

impl Connection {
    pub(super) const fn new(
        now: Duration,
        address: Address,
        replica: Address,
        leader: Option<Address>,
    ) -> Self {
        Self {
            address,
            replica,
            leader,
            has_asked_window: false,
            connected_at: now,
            opening_since: None,
            keep_alives: VecDeque::new(),
            kept_alive: None,
            is_confirming: false,
            probed_at: None,
            probe_delay: PROBE_DELAY,
            answer_due_since: None,
            last_sent_at: now,
            stuck_since: None,
            has_answered: false,
        }
    }

    /// Any answer has arrived, so the replica is alive.
    pub(super) const fn answered(&mut self) {
        self.probed_at = None;
        self.has_answered = true;
    }

    /// The replica makes progress. Probes it soon again after the next silence.
    pub(super) const fn reset_probe_delay(&mut self) {
        self.probe_delay = PROBE_DELAY;
    }

    /// `Open` was answered. Returns when it was sent, or `None` if the answer is a late one.
    pub(super) const fn take_opening(&mut self) -> Option<Duration> {
        self.opening_since.take()
    }

    /// A keep-alive was answered. Returns when it was sent.
    pub(super) fn take_keep_alive(&mut self) -> Option<Duration> {
        self.keep_alives.pop_front()
    }

    /// Returns when the first keep-alive of a session was sent that has no answer.
    fn first_keep_alive(&self, session: Option<SessionId>) -> Option<Duration> {
        if self.kept_alive != session {
            return None;
        }
        self.keep_alives.front().copied()
    }

    /// Bytes were read or written, so the replica is alive. Restarts its timeouts.
    fn progressed(&mut self, now: Duration) {
        if let Some(since) = &mut self.answer_due_since {
            *since = now;
        }
        if let Some(at) = &mut self.probed_at {
            *at = now;
        }
    }

    /// A request was sent that the replica must answer.
    fn expect_answer(&mut self, now: Duration) {
        if self.answer_due_since.is_none() {
            self.probe_delay = PROBE_DELAY;
            // The last report may have concerned another request.
            self.stuck_since = None;
        }
        self.answer_due_since.get_or_insert(now);
    }

    /// Whether new calls wait until the cluster has opened or confirmed the session.
    const fn awaits_session(&self) -> bool {
        self.opening_since.is_some() || self.is_confirming
    }

    /// When to try the leader again that did not answer.
    fn return_at(&self) -> Option<Duration> {
        self.leader.clone().map(|_| self.connected_at + RETURN_DELAY)
    }
}

impl Session {
    /// Returns the number of the connection that [`Session::output`] is for. When it changes, the
    /// driver must close the previous connection.
    pub const fn link_number(&self) -> u64 {
        self.link_number
    }

    /// Whether there is a connection, with or without a welcome from the replica.
    pub(crate) const fn is_connected(&self) -> bool {
        matches!(self.link, Link::Handshake { .. } | Link::Up(_))
    }

    /// Whether the replica owes an answer.
    pub(crate) fn awaits_answer(&self) -> bool {
        match &self.link {
            Link::Down | Link::Connecting { .. } => false,
            Link::Handshake { .. } => true,
            Link::Up(connection) => connection.answer_due_since.is_some(),
        }
    }

    /// Sends the output through the channel of the connection with that number. Returns true if it
    /// stopped because `write` would block.
    pub(crate) fn write(
        &mut self,
        now: Duration,
        link: u64,
        channel: &mut Channel,
        mut write: impl FnMut(&[u8]) -> io::Result<usize>,
    ) -> bool {
        while link == self.link_number && (!self.output().is_empty() || channel.has_output()) {
            match channel.send(self.output(), &mut write) {
                Ok(bytes) => self.written(now, bytes),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                Err(error) => {
                    self.connection_lost(now, error.to_string());
                    break;
                }
            }
        }
        false
    }

    /// Returns the bytes that wait for `Session::write`.
    pub fn output(&self) -> &[u8] {
        &self.output
    }

    /// The channel has taken this many bytes of the output.
    pub fn written(&mut self, now: Duration, bytes: usize) {
        self.output.advance(bytes);
        self.flush(now);
        free_if_large(&mut self.output);
        // The replica can't answer before it has received everything. Progress shows that it is
        // alive.
        if let (false, Link::Up(connection)) = (self.output.is_empty(), &mut self.link) {
            connection.progressed(now);
        }
    }

    /// Processes what was read from the connection. Leaves an incomplete frame in `bytes`.
    pub fn received(&mut self, now: Duration, bytes: &mut BytesMut) {
        let link = self.link_number;
        // A part of a large answer shows as well that the replica is alive.
        if let Link::Up(connection) = &mut self.link {
            connection.progressed(now);
        }
        // An answer may make the session leave the replica. Then the rest is void.
        while self.link_number == link {
            let is_greeting = matches!(self.link, Link::Handshake { .. });
            let bytes_max = if is_greeting { HELLO_BYTES_MAX } else { FRAME_BYTES_MAX };
            let step = match take_frame(bytes, bytes_max) {
                Ok(None) if bytes.is_empty() => return free_if_large(bytes),
                // The answers to polls wait behind a large one.
                Ok(None) => return self.polls.progressed(now),
                Ok(Some(frame)) if is_greeting => {
                    read_message(&frame).map(|welcome| self.welcome(now, welcome))
                }
                Ok(Some(frame)) => read_message(&frame).map(|answer| self.answer(now, answer)),
                Err(error) => Err(error),
            };
            if let Err(error) = step {
                let why = format!("it does not answer as a replica of ConCoord does: {error}");
                return self.connection_lost(now, why);
            }
        }
    }

    /// An answer has arrived. Restarts the timeout for the next one, or stops it if none is due.
    pub(super) fn restart_answer_timeout(&mut self, now: Duration) {
        let is_open = !self.queries.is_empty() || self.calls.await_answers();
        if let Link::Up(connection) = &mut self.link {
            // An idle session must leave a replica that has lost contact with the cluster, too.
            let is_stuck = connection.stuck_since.is_some() && self.id.is_some();
            let is_due = is_open || is_stuck || connection.awaits_session();
            connection.answer_due_since = is_due.then_some(now);
        }
    }

    /// The replica reports that calls wait, and why.
    pub(super) fn replica_waits(&mut self, now: Duration, why: String) {
        let Link::Up(connection) = &mut self.link else { return };
        if connection.stuck_since.is_none() {
            connection.stuck_since = Some(now);
            // Ask the replica once more before the session leaves it.
            connection.probe_delay = PROBE_DELAY;
        }
        self.no_contact_since.get_or_insert(now);
        self.waiting_reason = Some(why);
    }

    /// Returns the latest time for the next call of [`Session::wake`].
    pub fn wake_at(&self) -> Option<Duration> {
        let link_at = match &self.link {
            Link::Down | Link::Connecting { .. } => None,
            Link::Handshake { deadline, .. } => Some(*deadline),
            Link::Up(connection) => {
                let leave_at = self.leave_at(connection).map(|(at, _)| at);
                let others = [self.next_probe_at(connection), connection.return_at()];
                leave_at.into_iter().chain(others.into_iter().flatten()).min()
            }
        };
        link_at.into_iter().chain(self.loss_at()).min()
    }

    /// Returns when the session may expire, if a listener waits for the loss of a lock. The driver
    /// must call [`Session::wake`] by then, so it must not block for longer.
    pub(crate) fn loss_at(&self) -> Option<Duration> {
        self.id.and_then(|_| self.ledger().loss_at())
    }

    /// Performs the actions that are due.
    pub fn wake(&mut self, now: Duration) {
        if self.id.is_some() {
            self.ledger().check_expiry(now);
        }
        let is_due = |at: Option<Duration>| at.is_some_and(|at| now >= at);
        // One action is enough: the driver calls this again as long as another one is due.
        match &self.link {
            Link::Handshake { deadline, .. } if now >= *deadline => {
                self.connection_lost(now, "it accepted the connection but did not answer".into());
            }
            Link::Up(connection) => {
                if let Some((_, why)) = self.leave_at(connection).filter(|(at, _)| now >= *at) {
                    let why = why.to_owned();
                    self.leave_replica(now, why);
                } else if is_due(self.next_probe_at(connection)) {
                    self.probe(now);
                } else if is_due(connection.return_at()) {
                    self.return_to_leader(now);
                }
            }
            Link::Down | Link::Connecting { .. } | Link::Handshake { .. } => {}
        }
    }

    /// Returns when to leave the replica if it answers nothing more, and why.
    fn leave_at(&self, connection: &Connection) -> Option<(Duration, &str)> {
        let is_waiting = connection.answer_due_since.is_some() || !self.polls.is_empty();
        let stuck_since = connection.stuck_since.filter(|_| is_waiting);
        let waiting_reason = self.waiting_reason.as_deref().unwrap_or_default();
        let backoff = 1 << self.failed_replicas.min(DOUBLINGS_MAX);
        [
            (connection.probed_at, PROBE_TIMEOUT, "it accepts requests but does not answer"),
            (stuck_since, STUCK_TIMEOUT, waiting_reason),
            (connection.opening_since, OPEN_TIMEOUT, "it answers, but opens no session"),
        ]
        .into_iter()
        .filter_map(|(since, timeout, why)| Some((since? + timeout * backoff, why)))
        .min_by_key(|(at, _)| *at)
    }

    /// The replica has failed to answer.
    fn leave_replica(&mut self, now: Duration, why: String) {
        let Link::Up(Connection { address, replica, .. }) = &self.link else { return };
        self.failed_replicas = self.failed_replicas.saturating_add(1);
        self.route.stopped_answering(address, replica, why);
        self.disconnect(now);
    }

    /// Moves to the leader that had not answered, if the replica still follows it.
    fn return_to_leader(&mut self, now: Duration) {
        let Link::Up(connection) = &mut self.link else { return };
        if let Some(leader) = connection.leader.take()
            && self.route.return_to(&leader, &connection.address)
        {
            self.disconnect(now);
        }
    }

    /// When to ask next whether the replica is alive, or to send a keep-alive for an idle session.
    fn next_probe_at(&self, connection: &Connection) -> Option<Duration> {
        // The session leaves a stuck replica anyway, and a probe would restart that timeout.
        let poll_due_at = self.polls.answer_due_at().filter(|_| connection.stuck_since.is_none());
        let unanswered = connection
            .answer_due_since
            .or(poll_due_at)
            .filter(|_| connection.probed_at.is_none())
            .map(|at| at + connection.probe_delay);
        let idle = self.id.map(|_| connection.last_sent_at + KEEP_ALIVE.min(self.timeout / 3));
        unanswered.into_iter().chain(idle).min()
    }

    fn probe(&mut self, now: Duration) {
        let Link::Up(connection) = &mut self.link else { return };
        self.polls.progressed(now);
        connection.probed_at.get_or_insert(now);
        connection.expect_answer(now);
        connection.probe_delay = (connection.probe_delay * 2).min(PROBE_DELAY_MAX);
        if self.id.is_some() {
            return self.keep_alive(now);
        }
        // Without a session, ask for the status: every replica answers that at once.
        connection.last_sent_at = now;
        write_frame(&Request::Status, &mut self.output);
    }

    /// Tells the cluster that the client is alive, and asks whether the session still exists.
    pub(super) fn keep_alive(&mut self, now: Duration) {
        let (Some(id), Link::Up(connection)) = (self.id, &mut self.link) else { return };
        connection.last_sent_at = now;
        connection.expect_answer(now);
        if connection.kept_alive.replace(id) != Some(id) {
            connection.keep_alives.clear();
        }
        connection.keep_alives.push_back(now);
        connection.has_asked_window = false;
        self.acknowledge();
        write_frame(&Request::KeepAlive(id), &mut self.output);
    }

    /// Lets the replicas delete the large replies that have arrived.
    pub(super) fn acknowledge(&mut self) {
        if let (Some(id), Link::Up(_)) = (self.id, &self.link)
            && let Some(request) = self.calls.acknowledge(id)
        {
            write_frame(&request, &mut self.output);
        }
    }

    /// The cluster has answered, for this session, a request that was sent at `at`.
    pub(super) fn confirmed(&mut self, now: Duration, at: Option<Duration>) {
        self.confirmed_at = self.confirmed_at.max(at.unwrap_or_default());
        self.ledger().set_expiry(self.confirmed_at + self.timeout);
        self.failed_replicas = 0;
        self.no_contact_since = None;
        self.waiting_reason = None;
        if let Link::Up(connection) = &mut self.link {
            connection.is_confirming = false;
            connection.stuck_since = None;
        }
        self.flush(now);
    }

    /// A call was answered, but may not have renewed the session. So it must not delay the next
    /// keep-alive.
    pub(super) fn not_confirmed(&mut self, now: Duration) {
        if let Link::Up(connection) = &mut self.link {
            connection.last_sent_at =
                connection.first_keep_alive(self.id).unwrap_or(self.confirmed_at);
        }
        self.flush(now);
    }

    /// Sends queued calls, as far as possible.
    pub(super) fn flush(&mut self, now: Duration) {
        let Link::Up(connection) = &mut self.link else { return };
        self.calls.resend_busy(now, &mut self.output);
        if !self.calls.have_queued() || connection.awaits_session() {
            return;
        }
        let Some(id) = self.id else {
            if self.calls.need_session() {
                connection.opening_since = Some(now);
                connection.expect_answer(now);
                write_frame(&Request::Open, &mut self.output);
            }
            return;
        };
        // The session may have expired. A call that is sent now could get an unknown outcome. A
        // call that waits for the answer to a keep-alive can still go into a new session.
        if now > self.confirmed_at + self.timeout / 2 {
            connection.is_confirming = true;
            if connection.first_keep_alive(self.id).is_none() {
                self.probe(now);
            }
            return;
        }
        while self.output.len() < OUTPUT_BYTES_MAX
            && let Some(number) =
                self.calls.send_next(now, id, &self.default_class, &mut self.output)
        {
            self.calls_sent(now);
            if !self.deadlines.is_empty()
                && let Some(ticket) = self.calls.awaited(number)
            {
                self.send_deadline(now, ticket);
            }
        }
        if self.calls.need_wider_window(&self.default_class)
            && let Link::Up(connection) = &mut self.link
            && !std::mem::replace(&mut connection.has_asked_window, true)
        {
            write_frame(&Request::Window, &mut self.output);
        }
    }

    /// Calls were written to the output, so answers are due.
    pub(super) fn calls_sent(&mut self, now: Duration) {
        if let Link::Up(connection) = &mut self.link {
            connection.last_sent_at = now;
            connection.expect_answer(now);
        }
    }

    pub(super) fn send_query(&mut self, now: Duration, query: Query) {
        let request = match query {
            Query::Ready => return,
            Query::Interface => Request::Interface(self.class.clone().unwrap_or_default()),
            Query::Status => Request::Status,
            Query::Quotas => Request::Quotas,
            Query::Activity => Request::Activity,
            Query::History => Request::History,
        };
        if let Link::Up(connection) = &mut self.link {
            connection.expect_answer(now);
            write_frame(&request, &mut self.output);
        }
    }
}

/// Connects a session to a replica, and handles a connection that fails or breaks.
impl Session {
    /// Returns what the driver must do to get a connection.
    pub fn dial(&mut self, now: Duration) -> Dial {
        if !matches!(self.link, Link::Down) {
            return Dial::Idle;
        }
        if !self.needs_connection(now) {
            self.route.reset_refusals();
            return Dial::Idle;
        }
        let dial = self.route.next(now);
        if let Dial::Connect { address, within } = &dial {
            self.link = Link::Connecting { address: address.clone(), within: *within };
        }
        dial
    }

    /// Whether a connection is needed: for calls, queries or polls, or to keep a session alive that may
    /// not have expired.
    fn needs_connection(&self, now: Duration) -> bool {
        self.calls.need_connection()
            || !self.queries.is_empty()
            || !self.polls.is_empty()
            || (self.id.is_some() && now < self.disconnected_at + self.timeout)
    }

    /// The `nth` name of the bootstrap was looked up.
    pub fn name_looked_up(&mut self, nth: usize, found: Result<Vec<SocketAddr>, String>) {
        self.route.name_looked_up(nth, found);
    }

    /// The driver has connected to the address from [`Session::dial`].
    pub fn connected(&mut self, now: Duration) {
        let Link::Connecting { address, within } = &self.link else { return };
        self.link = Link::Handshake { address: address.clone(), deadline: now + *within };
        self.output.clear();
        self.output.extend_from_slice(&PREAMBLE);
        let hello = ClientHello {
            class: self.class.clone(),
            session: self.cluster.zip(self.id),
            password: self.password,
            origin: self.origin.clone().unwrap_or_else(origin::here),
            versions: Versions::SUPPORTED,
        };
        write_frame(&Hello::Client(hello), &mut self.output);
    }

    /// The driver could not connect to the address from [`Session::dial`].
    ///
    /// A client that has never reached its cluster gives up once all replicas have refused it for
    /// [`REFUSED`]: its address is probably wrong. Any other client continues, since its cluster
    /// may be restarting. So does a [patient](crate::Bootstrap::patient) one.
    pub fn connect_failed(&mut self, now: Duration, error: &io::Error) {
        let Link::Connecting { address, .. } = &self.link else { return };
        // A replica in this process that has ended never returns.
        if self.route.bootstrap().local.as_ref().is_some_and(MemoryConnector::is_closed) {
            return self.close_as_lost();
        }
        if error.kind() != io::ErrorKind::ConnectionRefused {
            return self.channel_failed(now, error);
        }
        self.route.refused(now, address, why_unconnected(error));
        self.disconnect(now);
        self.check_round();
        if self.cluster.is_none()
            && !self.route.bootstrap().is_patient
            && self.route.all_refuse(now)
        {
            let attempts = self.route.attempts().clone();
            self.fail_queued_and_queries(&Error::Unreachable { attempts, timeout: REFUSED });
        }
    }

    /// The driver could not create the channel, or could not decrypt what has arrived.
    pub(crate) fn channel_failed(&mut self, now: Duration, error: &io::Error) {
        // A firewall causes the same kind of error, but with an error number.
        if error.kind() == io::ErrorKind::PermissionDenied && error.raw_os_error().is_none() {
            self.denied(now, describe_denial(error, self.route.bootstrap().credentials()));
        } else {
            self.connection_lost(now, why_unconnected(error));
        }
    }

    /// The replica does not accept the client's key or token.
    pub(super) fn denied(&mut self, now: Duration, why: String) {
        let (Link::Connecting { address, .. } | Link::Handshake { address, .. }) = &self.link
        else {
            return self.connection_lost(now, why);
        };
        let error = Error::Denied(format!("no access to the replica at {address}: {why}"));
        let gives_up = self.route.denied(address, why);
        self.disconnect(now);
        self.check_round();
        // Keep trying while the session may be alive: the key file may get a new token, or the
        // address may belong to another cluster while this one restarts.
        let may_be_alive = self.id.is_some() && now < self.disconnected_at + self.timeout;
        if gives_up && !may_be_alive {
            self.end_session();
            self.fail_queued_and_queries(&error);
        }
    }

    /// The connection could not be made, or broke.
    pub fn connection_lost(&mut self, now: Duration, why: String) {
        match &self.link {
            // After `close`, the driver still writes the output. Without a connection it can't.
            Link::Down => return self.output.clear(),
            Link::Connecting { address, .. } | Link::Handshake { address, .. } => {
                self.route.failed(address, why);
            }
            Link::Up(Connection { address, has_answered: true, .. }) => {
                self.route.connection_lost(address, why);
            }
            Link::Up(Connection { address, .. }) => {
                self.route.closed_without_answer(now, address, why);
            }
        }
        self.disconnect(now);
        self.check_round();
    }

    pub(super) fn disconnect(&mut self, now: Duration) {
        if matches!(self.link, Link::Up(_)) {
            self.disconnected_at = now;
            self.no_contact_since.get_or_insert(now);
        }
        self.link = Link::Down;
        self.link_number += 1;
        self.output.clear();
        self.calls.cancel_abandoned();
    }
}
