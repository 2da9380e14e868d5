//! Changes of the members: how replicas join, are promoted and removed, and how the last of two
//! continues alone.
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
//!    ([`PeerMessage::Join`]). Before it asks, it loads the cluster's code: see `upgrades`.
//! 2. The leader connects to the address in the request. If the same replica answers there, the
//!    leader adds it as a learner. It gets a snapshot and the log, and does not count in quorums.
//! 3. The leader notes the end of its log as a goal for the learner. If the learner reaches it
//!    within 200 ms, the leader promotes it. Otherwise it sets the next goal.
//!
//! `-b` is the option of `concoord replica` that lists addresses to join through. `founding`
//! explains how replicas that all have the same list create their cluster.
//!
//! # Restarts and new addresses
//!
//! A durable replica stays a member when it stops, and may return at another address. All replicas
//! may do so at once, so they must find each other without the log:
//!
//! 1. The replica connects to the members in its view, and greets the addresses of `-b`.
//! 2. Hello and welcome contain the id and the address of their sender. Each side uses this address
//!    from then on ([`Base::latest`]). Votes count by id, so a wrong address can't split a quorum.
//! 3. The leader writes the new address to the log ([`Change::Update`]), for clients, DNS records
//!    and later restarts.
//!
//! # Removal
//!
//! The leader removes a member
//!
//! - that asks to leave or has diverged. A voter stays until a majority of the other voters is
//!   responsive;
//! - that an operator wants to remove. A voter stays unless a majority of the other voters has sent
//!   a message within two election timeouts;
//! - whose process is proven dead, unless it is durable;
//! - whose address now belongs to a new replica, which asks to join and answers there;
//! - that was silent for the dead timeout. Durable members are exempt, unless the leader was
//!   started with `--dead-timeout`. A silent voter is removed only if there are at least three
//!   voters, and a majority of them is responsive.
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
use concoord_protocol::message::{
    AdminRequest, AdminResponse, Answer, MemberSelector, PeerHello, Purpose, Welcome,
};
use concoord_protocol::version::Version;
use concoord_protocol::view::{Cause, Change, Member, Process, ReplicaId, Role, View};
use tracing::Level;

use self::admin::{AdminRequests, OpenRequest, RequestProgress};
use self::changes::Changes;
use self::notices::Notices;
use self::persisted_views::PersistedViews;
use crate::error::FatalError;
use crate::peer::PeerMessage;
use crate::replica::base::{Base, Phase};
use crate::replica::events::{Action, Contact, StopReason};
use crate::replica::peers::contacts::{Contacts, PeerProblem};
use crate::replica::peers::founding::{self, Founding};
use crate::replica::peers::welcome::{self, HelloFacts};
use crate::replica::readiness::NotReady;
use crate::replica::witness;

/// Ticks between two requests to join or to leave.
const REQUEST_TICKS: u64 = 10;

#[derive(Default)]
pub(crate) struct Membership {
    changes: Changes,
    admin: AdminRequests,
    contacts: Contacts,
    founding: Founding,
    persisted_views: PersistedViews,
    notices: Notices,
    /// When this witness last reported that it leads.
    last_witness_reminder: Option<Duration>,
}

/// The decision to continue alone.
#[derive(Debug)]
pub(crate) struct Solo {
    pub(crate) cause: Cause,
    /// The reason, for operators.
    pub(crate) text: String,
}

impl Membership {
    /// `bootstrap` contains the addresses of `-b`.
    pub(crate) fn new(bootstrap: Vec<Address>) -> Self {
        Self { contacts: Contacts::new(bootstrap), ..Self::default() }
    }

    /// Returns the addresses that the server must keep a connection to.
    pub(crate) fn contacts(&self, base: &Base) -> Vec<Contact> {
        // The leader adds a replica once it answers at its address. A stream to this address may
        // be open already, because a former member had it, and brings no new answer. So greet the
        // replica as well.
        let to_greet = self.admin.invited().chain(self.changes.unreached());
        let removed = self.persisted_views.unpersisted_removals();
        self.contacts.list(to_greet, self.changes.joining().chain(removed), base)
    }

