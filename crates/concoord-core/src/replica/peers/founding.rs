//! How replicas that are started by the same command create exactly one cluster.
//!
//! # Problem
//!
//! A *founder* is a replica whose `-b` list contains its own address and at least one other. A
//! replica with `--learner` or `--witness` is never a founder. A founder without data can't tell a
//! first start from the loss of its disk. And two founders may decide at the same time to create a
//! cluster.
//!
//! # Steps
//!
//! 1. A founder connects to all addresses of the list. If a cluster answers, it joins. Founders
//!    that have no data and know of no cluster answer [`Welcome::Empty`].
//! 2. The empty founder with the lowest address creates a *provisional* cluster, which serves no
//!    clients. This *creator* is its only voter. For the first five seconds, all founders must be
//!    empty. After that, a majority of the list is enough. A listed replica prevents the creation
//!    if it knows of a cluster, or has another key and so can't tell. The cluster gets the highest
//!    version that all founders have announced, or the creator's lowest one if a founder is missing.
//! 3. The other founders join it as learners.
//! 4. Once a majority of the list, including the creator, has stored the cluster's state, the
//!    creator promotes a learner. This entry *establishes* the cluster.
//!
//! # Invariant
//!
//! A replica stores the state of one cluster only, and two majorities share a replica. So at most
//! one cluster is established, unless replicas lose their data. Safety does not depend on step 2,
//! which only makes a second provisional cluster rare.
//!
//! # Failures
//!
//! A replica abandons its provisional cluster and starts again with a new id
//!
//! - if it finds another cluster that is established;
//! - as the creator, if it finds a provisional cluster with a lower id;
//! - as a learner, if the creator has lost or abandoned its state;
//! - if it has not received the first snapshot in time.
//!
//! A majority of the list that has no data and can't reach the others founds a second cluster: for
//! these replicas, that looks exactly like a first start.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::message::{PeerHello, Welcome};
use concoord_protocol::version::Version;
use concoord_protocol::view::{Member, View, ViewId};
use tracing::Level;

use crate::replica::base::{Actions, Exit, Facts};
use crate::replica::events::Rejoin;
use crate::replica::readiness::list;

/// How long a founder waits for all other founders, which may have data, before a majority is
/// enough. Also how long a founder tries to join a provisional cluster.
const WAIT: Duration = Duration::from_secs(5);

/// How long the answer of a founder stays valid. The server reconnects at shorter intervals, which
/// renews the answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Ticks between two log lines about missing founders.
const REMINDER_TICKS: u64 = 500;

/// The tick of the first such line.
const FIRST_REMINDER_TICK: u64 = 50;

/// The state of a founder that has not joined a cluster.
#[derive(Default)]
pub(super) struct Founding {
    /// The last answer of each other founder, with its time.
    answers: BTreeMap<Address, (FounderAnswer, Duration)>,
    /// The highest version that each other founder has announced in its hello.
    versions: BTreeMap<Address, Version>,
    ticks: u64,
    /// How long this founder has asked a provisional cluster to add it.
    joining_for: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FounderAnswer {
    Empty,
    /// It is empty, but has another list, or advertises another address.
    OtherList,
    /// It has another key, so the handshake fails. It may be a member of a cluster.
    OtherKey,
    /// It belongs to an established cluster, or waits to join one.
    KnowsCluster,
    /// It belongs to a provisional cluster, or is a learner or witness that waits for any cluster.
    Waiting,
}

impl Founding {
    /// Records the answer from that address.
    pub(super) fn record(&mut self, from: &Address, welcome: &Welcome, facts: Facts<'_>) {
        let own_list = &facts.config.founders;
        let answer = match welcome {
            Welcome::Empty { address, founders } if address == from && founders == own_list => {
                FounderAnswer::Empty
            }
            Welcome::Empty { .. } => FounderAnswer::OtherList,
            Welcome::Denied(_) => FounderAnswer::OtherKey,
            Welcome::AwaitsCluster
            | Welcome::Unsupported(_)
            | Welcome::Peer { .. }
            | Welcome::Removed(_)
            | Welcome::Refused(_) => FounderAnswer::KnowsCluster,
            Welcome::Client { .. } | Welcome::NotYet(_) => FounderAnswer::Waiting,
        };
        if own_list.contains(from) {
            self.answers.insert(from.clone(), (answer, facts.now()));
        }
    }

