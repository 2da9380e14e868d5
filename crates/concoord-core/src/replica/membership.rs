//! Changes of the members: how replicas join, and are promoted and removed.
//!
//! This component only decides. The replica proposes the change, or transfers leadership.
//!
//! # Problem
//!
//! A quorum counts all voters, also dead ones. So the leader must add new replicas and remove dead
//! ones, by entries of the log. But a wrong removal can split the cluster or stop it for ever.
//!
//! # One change at a time
//!
//! An entry adds one learner, promotes one learner, or removes one member (Raft thesis, section
//! 4.1). The leader proposes the next change after it has applied the last one. So each quorum
//! shares a replica with each quorum before the change, and two groups can't commit different
//! entries. A change takes effect when it is applied, as in etcd. In the thesis it takes effect
//! when it is appended.
//!
//! A new address of a member and a new cluster version are such changes, too. They don't alter the
//! voters.
//!
//! # Joining
//!
//! 1. A new replica asks the replicas that it knows. They pass the request to the leader
//!    ([`PeerMessage::Join`]). Before it asks, it loads the cluster's code: see `peers`.
//! 2. The leader connects to the address in the request. If the same replica answers there, the
//!    leader adds it as a learner. It gets a snapshot and the log, and does not count in quorums.
//! 3. The leader notes the end of its log as a goal for the learner. If the learner reaches it
//!    within 200 ms, the leader promotes it. Otherwise it sets the next goal.
//!
//! # Removal
//!
//! The leader removes a member
//!
//! - that asks to leave. A voter stays until a majority of the other voters is
//!   responsive;
//! - that an operator wants to remove. A voter stays unless a majority of the other voters has sent
//!   a message within two election timeouts;
//! - whose process is proven dead, unless it is durable;
//! - whose address now belongs to a new replica, which asks to join and answers there;
//! - that was silent for the dead timeout. Durable members are exempt, unless the leader was
//!   started with `--dead-timeout`. A silent voter is removed only if there are at least three
//!   voters, and a majority of them is responsive. A leader whose worker is stuck, or is in doubt
//!   after a failed step (`health::verdicts`), removes no silent member with objects, since it may
//!   need that member's copy.
//!
//! A leader never proposes its own removal: it transfers leadership first. A proposed removal can't
//! be withdrawn. If a silent member returns, its own vote may commit its removal. If another voter
//! has died meanwhile, the remaining voters may never have a quorum again. So *responsive* is
//! strict: the leader has received a message within two heartbeats.
//!
//! A removed replica learns of its removal from [`PeerMessage::Removed`], or when it connects. If
//! it was asked to stop, or an operator removed it, it stops. Otherwise it discards its state and
//! joins again as a new replica. So it must not learn of its removal before that is persisted: see
//! `persisted_views`.
//!
//! With two voters the log can't remove a dead one: see `solo`.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `join.txt`: a replica joins and is promoted
//! - `leave.txt`: a follower and a leader leave
//! - `member_silent.txt`: a silent member is removed

mod admin;
mod changes;
mod notices;
mod persisted_views;

use std::cmp::Reverse;
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::call::ConnectionId;
use concoord_protocol::message::{AdminRequest, AdminResponse, Answer, MemberSelector, Welcome};
use concoord_protocol::view::{Change, Member, ReplicaId, View};
use tracing::Level;

pub(crate) use self::admin::describe_forced_solo;
use self::admin::{AdminRequests, OpenRequest, RequestProgress};
use self::changes::Changes;
pub(crate) use self::changes::SilentMembers;
use self::notices::Notices;
use self::persisted_views::PersistedViews;
use crate::peer::{HealthProblem, PeerMessage};
use crate::replica::base::{Actions, Exit, Facts, Phase};
use crate::replica::events::{Action, Rejoin, StopReason};
use crate::replica::peer_problems::{LoggedProblems, PeerProblem};
use crate::replica::readiness::{NotReady, ReportedProblems};
use crate::replica::witness;

#[derive(Default)]
pub(crate) struct Membership {
    changes: Changes,
    admin: AdminRequests,
    persisted_views: PersistedViews,
    notices: Notices,
    problems: LoggedProblems,
    /// When this witness last reported that it leads.
    last_witness_reminder: Option<Duration>,
}

impl Membership {
    /// Returns the addresses of replicas that are to be added, and so must be greeted.
    pub(crate) fn to_greet(&self) -> impl Iterator<Item = Address> {
        // The leader adds a replica once it answers at its address. A stream to this address may
        // be open already, because a former member had it, and brings no new answer. So greet the
        // replica as well.
        self.admin.invited().chain(self.changes.unreached())
    }