    pub(crate) fn hello(purpose: Purpose, base: &Base) -> PeerHello {
        welcome::hello(purpose, base)
    }

    /// Answers the hello of a peer.
    pub(crate) fn answer_peer_hello(
        &mut self,
        hello: &PeerHello,
        not_ready: Option<NotReady>,
        base: &mut Base,
    ) -> Welcome {
        let PeerHello { member, view_id, .. } = hello;
        self.founding.record_versions(member, base);
        if founding::must_abandon(hello, base) {
            base.restart(Vec::new(), "another replica founds the cluster".into());
            return Welcome::NotYet(NotReady::Founding.to_string());
        }
        let is_removal_unpersisted =
            self.persisted_views.unpersisted_removals().any(|removed| removed.id == member.id);
        let facts =
            HelloFacts { joins: self.contacts.cluster(), is_removal_unpersisted, not_ready };
        let welcome = welcome::check_hello(hello, facts, base);
        match &welcome {
            Welcome::Peer { .. } => {
                self.record_handshake(member, base);
                if base.phase() == Phase::Joining
                    && let Some(view_id) = view_id
                    // A greeting does not prove that this replica can reach the creator of a
                    // provisional cluster. So the replica stays free to join another one.
                    && (hello.purpose != Purpose::Greet || view_id.creator.is_none())
                {
                    self.contacts.add_unchecked(member.id, *view_id);
                    // Refuse other clusters from now on: their logs must not mix.
                    self.contacts.set_joined_view(*view_id);
                }
                if self.must_connect_back(hello, base) && self.contacts.add_outsider(member.clone())
                {
                    base.actions.push(Action::Contacts);
                }
            }
            Welcome::Refused(reason) => {
                if self.contacts.logs_problem(
                    &member.address,
                    PeerProblem::Refused,
                    reason,
                    base.now(),
                ) {
                    let text = format!("refused {}: {reason}", member.address);
                    base.note(welcome::refusal_level(*view_id, base), text);
                }
            }
            // A cluster greets this replica, since a removed member had its address.
            Welcome::NotYet(_) if welcome::follows_greeting(hello, base) => {
                let address = &member.address;
                base.restart(
                    vec![address.clone()],
                    format!(
                        "{address} greets this replica as a former member; joining its cluster"
                    ),
                );
            }
            Welcome::NotYet(_)
            | Welcome::Denied(_)
            | Welcome::Empty { .. }
            | Welcome::AwaitsCluster
            | Welcome::Unsupported(_)
            | Welcome::Client { .. }
            | Welcome::Removed(_) => {}
        }
        welcome
    }

    /// Whether this replica must connect to a peer outside of its view. It must while it joins. It
    /// must also if the peer has a later view: only that peer may be able to bring it up to date,
    /// or tell it that it was removed.
    fn must_connect_back(&self, hello: &PeerHello, base: &Base) -> bool {
        if !self.contacts.has_room() {
            return false;
        }
        let Some(view) = base.joined_view() else {
            return base.phase() == Phase::Joining && hello.purpose == Purpose::Stream;
        };
        hello.view_id.is_some_and(|theirs| theirs.is_ahead_of(&view.id()))
            && view.member(hello.member.id).is_none()
    }

