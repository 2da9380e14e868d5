//! The requests of clients, and the path of a call through the replicas.
//!
//! # The path of a call
//!
//! 1. A client sends the call to any replica with objects. The replica records which connection
//!    waits for the reply (`pending`), and queues the call (`proposal_queue`). Under overload, a
//!    hosted call first waits at the `gate`.
//! 2. At the end of the turn, a leader proposes its queue in as few log entries as possible. Any
//!    other replica forwards its queue to the leader, which queues these commands as its own
//!    ([`PeerMessage::Forward`](crate::peer::PeerMessage::Forward)).
//! 3. When the entry is committed, every replica applies it. The session table decides whether the
//!    call runs ([`crate::machine::session`]).
//! 4. So every replica with objects computes the reply. The replica that the client is connected to
//!    sends the reply.
//!
//! Calls that only read do not use the log, see `reads`. Neither do the readers of events, see
//! `events`. The leader expires the sessions of silent clients, see `session_activity`.
//!
//! # Retries
//!
//! A message, a leader or a connection may be lost. So a call is submitted again
//!
//! - to each new leader ([`Requests::resubmit_all`]),
//! - if it was forwarded, and is not applied after a delay (`pending`),
//! - by the client, if its connection breaks, under the same number and perhaps through another
//!   replica.
//!
//! The log may therefore contain a call several times. It takes effect exactly once, since all
//! replicas apply the same log and find later copies in the session table. A replica that installs
//! a snapshot never applies the entries before it. It takes the replies from the sessions in the
//! snapshot ([`Requests::reply_from_snapshot`]).
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `call_forwarded.txt`: a client is connected to a follower
//! - `call_repeated.txt`: a client sends a call again
//! - `session_contested_expiry.txt`: a client returns while its expiration is in the log

mod admission;
mod connections;
mod costs;
mod events;
mod fair_queue;
mod gate;
mod majority_pace;
mod only_counters;
mod pending;
mod proposal_queue;
mod proposing;
mod reads;
mod replies;
mod session_activity;
mod timer_turns;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::activity::WorkerReport;
use concoord_protocol::call::{Call, CallId, ConnectionId, Lack, Origin, Outcome, SessionId};
use concoord_protocol::limits::{DEADLINE_NOTICE, RECEIVED_MAX, SESSION_IDLE_REPLY_BYTES};
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::view::{ReplicaId, View};

use self::admission::class_names;
use self::connections::{Connections, OverLimit};
use self::costs::Costs;
use self::events::Readers;
use self::events::waiting::ReaderId;
use self::gate::Gate;
use self::pending::{PendingRequests, RequestKey};
use self::proposal_queue::ProposalQueue;
pub(crate) use self::proposing::{Capacity, QueueProgress};
use self::reads::delegation::{ClientRead, DelegatedRead, Delegation};
use self::reads::hosted::HostedReads;
use self::reads::{ReadKind, Reads};
use self::replies::ReplyBudget;
use self::session_activity::SessionActivity;
use self::timer_turns::TimerTurns;
use crate::format::entry::Command;
use crate::machine::session::Sessions;
use crate::machine::{Effect, Ending};
use crate::raft::Consensus;
use crate::replica::base::{Actions, Facts};
use crate::replica::events::Action;
use crate::replica::readiness::NotReady;

/// At most this many deadlines of one turn go into a message. Clients repeat the others.
const NEW_DEADLINES_MAX: usize = 10_000;

/// While the cluster is closed for writes, a call is refused this long before its client would give up. The
/// client then knows that the call has not run.
const REFUSAL_NOTICE: Duration = Duration::from_secs(1);

