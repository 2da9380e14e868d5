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
//! 2. It transfers leadership to that replica ([`transfer_leadership`]).
//!
//! Meanwhile the members act as if there was no leader ([`Base::serving_leader`]): a witness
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
use crate::replica::base::Base;
use crate::replica::readiness::LeadingWitness;

/// How often a witness reports that it leads because it can't transfer leadership.
const REMINDER_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the leader if it is a witness, and why no replica with objects can lead.
pub(crate) fn leader(base: &Base) -> Option<LeadingWitness> {
    let address = base.leading_witness()?.address.clone();
    let mut silent = Vec::new();
    let mut left_behind = Vec::new();
    for member in base.view().voters_with_objects().filter(|member| member.id != base.id()) {
        if !base.is_reachable(member.id) {
            silent.push(member.address.clone());
            continue;
        }
        // Only the leader knows how far the others are.
        if base.consensus.is_leader() && !can_catch_up(member.id, base) {
            left_behind.push(member.address.clone());
        }
    }
    Some(LeadingWitness { address, silent, left_behind })
}

/// Whether that replica can catch up from the log of this leader, without a snapshot.
fn can_catch_up(id: ReplicaId, base: &Base) -> bool {
    let matched = base.consensus.matched(id);
    matched > 0 && matched >= base.consensus.start()
}

/// Transfers leadership from a witness to the replica with objects that has most of the log. The
/// consensus first sends that replica the rest. `last_reminder` is when the witness last reported
/// that it leads.
pub(crate) fn transfer_leadership(last_reminder: &mut Option<Duration>, base: &mut Base) {
    if !base.is_witness() || !base.consensus.is_leader() {
        *last_reminder = None;
        return;
    }
    let others = base.view().voters_with_objects().map(|member| member.id);
    let target = others
        .filter(|id| base.is_reachable(*id) && can_catch_up(*id, base))
        .max_by_key(|id| base.consensus.matched(*id));
    if let Some(target) = target {
        base.consensus.transfer(target);
    }
    // The transfer may fail, or take long. Tell operators if it does.
    let now = base.now();
    if *last_reminder.get_or_insert(now) + REMINDER_INTERVAL <= now {
        *last_reminder = Some(now);
        if let Some(witness) = leader(base) {
            base.note(Level::WARN, witness.to_string());
        }
    }
}

/// Reports to witnesses which part of the log all replicas with objects have.
pub(crate) fn report_replicated_index(base: &mut Base) {
    if !base.is_established_serving_leader() {
        return;
    }
    let view = base.view();
    let matched = view.voters_with_objects().map(|member| base.consensus.matched(member.id));
    let replicated = PeerMessage::ReplicatedIndex(matched.min().unwrap_or_default());
    let witnesses = view.members.iter().filter(|(member, _)| member.witness);
    for id in witnesses.map(|(member, _)| member.id).collect::<Vec<_>>() {
        base.send(id, replicated.clone());
    }
}