    /// A replica has answered our hello.
    pub(crate) fn handle_welcome(
        &mut self,
        address: &Address,
        welcome: Welcome,
        is_diverged: bool,
        base: &mut Base,
    ) {
        base.not_refused(address);
        self.founding.record(address, &welcome, base);
        self.admin.invitation_answered(address, &welcome);
        if let Welcome::Peer { member, .. } = &welcome
            && self.changes.reached(address, member.id)
        {
            base.actions.push(Action::Contacts);
            self.propose_change(base);
        }
        if !matches!(welcome, Welcome::NotYet(_)) {
            self.warn_if_unreached(address, "another replica answers there", base);
        }
        let was_greeted = self.contacts.greeted(address);
        if was_greeted {
            base.actions.push(Action::Contacts);
        }
        let is_joining = base.phase() == Phase::Joining;
        match welcome {
            Welcome::Peer { member, view, .. } => {
                self.record_handshake(&member, base);
                if is_joining {
                    self.join_through(address, member, view.as_ref(), base);
                } else if let Some(view) = view {
                    self.contact_later_members(member, &view, base);
                }
            }
            Welcome::Removed(view) if !is_joining => {
                self.handle_own_removal(&view, is_diverged, base);
            }
            Welcome::Unsupported(version) => {
                if let Err(error) = base.config().member.versions.check(version) {
                    base.stop(Err(error.into()));
                }
            }
            // A refusal means that `-b` is wrong if this replica is joining or is the only member.
            // Any other member continues, since its cluster needs its vote: a replica of another
            // cluster may have taken the address of one member.
            Welcome::Refused(reason)
                if was_greeted && base.view().members.len() == 1
                    || is_joining && self.contacts.is_bootstrap(address) =>
            {
                base.stop(Err(FatalError::Refused(address.clone(), reason.into())));
            }
            Welcome::Refused(reason) => {
                if self.contacts.logs_problem(address, PeerProblem::Refuses, &reason, base.now()) {
                    base.note(Level::WARN, format!("{address} refuses this replica: {reason}"));
                }
            }
            // The key file may still get the right key.
            Welcome::NotYet(reason) | Welcome::Denied(reason) => {
                base.note(Level::DEBUG, format!("{address}: {reason}"));
            }
            Welcome::Removed(_)
            | Welcome::Client { .. }
            | Welcome::Empty { .. }
            | Welcome::AwaitsCluster => {}
        }
    }

    /// Whether a welcome comes from the cluster that this replica joins.
    pub(crate) fn is_from_joined_cluster(&self, welcome: &Welcome) -> bool {
        let Welcome::Peer { view: Some(view), .. } = welcome else { return false };
        self.contacts.cluster().is_some_and(|joins| joins.cluster == view.cluster)
    }

    /// The peer at that address has accepted this joining replica.
    fn join_through(
        &mut self,
        address: &Address,
        peer: Member,
        view: Option<&View>,
        base: &mut Base,
    ) {
        if let Some(view) = view {
            let joins = self.contacts.cluster();
            if welcome::joins_other_cluster(joins, &view.id()).is_none() {
                self.contacts.set_joined_view(view.id());
            } else if view.is_provisional() {
                return;
            } else if joins.is_some_and(|joins| joins.creator.is_some()) {
                return base.restart(
                    view.addresses(),
                    "another cluster is established; joining it".into(),
                );
            } else {
                return base.stop(Err(FatalError::OtherCluster(address.clone())));
            }
        }
        // The server must open a stream, if the peer advertises another address.
        if self.contacts.add_outsider(peer) {
            base.actions.push(Action::Contacts);
        }
    }

    /// A peer has accepted this member. If its view is a later one, greets the addresses in it: the
    /// leader may be among them, and may not know where this replica is.
    fn contact_later_members(&mut self, peer: Member, theirs: &View, base: &mut Base) {
        if !theirs.id().is_ahead_of(&base.view().id()) {
            return;
        }
        if base.view().member(peer.id).is_none() && self.contacts.has_room() {
            self.contacts.add_outsider(peer);
        }
        let unknown = theirs
            .members
            .iter()
            .map(|(member, _)| member)
            .filter(|member| base.liveness.announced(member.id).is_none());
        self.contacts.discover(unknown.map(|member| member.address.clone()));
        base.actions.push(Action::Contacts);
    }

    /// A connection to that address has failed. `refused`: the host answered that nothing listens
    /// there.
    pub(crate) fn connection_failed(&mut self, address: &Address, refused: bool, base: &mut Base) {
        self.admin.invitation_failed(address, refused);
        self.warn_if_unreached(address, "this replica can't connect to it there", base);
    }