/// The open requests of the clients that are connected to this replica. This state is not
/// replicated.
#[derive(Default)]
pub(crate) struct Requests {
    connections: Connections,
    costs: Costs,
    gate: Gate,
    /// The calls whose clients have just said how long they still wait.
    new_deadlines: Vec<(CallId, Duration)>,
    /// Commands to propose or to forward.
    queue: ProposalQueue,
    /// An upper bound of the queued commands whose connection has closed.
    abandoned: usize,
    /// Requests that need an entry of the log.
    pending: PendingRequests,
    /// The connections that wait for parked calls.
    parked: BTreeMap<CallId, ConnectionId>,
    reads: Reads,
    hosted_reads: HostedReads,
    /// At a leader: the hosted reads that other members should run.
    to_delegate: Vec<ClientRead>,
    /// At a leader: the reads that other members have got.
    delegation: Delegation,
    /// At another member: the reads that a leader has delegated, until their index is applied.
    delegated: VecDeque<DelegatedRead>,
    /// The last leader that has delegated a read to this member.
    delegating_leader: Option<ReplicaId>,
    readers: Readers,
    activity: SessionActivity,
    timers: TimerTurns,
    /// The last leader that the requests were submitted to.
    leader: Option<LeaderInTerm>,
    /// The number of refusals for overload at the last tick.
    refused_at_last_tick: u64,
    /// When that number has last grown.
    last_refusal: Option<Duration>,
    /// When calls were last proposed.
    proposed_at: Duration,
    /// Set while a leader collects calls for a larger entry.
    collects_until: Option<Duration>,
    /// The last term in which this replica has proposed its salt.
    salted_term: Option<u64>,
    /// Whether this process has applied commands of another leader, in the term of that leader.
    has_followed: bool,
    /// See `only_counters`.
    takes_only_counters: bool,
    /// Whether the cluster was closed for writes at the last applied entry.
    is_closed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct LeaderInTerm {
    id: ReplicaId,
    term: u64,
}

impl Requests {
    /// `reply_bytes` limits the memory of the replies that clients have not read.
    pub(crate) fn new(reply_bytes: u64) -> Self {
        let mut this = Self::default();
        this.connections.budget = ReplyBudget::new(reply_bytes.try_into().unwrap_or(usize::MAX));
        this
    }

    pub(crate) const fn take_only_counters(&mut self) {
        self.takes_only_counters = true;
    }

    pub(crate) const fn takes_only_counters(&self) -> bool {
        self.takes_only_counters
    }

    pub(crate) fn connected(&mut self, connection: ConnectionId, origin: Origin) {
        self.connections.add(connection, origin.bounded());
    }

    pub(crate) fn limited(&mut self, connection: ConnectionId, lack: Lack) {
        self.connections.set_lack(connection, lack);
    }

    /// The client of that call gives up when the time `left` has passed.
    pub(crate) fn set_deadline(&mut self, call: CallId, left: Duration, now: Duration) {
        let at = now + left.min(DEADLINE_NOTICE);
        self.gate.waiting.set_deadline(call, at);
        self.hosted_reads.waiting.set_deadline(call, at);
    }

