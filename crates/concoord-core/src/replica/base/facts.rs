//! What a replica knows of its cluster, for those that only read it.

use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::code::Direction;
use concoord_protocol::version::Version;
use concoord_protocol::view::{Member, ReplicaId, View};

use super::{CatchUp, Clock, Environment, HealthReports, Liveness, Phase, Renewal};
use crate::machine::Machine;
use crate::raft::Consensus;
use crate::replica::events::Config;
use crate::replica::readiness::MissingVoters;

/// Read access to the parts of the base.
#[derive(Clone, Copy)]
pub(crate) struct Facts<'a> {
    pub(crate) config: &'a Config,
    pub(crate) phase: Phase,
    pub(crate) clock: &'a Clock,
    pub(crate) consensus: &'a Consensus,
    pub(crate) machine: &'a Machine,
    pub(crate) liveness: &'a Liveness,
    pub(crate) health_reports: &'a HealthReports,
    pub(crate) environment: &'a Environment,
    pub(super) renewal: &'a Renewal,
    pub(super) catch_up: &'a CatchUp,
}

impl<'a> Facts<'a> {
    /// Returns the id of this replica.
    pub(crate) const fn id(&self) -> ReplicaId {
        self.config.member.id
    }

    pub(crate) const fn is_witness(&self) -> bool {
        self.config.member.witness
    }

    /// Whether this replica runs no methods, because the code does not run on its host.
    pub(crate) const fn awaits_upgrade(&self) -> bool {
        matches!(self.environment, Environment::Other(_))
    }

    /// Whether this replica awaits an upgrade, and sends its clients to the leader.
    pub(crate) fn awaits_as_follower(&self) -> bool {
        self.awaits_upgrade() && !self.consensus.is_leader()
    }

    /// Returns the local time of the last turn.
    pub(crate) const fn now(&self) -> Duration {
        self.clock.now()
    }

