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
//! Requests  Peers  Membership  Snapshots  Health  Verdicts  Copies  Upgrades
//!     └───────┴────────┴─────┬─────┴────────┴────────┴────────┴────────┘
//!                          Base                configuration, clock, liveness of members
//!                  ┌─────────┴─────────┐
//!              Consensus            Machine    the log, and the state that it determines
//! ```
//!
//! The components decide what follows from events. Each owns its state, and documents its protocol:
//! `requests` how a call passes through the replicas, `peers` whom a replica connects to, `membership`
//! the changes of the members, `snapshots` the snapshots, `health` what happens to a replica that can't
//! keep up or has diverged, `upgrades` how the code changes.
//!
//! Components don't see each other, except that `Health` reads `Verdicts` and `Copies`, which are in
//! its folder. They borrow only parts of the base. The replica passes the events to them, and acts on
//! what they return. These subjects have their own files:
//!
//! - `start`: a replica recovers from its disk, or creates a cluster;
//! - `solo`: it continues alone;
//! - `awaiting`: its host has another Python or other packages than the cluster;
//! - `idling`: it needs no ticks while its folder is idle;
//! - `entries`: it applies the log;
//! - `repairs`: it acts on what `Copies` decides;
//! - `restoring`: it switches to a state that an operator has uploaded;
//! - `status`: what the server asks.

mod awaiting;
pub(crate) mod base;
mod entries;
pub(crate) mod events;
mod health;
mod idling;
mod log_tail;
mod membership;
mod peer_problems;
mod peers;
mod readiness;
mod repairs;
mod requests;
mod restoring;
mod snapshots;
mod solo;
mod space;
mod start;
mod status;
mod upgrades;
mod witness;
mod worker_lag;

use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::call::ConnectionId;
use concoord_protocol::code::UpgradeId;
use concoord_protocol::error::ExternalError;
use concoord_protocol::host::Rounded;
use concoord_protocol::message::{
    AdminRequest, Answer, ClientHello, PeerHello, Purpose, Request, StepProgress, Welcome,
};
use concoord_protocol::quota::Refusing;
use concoord_protocol::view::{Member, ReplicaId, View};
use concoord_store::{StoreError, Summaries};
use tracing::Level;