    /// Handles a request that needs the objects of this replica.
    pub(crate) fn handle(
        &mut self,
        connection: ConnectionId,
        request: Request,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        // The client has given up this connection, and the request is late. It must not divert the
        // reply from the copy on the new connection.
        if let Request::Call(Call { session, .. })
        | Request::Cancel(CallId { session, .. })
        | Request::Close(session) = request
            && self.activity.has_moved_from(session, connection)
        {
            return actions.push(Action::Disconnect(connection));
        }
        let within_limits = match request {
            Request::Open => self.open_session(connection, facts.id()),
            Request::Call(call) => self.call(connection, call, facts, actions),
            Request::KeepAlive(session) => self.keep_alive(connection, session, facts),
            Request::Acknowledge { session, acked, received } => {
                self.acknowledge(session, acked, received, &facts.machine.state().sessions);
                Ok(())
            }
            Request::Close(session) => self.submit(connection, Command::Close(session)),
            Request::Cancel(call) => {
                self.connections.forget_busy(connection, call.sequence);
                self.submit(connection, Command::Cancel(call))
            }
            Request::Deadline(call, left) => {
                if self.is_closed && left <= REFUSAL_NOTICE && self.pending.take_for_refusal(call) {
                    self.queue.push(Command::Refuse(call));
                }
                if self.new_deadlines.len() < NEW_DEADLINES_MAX {
                    self.set_deadline(call, left, facts.now());
                    self.new_deadlines.push((call, left));
                }
                Ok(())
            }
            Request::Window => {
                return actions.answer(connection, Answer::Window(facts.machine.state().window()));
            }
            Request::ReadAtFollowers => return self.connections.read_at_followers(connection),
            Request::Interface(class) => {
                actions.answer(connection, self.interface(&class, facts.machine));
                Ok(())
            }
            // The server leaves out the other tables.
            Request::Backup | Request::Tables(_) | Request::LastCheckpoint => {
                self.reads.push(connection, ReadKind::Backup);
                Ok(())
            }
            Request::ClassNames => {
                actions.answer(connection, class_names(facts.machine));
                Ok(())
            }
            Request::Events(number, poll) => {
                return self.poll(ReaderId { connection, number }, poll, facts.now(), actions);
            }
            Request::CancelEvents(number) => {
                return self.cancel_poll(ReaderId { connection, number });
            }
            // The replica or the server has answered these.
            Request::Status
            | Request::Disk
            | Request::Storage
            | Request::Differences
            | Request::Host
            | Request::Tokens
            | Request::TryCode(_)
            | Request::Retention
            | Request::Quotas
            | Request::History
            | Request::Activity
            | Request::Admin(_)
            | Request::Keys(_) => Ok(()),
        };
        if within_limits.is_err() {
            actions.push(Action::Disconnect(connection));
        }
    }

    fn open_session(&mut self, connection: ConnectionId, me: ReplicaId) -> Result<(), OverLimit> {
        // A repeated request opens no second session.
        let key = RequestKey::Open(connection);
        if self.pending.contains(key) {
            return Ok(());
        }
        self.connections.charge_session(connection)?;
        let open = Command::Open(me, connection, self.connections.origin(connection));
        let open = Arc::new(open);
        self.pending.insert(key, connection, Arc::clone(&open));
        self.queue.push(open);
        Ok(())
    }

