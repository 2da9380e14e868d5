//! The changes of the members that the leader considers, and the next change that it proposes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::limits::{ADMIN_REQUESTS_MAX, MEMBERS_MAX};
use concoord_protocol::message::{AdminRequest, MemberSelector};
use concoord_protocol::view::{Change, Member, RemovalReason, ReplicaId, Role, View};

use crate::peer::HealthProblem;
use crate::replica::base::Facts;
use crate::replica::readiness::{ReportedProblems, list};

/// How fast a learner must catch up with the log to be promoted.
const CATCH_UP_MAX: Duration = Duration::from_millis(200);

/// A voter that is chosen as the next leader may lack at most this many entries, because nothing is
/// logged until it has them all.
const CHOSEN_LAG_MAX: u64 = 1000;

/// How long a leader keeps a request to join, or one of an operator, after it was last repeated.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Changes {
    /// Members that have asked to leave.
    leaving: BTreeSet<ReplicaId>,
    /// Replicas that ask to become members.
    joining: BTreeMap<ReplicaId, JoinRequest>,
    /// The requests of operators to carry out, and when each was last repeated.
    requested: BTreeMap<AdminRequest, Duration>,
    /// The index that each learner must reach, and when it was set.
    goals: BTreeMap<ReplicaId, (u64, Duration)>,
}

/// What the leader does with members that have been silent for the dead timeout.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SilentMembers {
    Remove,
    /// Keep those that have objects.
    Keep,
}

/// A request to become a member, which the replica repeats.
struct JoinRequest {
    member: Member,
    last_request: Duration,
    /// Whether this leader has reached the replica at the address that it states.
    is_reached: bool,
}

/// Why the leader can't carry out the request of an operator.
#[derive(Debug, thiserror::Error)]
pub(super) enum Objection {
    #[error("no request for a leader")]
    NotForLeader,
    #[error("{0} does not answer")]
    Silent(Address),
    #[error("{0} can't start a worker for the object: see its log")]
    NoWorker(Address),
    #[error("{address} is {behind} entries behind: try again when it has caught up")]
    Lagging { address: Address, behind: u64 },
    #[error("only a voter with objects can be chosen as the leader")]
    CannotLead,
    #[error("{0} is leaving or unwell: see `concoord status`")]
    Unwell(Address),
    #[error("it is the only voter with objects: stop it to end the cluster")]
    OnlyVoter,
    #[error(
        "without it there would be no quorum: of the other {others} voters {needed} must answer, \
         and {} do not",
        list(.silent)
    )]
    NoQuorum { others: usize, needed: usize, silent: Vec<Address> },
}

impl Changes {
    /// A replica asks to become a member.
    pub(super) fn join(&mut self, member: Member, now: Duration) {
        if let Some(request) = self.joining.get_mut(&member.id) {
            request.last_request = now;
            // A durable replica may have been started again with other options.
            request.is_reached &= request.member.address == member.address;
            request.member = member;
        } else if self.joining.len() < MEMBERS_MAX {
            let request = JoinRequest { member, last_request: now, is_reached: false };
            self.joining.insert(request.member.id, request);
        }
    }

    /// Returns the replicas that ask to become members.
    pub(super) fn joining(&self) -> impl Iterator<Item = &Member> {
        self.joining.values().map(|request| &request.member)
    }

    /// Returns the addresses of the joining replicas that this leader has not reached.
    pub(super) fn unreached(&self) -> impl Iterator<Item = Address> {
        let requests = self.joining.values().filter(|request| !request.is_reached);
        requests.map(|request| request.member.address.clone())
    }

    /// That replica has answered at that address. Returns whether this leader had not reached it
    /// before.
    pub(super) fn reached(&mut self, address: &Address, id: ReplicaId) -> bool {
        let request = self.joining.get_mut(&id);
        let Some(request) = request.filter(|request| request.member.address == *address) else {
            return false;
        };
        let is_new = !std::mem::replace(&mut request.is_reached, true);
        // Earlier requests came from processes that have ended.
        self.joining.retain(|other, request| *other == id || request.member.address != *address);
        is_new
    }

    pub(super) fn is_joining(&self, id: ReplicaId) -> bool {
        self.joining.contains_key(&id)
    }

    /// A member asks to leave.
    pub(super) fn leave(&mut self, id: ReplicaId) {
        self.leaving.insert(id);
    }

    pub(super) fn is_leaving(&self, id: ReplicaId) -> bool {
        self.leaving.contains(&id)
    }

    /// A member that asked to leave was restarted since.
    pub(super) fn returned(&mut self, id: ReplicaId) {
        self.leaving.remove(&id);
    }

