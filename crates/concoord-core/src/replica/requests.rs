//! The requests of clients, and the path of a call through the replicas.
//!
//! # The path of a call
//!
//! 1. A client sends the call to any replica with objects. The replica records which connection
//!    waits for the reply (`pending`), and queues the call (`proposal_queue`).
//! 2. At the end of the turn, a leader proposes its queue in as few log entries as possible. Any
//!    other replica forwards its queue to the leader, which queues these commands as its own
//!    ([`PeerMessage::Forward`]).
//! 3. When the entry is committed, every replica applies it. The session table decides whether the
//!    call runs ([`crate::machine::session`]).
//! 4. So every replica with objects computes the reply. The one that the client is connected to
//!    sends it.
//!
//! Calls that only read do not use the log, see `reads`. The leader expires the sessions of silent
//! clients, see `session_activity`.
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

mod connections;
mod pending;
mod proposal_queue;
mod reads;
mod replies;
mod session_activity;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::call::{Call, CallId, ConnectionId, Origin, Outcome, Refusal, SessionId};
use concoord_protocol::classes::ClassKind;
use concoord_protocol::interface::{Interface, is_callable};
use concoord_protocol::limits::{
    ARGUMENT_BYTES_MAX, FORWARDED_BYTES_MAX, METHOD_BYTES_MAX, NAME_BYTES_MAX, RECEIVED_MAX,
    SESSION_IDLE_REPLY_BYTES,
};
use concoord_protocol::message::{Answer, ClientHello, Request, Welcome};
use concoord_protocol::operation::Operation;
use concoord_protocol::view::ReplicaId;
use tracing::Level;

use self::connections::{Connections, OverLimit};
use self::pending::{PendingRequests, RequestKey};
use self::proposal_queue::ProposalQueue;
use self::reads::{Read, ReadKind, Reads};
use self::replies::Replies;
use self::session_activity::SessionActivity;
use crate::format::entry::{Command, StepId, in_parts, pack};
use crate::machine::session::Sessions;
use crate::machine::{Effect, Ending, Machine};
use crate::peer::PeerMessage;
use crate::replica::base::Base;
use crate::replica::events::{Action, WorkerAction};
use crate::replica::readiness::{NotReady, text};

/// How long a durable leader collects calls while an entry is uncommitted. It is longer than disks
/// and network of one site take, and short compared to a round trip between continents.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(10);

/// The open requests of the clients that are connected to this replica. This state is not
/// replicated.
#[derive(Default)]
pub(crate) struct Requests {
    connections: Connections,
    /// Commands to propose or to forward.
    queue: ProposalQueue,
    /// An upper bound of the queued commands whose connection has closed.
    abandoned: usize,
    /// Requests that need an entry of the log.
    pending: PendingRequests,
    /// The connections that wait for parked calls.
    parked: BTreeMap<CallId, ConnectionId>,
    reads: Reads,
    activity: SessionActivity,
    /// The last leader that the requests were submitted to, and its term.
    leader: Option<(ReplicaId, u64)>,
    /// When calls were last proposed.
    proposed_at: Duration,
}

/// How many of the queued commands a leader may propose.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    /// As many as the consensus takes.
    Any,
    /// Only commands to skip a call: workers wait for them. Calls stay in the queue. There they
    /// count towards the limits of their clients; in a worker that lags they would fill the memory.
    Skips,
}

impl Requests {
    /// Answers the hello of a client.
    pub(crate) fn answer_hello(
        hello: &ClientHello,
        base: &Base,
        not_ready: Option<NotReady>,
    ) -> Welcome {
        let Some(view) = base.joined_view().filter(|view| !view.is_provisional()) else {
            return Welcome::NotYet(text(not_ready));
        };
        let versions = base.config().member.versions;
        let Some(version) = versions.negotiate(hello.versions) else {
            return Welcome::Refused(format!(
                "it supports protocol version {versions}, and the client {}: install the same \
                 release of ConCoord on both sides",
                hello.versions
            ));
        };
        let is_resumed = hello.session.is_some_and(|(cluster, _)| cluster == view.cluster);
        // A session may use other classes, too. So it continues if the first one was removed.
        if let Some(wanted) = hello.class.as_ref().filter(|_| !is_resumed)
            && let Err(refusal) = interface_for_client(wanted, &base.machine)
        {
            return Welcome::Refused(refusal.to_string());
        }
        let leader = base.serving_leader().and_then(|leader| view.member(leader));
        Welcome::Client {
            cluster: view.cluster,
            version,
            replica: base.config().member.address.clone(),
            leader: leader.map(|leader| leader.address.clone()),
            members: view.voters_with_objects().map(|member| member.address.clone()).collect(),
            class: base.machine.default_class().into(),
            session_timeout_ms: u64::try_from(base.config().session_timeout.as_millis())
                .unwrap_or(u64::MAX),
        }
    }