    fn call(
        &mut self,
        connection: ConnectionId,
        call: Call,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Result<(), OverLimit> {
        if let Some(refusal) = self.refusal(&call, facts.machine) {
            self.connections.forget_busy(connection, call.sequence);
            let outcome = Outcome::Refused(refusal);
            actions.answer(connection, Answer::Reply { sequence: call.sequence, outcome });
            return Ok(());
        }
        self.renew_session(call.session, connection, facts);
        // Acknowledgements of parked calls must reach the log, so a read that carries some is logged, too.
        let is_read = facts.machine.is_read_only(&call) && call.received.is_empty();
        let lacks_room = |client: &str| {
            self.gate.is_full_for(client) && self.costs.time_of(&call, facts.machine).is_some()
        };
        if !is_read && self.connections.check_busy(connection, &call, lacks_room) {
            actions.answer(connection, Answer::Busy { sequence: call.sequence });
            return Ok(());
        }
        self.connections.charge_call(connection, &call)?;
        if is_read {
            self.reads.push(connection, ReadKind::Call(call));
        } else {
            let command = match self.connections.lack(connection) {
                Some(lack) => Command::LimitedCall(call, lack),
                None => Command::Call(call),
            };
            self.add_pending(connection, command);
        }
        Ok(())
    }

    /// Answers a keep-alive only once this replica is ready, so that its client leaves meanwhile. It
    /// must not be dropped, since the client counts the answers.
    pub(crate) fn hold_keep_alive(
        &mut self,
        connection: ConnectionId,
        session: SessionId,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        // The client is active, so its session must not expire.
        self.renew_session(session, connection, facts);
        match self.connections.charge(connection, 0) {
            Ok(()) => self.reads.hold(connection, session),
            Err(OverLimit) => actions.push(Action::Disconnect(connection)),
        }
    }

    /// Lets the held keep-alives continue, if there are any and this replica `is_ready`.
    pub(crate) fn release_keep_alives(&mut self, is_ready: impl FnOnce() -> bool) {
        if self.reads.has_held() && is_ready() {
            self.reads.release_held();
        }
    }

    /// Answers a keep-alive like a read: only after the leader has recorded that the session is
    /// active.
    fn keep_alive(
        &mut self,
        connection: ConnectionId,
        session: SessionId,
        facts: Facts<'_>,
    ) -> Result<(), OverLimit> {
        self.renew_session(session, connection, facts);
        self.connections.charge(connection, 0)?;
        self.reads.push(connection, ReadKind::KeepAlive(session));
        Ok(())
    }

    /// Submits a command without arguments for a client.
    fn submit(&mut self, connection: ConnectionId, command: Command) -> Result<(), OverLimit> {
        self.connections.charge(connection, 0)?;
        self.add_pending(connection, command);
        Ok(())
    }

    /// Queues a command whose answer a client waits for. The client may have sent the same request
    /// before, on this or another connection.
    fn add_pending(&mut self, connection: ConnectionId, command: Command) {
        let command = Arc::new(command);
        if let Some(key) = RequestKey::of(&command) {
            let replaced = self.pending.insert(key, connection, Arc::clone(&command));
            if let Some(replaced) = replaced {
                self.connections.discharge(replaced.connection, replaced.bytes());
            }
        }
        self.gate.add(command, None);
    }

    /// Renews a session whose client is active. Unknown sessions are ignored.
    pub(crate) fn renew_session(
        &mut self,
        session: SessionId,
        connection: ConnectionId,
        facts: Facts<'_>,
    ) {
        if facts.machine.state().sessions.contains(session) {
            self.activity.active(session, connection, facts.now());
        }
    }

    /// A large request is still arriving, and the client's keep-alives wait behind it. So this renews
    /// the client's sessions, and answers. After a silence, the client would start again at another replica.
    pub(crate) fn receiving(
        &mut self,
        connection: ConnectionId,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let sessions = self.activity.on(connection);
        if !sessions.is_empty() {
            // Clients of all releases accept this answer at any time, and it confirms no session.
            actions.answer(connection, members(&facts.machine.state().view));
        }
        for session in sessions {
            self.renew_session(session, connection, facts);
        }
    }

    /// An idle client acknowledges replies. If its session keeps at least
    /// [`SESSION_IDLE_REPLY_BYTES`], this proposes a command that deletes them on all replicas. A
    /// lost proposal needs no retry: the client repeats the acknowledgement with each keep-alive.
    fn acknowledge(
        &mut self,
        session: SessionId,
        acked: u64,
        received: Vec<u64>,
        sessions: &Sessions,
    ) {
        let kept = sessions.reply_bytes(session);
        if kept < SESSION_IDLE_REPLY_BYTES || received.len() > RECEIVED_MAX {
            return;
        }
        // The last acknowledgement may still be in the queue.
        let is_queued = self.queue.iter().any(|command| {
            matches!(command, Command::Acknowledge { session: queued, .. } if *queued == session)
        });
        if !is_queued {
            self.queue.push(Command::Acknowledge { session, acked, received });
        }
    }

    /// Performs periodic work.
    pub(crate) fn tick(
        &mut self,
        not_ready: Option<NotReady>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        // Overdue calls go to the front, since they are older than those in the queue. The end of a
        // session must not overtake its calls.
        // On a congested link they are not lost, and copies would delay them further.
        let is_congested =
            facts.serving_leader().is_some_and(|it| facts.health_reports.is_congested(it));
        let overdue = if is_congested { Vec::new() } else { self.pending.overdue(facts.now()) };
        let is_call = |command: &Arc<Command>| command.call().is_some();
        let (calls, others): (Vec<_>, Vec<_>) = overdue.into_iter().partition(is_call);
        for call in calls.into_iter().rev() {
            self.queue.push_first(call);
        }
        self.queue.extend(others);
        if self.refused_count() > self.refused_at_last_tick {
            self.refused_at_last_tick = self.refused_count();
            self.last_refusal = Some(facts.now());
        }
        self.gate.waiting.forget_deadlines(facts.now());
        self.hosted_reads.waiting.forget_deadlines(facts.now());
        self.reads.find_overdue(facts.now());
        if facts.is_established_serving_leader() {
            self.activity.queue_expirations(&mut self.queue, facts, actions);
        } else if let Some(leader) = facts.serving_leader() {
            self.activity.report(leader, actions);
        }
        // Tell clients with open requests why they have to wait.
        if let Some(reason) = not_ready.map(|reason| reason.to_string()) {
            let waiting = self.connections.with_open_calls().chain(self.pending.opening());
            for connection in waiting.collect::<BTreeSet<_>>() {
                actions.answer(connection, Answer::Waiting(reason.clone()));
            }
        }
    }

    /// Whether the log contains an unapplied expiration of a session that has been active since.
    /// Until the expiration is applied, the leader confirms no read index.
    pub(crate) fn has_contested_expiration(&self, consensus: &Consensus) -> bool {
        consensus.is_leader() && self.activity.contested_index() > consensus.applied_index()
    }

    /// Another replica reports that these sessions are active.
    pub(crate) fn handle_active_sessions(&mut self, sessions: Vec<SessionId>, now: Duration) {
        for session in sessions {
            self.activity.renew(session, now);
        }
    }

    /// Starts to count the silence of all sessions now.
    pub(crate) fn reset_activity(&mut self, sessions: &Sessions, now: Duration) {
        self.activity.reset(sessions.ids(), now);
    }

    /// Submits all open requests again if there is a new leader or term. The sessions detect those
    /// that are committed already. Returns whether there is a new leader.
    pub(crate) fn follow_leader(&mut self, facts: Facts<'_>, actions: &mut Actions) -> bool {
        let Some(id) = facts.serving_leader() else { return false };
        let leader = LeaderInTerm { id, term: facts.consensus.term() };
        if self.leader == Some(leader) {
            return false;
        }
        self.leader = Some(leader);
        self.resubmit_all();
        if let Some(member) = facts.view().member(id) {
            let address = member.address.clone();
            self.send_to_all(&Answer::Leader(address), actions);
        }
        true
    }

    /// The stream to the leader broke. Forwarded commands may be lost, even if the same replica
    /// continues to lead.
    pub(crate) const fn leader_lost(&mut self) {
        self.leader = None;
    }

    /// Queues all open requests again.
    pub(crate) fn resubmit_all(&mut self) {
        self.clear_queue();
        self.activity.forget_expirations();
        for command in self.pending.resubmit() {
            self.gate.add(command, None);
        }
        self.reads.resubmit_all();
    }

    /// Submits the open calls and cancellations again if the cluster has just opened for writes, since it
    /// has held them. Call it after each entry and snapshot.
    pub(crate) fn follow_closure(&mut self, is_closed: bool) {
        if std::mem::replace(&mut self.is_closed, is_closed) && !is_closed {
            for command in self.pending.resubmit_calls() {
                self.gate.add(command, None);
            }
        }
    }

    fn clear_queue(&mut self) {
        self.queue.clear();
        self.gate.clear();
        self.timers.queue_cleared();
    }

    /// Lets the gate follow the workers of the other voters. Call it at each tick.
    pub(crate) fn follow_majority(&mut self, facts: Facts<'_>) {
        self.gate.majority.follow(facts);
    }

    /// Logs only a few hosted calls at a time, as at the start of a burst.
    pub(crate) const fn slow_down(&mut self) {
        self.gate.close_window();
    }

    pub(crate) fn clock_advanced(&mut self) {
        self.timers.allow_full_turn();
    }

    /// The worker reports how long its units have taken.
    pub(crate) fn learn_costs(&mut self, report: &WorkerReport) {
        self.costs.learn(report);
        self.timers.learn_cost(report.timers);
    }

    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        self.abandoned += self.pending.disconnected(connection);
        let had_parked_calls = self.connections.remove(connection);
        if had_parked_calls {
            self.parked.retain(|_, parked| *parked != connection);
        }
        self.reads.disconnected(connection);
        self.hosted_reads.disconnected(connection);
        self.readers.disconnected(connection);
        self.activity.disconnected(connection);
        // While there is no quorum the queue stays, but clients may connect and disconnect all the
        // time.
        if 2 * self.abandoned > self.queue.len() + self.gate.waiting.len() {
            self.drop_abandoned();
        }
    }

