//! A replica without I/O.
//!
//! The server passes events to [`Replica::step`], and then calls [`Replica::turn`], which returns
//! the actions to perform. A turn:
//!
//! 1. proposes the queued commands if this replica leads, or forwards them to the leader;
//! 2. requests one read index for all new reads;
//! 3. processes the output of the consensus: persists data, sends messages, applies committed
//!    entries;
//! 4. answers the reads whose index is applied;
//! 5. starts a snapshot if a peer, the disk or a client needs one.
//!
//! # Components
//!
//! ```text
//! Requests  Membership  Snapshots  Health  Upgrades   decide what follows from events
//!     └──────────┴────────┬─┴─────────┴────────┘
//!                       Base                          configuration, clock, contact with members
//!               ┌────────┴────────┐
//!           Consensus          Machine                the log, and the state that it determines
//! ```
//!
//! Each component owns its state, and documents its protocol: `requests` how a call passes through
//! the replicas, `membership` the changes of the members, `snapshots` the snapshots, `health` what
//! happens to a replica that can't keep up, `upgrades` how the code changes. Components don't see
//! each other. This module passes the events to them. If one returns a result that concerns
//! another, this module passes it on.

mod base;
mod entries;
mod events;
mod health;
mod member_events;
mod membership;
mod peers;
mod phases;
mod readiness;
mod requests;
mod snapshots;
mod solo;
mod start;
mod status;
mod upgrades;
mod witness;

use std::time::Duration;

use concoord_protocol::call::ConnectionId;
use concoord_protocol::code::UpgradeId;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{Answer, ClientHello, Request, StepProgress, Welcome};
use concoord_protocol::view::ReplicaId;

use self::base::{Base, Phase};
pub use self::events::{Action, CodeAction, Config, Contact, Event, StopReason, WorkerAction};
use self::health::{Health, Remedy};
use self::membership::Membership;
use self::requests::Requests;
use self::requests::Room;
use self::snapshots::Snapshots;
use self::upgrades::Upgrades;
use crate::error::FatalError;
use crate::format::durable::Persist;
pub use crate::machine::Hosting;
use crate::peer::PeerMessage;

/// Ticks between two checks of clients, checkpoints, witnesses, crashes and upgrades.
const CHECK_TICKS: u64 = 20;

/// A replica. The server performs its I/O and passes it the time.
pub struct Replica {
    base: Base,
    requests: Requests,
    membership: Membership,
    snapshots: Snapshots,
    health: Health,
    upgrades: Upgrades,
}

/// Creating a replica.
impl Replica {
    /// Creates a replica that starts a cluster, or joins one if `config` names replicas of it.
    #[must_use]
    pub fn new(config: Config, hosting: Hosting) -> Self {
        Self {
            requests: Requests::default(),
            membership: Membership::new([&config.bootstrap[..], &config.founders].concat()),
            snapshots: Snapshots::new(config.snapshot_bytes),
            health: Health::default(),
            upgrades: Upgrades::default(),
            base: Base::new(config, hosting),
        }
    }

    /// Makes the replica join a cluster, even if it knows no replica to ask yet. It never starts
    /// one.
    #[must_use]
    pub fn joining(mut self) -> Self {
        self.base.set_phase(Phase::Joining);
        self
    }
}

/// Events.
impl Replica {
    /// Processes an event.
    pub fn step(&mut self, event: Event) {
        if self.base.phase() == Phase::Stopped {
            return;
        }
        match event {
            Event::Tick => self.tick(),
            Event::ClockAdvanced(time) => self.base.clock.advance_log_time(time),
            Event::Connected(connection, origin) => self.requests.connected(connection, origin),
            Event::Request(connection, request) => self.handle_request(connection, request),
            Event::Disconnected(connection) => {
                self.requests.disconnected(connection);
                self.membership.disconnected(connection);
                self.snapshots.disconnected(connection);
            }
            Event::Receiving(connection) => self.requests.renew_sessions(connection, &self.base),
            Event::Drained(connection) => self.requests.drained(connection, &mut self.base),
            Event::Message(from, message) => self.handle_message(from, message),
            Event::PeerReached(id) => self.peer_reached(id),
            Event::PeerLost(id) => {
                self.base.liveness.stream_lost(id);
                self.peer_lost(id);
            }
            Event::PeerDead(id, process) => {
                if self.base.liveness.end_process(id, &process) {
                    self.handle_death(id);
                }
            }
            Event::Unreached(address, refused) => {
                self.membership.connection_failed(&address, refused, &mut self.base);
                for id in self.base.connection_failed(&address, refused) {
                    self.handle_death(id);
                }
            }
            Event::SnapshotSent(id, arrived) => self.base.consensus.snapshot_sent(id, arrived),
            Event::Welcomed(address, welcome) => self.handle_welcome(&address, &welcome),
            Event::Found(addresses) => {
                self.membership.handle_found_addresses(addresses, &mut self.base);
            }
            Event::Done(done, due) => self.handle_progress(done, due),
            Event::WorkerAvailable(result) => {
                self.health.set_missing_worker(result.err(), self.base.now());
            }
            Event::CallCrashed(number) => {
                let remedy = self.health.handle_worker_crash(number, &mut self.base);
                self.apply_remedy(remedy);
            }
            Event::Snapshot(number, result) => {
                self.snapshots.handle_worker_snapshot(number, result, &mut self.base);
            }
            Event::SetsFound(number) => self.snapshots.handle_sets_found(number, &mut self.base),
            Event::Restored(result) => self.handle_restored(result),
            Event::Prepared(id, result) => self.handle_prepared(self.base.id(), id, result),
            Event::MigrationFailedAfterCommit(reason) => {
                self.health.handle_failed_migration(reason, self.base.now());
            }
            Event::Persisted(number) => self.handle_persisted(number),
            Event::Saved(index, result) => {
                self.snapshots.handle_saved(index, result, &mut self.base);
            }
            Event::Leave => self.leave(),
        }
    }

