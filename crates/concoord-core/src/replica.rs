//! A replica without I/O.
//!
//! The server passes events to [`Replica::step`], and then calls [`Replica::turn`], which returns
//! the actions to perform. A turn:
//!
//! 1. proposes the queued commands if this replica leads, or forwards them to the leader;
//! 2. requests one read index for all new reads;
//! 3. persists data, sends messages and applies committed entries, as the consensus asks;
//! 4. answers the reads whose index is applied, and the readers of events;
//! 5. starts a snapshot if a peer, the disk or a client needs one.
//!
//! # Components
//!
//! ```text
//! Requests  Peers  Membership  Snapshots  Health  Upgrades   decide what follows from events
//!     └───────┴────────┴─────┬─────┴────────┴────────┘
//!                          Base                             configuration, clock, liveness of members
//!                  ┌─────────┴─────────┐
//!              Consensus            Machine                 the log, and the state that it determines
//! ```
//!
//! Each component owns its state, and documents its protocol: `requests` how a call passes through
//! the replicas, `peers` whom a replica connects to, `membership` the changes of the members,
//! `snapshots` the snapshots, `health` what happens to a replica that can't keep up, `upgrades` how
//! the code changes.
//!
//! Components don't see each other, and borrow only parts of the base. The replica passes the events
//! to them, and acts on what they return. This file does so for calls and ticks. The others are
//!
//! - `turn`: the steps above;
//! - `start`: a replica recovers from its disk, or creates a cluster;
//! - `phases`: it joins, leaves and stops;
//! - `member_events`: handshakes, requests of operators, and new views;
//! - `solo`: it continues alone;
//! - `entries`: it applies the log;
//! - `store_events`: the store answers, or fails;
//! - `status`: what the server asks.

mod base;
mod entries;
mod events;
mod health;
mod member_events;
mod membership;
mod peer_problems;
mod peers;
mod phases;
mod readiness;
mod requests;
mod snapshots;
mod solo;
mod start;
mod status;
mod store_events;
mod turn;
mod upgrades;
mod witness;

use concoord_protocol::call::ConnectionId;
use concoord_protocol::code::UpgradeId;
use concoord_protocol::error::ExternalError;
use concoord_protocol::message::{Answer, ClientHello, Request, StepProgress, Welcome};
use concoord_protocol::view::ReplicaId;

use self::base::{Actions, Base, Phase};
pub use self::events::{
    Action, CodeAction, Config, Contact, DiskSpace, Event, Limits, QuotaConfig, SavedChanges,
    StopReason, StoreAction, WorkerAction,
};
use self::health::{Health, RecoveryAction};
use self::membership::Membership;
use self::peers::Peers;
use self::requests::Requests;
use self::snapshots::Snapshots;
use self::upgrades::{Stage, Upgrades};
use crate::error::FatalError;
use crate::format::durable::Persist;
use crate::format::entry::Command;
pub use crate::machine::Hosting;
use crate::peer::PeerMessage;
use crate::raft::Envelope;

/// Ticks between two checks of clients, checkpoints, witnesses, crashes and upgrades.
const CHECK_TICKS: u64 = 20;

/// Ticks after which a request to leave, or one of an operator, is repeated.
const REQUEST_TICKS: u64 = 10;

/// A replica. The server performs its I/O and passes it the time.
pub struct Replica {
    base: Base,
    actions: Actions,
    requests: Requests,
    peers: Peers,
    membership: Membership,
    snapshots: Snapshots,
    health: Health,
    upgrades: Upgrades,
    /// The last entry that the state contains.
    applied_index: u64,
    /// Whether this turn may change the contacts. Listing them takes too long to do it for each call.
    compares_contacts: bool,
}

