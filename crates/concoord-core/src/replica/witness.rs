//! Witnesses: members that vote and store the log, but host no objects.
//!
//! Two replicas with objects and a witness tolerate the failure of any one of the three. The
//! witness needs little memory and time.
//!
//! # A witness as the leader
//!
//! Replicas with objects are elected first, since a witness waits longer for an election. But a
//! witness may be the only reachable member with the latest committed entries. Then no other can
//! win, and the witness must lead for a moment:
//!
//! 1. It sends its log to the replica with objects that has most of it.
//! 2. It transfers leadership to that replica ([`successor`]).
//!
//! Meanwhile the members act as if there was no leader ([`Facts::serving_leader`]): a witness
//! proposes no entries, changes no members, and answers no reads.
//!
//! # The log of a witness
//!
//! Replicas with objects can't install a snapshot from a witness, which has no objects. They can
//! only catch up from its log. So the leader reports the index that all of them have replicated,
//! and a witness keeps the log after it ([`report_replicated_index`]). A durable witness replaces the
//! log up to there on its disk by a membership-only snapshot ([`WitnessLog`](crate::replica::snapshots)). If a replica lags
//! further than the limit of the log, the witness deletes entries that this replica lacks, and
//! can't help it any more.
//!
//! # What a witness never does
//!
//! - It gives its state to no replica with objects, and takes no part in decisions about calls that
//!   crash their object.
//! - It does not continue alone.
//! - It does not tell other replicas that they were removed. They would delete the objects, and the
//!   witness has none.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `witness.txt`: a replica dies beside a witness
//! - `witness_leads.txt`: only the witness has the last call

use std::time::Duration;

use concoord_protocol::view::ReplicaId;
use tracing::Level;

use crate::peer::PeerMessage;
use crate::replica::base::{Actions, Facts};
use crate::replica::readiness::LeadingWitness;

/// How often a witness reports that it leads because it can't transfer leadership.
const REMINDER_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the leader if it is a witness, and why no replica with objects can lead.
pub(crate) fn leader(facts: Facts<'_>) -> Option<LeadingWitness> {
    let address = facts.leading_witness()?.address.clone();
    let mut silent = Vec::new();
    let mut left_behind = Vec::new();
    for member in facts.view().voters_with_objects().filter(|member| member.id != facts.id()) {
        if !facts.is_reachable(member.id) {
            silent.push(member.address.clone());
            continue;
        }
        // Only the leader knows how far the others are.
        if facts.consensus.is_leader() && !can_catch_up(member.id, facts) {
            left_behind.push(member.address.clone());
        }
    }
    Some(LeadingWitness { address, silent, left_behind })
}

/// Whether that replica can catch up from the log of this leader, without a snapshot.
fn can_catch_up(id: ReplicaId, facts: Facts<'_>) -> bool {
    let matched = facts.consensus.matched(id);
    matched > 0 && matched >= facts.consensus.start()
}

/// If this replica is a witness that leads, returns the replica with objects that has most of the
/// log. The consensus sends it the rest before it transfers leadership.
pub(crate) fn successor(facts: Facts<'_>) -> Option<ReplicaId> {
    if !facts.is_witness() || !facts.consensus.is_leader() {
        return None;
    }
    let others = facts.view().voters_with_objects().map(|member| member.id);
    others
        .filter(|id| facts.is_reachable(*id) && can_catch_up(*id, facts))
        .max_by_key(|id| facts.consensus.matched(*id))
}

/// Tells operators that this witness leads, if the transfer fails or takes long. `last_reminder` is
/// when it last did so.
pub(crate) fn remind(
    last_reminder: &mut Option<Duration>,
    facts: Facts<'_>,
    actions: &mut Actions,
) {
    if !facts.is_witness() || !facts.consensus.is_leader() {
        *last_reminder = None;
        return;
    }
    let now = facts.now();
    if *last_reminder.get_or_insert(now) + REMINDER_INTERVAL <= now {
        *last_reminder = Some(now);
        if let Some(witness) = leader(facts) {
            actions.note(Level::WARN, witness.to_string());
        }
    }
}

/// Reports to witnesses which part of the log all replicas with objects have.
pub(crate) fn report_replicated_index(facts: Facts<'_>, actions: &mut Actions) {
    if !facts.is_established_serving_leader() {
        return;
    }
    let view = facts.view();
    let matched = view.voters_with_objects().map(|member| facts.consensus.matched(member.id));
    let replicated = PeerMessage::ReplicatedIndex(matched.min().unwrap_or_default());
    let witnesses = view.members.iter().filter(|(member, _)| member.witness);
    actions.send_to_each(witnesses.map(|(member, _)| member.id), &replicated);
}
