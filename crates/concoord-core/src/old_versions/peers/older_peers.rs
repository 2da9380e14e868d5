//! What a replica does about peers of release 2.x, with which it has no protocol version in common.
//!
//! Each side refuses the hello of the other. So neither stores an entry of the other, and they elect no
//! leader together.
//!
//! A replica that meets such a member also stops, as long as its data folder still has an old cluster
//! version. The old release can then continue with that folder. If the replica only waited, a rolling
//! upgrade would go on to the next host, and two new replicas would raise the version by surprise.
//!
//! The replica goes on if the old release could not continue anyway: if a peer has shown that the version is
//! raised, or if its own log has the entry that raises the version.

use concoord_protocol::address::Address;
use concoord_protocol::message::{PeerHello, Welcome};
use concoord_protocol::version::STEPS_FROM_2_X;
use concoord_protocol::view::Member;

use crate::error::FatalError;
use crate::replica::base::{Facts, Phase};

#[derive(Default)]
pub(crate) struct OlderPeers {
    /// Whether a peer has shown that the version of this cluster is raised.
    is_version_raised: bool,
}

impl OlderPeers {
    /// Returns the reason to stop, if there is one, after the hello of a peer that [is too old](is_too_old).
    pub(crate) fn check_hello(&self, hello: &PeerHello, facts: Facts<'_>) -> Option<FatalError> {
        let is_member = hello.view_id.is_some() && facts.view().member(hello.member.id).is_some();
        let must_stop = is_member && self.can_go_back(facts);
        must_stop.then(|| FatalError::OlderPeer(hello.member.address.clone()))
    }

    /// Returns the reason to stop, if there is one, after a welcome that [is too old](is_welcome_too_old).
    pub(crate) fn check_welcome(&self, from: &Address, facts: Facts<'_>) -> Option<FatalError> {
        let lacks_cluster = facts.phase == Phase::Joining && !self.is_version_raised;
        let must_stop = lacks_cluster || self.can_go_back(facts);
        must_stop.then(|| FatalError::OlderPeer(from.clone()))
    }

    /// Learns the cluster version from the welcome of a peer.
    pub(crate) fn learn_version(&mut self, welcome: &Welcome, facts: Facts<'_>) {
        if let Welcome::Peer { view: Some(view), .. } = welcome
            && facts.joined_view().is_none_or(|own| own.cluster == view.cluster)
        {
            self.is_version_raised |= view.version >= facts.config.member.versions.min;
        }
    }

    /// Whether the old release can still continue with the data folder of this member.
    fn can_go_back(&self, facts: Facts<'_>) -> bool {
        let lowest = facts.config.member.versions.min;
        let is_being_raised = facts.consensus.pending_version().is_some_and(|it| it >= lowest);
        facts.joined_view().is_some_and(|view| view.version < lowest)
            && !is_being_raised
            && !self.is_version_raised
    }
}

/// Whether all versions of a peer are below this replica's versions.
pub(crate) fn is_too_old(peer: &Member, facts: Facts<'_>) -> bool {
    peer.versions.max < facts.config.member.versions.min
}

/// Whether a welcome comes from a peer that [is too old](is_too_old). Such a peer names its cluster version
/// if it is a member, and accepts this replica only while it has no cluster itself.
pub(crate) fn is_welcome_too_old(welcome: &Welcome, facts: Facts<'_>) -> bool {
    if let Welcome::Unsupported(version) = welcome {
        return *version < facts.config.member.versions.min;
    }
    matches!(welcome, Welcome::Peer { member, .. } if is_too_old(member, facts))
}

/// Returns the message for the operators of both replicas.
pub(crate) fn refusal(peer: &Address) -> String {
    format!("{peer} runs release 2.x of ConCoord, and is refused. {STEPS_FROM_2_X}")
}
