//! When a replica without data may create a cluster.
//!
//! # Problem
//!
//! A replica without data can't tell a first start from the loss of its data. If it created a cluster
//! while another replica has the data, clients would find their objects empty. So it asks every
//! replica that it knows of, and waits for as long as one of them is silent.
//!
//! A *first replica* has no `-b` list. A *founder* has a list with its own address and at least one
//! other, and is neither a learner nor a witness. No other replica ever creates a cluster.
//!
//! # Former members
//!
//! Both kinds first ask their [former members](crate::replica::FormerMembers), and join the former
//! cluster if it answers. A former member is *gone* if its address answers without that cluster's
//! data. A member that had no objects on a disk is also gone if its host refuses the connection. Once
//! all are gone, a first replica creates a cluster, and a founder is *empty*.
//!
//! A first replica stops if a running cluster of another class, or of release 2.x, connects to it.
//!
//! # Founders
//!
//! 1. A founder connects to all addresses of the list. If a cluster answers, it joins. Empty founders
//!    answer [`Welcome::Empty`], and so do learners and witnesses that know of no cluster.
//! 2. Once the whole list has answered so, the founder with the lowest address creates a *provisional*
//!    cluster, which serves no clients. This *creator* is its only voter. The cluster gets the highest
//!    version that all have announced.
//! 3. The others join it as learners.
//! 4. Once the whole list has stored the cluster's state, the creator promotes a learner. This entry
//!    *establishes* the cluster.
//!
//! A replica stores the state of one cluster only. So no cluster is established while a listed replica
//! has the data of another one, even if the answers of step 1 are outdated.
//!
//! A replica abandons its provisional cluster and starts again with a new id
//!
//! - if it finds another cluster that is established;
//! - as the creator, if it finds a provisional cluster with a lower id;
//! - as a learner, if the creator has lost or abandoned its state;
//! - if it has not received the first snapshot in time.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::message::{PeerHello, Welcome};
use concoord_protocol::version::Version;
use concoord_protocol::view::{ClusterId, Member, View, ViewId};

use crate::replica::base::{Exit, Facts, Phase};
use crate::replica::events::{FormerMembers, Rejoin};
use crate::replica::readiness::list;

/// How long a replica tries to join a provisional cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What a replica without a cluster has learned about the others.
#[derive(Default)]
pub(super) struct Founding {
    /// The last answer of each listed address and each former member. Silent ones are missing.
    answers: BTreeMap<Address, PeerAnswer>,
    /// The highest version that each other founder has announced in its hello.
    versions: BTreeMap<Address, Version>,
    /// How long this founder has asked a provisional cluster to add it.
    joining_for: Duration,
}

#[derive(Clone, PartialEq, Eq)]
enum PeerAnswer {
    /// It is an empty founder with the same list.
    Empty,
    /// It is a learner or a witness that knows of no cluster.
    EmptyWithoutVote,
    /// It is empty, but has another list, or advertises another address.
    OtherList,
    /// It has no data, but is no empty founder.
    AwaitsCluster,
    /// The handshake fails, so it is in no cluster that this replica could join.
    OtherKey,
    Member(ClusterId),
    /// It does not say whether it has data, for this reason.
    Unclear(String),
    /// Its host refuses the connection.
    NotRunning,
}

impl fmt::Display for PeerAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty | Self::EmptyWithoutVote => {
                f.write_str("has not connected to this replica, which must be in its -b")
            }
            Self::OtherList => f.write_str(
                "has another -b list or advertises another address (give all replicas the same \
                 -b, with the addresses that they advertise)",
            ),
            Self::AwaitsCluster => f.write_str("waits for an existing cluster"),
            Self::OtherKey => f.write_str(
                "has another key (copy the cluster key with `concoord key show | ssh HOST \
                 concoord key add`, and delete the unused key later with `concoord key remove`)",
            ),
            Self::Member(cluster) => write!(f, "belongs to cluster {cluster}"),
            Self::Unclear(reason) => write!(f, "answers: {reason}"),
            Self::NotRunning => f.write_str("does not answer"),
        }
    }
}