    /// Closes all connections. The clients connect to other replicas.
    pub(crate) fn disconnect_all(&mut self, actions: &mut Actions) {
        for connection in self.connections.ids().collect::<Vec<_>>() {
            self.disconnected(connection);
            actions.push(Action::Disconnect(connection));
        }
        self.drop_reads(actions);
    }

    /// Whether a client that is connected to this replica waits for the reply to that call.
    pub(crate) fn is_awaited(&self, call: CallId) -> bool {
        self.pending.contains(RequestKey::Call(call)) || self.parked.contains_key(&call)
    }

    /// Whether no request needs a tick to continue. Parked calls and waiting readers of events need none.
    pub(crate) fn is_idle(&self) -> bool {
        self.queued_count() == 0
            && self.waiting_count() == 0
            && self.reads.is_empty()
            && self.oldest_hosted_read().is_none()
            && !self.connections.budget.has_queue()
    }

    /// Returns the number of commands that wait to be proposed.
    pub(crate) fn queued_count(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn parked_count(&self) -> usize {
        self.parked.len()
    }

    /// Returns the number of calls that wait because the worker is busy.
    pub(crate) fn waiting_count(&self) -> usize {
        self.gate.waiting.len() + self.hosted_reads.waiting.len()
    }

    /// Returns the number of calls that were refused for overload so far.
    pub(crate) const fn refused_count(&self) -> u64 {
        self.gate.refused + self.hosted_reads.refused
    }

    pub(crate) const fn last_refusal(&self) -> Option<Duration> {
        self.last_refusal
    }

    pub(crate) fn send_to_all(&self, answer: &Answer, actions: &mut Actions) {
        let answers = self.connections.ids().map(|id| Action::Answer(id, answer.clone()));
        actions.extend(answers);
    }
}

/// Sends clients the outcomes of their requests.
impl Requests {
    /// An entry with commands of the present leader is applied, and that leader is another replica.
    pub(crate) const fn note_following(&mut self) {
        self.has_followed = true;
    }