    /// Logs the reason if a replica asks to join at that address and has not answered there.
    fn warn_if_unreached(&mut self, address: &Address, reason: &str, base: &mut Base) {
        if self.changes.unreached().any(|unreached| unreached == *address)
            && self.contacts.logs_problem(address, PeerProblem::Unreachable, reason, base.now())
        {
            let text = format!(
                "a replica asks to join as {address}, but {reason}: check its -a or --advertise, \
                 and the firewall"
            );
            base.note(Level::WARN, text);
        }
    }

    /// The names in `-b` were resolved. A joining replica asks these addresses. A member greets
    /// those that are not in its view once: the members may have moved or been replaced.
    pub(crate) fn handle_found_addresses(&mut self, addresses: Vec<Address>, base: &mut Base) {
        let me = base.config().member.address.clone();
        let addresses = addresses.into_iter().filter(|address| *address != me);
        if base.phase() == Phase::Joining {
            self.contacts.add_bootstrap(addresses);
        } else if let Some(view) = base.joined_view() {
            self.contacts.discover(addresses.filter(|address| !view.has_member_at(address)));
        }
        base.actions.push(Action::Contacts);
    }

    /// The stream to that peer is open.
    pub(crate) fn peer_reached(&self, id: ReplicaId, base: &mut Base) {
        self.persisted_views.report(Some(id), base);
        if base.phase() == Phase::Joining {
            base.send(id, PeerMessage::Join(base.config().member.clone()));
        }
    }

    /// A restarted replica greets the addresses of `-b` once: all members that it knows may have
    /// moved or been replaced.
    pub(crate) fn restarted(&mut self, base: &Base) {
        let config = base.config();
        self.contacts.greet(config.bootstrap.iter().chain(&config.founders).cloned());
    }

    /// Whether this joining replica must create a provisional cluster now.
    pub(crate) fn must_create_cluster(&self, base: &Base) -> bool {
        founding::is_empty_founder(self.contacts.cluster(), base) && self.founding.must_create(base)
    }

    /// Returns the version for a cluster that this founder creates. A founder that has announced
    /// none may run an older release.
    pub(crate) fn founding_version(&self, base: &Base) -> Version {
        self.founding.common_version(base).unwrap_or_else(|| base.config().member.versions.min)
    }

    /// Performs the periodic work of a member or of a replica that joins.
    pub(crate) fn tick(&mut self, not_ready: Option<NotReady>, base: &mut Base) {
        if base.phase() == Phase::Joining {
            if base.clock.is_every(REQUEST_TICKS) {
                // The leader keeps only requests that are repeated.
                for id in self.contacts.outsiders().collect::<Vec<_>>() {
                    base.send(id, PeerMessage::Join(base.config().member.clone()));
                }
            }
            if !base.config().founders.is_empty() {
                self.founding.tick(self.contacts.cluster(), base);
            }
            return;
        }
        self.notices.tick(base);
        if base.has_serving_leader() {
            base.liveness.set_leader_contact(base.now());
        }
        if base.clock.is_every(REQUEST_TICKS) {
            if matches!(base.phase(), Phase::Leaving { .. }) {
                self.request_leave(base);
            }
            self.check_admin_requests(not_ready, base);
        }
        witness::transfer_leadership(&mut self.last_witness_reminder, base);
    }

    /// A replica asks to become a member. Only the leader can add it.
    pub(crate) fn handle_join_request(&mut self, member: Member, base: &mut Base) {
        if base.joined_view().is_some_and(|view| member.versions.check(view.version).is_err()) {
            // The version was raised after its handshake. The next handshake refuses it.
            base.actions.push(Action::HangUp(member.id));
        } else if base.is_serving_leader() {
            let address = member.address.clone();
            if self.changes.join(member, base.now()) {
                // The server must connect to it.
                base.actions.push(Action::Contacts);
            }
            if address == base.config().member.address {
                self.warn_if_unreached(&address, "that is the address of the leader", base);
            }
            self.propose_change(base);
        } else if base.joined_view().is_some()
            && let Some(leader) = base.serving_leader()
        {
            base.send(leader, PeerMessage::Join(member));
        }
    }

