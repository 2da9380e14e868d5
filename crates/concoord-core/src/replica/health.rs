//! The health of this replica: whether it can answer calls, and whether it should lead.
//!
//! A replica whose disk or worker lags makes every call slow if it leads. So such a replica reports its
//! problem to the others, and transfers leadership to a healthier voter.
//!
//! The replica owns three components from this folder:
//!
//! - [`Health`] finds the problems of this replica. `fitness` compares its host with the others, and
//!   `surroundings` watches its links and its clock. [`worker_lag`] has the thresholds for a slow worker.
//! - [`Verdicts`] agrees with the other replicas on whether to skip user code that hangs or crashes the
//!   worker.
//! - [`Copies`] compares the hosted objects between replicas. It *repairs* a follower, that is, gives
//!   it the leader's state, if the follower's objects differ or its worker can't keep up.
//!   `divergence_check` describes how the answers of the objects are compared.

mod copies;
mod divergence;
mod divergence_check;
mod fitness;
mod surroundings;
mod verdicts;

use std::time::Duration;

use concoord_protocol::activity::WorkerReport;
use concoord_protocol::address::Address;
use concoord_protocol::call::CallId;
use concoord_protocol::error::ExternalError;
use concoord_protocol::host::{HostFault, HostReport};
use concoord_protocol::limits::UNFINISHED_BYTES_MAX;
use concoord_protocol::quota::Refusing;
use concoord_protocol::view::{ReplicaId, Role, View};
use tracing::Level;

pub(crate) use self::copies::{Copies, CopyAction, FoundDifference, LocalStatus, PlannedChange};
pub(crate) use self::divergence::Lineage;
use self::fitness::{DiskState, Fitness, are_all_disks_slow};
use self::surroundings::Surroundings;
pub(crate) use self::verdicts::Verdicts;
use crate::format::entry::Command;
use crate::peer::{HealthProblem, HealthReport, PeerMessage};
use crate::raft::Candidacy;
use crate::replica::awaiting;
use crate::replica::base::{Actions, Environment, Facts, Phase};
use crate::replica::events::{Action, NamedStep};
use crate::replica::readiness::{NotReady, Problem, ReportedProblems};
use crate::replica::space::disks::OwnNeeds;
use crate::replica::witness;
use crate::replica::worker_lag::{self, WorkerLag};

/// How often a replica reports a problem. A leader then also tries to transfer leadership.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// How often the replica logs again that its host is slower than the others. Such a fault may last for
/// days.
const UNFIT_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// How long the status still reports a worker that has failed only on this replica. The repair takes
/// only seconds, so an operator would otherwise miss the failure.
const FAILURE_MEMORY: Duration = Duration::from_hours(24);

/// The store may take this many times as long for a checkpoint as the disk may take for a write to the
/// log.
const STORE_FACTOR: u32 = 10;

/// The most bytes of steps and entries that may wait for a follower's worker. Beyond this limit, the
/// follower accepts no more entries.
const FOLLOWER_BACKLOG_BYTES_MAX: usize = 3 * UNFINISHED_BYTES_MAX;

/// The higher limit for waiting steps and entries while a follower waits for the entry at which its
/// repair begins. The follower must accept all earlier entries to get that entry.
const BACKLOG_BEFORE_REPAIR_BYTES_MAX: usize = 8 * UNFINISHED_BYTES_MAX;

#[derive(Default)]
pub(crate) struct Health {
    last_report: Option<ProblemReport>,
    /// Writes that the disk has not confirmed.
    unpersisted: Backlog,
    /// The checkpoint that the store is writing, if calls wait for it.
    unstored: Backlog,
    /// Until this time, the replica reports that a snapshot was too large for its disk. The leader
    /// sends the snapshot again meanwhile.
    lacks_space_until: Duration,
    /// Only at the leader: uncommitted entries.
    uncommitted: Backlog,
    lag: WorkerLag,
    missing_worker: Option<MissingWorker>,
    fitness: Fitness,
    surroundings: Surroundings,
    /// Which kinds of calls this replica's disk has no space for.
    disk_needs: OwnNeeds,
    /// The members that get a health report in the next turn. A report contains the current time, which
    /// is known only during a turn.
    health_reports_due: Vec<ReplicaId>,
    rate: CallRate,
    reported: ReportedProblems,
    /// Whether the server was already told, by [`Action::Serving`], that this replica is ready.
    has_reported_serving: bool,
}