    /// Returns the replicas outside of the view that need a stream: those that ask to join, and
    /// those that have yet to learn of their removal.
    pub(crate) fn non_members(&self) -> impl Iterator<Item = &Member> {
        self.changes.joining().chain(self.unpersisted_removals())
    }

    /// Returns the removed members that must not learn of their removal yet.
    pub(crate) fn unpersisted_removals(&self) -> impl Iterator<Item = &Member> {
        self.persisted_views.unpersisted_removals()
    }

    pub(crate) fn is_joining(&self, id: ReplicaId) -> bool {
        self.changes.is_joining(id)
    }

    /// A replica has answered our hello. Returns whether a change may be due now.
    pub(crate) fn handle_welcome(
        &mut self,
        address: &Address,
        welcome: &Welcome,
        now: Duration,
        actions: &mut Actions,
    ) -> bool {
        self.admin.invitation_answered(address, welcome);
        let is_reached = matches!(welcome, Welcome::Peer { member, .. } if self.changes.reached(address, member.id));
        if !matches!(welcome, Welcome::NotYet(_)) {
            self.warn_if_unreached(address, "another replica answers there", now, actions);
        }
        is_reached
    }

    /// A connection to that address has failed. `refused`: the host answered that nothing listens
    /// there.
    pub(crate) fn connection_failed(
        &mut self,
        address: &Address,
        refused: bool,
        now: Duration,
        actions: &mut Actions,
    ) {
        self.admin.invitation_failed(address, refused);
        self.warn_if_unreached(address, "this replica can't connect to it there", now, actions);
    }

    /// Logs the reason if a replica asks to join at that address and has not answered there.
    fn warn_if_unreached(
        &mut self,
        address: &Address,
        reason: &str,
        now: Duration,
        actions: &mut Actions,
    ) {
        if self.changes.unreached().any(|unreached| unreached == *address)
            && self.problems.is_due(address, PeerProblem::Unreachable, reason, now)
        {
            let text = format!(
                "a replica asks to join as {address}, but {reason}: check its -a or --advertise, \
                 and the firewall"
            );
            actions.note(Level::WARN, text);
        }
    }

    /// The stream to that peer is open.
    pub(crate) fn peer_reached(&self, id: ReplicaId, facts: Facts<'_>, actions: &mut Actions) {
        self.persisted_views.report(Some(id), facts, actions);
        if facts.phase == Phase::Joining {
            actions.send(id, PeerMessage::Join(facts.config.member.clone()));
        }
    }

    /// Logs what has happened to the cluster since the last tick.
    pub(crate) fn tick(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        self.notices.tick(facts, actions);
        witness::remind(&mut self.last_witness_reminder, facts, actions);
    }