/// Creating a replica.
impl Replica {
    /// Creates a replica that starts a cluster, or joins one if `config` names replicas of it.
    #[must_use]
    pub fn new(config: Config, hosting: Hosting) -> Self {
        Self {
            // The server has up to three copies of a reply.
            requests: Requests::new(config.quotas.defaults.memory / 8),
            membership: Membership::default(),
            peers: Peers::new([&config.bootstrap[..], &config.founders].concat()),
            snapshots: Snapshots::new(config.snapshot_bytes),
            health: Health::default(),
            upgrades: Upgrades::default(),
            base: Base::new(config, hosting),
            actions: Actions::default(),
            applied_index: 0,
            compares_contacts: true,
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
    #[expect(clippy::too_many_lines, reason = "it has a short arm for each event")]
    pub fn step(&mut self, event: Event) {
        if self.base.phase() == Phase::Stopped {
            return;
        }
        self.compares_contacts |= self.may_change_contacts(&event);
        let Self { base, actions, requests, membership, snapshots, health, .. } = self;
        match event {
            Event::Tick => self.tick(),
            Event::ClockAdvanced(time) => {
                base.clock.advance_log_time(time);
                requests.clock_advanced();
            }
            Event::Connected(connection, origin) => requests.connected(connection, origin),
            Event::Negotiated(connection, version) => requests.negotiated(connection, version),
            Event::Request(connection, request) => self.handle_request(connection, request),
            Event::Disconnected(connection) => {
                requests.disconnected(connection);
                membership.close_request(connection);
                snapshots.disconnected(connection);
            }
            Event::Receiving(connection) => requests.renew_sessions(connection, base.facts()),
            Event::Drained(connection) => requests.drained(connection, &base.machine, actions),
            Event::Message(from, message) => self.handle_message(from, message),
            Event::PeerReached(id) => self.peer_reached(id),
            Event::PeerLost(id) => {
                base.liveness.stream_lost(id);
                self.peer_lost(id);
            }
            Event::PeerDead(id, process) => {
                if base.liveness.end_process(id, &process) {
                    self.handle_death(id);
                }
            }
            Event::Fenced(result) => base.liveness.set_fence_result(result),
            Event::Unreached(address, refused) => {
                membership.connection_failed(&address, refused, base.now(), actions);
                for id in base.connection_failed(&address, refused, actions) {
                    self.handle_death(id);
                }
            }
            Event::SnapshotSent(id, arrived) => base.consensus.snapshot_sent(id, arrived),
            Event::Welcomed(address, welcome) => self.handle_welcome(&address, &welcome),
            Event::Found(addresses) => self.peers.handle_found_addresses(addresses, base.facts()),
            Event::Done(done, due) => self.handle_progress(done, due),
            Event::WorkerAvailable(result) => health.set_missing_worker(result.err(), base.now()),
            Event::CallCrashed(number) => self.handle_call_crash(number),
            Event::VerdictNeeded(number, report) => {
                health.await_verdict(number, report, base.now());
                let recovery = health.report_step(base.facts(), actions);
                self.perform(recovery);
            }
            Event::ReadFailed(culprit) => {
                if base.machine.state().has_containment() {
                    requests.enqueue(Command::Penalize(culprit));
                }
            }
            Event::WorkerStuck => health.handle_stuck_worker(base.now()),
            Event::WorkerReport(report) => requests.learn_costs(&report),
            Event::Snapshot(id, result) => {
                snapshots.handle_worker_snapshot(id, result, &mut base.capturing(actions));
            }
            Event::SetsFound(id) => snapshots.handle_sets_found(id, &mut base.capturing(actions)),
            Event::Changes(number, saved) => {
                snapshots.handle_changes(number, saved, &mut base.capturing(actions));
            }
            Event::CheckpointCrashed(number) => self.handle_checkpoint_crash(number),
            Event::CheckpointWanted(index) => snapshots.want_checkpoint(index, base.facts()),
            Event::CheckpointDue => snapshots.worker_is_due(base.facts()),
            Event::Stored(at, summaries) => self.handle_stored(at, summaries),
            Event::DiskSpace(space) => snapshots.set_disk_space(space),
            Event::View(snapshot) => snapshots.handle_view(snapshot, &mut base.capturing(actions)),
            Event::StoreFailed(error) => self.handle_store_failure(error),
            Event::Migrated(id, result) => {
                self.handle_migration(self.base.id(), (id, Stage::Background), result);
            }
            Event::Restored(result) => self.handle_restored(result),
            Event::Prepared(id, result) => {
                let result = result.map(|spared| self.upgrades.spare(id, spared));
                self.handle_migration(self.base.id(), (id, Stage::Pause), result);
            }
            Event::MigrationFailedAfterCommit(reason) => {
                health.handle_failed_migration(reason, base.now());
            }
            Event::Persisted(number) => self.handle_persisted(number),
            Event::Saved(index, result) => {
                snapshots.handle_saved(index, result, &mut base.capturing(actions));
            }
            Event::Leave => self.leave(),
        }
    }

    /// Answers the hello of a client.
    #[must_use]
    pub fn answer_client_hello(&self, hello: &ClientHello) -> Welcome {
        Requests::answer_hello(hello, self.base.facts(), self.not_ready())
    }

    fn handle_request(&mut self, connection: ConnectionId, request: Request) {
        match request {
            Request::Status => {
                let status = Box::new(self.status());
                self.actions.answer(connection, Answer::Status(status));
            }
            Request::Disk => self.actions.answer(connection, Answer::Disk(self.disk_status())),
            Request::Admin(request) => self.handle_admin_request(connection, &request),
            // A client also sends this to a witness that it asks for its status.
            Request::ReadAtFollowers => {
                self.requests.handle(connection, request, self.base.facts(), &mut self.actions);
            }
            request if self.base.is_witness() || self.has_wrong_state() => {
                self.refuse(connection, &request);
            }
            Request::Quotas => self.actions.answer(connection, Answer::Quotas(self.quota_status())),
            Request::KeepAlive(session) => match self.health.not_ready(self.base.facts()) {
                Some(reason) => {
                    // No read index can be confirmed now. The client is active nevertheless, so its
                    // session must not expire.
                    self.requests.renew_session(session, connection, self.base.facts());
                    self.actions.answer(connection, Answer::Waiting(reason.to_string()));
                }
                None => {
                    self.requests.handle(connection, request, self.base.facts(), &mut self.actions);
                }
            },
            Request::Open
            | Request::Call(_)
            | Request::Acknowledge { .. }
            | Request::Close(_)
            | Request::Cancel(_)
            | Request::Deadline(..)
            | Request::Window
            | Request::Interface(_)
            | Request::ClassNames
            | Request::Events(..)
            | Request::CancelEvents(_)
            | Request::Keys(_)
            | Request::History
            | Request::Activity
            | Request::Retention
            | Request::Backup => {
                self.requests.handle(connection, request, self.base.facts(), &mut self.actions);
            }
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
            self.actions.answer(connection, Answer::NoBackup(reason.into()));
        } else {
            self.actions.push(Action::Disconnect(connection));
        }
    }

    /// Processes a message of a peer.
    #[expect(clippy::too_many_lines, reason = "it has a short arm for each message")]
    fn handle_message(&mut self, from: ReplicaId, message: PeerMessage) {
        let Self { base, actions, requests, membership, health, .. } = self;
        if base.consensus.is_going_solo() {
            return;
        }
        let now = base.now();
        base.liveness.heard(from, now);
        match message {
            PeerMessage::Consensus(envelope) => self.handle_envelope(from, envelope),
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
            | PeerMessage::Step(_)
                if base.is_witness() => {}
            PeerMessage::Forward(commands) => {
                // The clients of that replica wait for the commit.
                base.consensus.followers_wait();
                requests.handle_forwarded(from, commands, now);
            }
            PeerMessage::ActiveSessions(sessions) => requests.handle_active_sessions(sessions, now),
            PeerMessage::Deadlines(deadlines) => {
                deadlines
                    .into_iter()
                    .for_each(|(call, left)| requests.set_deadline(call, left, now));
            }
            PeerMessage::Read(number, index, call) => {
                let follows =
                    base.phase() == Phase::Joined && base.consensus.leader() == Some(from);
                if follows && !health.has_diverged() {
                    requests.handle_delegated(from, number, index, call);
                } else {
                    actions.send(from, PeerMessage::ReadsDropped);
                }
            }
            PeerMessage::ReadResult(number, call, outcome) => {
                requests.handle_read_result((from, number, call), outcome, &base.machine, actions);
            }
            PeerMessage::ReadsDropped => requests.take_back_reads(from),
            PeerMessage::Join(member) => {
                if membership.handle_join_request(member, base.facts(), actions) {
                    self.propose_change();
                }
            }
            PeerMessage::Leave => {
                membership.handle_leave_request(from);
                self.propose_change();
            }
            PeerMessage::Removed(view) => self.handle_own_removal(&view),
            PeerMessage::ViewPersisted(recovery_epoch, number) => {
                membership.handle_persisted_view(from, (recovery_epoch, number));
            }
            PeerMessage::Admin(request) => self.handle_forwarded_request(from, request),
            PeerMessage::AdminRefused(request, reason) => {
                membership.handle_refused_request(&request, &reason, actions);
            }
            PeerMessage::Unhealthy(problem) => {
                health.handle_unhealthy(from, problem, base.facts(), actions);
            }
            PeerMessage::WorkerProgress(step) => health.set_worker_progress(from, step),
            PeerMessage::Step(report) => {
                // That worker waits for the commit.
                base.consensus.followers_wait();
                let recovery = health.handle_step_report(from, report, base.facts(), actions);
                self.perform(recovery);
            }
            PeerMessage::CallCrashed(call) => {
                let recovery = health.handle_crash_report(from, call, base.facts(), actions);
                self.perform(recovery);
            }
            PeerMessage::CallRan(call) => {
                let recovery = health.handle_ran_elsewhere(call, base.facts());
                self.perform(recovery);
            }
            PeerMessage::Prepared(id, result) => {
                self.handle_migration(from, (id, Stage::Pause), result);
            }
            PeerMessage::PreparedSparing(id, spared) => {
                self.upgrades.spare(id, spared);
                self.handle_migration(from, (id, Stage::Pause), Ok(()));
            }
            PeerMessage::Migrated(id, result) => {
                self.handle_migration(from, (id, Stage::Background), result);
            }
            PeerMessage::LongLog => self.snapshots.handle_long_log(from, now),
            PeerMessage::Disk(needs) => self.snapshots.handle_disk_report(from, needs, now),
            PeerMessage::StoreDigest(at, digest) => self.handle_store_digest(from, at, digest),
            PeerMessage::Checkpoint(message) => self.handle_checkpoint_message(from, message),
            PeerMessage::Divergence(recovery_epoch, fork, message) => {
                let epoch = (recovery_epoch, fork);
                let recovery =
                    health.handle_divergence_message(from, epoch, message, base.facts(), actions);
                self.perform(recovery);
            }
        }
    }

    /// Passes a message to the consensus, unless this replica must ignore it.
    fn handle_envelope(&mut self, from: ReplicaId, envelope: Envelope) {
        let Self { base, requests, peers, snapshots, health, .. } = self;
        let is_valid = envelope.from() == from && envelope.to() == base.id();
        // The peer repeats a request for a read index that gets no answer.
        let is_ignored = envelope.asks_to_read()
            && requests.has_contested_expiration(&base.consensus)
            || peers.code().would_misread(&envelope, base.facts());
        if is_valid && !is_ignored && !matches!(base.phase(), Phase::AwaitingGreeting { .. }) {
            let is_full = health.is_worker_full(base.facts()) || snapshots.is_full();
            base.consensus.receive(envelope, is_full);
        }
    }

    /// The worker has made progress. `due` is the log time at which its next timer fires.
    fn handle_progress(&mut self, done: Vec<StepProgress>, due: Option<u64>) {
        let Self { base, actions, requests, snapshots, health, .. } = self;
        base.machine.set_worker_due(due);
        for progress in done {
            let number = progress.number();
            if base.machine.take_events(&progress) {
                snapshots.record_events(number, &mut base.machine);
            }
            match base.machine.done(&progress, |result| snapshots.record(number, result)) {
                Some((answer, effect)) => {
                    health.record_answer(answer);
                    if let Some(effect) = effect {
                        requests.effect(effect, base.id(), base.now(), actions);
                    }
                }
                // The log contains no call of that number: it was a read.
                None => {
                    if let StepProgress::Ended(_, outcome) = progress {
                        requests.reply_read(number, outcome, &base.machine, actions);
                    }
                }
            }
        }
    }

    fn handle_call_crash(&mut self, number: u64) {
        let recovery =
            self.health.handle_worker_crash(number, self.base.facts(), &mut self.actions);
        self.perform(recovery);
    }

    fn handle_restored(&mut self, result: Result<(), ExternalError>) {
        match result {
            Ok(()) => {
                self.health.end_restore();
                self.peers.code_loaded();
                self.health.set_loading_code(false);
            }
            Err(reason) => self.stop(Err(FatalError::WorkerRestore(reason))),
        }
    }

    /// That replica has migrated its objects, or has failed to.
    fn handle_migration(
        &mut self,
        by: ReplicaId,
        id: (UpgradeId, Stage),
        result: Result<(), ExternalError>,
    ) {
        self.upgrades.record(by, id, result);
        // A follower does not react to a peer's report. Otherwise two followers that each take the
        // other for the leader would exchange reports for ever.
        if by == self.base.id() || self.base.facts().is_serving_leader() {
            self.advance_upgrade();
        }
    }

    fn handle_persisted(&mut self, number: u64) {
        let solo = self.base.consensus.persisted(number);
        self.snapshots.persisted(number);
        self.membership.persisted(number, self.base.facts(), &mut self.actions);
        if let Some(view) = solo {
            self.went_solo(view);
        }
    }

    fn tick(&mut self) {
        let Self { base, actions, requests, health, upgrades, .. } = self;
        base.clock.tick();
        base.consensus.tick();
        health.measure(requests.oldest_hosted_read(), upgrades.has_missed_last(), base.facts());
        health.measure_store(self.snapshots.stalled_at(), base.now());
        let recovery = health.check_divergence(base.facts(), actions);
        self.perform(recovery);
        if let Some(problem) = self.health.report_problem(self.base.facts(), &mut self.actions) {
            self.transfer_leadership(&problem.to_string());
        }
        // Followers learn the last commit index at the next tick, if no append has carried it
        // before.
        self.base.consensus.broadcast_commit_index();
        if self.base.phase().has_joined() {
            self.tick_member();
        } else {
            self.tick_before_joining();
        }
    }

    fn tick_member(&mut self) {
        self.requests.choose_read_members(self.health.reported(), self.base.facts());
        self.requests.grant_reply_turn(&self.base.machine, &mut self.actions);
        self.requests.end_waits_of_readers(self.base.now());
        if self.base.clock.is_every(CHECK_TICKS) {
            self.requests.tick(self.not_ready(), self.base.facts(), &mut self.actions);
            self.snapshots.ask_or_skip(self.base.facts(), &mut self.actions);
            self.snapshots.renew_checkpoint(&self.base.capturing(&mut self.actions));
            self.snapshots.report_digest(self.base.facts(), &mut self.actions);
            self.advance_upgrade();
            let Self { base, actions, health, .. } = self;
            witness::report_replicated_index(base.facts(), actions);
            base.liveness.forget_others(&base.machine.state().view);
            health.forget_others(base.view());
            let recovery = health.report_step(base.facts(), actions);
            self.perform(recovery);
        }
        for command in self.snapshots.measure_usage(self.base.facts(), &mut self.actions) {
            self.requests.enqueue_before_calls(command);
        }
        self.membership.tick(self.base.facts(), &mut self.actions);
        if self.base.facts().has_serving_leader() {
            self.base.liveness.set_leader_contact(self.base.now());
        }
        if self.base.clock.is_every(REQUEST_TICKS) {
            if matches!(self.base.phase(), Phase::Leaving { .. }) {
                self.request_leave();
            }
            self.check_admin_requests();
            if self.base.facts().is_established_serving_leader()
                && self.base.machine.has_old_events(self.base.clock.wall_ms())
            {
                self.requests.enqueue(Command::DropOldEvents);
            }
        }
        if let Some(successor) = witness::successor(self.base.facts()) {
            self.base.consensus.transfer(successor);
        }
        self.perform(self.health.rejoin_without_worker(self.base.facts()));
        self.go_solo_if_proven();
        self.propose_change();
    }
}

/// What concerns several components.
impl Replica {
    fn advance_upgrade(&mut self) {
        if let Some(decision) = self.upgrades.report_or_decide(self.base.facts(), &mut self.actions)
        {
            self.requests.enqueue(decision);
        }
    }

    fn persist(&mut self, persist: Persist) {
        self.snapshots.count(&persist, self.base.config());
        self.actions.push(Action::Persist(persist));
    }

    fn perform(&mut self, recovery: Option<RecoveryAction>) {
        match recovery {
            Some(RecoveryAction::Propose(verdict)) => self.requests.enqueue_verdict(*verdict),
            Some(RecoveryAction::Rejoin(reason)) => self.rejoin(reason),
            Some(RecoveryAction::StopServing) => self.requests.disconnect_all(&mut self.actions),
            None => {}
        }
    }
}