    pub(crate) fn connected(&mut self, connection: ConnectionId, origin: Origin) {
        self.connections.add(connection, origin.bounded());
    }

    /// Handles a request that needs the objects of this replica.
    pub(crate) fn handle(&mut self, connection: ConnectionId, request: Request, base: &mut Base) {
        let within_limits = match request {
            Request::Open => self.open_session(connection, base),
            Request::Call(call) => self.call(connection, call, base),
            Request::KeepAlive(session) => self.keep_alive(connection, session, base),
            Request::Acknowledge { session, acked, received } => {
                self.acknowledge(session, acked, received, base);
                Ok(())
            }
            Request::Close(session) => self.submit(connection, Command::Close(session)),
            Request::Cancel(call) => self.submit(connection, Command::Cancel(call)),
            Request::Interface(class) => {
                let answer = match interface_for_client(&class, &base.machine) {
                    Ok(interface) => Answer::Interface(interface.clone()),
                    Err(refusal) => Answer::NoInterface(refusal),
                };
                base.answer(connection, answer);
                Ok(())
            }
            Request::Backup => {
                self.reads.push(connection, ReadKind::Backup);
                Ok(())
            }
            // The replica or the server has answered these.
            Request::Status | Request::Admin(_) | Request::Keys(_) => Ok(()),
        };
        if within_limits.is_err() {
            base.actions.push(Action::Disconnect(connection));
        }
    }

    fn open_session(&mut self, connection: ConnectionId, base: &Base) -> Result<(), OverLimit> {
        // A repeated request opens no second session.
        let key = RequestKey::Open(connection);
        if self.pending.contains(key) {
            return Ok(());
        }
        self.connections.charge_session(connection)?;
        let open = Command::Open(base.id(), connection, self.connections.origin(connection));
        let open = Arc::new(open);
        self.pending.insert(key, connection, Arc::clone(&open));
        self.queue.push(open);
        Ok(())
    }

    fn call(
        &mut self,
        connection: ConnectionId,
        call: Call,
        base: &mut Base,
    ) -> Result<(), OverLimit> {
        // Every replica would refuse this call, so don't log it.
        if let Some(refusal) = refusal(&call, &base.machine) {
            let outcome = Outcome::Refused(refusal);
            base.answer(connection, Answer::Reply { sequence: call.sequence, outcome });
            return Ok(());
        }
        self.renew_session(call.session, connection, base);
        self.connections.charge_call(connection, &call)?;
        // Acknowledgements of parked calls must reach the log, so a read with such uses it too.
        if base.machine.is_read_only(&call) && call.received.is_empty() {
            self.reads.push(connection, ReadKind::Call(call));
        } else {
            self.add_pending(connection, Command::Call(call));
        }
        Ok(())
    }

    /// Answers a keep-alive like a read: only after the leader has recorded that the session is
    /// active.
    fn keep_alive(
        &mut self,
        connection: ConnectionId,
        session: SessionId,
        base: &Base,
    ) -> Result<(), OverLimit> {
        self.renew_session(session, connection, base);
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
        if let Some(key) = RequestKey::of(&command)
            && let Some(before) = self.pending.insert(key, connection, Arc::clone(&command))
        {
            self.connections.discharge(before.connection, before.bytes());
        }
        self.queue.push(command);
    }

    /// Renews a session whose client is active. Unknown sessions are ignored.
    pub(crate) fn renew_session(
        &mut self,
        session: SessionId,
        connection: ConnectionId,
        base: &Base,
    ) {
        if base.machine.state().sessions.contains(session) {
            self.activity.active(session, connection, base.now());
        }
    }