/// Why no worker can be started.
struct MissingWorker {
    reason: ExternalError,
    /// Whether no worker can recreate this replica's present state, so that only another replica's
    /// state helps.
    is_unrecoverable: bool,
}

/// A problem that this replica has reported.
#[derive(Clone, Copy)]
struct ProblemReport {
    kind: HealthProblem,
    at: Duration,
    as_leader: bool,
    /// The last index of the log when the problem was reported.
    last_index: u64,
    /// When the problem was last written to the replica's log output.
    logged_at: Duration,
}

/// The decision that this leader should transfer leadership because of a problem.
pub(crate) struct Resignation {
    pub(crate) problem: Problem,
    /// The successor must have the log up to this index: the last index at this leader's previous
    /// report of the problem, or 0. Each attempt to transfer pauses the calls, so it is not repeated
    /// for a follower that lags.
    pub(crate) needed_index: u64,
}

/// Measures how long the first unfinished item of a queue has been the first.
#[derive(Default)]
struct Backlog {
    /// The number of the first unfinished item; `None` if the queue is empty.
    first: Option<u64>,
    since: Duration,
}

impl Backlog {
    fn update(&mut self, first: Option<u64>, now: Duration) {
        if self.first != first {
            self.first = first;
            self.since = now;
        }
    }

    /// Restarts the measurement after this process was paused, so that the pause does not count as a
    /// delay.
    const fn reset(&mut self, now: Duration) {
        self.since = now;
    }

    fn age(&self, now: Duration) -> Duration {
        if self.first.is_some() { now.saturating_sub(self.since) } else { Duration::ZERO }
    }
}

/// Calls per second in the last full second.
#[derive(Default)]
struct CallRate {
    since: Duration,
    calls: u64,
    per_second: u64,
}

impl CallRate {
    fn update(&mut self, calls: u64, now: Duration) {
        if now >= self.since + Duration::from_secs(1) {
            let new = calls.saturating_sub(self.calls) as f64;
            let per_second = (new / (now - self.since).as_secs_f64()).round() as u64;
            *self = Self { since: now, calls, per_second };
        }
    }
}

/// What the replica must do about a step that hangs or crashes workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryAction {
    /// This leader must propose this verdict, which says whether the step is kept, skipped or retried.
    Propose(Box<Command>),
    /// This leader must propose to skip the step, and report that a silent member may already have
    /// answered it.
    ProposeDuringSilence(Box<Command>, NamedStep),
}

impl Health {
    /// Measures the delays of the disk, of commits and of the worker, and the rate of calls.
    /// `oldest_read` is the first unfinished read in the worker.
    pub(crate) fn measure(&mut self, oldest_read: Option<u64>, facts: Facts<'_>) {
        let now = facts.now();
        let consensus = facts.consensus;
        self.unpersisted.update(consensus.oldest_unpersisted(), now);
        let has_uncommitted = facts.is_serving_leader() && consensus.uncommitted() > 0;
        let first_uncommitted =
            if has_uncommitted { Some(consensus.commit_index() + 1) } else { None };
        self.uncommitted.update(first_uncommitted, now);
        self.lag.measure(oldest_read, facts);
        self.rate.update(facts.machine.state().calls, now);
    }

    /// Compares this host with the others. Call it at each tick.
    pub(crate) fn compare_hosts(
        &mut self,
        disk_needs: OwnNeeds,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        self.disk_needs = disk_needs;
        let is_healthy = |id| {
            facts.health_reports.of(id).is_some() && self.reported.of(id, facts.now()).is_none()
        };
        let has_healthy_voter = facts.other_voters_with_objects().any(is_healthy);
        self.fitness.measure(&self.lag, self.disk_state(facts.now()), has_healthy_voter, facts);
        self.surroundings.measure(facts, actions);
    }