    /// Records the versions of a replica that has sent a hello.
    pub(super) fn record_versions(&mut self, member: &Member, facts: Facts<'_>) {
        if facts.config.founders.contains(&member.address) {
            self.versions.insert(member.address.clone(), member.versions.max);
        }
    }

    /// Returns the highest version that all founders support; `None` until all have announced one.
    pub(super) fn common_version(&self, facts: Facts<'_>) -> Option<Version> {
        let me = &facts.config.member;
        let mut others = facts.config.founders.iter().filter(|founder| **founder != me.address);
        others.try_fold(me.versions.max, |version, other| {
            Some(version.min(*self.versions.get(other)?))
        })
    }

    fn answer_of(&self, founder: &Address, facts: Facts<'_>) -> Option<FounderAnswer> {
        if *founder == facts.config.member.address {
            return Some(FounderAnswer::Empty);
        }
        let (answer, at) = self.answers.get(founder)?;
        (*at + ANSWER_TIMEOUT >= facts.now()).then_some(*answer)
    }

    /// Whether this empty founder must create a provisional cluster now.
    pub(super) fn must_create(&self, facts: Facts<'_>) -> bool {
        let founders = &facts.config.founders;
        let mut empty = Vec::new();
        for founder in founders {
            match self.answer_of(founder, facts) {
                Some(FounderAnswer::Empty) => empty.push(founder),
                Some(FounderAnswer::OtherKey | FounderAnswer::KnowsCluster) => return false,
                Some(FounderAnswer::OtherList | FounderAnswer::Waiting) | None => {}
            }
        }
        let has_waited = facts.clock.started().is_some_and(|start| start + WAIT <= facts.now());
        let needed = if has_waited { founders.len() / 2 + 1 } else { founders.len() };
        empty.len() >= needed
            && (has_waited || self.common_version(facts).is_some())
            && empty.first() == Some(&&facts.config.member.address)
    }

    /// Warns of the founders that may have the data of an earlier cluster, since they do not answer.
    pub(super) fn warn_of_silent(&self, facts: Facts<'_>, actions: &mut Actions) {
        for founder in &facts.config.founders {
            if self.answer_of(founder, facts).is_none() {
                let text = format!(
                    "a new, empty cluster is founded, although {founder} does not answer. If that \
                     replica has the data of an earlier cluster, stop this one and recover from there"
                );
                actions.note(Level::WARN, text);
            }
        }
    }

    /// Performs the periodic work of a founder. `joins` is the cluster that it has found.
    pub(super) fn tick(
        &mut self,
        joins: Option<&ViewId>,
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> Option<Exit> {
        self.ticks += 1;
        if joins.is_some_and(|view| view.creator.is_some()) {
            self.joining_for += facts.config.tick;
            if self.joining_for >= WAIT {
                let reason = "the creator of the new cluster has not added this replica";
                return Some(Exit::Restart(Rejoin::default(), reason.into()));
            }
        } else if self.ticks % REMINDER_TICKS == FIRST_REMINDER_TICK {
            let text = if is_empty_founder(joins, facts) {
                self.describe_missing(facts)
            } else {
                format!(
                    "waiting for the leader of the existing cluster at {}",
                    list(&facts.config.founders)
                )
            };
            actions.note(Level::INFO, text);
        }
        None
    }

    fn describe_missing(&self, facts: Facts<'_>) -> String {
        let founders = &facts.config.founders;
        let mut text = format!(
            "waiting for a cluster to join, or for {} of the {} replicas in -b to found one",
            founders.len() / 2 + 1,
            founders.len()
        );
        for founder in founders {
            let problem = match self.answer_of(founder, facts) {
                Some(FounderAnswer::Empty) => continue,
                Some(FounderAnswer::OtherList) => {
                    "has another -b list or advertises another address"
                }
                Some(FounderAnswer::OtherKey) => "has another key",
                Some(FounderAnswer::KnowsCluster) => {
                    "belongs to an existing cluster, or waits for one"
                }
                Some(FounderAnswer::Waiting) => "is joining a cluster",
                None => "does not answer",
            };
            text += &format!("; {founder} {problem}");
        }
        text
    }
}

/// Whether this joining replica is a founder that knows of no cluster.
pub(super) const fn is_empty_founder(joins: Option<&ViewId>, facts: Facts<'_>) -> bool {
    joins.is_none() && facts.config.bootstrap.is_empty() && !facts.config.founders.is_empty()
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