    /// Renews the sessions that were last active on this connection.
    pub(crate) fn renew_sessions(&mut self, connection: ConnectionId, base: &Base) {
        for session in self.activity.on(connection) {
            self.renew_session(session, connection, base);
        }
    }

    /// An idle client acknowledges replies. If its session keeps at least
    /// [`SESSION_IDLE_REPLY_BYTES`], this proposes a command that deletes them on all replicas. A
    /// lost proposal needs no retry: the client repeats the acknowledgement with each keep-alive.
    fn acknowledge(&mut self, session: SessionId, acked: u64, received: Vec<u64>, base: &Base) {
        let kept = base.machine.state().sessions.reply_bytes(session);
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
    pub(crate) fn tick(&mut self, not_ready: Option<NotReady>, base: &mut Base) {
        // Overdue calls go to the front, since they are older than those in the queue. The end of a
        // session must not overtake its calls.
        let overdue = self.pending.overdue(base.now());
        let is_call = |command: &Arc<Command>| matches!(**command, Command::Call(_));
        let (calls, others): (Vec<_>, Vec<_>) = overdue.into_iter().partition(is_call);
        for call in calls.into_iter().rev() {
            self.queue.push_first(call);
        }
        self.queue.extend(others);
        self.reads.requeue_overdue(base.now());
        if base.is_established_serving_leader() {
            self.expire_sessions(base);
        } else if let Some(leader) = base.serving_leader() {
            self.report_active_sessions(leader, base);
        }
        // Tell clients with open requests why they have to wait.
        if let Some(reason) = not_ready.map(|reason| reason.to_string()) {
            let waiting = self.connections.with_open_calls().chain(self.pending.opening());
            for connection in waiting.collect::<BTreeSet<_>>() {
                base.answer(connection, Answer::Waiting(reason.clone()));
            }
        }
    }

    fn expire_sessions(&mut self, base: &mut Base) {
        // The last expirations may still be in the queue.
        if self.queue.has_expirations() {
            return;
        }
        // The leader has recorded the activity of its own clients itself.
        self.activity.take_unreported();
        let applied = base.consensus.applied_index();
        let silent = self.activity.silent(silent_since(base), applied);
        self.queue.extend(silent.into_iter().map(Command::Expire));
        // A client that acknowledges no replies would fill the memory of all replicas.
        for session in base.machine.state().sessions.overfull() {
            if self.activity.is_expiring(session) {
                continue;
            }
            self.queue.push(Command::Expire(session));
            let text =
                format!("session {session} expires: its client does not acknowledge replies");
            base.note(Level::WARN, text);
        }
    }

    /// Removes queued expirations of sessions that have become active again.
    fn drop_outdated_expirations(&mut self, base: &Base) {
        if !self.queue.has_expirations() {
            return;
        }
        let since = silent_since(base);
        let overfull = LazyCell::new(|| base.machine.state().sessions.overfull());
        let Self { queue, activity, .. } = self;
        queue.retain_own(|command| {
            let Command::Expire(session) = command else { return true };
            activity.is_silent(*session, since) || overfull.contains(session)
        });
    }

    /// Whether the log contains an unapplied expiration of a session that has been active since.
    /// Until the expiration is applied, the leader confirms no read index.
    pub(crate) fn has_contested_expiration(&self, base: &Base) -> bool {
        base.is_serving_leader() && self.activity.contested_index() > base.consensus.applied_index()
    }

    /// Reports the active sessions to the leader.
    fn report_active_sessions(&mut self, leader: ReplicaId, base: &mut Base) {
        let sessions = self.activity.take_unreported();
        if !sessions.is_empty() {
            base.send(leader, PeerMessage::ActiveSessions(sessions));
        }
    }

    /// Another replica reports that these sessions are active.
    pub(crate) fn handle_active_sessions(&mut self, sessions: Vec<SessionId>, now: Duration) {
        for session in sessions {
            self.activity.renew(session, now);
        }
    }

    /// Starts to count the silence of all sessions now.
    pub(crate) fn reset_activity(&mut self, base: &Base) {
        self.activity.reset(base.machine.state().sessions.ids(), base.now());
    }

    /// Proposes the queued commands, or forwards them to the leader.
    pub(crate) fn propose(&mut self, room: Room, base: &mut Base) {
        if base.is_serving_leader() {
            self.propose_entries(room, base);
        } else if let Some(leader) = base.serving_leader() {
            for commands in in_parts(self.take_to_forward(base.now())) {
                base.send(leader, PeerMessage::Forward(commands));
            }
        } else {
            // All open requests stay in `pending`, and are submitted again when there is a leader.
            self.queue.clear();
            self.leader = None;
        }
    }

    /// Proposes the queue as few entries.
    fn propose_entries(&mut self, room: Room, base: &mut Base) {
        // Propose nothing while a change of the members is pending. Otherwise an entry after the
        // removal of a third voter could be committed with the vote of that one. If the leader then
        // dies, the other remaining voter continues alone, without that entry.
        if base.consensus.is_changing() {
            return;
        }
        self.drop_outdated_expirations(base);
        // While the disks write, collect calls for one larger entry. Many small entries would each
        // cost a write on every disk.
        if base.config().member.durable
            && base.consensus.uncommitted() > 0
            && room == Room::Any
            && base.now() < self.proposed_at + BATCH_DELAY_MAX
            && !self.queue.fills_entry()
        {
            return;
        }
        let times = base.entry_times();
        // Timers of objects fire when an entry is applied. Propose one if no call does it in time.
        if room == Room::Any {
            let timer = base.machine.due();
            let applied_ms = base.machine.state().clock_ms;
            if base.clock.must_wake(timer, applied_ms, times.clock_ms) {
                self.queue.push(Command::Wake);
            }
            self.drop_abandoned();
        }
        let most = match room {
            Room::Any => self.queue.len(),
            // `enqueue_skip` puts them at the front.
            Room::Skips => {
                let commands = self.queue.iter();
                commands.take_while(|command| matches!(command, Command::Skip(..))).count()
            }
        };
        let mut proposed = 0;
        for (entry, commands) in pack(times, self.queue.iter().take(most)) {
            // The consensus refuses entries while too many are uncommitted. The rest stays in the
            // queue.
            if !base.consensus.propose(entry) {
                break;
            }
            proposed += commands;
        }
        if proposed > 0 {
            self.proposed_at = base.now();
        }
        let index = base.consensus.last_index();
        let Self { queue, activity, .. } = self;
        queue.take(proposed, |command| {
            if let Command::Expire(session) = *command {
                activity.expire(session, index);
            }
        });
    }

    /// Takes the commands that may be forwarded now from the queue. They keep their order, so the
    /// calls of a client are committed in order unless a message is lost.
    fn take_to_forward(&mut self, now: Duration) -> Vec<Command> {
        self.drop_abandoned();
        let mut commands = 0;
        for command in self.queue.iter() {
            if self.pending.sent_bytes() >= FORWARDED_BYTES_MAX {
                break;
            }
            self.pending.forward(command, now);
            commands += 1;
        }
        let mut taken = Vec::with_capacity(commands);
        self.queue.take(commands, |command| taken.push(Arc::unwrap_or_clone(command)));
        taken
    }

    /// Queues a command of this replica.
    pub(crate) fn enqueue(&mut self, command: Command) {
        self.queue.push(command);
    }

    /// Queues the command that makes all replicas skip a call, before all others: they may wait for
    /// it.
    pub(crate) fn enqueue_skip(&mut self, step: StepId) {
        let skip = Command::Skip(step);
        if !self.queue.iter().any(|command| *command == skip) {
            self.queue.push_first(skip);
        }
    }

    /// Queues commands that another replica has forwarded.
    pub(crate) fn handle_forwarded(
        &mut self,
        from: ReplicaId,
        commands: Vec<Command>,
        now: Duration,
    ) {
        for command in commands {
            if let Command::Call(call) = &command {
                // The client was active at that replica.
                self.activity.renew(call.session, now);
            }
            self.queue.push_forwarded(from, command);
        }
    }

    /// Submits all open requests again if there is a new leader or term. The sessions detect those
    /// that are committed already. Returns whether there is a new leader.
    pub(crate) fn follow_leader(&mut self, base: &mut Base) -> bool {
        let leader = base.serving_leader().map(|leader| (leader, base.consensus.term()));
        if leader == self.leader || leader.is_none() {
            return false;
        }
        self.leader = leader;
        self.resubmit_all();
        if let Some(member) = leader.and_then(|(id, _)| base.view().member(id)) {
            let address = member.address.clone();
            self.send_to_all(&Answer::Leader(address), base);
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
        self.queue.clear();
        self.activity.forget_expirations();
        self.queue.extend(self.pending.resubmit());
        self.reads.resubmit_all();
    }

    /// Requests one read index for all new reads.
    ///
    /// A client that gets an answer relies on its session for the whole timeout, from the time when
    /// it sent the request. So the replica first reports these sessions to the leader, on the same
    /// stream.
    pub(crate) fn request_read_index(&mut self, base: &mut Base) {
        if !self.reads.needs_index(base.clock.ticks()) {
            return;
        }
        // Without a leader the reads stay in the queue. A new leader may not know all committed
        // entries yet.
        let other_leader = base.serving_leader().filter(|_| !base.is_serving_leader());
        if other_leader.is_none() && !base.is_established_serving_leader() {
            return;
        }
        if self.has_contested_expiration(base) {
            return;
        }
        let reads = self.reads.take_queued(base.clock.ticks());
        if let Some(leader) = other_leader {
            self.activity.mark_unreported(reads.iter().filter_map(|read| read.kind.session()));
            self.report_active_sessions(leader, base);
        }
        let number = base.consensus.read();
        self.reads.await_index(number, base.now(), reads);
    }

    /// These requests got their read index.
    pub(crate) fn confirm_reads(&mut self, confirmed: Vec<(u64, u64)>) {
        self.reads.confirm(confirmed);
    }

    /// Runs the reads whose index is applied. Returns the connections whose backup may start now.
    pub(crate) fn run_confirmed_reads(&mut self, base: &mut Base) -> Vec<ConnectionId> {
        let mut backups = Vec::new();
        while let Some(reads) = self.reads.take_confirmed(base.consensus.applied_index()) {
            for Read { connection, kind } in reads {
                match kind {
                    ReadKind::Call(call) => self.answer_read(connection, call, base),
                    ReadKind::KeepAlive(session) => {
                        self.connections.discharge(connection, 0);
                        let is_open = base.machine.state().sessions.contains(session);
                        let answer =
                            if is_open { Answer::Alive(session) } else { Answer::Expired(session) };
                        base.answer(connection, answer);
                    }
                    ReadKind::Backup => backups.push(connection),
                }
            }
        }
        let calls = self.reads.take_hosted(&mut base.machine);
        if !calls.is_empty() {
            let (time_ms, version) = (base.machine.state().time_ms, base.view().version);
            base.actions.push(Action::Worker(WorkerAction::Read { time_ms, version, calls }));
        }
        backups
    }

    /// Runs a read on the present state, or passes it to the worker.
    fn answer_read(&mut self, connection: ConnectionId, call: Call, base: &mut Base) {
        let Some(replies) = self.connections.replies(connection) else { return };
        let Some(call) = replies.admit(call) else { return };
        if let Some(outcome) = base.machine.read(&call) {
            replies.send(connection, (call.sequence, outcome), &mut base.actions);
            self.connections.discharge(connection, call.arguments.len());
        } else if let Some(call) = replies.admit_to_worker(call) {
            self.reads.host(connection, call);
        }
    }

    /// The worker has returned the result of a read.
    pub(crate) fn reply_read(&mut self, number: u64, outcome: Outcome, base: &mut Base) {
        let Some(read) = self.reads.hosted_ended(number) else { return };
        let Some(replies) = self.connections.replies(read.connection) else { return };
        replies.hosted_ended();
        replies.send(read.connection, (read.sequence, outcome), &mut base.actions);
        self.connections.discharge(read.connection, read.bytes);
        self.run_waiting_reads(read.connection, base);
    }

    /// That connection has taken everything that was sent.
    pub(crate) fn drained(&mut self, connection: ConnectionId, base: &mut Base) {
        if let Some(replies) = self.connections.replies(connection) {
            replies.drained(connection, &mut base.actions);
        }
        self.run_waiting_reads(connection, base);
    }

    /// Runs queued reads of that connection, as many as are admitted.
    fn run_waiting_reads(&mut self, connection: ConnectionId, base: &mut Base) {
        while let Some(read) = self.connections.replies(connection).and_then(Replies::next_read) {
            self.answer_read(connection, read, base);
        }
    }

    /// Returns the number of the first read that the worker has not answered.
    pub(crate) fn oldest_hosted_read(&self) -> Option<u64> {
        self.reads.oldest_hosted()
    }

    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        self.abandoned += self.pending.disconnected(connection);
        if self.connections.remove(connection) {
            self.parked.retain(|_, parked| *parked != connection);
        }
        self.reads.disconnected(connection);
        self.activity.disconnected(connection);
        // While there is no quorum the queue stays, but clients may connect and disconnect all the
        // time.
        if 2 * self.abandoned > self.queue.len() {
            self.drop_abandoned();
        }
    }

    /// Closes all connections. The clients connect to other replicas.
    pub(crate) fn disconnect_all(&mut self, base: &mut Base) {
        for connection in self.connections.ids().collect::<Vec<_>>() {
            self.disconnected(connection);
            base.actions.push(Action::Disconnect(connection));
        }
        // The worker may still answer reads. No client waits for them.
        self.reads = Reads::default();
    }

    /// Removes calls of closed connections from the queue, and sessions for them. Cancellations and
    /// ends of sessions stay.
    fn drop_abandoned(&mut self) {
        if std::mem::take(&mut self.abandoned) > 0 {
            let Self { queue, pending, .. } = self;
            queue.retain_own(|command| match RequestKey::of(command) {
                Some(key @ (RequestKey::Open(_) | RequestKey::Call(_))) => pending.contains(key),
                Some(RequestKey::Cancel(_) | RequestKey::Close(_)) | None => true,
            });
        }
    }

    /// An entry with that call is applied.
    pub(crate) fn applied(&mut self, call: &Call) {
        self.pending.applied(call.id());
    }

    /// Handles an effect of an applied command: answers the client, if it is connected to this
    /// replica.
    pub(crate) fn effect(
        &mut self,
        effect: Effect,
        me: ReplicaId,
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        match effect {
            Effect::Opened(replica, connection, result) => {
                if let Ok(session) = result {
                    self.activity.opened(session, now);
                }
                if replica == me && self.pending.remove(RequestKey::Open(connection)).is_some() {
                    if let Ok(session) = result {
                        self.activity.opened_here(session, connection);
                    }
                    let answer = result.map_or_else(Answer::NotOpened, Answer::Opened);
                    actions.push(Action::Answer(connection, answer));
                }
            }
            Effect::Replied(call, outcome) => self.reply(call, outcome, actions),
            Effect::Parked(call) => self.park(call, actions),
            Effect::Ended(session, ending) => self.end_session(session, ending, actions),
            Effect::Host(_)
            | Effect::HostDeferred(..)
            | Effect::Skip(_)
            | Effect::Checkpoint
            | Effect::Upgraded(_)
            | Effect::UpgradeAborted(_) => {}
        }
    }

    /// Sends the reply of a call, if its client is connected to this replica.
    fn reply(&mut self, call: CallId, outcome: Outcome, actions: &mut Vec<Action>) {
        // The client may wait for the call itself, or for its cancellation. End all of them.
        let waiting = self.end_request(RequestKey::Call(call));
        let parked = self.unpark(call);
        let cancelled = self.end_request(RequestKey::Cancel(call));
        if let Some(connection) = waiting.or(parked).or(cancelled)
            && let Some(replies) = self.connections.replies(connection)
        {
            replies.send(connection, (call.sequence, outcome), actions);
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
    fn park(&mut self, call: CallId, actions: &mut Vec<Action>) {
        let Some(connection) = self.end_request(RequestKey::Call(call)) else { return };
        self.unpark(call);
        self.parked.insert(call, connection);
        actions.push(match self.connections.park(connection) {
            Ok(()) => Action::Answer(connection, Answer::Parked { sequence: call.sequence }),
            Err(OverLimit) => Action::Disconnect(connection),
        });
    }

    fn unpark(&mut self, call: CallId) -> Option<ConnectionId> {
        self.parked.remove(&call).inspect(|connection| self.connections.unpark(*connection))
    }

    /// Answers the request to end the session, or tells its client that it has expired. Forgets its
    /// parked calls and cancellations: they get no reply.
    fn end_session(&mut self, session: SessionId, ending: Ending, actions: &mut Vec<Action>) {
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
        if let Some(connection) = self.activity.ended(session)
            && ending == Ending::Expired
        {
            actions.push(Action::Answer(connection, Answer::Expired(session)));
        }
    }

    /// Answers the calls whose entries a snapshot has replaced.
    pub(crate) fn reply_from_snapshot(&mut self, sessions: &Sessions, actions: &mut Vec<Action>) {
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

    /// Returns the number of commands that wait to be proposed, and that of parked calls.
    pub(crate) fn queued_and_parked(&self) -> (usize, usize) {
        (self.queue.len(), self.parked.len())
    }

    pub(crate) fn send_to_all(&self, answer: &Answer, base: &mut Base) {
        let answers = self.connections.ids().map(|id| Action::Answer(id, answer.clone()));
        base.actions.extend(answers);
    }
}

/// Returns the reason if this call is invalid, whatever the state of the object.
fn refusal(call: &Call, machine: &Machine) -> Option<Refusal> {
    let bytes = call.arguments.len();
    if bytes > ARGUMENT_BYTES_MAX {
        return Some(Refusal::TooLarge { bytes: bytes as u64, max: ARGUMENT_BYTES_MAX as u64 });
    }
    let names = [Some(&call.object), call.guard.as_ref().map(|guard| &guard.object)];
    let mut words = names.iter().flatten().flat_map(|name| [&name.class, &name.name]);
    if words.any(|word| word.len() > NAME_BYTES_MAX) {
        let words = format!("the name of an object has at most {NAME_BYTES_MAX} bytes");
        return Some(Refusal::NoSuchObject(words));
    }
    if call.received.len() > RECEIVED_MAX {
        let words = format!("a call acknowledges at most {RECEIVED_MAX} received replies");
        return Some(Refusal::Malformed(words));
    }
    if let Some(operation) = Operation::of(&call.method) {
        let would_be_logged = operation.must_bypass_log() && !call.received.is_empty();
        let words = "this read must bypass the log, so it can't acknowledge replies";
        return would_be_logged.then(|| Refusal::Malformed(words.into()));
    }
    // This replica may not have applied the latest upgrade. So a call of an unknown class or method
    // enters the log, unless the class is a built-in one, and the state machine checks it.
    let class = machine.class(&call.object.class);
    let may_exist = match class.filter(|class| class.kind == ClassKind::BuiltIn) {
        Some(class) => class.interface.method(&call.method).is_some(),
        None => call.method.len() <= METHOD_BYTES_MAX,
    };
    (!is_callable(&call.method) || !may_exist).then(|| {
        let class = class.map_or(call.object.class.as_str(), |class| class.interface.class_name());
        Refusal::NoSuchMethod { class: shorten(class), method: shorten(&call.method) }
    })
}

/// Returns the interface of a class, or tells the client that there is none. That of a pending
/// upgrade counts: the leader may have committed it, and answered the operator.
fn interface_for_client<'a>(class: &str, machine: &'a Machine) -> Result<&'a Interface, Refusal> {
    let pending = machine.pending_upgrade().into_iter();
    let mut pending = pending.flat_map(|it| it.code.interfaces.iter().chain(&it.changes.embedded));
    let found = machine.interface_of(class).or_else(|| pending.find(|it| it.class == class));
    found.ok_or_else(|| machine.catalog().refuse_unknown(class, machine.classes()))
}

/// Returns the earliest last contact with which a session stays open.
fn silent_since(base: &Base) -> Duration {
    base.now().saturating_sub(base.config().session_timeout)
}

fn shorten(name: &str) -> String {
    name.chars().take(64).collect()
}
