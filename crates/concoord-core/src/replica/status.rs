//! What the server asks a replica: its status, and what it needs for access rights and metrics.

use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::activity::Activity;
use concoord_protocol::call::{Access, Call, Origin, Outcome, SessionId};
use concoord_protocol::classes::Interfaces;
use concoord_protocol::code::Code;
use concoord_protocol::difference::Difference;
use concoord_protocol::error::ExternalError;
use concoord_protocol::history::Position;
use concoord_protocol::host::HostReport;
use concoord_protocol::interface::Interface;
use concoord_protocol::message::{Status, StorageMode};
use concoord_protocol::quota::{DiskStatus, QuotaStatus};
use concoord_protocol::version::Version;
use concoord_protocol::view::ClusterId;

use super::Replica;
use crate::replica::awaiting;
use crate::replica::base::Base;
use crate::replica::readiness::{NotReady, text};

impl Replica {
    /// Whether the replica is a member that has contact with a leader.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.base.facts().has_serving_leader()
    }

    /// Whether the replica runs no methods, because the code does not run on its host.
    #[must_use]
    pub const fn awaits_upgrade(&self) -> bool {
        self.base.facts().awaits_upgrade()
    }

    /// Whether this replica [stays alone](super::Config::stays_alone), and is the only member.
    #[must_use]
    pub const fn serves_folder(&self) -> bool {
        self.base.facts().serves_folder()
    }

    /// Returns the term, if this replica knows its leader.
    #[must_use]
    pub fn leader_term(&self) -> Option<u64> {
        self.base.consensus.leader().map(|_| self.term())
    }

    /// Returns the id of the cluster, once this replica is a member.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.base.facts().joined_view().map(|view| view.cluster)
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

    /// Returns the index of the stored checkpoint, if this leader has a checkpoint that an archive may
    /// get.
    #[must_use]
    pub fn index_to_archive(&self) -> Option<u64> {
        let is_sound = !self.has_wrong_state() && !self.base.view().is_provisional();
        self.snapshots
            .stored_index()
            .filter(|_| is_sound && self.base.facts().is_established_serving_leader())
    }

    /// Returns the age at which events are dropped, if there is one.
    #[must_use]
    pub fn events_keep(&self) -> Option<Duration> {
        self.base.machine.state().events.keep()
    }

    /// Returns the code of the hosted classes after the last applied entry.
    #[must_use]
    pub fn code(&self) -> &Arc<Code> {
        self.base.machine.code()
    }

    /// Returns the cluster version after the last applied entry.
    #[must_use]
    pub fn version(&self) -> Version {
        self.base.machine.version()
    }

    /// Returns the position of the history that follows all records of an entry.
    #[must_use]
    pub fn history_after(&self, index: u64) -> Position {
        self.base.machine.history_after(index)
    }

    /// Returns the position that no reader of the history may pass yet.
    #[must_use]
    pub fn history_settled(&self) -> Position {
        self.base.machine.history_settled()
    }

    /// Returns the time from which on the records of the history wait for the worker, if any do.
    #[must_use]
    pub fn history_held_since_ms(&self) -> Option<u64> {
        self.base.machine.history_held_since_ms()
    }

    /// Returns the hosted and embedded classes, with their former names.
    #[must_use]
    pub fn interfaces(&self) -> Interfaces {
        self.base.machine.catalog().interfaces()
    }

    /// Returns the names of the default class and of the hosted classes, and their former names.
    pub fn class_names(&self) -> impl Iterator<Item = String> {
        let catalog = self.base.machine.catalog();
        let names = catalog.renamed.keys().chain([&catalog.default_class]);
        names.filter(|name| !name.is_empty()).cloned().chain(catalog.code.classes())
    }

    /// Returns where the cluster keeps its data.
    pub(super) fn storage_mode(&self) -> StorageMode {
        if self.base.view().members.iter().any(|(member, _)| member.durable) {
            StorageMode::Disk
        } else if self.requests.takes_only_counters() {
            StorageMode::OnlyCounters
        } else {
            StorageMode::Memory
        }
    }

    /// Returns the kind of access that a call needs.
    #[must_use]
    pub fn access(&self, call: &Call) -> Access {
        self.base.machine.access(call)
    }

    /// Runs a read-only method of a built-in or embedded object on this replica's state, which may
    /// lag. Returns `None` for any other call, and if the replica lacks the state of the cluster.
    #[must_use]
    pub fn read_locally(&self, call: &Call) -> Option<Outcome> {
        self.session_secret()?;
        let writes = |interface: &Interface| !interface.is_read_only(&call.method);
        if self.interface_of(&call.object.class).is_some_and(writes) {
            return None;
        }
        self.base.machine.read_locally(call)
    }

    /// Returns when the tokens with this client name were last revoked, in milliseconds since 1970.
    #[must_use]
    pub fn revoked_at(&self, client_name: &str) -> Option<u64> {
        self.base.machine.state().revocations.get(client_name).copied()
    }

    /// Whether the tokens that name that cluster open this one: it is the same cluster, or this one has
    /// restored its data. `None` if this replica lacks the state to tell: it is joining, or a witness.
    #[must_use]
    pub fn accepts_tokens_of(&self, named: ClusterId) -> Option<bool> {
        if self.cluster()? == named {
            return Some(true);
        }
        (!self.base.is_witness()).then(|| self.base.machine.state().ancestors.contains(&named))
    }

    /// Whether a restore of the running cluster has ended that session, or the session had ended before.
    #[must_use]
    pub fn predates_restore(&self, session: SessionId) -> bool {
        session < self.base.machine.state().restores.first_session
    }

    /// Whether that session may have begun after a restore that this replica has not applied yet.
    #[must_use]
    pub const fn may_follow_restore(&self, session: SessionId) -> bool {
        self.base.machine.state().sessions.is_of_later_epoch(session)
    }

    /// Returns the cluster's [`session_secret`](super::Config::session_secret); `None` if this replica
    /// does not have the state of the cluster: it is joining, or it is a witness.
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
        if status.ready && !status.awaits_upgrade() {
            status.reason = self.warnings().join("; ");
        }
        status
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(reason) = self.snapshot_failure() {
            warnings.push(format!("the state can't be saved: {reason}"));
        }
        if self.base.consensus.is_leader() && self.snapshots.disks().is_log_too_long() {
            let wait = "writes wait until a slow method or save ends";
            warnings.push(format!("{wait}: the backlog has reached its limit"));
        }
        warnings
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
            view: self.base.facts().joined_view().cloned(),
            leader: consensus.leader(),
            term: consensus.term(),
            committed: consensus.commit_index(),
            applied: machine.steps().finished(consensus.applied_index()),
            digest: 0,
            verified_index: self.copies.divergence().verified_index(),
            divergence: text(self.copies.divergence().problem()),
            sessions: machine.state().sessions.len() as u64,
            connections: 0,
            calls: machine.state().calls,
            calls_per_second: self.health.calls_per_second(),
            ready: reason.is_none(),
            reason: awaiting::explain(text(reason), self.base.facts()),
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

    /// Returns the differences between copies that the members have found within the last day.
    #[must_use]
    pub fn differences(&self) -> Vec<Difference> {
        self.copies.differences()
    }

    /// Returns how the host of this replica is doing.
    #[must_use]
    pub fn host_report(&self) -> HostReport {
        self.health.host_report(&self.copies, self.base.facts())
    }

    /// Returns the time on which the clocks of the voters agree, milliseconds since 1970; `None` until
    /// this replica has heard the clocks of a majority.
    #[must_use]
    pub fn agreed_ms(&self) -> Option<u64> {
        self.base.clock.agreed_host_ms()
    }

    /// Returns how often this replica has taken the state of its leader.
    #[must_use]
    pub const fn repair_count(&self) -> u64 {
        self.copies.repair_count()
    }

    /// Returns the quotas, and the usage at the last checkpoint; `None` if the cluster has no quotas.
    #[must_use]
    pub fn quota_status(&self) -> Option<QuotaStatus> {
        self.snapshots.quota_status(self.base.facts())
    }

    /// Returns the space on the disk; `None` without a data folder.
    #[must_use]
    pub fn disk_status(&self) -> Option<DiskStatus> {
        self.snapshots.disk_status()
    }

    /// Returns the last step up to which the worker has run all steps.
    #[must_use]
    pub fn last_run_step(&self) -> u64 {
        self.base.machine.last_run()
    }

    /// Returns the name and the length of each queue, for metrics.
    #[must_use]
    pub fn queue_lengths(&self) -> [(&'static str, u64); 6] {
        let Base { consensus, machine, .. } = &self.base;
        [
            ("admission", self.requests.waiting_count() as u64),
            ("proposals", self.requests.queued_count() as u64),
            ("uncommitted", consensus.last_index().saturating_sub(consensus.commit_index())),
            ("unapplied", consensus.commit_index().saturating_sub(consensus.applied_index())),
            ("worker", machine.steps().count() as u64),
            ("parked", self.requests.parked_count() as u64),
        ]
    }

    /// Returns the activity, as far as the core knows it.
    #[must_use]
    pub fn activity(&self) -> Activity {
        let state = self.base.machine.state();
        let sized = |it: &Interface| (it.class.clone(), self.snapshots.stored_bytes(&it.class));
        Activity {
            replica: self.base.config().member.address.to_string(),
            uptime: Duration::from_millis(self.base.clock.uptime_ms()),
            waiting: self.requests.waiting_count() as u64,
            refused: self.requests.refused_count(),
            restrictions: state.containment.restrictions.clone(),
            clock_ms: state.clock_ms,
            class_bytes: self.code().interfaces.iter().map(sized).collect(),
            ..Activity::default()
        }
    }

    /// Whether this replica has refused a call for overload in the last ten seconds.
    #[must_use]
    pub fn is_overloaded(&self) -> bool {
        self.requests
            .last_refusal()
            .is_some_and(|at| self.base.now() < at + Duration::from_secs(10))
    }

    /// Returns the client of an open session.
    #[must_use]
    pub fn origin_of(&self, session: SessionId) -> Option<&Origin> {
        self.base.machine.state().sessions.origin(session)
    }

    /// Returns how many readers of events wait for an answer of this replica.
    #[must_use]
    pub fn reader_count(&self) -> usize {
        self.requests.reader_count()
    }

    /// Returns the present name of a class, then its former ones. The empty name is the default
    /// class.
    pub fn names_of<'a>(&'a self, class: &'a str) -> impl Iterator<Item = &'a str> {
        self.base.machine.names_of(class)
    }

    /// Returns whether the last part of a dotted name means that class.
    #[must_use]
    pub fn has_short_name(&self, name: &str) -> bool {
        self.base.machine.catalog().has_short_name(name)
    }

    /// Returns the interface of a class. The empty name is the class of the default object.
    #[must_use]
    pub fn interface_of(&self, class: &str) -> Option<&Interface> {
        self.base.machine.interface_of(class)
    }

    /// Returns the reason why calls would not be answered now; `None` if they would.
    pub(super) fn not_ready(&self) -> Option<NotReady> {
        let facts = self.base.facts();
        if self.is_discarding_store() {
            return Some(NotReady::DiscardsStore);
        }
        if self.membership.is_leaving_voter_needed(facts) {
            let silent = facts.silent_voters();
            if !silent.is_empty() {
                return Some(NotReady::NeedsLeavingVoter(silent));
            }
        }
        self.health.not_ready(&self.copies, facts).or_else(|| awaiting::not_ready(facts))
    }
}