    /// An entry with that call is applied.
    pub(crate) fn applied(&mut self, call: &Call) {
        self.pending.applied(call.id());
        self.gate.large_calls.remove(&call.id());
    }

    /// Handles an effect of an applied command: answers the client, if it is connected to this
    /// replica.
    pub(crate) fn effect(
        &mut self,
        effect: Effect,
        me: ReplicaId,
        now: Duration,
        actions: &mut Actions,
    ) {
        match effect {
            Effect::Opened(replica, connection, result) => {
                if let Ok(session) = result {
                    self.activity.opened(session, now);
                }
                if replica != me {
                    return;
                }
                let request = self.pending.remove(RequestKey::Open(connection));
                if request.is_some() {
                    if let Ok(session) = result {
                        self.activity.opened_here(session, connection);
                    }
                    let answer = result.map_or_else(Answer::NotOpened, Answer::Opened);
                    actions.push(Action::Answer(connection, answer));
                }
            }
            Effect::Replied(call, outcome) => self.reply(call, outcome, actions),
            Effect::Parked(call) => self.park(call, actions),
            Effect::Early(call) => {
                if let Some(connection) = self.end_request(RequestKey::Call(call)) {
                    actions.answer(connection, Answer::Busy { sequence: call.sequence });
                }
            }
            Effect::Ended(session, ending) => self.end_session(session, ending, actions),
            Effect::Host(_)
            | Effect::HostDeferred(..)
            | Effect::Skip(_)
            | Effect::SkipUnit(..)
            | Effect::Blocked(..)
            | Effect::Checkpoint
            | Effect::Comparison
            | Effect::Upgraded(..)
            | Effect::UpgradeAborted(_) => {}
        }
    }