impl Founding {
    /// Records the answer from that address.
    pub(super) fn record(&mut self, from: &Address, welcome: &Welcome, facts: Facts<'_>) {
        if !is_asked(from, facts) {
            return;
        }
        let answer = match welcome {
            Welcome::Empty { address, .. } if address != from => PeerAnswer::OtherList,
            Welcome::Empty { founders, .. } if founders.is_empty() => PeerAnswer::EmptyWithoutVote,
            Welcome::Empty { founders, .. } if *founders == facts.config.founders => {
                PeerAnswer::Empty
            }
            Welcome::Empty { .. } => PeerAnswer::OtherList,
            Welcome::AwaitsCluster | Welcome::Peer { view: None, .. } => PeerAnswer::AwaitsCluster,
            Welcome::Denied(_) => PeerAnswer::OtherKey,
            Welcome::Peer { view: Some(View { cluster, .. }), .. }
            | Welcome::Removed(View { cluster, .. })
            | Welcome::Client { cluster, .. } => PeerAnswer::Member(*cluster),
            Welcome::Refused(reason) | Welcome::NotYet(reason) => {
                PeerAnswer::Unclear(reason.clone())
            }
            Welcome::Unsupported(version) => {
                PeerAnswer::Unclear(format!("its cluster has version {version}"))
            }
        };
        self.answers.insert(from.clone(), answer);
    }

    /// A connection to that address has failed. `is_refused`: nothing listens there.
    pub(super) fn record_failure(&mut self, to: &Address, is_refused: bool, facts: Facts<'_>) {
        if is_refused && is_asked(to, facts) {
            self.answers.insert(to.clone(), PeerAnswer::NotRunning);
        } else {
            self.answers.remove(to);
        }
    }

    /// Records the versions of a replica that has sent a hello.
    pub(super) fn record_versions(&mut self, member: &Member, facts: Facts<'_>) {
        if facts.config.founders.contains(&member.address) {
            self.versions.insert(member.address.clone(), member.versions.max);
        }
    }

    /// Returns the highest version that this replica and the announced founders support.
    pub(super) fn common_version(&self, facts: Facts<'_>) -> Version {
        self.versions.values().copied().fold(facts.config.member.versions.max, Version::min)
    }

    /// Returns the former members that may still have the data.
    fn remaining_members<'a>(&self, facts: Facts<'a>) -> Vec<&'a Address> {
        let Some(former) = former_members(facts) else { return Vec::new() };
        let may_have_data = |address: &&Address| match self.answers.get(*address) {
            None | Some(PeerAnswer::Unclear(_)) => true,
            Some(PeerAnswer::Member(cluster)) => *cluster == former.cluster,
            Some(PeerAnswer::NotRunning) => former.on_disk.contains(address),
            Some(
                PeerAnswer::Empty
                | PeerAnswer::EmptyWithoutVote
                | PeerAnswer::OtherList
                | PeerAnswer::AwaitsCluster
                | PeerAnswer::OtherKey,
            ) => false,
        };
        former.addresses().filter(may_have_data).collect()
    }

    pub(super) fn are_former_members_gone(&self, facts: Facts<'_>) -> bool {
        self.remaining_members(facts).is_empty()
    }

    /// Returns the listed replicas that are not ready to found a cluster with this one.
    fn missing_founders<'a>(&self, facts: Facts<'a>) -> Vec<&'a Address> {
        let is_ready = |address| {
            let answer = self.answers.get(address);
            matches!(answer, Some(PeerAnswer::Empty | PeerAnswer::EmptyWithoutVote))
                && self.versions.contains_key(address)
        };
        let me = &facts.config.member.address;
        facts.config.founders.iter().filter(|it| *it != me && !is_ready(*it)).collect()
    }

    /// Whether this founder, which knows of no cluster, must create a provisional one now.
    pub(super) fn must_create(&self, facts: Facts<'_>) -> bool {
        let is_founder = |it: &&Address| self.answers.get(*it) == Some(&PeerAnswer::Empty);
        let lowest_other = facts.config.founders.iter().find(is_founder);
        lowest_other.is_some_and(|other| facts.config.member.address < *other)
            && self.missing_founders(facts).is_empty()
            && self.are_former_members_gone(facts)
    }

    /// Performs the periodic work of a joining replica. `joins` is the cluster that it has found.
    pub(super) fn tick(&mut self, joins: Option<&ViewId>, facts: Facts<'_>) -> Option<Exit> {
        joins?.creator?;
        self.joining_for += facts.config.tick;
        let reason = "the creator of the new cluster has not added this replica";
        (self.joining_for >= JOIN_TIMEOUT).then(|| Exit::Restart(Rejoin::default(), reason.into()))
    }

    /// Says which former members keep this replica from creating a cluster.
    pub(super) fn describe_remaining_members(&self, facts: Facts<'_>) -> String {
        format!(
            "waiting for the former members, which may have this replica's data; {}. Start them, or \
             restore the connection. {}",
            self.describe(&self.remaining_members(facts)),
            facts.config.fresh_start
        )
    }

    /// Says which listed replicas keep this founder from founding a cluster.
    pub(super) fn describe_missing_founders(&self, facts: Facts<'_>) -> String {
        let founders = &facts.config.founders;
        let missing = self.missing_founders(facts);
        if missing.is_empty() && !self.answers.values().any(|it| *it == PeerAnswer::Empty) {
            return format!(
                "waiting for a cluster to join: the other replicas of {} are learners or witnesses. \
                 To create a cluster, start this replica without -b",
                list(founders)
            );
        }
        if missing.is_empty() {
            let first = "waiting for the founder with the lowest address to create the cluster of";
            return format!("{first} {}", list(founders));
        }
        format!(
            "waiting for a cluster to join, or for all {} replicas in -b to found one; {}",
            founders.len(),
            self.describe(&missing)
        )
    }

    fn describe(&self, addresses: &[&Address]) -> String {
        let problem = |address: &&Address| {
            format!("{address} {}", self.answers.get(*address).unwrap_or(&PeerAnswer::NotRunning))
        };
        addresses.iter().map(problem).collect::<Vec<_>>().join("; ")
    }
}