    /// Forgets the requests of a removed member.
    pub(super) fn forget(&mut self, id: ReplicaId) {
        self.joining.remove(&id);
        self.leaving.remove(&id);
    }

    /// This replica continues alone. Requests of the members of the last view are obsolete.
    pub(super) fn went_solo(&mut self, last: &View) {
        self.joining.retain(|id, _| last.member(*id).is_none());
    }

    /// Records an operator's request that this leader must carry out.
    pub(super) fn request(&mut self, request: AdminRequest, now: Duration) {
        if self.requested.len() < ADMIN_REQUESTS_MAX || self.requested.contains_key(&request) {
            self.requested.insert(request, now);
        }
    }

    pub(super) fn is_requested(&self, request: &AdminRequest) -> bool {
        self.requested.contains_key(request)
    }

    /// Removes a request for another leader, and returns that member.
    pub(super) fn take_chosen_leader(&mut self) -> Option<ReplicaId> {
        let mut choices =
            self.requested.extract_if(.., |it, _| matches!(it, AdminRequest::Lead(_)));
        let (AdminRequest::Lead(MemberSelector::Id(id)), _) = choices.next()? else { return None };
        Some(id)
    }

    /// Drops requests that are no longer repeated.
    pub(super) fn expire_requests(&mut self, now: Duration) {
        let oldest = now.saturating_sub(REQUEST_TIMEOUT);
        self.requested.retain(|_, repeated_at| *repeated_at >= oldest);
        self.joining.retain(|_, request| request.last_request >= oldest);
    }

    /// Gives all learners a new goal: this replica has become the leader, or was paused.
    pub(super) fn reset(&mut self) {
        self.goals.clear();
    }

    /// Returns the change that this leader must propose now, if there is one.
    pub(super) fn next(
        &mut self,
        problems: &ReportedProblems,
        silent: SilentMembers,
        facts: Facts<'_>,
    ) -> Option<Change> {
        // Only replicas of this release have elected this leader, and the entry needs a majority of them. A
        // member that is away must return with this release.
        if facts.awaits_version_raise() {
            return Some(Change::RaiseVersion(facts.lowest_live_version()));
        }
        self.removal(problems, silent, facts)
            .or_else(|| self.promotion(facts))
            .or_else(|| update(facts))
            .or_else(|| self.addition(facts))
            .or_else(|| self.version_raise(facts))
    }

    fn removal(
        &self,
        problems: &ReportedProblems,
        silent: SilentMembers,
        facts: Facts<'_>,
    ) -> Option<Change> {
        let (id, reason) = self.next_removal(problems, silent, facts)?;
        // The clock of this replica may be behind that of the last leader.
        let at_ms = facts.machine.state().time_ms.max(facts.clock.wall_ms());
        Some(Change::Remove { id, at_ms, reason })
    }

    /// Returns the next member to remove, and the reason.
    fn next_removal(
        &self,
        problems: &ReportedProblems,
        silent: SilentMembers,
        facts: Facts<'_>,
    ) -> Option<(ReplicaId, RemovalReason)> {
        let others = facts.view().members.iter().filter(|(member, _)| member.id != facts.id());
        // An operator's request comes first.
        for (member, _) in others.clone() {
            let request = AdminRequest::Remove(MemberSelector::Id(member.id));
            if self.is_requested(&request) && self.objection(&request, problems, facts).is_none() {
                return Some((member.id, RemovalReason::Dismissed));
            }
        }
        for (member, role) in others {
            match self.reason(member, *role, problems, facts) {
                Some(RemovalReason::Silent) if silent == SilentMembers::Keep && !member.witness => {
                }
                Some(reason) => return Some((member.id, reason)),
                None => {}
            }
        }
        None
    }

    /// Returns the reason to remove that member now, if there is one. If several apply, the order
    /// of the checks determines which one the view records.
    fn reason(
        &self,
        member: &Member,
        role: Role,
        problems: &ReportedProblems,
        facts: Facts<'_>,
    ) -> Option<RemovalReason> {
        let id = member.id;
        let is_learner = role == Role::Learner;
        // Such a member takes no entries, so the others must also commit its removal.
        let lacks_space = problems.of(id, facts.now()) == Some(HealthProblem::NoSpace)
            && facts.view().has_quorum(|other| other != id && is_responsive(other, facts));
        // These members still vote, so they stay until the others can commit without them.
        if (lacks_space || self.is_leaving(id))
            && (is_learner || has_responsive_majority_without(id, facts))
        {
            return Some(RemovalReason::Left);
        }
        // A dead or replaced member no longer votes, so its removal needs no responsiveness check:
        // the cluster loses no vote, and the quorum does not grow. The voters that commit the
        // removal are also a quorum after it. A dead durable member stays a member, since it may be
        // started again with its log.
        if facts.liveness.is_dead(id) && !member.durable {
            return Some(RemovalReason::Died);
        }
        if self.is_replaced(facts.latest(member)) {
            return Some(RemovalReason::Replaced);
        }
        let may_time_out = !member.durable || facts.config.removes_durable;
        if may_time_out && facts.is_silent(id) && (is_learner || may_remove_silent_voter(facts)) {
            return Some(RemovalReason::Silent);
        }
        None
    }