    /// Sends the reply of a call, if its client is connected to this replica.
    fn reply(&mut self, call: CallId, outcome: Outcome, actions: &mut Actions) {
        // The client may wait for the call itself, or for its cancellation. End all of them.
        let waiting = self.end_request(RequestKey::Call(call));
        let parked = self.unpark(call);
        let cancelled = self.end_request(RequestKey::Cancel(call));
        let called = waiting.or(parked).or(cancelled);
        let mut send = |connection, outcome| {
            if let Some(mut replies) = self.connections.replies(connection) {
                replies.send(call.sequence, outcome, actions);
            }
        };
        // The client has reconnected, and this replica can't tell which connection is alive.
        if let Some(connection) = cancelled
            && cancelled != called
        {
            send(connection, outcome.clone());
        }
        if let Some(connection) = called {
            send(connection, outcome);
        }
    }

    /// Removes a request. Returns the connection that waits for the answer.
    fn end_request(&mut self, key: RequestKey) -> Option<ConnectionId> {
        let request = self.pending.remove(key)?;
        self.connections.discharge(request.connection, request.bytes());
        Some(request.connection)
    }

    /// The call is parked: its reply may take any time, so it no longer counts towards the limit of
    /// open calls.
    fn park(&mut self, call: CallId, actions: &mut Actions) {
        let Some(connection) = self.end_request(RequestKey::Call(call)) else { return };
        self.unpark(call);
        self.parked.insert(call, connection);
        actions.push(match self.connections.park(connection) {
            Ok(()) => Action::Answer(connection, Answer::Parked { sequence: call.sequence }),
            Err(OverLimit) => Action::Disconnect(connection),
        });
    }

    fn unpark(&mut self, call: CallId) -> Option<ConnectionId> {
        let connection = self.parked.remove(&call)?;
        self.connections.unpark(connection);
        Some(connection)
    }

    /// Answers the request to end the session, or tells its client that it has expired. Forgets its
    /// parked calls and cancellations: they get no reply.
    fn end_session(&mut self, session: SessionId, ending: Ending, actions: &mut Actions) {
        self.gate.session_ended(session);
        let first = CallId { session, sequence: 0 };
        let last = CallId { session, sequence: u64::MAX };
        for (_, connection) in self.parked.extract_if(first..=last, |_, _| true) {
            self.connections.unpark(connection);
        }
        for connection in self.pending.remove_cancellations(session) {
            self.connections.discharge(connection, 0);
        }
        if let Some(connection) = self.end_request(RequestKey::Close(session)) {
            actions.push(Action::Answer(connection, Answer::Closed(session)));
        }
        let last_connection = self.activity.ended(session);
        if let Some(connection) = last_connection
            && ending == Ending::Expired
        {
            actions.push(Action::Answer(connection, Answer::Expired(session)));
        }
    }

    /// Answers the calls whose entries a snapshot has replaced.
    pub(crate) fn reply_from_snapshot(&mut self, sessions: &Sessions, actions: &mut Actions) {
        let calls = self.pending.calls().chain(self.parked.keys().copied());
        for call in calls.collect::<Vec<_>>() {
            let CallId { session, sequence } = call;
            if let Some(outcome) = sessions.outcome(session, sequence).cloned() {
                if sessions.was_parked(session, sequence) {
                    // The client must know that the call was parked, since it acknowledges such
                    // replies one by one.
                    self.park(call, actions);
                }
                self.reply(call, outcome, actions);
            } else if sessions.is_parked(session, sequence) {
                self.park(call, actions);
            }
        }
    }
}

/// Returns the replicas to which a client connects if this one fails.
pub(super) fn members(view: &View) -> Answer {
    Answer::Members(view.voters_with_objects().map(|member| member.address.clone()).collect())
}