/// Returns the former members of a replica that may create a cluster.
pub(super) fn former_members(facts: Facts<'_>) -> Option<&FormerMembers> {
    let config = facts.config;
    // Another list of founders names another cluster.
    let is_same_list =
        |former: &&FormerMembers| config.founders.is_empty() || former.founders == config.founders;
    let may_create = config.bootstrap.is_empty() && config.restore.is_none();
    config.former_members.as_ref().filter(|_| may_create).filter(is_same_list)
}

/// Whether the answer from that address decides about the creation of a cluster.
fn is_asked(address: &Address, facts: Facts<'_>) -> bool {
    facts.config.founders.contains(address) || is_former_member(address, facts)
}

pub(super) fn is_former_member(address: &Address, facts: Facts<'_>) -> bool {
    former_members(facts).is_some_and(|former| former.addresses().any(|it| it == address))
}

/// Whether that is the cluster of the former members.
pub(super) fn is_former_cluster(cluster: ClusterId, facts: Facts<'_>) -> bool {
    former_members(facts).is_some_and(|former| former.cluster == cluster)
}

/// Whether this joining replica is a founder that knows of no cluster to join.
pub(super) const fn is_free_founder(joins: Option<&ViewId>, facts: Facts<'_>) -> bool {
    joins.is_none() && facts.config.bootstrap.is_empty() && !facts.config.founders.is_empty()
}

/// Whether a running cluster knows the address of this first replica, which is about to create a cluster.
/// Its former cluster does not count, since the replica joins that one.
pub(super) fn is_claimed(hello: &PeerHello, facts: Facts<'_>) -> bool {
    matches!(facts.phase, Phase::AwaitingGreeting { .. })
        && facts.config.restore.is_none()
        && hello
            .view_id
            .is_some_and(|it| it.creator.is_none() && !is_former_cluster(it.cluster, facts))
}

/// Whether a hello makes this replica abandon its provisional cluster.
pub(super) fn must_abandon(hello: &PeerHello, facts: Facts<'_>) -> bool {
    let Some(creator) = facts.joined_view().and_then(View::creator) else { return false };
    // The log contains a promotion, so the cluster may be established.
    if facts.consensus.may_lack_committed_entries() {
        return false;
    }
    if creator.id == facts.id() {
        // Of two creators, the one with the lower cluster id continues.
        hello.view_id.is_some_and(|theirs| {
            theirs.creator == Some(hello.member.id) && theirs.cluster < facts.view().cluster
        })
    } else {
        // The creator has restarted under a new id, so it no longer has the cluster's state.
        hello.member.address == creator.address && hello.member.id != creator.id
    }
}