    /// Whether a new replica asks to join at the address of that member, and has answered there.
    fn is_replaced(&self, member: &Member) -> bool {
        let mut newcomers = self.joining.values().filter(|request| request.is_reached);
        newcomers.any(|JoinRequest { member: new, .. }| {
            new.address == member.address && new.id != member.id
        })
    }

    /// Whether a quorum needs a voter that is leaving. The leader then proposes no more calls: that
    /// voter may have no room for them, and it must accept all earlier entries before the entry that
    /// removes it.
    pub(super) fn is_leaving_voter_needed(&self, facts: Facts<'_>) -> bool {
        let view = facts.view();
        view.voters().any(|voter| self.is_leaving(voter.id))
            && !view.has_quorum(|id| !self.is_leaving(id) && is_responsive(id, facts))
    }

    /// Promotes a learner that has caught up with the log, unless it must stay a learner.
    fn promotion(&mut self, facts: Facts<'_>) -> Option<Change> {
        let view = facts.view();
        if view.is_provisional() && facts.founders_without_state().next().is_some() {
            return None;
        }
        // With one replica with objects, a witness as the second voter would only add a possible
        // failure.
        let is_witness_useful = view.voters_with_objects().count() >= 2;
        self.goals.retain(|id, _| view.role(*id) == Some(Role::Learner));
        let last = facts.consensus.last_index();
        let now = facts.now();
        for (member, role) in &view.members {
            if *role != Role::Learner {
                continue;
            }
            let id = member.id;
            let matched = facts.consensus.matched(id);
            let (goal, since) = *self.goals.entry(id).or_insert((last, now));
            // Nothing matches before the leader has got the first answer of the learner.
            if matched < goal || matched == 0 {
                continue;
            }
            let stays = member.learner || member.witness && !is_witness_useful;
            if since + CATCH_UP_MAX >= now
                && facts.heard_within(id, CATCH_UP_MAX)
                && (!stays || self.is_requested(&AdminRequest::Promote(MemberSelector::Id(id))))
            {
                if view.is_provisional() {
                    // This entry establishes the cluster. A learner that lacks it may still abandon
                    // the cluster, and so must not become a voter. New goals make each learner
                    // store the entry first.
                    self.goals.clear();
                }
                return Some(Change::Promote(id));
            }
            // It was too slow, or stays a learner: measure it again up to the present end.
            self.goals.insert(id, (last, now));
        }
        None
    }

    /// Returns by how many entries a learner lags, if it does not keep up with the log.
    fn lag(&self, id: ReplicaId, facts: Facts<'_>) -> Option<u64> {
        let matched = facts.consensus.matched(id);
        let misses_goal = self
            .goals
            .get(&id)
            .is_some_and(|(goal, since)| matched < *goal && *since + CATCH_UP_MAX < facts.now());
        (matched == 0 || misses_goal).then(|| facts.consensus.last_index() - matched)
    }

    fn addition(&self, facts: Facts<'_>) -> Option<Change> {
        let view = facts.view();
        if view.members.len() >= MEMBERS_MAX {
            return None;
        }
        for JoinRequest { member, is_reached, .. } in self.joining.values() {
            if *is_reached
                && member.versions.check(view.version).is_ok()
                && view.member(member.id).is_none()
            {
                return Some(Change::Add(member.clone()));
            }
        }
        None
    }

    /// Raises the cluster version to the highest version that all members and joining replicas support.
    fn version_raise(&self, facts: Facts<'_>) -> Option<Change> {
        let view = facts.view();
        let mut members = view.members.iter().map(|(member, _)| facts.latest(member));
        let version =
            members.clone().chain(self.joining()).map(|member| member.versions.max).min()?;
        // A silent member may be restarting with an older release.
        let is_due = version > view.version
            && !view.is_provisional()
            && members.all(|member| is_responsive(member.id, facts));
        is_due.then_some(Change::RaiseVersion(version))
    }

