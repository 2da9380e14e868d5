//! Connections between replicas: the hello, its answer, and the messages.
//!
//! Each replica connects to each other one, and sends its messages on its own connection. A hello
//! contains the id of the sender's view. The receiver compares it with its own view
//! ([`check_hello`]):
//!
//! - It accepts a replica that has no view yet, and one with a compatible view.
//! - It answers [`Welcome::Removed`] to a removed replica, and to one with an earlier recovery
//!   epoch. That replica deletes its state and joins again.
//! - It refuses a replica of another cluster, of another fork, without an embedded class of the
//!   cluster, or without support for the cluster version.
//!
//! A replica without `-b` that is started again after a crash may not know all members. So members
//! greet the addresses of removed members, and such a replica joins the cluster that greets it
//! ([`follows_greeting`]).

use concoord_protocol::message::{PeerHello, Purpose, Welcome};
use concoord_protocol::version::Versions;
use concoord_protocol::view::{ClusterId, ReplicaId, View, ViewId};
use tracing::Level;

use super::founding::{Founding, is_former_cluster, is_free_founder};
use crate::error::MissingClass;
use crate::replica::base::{Facts, Phase};
use crate::replica::events::Config;
use crate::replica::readiness::{NotReady, text};

const TWO_CLUSTERS: &str = "these are two clusters, which can't be merged. Choose the one with \
    your data. Stop the replicas of the other, move their data folders away, and start them again";

/// Returns the hello for a connection of that purpose.
pub(super) fn hello(purpose: Purpose, facts: Facts<'_>) -> PeerHello {
    PeerHello {
        member: facts.config.member.clone(),
        view_id: facts.joined_view().map(View::id),
        class: facts.machine.default_class().into(),
        fingerprint: facts.machine.code().fingerprint.clone(),
        purpose,
        embedded: facts.machine.classes().embedded().map(|it| it.class.clone()).collect(),
    }
}

/// Decides whether to accept a peer. `joins` is the cluster that this replica is joining, once a peer
/// has named it. A removed peer must not learn of its removal before that is persisted.
pub(super) fn check_hello(
    hello: &PeerHello,
    joins: Option<&ViewId>,
    founding: &Founding,
    is_removal_unpersisted: bool,
    facts: Facts<'_>,
) -> Welcome {
    let me = &facts.config.member;
    if let Some(refusal) = refuse_other_classes(hello, facts) {
        return refusal;
    }
    if hello.member.id == me.id {
        // A name in `-b` may resolve to all replicas, including this one.
        return Welcome::NotYet("that is this replica itself".into());
    }
    if hello.view_id.is_none()
        && let Some(answer) = answer_without_data(joins, founding, facts)
    {
        return answer;
    }
    if let Some(answer) = check_founding(hello, joins, facts) {
        return answer;
    }
    if let Some(view) = facts.joined_view()
        && hello.view_id.is_none_or(|theirs| theirs.cluster == view.cluster)
        && !can_work_with(hello.member.versions, facts)
    {
        return Welcome::Unsupported(view.version);
    }
    if facts.consensus.is_going_solo() {
        return Welcome::NotYet("this replica is about to continue alone".into());
    }
    match (facts.joined_view(), hello.view_id) {
        (None, Some(theirs)) if facts.phase == Phase::Joining => {
            match joins_other_cluster(joins, &theirs) {
                Some(cluster) => {
                    Welcome::Refused(format!("this replica is joining another cluster, {cluster}"))
                }
                None => accept(facts),
            }
        }
        (None, _) => Welcome::NotYet(text(facts.phase.not_ready())),
        // The peer joins.
        (Some(view), None) => accept_new_replica(hello, view, facts),
        (Some(view), Some(theirs)) if theirs.is_fork_of(&view.id()) => Welcome::Refused(format!(
            "{} and {} belong to different forks of cluster {}, which can't be merged: stop \
                 the replicas of one fork, and start them again with -b to join the other",
            me.address, hello.member.address, view.cluster
        )),
        (Some(view), Some(theirs)) if view.cluster == theirs.cluster => {
            check_member(hello, &theirs, is_removal_unpersisted, view, facts)
        }
        (Some(_), Some(_)) if is_untouched(facts) => {
            Welcome::NotYet("this replica joins the cluster that greets it".into())
        }
        (Some(view), Some(theirs)) => {
            let others = view.members.len() - 1;
            let why = if others > 0 {
                format!("with {others} other members")
            } else if facts.machine.state().sessions.opened() > 0 {
                "and clients have used it".into()
            } else {
                "which continued alone".into()
            };
            let own = view.cluster;
            let other = theirs.cluster;
            Welcome::Refused(format!("this is cluster {own}, not {other}, {why}: {TWO_CLUSTERS}"))
        }
    }
}

