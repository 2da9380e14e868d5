//! The connections to other replicas: whom a replica connects to, and whom it accepts.
//!
//! - `contacts` lists the addresses that the server keeps a connection to.
//! - `welcome` decides how to answer the hello of a peer.
//! - `founding` explains when a replica without data may create a cluster.
//! - `joining` makes a new replica load the cluster's code before it asks to join.
//! - `old_versions::peers` keeps a replica away from replicas of release 2.x.
//!
//! `-b` is the option of `concoord replica` that lists addresses to join through.
//!
//! # Restarts and new addresses
//!
//! A durable replica stays a member when it stops, and may return at another address. All replicas
//! may do so at once, so they must find each other without the log:
//!
//! 1. The replica connects to the members in its view, and greets the addresses of `-b`.
//! 2. Hello and welcome contain the id and the address of their sender. Each side uses this address
//!    from then on ([`Facts::latest`]). Votes count by id, so a wrong address can't split a quorum.
//! 3. The leader writes the new address to the log ([`Change::Update`](concoord_protocol::view::Change::Update)), for clients, DNS records
//!    and later restarts.

mod contacts;
mod founding;
mod joining;
mod welcome;

use std::sync::Arc;

use concoord_protocol::address::Address;
use concoord_protocol::code::Code;
use concoord_protocol::message::{PeerHello, Purpose, Welcome};
use concoord_protocol::version::Version;
use concoord_protocol::view::{ClusterId, Member, ReplicaId, View};
use tracing::Level;

use self::contacts::Contacts;
use self::founding::Founding;
pub(crate) use self::joining::JoiningCode;
use crate::error::FatalError;
use crate::old_versions::peers::older_peers::{self, OlderPeers};
use crate::peer::PeerMessage;
use crate::replica::base::{Actions, Exit, Facts, Phase};
use crate::replica::events::{Action, Config, Contact, Rejoin};
use crate::replica::peer_problems::{LoggedProblems, PeerProblem};
use crate::replica::readiness::{NotReady, list};

/// Ticks between two requests to join.
const JOIN_TICKS: u64 = 10;

/// Ticks between two log lines that say whom a replica without a cluster waits for.
const REMINDER_TICKS: u64 = 500;

/// The tick of the first such line.
const FIRST_REMINDER_TICK: u64 = 50;

#[derive(Default)]
pub(crate) struct Peers {
    contacts: Contacts,
    founding: Founding,
    code: JoiningCode,
    older_peers: OlderPeers,
    problems: LoggedProblems,
    /// The contacts that the server has.
    reported: Vec<Contact>,
    /// Whether this turn may change the contacts. Listing them takes too long to do it for each call.
    must_check_contacts: bool,
    ticks: u64,
}

impl Peers {
    /// `bootstrap` contains the addresses of `-b`.
    pub(crate) fn new(bootstrap: Vec<Address>) -> Self {
        Self { contacts: Contacts::new(bootstrap), must_check_contacts: true, ..Self::default() }
    }