    /// Returns the reason why this leader can't carry out the request of an operator; `None` if it
    /// can.
    pub(super) fn objection(
        &self,
        request: &AdminRequest,
        problems: &ReportedProblems,
        facts: Facts<'_>,
    ) -> Option<Objection> {
        match request {
            AdminRequest::Remove(MemberSelector::Id(id)) => objection_to_removal(*id, facts),
            AdminRequest::Promote(MemberSelector::Id(id)) => {
                self.objection_to_promotion(*id, problems, facts)
            }
            AdminRequest::Lead(MemberSelector::Id(id)) => {
                self.objection_to_leader(*id, problems, facts)
            }
            AdminRequest::Add(_)
            | AdminRequest::Lead(_)
            | AdminRequest::Remove(_)
            | AdminRequest::Promote(_)
            | AdminRequest::ForceSolo => Some(Objection::NotForLeader),
        }
    }

    fn objection_to_leader(
        &self,
        id: ReplicaId,
        problems: &ReportedProblems,
        facts: Facts<'_>,
    ) -> Option<Objection> {
        let Some(member) = facts.view().voters_with_objects().find(|it| it.id == id) else {
            return Some(Objection::CannotLead);
        };
        if id != facts.id() && !facts.is_reachable(id) {
            return Some(Objection::Silent(member.address.clone()));
        }
        let behind = facts.consensus.applied_index().saturating_sub(facts.consensus.matched(id));
        if id != facts.id() && behind > CHOSEN_LAG_MAX {
            return Some(Objection::Lagging { address: member.address.clone(), behind });
        }
        let is_unwell = self.is_leaving(id) || problems.of(id, facts.now()).is_some();
        is_unwell.then(|| Objection::Unwell(member.address.clone()))
    }

    fn objection_to_promotion(
        &self,
        id: ReplicaId,
        problems: &ReportedProblems,
        facts: Facts<'_>,
    ) -> Option<Objection> {
        let address = facts.view().member(id)?.address.clone();
        if !heard_recently(id, facts) {
            return Some(Objection::Silent(address));
        }
        if problems.of(id, facts.now()) == Some(HealthProblem::NoWorker) {
            return Some(Objection::NoWorker(address));
        }
        self.lag(id, facts).map(|behind| Objection::Lagging { address, behind })
    }
}

/// Updates a member that was restarted with another address, domain or release.
fn update(facts: Facts<'_>) -> Option<Change> {
    facts.view().members.iter().find_map(|(old, _)| {
        let new = facts.latest(old);
        let differs =
            new.address != old.address || new.domain != old.domain || new.versions != old.versions;
        // The last handshake of a silent member may be older than the view.
        (differs && is_responsive(old.id, facts)).then(|| Change::Update(new.clone()))
    })
}

fn objection_to_removal(id: ReplicaId, facts: Facts<'_>) -> Option<Objection> {
    let view = facts.view();
    if view.role(id) != Some(Role::Voter) {
        return None;
    }
    if view.voters_with_objects().all(|member| member.id == id) {
        return Some(Objection::OnlyVoter);
    }
    // The other voters must have a quorum among themselves.
    let mut others = 0;
    let mut silent = Vec::new();
    for voter in view.voters().filter(|voter| voter.id != id) {
        others += 1;
        if !heard_recently(voter.id, facts) {
            silent.push(voter.address.clone());
        }
    }
    let needed = others / 2 + 1;
    if others - silent.len() >= needed {
        return None;
    }
    Some(Objection::NoQuorum { others, needed, silent })
}

/// Whether that member is this replica, or has sent a message within two election timeouts.
fn heard_recently(id: ReplicaId, facts: Facts<'_>) -> bool {
    id == facts.id() || facts.heard_within(id, 2 * facts.config.election_timeout)
}

/// Whether that member is this replica, or has sent a message within two heartbeats. The
/// documentation of [`crate::replica::membership`] explains why this is so strict.
fn is_responsive(id: ReplicaId, facts: Facts<'_>) -> bool {
    let just_now = 2 * facts.config.heartbeat;
    let is_contact_known = facts.liveness.has_listened(facts.now(), just_now);
    id == facts.id() || is_contact_known && facts.heard_within(id, just_now)
}

/// Whether a silent voter may be removed: there are at least three voters, and a majority is
/// responsive.
fn may_remove_silent_voter(facts: Facts<'_>) -> bool {
    let view = facts.view();
    view.voters().count() > 2 && view.has_quorum(|id| is_responsive(id, facts))
}

/// Whether the responsive voters are a majority of the voters without that member.
fn has_responsive_majority_without(id: ReplicaId, facts: Facts<'_>) -> bool {
    let mut others = 0;
    let mut responsive = 0;
    for voter in facts.view().voters().filter(|voter| voter.id != id) {
        others += 1;
        responsive += usize::from(is_responsive(voter.id, facts));
    }
    2 * responsive > others
}