use self::base::{Actions, Base, Environment, Exit, Phase, RejoinReason};
pub use self::events::{
    Action, CodeAction, Config, Contact, DiskSpace, Event, FormerMembers, Limits, NamedStep,
    QuotaConfig, Rejoin, SavedChanges, StopReason, StoreAction, WorkerAction,
};
use self::health::{
    Copies, Health, Lineage, PlannedChange, RecoveryAction, Verdicts, is_worker_full,
};
pub use self::log_tail::{LogTail, stored_class_names};
use self::membership::{Membership, SilentMembers};
use self::peers::Peers;
use self::requests::{Capacity, QueueProgress, Requests};
use self::snapshots::{ClosingStep, Snapshots, StoreDigest};
use self::upgrades::{Stage, StoreUse, Upgrades};
use crate::error::FatalError;
use crate::format::durable::{Persist, Record};
use crate::format::entry::Command;
pub use crate::machine::Hosting;
use crate::peer::{CheckpointMessage, PeerMessage, StepReport};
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
    verdicts: Verdicts,
    copies: Copies,
    upgrades: Upgrades,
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
            verdicts: Verdicts::default(),
            copies: Copies::default(),
            upgrades: Upgrades::default(),
            base: Base::new(config, hosting),
            actions: Actions::default(),
        }
    }

    /// Makes the replica join a cluster, even if it knows no replica to ask yet. It never starts
    /// one.
    #[must_use]
    pub fn joining(mut self) -> Self {
        self.base.set_phase(Phase::Joining);
        self
    }

    /// Makes the replica refuse its clients all objects but counters, and all upgrades.
    #[must_use]
    pub const fn with_only_counters(mut self) -> Self {
        self.requests.take_only_counters();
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
        if self.may_change_contacts(&event) {
            self.peers.contacts_may_change();
        }
        let Self { base, actions, requests, membership, snapshots, health, verdicts, .. } = self;
        match event {
            Event::Tick => self.tick(),
            Event::ClockAdvanced(time) => {
                base.clock.advance_log_time(time);
                requests.clock_advanced();
            }
            Event::Connected(connection, origin) => requests.connected(connection, origin),
            Event::Limited(connection, lack) => requests.limited(connection, lack),
            Event::Request(connection, request) => self.handle_request(connection, request),
            Event::Disconnected(connection) => {
                requests.disconnected(connection);
                membership.close_request(connection);
                snapshots.disconnected(connection);
            }
            Event::Receiving(connection) => requests.receiving(connection, base.facts(), actions),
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
                self.peers.connection_failed(&address, refused, base.facts());
                membership.connection_failed(&address, refused, base.now(), actions);
                for id in base.connection_failed(&address, refused, actions) {
                    self.handle_death(id);
                }
            }
            Event::SnapshotSent(id, arrived) => base.consensus.snapshot_sent(id, arrived),
            Event::Welcomed(address, welcome) => self.handle_welcome(&address, &welcome),
            Event::Found(addresses) => self.peers.handle_found_addresses(addresses, base.facts()),
            Event::Done(done, due) => self.handle_progress(done, due),
            Event::WorkerAvailable(result) => health.set_missing_worker(result.err()),
            Event::VerdictNeeded(number, report) => {
                verdicts.await_verdict(number, report, base.now());
                let recovery = verdicts.report(base.facts(), actions);
                self.perform(recovery);
            }
            Event::Abstained(report) => Verdicts::report_abstention(report, base.facts(), actions),
            Event::ReadFailed(read, culprit) => {
                requests.enqueue(Command::PenalizeRead(read, culprit));
            }
            Event::WorkerStuck => health.handle_stuck_worker(),
            Event::AnswerChanged(step) => self.handle_changed_answer(*step),
            Event::WorkerReport(report) => {
                requests.learn_costs(&report);
                health.add_report(&report);
            }
            Event::Reading(read) => health.set_reading(read),
            Event::Changes(number, saved) => self.handle_changes(number, saved),
            Event::CheckpointCrashed(number) => self.handle_checkpoint_crash(number),
            Event::CheckpointWanted(index) => snapshots.want_checkpoint(index, base.facts()),
            Event::CheckpointDue => snapshots.worker_is_due(base.facts()),
            Event::Stored(at, summaries) => self.handle_stored(at, summaries),
            Event::DiskSpace(space) => snapshots.disks_mut().set_space(space),
            Event::View(snapshot) => snapshots.handle_view(snapshot, &mut base.capturing(actions)),
            Event::JobFinished(job) => self.handle_job(job),
            Event::StoreFailed(error) => self.handle_store_failure(error),
            Event::Migrated(id, result) => {
                self.handle_migration(self.base.id(), (id, Stage::Background), result);
            }
            Event::Restored(result) => self.handle_restored(result),
            Event::NotLoaded(reason) => self.handle_unloadable_code(reason),
            Event::ReadyMadeChecked { code, renewed } => base.renewal.record_check(code, renewed),
            Event::NextNotLoaded(id, reason) => self.handle_inability(self.base.id(), id, reason),
            Event::Prepared(id, result) => {
                let result = result.map(|spared| self.upgrades.spare(id, spared));
                self.handle_migration(self.base.id(), (id, Stage::Pause), result);
            }
            Event::MigrationFailedAfterCommit(reason) => {
                health.handle_failed_migration(reason);
            }
            Event::Persisted(number) => self.handle_persisted(number),
            Event::Saved(index, result) => {
                snapshots.handle_saved(index, result, &mut base.capturing(actions));
            }
            Event::LogRead(records) => self.handle_log_read(records),
            Event::Leave => self.begin_stop(),
        }
    }

    /// Answers the hello of a client.
    #[must_use]
    pub fn answer_client_hello(&self, hello: &ClientHello) -> Welcome {
        self.requests.answer_hello(hello, self.base.facts(), self.not_ready())
    }

    fn handle_request(&mut self, connection: ConnectionId, request: Request) {
        match request {
            Request::Status => {
                let status = Box::new(self.status());
                self.actions.answer(connection, Answer::Status(status));
            }
            Request::Disk => self.actions.answer(connection, Answer::Disk(self.disk_status())),
            Request::Storage => {
                self.actions.answer(connection, Answer::Storage(self.storage_mode()));
            }
            Request::Differences => {
                self.actions.answer(connection, Answer::Differences(Ok(self.differences())));
            }
            Request::Host => {
                self.actions.answer(connection, Answer::Host(self.host_report().into()));
            }
            Request::Admin(request) => self.handle_admin_request(connection, &request),
            // A client also sends this to a witness that it asks for its status.
            Request::ReadAtFollowers => {
                self.requests.handle(connection, request, self.base.facts(), &mut self.actions);
            }
            Request::LastCheckpoint if !self.base.is_witness() && !self.has_wrong_state() => {
                self.snapshots.request_last_checkpoint(connection);
            }
            request
                if self.base.is_witness()
                    || self.has_wrong_state()
                    || awaiting::refuses(&request, self.base.facts()) =>
            {
                self.refuse(connection, &request);
            }
            Request::Quotas => self.actions.answer(connection, Answer::Quotas(self.quota_status())),
            Request::KeepAlive(session) => match self
                .health
                .not_ready(&self.copies, self.base.facts())
            {
                Some(reason) => {
                    self.actions.answer(connection, Answer::Waiting(reason.to_string()));
                    self.requests.hold_keep_alive(
                        connection,
                        session,
                        self.base.facts(),
                        &mut self.actions,
                    );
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
            | Request::Tokens
            | Request::Tables(_)
            | Request::TryCode(_)
            | Request::LastCheckpoint
            | Request::Backup => {
                self.requests.handle(connection, request, self.base.facts(), &mut self.actions);
            }
        }
    }

    /// Refuses a request at a replica that lacks the present objects.
    fn refuse(&mut self, connection: ConnectionId, request: &Request) {
        let reason = if self.base.is_witness() {
            "this replica is a witness and has no object; connect to another replica"
        } else if self.base.facts().awaits_upgrade() {
            "this replica awaits an upgrade, and has only older objects; connect to another replica"
        } else {
            "this replica's objects have diverged or are being repaired; connect to another replica"
        };
        if matches!(request, Request::Backup | Request::Tables(_) | Request::LastCheckpoint) {
            self.actions.answer(connection, Answer::NoBackup(reason.into()));
        } else {
            self.actions.push(Action::Disconnect(connection));
        }
    }

    /// Processes a message of a peer.
    #[expect(clippy::too_many_lines, reason = "it has a short arm for each message")]
    fn handle_message(&mut self, from: ReplicaId, message: PeerMessage) {
        let has_wrong_state = self.has_wrong_state();
        let Self { base, actions, requests, membership, health, copies, .. } = self;
        if base.consensus.is_going_solo() {
            return;
        }
        let now = base.now();
        if !message.is_health_report() {
            base.liveness.heard(from, now);
        }
        match message {
            PeerMessage::TimedHealth(report, timing) => {
                base.health_reports.add(from, *report, Some(timing));
            }
            PeerMessage::Tracer(sent_at) => base.health_reports.add_tracer(from, sent_at),
            // The server joins the pieces. Only releases 2.x send the other messages.
            PeerMessage::Piece(_)
            | PeerMessage::Health(_)
            | PeerMessage::CallCrashed(_)
            | PeerMessage::CallRan(_)
            | PeerMessage::WorkerProgress(_)
            | PeerMessage::StoreDigest(..) => {}
            PeerMessage::Consensus(envelope) => self.handle_envelope(from, envelope),
            PeerMessage::ReplicatedIndex(index) => {
                if base.is_witness() && base.consensus.leader() == Some(from) {
                    base.consensus.set_replicated_index(index);
                }
            }
            // A witness has no sessions or calls. The sender took it for a leader, and will ask the
            // next one.
            PeerMessage::Forward(_) | PeerMessage::ActiveSessions(_) | PeerMessage::Step(_)
                if base.is_witness() => {}
            PeerMessage::Forward(commands) => {
                // The clients of that replica wait for the commit.
                base.consensus.followers_wait();
                requests.handle_forwarded(from, commands, now);
            }
            PeerMessage::ActiveSessions(sessions) => requests.handle_active_sessions(sessions, now),
            PeerMessage::Deadlines(deadlines) => {
                for (call, left) in deadlines {
                    requests.set_deadline(call, left, now);
                }
            }
            PeerMessage::Read(number, index, call) => {
                let follows =
                    base.phase() == Phase::Joined && base.consensus.leader() == Some(from);
                let is_able = !has_wrong_state && !base.facts().awaits_upgrade();
                if follows && is_able && !base.machine.steps().has_left_timers() {
                    requests.handle_delegated(from, number, index, call);
                } else {
                    actions.send(from, PeerMessage::ReadsDropped);
                }
            }
            PeerMessage::ReadResult(number, call, outcome) => {
                requests.handle_read_result(from, number, call, outcome, base.facts(), actions);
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
                health.handle_unhealthy(from, problem, base.facts());
            }
            PeerMessage::Healthy => health.handle_healthy(from),
            PeerMessage::Copies(message) => copies.handle(from, message, base.facts(), actions),
            PeerMessage::Step(report) => self.handle_step_report(from, report),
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
            PeerMessage::Unable(id, reason) => self.handle_inability(from, id, reason),
            PeerMessage::LongLog => self.snapshots.disks_mut().handle_long_log(from, now),
            PeerMessage::Disk(needs) => self.snapshots.disks_mut().handle_report(from, needs, now),
            PeerMessage::MachineDigest(at, digest, answers) => {
                self.handle_store_digest(from, at, StoreDigest { digest, answers });
            }
            PeerMessage::Checkpoint(message) => self.handle_checkpoint_message(from, message),
            PeerMessage::Divergence(recovery_epoch, fork, message) => {
                let lineage = Lineage { recovery_epoch, fork };
                copies.divergence_mut().handle(from, lineage, message, base.facts(), actions);
            }
        }
    }

    /// A member reports how an attempt at a step has ended there.
    fn handle_step_report(&mut self, from: ReplicaId, report: StepReport) {
        let Self { base, actions, health, verdicts, copies, .. } = self;
        // That worker waits for the commit.
        base.consensus.followers_wait();
        let facts = base.facts();
        let is_unable = health.lacks_worker() || facts.awaits_upgrade() || copies.is_repairing();
        let is_undecided = report.attempt >= facts.machine.state().containment.undecided;
        if is_unable
            && is_undecided
            && facts.serving_leader() == Some(from)
            && facts.machine.last_run() < report.attempt.step
            && let Some(culprit) = report.culprit
        {
            return actions.push(Action::Worker(WorkerAction::Abstain(report.attempt, culprit)));
        }
        let recovery = verdicts.handle_report(from, report, facts, actions);
        self.perform(recovery);
    }

    /// Passes a message to the consensus, unless this replica must ignore it.
    fn handle_envelope(&mut self, from: ReplicaId, envelope: Envelope) {
        let Self { base, requests, peers, snapshots, verdicts, copies, .. } = self;
        let is_valid = envelope.from() == from && envelope.to() == base.id();
        // The peer repeats a request for a read index that gets no answer.
        let must_delay_reads =
            requests.has_contested_expiration(&base.consensus) || base.facts().delays_reads();
        let is_ignored = envelope.asks_to_read() && must_delay_reads
            || peers.code().would_misread(&envelope, base.facts())
            || envelope.has_snapshot() && copies.is_replacing_state();
        if is_valid && !is_ignored && !matches!(base.phase(), Phase::AwaitingGreeting { .. }) {
            // No further checkpoint begins during a repair.
            let is_store_full = snapshots.is_full() && !copies.is_repairing();
            let is_full = is_worker_full(verdicts, copies, base.facts()) || is_store_full;
            base.consensus.receive(envelope, is_full);
        }
    }

    /// The worker has made progress. `due` is the log time at which its next timer fires.
    fn handle_progress(&mut self, done: Vec<StepProgress>, due: Option<u64>) {
        let Self { base, actions, requests, snapshots, copies, .. } = self;
        base.machine.set_worker_due(due);
        for progress in done {
            let number = progress.number();
            if base.machine.take_events(&progress) {
                snapshots.record_events(number, &mut base.machine);
            }
            match base.machine.done(&progress, |result| snapshots.record(number, result)) {
                Some((answer, effect)) => {
                    copies.divergence_mut().record(answer);
                    if let Some(effect) = effect {
                        requests.effect(effect, base.id(), base.now(), actions);
                    }
                }
                // The log contains no call of that number: it was a read.
                None => {
                    if let StepProgress::Ended(_, outcome) = progress {
                        requests.reply_read(number, outcome, base.facts(), actions);
                    }
                }
            }
        }
    }

    fn handle_restored(&mut self, result: Result<(), ExternalError>) {
        self.stop_awaiting(Environment::Checked);
        match result {
            Ok(()) => {
                self.health.end_restore();
                self.peers.code_loaded();
            }
            Err(reason) => {
                let may_wait = self.base.facts().other_voters_with_objects().next().is_some()
                    && self.health.handle_failed_restore(reason.clone());
                if !may_wait {
                    self.stop(Err(FatalError::WorkerRestore(reason)));
                }
            }
        }
    }

    /// The present code does not load on this host.
    fn handle_unloadable_code(&mut self, reason: ExternalError) {
        if !self.base.config().awaits_upgrade {
            return self.handle_restored(Err(reason));
        }
        self.health.cancel_restore();
        self.peers.code_loaded();
        self.await_upgrade(reason);
    }

    fn await_upgrade(&mut self, reason: ExternalError) {
        if !self.base.facts().awaits_upgrade() {
            self.actions.note(Level::WARN, awaiting::notice(&reason));
        }
        self.base.environment = Environment::Other(reason);
    }

    fn stop_awaiting(&mut self, environment: Environment) {
        if self.base.facts().awaits_upgrade() {
            self.actions.note(Level::INFO, "this replica no longer awaits an upgrade");
            // The steps have waited for a worker that did not exist, which is no fault of this host.
            self.health.reset(self.base.now());
        }
        self.base.environment = environment;
    }

    /// That replica can't take part in an upgrade.
    fn handle_inability(&mut self, of: ReplicaId, id: UpgradeId, reason: ExternalError) {
        self.upgrades.record_inability(of, id, reason);
        if of == self.base.id() || self.base.facts().is_serving_leader() {
            self.advance_upgrade();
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
        self.health.handle_persisted(self.base.facts());
        self.snapshots.persisted(number);
        self.membership.persisted(number, self.base.facts(), &mut self.actions);
        if let Some(view) = solo {
            self.went_solo(view);
        }
    }

    fn handle_log_read(&mut self, records: Result<Vec<Record>, ExternalError>) {
        if let Err(error) = self.base.consensus.handle_disk_read(records) {
            self.actions.note(Level::WARN, error.to_string());
        }
    }

    fn tick(&mut self) {
        let Self { base, actions, requests, health, copies, .. } = self;
        base.clock.tick();
        base.consensus.tick();
        health.measure(requests.oldest_hosted_read(), base.facts());
        health.measure_store(self.snapshots.stalled_at(), base.now());
        let disk_needs = self.snapshots.disks().own_needs();
        health.compare_hosts(disk_needs, base.facts(), actions);
        copies.divergence_mut().tick(base.facts(), actions);
        if let Some(resignation) = health.report_problem(copies, base.facts(), actions)
            && let Some(successor) = self.membership.successor(health.reported(), base.facts())
            && base.consensus.matched(successor.id) >= resignation.needed_index
        {
            self.transfer_leadership(&resignation.problem.to_string());
        }
        self.base.consensus.set_candidacy(self.health.candidacy(self.base.facts()));
        // Followers learn the last commit index at the next tick, if no append has carried it
        // before.
        self.base.consensus.broadcast_commit_index();
        self.peers.remind(self.base.facts(), &mut self.actions);
        if self.base.phase().has_joined() {
            self.tick_member();
        } else {
            self.tick_before_joining();
        }
    }

    fn tick_member(&mut self) {
        if self.base.clock.is_every(self.base.timing().heartbeat as u64) {
            self.base.health_reports.outages.note_round(self.base.now());
            for (member, _) in &self.base.view().members {
                self.health.want_health_report(member.id);
            }
        }
        self.requests.follow_majority(self.base.facts());
        let has_worker = self.health.has_worker(&self.copies, self.base.facts());
        self.requests.choose_read_members(self.health.reported(), has_worker, self.base.facts());
        self.requests.grant_reply_turn(&self.base.machine, &mut self.actions);
        self.requests.end_waits_of_readers(self.base.now());
        if self.base.clock.is_every(CHECK_TICKS) {
            self.requests.tick(self.not_ready(), self.base.facts(), &mut self.actions);
            self.snapshots.ask_or_skip(self.base.facts(), &mut self.actions);
            self.snapshots.report_digest(self.base.facts(), &mut self.actions);
            self.advance_upgrade();
            let Self { base, actions, health, verdicts, .. } = self;
            witness::report_replicated_index(base.facts(), actions);
            base.liveness.forget_others(&base.machine.state().view);
            health.forget_others(base.view());
            let recovery = verdicts.report(base.facts(), actions);
            self.perform(recovery);
        }
        if self.base.facts().serves_folder() {
            self.snapshots.tick_folder(self.base.facts());
        }
        for command in self.snapshots.measure_usage(self.base.facts(), &mut self.actions) {
            self.requests.enqueue_before_calls(command);
        }
        self.membership.tick(self.base.facts(), &mut self.actions);
        if self.base.facts().has_serving_leader() {
            self.base.liveness.set_leader_contact(&self.base.clock);
        }
        if self.base.clock.is_every(REQUEST_TICKS) {
            if matches!(self.base.phase(), Phase::Leaving { .. }) {
                self.request_leave();
            }
            self.check_admin_requests();
            if self.base.facts().is_established_serving_leader()
                && self
                    .base
                    .clock
                    .agreed_ms()
                    .is_some_and(|now| self.base.machine.has_old_events(now))
            {
                self.requests.enqueue(Command::DropOldEvents);
            }
        }
        if let Some(successor) = witness::successor(self.base.facts()) {
            self.base.consensus.transfer(successor);
        }
        self.go_solo_if_proven();
        self.propose_change();
    }
}

/// What concerns several components.
impl Replica {
    /// Starts the next stage of the pending upgrade on this replica, if there is one.
    fn prepare_upgrade(&mut self) {
        let store = self.store_use();
        self.upgrades.prepare(store, self.base.facts(), &mut self.actions);
    }

    fn store_use(&self) -> StoreUse {
        if self.copies.is_repairing() || self.snapshots.stored_index().is_none() {
            StoreUse::Replacing
        } else {
            StoreUse::Settled
        }
    }

    /// Queues the renewal of the ready-made classes, if it is due. Returns whether it is.
    fn advance_renewal(&mut self) -> bool {
        let Some(renewal) = self.base.advance_renewal() else { return false };
        self.requests.enqueue_before_calls(renewal);
        true
    }

    fn advance_upgrade(&mut self) {
        if self.base.machine.pending_upgrade().is_some() {
            self.prepare_upgrade();
        }
        let facts = self.base.facts();
        let decision = upgrades::cancel_if_abandoned(facts, |call| self.requests.is_awaited(call))
            .or_else(|| self.upgrades.report_or_decide(facts, &mut self.actions));
        if let Some(decision) = decision {
            self.requests.enqueue(decision);
        }
    }

    fn persist(&mut self, persist: Persist) {
        self.snapshots.count(&persist, self.base.config());
        self.actions.push(Action::Persist(persist));
    }

    fn perform(&mut self, recovery: Option<RecoveryAction>) {
        match recovery {
            Some(RecoveryAction::Propose(verdict)) => self.requests.enqueue_first(*verdict),
            Some(RecoveryAction::ProposeDuringSilence(verdict, step)) => {
                self.requests.enqueue_first(*verdict);
                self.report_skip_during_silence(step);
            }
            None => {}
        }
    }
}

/// What a replica does after a batch of events.
impl Replica {
    /// Proposes or forwards what the events since the last turn have queued, processes the output
    /// of the consensus, and returns the actions. Calls go into as few log entries as possible.
    /// `now` is monotonic time from any start, `wall_ms` is milliseconds since 1970.
    pub fn turn(&mut self, now: Duration, wall_ms: u64, actions: &mut Vec<Action>) {
        let last_turn = self.base.clock.started().map(|_| self.base.now());
        let was_paused = self.base.clock.advance(now, wall_ms, self.base.config().election_timeout);
        self.base.agree_on_time();
        if was_paused {
            if let Some(last_turn) = last_turn {
                self.note_pause(self.base.now() - last_turn);
            }
            // Disk and worker were not slow during the pause.
            self.health.reset(self.base.now());
            let now = self.base.now();
            self.base.liveness.end_fence(now);
            if self.base.consensus.is_leader() {
                // The members may have sent messages that this process could not receive.
                self.reset_liveness();
                self.base.catch_up.note_outage(&self.base.machine);
                // Requests that have arrived during the pause must not overtake its timers.
                self.base.consensus.drop_read_requests();
            }
        }
        // They come before any vote, so that a new leader knows the clocks.
        self.health.send_health_reports(&self.copies, self.base.facts(), &mut self.actions);
        if self.base.phase() != Phase::Stopped {
            self.handle_fenced();
        }
        if self.base.phase() != Phase::Stopped {
            self.advance();
            self.actions.extend(self.base.consensus.take_disk_read().map(Action::ReadLog));
            self.health.watch_steps(self.base.facts());
        }
        if self.peers.take_may_have_changed() && self.base.phase() != Phase::Stopped {
            self.peers.report_contacts(self.contacts(), &mut self.actions);
        }
        // These come first: the server must have them before it stores a checkpoint, or stops.
        actions.extend(
            self.base.machine.take_history_erasures().into_iter().map(Action::EraseFromHistory),
        );
        actions.extend(
            self.base.machine.take_erased_objects().into_iter().map(Action::EraseFromBackups),
        );
        actions
            .extend(self.base.machine.take_history(self.base.applied_index).map(Action::History));
        self.actions.move_to(actions);
    }

    /// Logs that this replica has had no turn for this time.
    fn note_pause(&mut self, time: Duration) {
        // A replica without peers is often paused on purpose, as by Ctrl-Z or a debugger.
        let has_peers = self.base.view().members.len() > 1;
        let is_long = time >= self.base.config().dead_timeout;
        let level = if has_peers && is_long { Level::WARN } else { Level::INFO };
        let text = format!(
            "this replica was paused for {}: its process or its host was suspended, or got no \
             processor time",
            Rounded(time)
        );
        self.actions.note(level, text);
    }

    /// Records that a test has moved the time of the whole cluster by `offset_ms` milliseconds.
    pub const fn set_test_offset(&mut self, offset_ms: i64) {
        self.base.clock.set_test_offset(offset_ms);
    }

    /// Returns the local time at which this leader needs a turn: to fire the next timer of an object,
    /// or to propose the calls that it has collected. Without that turn, they wait for the next tick.
    #[must_use]
    pub fn next_timer(&self) -> Option<Duration> {
        if !self.base.facts().is_serving_leader() {
            return None;
        }
        let timer =
            self.base.machine.due_in_entry_time().and_then(|it| self.base.clock.local_time_of(it));
        let proposal = self.requests.next_proposal().filter(|at| *at > self.base.now());
        timer.into_iter().chain(proposal).min()
    }

    /// Returns whether the worker has unfinished steps, or background work that is due within that time
    /// after the last entry. So the work also counts while the entry that starts it is being persisted.
    #[must_use]
    pub fn has_work_within(&self, time: Duration) -> bool {
        let machine = &self.base.machine;
        let pause = |due: u64| Duration::from_millis(due.saturating_sub(machine.state().clock_ms));
        machine.steps().count() > 0 || machine.worker_due().is_some_and(|due| pause(due) <= time)
    }

    /// Returns what this replica may propose now.
    fn capacity(&self) -> Capacity {
        if self.base.facts().awaits_version_raise() {
            return Capacity::AwaitsVersionRaise;
        }
        let is_full = is_worker_full(&self.verdicts, &self.copies, self.base.facts())
            || self.snapshots.is_full()
            || self.snapshots.disks().is_log_too_long()
            || self.membership.is_leaving_voter_needed(self.base.facts());
        if is_full || self.snapshots.is_closing() { Capacity::Verdicts } else { Capacity::Any }
    }

    /// Passes the queued commands and reads to the consensus, or to the leader.
    fn submit_requests(&mut self) {
        self.advance_renewal();
        // A refusal may be from before a restart. Its end must not wait for a tick, which the first calls
        // could overtake.
        if self.base.machine.state().quotas.disks != Refusing::Nothing {
            let command = self.snapshots.measure_disks(self.base.facts(), &mut self.actions);
            if let Some(command) = command {
                self.requests.enqueue_before_calls(command);
            }
        }
        self.base.catch_up.note_hold(self.snapshots.disks().is_log_too_long(), &self.base.machine);
        let capacity = self.capacity();
        let bytes_max = self.snapshots.unfinished_bytes_max();
        let parts = &mut self.base.proposing(&mut self.actions);
        if self.requests.propose(capacity, bytes_max, parts) == QueueProgress::CallsMoved {
            self.snapshots.disks_mut().note_calls_moved();
        }
        // `handle_envelope` does the same for the reads of other replicas.
        if !self.base.facts().delays_reads() {
            self.requests.request_read_index(&mut self.base.proposing(&mut self.actions));
        }
    }

    fn advance_snapshots(&mut self) {
        // Other replicas must not install a state that this one is about to discard.
        let is_valid = !self.has_wrong_state();
        if !self.copies.holds_store() {
            self.snapshots.turn(is_valid, &mut self.base.capturing(&mut self.actions));
        }
    }

    fn advance(&mut self) {
        if self.snapshots.exceeds_disk_limit() {
            self.requests.slow_down();
        }
        // Repeat if readers of events have queued requests, or if there is a new leader: all requests
        // are then queued again.
        loop {
            self.advance_copies();
            if self.base.phase() == Phase::Stopped {
                return;
            }
            self.release_keep_alives();
            self.submit_requests();
            let applied_before = self.base.applied_index;
            let was_catching_up = self.base.facts().is_catching_up();
            while let Some(output) = self.base.consensus.next_output() {
                // The disk works while this replica sends and applies.
                if let Some(persist) = output.persist {
                    self.persist(persist);
                }
                for message in output.messages {
                    self.actions.send(message.to(), PeerMessage::Consensus(message));
                }
                for committed in output.committed {
                    if let Err(reason) = self.apply(committed) {
                        self.stop(Err(reason));
                        return;
                    }
                }
                self.requests.confirm_reads(output.reads);
                self.base.consensus.set_pace(self.copies.pace());
            }
            let applied = self.base.applied_index;
            assert_eq!(
                applied,
                self.base.consensus.applied_index(),
                "reads and snapshots see all that is applied"
            );
            let Self { base, actions, requests, .. } = self;
            // A backup is a read, too: it must contain all entries up to now.
            for connection in requests.run_confirmed_reads(applied, &base.machine, actions) {
                self.snapshots.request_backup(connection, applied);
            }
            if requests.dispatch_reads(
                applied,
                (base.now(), base.clock.agreed_ms().unwrap_or(0)),
                &mut base.machine,
                actions,
            ) {
                // Those members wait for it.
                base.consensus.broadcast_commit_index();
                continue;
            }
            if self.requests.serve_readers(applied, self.base.facts(), &mut self.actions) {
                continue;
            }
            if !self.requests.follow_leader(self.base.facts(), &mut self.actions) {
                // Calls and reads may have waited for these entries.
                if was_catching_up && applied > applied_before {
                    continue;
                }
                break;
            }
            self.reset_liveness();
            if matches!(self.base.phase(), Phase::Leaving { .. })
                && !self.base.facts().is_serving_leader()
            {
                self.request_leave();
            }
        }
        self.finish_turn();
    }

    /// Does what follows from the applied entries. Advances again if that has queued a command.
    fn finish_turn(&mut self) {
        self.advance_snapshots();
        if !self.copies.is_repairing()
            && let Some(checkpoint) = self.snapshots.propose(self.base.facts())
        {
            self.requests.enqueue_before_calls(checkpoint);
            return self.advance();
        }
        if self.advance_renewal() {
            return self.advance();
        }
        self.verdicts.update_limits(self.base.facts(), &mut self.actions);
        self.health.report_serving(&self.copies, self.base.facts(), &mut self.actions);
        if self.snapshots.is_closing() {
            self.advance_closing();
        }
    }

    /// Starts to count the silence of all members and clients now.
    fn reset_liveness(&mut self) {
        self.base.liveness.reset(self.base.now());
        self.membership.reset();
        self.requests.reset_activity(&self.base.machine.state().sessions, self.base.now());
    }
}

/// How a replica moves from one phase to the next.
impl Replica {
    /// Performs the periodic work of a replica that is no member yet.
    fn tick_before_joining(&mut self) {
        let facts = self.base.facts();
        match facts.phase {
            // The time is unknown before the first turn.
            Phase::AwaitingGreeting { until: None } if facts.clock.started().is_none() => {}
            Phase::AwaitingGreeting { until: None } => {
                let until = Some(facts.now() + facts.config.greeting);
                self.base.set_phase(Phase::AwaitingGreeting { until });
            }
            Phase::AwaitingGreeting { until: Some(until) }
                if facts.now() >= until && self.peers.are_former_members_gone(facts) =>
            {
                self.bootstrap();
            }
            Phase::Joining if self.peers.code().is_loading() => {}
            Phase::Joining if self.peers.must_create_cluster(facts) => {
                self.bootstrap();
            }
            Phase::Joining => {
                if let Some(exit) = self.peers.tick(facts, &mut self.actions) {
                    self.exit(exit);
                }
            }
            Phase::AwaitingGreeting { .. }
            | Phase::Joined
            | Phase::Leaving { .. }
            | Phase::Stopped => {}
        }
    }

    /// Begins to stop this replica, as its operator or the last program of its folder has requested.
    fn begin_stop(&mut self) {
        if self.base.facts().serves_folder() && self.base.phase() == Phase::Joined {
            self.snapshots.begin_closing(self.base.facts());
        } else {
            self.plan(PlannedChange::Stop);
        }
    }

    /// Proposes the last checkpoint of a folder, and stops when that has ended.
    fn advance_closing(&mut self) {
        match self.snapshots.next_closing_step(self.health.lacks_worker(), self.base.facts()) {
            ClosingStep::Wait => {}
            ClosingStep::ProposeCheckpoint => {
                // Unlike an ordinary checkpoint, a comparison keeps the other objects if one can't be saved.
                self.requests.enqueue_first(Command::Compare);
                self.advance();
            }
            ClosingStep::Stop => self.stop(Ok(StopReason::Stopped)),
            ClosingStep::GiveUp => {
                let text = "no last checkpoint was made, so the next start repeats the last calls";
                self.actions.note(Level::INFO, text);
                self.stop(Ok(StopReason::Stopped));
            }
        }
    }

    /// Stops this replica. It leaves the cluster first, unless it is durable or the only voter with
    /// objects.
    fn leave(&mut self) {
        // A learner asks as well: it may have been promoted without knowing it yet.
        let me = self.base.id();
        let has_others = self.base.view().voters_with_objects().any(|other| other.id != me);
        if self.base.phase() == Phase::Joined && has_others {
            self.base.set_phase(Phase::Leaving { rejoin: None });
            self.request_leave();
        } else {
            self.stop(Ok(StopReason::Stopped));
        }
    }

    /// Leaves the cluster in order to join again with an empty state. If several replicas simply
    /// restarted at once, there might be no quorum.
    fn rejoin(&mut self, reason: RejoinReason) {
        if self.base.phase() == Phase::Joined {
            self.actions.note(Level::WARN, reason.to_string());
            self.base.set_phase(Phase::Leaving { rejoin: Some(reason) });
            self.request_leave();
        }
    }

    /// Asks the leader to remove this replica. A leader transfers leadership first. A durable
    /// replica that was asked to stop stays a member.
    fn request_leave(&mut self) {
        let facts = self.base.facts();
        if facts.is_serving_leader() {
            self.transfer_leadership("this replica leaves");
        } else if facts.config.member.durable && facts.phase == (Phase::Leaving { rejoin: None }) {
            self.stop(Ok(StopReason::Stopped));
        } else if let Some(leader) = facts.serving_leader() {
            self.actions.send(leader, PeerMessage::Leave);
        }
    }

    /// Another replica reports that this one is no longer a member.
    fn handle_own_removal(&mut self, view: &View) {
        let Self { base, actions, membership, .. } = self;
        if let Some(exit) = membership.handle_own_removal(view, base.facts(), actions) {
            self.exit(exit);
        }
    }

    fn stop(&mut self, reason: Result<StopReason, FatalError>) {
        self.exit(Exit::Stop(reason));
    }

    fn exit(&mut self, exit: Exit) {
        self.base.set_phase(Phase::Stopped);
        self.actions.push(match exit {
            Exit::Stop(reason) => Action::Stop(reason),
            Exit::Restart(rejoin, reason) => Action::Restart(rejoin, reason),
        });
    }
}

/// Handles handshakes, requests of operators, and new views.
impl Replica {
    /// Returns the contacts that the server keeps a connection to. [`Action::Contacts`] reports
    /// changes.
    #[must_use]
    pub fn contacts(&self) -> Vec<Contact> {
        let Self { base, peers, membership, .. } = self;
        peers.contacts(membership.to_greet(), membership.non_members(), base.facts())
    }

    /// Returns the hello for a connection of that purpose.
    #[must_use]
    pub fn hello(&self, purpose: Purpose) -> PeerHello {
        Peers::hello(purpose, self.base.facts())
    }

    /// Answers the hello of a peer. After [`Welcome::Peer`], the server passes all messages of a
    /// [`Purpose::Stream`] or [`Purpose::Snapshot`] connection to [`Replica::step`], with the
    /// member in the hello as the sender.
    pub fn answer_peer_hello(&mut self, hello: &PeerHello) -> Welcome {
        self.peers.contacts_may_change();
        if hello.view_id.is_none()
            && let Err(error) = self.snapshots.check_member(&hello.member, self.base.facts())
        {
            return Welcome::Refused(error.to_string());
        }
        let Self { base, actions, peers, membership, .. } = self;
        let is_removal_unpersisted =
            membership.unpersisted_removals().any(|removed| removed.id == hello.member.id);
        let (welcome, exit) =
            peers.answer_hello(hello, is_removal_unpersisted, base.facts(), actions);
        if let Some(exit) = exit {
            self.exit(exit);
        } else if matches!(welcome, Welcome::Peer { .. }) {
            self.record_handshake(&hello.member);
            if self.peers.code().lacks_code_of(hello, self.base.facts()) {
                return Welcome::NotYet(
                    "this replica has not loaded the cluster's code yet".into(),
                );
            }
        }
        welcome
    }

    /// Whether the contacts may differ after that event. Those on the path of a call change them only
    /// by way of a new view.
    fn may_change_contacts(&self, event: &Event) -> bool {
        if matches!(event, Event::Persisted(_)) {
            return self.membership.unpersisted_removals().next().is_some();
        }
        !matches!(
            event,
            Event::Request(_, Request::Call(_) | Request::KeepAlive(_) | Request::Events(..))
                | Event::Message(
                    _,
                    PeerMessage::Consensus(_)
                        | PeerMessage::Forward(_)
                        | PeerMessage::ActiveSessions(_)
                        | PeerMessage::Health(_)
                        | PeerMessage::TimedHealth(..)
                        | PeerMessage::Tracer(_)
                )
                | Event::Done(..)
                | Event::Drained(_)
        )
    }

    /// A replica has answered our hello.
    fn handle_welcome(&mut self, address: &Address, welcome: &Welcome) {
        self.base.not_refused(address);
        if self.membership.handle_welcome(address, welcome, self.base.now(), &mut self.actions) {
            self.propose_change();
        }
        if let Welcome::Peer { member, .. } = welcome {
            self.record_handshake(member);
        }
        let Self { base, actions, peers, .. } = self;
        if let Some(exit) = peers.handle_welcome(address, welcome, base.facts(), actions) {
            self.exit(exit);
        } else if let Some(code) = peers.code_to_load(welcome, base.facts()) {
            base.machine.adopt_code(Arc::clone(&code));
            actions.push(CodeAction::Load(code, base.machine.default_class().into()).into());
        } else if let Welcome::Removed(view) = welcome
            && base.phase() != Phase::Joining
        {
            self.handle_own_removal(view);
        }
    }

    /// Records what a peer has said about itself in its hello or welcome.
    fn record_handshake(&mut self, peer: &Member) {
        self.base.liveness.announce(peer.clone(), &self.base.machine.state().view);
        self.record_process(peer);
    }

    fn record_process(&mut self, member: &Member) {
        if self.base.record_process(member, &mut self.actions) {
            self.membership.restarted(member.id);
        }
    }

    /// The stream to that peer is open.
    fn peer_reached(&mut self, id: ReplicaId) {
        if self.base.consensus.is_going_solo() {
            return;
        }
        self.base.liveness.heard(id, self.base.now());
        self.health.want_health_report(id);
        if !self.peers.code().is_loading() {
            self.membership.peer_reached(id, self.base.facts(), &mut self.actions);
        }
        // Commands that were forwarded on the last stream may be lost.
        if self.base.facts().serving_leader() == Some(id) {
            self.requests.resubmit_all();
        }
    }

    /// A stream to or from that peer broke.
    fn peer_lost(&mut self, id: ReplicaId) {
        let base = &mut self.base;
        base.consensus.unreachable(id);
        base.health_reports.forget(id);
        self.requests.take_back_reads(id);
        self.copies.peer_lost(id);
        if base.consensus.leader() == Some(id) && base.phase().has_joined() {
            self.requests.leader_lost();
            base.consensus.leader_lost(&base.machine.state().view);
        }
    }

    /// That member is proven dead.
    fn handle_death(&mut self, id: ReplicaId) {
        self.peer_lost(id);
        self.go_solo_if_proven();
        self.propose_change();
    }

    /// Processes a request of an operator.
    fn handle_admin_request(&mut self, connection: ConnectionId, request: &AdminRequest) {
        let mut result = self.membership.open_request(connection, request, self.base.facts());
        if result.is_ok() && *request == AdminRequest::ForceSolo {
            result = self.force_solo().inspect_err(|_| self.membership.close_request(connection));
        }
        match result {
            Ok(()) => self.check_admin_requests(),
            Err(response) => self.actions.answer(connection, Answer::Admin(response)),
        }
    }

    /// Another replica forwards the request of an operator.
    fn handle_forwarded_request(&mut self, from: ReplicaId, request: AdminRequest) {
        let Self { base, actions, membership, health, .. } = self;
        if membership.handle_forwarded_request(
            from,
            request,
            health.reported(),
            base.facts(),
            actions,
        ) {
            base.consensus.followers_wait();
            self.propose_change();
        }
    }

    /// Tells operators how far their requests are.
    fn check_admin_requests(&mut self) {
        let not_ready = self.not_ready();
        let Self { base, actions, membership, health, .. } = self;
        membership.check_admin_requests(
            not_ready.as_ref(),
            health.reported(),
            base.facts(),
            actions,
        );
        if let Some(chosen) = membership.take_chosen_leader(base.facts()) {
            self.plan(PlannedChange::Lead(chosen));
        } else if membership.is_leader_dismissed(base.facts()) {
            self.plan(PlannedChange::Resign);
        }
    }

    /// Proposes the next change of the members, if this replica leads and one is due.
    fn propose_change(&mut self) {
        let (problems, facts) = (self.health.reported(), self.base.facts());
        // A silent member may have the only usable copy, and would discard it after its removal.
        let may_need_copy = self.health.is_worker_stuck()
            || self.verdicts.is_worker_in_doubt(facts)
            || facts.awaits_upgrade();
        let silent = if may_need_copy { SilentMembers::Keep } else { SilentMembers::Remove };
        if let Some(change) = self.membership.next_change(problems, silent, facts) {
            self.base.consensus.propose_change(&change);
        }
    }

    /// Transfers leadership to the best other voter, if there is one.
    fn transfer_leadership(&mut self, reason: &str) {
        let successor = self.membership.successor(self.health.reported(), self.base.facts());
        if let Some(&Member { id, ref address, .. }) = successor {
            self.actions
                .note(Level::INFO, format!("{reason}: transferring leadership to {address}"));
            self.base.consensus.transfer(id);
        }
    }

    /// Updates all components after a change of the view.
    fn view_changed(&mut self) {
        self.peers.contacts_may_change();
        let Self { base, actions, peers, membership, verdicts, copies, .. } = self;
        let view = base.view().clone();
        if base.phase() == Phase::Joining && view.member(base.id()).is_some() {
            base.set_phase(Phase::Joined);
            actions.note(Level::INFO, format!("joined cluster {}", view.cluster));
            peers.joined(&view, actions);
        }
        base.consensus.set_witnesses(&view);
        base.liveness.set_members(&view, base.clock.now());
        base.liveness.retain_processes(|id| {
            view.member(*id).is_some() || peers.is_outsider(*id) || membership.is_joining(*id)
        });
        verdicts.set_members(&view);
        copies.set_members(&view, base.id(), actions);
        peers.view_changed(&view);
        // A durable member may have been restarted since it joined, so the process in the view may
        // be an old one.
        for (member, _) in view.members.iter().filter(|(member, _)| !member.durable) {
            self.record_process(member);
        }
        self.membership.view_changed(self.base.facts(), &mut self.actions);
        self.requests.send_to_all(&requests::members(&view), &mut self.actions);
        self.actions.push(Action::View(view));
        self.check_admin_requests();
    }
}

/// Handles the answers and failures of the store.
impl Replica {
    /// The worker has ended its part of the checkpoint with that number.
    fn handle_changes(&mut self, number: u64, saved: SavedChanges) {
        let Self { base, actions, snapshots, copies, .. } = self;
        let partial = snapshots.handle_changes(number, saved, &mut base.capturing(actions));
        if let Some((index, partial)) = partial {
            copies.handle_checkpoint(
                index,
                Some(partial),
                || snapshots.take_written_keys(),
                actions,
            );
        }
    }

    /// The store has the checkpoint with that index and term.
    fn handle_stored(&mut self, at: (u64, u64), summaries: Summaries) {
        let Self { base, actions, snapshots, copies, .. } = self;
        let digest = snapshots.handle_stored(summaries, &mut base.capturing(actions));
        copies.handle_checkpoint(at.0, None, || snapshots.take_written_keys(), actions);
        if let Some(digest) = digest {
            self.handle_store_digest(self.base.id(), at, digest);
        }
        self.release_worker_if_stored();
    }

    /// The store of that member had this digest at a checkpoint.
    fn handle_store_digest(&mut self, of: ReplicaId, at: (u64, u64), digest: StoreDigest) {
        if self.snapshots.handle_digest(of, (at, digest), self.base.facts(), &mut self.actions) {
            self.discard_store(RejoinReason::StoreDiffers);
        }
    }

    fn handle_checkpoint_crash(&mut self, number: u64) {
        self.snapshots.handle_crash(number, self.base.facts(), &mut self.actions);
    }

    /// Asks for a repair if that member has completed a checkpoint that crashes the worker here.
    fn handle_checkpoint_message(&mut self, from: ReplicaId, message: CheckpointMessage) {
        let Self { base, actions, snapshots, .. } = self;
        if snapshots.handle_checkpoint_message(from, message, base.facts(), actions) {
            self.health.handle_stuck_worker();
        }
    }

    /// Copies the state from the others if the store is too full for a snapshot, or if it is damaged and
    /// there are any. Otherwise stops.
    fn handle_store_failure(&mut self, error: StoreError) {
        let facts = self.base.facts();
        let has_others = facts.other_voters_with_objects().next().is_some();
        if matches!(error, StoreError::Full(_)) {
            if facts.phase == Phase::Joined {
                self.health.lacks_space(facts.now());
            }
        } else if !matches!(error, StoreError::Damaged(_)) {
            self.stop(Err(FatalError::Store(error)));
        } else if facts.phase.has_joined() && has_others {
            if facts.phase == Phase::Joined {
                self.actions.note(Level::ERROR, error.to_string());
            }
            self.discard_store(RejoinReason::StoreDamaged);
        } else {
            self.stop(Err(FatalError::StoreDamaged(error)));
        }
    }

    fn release_keep_alives(&mut self) {
        let is_ready = || self.health.not_ready(&self.copies, self.base.facts()).is_none();
        self.requests.release_keep_alives(is_ready);
    }

    fn discard_store(&mut self, reason: RejoinReason) {
        self.rejoin(reason);
        self.requests.disconnect_all(&mut self.actions);
    }

    /// Whether this replica must answer no call, since it can't trust its objects.
    fn has_wrong_state(&self) -> bool {
        self.is_discarding_store() || self.copies.problem().is_some()
    }

    const fn is_discarding_store(&self) -> bool {
        matches!(self.base.phase(), Phase::Leaving { rejoin: Some(_) })
    }
}
