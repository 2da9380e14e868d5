//! When a replica starts an election.
//!
//! An election starts after one to two election timeouts without a leader. A follower whose stream
//! to the leader breaks does not wait for that: it campaigns at once, or after a short delay that
//! depends on its rank among the voters (`Consensus::leader_lost`). Pre-votes make this harmless
//! if only one connection was cut.
//!
//! A *reluctant* replica comes after all others, since its host is slower. It still wins if only it has the
//! whole log, and then hands over.

use concoord_protocol::view::View;
use raft_rs::StateRole;

use super::{Consensus, Pace, Random};

/// How often a follower campaigns early after its stream to the leader broke. Then it waits for the
/// normal election timeout.
const EARLY_CAMPAIGNS_MAX: u32 = 12;

/// Slow disks prolong an election by at most this many election timeouts.
const WRITING_TIMEOUTS_MAX: usize = 4;

/// No replica waits for more election timeouts before it campaigns.
pub(super) const TIMEOUTS_MAX: usize = 3 + WRITING_TIMEOUTS_MAX;

/// What the hosts mean for an election.
#[derive(Clone, Copy, Default)]
pub(crate) struct Candidacy {
    /// Whether another voter should rather be elected.
    pub(crate) is_reluctant: bool,
    /// How long a quorum takes for a write.
    pub(crate) write_ticks: usize,
}

/// Campaigns before the election timeout, since the stream to the leader broke.
pub(super) struct EarlyElection {
    /// The position of this replica among the voters that may succeed the leader.
    rank: u32,
    /// Ticks until the next campaign.
    ticks: u32,
    tries: u32,
}

impl Consensus {
    /// The stream to the leader broke. The first of the voters that may succeed it campaigns at once,
    /// each further one somewhat later. Witnesses come last, since they would only transfer
    /// leadership.
    ///
    /// The replica forgets the leader. This ends the lease during which a voter refuses its vote to
    /// other candidates. So a pre-vote succeeds only if a majority has lost the leader, and a
    /// single broken connection causes no election.
    pub(crate) fn leader_lost(&mut self, view: &View) {
        // All voters derive the same order from the view.
        let me = (self.is_witness, self.id());
        let leader = self.leader();
        let candidates = view.voters().filter(|voter| Some(voter.id) != leader);
        let earlier = candidates
            .filter(|voter| self.candidacy.is_reluctant || (voter.witness, voter.id) < me)
            .count();
        let rank = u32::try_from(earlier).unwrap_or(u32::MAX);
        let term = self.node.raft.term;
        self.node.raft.become_follower(term, raft_rs::INVALID_ID);
        self.early_election = Some(EarlyElection { rank, ticks: 0, tries: EARLY_CAMPAIGNS_MAX });
        if rank == 0 {
            self.campaign_early();
        } else if let Some(early_election) = self.early_election.as_mut() {
            // Give the replicas before this one time to win.
            early_election.ticks = 4 * rank;
        }
        self.reset_election_timeout();
    }

    pub(crate) const fn set_candidacy(&mut self, candidacy: Candidacy) {
        self.candidacy = candidacy;
    }

    fn campaign_early(&mut self) {
        let Some(mut early_election) = self.early_election.take() else { return };
        if early_election.tries > 0 && self.node.raft.state != StateRole::Candidate {
            self.campaign();
        }
        if early_election.tries > 0 {
            early_election.tries -= 1;
            // The first replica retries soon. The others leave more time, so that they don't
            // compete.
            early_election.ticks =
                2 + 5 * early_election.rank + u32::try_from(self.random.below(2)).unwrap_or(0);
            self.early_election = Some(early_election);
        }
    }

    /// Whether this replica may start an election. The library does not check these conditions:
    ///
    /// - The replica must be a voter. Others can campaign too, and the library panics if they win.
    /// - A received snapshot must be persisted.
    /// - The replica must apply entries.
    /// - The log of an only voter must be persisted, since it commits without any other replica.
    pub(super) fn may_campaign(&self) -> bool {
        let raft = &self.node.raft;
        if self.is_leader() {
            return true;
        }
        if self.pace == Pace::Paused {
            return false;
        }
        if !raft.promotable() || raft.raft_log.applied < self.node.store().start() {
            return false;
        }
        let is_log_persisted = raft.raft_log.persisted == raft.raft_log.last_index();
        !raft.prs().is_singleton() || is_log_persisted && self.oldest_unpersisted().is_none()
    }

    pub(super) fn campaign(&mut self) {
        if !self.may_campaign() {
            return;
        }
        // The library refuses this only while a committed change of the members is not applied. The
        // election timeout will try again.
        drop(self.node.campaign());
        self.reset_election_timeout();
    }

    /// A tick has passed.
    pub(super) fn tick_early_election(&mut self) {
        if self.leader().is_some() {
            self.early_election = None;
        }
        let is_due = self.early_election.as_mut().is_some_and(|early_election| {
            early_election.ticks = early_election.ticks.saturating_sub(1);
            early_election.ticks == 0
        });
        if is_due {
            self.campaign_early();
        }
    }

    /// Replaces the random election timeout of the library with a timeout that depends only on the
    /// seed, the term and the time. So a simulation can be repeated, however often the library draws. A
    /// witness or a reluctant replica waits longer, so that the others are elected first.
    pub(super) fn reset_election_timeout(&mut self) {
        let election = self.timing.election;
        let epoch = self.ticks / (2 * election as u64);
        let mut random = Random(self.random.0 ^ self.node.raft.term.rotate_left(32) ^ epoch);
        let minimum =
            if self.is_witness || self.candidacy.is_reluctant { 2 * election } else { election };
        // A vote waits for the present write, and then for its own. A new campaign would make it void.
        let writing = if self.leader().is_none() { 2 * self.candidacy.write_ticks } else { 0 };
        let timeout =
            minimum + writing.min(WRITING_TIMEOUTS_MAX * election) + random.below(election);
        self.node.raft.set_randomized_election_timeout(timeout);
    }
}
