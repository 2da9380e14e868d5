//! The view: the members of a cluster at one point of the log.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::limits::REMOVED_MAX;
use crate::version::{Version, Versions};

/// The id of a replica. A replica in memory gets a new one in each process, since its votes and its
/// log are lost when it ends. A [durable](Member::durable) replica keeps its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The id of a cluster. It stays the same when all members are replaced.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The process of a replica. Another replica can watch it, to prove its death, only with the same
/// boot id and namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// The boot id of the kernel.
    pub boot: String,
    /// The inode of the pid namespace.
    pub namespace: u64,
    /// The process id in that namespace.
    pub pid: u32,
    /// The start time in clock ticks after boot. It tells processes with the same id apart.
    pub started: u64,
}

/// A replica, as the others know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The id.
    pub id: ReplicaId,
    /// The address for clients and peers. That of a durable replica may change at a restart.
    pub address: Address,
    /// The process that joined the cluster, if it is known. A durable replica may have been
    /// restarted since.
    pub process: Option<Process>,
    /// Whether the replica persists its log and its votes, and so keeps its id after a restart.
    pub durable: bool,
    /// Whether the replica stays a learner until an operator promotes it.
    pub learner: bool,
    /// Whether the replica is a witness: it votes and stores the log, but hosts no objects and
    /// serves no calls.
    pub witness: bool,
    /// The domain for which the replica answers DNS queries, if any.
    pub domain: Option<String>,
    /// The protocol versions that its program supports.
    pub versions: Versions,
}

impl Member {
    /// Creates a member that stores its data in memory and hosts objects.
    #[must_use]
    pub const fn new(id: ReplicaId, address: Address) -> Self {
        Self {
            id,
            address,
            process: None,
            durable: false,
            learner: false,
            witness: false,
            domain: None,
            versions: Versions::SUPPORTED,
        }
    }
}

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Counts in quorums.
    Voter,
    /// Receives the log, but does not count in quorums.
    Learner,
}

/// The start of a cluster, or the last time that one member continued alone. Two views with the
/// same cluster and recovery epoch but different fork points belong to different forks. These never
/// join again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkPoint {
    /// The fork id, a random number.
    pub id: u64,
    /// The time, milliseconds since 1970.
    pub since_ms: u64,
    /// The reason.
    pub cause: Cause,
    /// The first term after the fork point. Entries of earlier terms belong to the previous
    /// recovery epoch, even if they are applied later.
    pub term: u64,
}

/// The reason why a cluster had only one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The cluster was started.
    #[default]
    Started,
    /// The only other voter was proven dead.
    Proven,
    /// An operator forced it.
    Forced,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Started => "started",
            Self::Proven => "continued alone after the death of the other voter",
            Self::Forced => "continued alone by force",
        })
    }
}

/// Identifies a view in the history of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewId {
    /// The cluster.
    pub cluster: ClusterId,
    /// See [`View::recovery_epoch`].
    pub recovery_epoch: u64,
    /// See [`ForkPoint::id`].
    pub fork: u64,
    /// See [`View::number`].
    pub number: u64,
    /// See [`View::creator`].
    pub creator: Option<ReplicaId>,
}

impl ViewId {
    /// Whether both views belong to different forks of the same cluster. What one commits is never
    /// part of the other.
    #[must_use]
    pub fn is_fork_of(&self, other: &Self) -> bool {
        (self.cluster, self.recovery_epoch) == (other.cluster, other.recovery_epoch)
            && self.fork != other.fork
    }

    /// Whether this view is a later one of the same cluster.
    #[must_use]
    pub fn is_ahead_of(&self, other: &Self) -> bool {
        self.cluster == other.cluster
            && (self.recovery_epoch, self.number) > (other.recovery_epoch, other.number)
    }
}

