//! Compares the stores of the replicas, so that a lost write is found.
//!
//! Each replica sends the others the digest of its last checkpoint: the sum of the hashes of all keys
//! and versions. A replica that finds a majority of the voters agreeing on another digest discards its
//! state, and copies theirs.
//!
//! Hosted objects must cost no member its place. So the digest covers only the table
//! of the state machine. Since that table has the events of hosted objects, digests are compared only
//! where the hosted objects have given the same answers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use concoord_protocol::view::ReplicaId;
use concoord_store::Summaries;
use tracing::Level;

use crate::machine::TABLE;
use crate::peer::PeerMessage;
use crate::replica::base::{Actions, Facts};

/// How many digests of each replica are kept. A slow store merges checkpoints, and so omits some.
const KEPT_MAX: usize = 16;

/// How often an unchanged digest is sent again, since a message may be lost.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The index and the term of a checkpoint.
type Position = (u64, u64);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoreDigest {
    /// The digest of the table of the state machine.
    pub(crate) digest: u64,
    /// The digest of the hosted answers.
    pub(crate) answers: u64,
}

impl StoreDigest {
    pub(super) fn of(summaries: &Summaries, answers: u64) -> Self {
        Self { digest: summaries.0.get(TABLE).map_or(0, |table| table.digest), answers }
    }
}

#[derive(Default)]
pub(super) struct Digests {
    known: BTreeMap<ReplicaId, VecDeque<(Position, StoreDigest)>>,
    /// The last own digest that was sent, and when.
    sent: Option<(Position, Duration)>,
    has_warned: bool,
}

impl Digests {
    /// Records a digest of a member. Returns whether it proves that the store of this replica is wrong.
    pub(super) fn record(
        &mut self,
        of: ReplicaId,
        (at, digest): (Position, StoreDigest),
        facts: Facts<'_>,
        actions: &mut Actions,
    ) -> bool {
        let known = self.known.entry(of).or_default();
        known.retain(|(other, _)| *other != at);
        known.push_back((at, digest));
        known.drain(..known.len().saturating_sub(KEPT_MAX));
        self.known.retain(|id, _| *id == facts.id() || facts.view().member(*id).is_some());

        let digest_of = |id| Some(self.known.get(&id)?.iter().find(|(other, _)| *other == at)?.1);
        let Some(own) = digest_of(facts.id()) else { return false };
        let comparable = |id| digest_of(id).filter(|digest| digest.answers == own.answers);
        let voters: Vec<_> =
            facts.view().voters_with_objects().map(|it| comparable(it.id)).collect();
        let has_majority = |digest: &StoreDigest| {
            2 * voters.iter().filter(|it| **it == Some(*digest)).count() > voters.len()
        };
        let majority = voters.iter().flatten().copied().find(has_majority);
        if majority.is_none()
            && !voters.contains(&None)
            && !std::mem::replace(&mut self.has_warned, true)
        {
            let text = format!(
                "the stores of the replicas differ at entry {}, and no majority agrees: remove the \
                 replica that you trust least, and let it join again",
                at.0
            );
            actions.note(Level::ERROR, text);
        }
        majority.is_some_and(|majority| majority != own)
    }

    /// Sends the last own digest to the other members, if it is new or was sent long ago.
    pub(super) fn report(&mut self, facts: Facts<'_>, actions: &mut Actions) {
        let Some(&(at, digest)) = self.known.get(&facts.id()).and_then(VecDeque::back) else {
            return;
        };
        if self.sent.is_some_and(|(last, when)| last == at && facts.now() < when + REPEAT_INTERVAL)
        {
            return;
        }
        self.sent = Some((at, facts.now()));
        actions.send_to_each(
            facts.other_members_with_objects(),
            &PeerMessage::MachineDigest(at, digest.digest, digest.answers),
        );
    }
}
