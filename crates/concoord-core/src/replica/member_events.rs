//! Passes on what concerns the members: handshakes, requests of operators, and new views.

use concoord_protocol::address::Address;
use concoord_protocol::call::ConnectionId;
use concoord_protocol::message::{AdminRequest, Answer, PeerHello, Purpose, Welcome};
use concoord_protocol::view::ReplicaId;

use super::Replica;
use crate::replica::base::Phase;
use crate::replica::events::{Action, Contact};
use crate::replica::membership::Membership;

impl Replica {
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

    pub(super) fn handle_welcome(&mut self, address: &Address, welcome: &Welcome) {
        let is_diverged = self.health.has_diverged();
        self.membership.handle_welcome(address, welcome.clone(), is_diverged, &mut self.base);
        if self.membership.is_from_joined_cluster(welcome) {
            self.upgrades.handle_welcome(welcome, &mut self.base);
        }
    }

    /// The stream to that peer is open.
    pub(super) fn peer_reached(&mut self, id: ReplicaId) {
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
    pub(super) fn peer_lost(&mut self, id: ReplicaId) {
        let base = &mut self.base;
        base.consensus.unreachable(id);
        if base.consensus.leader() == Some(id) && base.joined_view().is_some() {
            self.requests.leader_lost();
            base.consensus.leader_lost(&base.machine.state().view);
        }
    }

    /// That member is proven dead.
    pub(super) fn handle_death(&mut self, id: ReplicaId) {
        self.peer_lost(id);
        self.go_solo_if_proven();
        self.membership.propose_change(&mut self.base);
    }

    pub(super) fn handle_admin_request(
        &mut self,
        connection: ConnectionId,
        request: &AdminRequest,
    ) {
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

    /// Updates all components after a change of the view.
    pub(super) fn view_changed(&mut self) {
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
}