    fn disk_state(&self, now: Duration) -> DiskState {
        // Replicas store the same changes at different times. To avoid a needless transfer of
        // leadership, judge this disk's space without the changes that the store has yet to write. The
        // reports of the other disks include such changes.
        DiskState { writing: self.unpersisted.age(now), needs: self.disk_needs.measured }
    }

    /// Records the duration of a write that the disk has confirmed. Call this after passing the
    /// confirmation to `Consensus`.
    pub(crate) fn handle_persisted(&mut self, facts: Facts<'_>) {
        self.fitness.add_write(self.unpersisted.age(facts.now()), facts.now());
        self.unpersisted.update(facts.consensus.oldest_unpersisted(), facts.now());
    }

    pub(crate) fn add_report(&mut self, report: &WorkerReport) {
        self.fitness.add_report(report);
    }

    /// Measures how long the replica waits for the worker's steps. Call this in each turn.
    pub(crate) fn watch_steps(&mut self, facts: Facts<'_>) {
        self.fitness.watch_steps(&self.lag, facts);
    }

    pub(crate) const fn set_reading(&mut self, read: Option<CallId>) {
        self.lag.set_reading(read);
    }

    pub(crate) fn want_health_report(&mut self, to: ReplicaId) {
        self.health_reports_due.push(to);
    }

    /// Sends a health report to each member for which one is due.
    pub(crate) fn send_health_reports(
        &mut self,
        copies: &Copies,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let may_send = facts.phase.has_joined();
        while let Some(to) = self.health_reports_due.pop() {
            if may_send && to != facts.id() && facts.view().member(to).is_some() {
                actions.send(to, PeerMessage::Tracer(facts.now()));
                let report = self.health_report(to, copies, facts).into();
                let timing = facts.health_reports.timing_for(to, facts.now());
                actions.send(to, PeerMessage::TimedHealth(report, timing));
            }
        }
    }

    /// Whether this replica has a worker that can run methods now.
    pub(crate) fn has_worker(&self, copies: &Copies, facts: Facts<'_>) -> bool {
        !facts.is_witness()
            && *facts.environment == Environment::Checked
            && !self.lacks_worker()
            && !copies.is_repairing()
    }

    fn health_report(&self, to: ReplicaId, copies: &Copies, facts: Facts<'_>) -> HealthReport {
        let has_worker = self.has_worker(copies, facts);
        HealthReport {
            sent_at: facts.now(),
            wall_ms: facts.clock.own_ms(),
            heard: facts.health_reports.iter().map(|(id, _)| id).collect(),
            backlog: facts.health_reports.of(to).map_or(Duration::ZERO, |heard| heard.backlog),
            leader: if facts.has_serving_leader() { facts.serving_leader() } else { None },
            committed: facts.consensus.commit_index(),
            write_time: self.fitness.write_time(self.disk_state(facts.now())),
            disk_needs: self.disk_needs.expected,
            worker: if has_worker {
                Some(self.fitness.worker_health(&self.lag, facts))
            } else {
                None
            },
            agreed_ms: facts.clock.agreed_host_ms(),
        }
    }

    pub(crate) fn host_report(&self, copies: &Copies, facts: Facts<'_>) -> HostReport {
        let age = copies.worker_repaired_at().map(|at| facts.now() - at);
        let failed = age.filter(|age| *age < FAILURE_MEMORY).map(HostFault::FailedWorker);
        let mut unfit = self.fitness.fault().cloned();
        // Report a nearly full disk, but don't transfer leadership for it. Equally full disks cross
        // this threshold back and forth with each checkpoint, at different times.
        if self.disk_needs.measured == Refusing::Additions && fitness::has_disk_with_room(facts) {
            unfit.get_or_insert(HostFault::FullDisk);
        }
        let mut faults = Vec::from_iter(unfit);
        faults.extend(self.surroundings.faults());
        faults.extend(failed);
        // One repair is normal after a long outage.
        if let count @ 2.. = copies.recent_lag_repairs(facts.now()) {
            faults.push(HostFault::RepeatedRepairs(count));
        }
        HostReport {
            faults,
            agreed_ms: facts.clock.agreed_ms(),
            clock_ahead_ms: facts.clock.own_ahead_ms(),
            entry_ms: facts.machine.state().time_ms,
            worker_behind: self.lag.time(),
        }
    }

