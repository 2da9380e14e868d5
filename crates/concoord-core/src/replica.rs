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
mod events;
mod health;
mod membership;
mod readiness;
mod requests;
mod snapshots;
mod upgrades;
mod witness;

use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::call::{Access, Call, ConnectionId};
use concoord_protocol::code::{Code, UpgradeId};
use concoord_protocol::error::ExternalError;
use concoord_protocol::interface::Interface;
use concoord_protocol::message::{
    AdminRequest, Answer, ClientHello, HostedCall, PeerHello, Purpose, Request, Status,
    StepProgress, Welcome,
};
use concoord_protocol::version::Version;
use concoord_protocol::view::{Cause, Change, Member, ReplicaId, View};

use self::base::{Base, Phase, RejoinReason};
pub use self::events::{Action, CodeAction, Config, Contact, Event, StopReason, WorkerAction};
use self::health::{Health, Remedy};
use self::membership::{Membership, Solo};
use self::readiness::{NotReady, text};
use self::requests::{Requests, Room};
use self::snapshots::Snapshots;
use self::upgrades::Upgrades;
use crate::error::{FatalError, RestoreError};
use crate::format::durable::{Persist, Recovered, Snapshot};
use crate::format::entry::{Command, Times, unpack};
pub use crate::machine::Hosting;
use crate::machine::{Catalog, Effect, Machine};
use crate::peer::PeerMessage;
use crate::raft::{Committed, Consensus, GENESIS, Random, Recovery, Replayed, SnapshotPosition};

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

    /// Creates a durable replica after a restart, from the data that it has persisted.
    ///
    /// # Errors
    /// If the data is not valid.
    pub fn recover(
        config: Config,
        hosting: Hosting,
        recovered: Recovered,
    ) -> Result<Self, FatalError> {
        let mut this = Self::new(config, hosting);
        this.snapshots.recovered(&recovered.records, recovered.snapshot.size());
        let (recovery, snapshot) = Recovery::new(recovered)?;
        this.restore(&snapshot)?;
        // Apply the log up to the commit index that was persisted.
        for step in recovery.replayed() {
            match step {
                Replayed::Committed(committed) => this.apply(committed)?,
                Replayed::Solo(view) => {
                    if view.recovery_epoch > this.base.view().recovery_epoch {
                        this.base.machine.replace_view(view);
                        this.snapshots.set_fallback(None, &mut this.base);
                    }
                }
            }
        }
        let base = &mut this.base;
        let view = &base.machine.state().view;
        if view.voters().next().is_none() {
            return Err(FatalError::NoVoter);
        }
        let seed = Random(base.config().seed).next();
        base.consensus = Consensus::recover(recovery, view, base.id(), base.timing(), seed);
        if base.is_witness() {
            base.consensus.become_witness();
        }
        this.snapshots.keep_log(base);
        // Clients and peers of the time before the restart don't need these actions any more.
        base.actions.retain(|action| matches!(action, Action::Worker(_)));
        this.snapshots.discard();
        base.set_phase(Phase::Joined);
        this.membership.restarted(base);
        this.view_changed();
        this.rejoin_if_skipped_call_ran();
        Ok(this)
    }

    /// Starts a cluster whose only member is this replica. That of a founder is provisional.
    fn bootstrap(&mut self) {
        if self.base.is_witness() {
            self.base.stop(Err(FatalError::WitnessWithoutCluster));
            return;
        }
        // Index and term after which the log starts.
        let mut start = (GENESIS, GENESIS);
        let mut object = None;
        // Start from a backup: keep its objects and sessions, but not its members.
        if let Some(backup) = self.base.take_backup() {
            let own = self.base.view().clone();
            if let Err(error) = self.restore(&backup) {
                self.base.stop(Err(error.into()));
                return;
            }
            self.base.machine.continue_backup(own, self.base.clock.wall_ms());
            start = (backup.index, backup.term);
            object = backup.object;
        }
        let base = &mut self.base;
        let founders = Some(base.config().founders.clone()).filter(|it| !it.is_empty());
        let founders = founders.map(|founders| (founders, self.membership.founding_version(base)));
        base.machine.found(base.config().session_secret, base.fork(Cause::Started, 0), founders);
        let Member { id, durable, .. } = base.config().member;
        let seed = Random(base.config().seed).next();
        base.consensus = Consensus::bootstrap(id, base.timing(), seed, durable, start);
        // No entry contains this state, so replicas that join need it as a snapshot.
        let state = base.machine.capture().encode();
        let first = Snapshot { index: start.0, term: start.1, state, object };
        let position = SnapshotPosition::of(&first, base.view());
        self.snapshots.set_fallback(Some((position, first.clone())), base);
        if let Some(persist) = base.consensus.persist_initial_snapshot(first) {
            self.persist(persist);
        }
        self.base.set_phase(Phase::Joined);
        if !self.base.view().is_provisional() {
            self.base.actions.push(Action::NewCluster(self.base.view().cluster));
        }
        self.view_changed();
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

    fn handle_welcome(&mut self, address: &Address, welcome: &Welcome) {
        let is_diverged = self.health.has_diverged();
        self.membership.handle_welcome(address, welcome.clone(), is_diverged, &mut self.base);
        if self.membership.is_from_joined_cluster(welcome) {
            self.upgrades.handle_welcome(welcome, &mut self.base);
        }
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

    fn handle_admin_request(&mut self, connection: ConnectionId, request: &AdminRequest) {
        let not_ready = self.not_ready();
        let base = &mut self.base;
        let solo = self.membership.handle_admin_request(connection, request, not_ready, base);
        if let Some(solo) = solo {
            self.go_solo(solo);
            // The request may have ended: tell the operator.
            let not_ready = self.not_ready();
            self.membership.check_admin_requests(not_ready, &mut self.base);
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

    /// The stream to that peer is open.
    fn peer_reached(&mut self, id: ReplicaId) {
        if self.base.consensus.is_going_solo() {
            return;
        }
        self.base.liveness.heard(id, self.base.now());
        if !self.upgrades.is_loading() {
            self.membership.peer_reached(id, &mut self.base);
        }
        // Commands that were forwarded on the last stream may be lost.
        if self.base.serving_leader() == Some(id) {
            self.requests.resubmit_all();
        }
    }

    /// A stream to or from that peer broke.
    fn peer_lost(&mut self, id: ReplicaId) {
        let base = &mut self.base;
        base.consensus.unreachable(id);
        if base.consensus.leader() == Some(id) && base.joined_view().is_some() {
            self.requests.leader_lost();
            base.consensus.leader_lost(&base.machine.state().view);
        }
    }

    /// That member is proven dead.
    fn handle_death(&mut self, id: ReplicaId) {
        self.peer_lost(id);
        self.go_solo_if_proven();
        self.membership.propose_change(&mut self.base);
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

    /// The server asks this replica to stop. It leaves the cluster first, unless it is durable or
    /// the only voter with objects.
    fn leave(&mut self) {
        // A learner asks as well: it may have been promoted without knowing it yet.
        let me = self.base.id();
        let has_others = self.base.view().voters_with_objects().any(|other| other.id != me);
        if self.base.phase() == Phase::Joined && has_others {
            self.base.set_phase(Phase::Leaving { rejoin: None });
            self.membership.request_leave(&mut self.base);
        } else {
            self.base.stop(Ok(StopReason::Stopped));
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

    /// Applies a committed part of the log.
    ///
    /// # Errors
    /// If this replica can't apply it, and so must stop.
    fn apply(&mut self, committed: Committed) -> Result<(), FatalError> {
        match committed {
            // The first entry of a leader has no commands, and a witness has no objects to apply
            // them to.
            Committed::Entry { data, .. } if data.is_empty() || self.base.is_witness() => {}
            Committed::Entry { index, term, data } => self.apply_entry((index, term), &data)?,
            Committed::Change { index, change } => {
                if let Some(change) = change {
                    self.apply_change(index, change)?;
                }
            }
            Committed::Snapshot(snapshot) => {
                self.restore(&snapshot)?;
                self.membership.snapshot_installed();
                let Base { machine, actions, .. } = &mut self.base;
                self.requests.reply_from_snapshot(&machine.state().sessions, actions);
                self.view_changed();
            }
        }
        Ok(())
    }

    fn apply_entry(&mut self, (index, term): (u64, u64), data: &[u8]) -> Result<(), FatalError> {
        let (times, commands) =
            unpack(data).map_err(|error| FatalError::InvalidEntry(index, error))?;
        let old = Arc::clone(self.base.machine.catalog());
        self.base.machine.set_times(times);
        let (machine, mut effects) = self.machine_at(index);
        // Timers that are due fire before the commands.
        machine.begin((index, term), &mut |effect| effects.handle(effect));
        // Apply the commands in order. `Machine` detects calls that have run before.
        for command in commands {
            if let Command::Call(call) = &command {
                effects.requests.applied(call);
            }
            machine.apply(index, command, &mut |effect| effects.handle(effect))?;
        }
        effects.pass_calls();
        let is_checkpoint = effects.is_checkpoint;
        if !Arc::ptr_eq(&old, self.base.machine.catalog()) {
            self.snapshots.code_changed(&mut self.base);
            self.disconnect_if_read_only_changed(&old);
        }
        if is_checkpoint {
            self.snapshots.apply_checkpoint((index, term), &mut self.base);
        }
        self.upgrades.prepare(&mut self.base);
        self.rejoin_if_skipped_call_ran();
        Ok(())
    }

    /// Returns the state machine, and the receiver of its effects for the entry at `index`.
    fn machine_at(&mut self, index: u64) -> (&mut Machine, EntryEffects<'_>) {
        let (me, now, version) = (self.base.id(), self.base.now(), self.base.view().version);
        let Self { requests, base: Base { machine, actions, .. }, .. } = self;
        let effects = EntryEffects {
            index,
            times: Times { time_ms: machine.state().time_ms, clock_ms: machine.state().clock_ms },
            version,
            me,
            now,
            requests,
            actions,
            calls: Vec::new(),
            is_checkpoint: false,
        };
        (machine, effects)
    }

    fn apply_change(&mut self, index: u64, change: Change) -> Result<(), FatalError> {
        if let Change::RaiseVersion(version) = change {
            self.base.config().member.versions.check(version)?;
            let (machine, mut effects) = self.machine_at(index);
            machine.version_raised(index, &mut |effect| effects.handle(effect));
            effects.pass_calls();
            self.upgrades.prepare(&mut self.base);
        }
        let base = &mut self.base;
        if matches!(change, Change::Promote(_)) && base.view().id().creator == Some(base.id()) {
            base.actions.push(Action::NewCluster(base.view().cluster));
        }
        self.snapshots.members_changed(index, &change, &self.base);
        self.membership.apply_change(change, &mut self.base);
        // Replicas that join or leave wait for the commit.
        self.base.consensus.followers_wait();
        self.view_changed();
        Ok(())
    }

    /// Replaces the state of this replica by the snapshot.
    fn restore(&mut self, snapshot: &Snapshot) -> Result<(), RestoreError> {
        let Self { base, snapshots, health, .. } = self;
        base.config().member.versions.check(snapshot.version())?;
        if base.is_witness() {
            return snapshots.installed_by_witness(snapshot, base);
        }
        // Only witnesses get snapshots without an object, except for the initial state.
        if snapshot.object.is_none() && snapshot.index > GENESIS {
            return Err(RestoreError::MembershipOnly);
        }
        let old = Arc::clone(base.machine.catalog());
        let object = base.machine.restore(snapshot)?;
        let Catalog { code, default_class, .. } = &**base.machine.catalog();
        if *code != old.code || !code.is_empty() && *default_class != old.default_class {
            base.actions.push(CodeAction::Load(Arc::clone(code), default_class.clone()).into());
            health.set_loading_code(true);
        }
        if let Some(object) = object {
            base.actions.push(Action::Worker(WorkerAction::Restore(object)));
            health.begin_restore(snapshot.index, base.now());
        }
        snapshots.installed(snapshot, base);
        self.upgrades.snapshot_installed(base);
        self.disconnect_if_read_only_changed(&old);
        Ok(())
    }

    fn persist(&mut self, persist: Persist) {
        self.snapshots.count(&persist, &self.base);
        self.base.actions.push(Action::Persist(persist));
    }
}

/// What concerns several components.
impl Replica {
    /// Updates all components after a change of the view.
    fn view_changed(&mut self) {
        let base = &mut self.base;
        let view = base.view().clone();
        let has_joined = base.phase() == Phase::Joining && view.member(base.id()).is_some();
        if has_joined {
            base.set_phase(Phase::Joined);
            base.note(tracing::Level::INFO, format!("joined cluster {}", view.cluster));
        }
        base.consensus.set_witnesses(&view);
        base.liveness.set_members(&view, base.clock.now());
        self.health.set_members(&view, base);
        self.membership.view_changed(has_joined, base);
        // Clients connect to these if this replica fails.
        let members = view.voters_with_objects().map(|member| member.address.clone()).collect();
        self.requests.send_to_all(&Answer::Members(members), base);
        base.actions.extend([Action::View(view), Action::Contacts]);
        let not_ready = self.not_ready();
        self.membership.check_admin_requests(not_ready, &mut self.base);
    }

    fn advance_upgrade(&mut self) {
        if let Some(decision) = self.upgrades.report_or_decide(&mut self.base) {
            self.requests.enqueue(decision);
        }
    }

    /// Closes all client connections if a read-only method now writes, or if it or its class has
    /// gone. The clients then resend their calls, which are authorized and routed anew.
    fn disconnect_if_read_only_changed(&mut self, old: &Catalog) {
        let new = self.base.machine.catalog();
        // Clients learn the default class in the welcome.
        if !new.keeps_read_only_methods(old) || new.default_class != old.default_class {
            self.requests.disconnect_all(&mut self.base);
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

    /// Joins again if a call has run here that the log makes all replicas skip. The state of the
    /// others is the right one.
    fn rejoin_if_skipped_call_ran(&mut self) {
        if self.base.machine.steps().ran_skipped_call() {
            self.rejoin(RejoinReason::RanSkippedCall);
        }
    }

    /// Leaves the cluster in order to join again with an empty state. If several replicas simply
    /// restarted at once, there might be no quorum.
    fn rejoin(&mut self, reason: RejoinReason) {
        // The others remove a diverged replica anyway.
        if self.base.phase() == Phase::Joined && !self.health.has_diverged() {
            self.base.note(tracing::Level::WARN, reason.to_string());
            self.base.set_phase(Phase::Leaving { rejoin: Some(reason) });
            self.membership.request_leave(&mut self.base);
        }
    }

    fn go_solo_if_proven(&mut self) {
        if let Some(solo) = self.membership.decide_solo(self.health.has_diverged(), &self.base) {
            self.go_solo(solo);
        }
    }

    /// Continues as the only member.
    fn go_solo(&mut self, Solo { cause, text }: Solo) {
        let base = &mut self.base;
        base.note(tracing::Level::WARN, text);
        let me = base.id();
        let Base { machine, actions, .. } = base;
        let members = machine.state().view.members.iter().map(|(member, _)| member.id);
        actions.extend(members.filter(|id| *id != me).map(Action::HangUp));
        let mut view = base.view().clone();
        view.go_solo(base.config().member.clone(), base.fork(cause, base.consensus.term() + 1));
        match base.consensus.go_solo(&view) {
            None => self.went_solo(view),
            // Until the new view is persisted, this replica communicates with no other. One that saw
            // the view would delete its state. If this replica then crashed, it would restart with the
            // old view, which needs the deleted state.
            Some(persist) => {
                self.persist(persist);
                self.base.actions.push(Action::Contacts);
            }
        }
    }

    fn went_solo(&mut self, view: View) {
        self.membership.went_solo(&self.base);
        self.base.machine.replace_view(view);
        self.snapshots.went_solo(&mut self.base);
        self.view_changed();
    }

    /// Returns the reason why calls would not be answered now; `None` if they would.
    fn not_ready(&self) -> Option<NotReady> {
        self.health.not_ready(&self.base)
    }
}

/// What the server asks.
impl Replica {
    /// Whether the replica is a member that has contact with a leader.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.base.has_serving_leader()
    }

    /// Returns the term, if this replica knows its leader.
    #[must_use]
    pub fn leader_term(&self) -> Option<u64> {
        self.base.consensus.leader().map(|_| self.term())
    }

    /// Returns the latest known term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.base.consensus.term()
    }

    /// Whether this replica is the leader of its term.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.base.consensus.is_leader()
    }

    /// Returns the index of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.base.consensus.applied_index()
    }

    /// The contacts that the server keeps a connection to. It dials them again when the connection
    /// breaks. [`Action::Contacts`] reports changes.
    #[must_use]
    pub fn contacts(&self) -> Vec<Contact> {
        self.membership.contacts(&self.base)
    }

    /// Returns the hello for a connection of that purpose.
    #[must_use]
    pub fn hello(&self, purpose: Purpose) -> PeerHello {
        Membership::hello(purpose, &self.base)
    }

    /// Answers the hello of a peer. After [`Welcome::Peer`], the server passes all messages of a
    /// [`Purpose::Stream`] or [`Purpose::Snapshot`] connection to [`Replica::step`], with the
    /// member in the hello as the sender.
    pub fn answer_peer_hello(&mut self, hello: &PeerHello) -> Welcome {
        let not_ready = self.not_ready();
        let welcome = self.membership.answer_peer_hello(hello, not_ready, &mut self.base);
        if !matches!(welcome, Welcome::Peer { .. }) {
            return welcome;
        }
        self.upgrades.compare_default_class(hello, &self.base);
        if self.upgrades.lacks_code_of(hello, &self.base) {
            return Welcome::NotYet("this replica has not loaded the cluster's code yet".into());
        }
        welcome
    }

    /// Answers the hello of a client.
    #[must_use]
    pub fn answer_client_hello(&self, hello: &ClientHello) -> Welcome {
        Requests::answer_hello(hello, &self.base, self.not_ready())
    }

    /// Returns the code of the hosted classes after the last applied entry.
    #[must_use]
    pub fn code(&self) -> &Arc<Code> {
        self.base.machine.code()
    }

    /// Returns the kind of access that a call needs.
    #[must_use]
    pub fn access(&self, call: &Call) -> Access {
        self.base.machine.access(call)
    }

    /// Returns when the tokens with this client name were last revoked, in milliseconds since 1970.
    #[must_use]
    pub fn revoked_at(&self, client_name: &str) -> Option<u64> {
        self.base.machine.state().revocations.get(client_name).copied()
    }

    /// Returns the cluster's [`Config::session_secret`]; `None` if this replica does not have the
    /// state of the cluster: it is joining, or it is a witness.
    #[must_use]
    pub fn session_secret(&self) -> Option<[u8; 32]> {
        Some(self.base.machine.state().session_secret).filter(|secret| *secret != [0; 32])
    }

    /// Returns the status. The server fills in `connections`.
    #[must_use]
    pub fn status(&self) -> Status {
        // A witness has no state to compare.
        let digest = if self.base.is_witness() { 0 } else { self.base.machine.digest() };
        let mut status = Status { digest, ..self.status_without_digest() };
        if let Some(reason) = self.snapshot_failure().filter(|_| status.ready) {
            status.reason = format!("the state can't be saved: {reason}");
        }
        status
    }

    /// Returns the status without the digest of the objects, and without the warning of a replica
    /// that is ready. It is fast however large the objects are.
    #[must_use]
    pub fn status_without_digest(&self) -> Status {
        let reason = self.not_ready();
        let Base { consensus, machine, clock, .. } = &self.base;
        Status {
            replica: self.base.config().member.clone(),
            class: machine.default_class().into(),
            view: self.base.joined_view().cloned(),
            leader: consensus.leader(),
            term: consensus.term(),
            committed: consensus.commit_index(),
            applied: machine.steps().finished(consensus.applied_index()),
            digest: 0,
            verified_index: self.health.verified_index(),
            divergence: text(self.health.divergence()),
            sessions: machine.state().sessions.len() as u64,
            connections: 0,
            calls: machine.state().calls,
            calls_per_second: self.health.calls_per_second(),
            ready: reason.is_none(),
            reason: text(reason),
            uptime_ms: clock.uptime_ms(),
            dns_status: String::new(),
            latencies: Vec::new(),
        }
    }

    /// Returns why the hosted objects could not be saved, if the last attempt has failed.
    #[must_use]
    pub fn snapshot_failure(&self) -> Option<&ExternalError> {
        self.snapshots.failure()
    }

    /// Returns the last step up to which the worker has run all steps.
    #[must_use]
    pub fn last_run_step(&self) -> u64 {
        self.base.machine.last_run()
    }

    /// Returns the step of an unfinished call in the worker. Unlike the call's number, the step is
    /// the same after a restart.
    #[must_use]
    pub fn step_of(&self, number: u64) -> Option<u64> {
        self.base.machine.steps().step_of(number)
    }

    /// Returns the index of the last entry in the log.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.base.consensus.last_index()
    }

    /// Returns the name and the length of each queue, for metrics.
    #[must_use]
    pub fn queue_lengths(&self) -> [(&'static str, u64); 5] {
        let Base { consensus, machine, .. } = &self.base;
        let (proposals, parked) = self.requests.queued_and_parked();
        [
            ("proposals", proposals as u64),
            ("uncommitted", consensus.last_index().saturating_sub(consensus.commit_index())),
            ("unapplied", consensus.commit_index().saturating_sub(consensus.applied_index())),
            ("worker", machine.steps().count() as u64),
            ("parked", parked as u64),
        ]
    }

    /// Returns the present name of a class, then its former ones. The empty name is the default
    /// class.
    pub fn names_of<'a>(&'a self, class: &'a str) -> impl Iterator<Item = &'a str> {
        self.base.machine.catalog().names(class)
    }

    /// Returns the interface of a class. The empty name is the class of the default object.
    #[must_use]
    pub fn interface_of(&self, class: &str) -> Option<&Interface> {
        self.base.machine.interface_of(class)
    }
}

/// Passes the effects of one entry to the worker and to the clients.
struct EntryEffects<'a> {
    index: u64,
    times: Times,
    version: Version,
    me: ReplicaId,
    now: Duration,
    requests: &'a mut Requests,
    actions: &'a mut Vec<Action>,
    /// The calls that the worker has yet to get. It gets as many as possible at once.
    calls: Vec<HostedCall>,
    /// Whether the entry contains a checkpoint.
    is_checkpoint: bool,
}

impl EntryEffects<'_> {
    fn handle(&mut self, effect: Effect) {
        match effect {
            Effect::Host(call) => self.calls.push(call),
            Effect::HostDeferred(index, Times { time_ms, clock_ms }, call) => {
                let (version, calls) = (self.version, vec![call]);
                let apply = WorkerAction::Apply { index, time_ms, clock_ms, version, calls };
                self.actions.push(Action::Worker(apply));
            }
            Effect::Skip(number) => {
                // The call to skip may belong to this entry: the worker must get it first.
                self.pass_calls();
                self.actions.push(Action::Worker(WorkerAction::Skip(number)));
            }
            Effect::Checkpoint => self.is_checkpoint = true,
            Effect::Upgraded(code) => {
                self.pass_calls();
                let classes = code.as_ref().map(|code| code.classes().join(" and "));
                let classes = classes.filter(|classes| !classes.is_empty());
                let classes = classes.as_deref().unwrap_or("the classes");
                let text = format!("upgraded {classes} at entry {}", self.index);
                self.actions.push(Action::Note(tracing::Level::INFO, text));
                self.actions.extend(code.map(|code| CodeAction::Commit(code).into()));
            }
            Effect::UpgradeAborted(error) => {
                self.pass_calls();
                let text = format!("upgrade aborted: {error}");
                self.actions.push(Action::Note(tracing::Level::INFO, text));
                self.actions.push(CodeAction::Abort.into());
            }
            effect @ (Effect::Opened(..)
            | Effect::Replied(..)
            | Effect::Parked(..)
            | Effect::Ended(..)) => self.requests.effect(effect, self.me, self.now, self.actions),
        }
    }

    /// Passes the calls so far to the worker.
    fn pass_calls(&mut self) {
        if self.calls.is_empty() {
            return;
        }
        self.actions.push(Action::Worker(WorkerAction::Apply {
            index: self.index,
            time_ms: self.times.time_ms,
            clock_ms: self.times.clock_ms,
            version: self.version,
            calls: std::mem::take(&mut self.calls),
        }));
    }
}