    pub(crate) fn handle_leave_request(&mut self, id: ReplicaId, base: &mut Base) {
        self.changes.leave(id);
        self.propose_change(base);
    }

    /// Asks the leader to remove this replica. A leader transfers leadership first. A durable
    /// replica that was asked to stop stays a member.
    pub(crate) fn request_leave(&self, base: &mut Base) {
        if base.is_serving_leader() {
            self.transfer_leadership("this replica leaves", base);
        } else if base.config().member.durable && base.phase() == (Phase::Leaving { rejoin: None })
        {
            base.stop(Ok(StopReason::Stopped));
        } else if let Some(leader) = base.serving_leader() {
            base.send(leader, PeerMessage::Leave);
        }
    }

    /// Transfers leadership to the best other voter with objects, if there is one: a healthy one
    /// that has most of the log. A leaving voter is not eligible: two leaving replicas would
    /// transfer leadership to each other for ever.
    pub(crate) fn transfer_leadership(&self, reason: &str, base: &mut Base) {
        let others = base.view().voters_with_objects().filter(|other| other.id != base.id());
        let candidates = others.filter(|other| !self.changes.is_leaving(other.id));
        let target = candidates.max_by_key(|Member { id, .. }| {
            let health = Reverse(base.problem_of(*id));
            (base.is_reachable(*id), health, base.consensus.matched(*id))
        });
        if let Some(Member { id, address, .. }) = target.cloned() {
            base.note(Level::INFO, format!("{reason}: transferring leadership to {address}"));
            base.consensus.transfer(id);
        }
    }

    /// Drops requests that are no longer repeated.
    fn expire_requests(&mut self, base: &mut Base) {
        if self.changes.expire_requests(base.now()) {
            // The server may still try to connect to the replica.
            base.actions.push(Action::Contacts);
        }
    }

    /// Proposes the next change of the members, if this replica leads and one is due.
    pub(crate) fn propose_change(&mut self, base: &mut Base) {
        self.expire_requests(base);
        if base.is_established_serving_leader()
            && !base.consensus.is_changing()
            && let Some(change) = self.changes.next(base)
        {
            base.consensus.propose_change(&change);
        }
    }

    /// Whether a quorum needs a voter that is leaving.
    pub(crate) fn is_leaving_voter_needed(&self, base: &Base) -> bool {
        self.changes.is_leaving_voter_needed(base)
    }

    /// This replica has become the leader, or was paused.
    pub(crate) fn reset(&mut self) {
        self.changes.reset();
    }

    /// Applies a change of the members to the view.
    ///
    /// A replica that applies its own removal stays until another member confirms it, by a message
    /// or when it connects. With two voters the other one may still need its vote, or its copy of
    /// the log, to commit the removal.
    pub(crate) fn apply_change(&mut self, change: Change, base: &mut Base) {
        let removed = match &change {
            Change::Remove { id, .. } => base.view().member(*id).cloned(),
            Change::Add(_) | Change::Promote(_) | Change::Update(_) | Change::RaiseVersion(_) => {
                None
            }
        };
        notices::note_change(&change, base);
        base.machine.apply_change(change);
        if let Some(member) = removed {
            // Its earlier requests are obsolete.
            self.changes.forget(member.id);
            self.contacts.remove_outsider(member.id);
            if let Some(member) = self.persisted_views.record_removal(member, base) {
                part_from_removed(&member, base);
            }
        }
    }

    /// The disk has confirmed all writes up to that number.
    pub(crate) fn persisted(&mut self, number: u64, base: &mut Base) {
        for member in self.persisted_views.persisted(number, base) {
            part_from_removed(&member, base);
            base.actions.push(Action::Contacts);
        }
    }

    /// Another replica reports the view that it has persisted.
    pub(crate) fn handle_persisted_view(&mut self, from: ReplicaId, view: (u64, u64)) {
        self.persisted_views.handle_report(from, view);
    }