/// Whether this member can replicate with a peer that has these versions.
fn can_work_with(peer: Versions, facts: Facts<'_>) -> bool {
    // Replicas that replay an old log talk in the version to which they will raise it.
    peer.contains(facts.view().version.max(facts.config.member.versions.min))
}

/// Returns the answer to a replica without data, if this one has none either.
fn answer_without_data(
    joins: Option<&ViewId>,
    founding: &Founding,
    facts: Facts<'_>,
) -> Option<Welcome> {
    let Config { member: me, founders, rejoins, .. } = facts.config;
    let is_empty = match facts.phase {
        Phase::AwaitingGreeting { .. } => false,
        Phase::Joining if me.learner || me.witness => joins.is_none() && rejoins.is_none(),
        Phase::Joining => is_free_founder(joins, facts) && founding.are_former_members_gone(facts),
        Phase::Joined | Phase::Leaving { .. } | Phase::Stopped => return None,
    };
    Some(if is_empty {
        Welcome::Empty { address: me.address.clone(), founders: founders.clone() }
    } else {
        Welcome::AwaitsCluster
    })
}

/// Returns the answer if the rules of [`founding`](super::founding) prevent the connection.
fn check_founding(hello: &PeerHello, joins: Option<&ViewId>, facts: Facts<'_>) -> Option<Welcome> {
    let ours = facts.joined_view().map(View::id).or_else(|| joins.copied());
    // A view id has a creator only while its cluster is provisional.
    let must_wait = match (ours, hello.view_id) {
        (None, None) => false,
        // Only founders join a provisional cluster, and only through its creator.
        (None, Some(theirs)) => theirs.creator.is_some_and(|id| id != hello.member.id),
        (Some(ours), None) => ours.creator.is_some_and(|id| {
            id != facts.id() || !facts.view().founders.contains(&hello.member.address)
        }),
        (Some(ours), Some(theirs)) if ours.cluster == theirs.cluster => false,
        (Some(ours), Some(theirs)) => match facts.joined_view() {
            // The peer must abandon its provisional cluster, and join this one.
            Some(view) if !view.is_provisional() && theirs.creator.is_some() => {
                return Some(Welcome::Removed(view.clone()));
            }
            _ => ours.creator.or(theirs.creator).is_some(),
        },
    };
    must_wait.then(|| Welcome::NotYet(NotReady::Founding.to_string()))
}

fn accept(facts: Facts<'_>) -> Welcome {
    Welcome::Peer {
        member: facts.config.member.clone(),
        view: facts.joined_view().cloned(),
        code: None,
    }
}

/// Accepts a replica that joins, and sends it the cluster's code if it needs that.
fn accept_new_replica(hello: &PeerHello, view: &View, facts: Facts<'_>) -> Welcome {
    let code = facts.machine.code();
    let is_needed = facts.machine.has_worker()
        && !hello.member.witness
        && hello.fingerprint != code.fingerprint;
    Welcome::Peer {
        member: facts.config.member.clone(),
        view: Some(view.clone()),
        code: is_needed.then(|| code.clone()),
    }
}

/// Decides whether to accept a peer of the same cluster and fork. `theirs` identifies its view,
/// `view` is that of this replica.
fn check_member(
    hello: &PeerHello,
    theirs: &ViewId,
    is_removal_unpersisted: bool,
    view: &View,
    facts: Facts<'_>,
) -> Welcome {
    if hello.purpose == Purpose::Greet {
        return accept(facts);
    }
    if is_removal_unpersisted {
        return Welcome::NotYet("a change of the members is not persisted yet".into());
    }
    if is_left_behind(view, hello.member.id, theirs) {
        // A replica that was removed deletes its objects, and a witness has none that could replace
        // them.
        if facts.is_witness() {
            return Welcome::NotYet("it was removed, as another member will confirm".into());
        }
        return Welcome::Removed(view.clone());
    }
    // That replica or a predecessor has continued alone. It will tell this one to join again.
    if theirs.recovery_epoch > view.recovery_epoch {
        let reason = "this replica has an old recovery epoch and is about to join again";
        return Welcome::NotYet(reason.into());
    }
    accept(facts)
}

