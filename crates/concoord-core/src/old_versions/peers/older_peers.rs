//! What a replica does about peers of an older release, while the cluster version is below 4.
//!
//! Such a peer would take calls at the old version, with protocols that this release lacks. So the two must not
//! replicate together:
//!
//! - This replica accepts no connection from the peer. It therefore stores no entry of the peer, and elects
//!   no leader with it.
//! - This replica stops, and tells its operator to finish the move to 2.3. Its log has nothing new, so the old
//!   release can continue with the data folder.
//!
//! The replica goes on if the version is raised already, and only this replica has yet to apply that entry.
//! It also goes on if its own log has an entry that raises the version beyond the release of the peer: the
//! old release could not continue with that log.

use concoord_protocol::message::{PeerHello, Welcome};
use concoord_protocol::view::Member;

use crate::error::FatalError;
use crate::replica::base::{Facts, OLDEST_LIVE_VERSION, Phase};

#[derive(Default)]
pub(crate) struct OlderPeers {
    /// Whether a peer has shown that the version of this cluster is 4 or higher.
    is_version_raised: bool,
}

impl OlderPeers {
    /// Whether this member must not accept that peer now. A hello does not name the cluster version, so a
    /// peer of release 2.3 waits until a welcome has named the version.
    pub(crate) fn must_reject(&self, peer: &Member, facts: Facts<'_>) -> bool {
        let is_at_live_version = self.is_version_raised && peer.versions.max >= OLDEST_LIVE_VERSION;
        facts.phase.has_joined()
            && facts.awaits_version_raise()
            && is_older(peer, facts)
            && !is_at_live_version
    }

    /// Returns the reason to stop, if the hello of a peer that was rejected proves an old cluster version.
    pub(crate) fn check_hello(&self, hello: &PeerHello, facts: Facts<'_>) -> Option<FatalError> {
        let is_old = hello.view_id.is_some() && hello.member.versions.max < OLDEST_LIVE_VERSION;
        if is_old { self.reason_to_stop(&hello.member, facts) } else { None }
    }

    /// Learns the cluster version from the welcome of a peer. Returns the reason to stop, if there is one.
    pub(crate) fn check_welcome(
        &mut self,
        welcome: &Welcome,
        facts: Facts<'_>,
    ) -> Option<FatalError> {
        let Welcome::Peer { member, view: Some(view), .. } = welcome else { return None };
        if facts.joined_view().is_some_and(|own| own.cluster != view.cluster) {
            return None;
        }
        self.is_version_raised |= view.version >= OLDEST_LIVE_VERSION;
        self.reason_to_stop(member, facts)
    }

    fn reason_to_stop(&self, peer: &Member, facts: Facts<'_>) -> Option<FatalError> {
        let is_fellow_member =
            facts.awaits_version_raise() && facts.view().member(peer.id).is_some();
        let needs_peer = is_fellow_member || facts.phase == Phase::Joining;
        let must_stop = needs_peer
            && is_older(peer, facts)
            && !self.is_version_raised
            && !is_being_raised(peer, facts);
        if must_stop { Some(FatalError::OlderPeer(peer.address.clone())) } else { None }
    }
}

/// Whether this replica's log has an entry, not yet applied, that raises the version beyond the peer's release.
pub(crate) fn is_being_raised(peer: &Member, facts: Facts<'_>) -> bool {
    facts.consensus.pending_version().is_some_and(|pending| pending > peer.versions.max)
}

fn is_older(peer: &Member, facts: Facts<'_>) -> bool {
    peer.versions.max < facts.config.member.versions.max
}