    /// The view has changed. `has_joined`: this replica has just become a member.
    pub(crate) fn view_changed(&mut self, has_joined: bool, base: &mut Base) {
        if has_joined {
            // Close the streams that were accepted while this replica had no view, if it would
            // refuse them now.
            for (id, at) in self.contacts.take_unchecked() {
                if welcome::is_left_behind(base.view(), id, &at) {
                    base.actions.push(Action::HangUp(id));
                }
            }
        }
        let Base { liveness, machine, .. } = base;
        let view = &machine.state().view;
        liveness.retain_processes(|id| {
            view.member(*id).is_some()
                || self.contacts.is_outsider(*id)
                || self.changes.is_joining(*id)
        });
        // A durable member may have been restarted since it joined, so the process in the view may
        // be an old one.
        let in_memory = view.members.iter().filter(|(member, _)| !member.durable);
        for member in in_memory.map(|(member, _)| member.clone()).collect::<Vec<_>>() {
            self.record_process(&member, base);
        }
        self.contacts.drop_members(base.view());
        self.persisted_views.view_changed(base);
    }

    /// This replica continues alone. Forgets the join requests of the last members.
    pub(crate) fn went_solo(&mut self, base: &Base) {
        self.changes.went_solo(base.view());
    }

    /// This replica has installed a snapshot, so it no longer needs the replicas that it asked to
    /// join through.
    pub(crate) fn snapshot_installed(&mut self) {
        self.contacts.clear_outsiders();
    }

    /// Records what a peer has said about itself in its hello or welcome.
    fn record_handshake(&mut self, peer: &Member, base: &mut Base) {
        let known = base.view().member(peer.id).map(|member| base.latest(member));
        if known.is_some_and(|known| known.address != peer.address) {
            base.actions.push(Action::Contacts);
        }
        base.liveness.announce(peer.clone(), &base.machine.state().view);
        self.record_process(peer, base);
    }

    /// Records the process that speaks for that replica, and watches it.
    fn record_process(&mut self, member: &Member, base: &mut Base) {
        if member.id == base.id() {
            return;
        }
        // Without a process to watch, the member is never proven dead in this way.
        let process = member.process.clone().unwrap_or_default();
        if base.liveness.add_process(member.id, &process) {
            self.changes.returned(member.id);
            if process != Process::default() {
                base.actions.push(Action::Watch(member.id, process));
            }
        }
    }

    /// Another replica reports that this one is no longer a member.
    pub(crate) fn handle_own_removal(&mut self, view: &View, is_diverged: bool, base: &mut Base) {
        let me = base.id();
        let own = base.view();
        if own.is_provisional() && view.cluster != own.cluster {
            return base
                .restart(view.addresses(), "another cluster is established; joining it".into());
        }
        // Ignore an earlier view, and that of another fork. An equal one may confirm the removal.
        if view.cluster != own.cluster
            || own.id().is_ahead_of(&view.id())
            || own.id().is_fork_of(&view.id())
        {
            return;
        }
        // A later recovery epoch counts even if this replica is a member in it under its old id:
        // its log may contain entries that were never committed.
        if view.member(me).is_some() && view.recovery_epoch == own.recovery_epoch {
            return;
        }
        for (connection, name) in self.admin.end(&AdminRequest::Remove(MemberSelector::Id(me))) {
            report(connection, AdminResponse::Done(format!("{name} is removed")), base);
        }
        if base.phase() == (Phase::Leaving { rejoin: None }) {
            return base.stop(Ok(StopReason::Left));
        }
        if view.dismissed.contains(&me) {
            base.note(Level::WARN, StopReason::Dismissed.to_string());
            return base.stop(Ok(StopReason::Dismissed));
        }
        let mut reason = match base.phase() {
            Phase::Leaving { rejoin: Some(reason) } => reason.to_string(),
            Phase::Joined if is_diverged => {
                "its objects diverged; it joins again to install the state of the other replicas"
                    .into()
            }
            Phase::AwaitingGreeting { .. }
            | Phase::Joining
            | Phase::Joined
            | Phase::Leaving { rejoin: None }
            | Phase::Stopped => "the others have removed this replica; joining again".into(),
        };
        let delay = changes::rejoin_delay(view.divergences(&base.config().member.address));
        if is_diverged && !delay.is_zero() {
            reason += &format!("; the leader adds it after {} s", delay.as_secs());
        }
        // A provisional cluster may never be established. So a founder restarts with its `-b` list,
        // not with the addresses of that cluster.
        base.restart(if view.is_provisional() { Vec::new() } else { view.addresses() }, reason);
    }