/// The members of a cluster at one point of the log. Replicas that have applied the same entries
/// have the same view.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The cluster version. It is the first field, so that every release can read it.
    pub version: Version,
    /// The cluster.
    pub cluster: ClusterId,
    /// Increases when a member continues alone, and when a cluster starts from a backup.
    /// `docs/design/members.md` explains it.
    pub recovery_epoch: u64,
    /// The start of this recovery epoch.
    pub fork: ForkPoint,
    /// Increases with each [`Change`].
    pub number: u64,
    /// The members, ordered by id.
    pub members: Vec<(Member, Role)>,
    /// Removed members, the latest first, at most one for each address. See
    /// [`View::removed_unreplaced`].
    pub removed: Vec<Removed>,
    /// Members that an operator removed, the latest first. They don't join again by themselves.
    pub dismissed: Vec<ReplicaId>,
    /// While the cluster is provisional: the addresses of its founders. Empty once it is
    /// established.
    pub founders: Vec<Address>,
}

/// A change of the view, as an entry of the log contains it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Add a replica as a learner.
    Add(Member),
    /// Promote a learner to a voter.
    Promote(ReplicaId),
    /// Remove a member.
    Remove {
        /// The id of the member.
        id: ReplicaId,
        /// See [`Removed::at_ms`].
        at_ms: u64,
        /// The reason.
        reason: RemovalReason,
    },
    /// Replace the record of a member that was restarted with other settings. Its role stays.
    Update(Member),
    /// Raise the cluster version.
    RaiseVersion(Version),
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(member) => write!(f, "add {} as a learner", member.id),
            Self::Promote(id) => write!(f, "promote {id} to a voter"),
            Self::Remove { id, reason, .. } => write!(f, "remove {id}: {reason}"),
            Self::Update(member) => write!(f, "update {} at {}", member.id, member.address),
            Self::RaiseVersion(version) => write!(f, "raise the cluster version to {version}"),
        }
    }
}

/// A removed member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// The id.
    pub id: ReplicaId,
    /// The address.
    pub address: Address,
    /// The time of the removal, milliseconds since 1970, by the clock of the leader.
    pub at_ms: u64,
    /// The reason.
    pub reason: RemovalReason,
    /// How many consecutive times the replica at this address was removed as
    /// [`RemovalReason::Diverged`].
    pub divergences: u32,
}

/// Why a member was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemovalReason {
    /// It shut down normally, or is about to join again.
    Left,
    /// The leader had no contact with it for the dead timeout.
    Silent,
    /// It was proven to be dead.
    Died,
    /// A new replica joined at its address.
    Replaced,
    /// Its objects returned different results than the objects of the other replicas.
    Diverged,
    /// An operator removed it (`concoord members remove`).
    Dismissed,
    /// An operator made another replica continue alone (`concoord force-solo`).
    Abandoned,
}

impl fmt::Display for RemovalReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Left => "it shut down or is rejoining",
            Self::Silent => "no contact within --dead-timeout",
            Self::Died => "its process died",
            Self::Replaced => "another replica joined at its address",
            Self::Diverged => "its objects diverged",
            Self::Dismissed => "requested by an operator",
            Self::Abandoned => "`concoord force-solo` ran on another replica",
        })
    }
}

/// Removals of a diverged replica count as consecutive if the next one follows within this time.
const CONSECUTIVE_MS: u64 = 3_600_000;

impl View {
    /// Creates the view of a new cluster with its first member.
    #[must_use]
    pub fn first(cluster: ClusterId, member: Member, fork: ForkPoint) -> Self {
        let version = member.versions.max;
        let members = vec![(member, Role::Voter)];
        Self { version, cluster, fork, number: 1, members, ..Self::default() }
    }

    /// Whether a view from a snapshot has a voter, and numbers that can still grow.
    pub fn is_valid(&self) -> bool {
        self.voters().next().is_some() && self.number.max(self.recovery_epoch) <= u64::MAX / 2
    }

    /// Applies a change.
    pub fn apply(&mut self, change: Change) {
        self.number += 1;
        match change {
            Change::Add(member) => {
                let at = self.members.partition_point(|(known, _)| known.id < member.id);
                self.members.insert(at, (member, Role::Learner));
            }
            Change::Update(new) => {
                if let Some((old, _)) = self.members.iter_mut().find(|(old, _)| old.id == new.id) {
                    *old = new;
                }
            }
            // No correct leader proposes a lower one.
            Change::RaiseVersion(version) => self.version = self.version.max(version),
            Change::Promote(id) => {
                // The first promotion establishes a provisional cluster.
                self.founders.clear();
                for (member, role) in &mut self.members {
                    if member.id == id {
                        *role = Role::Voter;
                    }
                }
            }
            Change::Remove { id, at_ms, reason } => {
                self.remove_members(at_ms, reason, |member| member.id == id);
                if reason == RemovalReason::Dismissed {
                    self.dismissed.insert(0, id);
                    self.dismissed.truncate(REMOVED_MAX);
                }
            }
        }
    }