/// Returns the refusal if the peer must have the same default class, or more embedded classes.
fn refuse_other_classes(hello: &PeerHello, facts: Facts<'_>) -> Option<Welcome> {
    let class = facts.machine.default_class();
    let must_match = match (facts.joined_view(), hello.view_id) {
        // A new member gets the default class with the state.
        (Some(view), None) => view.is_provisional(),
        (None, None) => !facts.config.founders.is_empty(),
        // Without `-b`, a replica follows only the greeting of a cluster of its class.
        (None, Some(_)) => facts.phase != Phase::Joining,
        (Some(view), Some(theirs)) => view.cluster != theirs.cluster,
    };
    if must_match && hello.class != class {
        // The default class of a stored cluster need not be in any option `-o`, so name the clusters.
        if let (Some(view), Some(theirs)) = (facts.joined_view(), hello.view_id) {
            let (own, other) = (view.cluster, theirs.cluster);
            return Some(Welcome::Refused(format!(
                "this is cluster {own}, not {other}: {TWO_CLUSTERS}"
            )));
        }
        let theirs = &hello.class;
        return Some(Welcome::Refused(format!(
            "this cluster hosts {class}, not {theirs}, as its default class: join it with \
             `-o {class}` as the first class, or start a cluster for the other class without -b"
        )));
    }
    let is_joining = hello.view_id.is_none() && !hello.member.witness;
    if !is_joining || facts.joined_view().is_none() || facts.is_witness() {
        return None;
    }
    let mut needed = facts.machine.catalog().embedded.iter().map(|interface| &interface.class);
    let missing = needed.find(|class| !hello.embedded.contains(class))?;
    Some(Welcome::Refused(MissingClass::Class(missing.clone()).to_string()))
}

/// Returns the cluster that this replica is joining, if the peer does not belong to it.
pub(super) fn joins_other_cluster(joins: Option<&ViewId>, theirs: &ViewId) -> Option<ClusterId> {
    let joins = joins?;
    (joins.cluster != theirs.cluster || joins.is_fork_of(theirs)).then_some(joins.cluster)
}

/// Whether a replica with that view no longer belongs to the cluster: it was removed, or has an
/// earlier recovery epoch.
pub(super) fn is_left_behind(view: &View, id: ReplicaId, at: &ViewId) -> bool {
    at.recovery_epoch < view.recovery_epoch
        || !at.is_ahead_of(&view.id()) && view.member(id).is_none()
}

/// Whether this replica was given no cluster, is alone in its own, and no client has ever used that.
fn is_untouched(facts: Facts<'_>) -> bool {
    let view = facts.view();
    facts.config.bootstrap.is_empty()
        && facts.config.founders.is_empty()
        && view.members.len() == 1
        && view.recovery_epoch == 0
        && facts.machine.state().sessions.opened() == 0
}

/// Whether this replica follows the greeting of a cluster, since it has just been started or was
/// never used.
pub(super) fn follows_greeting(hello: &PeerHello, founding: &Founding, facts: Facts<'_>) -> bool {
    let is_former = hello.view_id.is_some_and(|theirs| is_former_cluster(theirs.cluster, facts));
    let is_fresh = match facts.phase {
        // A replica that restores a backup starts a new cluster.
        Phase::AwaitingGreeting { .. } => {
            facts.config.restore.is_none() && (is_former || founding.are_former_members_gone(facts))
        }
        Phase::Joined => is_untouched(facts) && !facts.view().is_provisional(),
        Phase::Joining | Phase::Leaving { .. } | Phase::Stopped => false,
    };
    is_fresh
        && hello.class == facts.machine.default_class()
        && hello.member.id != facts.id()
        && hello.view_id.is_some_and(|theirs| theirs.creator.is_none())
}

/// Returns the log level for a refused peer. A fork of the same cluster is an error.
pub(super) fn refusal_level(theirs: Option<ViewId>, facts: Facts<'_>) -> Level {
    let ours = facts.joined_view().map(View::id);
    if ours.zip(theirs).is_some_and(|(ours, theirs)| ours.is_fork_of(&theirs)) {
        Level::ERROR
    } else {
        Level::WARN
    }
}