    /// Decides whether to continue alone: the only other voter is proven dead, and this replica has
    /// all committed entries.
    pub(crate) fn decide_solo(&self, is_diverged: bool, base: &Base) -> Option<Solo> {
        let view = base.view();
        // With more voters the log can remove the dead one.
        let mut others = view.voters().filter(|voter| voter.id != base.id());
        let other = others.next()?;
        if others.next().is_some() || view.role(base.id()) != Some(Role::Voter) {
            return None;
        }
        if !base.liveness.is_dead(other.id) || base.consensus.is_going_solo() {
            return None;
        }
        // A durable replica may come back with the right objects.
        if is_diverged && other.durable {
            return None;
        }
        // A witness has no objects, and may have deleted entries that no other replica has.
        if base.is_witness() {
            return None;
        }
        // The other voter may have continued alone before this replica started.
        if !base.liveness.has_met(other.id) {
            return None;
        }
        if base.consensus.may_lack_committed_entries() {
            return None;
        }
        // Restarted with an older view, the other voter could form a quorum with a removed replica.
        if !self.persisted_views.has_persisted(other.id, view) {
            return None;
        }
        Some(Solo {
            cause: Cause::Proven,
            text: format!("the replica at {} is dead; this one continues alone", other.address),
        })
    }

    /// Processes a request of an operator. Returns the decision if it makes this replica continue
    /// alone.
    pub(crate) fn handle_admin_request(
        &mut self,
        connection: ConnectionId,
        request: &AdminRequest,
        not_ready: Option<NotReady>,
        base: &mut Base,
    ) -> Option<Solo> {
        match self.open_request(connection, request, not_ready.as_ref(), base) {
            Ok((open, solo)) => {
                self.admin.add(connection, open);
                // The server must connect to a replica that is to be added.
                base.actions.push(Action::Contacts);
                if solo.is_none() {
                    self.check_admin_requests(not_ready, base);
                }
                solo
            }
            Err(response) => {
                report(connection, response, base);
                None
            }
        }
    }

    /// Starts a request of an operator. Returns the response if it ends at once.
    fn open_request(
        &self,
        connection: ConnectionId,
        request: &AdminRequest,
        not_ready: Option<&NotReady>,
        base: &mut Base,
    ) -> Result<(OpenRequest, Option<Solo>), AdminResponse> {
        self.admin.check_limits(connection)?;
        let open = OpenRequest::new(request, base)?;
        let solo = match request {
            AdminRequest::ForceSolo => Some(force_solo(not_ready, base)?),
            AdminRequest::Add(_) | AdminRequest::Remove(_) | AdminRequest::Promote(_) => None,
        };
        Ok((open, solo))
    }

    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        self.admin.disconnected(connection);
    }

    /// Checks the progress of all requests of operators, and reports changes to them.
    pub(crate) fn check_admin_requests(&mut self, not_ready: Option<NotReady>, base: &mut Base) {
        self.expire_requests(base);
        let Self { admin, changes, .. } = self;
        let responses = admin.check(|open| match open.progress(not_ready.as_ref(), base) {
            RequestProgress::Respond(response) => response,
            RequestProgress::AskLeader => ask_leader(open, changes, base),
        });
        for (connection, response) in responses {
            if !matches!(response, AdminResponse::Waiting(_)) {
                base.actions.push(Action::Contacts);
            }
            report(connection, response, base);
        }
        // A leader does not propose its own removal. The next one does.
        let removes_leader = AdminRequest::Remove(MemberSelector::Id(base.id()));
        if base.is_established_serving_leader() && self.changes.is_requested(&removes_leader) {
            self.transfer_leadership("an operator removes this replica", base);
        }
    }

    /// Another replica forwards a request to this leader.
    pub(crate) fn handle_forwarded_request(
        &mut self,
        from: ReplicaId,
        request: AdminRequest,
        base: &mut Base,
    ) {
        if base.view().member(from).is_none() || !base.is_established_serving_leader() {
            return;
        }
        match self.changes.objection(&request, base) {
            // The other replica tells its operator.
            Some(reason) => base.send(from, PeerMessage::AdminRefused(request, reason.to_string())),
            None => {
                base.consensus.followers_wait();
                self.changes.request(request, base.now());
                self.propose_change(base);
            }
        }
    }

    /// The leader refuses a request.
    pub(crate) fn handle_refused_request(
        &mut self,
        request: &AdminRequest,
        reason: &str,
        base: &mut Base,
    ) {
        for (connection, _) in self.admin.end(request) {
            report(connection, AdminResponse::Refused(reason.to_owned()), base);
        }
    }
}