    /// Returns how this replica should take part in an election: whether it lets healthier voters go
    /// first, and how much extra time slow disks need.
    pub(crate) fn candidacy(&self, facts: Facts<'_>) -> Candidacy {
        let own = self.fitness.write_time(self.disk_state(facts.now())).unwrap_or_default();
        let heard = facts.view().voters().filter_map(|voter| facts.health_reports.of(voter.id));
        let mut write_times: Vec<_> =
            heard.map(|heard| heard.report.write_time.unwrap_or_default()).collect();
        write_times.sort_unstable();
        // To win an election, a candidate must wait for its own disk, and for the disks of the fastest
        // other voters that complete a quorum.
        let needed = write_times.into_iter().take(facts.view().voters().count() / 2);
        let write_time = needed.fold(own, Duration::max);
        Candidacy {
            is_reluctant: self.has_fitter_follower(facts),
            write_ticks: write_time.div_duration_f32(facts.config.tick) as usize,
        }
    }

    /// Whether this replica has a problem and another follower is healthier. That follower should win
    /// the election if the leader fails.
    fn has_fitter_follower(&self, facts: Facts<'_>) -> bool {
        let Some(ProblemReport { kind, .. }) = self.last_report else { return false };
        facts.other_voters_with_objects().any(|id| {
            Some(id) != facts.consensus.leader()
                && facts.health_reports.of(id).is_some()
                && is_healthier(self.reported.of(id, facts.now()), kind)
        })
    }

    pub(crate) fn lacks_space(&mut self, now: Duration) {
        self.lacks_space_until = now + 2 * REPORT_INTERVAL;
    }

    pub(crate) fn measure_store(&mut self, stalled_at: Option<u64>, now: Duration) {
        self.unstored.update(stalled_at, now);
    }

    /// Restarts the measurements after this process was paused or has awaited an upgrade, so that this
    /// time does not count as a delay.
    pub(crate) fn reset(&mut self, now: Duration) {
        self.lag.reset(now);
        self.fitness.reset(now);
        self.surroundings.reset();
        self.unstored.reset(now);
        self.uncommitted.reset(now);
    }

    /// Tells the server when this replica is ready for the first time.
    pub(crate) fn report_serving(
        &mut self,
        copies: &Copies,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        if !self.has_reported_serving
            && facts.phase == Phase::Joined
            && self.not_ready(copies, facts).is_none()
            && awaiting::not_ready(facts).is_none()
        {
            self.has_reported_serving = true;
            actions.push(Action::Serving);
        }
    }

    /// Returns the worst problem of this replica, if it has one.
    fn problem(&self, copies: &Copies, facts: Facts<'_>) -> Option<Problem> {
        if facts.awaits_upgrade() && facts.now() >= self.lacks_space_until {
            return Some(Problem::AwaitsUpgrade);
        }
        // A leader with a stuck worker keeps reporting that problem, even during its repair. A learner
        // offers its objects for the repair only while the leader reports that it has no worker.
        let needs_learner = facts.is_serving_leader() && self.is_worker_stuck();
        if !needs_learner && let Some(problem) = copies.problem() {
            return Some(problem);
        }
        if facts.now() < self.lacks_space_until {
            return Some(Problem::NoSpace);
        }
        if let Some(missing) = &self.missing_worker {
            return Some(Problem::NoWorker(missing.reason.clone()));
        }
        let log_delay = self.unpersisted.age(facts.now());
        if log_delay > facts.config.disk_timeout {
            return Some(Problem::SlowDisk(log_delay));
        }
        let store_delay = self.unstored.age(facts.now());
        if store_delay > STORE_FACTOR * facts.config.disk_timeout {
            return Some(Problem::SlowDisk(store_delay));
        }
        let overdue = self.lag.overdue_for(facts).map(Problem::SlowWorker);
        overdue.or_else(|| self.fitness.fault().cloned().map(Problem::Unfit))
    }