    /// Returns the addresses that the server must keep a connection to. They include addresses
    /// `to_greet`, and streams to some replicas that are not members.
    pub(crate) fn contacts<'a>(
        &self,
        to_greet: impl Iterator<Item = Address>,
        non_members: impl Iterator<Item = &'a Member>,
        facts: Facts<'_>,
    ) -> Vec<Contact> {
        self.contacts.list(to_greet, non_members, facts)
    }

    /// Requests a check of the contacts at the end of this turn.
    pub(crate) const fn contacts_may_change(&mut self) {
        self.must_check_contacts = true;
    }

    /// Returns whether the contacts may have changed since the last call.
    pub(crate) fn take_may_have_changed(&mut self) -> bool {
        std::mem::take(&mut self.must_check_contacts)
    }

    /// Tells the server the contacts, if they differ from those that it has.
    pub(crate) fn report_contacts(&mut self, contacts: Vec<Contact>, actions: &mut Actions) {
        if contacts != self.reported {
            self.reported.clone_from(&contacts);
            actions.push(Action::Contacts(contacts));
        }
    }

    pub(crate) fn hello(purpose: Purpose, facts: Facts<'_>) -> PeerHello {
        welcome::hello(purpose, facts)
    }

    /// Answers the hello of a peer. `is_removal_unpersisted`: the peer was removed, and must not
    /// learn of that yet.
    pub(crate) fn answer_hello(
        &mut self,
        hello: &PeerHello,
        is_removal_unpersisted: bool,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> (Welcome, Option<Exit>) {
        let PeerHello { member, view_id, .. } = hello;
        let address = &member.address;
        let is_claimed = founding::is_claimed(hello, facts);
        if older_peers::is_too_old(member, facts) {
            self.warn_of_older_peer(address, facts, actions);
            let error = (self.older_peers.check_hello(hello, facts))
                .or_else(|| is_claimed.then(|| FatalError::OlderPeer(address.clone())));
            return (
                Welcome::Refused(older_peers::refusal(address)),
                error.map(|it| Exit::Stop(Err(it))),
            );
        }
        if is_claimed && hello.class != facts.machine.default_class() {
            let exit = Exit::Stop(Err(FatalError::AddressOfOtherCluster(address.clone())));
            return (Welcome::NotYet(NotReady::Starting.to_string()), Some(exit));
        }
        self.founding.record_versions(member, facts);
        if founding::must_abandon(hello, facts) {
            let exit =
                Exit::Restart(Rejoin::default(), "another replica founds the cluster".into());
            return (Welcome::NotYet(NotReady::Founding.to_string()), Some(exit));
        }
        let joins = self.contacts.cluster();
        let mut welcome =
            welcome::check_hello(hello, joins, &self.founding, is_removal_unpersisted, facts);
        if matches!(welcome, Welcome::Peer { .. }) && self.must_ask_bootstrap_first(hello, facts) {
            welcome = Welcome::NotYet("this replica first asks the addresses of -b".into());
        }
        match &welcome {
            Welcome::Peer { .. } => self.accepted(hello, facts),
            Welcome::Refused(reason) => {
                if self.problems.is_due(address, PeerProblem::Refused, reason, facts.now()) {
                    let text = format!("refused {address}: {reason}");
                    actions.note(welcome::refusal_level(*view_id, facts), text);
                }
            }
            // A cluster greets this replica, since a removed member had its address.
            Welcome::NotYet(_) if welcome::follows_greeting(hello, &self.founding, facts) => {
                let reason = format!(
                    "{address} greets this replica as a former member; joining its cluster"
                );
                let cluster = view_id.map(|theirs| theirs.cluster);
                let rejoin = Rejoin { addresses: vec![address.clone()], cluster };
                return (welcome, Some(Exit::Restart(rejoin, reason)));
            }
            Welcome::NotYet(_)
            | Welcome::Denied(_)
            | Welcome::Empty { .. }
            | Welcome::AwaitsCluster
            | Welcome::Unsupported(_)
            | Welcome::Client { .. }
            | Welcome::Removed(_) => {}
        }
        (welcome, None)
    }

    fn warn_of_older_peer(&mut self, address: &Address, facts: Facts<'_>, actions: &mut Actions) {
        let text = older_peers::refusal(address);
        if self.problems.is_due(address, PeerProblem::Refused, &text, facts.now()) {
            actions.note(Level::WARN, text);
        }
    }

    /// Whether this joining replica can't tell yet if the peer belongs to the cluster that it was given.
    /// A member of another cluster may have had its address.
    fn must_ask_bootstrap_first(&self, hello: &PeerHello, facts: Facts<'_>) -> bool {
        let is_given = |cluster| self.is_given(cluster, &hello.member.address, facts);
        facts.phase == Phase::Joining
            && self.contacts.cluster().is_none()
            && !hello.view_id.is_some_and(|theirs| is_given(theirs.cluster))
    }

    /// Whether this replica may join that cluster, which has a member at that address.
    fn is_given(&self, cluster: ClusterId, address: &Address, facts: Facts<'_>) -> bool {
        is_own_cluster(cluster, facts)
            || facts.config.rejoins.is_none() && self.contacts.is_bootstrap(address)
    }

    /// This replica has accepted that hello.
    fn accepted(&mut self, hello: &PeerHello, facts: Facts<'_>) {
        if facts.phase == Phase::Joining
            && let Some(view_id) = hello.view_id
            // A greeting does not prove that this replica can reach the creator of a
            // provisional cluster. So the replica stays free to join another one.
            && (hello.purpose != Purpose::Greet || view_id.creator.is_none())
        {
            self.contacts.add_unchecked(hello.member.id, view_id);
            // Refuse other clusters from now on: their logs must not mix.
            self.contacts.set_joined_view(view_id);
        }
        if self.must_connect_back(hello, facts) {
            self.contacts.add_outsider(hello.member.clone());
        }
        self.code.compare_default_class(hello, facts);
    }

    /// A replica has answered our hello.
    pub(crate) fn handle_welcome(
        &mut self,
        address: &Address,
        welcome: &Welcome,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<Exit> {
        if older_peers::is_welcome_too_old(welcome, facts) {
            self.warn_of_older_peer(address, facts, actions);
            let error = self.older_peers.check_welcome(address, facts);
            return error.map(|it| Exit::Stop(Err(it)));
        }
        self.older_peers.learn_version(welcome, facts);
        self.founding.record(address, welcome, facts);
        let was_greeted = self.contacts.greeted(address);
        let is_joining = facts.phase == Phase::Joining;
        match welcome {
            Welcome::Peer { view: Some(view), .. }
                if is_joining && self.is_stranger(address, view, facts) => {}
            Welcome::Peer { member, view, .. } if is_joining => {
                return self.join_through(address, member, view.as_ref());
            }
            Welcome::Peer { view: Some(view), .. }
                if matches!(facts.phase, Phase::AwaitingGreeting { .. }) =>
            {
                let reason = format!("its former cluster answers at {address}; joining it");
                let is_former = founding::is_former_cluster(view.cluster, facts);
                return is_former.then(|| Exit::Restart(Rejoin::through(view), reason));
            }
            Welcome::Peer { member, view: Some(view), .. } => {
                self.contact_later_members(member, view, facts);
            }
            Welcome::Unsupported(version) => {
                let error = facts.config.member.versions.check(*version).err()?;
                return Some(Exit::Stop(Err(error.into())));
            }
            // A refusal means that `-b` is wrong if this replica is joining or is the only member.
            // Any other member continues, since its cluster needs its vote: a replica of another
            // cluster may have taken the address of one member.
            Welcome::Refused(reason)
                if was_greeted && facts.view().members.len() == 1
                    || is_joining && self.contacts.is_bootstrap(address) =>
            {
                let error = FatalError::Refused(address.clone(), reason.as_str().into());
                return Some(Exit::Stop(Err(error)));
            }
            Welcome::Refused(reason) => {
                if self.problems.is_due(address, PeerProblem::Refuses, reason, facts.now()) {
                    actions.note(Level::WARN, format!("{address} refuses this replica: {reason}"));
                }
            }
            // The key file may still get the right key.
            Welcome::NotYet(reason) | Welcome::Denied(reason) => {
                actions.note(Level::DEBUG, format!("{address}: {reason}"));
            }
            Welcome::Peer { view: None, .. }
            | Welcome::Removed(_)
            | Welcome::Client { .. }
            | Welcome::Empty { .. }
            | Welcome::AwaitsCluster => {}
        }
        None
    }

    /// Whether another cluster answers where this joining replica has looked for its own.
    fn is_stranger(&self, address: &Address, theirs: &View, facts: Facts<'_>) -> bool {
        let is_joined = self.contacts.cluster().is_some_and(|it| it.cluster == theirs.cluster);
        let has_looked =
            facts.config.rejoins.is_some() || founding::is_former_member(address, facts);
        has_looked && !is_joined && !self.is_given(theirs.cluster, address, facts)
    }

    /// A connection to that address has failed. `is_refused`: nothing listens there.
    pub(crate) fn connection_failed(&mut self, to: &Address, is_refused: bool, facts: Facts<'_>) {
        self.founding.record_failure(to, is_refused, facts);
    }

    /// The peer at that address has accepted this joining replica.
    fn join_through(
        &mut self,
        address: &Address,
        peer: &Member,
        view: Option<&View>,
    ) -> Option<Exit> {
        if let Some(view) = view {
            let joins = self.contacts.cluster();
            if welcome::joins_other_cluster(joins, &view.id()).is_none() {
                self.contacts.set_joined_view(view.id());
            } else if view.is_provisional() {
                return None;
            } else if joins.is_some_and(|joins| joins.creator.is_some()) {
                let reason = "another cluster is established; joining it";
                return Some(Exit::Restart(Rejoin::through(view), reason.into()));
            } else {
                return Some(Exit::Stop(Err(FatalError::OtherCluster(address.clone()))));
            }
        }
        // The server must open a stream, if the peer advertises another address.
        self.contacts.add_outsider(peer.clone());
        None
    }

    /// Whether this replica must connect to a peer outside of its view. It must while it joins. It
    /// must also if the peer has a later view: only that peer may be able to bring it up to date,
    /// or tell it that it was removed.
    fn must_connect_back(&self, hello: &PeerHello, facts: Facts<'_>) -> bool {
        if !self.contacts.has_room() {
            return false;
        }
        let Some(view) = facts.joined_view() else {
            let may_ask = hello.purpose == Purpose::Stream
                || hello.view_id.is_some_and(|theirs| is_own_cluster(theirs.cluster, facts));
            return facts.phase == Phase::Joining && may_ask;
        };
        hello.view_id.is_some_and(|theirs| theirs.is_ahead_of(&view.id()))
            && view.member(hello.member.id).is_none()
    }

    /// A peer has accepted this member. If its view is a later one, greets the addresses in it: the
    /// leader may be among them, and may not know where this replica is.
    fn contact_later_members(&mut self, peer: &Member, theirs: &View, facts: Facts<'_>) {
        if !theirs.id().is_ahead_of(&facts.view().id()) {
            return;
        }
        if facts.view().member(peer.id).is_none() && self.contacts.has_room() {
            self.contacts.add_outsider(peer.clone());
        }
        let unknown = theirs
            .members
            .iter()
            .map(|(member, _)| member)
            .filter(|member| facts.liveness.announced(member.id).is_none());
        self.contacts.discover(unknown.map(|member| member.address.clone()));
    }

    /// The names in `-b` were resolved. A joining replica asks these addresses. A member greets
    /// those that are not in its view once: the members may have moved or been replaced.
    pub(crate) fn handle_found_addresses(&mut self, addresses: Vec<Address>, facts: Facts<'_>) {
        let me = facts.config.member.address.clone();
        let addresses = addresses.into_iter().filter(|address| *address != me);
        if facts.phase == Phase::Joining {
            self.contacts.add_bootstrap(addresses);
        } else if let Some(view) = facts.joined_view() {
            self.contacts.discover(addresses.filter(|address| !view.has_member_at(address)));
        }
    }

    /// A restarted replica greets the addresses of `-b` once: all members that it knows may have
    /// moved or been replaced.
    pub(crate) fn restarted(&mut self, config: &Config) {
        self.contacts.greet(config.bootstrap.iter().chain(&config.founders).cloned());
    }

    /// Whether this joining replica must create a provisional cluster now.
    pub(crate) fn must_create_cluster(&self, facts: Facts<'_>) -> bool {
        founding::is_free_founder(self.contacts.cluster(), facts)
            && self.founding.must_create(facts)
    }

    /// Whether no replica that this one has noted as a member can still have the cluster's data.
    pub(crate) fn are_former_members_gone(&self, facts: Facts<'_>) -> bool {
        self.founding.are_former_members_gone(facts)
    }

    /// Returns the version for a cluster that this founder creates.
    pub(crate) fn founding_version(&self, facts: Facts<'_>) -> Version {
        self.founding.common_version(facts)
    }

    /// Logs at intervals whom this replica waits for, until it is in an established cluster. Call it at
    /// each tick.
    pub(crate) fn remind(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        self.ticks += 1;
        if self.ticks % REMINDER_TICKS != FIRST_REMINDER_TICK {
            return;
        }
        let Config { bootstrap, founders, rejoins, fresh_start, .. } = facts.config;
        let joins = self.contacts.cluster();
        let text = if facts.joined_view().is_some() {
            let missing: Vec<_> = facts.founders_without_state().cloned().collect();
            if missing.is_empty() || !facts.consensus.is_leader() {
                return;
            }
            format!("waiting for {} to join the new cluster", list(&missing))
        } else if joins.is_none() && !self.founding.are_former_members_gone(facts) {
            self.founding.describe_remaining_members(facts)
        } else if founding::is_free_founder(joins, facts) {
            self.founding.describe_missing_founders(facts)
        } else if let Some(cluster) = rejoins {
            let members = list(bootstrap);
            format!("waiting for the leader of cluster {cluster} at {members}. {fresh_start}")
        } else if founders.is_empty() {
            return;
        } else {
            format!("waiting for the leader of the existing cluster at {}", list(founders))
        };
        actions.note(Level::INFO, text);
    }

    /// This replica has installed a snapshot, so it no longer needs the replicas that it asked to
    /// join through.
    pub(crate) fn snapshot_installed(&mut self) {
        self.contacts.clear_outsiders();
    }

    /// Performs the periodic work of a replica that joins.
    pub(crate) fn tick(&mut self, facts: Facts<'_>, actions: &mut Actions) -> Option<Exit> {
        if facts.clock.is_every(JOIN_TICKS) {
            // The leader keeps only requests that are repeated.
            let join = PeerMessage::Join(facts.config.member.clone());
            actions.send_to_each(self.contacts.outsiders(), &join);
        }
        self.founding.tick(self.contacts.cluster(), facts)
    }

    /// This replica has become a member. Closes the streams that were accepted while it had no view,
    /// if it would refuse them now.
    pub(crate) fn joined(&mut self, view: &View, actions: &mut Actions) {
        for (id, at) in self.contacts.take_unchecked() {
            if welcome::is_left_behind(view, id, &at) {
                actions.push(Action::HangUp(id));
            }
        }
    }

    pub(crate) fn view_changed(&mut self, view: &View) {
        self.contacts.drop_members(view);
    }

    pub(crate) fn member_removed(&mut self, id: ReplicaId) {
        self.contacts.remove_outsider(id);
    }

    /// Whether this replica sends to that one, although it is not in the view.
    pub(crate) fn is_outsider(&self, id: ReplicaId) -> bool {
        self.contacts.is_outsider(id)
    }

    /// Returns the code that the worker must load, if the welcome comes from the cluster that this
    /// replica joins.
    pub(crate) fn code_to_load(
        &mut self,
        welcome: &Welcome,
        facts: Facts<'_>,
    ) -> Option<Arc<Code>> {
        let Welcome::Peer { view: Some(view), .. } = welcome else { return None };
        self.contacts.cluster().filter(|joins| joins.cluster == view.cluster)?;
        self.code.code_to_load(welcome, facts)
    }

    pub(crate) const fn code_loaded(&mut self) {
        self.code.code_loaded();
    }

    /// Returns what this replica knows of the code of the cluster that it joins.
    pub(crate) const fn code(&self) -> &JoiningCode {
        &self.code
    }
}

/// Whether this replica has been in that cluster, or follows its greeting.
fn is_own_cluster(cluster: ClusterId, facts: Facts<'_>) -> bool {
    facts.config.rejoins == Some(cluster) || founding::is_former_cluster(cluster, facts)
}