    /// Answers the hello of a client.
    #[must_use]
    pub fn answer_client_hello(&self, hello: &ClientHello) -> Welcome {
        Requests::answer_hello(hello, &self.base, self.not_ready())
    }

    fn handle_request(&mut self, connection: ConnectionId, request: Request) {
        match request {
            Request::Status => {
                let status = Box::new(self.status());
                self.base.answer(connection, Answer::Status(status));
            }
            Request::Admin(request) => self.handle_admin_request(connection, &request),
            request if self.base.is_witness() || self.health.has_diverged() => {
                self.refuse(connection, &request);
            }
            Request::KeepAlive(session) => match self.not_ready() {
                Some(reason) => {
                    // No read index can be confirmed now. The client is active nevertheless, so its
                    // session must not expire.
                    self.requests.renew_session(session, connection, &self.base);
                    self.base.answer(connection, Answer::Waiting(reason.to_string()));
                }
                None => self.requests.handle(connection, request, &mut self.base),
            },
            Request::Open
            | Request::Call(_)
            | Request::Acknowledge { .. }
            | Request::Close(_)
            | Request::Cancel(_)
            | Request::Interface(_)
            | Request::Keys(_)
            | Request::Backup => self.requests.handle(connection, request, &mut self.base),
        }
    }

    /// Refuses a request at a witness, which has no object, or at a diverged replica.
    fn refuse(&mut self, connection: ConnectionId, request: &Request) {
        let reason = if self.base.is_witness() {
            "this replica is a witness and has no object; connect to another replica"
        } else {
            "this replica's objects have diverged from the cluster; connect to another replica"
        };
        if *request == Request::Backup {
            self.base.answer(connection, Answer::NoBackup(reason.into()));
        } else {
            self.base.actions.push(Action::Disconnect(connection));
        }
    }

    /// Processes a message of a peer.
    fn handle_message(&mut self, from: ReplicaId, message: PeerMessage) {
        let Self { base, requests, membership, health, upgrades, .. } = self;
        if base.consensus.is_going_solo() {
            return;
        }
        let now = base.now();
        base.liveness.heard(from, now);
        match message {
            PeerMessage::Consensus(envelope) => {
                let is_valid = envelope.from() == from && envelope.to() == base.id();
                // The peer repeats a request for a read index that gets no answer.
                let is_ignored = envelope.asks_to_read() && requests.has_contested_expiration(base)
                    || upgrades.would_misread(&envelope, base);
                if is_valid
                    && !is_ignored
                    && !matches!(base.phase(), Phase::AwaitingGreeting { .. })
                {
                    let is_full = health.is_worker_full(base);
                    base.consensus.receive(envelope, is_full);
                }
            }
            PeerMessage::ReplicatedIndex(index) => {
                if base.is_witness() && base.consensus.leader() == Some(from) {
                    base.consensus.set_replicated_index(index);
                }
            }
            // A witness has no sessions or calls. The sender took it for a leader, and will ask the
            // next one.
            PeerMessage::Forward(_)
            | PeerMessage::ActiveSessions(_)
            | PeerMessage::CallCrashed(..)
            | PeerMessage::CallRan(..)
                if base.is_witness() => {}
            PeerMessage::Forward(commands) => {
                // The clients of that replica wait for the commit.
                base.consensus.followers_wait();
                requests.handle_forwarded(from, commands, now);
            }
            PeerMessage::ActiveSessions(sessions) => requests.handle_active_sessions(sessions, now),
            PeerMessage::Join(member) => membership.handle_join_request(member, base),
            PeerMessage::Leave => membership.handle_leave_request(from, base),
            PeerMessage::Removed(view) => {
                membership.handle_own_removal(&view, health.has_diverged(), base);
            }
            PeerMessage::ViewPersisted(recovery_epoch, number) => {
                membership.handle_persisted_view(from, (recovery_epoch, number));
            }
            PeerMessage::Admin(request) => membership.handle_forwarded_request(from, request, base),
            PeerMessage::AdminRefused(request, reason) => {
                membership.handle_refused_request(&request, &reason, base);
            }
            PeerMessage::Unhealthy(problem) => Health::handle_unhealthy(from, problem, base),
            PeerMessage::WorkerProgress(step) => health.set_worker_progress(from, step),
            PeerMessage::CallCrashed(call) => {
                let remedy = health.handle_crash_report(from, call, base);
                self.apply_remedy(remedy);
            }
            PeerMessage::CallRan(call) => {
                let remedy = health.handle_ran_elsewhere(call, base);
                self.apply_remedy(remedy);
            }
            PeerMessage::Prepared(id, result) => self.handle_prepared(from, id, result),
            PeerMessage::Divergence(recovery_epoch, fork, message) => {
                let epoch = (recovery_epoch, fork);
                let remedy = health.handle_divergence_message(from, epoch, message, base);
                self.apply_remedy(remedy);
            }
        }
    }