    /// Returns the recovery epoch to which an entry of that term belongs. A replica that has
    /// continued alone may still apply entries of the previous epoch.
    #[must_use]
    pub const fn recovery_epoch_of(&self, term: u64) -> u64 {
        if term < self.fork.term {
            self.recovery_epoch.saturating_sub(1)
        } else {
            self.recovery_epoch
        }
    }

    /// Makes that replica the only member, and a voter. All others are removed, also living
    /// learners, which join again.
    pub fn go_solo(&mut self, member: Member, fork: ForkPoint) {
        let at_ms = fork.since_ms;
        let reason = match fork.cause {
            Cause::Forced => RemovalReason::Abandoned,
            Cause::Started | Cause::Proven => RemovalReason::Died,
        };
        self.number += 1;
        self.recovery_epoch += 1;
        self.fork = fork;
        self.founders.clear();
        // An operator may force this on a learner or a removed replica.
        self.dismissed.retain(|id| *id != member.id);
        self.remove_members(at_ms, reason, |other| other.id != member.id);
        self.members = vec![(member, Role::Voter)];
    }

    fn remove_members(
        &mut self,
        at_ms: u64,
        reason: RemovalReason,
        is_gone: impl Fn(&Member) -> bool,
    ) {
        for (Member { id, address, .. }, _) in
            self.members.extract_if(.., |(member, _)| is_gone(member))
        {
            // The new record replaces that of the last removal at this address.
            let last = self.removed.iter().position(|removed| removed.address == address);
            let last = last.map(|at| self.removed.remove(at));
            let mut divergences = 0;
            if reason == RemovalReason::Diverged {
                let recent = last.filter(|last| at_ms.saturating_sub(last.at_ms) <= CONSECUTIVE_MS);
                divergences = recent.map_or(0, |last| last.divergences).saturating_add(1);
            }
            self.removed.insert(0, Removed { id, address, at_ms, reason, divergences });
        }
        while self.removed.len() > REMOVED_MAX {
            // Delete replaced members first: their addresses need no greeting.
            let back =
                self.removed.iter().rposition(|removed| self.has_member_at(&removed.address));
            self.removed.remove(back.unwrap_or(REMOVED_MAX));
        }
    }

    /// Returns the removed members whose address no member uses, the latest first. Members greet
    /// these addresses, so that a first replica that is started again with its old command joins
    /// this cluster and does not start another one.
    pub fn removed_unreplaced(&self) -> impl Iterator<Item = &Removed> {
        self.removed.iter().filter(|removed| !self.has_member_at(&removed.address))
    }

    /// Returns how many consecutive times the replica at that address was removed as
    /// [`RemovalReason::Diverged`].
    #[must_use]
    pub fn divergences(&self, address: &Address) -> u32 {
        let removed = self.removed.iter().find(|removed| removed.address == *address);
        removed.map_or(0, |removed| removed.divergences)
    }

    /// Whether a member has that address.
    #[must_use]
    pub fn has_member_at(&self, address: &Address) -> bool {
        self.members.iter().any(|(member, _)| member.address == *address)
    }

    /// Returns the id of this view.
    #[must_use]
    pub fn id(&self) -> ViewId {
        ViewId {
            cluster: self.cluster,
            recovery_epoch: self.recovery_epoch,
            fork: self.fork.id,
            number: self.number,
            creator: self.creator().map(|member| member.id),
        }
    }

    /// Whether the cluster still waits for one of its founders. It serves no clients then.
    #[must_use]
    pub const fn is_provisional(&self) -> bool {
        !self.founders.is_empty()
    }