    /// Returns the view after the last applied entry, whether this replica is a member or not.
    pub(crate) const fn view(&self) -> &'a View {
        &self.machine.state().view
    }

    /// Returns the voters with objects, without this replica.
    pub(crate) fn other_voters_with_objects(&self) -> impl Iterator<Item = ReplicaId> {
        self.view().voters_with_objects().map(|voter| voter.id).filter(|id| *id != self.id())
    }

    /// Returns the voters and learners with objects, without this replica.
    pub(crate) fn other_members_with_objects(&self) -> impl Iterator<Item = ReplicaId> + use<'a> {
        let me = self.id();
        let members = self.view().members.iter().map(|(member, _)| member);
        members.filter(move |member| !member.witness && member.id != me).map(|member| member.id)
    }

    /// Returns the lowest cluster version at which this replica takes calls. A folder has no other replica
    /// to wait for, so it takes calls only at the latest version.
    pub(crate) const fn lowest_live_version(&self) -> Version {
        let versions = self.config.member.versions;
        if self.serves_folder() { versions.max } else { versions.min }
    }

    /// Whether the cluster version is too old for calls: see `docs/design/formats.md`.
    pub(crate) fn awaits_version_raise(&self) -> bool {
        self.view().version < self.lowest_live_version()
    }

    /// Whether reads must wait, because they might run under the rules or with the classes of an old release,
    /// or might see what has expired during an outage.
    pub(crate) fn delays_reads(&self) -> bool {
        self.awaits_version_raise() || self.awaits_renewal() || self.is_catching_up()
    }

    /// Whether this leader has yet to [catch up](super::catch_up) with an outage.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.is_serving_leader() && !self.catch_up.is_done(self.consensus)
    }

    /// Whether this leader holds back hosted calls and all reads, until it has begun the
    /// [renewal](super::renewal) of the ready-made classes or has found that they need none.
    pub(crate) fn awaits_renewal(&self) -> bool {
        self.renewal.is_awaited() && self.is_serving_leader() && self.can_renew()
    }

    /// Whether a renewal of the ready-made classes is awaited or pending.
    pub(crate) fn is_renewing(&self) -> bool {
        let pending = self.machine.pending_upgrade();
        self.awaits_renewal()
            || pending.is_some_and(|it| it.options.direction == Direction::Renewal)
    }

    /// Whether a renewal may begin. Members of an earlier release could not run the renewed classes.
    pub(super) fn can_renew(&self) -> bool {
        self.view().version == self.config.member.versions.max
            && self.machine.pending_upgrade().is_none()
            && !self.awaits_upgrade()
    }

    /// Whether this replica serves a folder of `concoord.open`, and is its only member.
    pub(crate) const fn serves_folder(&self) -> bool {
        self.config.stays_alone && self.config.member.durable && self.view().members.len() == 1
    }

    /// Returns the view if this replica has joined. It may have been removed since.
    pub(crate) const fn joined_view(&self) -> Option<&'a View> {
        if self.phase.has_joined() { Some(self.view()) } else { None }
    }

    /// Returns the latest known address and settings of a member. After its restart they may differ
    /// from those in the view.
    pub(crate) fn latest(&self, member: &'a Member) -> &'a Member {
        if member.id == self.id() {
            return &self.config.member;
        }
        self.liveness.announced(member.id).unwrap_or(member)
    }

    /// Returns the leader, unless that is a witness.
    pub(crate) fn serving_leader(&self) -> Option<ReplicaId> {
        if self.leading_witness().is_some() { None } else { self.consensus.leader() }
    }

    /// Whether this replica is the leader, and no witness.
    pub(crate) fn is_serving_leader(&self) -> bool {
        self.consensus.is_leader() && !self.is_witness()
    }

    /// Whether this replica is the leader and has committed an entry of its term. Only then does it
    /// know all committed entries.
    pub(crate) fn is_established_serving_leader(&self) -> bool {
        self.consensus.is_established_leader() && !self.is_witness()
    }

    /// Returns the leader if it is a witness.
    pub(crate) fn leading_witness(&self) -> Option<&'a Member> {
        let leader = self.consensus.leader()?;
        self.view().member(leader).filter(|leader| leader.witness)
    }

    /// Whether this replica has contact with a leader that has objects, or is an established one.
    pub(crate) fn has_serving_leader(&self) -> bool {
        self.joined_view().is_some()
            && (self.is_established_serving_leader()
                || self
                    .serving_leader()
                    .is_some_and(|leader| leader != self.id() && self.is_reachable(leader)))
    }

    /// Whether a message of that member has arrived within this time.
    pub(crate) fn heard_within(&self, id: ReplicaId, silence: Duration) -> bool {
        self.liveness.heard_within(id, self.now(), silence)
    }

    /// Whether a message of that member has arrived within the election timeout.
    pub(crate) fn is_reachable(&self, id: ReplicaId) -> bool {
        self.heard_within(id, self.config.election_timeout)
    }

    /// Whether no message of that member has arrived within the dead timeout.
    pub(crate) fn is_silent(&self, id: ReplicaId) -> bool {
        !self.heard_within(id, self.config.dead_timeout)
    }

    /// Whether this replica has run without a leader so briefly that an election may still succeed.
    /// Followers may not have heard from each other yet.
    pub(crate) fn may_be_electing(&self) -> bool {
        self.liveness.run_time_without_leader(self.clock) < 3 * self.config.election_timeout
    }

    /// Returns the founders that have not stored the state of this leader's provisional cluster.
    pub(crate) fn founders_without_state(self) -> impl Iterator<Item = &'a Address> {
        let has_state =
            move |id| id == self.id() || self.consensus.matched(id) > 0 && self.is_reachable(id);
        let View { founders, members, .. } = self.view();
        founders.iter().filter(move |founder| {
            !members.iter().any(|(member, _)| member.address == **founder && has_state(member.id))
        })
    }

    /// Returns the voters that are missing for a quorum; `None` if there is one.
    pub(crate) fn missing_voters(&self) -> Option<MissingVoters> {
        let view = self.view();
        if view.has_quorum(|id| id == self.id() || self.is_reachable(id)) {
            return None;
        }
        Some(MissingVoters { voters: view.voters().count(), silent: self.silent_voters() })
    }

    /// Returns the other voters that can't be reached.
    pub(crate) fn silent_voters(&self) -> Vec<Address> {
        let others = self.view().voters().filter(|voter| voter.id != self.id());
        let silent = others.filter(|voter| !self.is_reachable(voter.id));
        silent.map(|voter| voter.address.clone()).collect()
    }

    /// Returns the members whose latest address is that one.
    pub(super) fn members_at(&self, address: &Address) -> Vec<ReplicaId> {
        let members = self.view().members.iter().map(|(member, _)| member);
        members
            .filter(|member| self.latest(member).address == *address)
            .map(|member| member.id)
            .collect()
    }
}