    /// The worker has made progress. `due` is the log time at which its next timer fires.
    fn handle_progress(&mut self, done: Vec<StepProgress>, due: Option<u64>) {
        let Self { base, requests, snapshots, health, .. } = self;
        base.machine.set_worker_due(due);
        for progress in done {
            let number = progress.number();
            match base.machine.done(progress.clone(), snapshots.captured_state_before(number)) {
                Some((answer, effect)) => {
                    health.record_answer(answer);
                    if let Some(effect) = effect {
                        requests.effect(effect, base.id(), base.now(), &mut base.actions);
                    }
                }
                // The log contains no call of that number: it was a read.
                None => {
                    if let StepProgress::Ended(_, outcome) = progress {
                        requests.reply_read(number, outcome, base);
                    }
                }
            }
        }
    }

    fn handle_restored(&mut self, result: Result<(), ExternalError>) {
        match result {
            Ok(()) => {
                self.health.end_restore();
                self.upgrades.code_loaded();
                self.health.set_loading_code(false);
            }
            Err(reason) => self.base.stop(Err(FatalError::WorkerRestore(reason))),
        }
    }

    /// That replica has migrated its objects, or has failed to.
    fn handle_prepared(&mut self, by: ReplicaId, id: UpgradeId, result: Result<(), ExternalError>) {
        self.upgrades.record(by, id, result);
        // A follower does not react to a peer's report. Otherwise two followers that each take the
        // other for the leader would exchange reports for ever.
        if by == self.base.id() || self.base.is_serving_leader() {
            self.advance_upgrade();
        }
    }

    fn handle_persisted(&mut self, number: u64) {
        let solo = self.base.consensus.persisted(number);
        self.membership.persisted(number, &mut self.base);
        if let Some(view) = solo {
            self.went_solo(view);
        }
    }

    fn tick(&mut self) {
        let Self { base, requests, health, .. } = self;
        base.clock.tick();
        base.consensus.tick();
        health.measure(requests.oldest_hosted_read(), base);
        let remedy = health.check_divergence(base);
        self.apply_remedy(remedy);
        if let Some(problem) = self.health.report_problem(&mut self.base) {
            self.membership.transfer_leadership(&problem.to_string(), &mut self.base);
        }
        // Followers learn the last commit index at the next tick, if no append has carried it
        // before.
        self.base.consensus.broadcast_commit_index();
        match self.base.phase() {
            // The time is unknown before the first turn.
            Phase::AwaitingGreeting { until: None } if self.base.clock.started().is_none() => {}
            Phase::AwaitingGreeting { until: None } => {
                let until = Some(self.base.now() + self.base.config().greeting);
                self.base.set_phase(Phase::AwaitingGreeting { until });
            }
            Phase::AwaitingGreeting { until: Some(until) } if self.base.now() >= until => {
                self.bootstrap();
            }
            Phase::AwaitingGreeting { .. } | Phase::Stopped => {}
            Phase::Joining if self.upgrades.is_loading() => {}
            Phase::Joining if self.membership.must_create_cluster(&self.base) => self.bootstrap(),
            Phase::Joining => {
                let not_ready = self.not_ready();
                self.membership.tick(not_ready, &mut self.base);
            }
            Phase::Joined | Phase::Leaving { .. } => self.tick_member(),
        }
    }