    /// Returns the replica that created this provisional cluster; `None` once it is established.
    #[must_use]
    pub fn creator(&self) -> Option<&Member> {
        self.voters().next().filter(|_| self.is_provisional())
    }

    /// Returns the addresses of all members.
    #[must_use]
    pub fn addresses(&self) -> Vec<Address> {
        self.members.iter().map(|(member, _)| member.address.clone()).collect()
    }

    /// Returns the member with that id.
    #[must_use]
    pub fn member(&self, id: ReplicaId) -> Option<&Member> {
        self.members.iter().map(|(member, _)| member).find(|member| member.id == id)
    }

    /// Returns the role of that member.
    #[must_use]
    pub fn role(&self, id: ReplicaId) -> Option<Role> {
        self.members.iter().find(|(member, _)| member.id == id).map(|(_, role)| *role)
    }

    /// Returns the voters with objects.
    pub fn voters_with_objects(&self) -> impl Iterator<Item = &Member> {
        self.voters().filter(|member| !member.witness)
    }

    /// Whether the voters that satisfy the condition are a quorum.
    #[must_use]
    pub fn has_quorum(&self, condition: impl Fn(ReplicaId) -> bool) -> bool {
        2 * self.voters().filter(|voter| condition(voter.id)).count() > self.voters().count()
    }

    /// Returns the voters.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|(_, role)| *role == Role::Voter).map(|(member, _)| member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, port: u16) -> Member {
        Member::new(ReplicaId(id), ([127, 0, 0, 1], port).into())
    }

    fn remove(view: &mut View, id: u64, at_ms: u64, reason: RemovalReason) {
        view.apply(Change::Remove { id: ReplicaId(id), at_ms, reason });
    }

    fn absent(view: &View) -> Vec<u64> {
        view.removed_unreplaced().map(|removed| removed.id.0).collect()
    }

    #[test]
    fn removed_member_is_listed_until_another_one_joins_at_its_address() {
        let mut view = View::first(ClusterId(1), member(1, 1), ForkPoint::default());
        view.apply(Change::Add(member(2, 2)));
        remove(&mut view, 2, 5, RemovalReason::Silent);
        assert_eq!(absent(&view), [2]);
        view.apply(Change::Add(member(3, 2)));
        assert_eq!(absent(&view), []);
        remove(&mut view, 3, 6, RemovalReason::Dismissed);
        assert_eq!((absent(&view), view.removed.len()), (vec![3], 1));
        assert_eq!(view.dismissed, [ReplicaId(3)]);
    }

    #[test]
    fn consecutive_removals_of_a_diverged_replica_are_counted() {
        let mut view = View::first(ClusterId(1), member(1, 1), ForkPoint::default());
        let address = member(2, 2).address;
        let mut times = |at_ms, reason| {
            view.apply(Change::Add(member(2, 2)));
            remove(&mut view, 2, at_ms, reason);
            view.divergences(&address)
        };
        assert_eq!(times(1, RemovalReason::Diverged), 1);
        assert_eq!(times(2, RemovalReason::Diverged), 2);
        assert_eq!(times(3 + CONSECUTIVE_MS, RemovalReason::Diverged), 1);
        assert_eq!(times(4 + CONSECUTIVE_MS, RemovalReason::Left), 0);
        assert_eq!(times(u64::MAX, RemovalReason::Diverged), 1);
        assert_eq!(times(u64::MAX, RemovalReason::Diverged), 2);
    }

    #[test]
    fn list_of_removed_members_is_bounded_and_drops_replaced_ones_first() {
        let mut view = View::first(ClusterId(1), member(1, 1), ForkPoint::default());
        for number in 2..=REMOVED_MAX as u16 + 1 {
            view.apply(Change::Add(member(number.into(), number)));
            remove(&mut view, number.into(), 0, RemovalReason::Died);
        }
        view.apply(Change::Add(member(100, 9)));
        view.apply(Change::Add(member(101, 101)));
        remove(&mut view, 101, 0, RemovalReason::Died);
        assert_eq!(
            (view.removed.len(), view.removed_unreplaced().count()),
            (REMOVED_MAX, REMOVED_MAX)
        );
    }
}