    /// Reports a problem of this replica to the others. Returns it if this replica should
    /// transfer leadership: it leads, and a reachable voter has no problem or a less severe
    /// one.
    pub(crate) fn report_problem(
        &mut self,
        copies: &Copies,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<Resignation> {
        let Some(problem) = self.problem(copies, facts) else {
            // Announce the end of the problem. The others would otherwise avoid this replica for some
            // more seconds.
            if self.last_report.take().is_some() {
                actions.send_to_each(facts.other_members_with_objects(), &PeerMessage::Healthy);
            }
            return None;
        };
        let kind = problem.kind();
        let now = facts.now();
        let leads = facts.is_serving_leader() && facts.phase == Phase::Joined;
        let last = self.last_report.filter(|last| last.kind == kind);
        // Repeat a report only at intervals, unless this replica has just become the leader: then it
        // must try to transfer leadership at once.
        if last.is_some_and(|last| (last.as_leader || !leads) && now < last.at + REPORT_INTERVAL) {
            return None;
        }
        actions.send_to_each(facts.other_members_with_objects(), &PeerMessage::Unhealthy(kind));
        let is_unfit = matches!(problem, Problem::Unfit(_));
        let logged_at = last.map(|last| last.logged_at);
        let logged_at = logged_at.filter(|at| is_unfit && now < *at + UNFIT_LOG_INTERVAL);
        // `Copies` and `awaiting` log their problems themselves.
        if logged_at.is_none() && copies.problem().is_none() && problem != Problem::AwaitsUpgrade {
            let subject = if is_unfit { "this replica: " } else { "" };
            actions.note(Level::WARN, format!("{subject}{problem}"));
        }
        let logged_at = logged_at.unwrap_or(now);
        let last_index = facts.consensus.last_index();
        self.last_report =
            Some(ProblemReport { kind, at: now, as_leader: leads, last_index, logged_at });
        // If all disks are slow, they exceed the time limit at different moments. Another voter then
        // only seems healthier, so keep the leadership.
        let is_common =
            matches!(problem, Problem::SlowDisk(taken) if are_all_disks_slow(taken, facts));
        // If no quorum exists without this replica, each commit waits for its slow disk anyway. A
        // transfer of leadership would then only pause the calls.
        let is_needed = matches!(problem, Problem::Unfit(HostFault::SlowDisk(_)))
            && !facts
                .view()
                .has_quorum(|id| id != facts.id() && facts.health_reports.of(id).is_some());
        // While this leader is repaired from a learner's objects, it must stay the leader. The learner
        // would otherwise stop offering them.
        let needs_learner = copies.is_repairing() && !copies.is_replacing_state();
        // `NeedsRepair` causes no transfer here, because `Copies` decides whether a diverged leader
        // keeps leading.
        if leads
            && !is_needed
            && kind != HealthProblem::NeedsRepair
            && !needs_learner
            && !is_common
            && has_healthier_voter(kind, &self.reported, facts)
        {
            let needed_index = last.filter(|last| last.as_leader).map_or(0, |last| last.last_index);
            Some(Resignation { problem, needed_index })
        } else {
            None
        }
    }

    /// Records the problem that the member `id` has reported.
    pub(crate) fn handle_unhealthy(
        &mut self,
        id: ReplicaId,
        problem: HealthProblem,
        facts: Facts<'_>,
    ) {
        if facts.view().member(id).is_none() {
            return;
        }
        self.reported.record(id, problem, facts.now());
    }

    /// Records that the problem of the member `id` has ended.
    pub(crate) fn handle_healthy(&mut self, id: ReplicaId) {
        self.reported.forget(id);
        // Hosted calls wait while a leader has no worker, so it must try at once to transfer leadership.
        if let Some(report) =
            self.last_report.as_mut().filter(|it| it.kind == HealthProblem::NoWorker)
        {
            report.as_leader = false;
        }
    }

    pub(crate) const fn lag(&self) -> &WorkerLag {
        &self.lag
    }

    /// Returns the problems of the other members.
    pub(crate) const fn reported(&self) -> &ReportedProblems {
        &self.reported
    }

    /// Forgets the problems of replicas that are no members.
    pub(crate) fn forget_others(&mut self, view: &View) {
        self.reported.forget_others(view);
    }

    /// Returns the reason why calls would not be answered now; `None` if they would.
    pub(crate) fn not_ready(&self, copies: &Copies, facts: Facts<'_>) -> Option<NotReady> {
        let old_version =
            if facts.awaits_version_raise() { Some(NotReady::OldVersion) } else { None };
        let renewal = if !self.has_reported_serving && facts.is_renewing() {
            Some(NotReady::Renewing)
        } else {
            None
        };
        let reason = self.why_not_ready(copies, facts).or(old_version).or(renewal);
        debug_assert!(
            reason.is_some() || copies.problem().is_none() || facts.awaits_upgrade(),
            "a replica that has diverged, or is being repaired, serves no client"
        );
        reason
    }

    fn why_not_ready(&self, copies: &Copies, facts: Facts<'_>) -> Option<NotReady> {
        if let Some(reason) = facts.phase.not_ready() {
            return Some(reason);
        }
        if facts.phase == Phase::Joined && facts.view().is_provisional() {
            return Some(NotReady::Founding);
        }
        let me = &facts.config.member;
        let view = facts.view();
        match view.role(me.id) {
            Some(Role::Voter) => {}
            // This replica is configured as a permanent learner, and serves clients as voters do.
            Some(Role::Learner) if me.learner => {}
            Some(Role::Learner) if me.witness && view.voters_with_objects().count() < 2 => {
                return Some(NotReady::SpareWitness);
            }
            Some(Role::Learner) => return Some(NotReady::CatchingUp),
            None => return Some(NotReady::NoMember),
        }
        if !self.has_reported_serving && *facts.environment == Environment::Checking {
            return Some(NotReady::LoadingCode);
        }
        if let Some(problem) =
            self.problem(copies, facts).filter(|it| self.stops_service(it, facts))
        {
            // A broken link also makes the log fall behind. Name the cause, and not that result.
            if matches!(problem, Problem::Unfit(HostFault::LogBehind(_)))
                && let Some(leader) = self.cut_off_leader(facts)
            {
                return Some(NotReady::CutOff(leader));
            }
            return Some(NotReady::Unhealthy(problem));
        }
        // A replica that awaits an upgrade does not report a slow disk, but a rollout relies on its log.
        let log_delay = self.unpersisted.age(facts.now());
        if facts.awaits_upgrade() && log_delay > facts.config.disk_timeout {
            return Some(NotReady::Unhealthy(Problem::SlowDisk(log_delay)));
        }
        if let Some(witness) = witness::leader(facts) {
            return Some(NotReady::WitnessLeads(witness));
        }
        if let Some(stuck) = self.stuck_log(facts) {
            return Some(stuck);
        }
        if facts.is_established_serving_leader() {
            return None;
        }
        let is_unheard = self.surroundings.is_unheard(facts.now());
        match facts.consensus.leader() {
            Some(leader) if leader == me.id => Some(NotReady::NewLeader),
            Some(leader) if facts.is_reachable(leader) && !is_unheard => None,
            _ => match self.cut_off_leader(facts) {
                Some(leader) => Some(NotReady::CutOff(leader)),
                None => Some(why_no_leader(facts)),
            },
        }
    }

    /// Returns the leader of the other members, if this replica's link with that leader is cut in
    /// one direction or in both.
    fn cut_off_leader(&self, facts: Facts<'_>) -> Option<Address> {
        // The other members may still name a leader that has died. So wait for an election timeout
        // before concluding that only this replica is cut off from the leader.
        let has_lost_leader =
            facts.liveness.last_leader_contact() + facts.config.election_timeout < facts.now();
        let is_unheard = self.surroundings.is_unheard(facts.now());
        if has_lost_leader || is_unheard { leader_of_others(facts) } else { None }
    }

    /// Whether clients should use another replica because of this problem.
    fn stops_service(&self, problem: &Problem, facts: Facts<'_>) -> bool {
        // If all workers lag, no replica would serve better. This replica then keeps its clients, so
        // that their locks and leases continue.
        let has_better = || has_healthier_voter(HealthProblem::Slow, &self.reported, facts);
        match problem {
            // `awaiting` decides which clients such a replica serves.
            Problem::AwaitsUpgrade => false,
            Problem::SlowWorker(_) => has_better(),
            Problem::Unfit(_) => {
                self.fitness.log_behind(facts.now()) >= worker_lag::NOT_READY
                    || self.lag.time() >= worker_lag::NOT_READY && has_better()
            }
            Problem::Diverged(_)
            | Problem::Repairing
            | Problem::NoWorker(_)
            | Problem::NoSpace
            | Problem::SlowDisk(_) => true,
        }
    }

    /// Returns a reason for not being ready if the commit index does not advance although a majority is
    /// reachable. This happens if replicas accept no entries, because their disks or workers are too
    /// slow.
    fn stuck_log(&self, facts: Facts<'_>) -> Option<NotReady> {
        let first = self.uncommitted.first?;
        let taken = self.uncommitted.age(facts.now());
        if taken <= facts.config.dead_timeout {
            return None;
        }
        let others = facts.view().voters().filter(|voter| voter.id != facts.id());
        // The log is not stuck if a link is congested: the entry may still be on its way.
        if facts.view().voters().any(|voter| facts.health_reports.is_congested(voter.id)) {
            return None;
        }
        let lacking: Vec<Address> = others
            .filter(|voter| facts.consensus.matched(voter.id) < first)
            .map(|voter| voter.address.clone())
            .collect();
        // If no voter lacks the entry, its commit is under way.
        if lacking.is_empty() {
            return None;
        }
        Some(NotReady::StuckLog(taken, lacking))
    }

    /// Returns the number of calls in the last full second.
    pub(crate) const fn calls_per_second(&self) -> u64 {
        self.rate.per_second
    }

    /// Records that the worker starts to restore a snapshot, which replaces all unfinished calls.
    pub(crate) fn begin_restore(&mut self, now: Duration) {
        self.lag.begin_restore(now);
        self.fitness.begin_restore();
    }

    /// The worker has restored the snapshot.
    pub(crate) fn end_restore(&mut self) {
        self.lag.end_restore();
        self.missing_worker.take_if(|missing| missing.is_unrecoverable);
    }

    /// The worker will not restore the snapshot, because its code does not load or was replaced.
    pub(crate) fn cancel_restore(&mut self) {
        self.lag.end_restore();
    }

    /// Records why no worker can be started, or `None` once one runs.
    pub(crate) fn set_missing_worker(&mut self, reason: Option<ExternalError>) {
        self.missing_worker =
            reason.map(|reason| MissingWorker { reason, is_unrecoverable: false });
    }

    /// Records that no worker can be started until this replica gets the state of another replica.
    fn set_unrecoverable(&mut self, reason: ExternalError) {
        self.missing_worker = Some(MissingWorker { reason, is_unrecoverable: true });
    }

    /// The migration for a committed upgrade has failed on this replica. This replica must install the
    /// migrated state of a peer, unless a retry succeeds.
    pub(crate) fn handle_failed_migration(&mut self, reason: ExternalError) {
        if !self.lag.is_restoring() {
            self.set_unrecoverable(reason);
        }
    }

    /// Whether no worker runs, and none can be started for now.
    pub(crate) const fn lacks_worker(&self) -> bool {
        self.missing_worker.is_some()
    }

    /// Whether no worker can recreate this replica's present state, so that the replica needs a repair.
    pub(crate) fn is_worker_stuck(&self) -> bool {
        self.missing_worker.as_ref().is_some_and(|missing| missing.is_unrecoverable)
    }

    /// Records that no worker could load the state that this replica has received. Returns false if the
    /// replica has never served clients: it is then probably set up wrongly, and must stop.
    pub(crate) fn handle_failed_restore(&mut self, reason: ExternalError) -> bool {
        self.lag.end_restore();
        self.set_unrecoverable(reason);
        self.has_reported_serving
    }

    /// Records that workers keep failing at a step that can't be skipped, because its reply may have
    /// reached the client.
    pub(crate) fn handle_stuck_worker(&mut self) {
        // Ignore the failure while a snapshot is being restored, because the snapshot replaces the
        // step.
        if !self.lag.is_restoring() {
            let reason = "each crashes at a call that has run before; a snapshot of another \
                          replica solves this, or a restart with more memory";
            self.set_unrecoverable(reason.into());
        }
    }
}

/// Whether the calls that wait for the worker take too much memory for this replica to accept more
/// entries.
///
/// A follower still accepts entries while it waits for an entry that skips a call or removes the
/// follower, because that entry may come after all others. The follower's backlog stays bounded, since
/// the leader proposes calls only while its own worker keeps up.
///
/// A follower has a higher limit than a leader, so that it is repaired before it has to refuse entries.
/// Its limit is higher still while it waits for the entry that starts the repair. While the leader has
/// an object that it can't save, a repair can't free a worker from its steps. All replicas then keep
/// all steps anyway, so the follower has no limit.
pub(crate) fn is_worker_full(verdicts: &Verdicts, copies: &Copies, facts: Facts<'_>) -> bool {
    let bytes = facts.machine.steps().bytes() + facts.consensus.unapplied_bytes();
    if facts.is_serving_leader() {
        return bytes > UNFINISHED_BYTES_MAX;
    }
    // Accept all entries until the cluster version is raised. No repair is possible before that entry,
    // and the leader proposes no new calls before it.
    if facts.awaits_version_raise() {
        return false;
    }
    let waits_for_entry = verdicts.is_waiting() || matches!(facts.phase, Phase::Leaving { .. });
    if waits_for_entry && !copies.is_repairing() {
        return false;
    }
    if copies.is_source_partial() {
        false
    } else if copies.awaits_comparison() {
        bytes > BACKLOG_BEFORE_REPAIR_BYTES_MAX
    } else {
        bytes > FOLLOWER_BACKLOG_BYTES_MAX
    }
}

/// Whether this replica can reach another voter with objects that has no problem, or a less severe
/// one.
fn has_healthier_voter(own: HealthProblem, reported: &ReportedProblems, facts: Facts<'_>) -> bool {
    facts.view().voters_with_objects().any(|other| {
        other.id != facts.id()
            && facts.is_reachable(other.id)
            && is_healthier(reported.of(other.id, facts.now()), own)
    })
}

const fn is_healthier(other: Option<HealthProblem>, own: HealthProblem) -> bool {
    HealthProblem::severity(other) < HealthProblem::severity(Some(own))
}

fn why_no_leader(facts: Facts<'_>) -> NotReady {
    match facts.missing_voters() {
        None => NotReady::Electing,
        Some(missing) if facts.may_be_electing() => NotReady::NoQuorumYet(missing),
        Some(missing) => NotReady::NoQuorum(missing),
    }
}

/// Returns a leader that other members report, if messages between that leader and this replica fail in
/// at least one direction.
fn leader_of_others(facts: Facts<'_>) -> Option<Address> {
    let mut leaders = facts.health_reports.iter().filter_map(|(_, heard)| heard.report.leader);
    let is_linked =
        |id| facts.health_reports.of(id).is_some_and(|it| it.report.heard.contains(&facts.id()));
    let leader = leaders.find(|id| *id != facts.id() && !is_linked(*id))?;
    Some(facts.view().member(leader)?.address.clone())
}