    /// A replica asks to become a member. Only the leader can add it. Returns whether a change may
    /// be due now.
    pub(crate) fn handle_join_request(
        &mut self,
        member: Member,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> bool {
        if facts.joined_view().is_some_and(|view| member.versions.check(view.version).is_err()) {
            // The version was raised after its handshake. The next handshake refuses it.
            actions.push(Action::HangUp(member.id));
        } else if facts.is_serving_leader() {
            let address = member.address.clone();
            self.changes.join(member, facts.now());
            if address == facts.config.member.address {
                let reason = "that is the address of the leader";
                self.warn_if_unreached(&address, reason, facts.now(), actions);
            }
            return true;
        } else if facts.joined_view().is_some()
            && let Some(leader) = facts.serving_leader()
        {
            actions.send(leader, PeerMessage::Join(member));
        }
        false
    }

    pub(crate) fn handle_leave_request(&mut self, id: ReplicaId) {
        self.changes.leave(id);
    }

    /// That member has a new process, which has not asked to leave.
    pub(crate) fn restarted(&mut self, id: ReplicaId) {
        self.changes.returned(id);
    }

    /// Returns the best other voter with objects to transfer leadership to: a healthy voter that has
    /// most of the log. A leaving voter is not eligible: two leaving replicas would transfer leadership
    /// to each other for ever.
    pub(crate) fn successor<'a>(
        &self,
        problems: &ReportedProblems,
        facts: Facts<'a>,
    ) -> Option<&'a Member> {
        let others = facts.view().voters_with_objects().filter(|other| other.id != facts.id());
        let candidates = others.filter(|other| !self.changes.is_leaving(other.id));
        candidates.max_by_key(|Member { id, .. }| {
            let health = Reverse(HealthProblem::severity(problems.of(*id, facts.now())));
            (facts.is_reachable(*id), health, facts.consensus.matched(*id))
        })
    }

    /// Returns the change of the members to propose, if this replica leads and one is due.
    pub(crate) fn next_change(
        &mut self,
        problems: &ReportedProblems,
        silent: SilentMembers,
        facts: Facts<'_>,
    ) -> Option<Change> {
        self.changes.expire_requests(facts.now());
        if !facts.is_established_serving_leader() || facts.consensus.is_changing() {
            return None;
        }
        self.changes.next(problems, silent, facts)
    }

    /// Whether a quorum needs a voter that is leaving.
    pub(crate) fn is_leaving_voter_needed(&self, facts: Facts<'_>) -> bool {
        self.changes.is_leaving_voter_needed(facts)
    }

    /// This replica has become the leader, or was paused.
    pub(crate) fn reset(&mut self) {
        self.changes.reset();
    }

    /// A change of the members is about to be applied to that view.
    pub(crate) fn note_change(change: &Change, view: &View, actions: &mut Actions) {
        notices::note_change(change, view, actions);
    }

    /// The removal of that member is applied.
    ///
    /// A replica that applies its own removal stays until another member confirms it, by a message
    /// or when it connects. With two voters the other one may still need its vote, or its copy of
    /// the log, to commit the removal.
    pub(crate) fn member_removed(
        &mut self,
        member: Member,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        // Its earlier requests are obsolete.
        self.changes.forget(member.id);
        if let Some(member) = self.persisted_views.record_removal(member, facts) {
            part_from_removed(&member, facts, actions);
        }
    }

    /// The disk has confirmed all writes up to that number.
    pub(crate) fn persisted(&mut self, number: u64, facts: Facts<'_>, actions: &mut Actions) {
        for member in self.persisted_views.persisted(number, facts, actions) {
            part_from_removed(&member, facts, actions);
        }
    }

    /// Another replica reports the view that it has persisted.
    pub(crate) fn handle_persisted_view(&mut self, from: ReplicaId, view: (u64, u64)) {
        self.persisted_views.handle_report(from, view);
    }

    /// Whether that member would restart with this view.
    pub(crate) fn has_persisted(&self, id: ReplicaId, view: &View) -> bool {
        self.persisted_views.has_persisted(id, view)
    }

    pub(crate) fn view_changed(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        self.persisted_views.view_changed(facts, actions);
    }

    /// This replica continues alone. Forgets the join requests of the last members.
    pub(crate) fn went_solo(&mut self, last: &View) {
        self.changes.went_solo(last);
    }

    /// Another replica reports that this one is no longer a member.
    pub(crate) fn handle_own_removal(
        &mut self,
        view: &View,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<Exit> {
        let me = facts.id();
        let own = facts.view();
        if own.is_provisional() && view.cluster != own.cluster {
            return Some(Exit::Restart(
                Rejoin::through(view),
                "another cluster is established; joining it".into(),
            ));
        }
        // Ignore an earlier view, and that of another fork. An equal one may confirm the removal.
        if view.cluster != own.cluster
            || own.id().is_ahead_of(&view.id())
            || own.id().is_fork_of(&view.id())
        {
            return None;
        }
        // A later recovery epoch counts even if this replica is a member in it under its old id:
        // its log may contain entries that were never committed.
        if view.member(me).is_some() && view.recovery_epoch == own.recovery_epoch {
            return None;
        }
        for (connection, name) in self.admin.end(&AdminRequest::Remove(MemberSelector::Id(me))) {
            report(connection, AdminResponse::Done(format!("{name} is removed")), actions);
        }
        if facts.phase == (Phase::Leaving { rejoin: None }) {
            return Some(Exit::Stop(Ok(StopReason::Left)));
        }
        if view.dismissed.contains(&me) {
            actions.note(Level::WARN, StopReason::Dismissed.to_string());
            return Some(Exit::Stop(Ok(StopReason::Dismissed)));
        }
        let reason = match facts.phase {
            Phase::Leaving { rejoin: Some(reason) } => reason.to_string(),
            Phase::AwaitingGreeting { .. }
            | Phase::Joining
            | Phase::Joined
            | Phase::Leaving { rejoin: None }
            | Phase::Stopped => "the others have removed this replica; joining again".into(),
        };
        // A provisional cluster may never be established. So a founder restarts with its `-b` list,
        // not with the addresses of that cluster.
        Some(Exit::Restart(
            if view.is_provisional() { Rejoin::default() } else { Rejoin::through(view) },
            reason,
        ))
    }

    /// Starts a request of an operator.
    ///
    /// # Errors
    /// The response, if the request ends at once.
    pub(crate) fn open_request(
        &mut self,
        connection: ConnectionId,
        request: &AdminRequest,
        facts: Facts<'_>,
    ) -> Result<(), AdminResponse> {
        self.admin.check_limits(connection)?;
        self.admin.add(connection, OpenRequest::new(request, facts)?);
        Ok(())
    }

    /// Forgets the request on that connection.
    pub(crate) fn close_request(&mut self, connection: ConnectionId) {
        self.admin.remove(connection);
    }

    /// Checks the progress of all requests of operators, and reports changes to them.
    pub(crate) fn check_admin_requests(
        &mut self,
        not_ready: Option<&NotReady>,
        problems: &ReportedProblems,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) {
        let Self { admin, changes, .. } = self;
        changes.expire_requests(facts.now());
        let responses = admin.check(|open| match open.progress(not_ready, facts) {
            RequestProgress::Respond(response) => response,
            RequestProgress::AskLeader => ask_leader(open, changes, problems, facts, actions),
        });
        for (connection, response) in responses {
            report(connection, response, actions);
        }
    }

    /// Whether an operator wants to remove this leader. A leader does not propose its own removal.
    /// The next one does.
    pub(crate) fn is_leader_dismissed(&self, facts: Facts<'_>) -> bool {
        let removes_leader = AdminRequest::Remove(MemberSelector::Id(facts.id()));
        facts.is_established_serving_leader() && self.changes.is_requested(&removes_leader)
    }

    /// Returns the member to which an operator wants this leader to hand over, once for each request.
    pub(crate) fn take_chosen_leader(&mut self, facts: Facts<'_>) -> Option<ReplicaId> {
        self.changes.take_chosen_leader().filter(|_| facts.is_established_serving_leader())
    }

    /// Another replica forwards a request to this leader. Returns whether a change may be due now.
    pub(crate) fn handle_forwarded_request(
        &mut self,
        from: ReplicaId,
        request: AdminRequest,
        problems: &ReportedProblems,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> bool {
        if facts.view().member(from).is_none() || !facts.is_established_serving_leader() {
            return false;
        }
        if let Some(reason) = self.changes.objection(&request, problems, facts) {
            // The other replica tells its operator.
            actions.send(from, PeerMessage::AdminRefused(request, reason.to_string()));
            return false;
        }
        self.changes.request(request, facts.now());
        true
    }

    /// The leader refuses a request.
    pub(crate) fn handle_refused_request(
        &mut self,
        request: &AdminRequest,
        reason: &str,
        actions: &mut Actions,
    ) {
        for (connection, _) in self.admin.end(request) {
            report(connection, AdminResponse::Refused(reason.to_owned()), actions);
        }
    }
}

fn report(connection: ConnectionId, response: AdminResponse, actions: &mut Actions) {
    actions.answer(connection, Answer::Admin(response));
}

/// Passes the request of an operator to the leader, which may be this replica.
fn ask_leader(
    open: &mut OpenRequest,
    changes: &mut Changes,
    problems: &ReportedProblems,
    facts: Facts<'_>,
    actions: &mut Actions,
) -> AdminResponse {
    if facts.is_established_serving_leader() {
        if let Some(reason) = changes.objection(&open.request, problems, facts) {
            return AdminResponse::Refused(reason.to_string());
        }
        open.may_take_effect = true;
        changes.request(open.request.clone(), facts.now());
    } else if let Some(leader) = facts.serving_leader() {
        open.may_take_effect = true;
        actions.send(leader, PeerMessage::Admin(open.request.clone()));
    }
    AdminResponse::Waiting("waiting for the leader".into())
}

/// Ends the connection to a removed replica. The leader first tells it that it was removed, so that it
/// deletes its state. The removal must be persisted here: if there were two voters, no other replica
/// knows of it.
fn part_from_removed(member: &Member, facts: Facts<'_>, actions: &mut Actions) {
    if member.id == facts.id() {
        return;
    }
    if facts.is_serving_leader() {
        let view = facts.view().clone();
        actions.send(member.id, PeerMessage::Removed(view));
    }
    actions.push(Action::HangUp(member.id));
}
