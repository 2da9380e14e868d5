//! The code and the default class of a replica that joins.
//!
//! A replica that can't run the cluster's code must not become a voter. So members send the code
//! with their welcome, and the new replica asks to join only after its worker has loaded it.

use std::sync::Arc;

use concoord_protocol::code::Code;
use concoord_protocol::message::{PeerHello, Welcome};

use crate::old_versions::peers as version1;
use crate::raft::Envelope;
use crate::replica::base::{Facts, Phase};

#[derive(Default)]
pub(crate) struct JoiningCode {
    /// Whether the worker of this joining replica is loading the cluster's code.
    is_loading: bool,
    /// Whether a member with objects has welcomed this replica. That welcome contains the cluster's
    /// code if this replica has other code.
    is_code_compared: bool,
    /// Whether the last member that has connected has another default class.
    has_other_default_class: bool,
}

impl JoiningCode {
    /// Returns the code in the welcome of a member if the worker must load it: this replica has no
    /// state yet.
    pub(super) fn code_to_load(
        &mut self,
        welcome: &Welcome,
        facts: Facts<'_>,
    ) -> Option<Arc<Code>> {
        let Welcome::Peer { member, code, .. } = welcome else { return None };
        self.is_code_compared |= !member.witness;
        let code =
            code.as_ref().filter(|code| needs_state(facts) && *code != facts.machine.code())?;
        self.is_loading = true;
        Some(Arc::clone(code))
    }

    /// Whether this joining replica must turn that peer away until it has loaded the cluster's
    /// code. A witness sends no code. So after a request through a witness, the leader may connect
    /// before this replica has any.
    pub(crate) fn lacks_code_of(&self, peer: &PeerHello, facts: Facts<'_>) -> bool {
        let differs = !peer.member.witness && peer.fingerprint != facts.machine.code().fingerprint;
        needs_state(facts) && (self.is_loading || differs && !self.is_code_compared)
    }

    /// Notes the default class of a peer whose connection was accepted.
    pub(super) fn compare_default_class(&mut self, peer: &PeerHello, facts: Facts<'_>) {
        if peer.view_id.is_some() && !peer.member.witness {
            self.has_other_default_class = peer.class != facts.machine.default_class();
        }
    }

    /// Whether this joining replica must ignore a message, and wait for a later snapshot.
    pub(crate) fn would_misread(&self, message: &Envelope, facts: Facts<'_>) -> bool {
        self.has_other_default_class && needs_state(facts) && version1::lacks_default_class(message)
    }

    pub(super) const fn code_loaded(&mut self) {
        self.is_loading = false;
    }

    /// Whether this replica must not ask to join yet.
    pub(crate) const fn is_loading(&self) -> bool {
        self.is_loading
    }
}

/// Whether this replica is joining, will host objects, and has installed no snapshot yet.
fn needs_state(facts: Facts<'_>) -> bool {
    facts.phase == Phase::Joining && !facts.is_witness() && facts.consensus.applied_index() == 0
}