    fn tick_member(&mut self) {
        if self.base.clock.is_every(CHECK_TICKS) {
            let not_ready = self.not_ready();
            self.requests.tick(not_ready, &mut self.base);
            self.snapshots.renew_checkpoint(&self.base);
            self.advance_upgrade();
            witness::report_replicated_index(&mut self.base);
            self.base.liveness.forget_others(&self.base.machine.state().view);
            let remedy = self.health.report_crash(&mut self.base);
            self.apply_remedy(remedy);
        }
        let not_ready = self.not_ready();
        self.membership.tick(not_ready, &mut self.base);
        let remedy = self.health.rejoin_without_worker(&self.base);
        self.apply_remedy(remedy);
        self.go_solo_if_proven();
        self.membership.propose_change(&mut self.base);
    }
}

/// Turns.
impl Replica {
    /// Proposes or forwards what the events since the last turn have queued, processes the output
    /// of the consensus, and returns the actions. Calls go into as few log entries as possible.
    /// `now` is monotonic time from any start, `wall_ms` is milliseconds since 1970.
    pub fn turn(&mut self, now: Duration, wall_ms: u64, actions: &mut Vec<Action>) {
        if self.base.clock.advance(now, wall_ms, self.base.config().election_timeout) {
            // Disk and worker were not slow during the pause.
            self.health.reset(self.base.now());
            if self.base.consensus.is_leader() {
                // The members may have sent messages that this process could not receive.
                self.reset_liveness();
            }
        }
        if self.base.phase() != Phase::Stopped {
            self.advance();
        }
        actions.append(&mut self.base.actions);
    }

    /// Returns the local time at which this leader needs a turn to fire the next timer of an
    /// object. Without that turn, the timer fires at the next tick.
    #[must_use]
    pub fn next_timer(&self) -> Option<Duration> {
        let due_ms = self.base.machine.due().filter(|_| self.base.is_serving_leader())?;
        self.base.clock.local_time_of(due_ms)
    }

    fn advance(&mut self) {
        if let Some(checkpoint) = self.snapshots.propose_checkpoint(&self.base) {
            self.requests.enqueue(checkpoint);
        }
        // Repeat if there is a new leader: all requests are then queued again.
        loop {
            let has_room = !self.health.is_worker_full(&self.base)
                && !self.membership.is_leaving_voter_needed(&self.base);
            let room = if has_room { Room::Any } else { Room::Skips };
            self.requests.propose(room, &mut self.base);
            self.requests.request_read_index(&mut self.base);
            while let Some(output) = self.base.consensus.next_output() {
                // The disk works while this replica sends and applies.
                if let Some(persist) = output.persist {
                    self.persist(persist);
                }
                for message in output.messages {
                    self.base.send(message.to(), PeerMessage::Consensus(message));
                }
                for committed in output.committed {
                    if let Err(reason) = self.apply(committed) {
                        self.base.stop(Err(reason));
                        return;
                    }
                }
                self.requests.confirm_reads(output.reads);
            }
            // A backup is a read, too: it must contain all entries up to now.
            for connection in self.requests.run_confirmed_reads(&mut self.base) {
                let applied = self.base.consensus.applied_index();
                self.snapshots.request_backup(connection, applied);
            }
            if !self.requests.follow_leader(&mut self.base) {
                break;
            }
            self.reset_liveness();
            if matches!(self.base.phase(), Phase::Leaving { .. }) && !self.base.is_serving_leader()
            {
                self.membership.request_leave(&mut self.base);
            }
        }
        // Other replicas must not install a state that this one is about to discard.
        let is_rejoining = matches!(self.base.phase(), Phase::Leaving { rejoin: Some(_) });
        let is_valid = !is_rejoining && !self.health.has_diverged();
        self.snapshots.turn(is_valid, &mut self.base);
        self.health.report_serving(&mut self.base);
    }

    fn persist(&mut self, persist: Persist) {
        self.snapshots.count(&persist, &self.base);
        self.base.actions.push(Action::Persist(persist));
    }
}

/// What concerns several components.
impl Replica {
    fn advance_upgrade(&mut self) {
        if let Some(decision) = self.upgrades.report_or_decide(&mut self.base) {
            self.requests.enqueue(decision);
        }
    }

    /// Starts to count the silence of all members and clients now.
    fn reset_liveness(&mut self) {
        self.base.liveness.reset(self.base.now());
        self.membership.reset();
        self.requests.reset_activity(&self.base);
    }

    fn apply_remedy(&mut self, remedy: Option<Remedy>) {
        match remedy {
            Some(Remedy::Skip(call)) => self.requests.enqueue_skip(call),
            Some(Remedy::Rejoin(reason)) => self.rejoin(reason),
            Some(Remedy::StopServing) => self.requests.disconnect_all(&mut self.base),
            None => {}
        }
    }
}