fn report(connection: ConnectionId, response: AdminResponse, base: &mut Base) {
    base.answer(connection, Answer::Admin(response));
}

/// Passes the request of an operator to the leader, which may be this replica.
fn ask_leader(open: &mut OpenRequest, changes: &mut Changes, base: &mut Base) -> AdminResponse {
    if base.is_established_serving_leader() {
        if let Some(reason) = changes.objection(&open.request, base) {
            return AdminResponse::Refused(reason.to_string());
        }
        open.may_take_effect = true;
        changes.request(open.request.clone(), base.now());
    } else if let Some(leader) = base.serving_leader() {
        open.may_take_effect = true;
        base.send(leader, PeerMessage::Admin(open.request.clone()));
    }
    AdminResponse::Waiting("waiting for the leader".into())
}

/// Ends the connection to a removed replica. The leader first tells it that it was removed, so that it
/// deletes its state. The removal must be persisted here: if there were two voters, no other replica
/// knows of it.
fn part_from_removed(member: &Member, base: &mut Base) {
    if member.id == base.id() {
        return;
    }
    if base.is_serving_leader() {
        let view = base.view().clone();
        base.send(member.id, PeerMessage::Removed(view));
    }
    base.actions.push(Action::HangUp(member.id));
}

/// Decides whether to continue alone at the request of an operator, even if the others have
/// committed entries without this replica. Returns the response if this is not possible.
fn force_solo(not_ready: Option<&NotReady>, base: &mut Base) -> Result<Solo, AdminResponse> {
    let address = base.config().member.address.clone();
    if base.phase() != Phase::Joined {
        return Err(admin::not_now(not_ready));
    }
    if base.is_witness() {
        let text = format!("{address} is a witness and has no objects: choose another replica");
        return Err(AdminResponse::Refused(text));
    }
    if base.consensus.is_going_solo() {
        let text = "it is about to continue alone: try again in a moment";
        return Err(AdminResponse::NotNow(text.into()));
    }
    // A removed replica may have a view that consists of one other member.
    if base.view().members.len() == 1 && base.view().member(base.id()).is_some() {
        return Err(AdminResponse::Refused(format!("{address} is alone already")));
    }
    if base.has_serving_leader()
        && let Some(leader) = base.serving_leader().and_then(|id| base.view().member(id))
    {
        let text = format!("there is a leader, {}: force-solo is not needed", leader.address);
        return Err(AdminResponse::Refused(text));
    }
    // The others may still elect a leader.
    let since = base.liveness.last_leader_contact().max(base.clock.started().unwrap_or_default());
    if since + 3 * base.config().election_timeout > base.now() {
        let text = "it lost its leader a moment ago: try again in a few seconds";
        return Err(AdminResponse::NotNow(text.into()));
    }
    // Uncommitted changes would give other members a vote again.
    if !base.consensus.drop_uncommitted_changes() {
        let text = "it has not applied all committed entries yet: try again in a moment";
        return Err(AdminResponse::NotNow(text.into()));
    }
    let text = admin::describe_forced_solo(base, base.view().recovery_epoch + 1);
    Ok(Solo { cause: Cause::Forced, text })
}
