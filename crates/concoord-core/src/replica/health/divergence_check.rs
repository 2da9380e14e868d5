//! Finds replicas whose hosted objects have diverged from the objects of the other replicas.
//!
//! # The problem
//!
//! All replicas run the same calls in the same order, so their objects must give the same answers.
//! An object that depends on anything else (an environment variable, a file on the host, a module
//! that a method imports when it is called, bad memory) diverges from its copies. Nothing in the
//! log shows this, and after the next failover clients see another state.
//!
//! # The digest
//!
//! An *answer* is a returned value, the class of a raised exception, or the fact that a call waits.
//! The fact that a step has left due timers unfired also counts as an answer, because only the leader's
//! timers lead to entries that fire the rest.
//!
//! The digest of a replica *at index N* is the sum of the hashes of all answers of its hosted
//! objects to entries up to N. It is replicated state: a replica that starts from a snapshot
//! continues with the digest in it.
//!
//! Workers finish at different times. So replicas compare their digests at an index that the leader
//! names, never "now". The digest at an earlier index is the present one minus the hashes of the later
//! answers, which `AnswerHistory` keeps.
//!
//! # The protocol
//!
//! ```text
//!  leader ── Ask(N) ──────▶ every replica with the objects
//!  leader ◀─ Digest(N) ──── each, once its worker has run all calls up to N
//!  leader ── Differs(N) ──▶ X, whose digest is not the leader's
//!       X ── List ────────▶ leader
//!       X ◀─ Answers ────── leader
//! ```
//!
//! 1. While there are new answers, the leader asks four times a second. It names the last entry
//!    that its own worker has finished.
//! 2. A follower whose digest differs has diverged, and stops serving at once. It compares its answers
//!    one by one with the leader's answers, and logs the first difference.
//! 3. `copies` repairs the follower, which then tells the leader that its earlier digests no longer
//!    count.
//!
//! # Invariants
//!
//! - A diverged replica checks no other replica's digest, even if it leads.
//! - Replicas accept a judgement only from the present leader, and only within one recovery epoch and
//!   fork.
//! - The leader ignores digests of witnesses and of replicas that are no longer members.
//!
//! # What is not compared
//!
//! - Built-in objects: `concoord status` compares digests of their results.
//! - Answers of read-only calls, which may run on any replica.
//! - The state of hosted objects: `copies` compares that.
//!
//! # Examples
//!
//! `tests/golden` shows these cases message by message:
//!
//! - `divergence.txt`: a replica diverges and is repaired

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use concoord_protocol::limits::COMPARED_ANSWERS_MAX;
use concoord_protocol::view::ReplicaId;

use crate::format::entry::StepId;
use crate::machine::AnswerHash;
use crate::peer::{AnswerList, DivergenceMessage};

/// How often the leader asks the other replicas for their digests.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// The leader remembers at most this many *rounds*: requests for the digests at one index. A worker
/// that lags behind all remembered rounds is compared once it has caught up.
const ROUNDS_MAX: usize = 64;

/// How long a diverged replica waits for the other replica's list of recent answers.
const LIST_TIMEOUT: Duration = Duration::from_millis(500);

/// How far the worker of this replica is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkerProgress {
    /// All calls of entries up to this one have run.
    pub(crate) index: u64,
    /// The digest of all answers so far, including those to later entries.
    pub(crate) digest: u64,
}

/// A message that this replica must send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outgoing {
    pub(crate) to: ReplicaId,
    pub(crate) message: DivergenceMessage,
}

/// The first answer of this replica that differs from the answer of the replica that it was compared
/// with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstDifference {
    /// The answer to this step of the entry with this index differs.
    Step(u64, StepId),
    /// The first different answer belongs to the entry with this index, or to an earlier entry.
    Before(u64),
    /// The other replica did not list its answers in time.
    Unknown,
}

#[derive(Default)]
pub(crate) struct DivergenceCheck {
    history: AnswerHistory,
    /// All replicas are known to have given the same answers up to this entry.
    verified_index: u64,
    /// At the leader: the indexes for which it has requested digests, with the digests received so far.
    /// The newest round is last.
    rounds: VecDeque<Round>,
    last_asked: Duration,
    /// The leader's question that this replica has not answered yet.
    question: Option<Question>,
    /// Set once this replica has diverged.
    difference: Option<Difference>,
    /// The log index of the last snapshot or repaired state that this replica has loaded.
    loaded_index: u64,
}

/// A leader asks for the digest at an index.
struct Question {
    leader: ReplicaId,
    index: u64,
}

/// The digests that the replicas have reported for one log index.
struct Round {
    index: u64,
    digests: BTreeMap<ReplicaId, u64>,
}

enum Difference {
    /// This replica has asked `reference` for its recent answers at the time `since`, and waits for
    /// them.
    Searching {
        reference: ReplicaId,
        since: Duration,
    },
    Found(ReplicaId, FirstDifference),
    Reported,
}

impl DivergenceCheck {
    /// Records an answer of a hosted object.
    pub(crate) fn record(&mut self, answer: AnswerHash) {
        self.history.push(answer);
    }

    /// Discards the recorded answers, because this replica has loaded a snapshot at `index`.
    pub(crate) fn begin_after(&mut self, index: u64) {
        self.history = AnswerHistory { latest: VecDeque::new(), start: index };
        self.loaded_index = index;
    }

    pub(crate) const fn loaded_index(&self) -> u64 {
        self.loaded_index
    }

    /// At the leader: drops the rounds up to `index`. A follower has loaded a state at that index, so
    /// it can't report its digests for these rounds.
    pub(crate) fn drop_rounds_until(&mut self, index: u64) {
        self.rounds.retain(|round| round.index > index);
    }

    /// All replicas are known to have given the same answers up to this entry.
    pub(crate) const fn verified_index(&self) -> u64 {
        self.verified_index
    }

    /// Whether this replica has diverged.
    pub(crate) const fn has_diverged(&self) -> bool {
        self.difference.is_some()
    }

    /// Whether this replica has diverged and still looks for the first difference.
    pub(crate) const fn is_searching(&self) -> bool {
        matches!(self.difference, Some(Difference::Searching { .. } | Difference::Found(..)))
    }

    /// At the leader, at each tick: starts a round if one is due. Returns messages to send.
    pub(crate) fn ask(
        &mut self,
        me: ReplicaId,
        now: Duration,
        progress: WorkerProgress,
        replicas: impl FnOnce() -> Vec<ReplicaId>,
    ) -> Vec<Outgoing> {
        if now < self.last_asked + ASK_EVERY {
            return Vec::new();
        }
        self.last_asked = now;

        // Start a round if there are new answers since the last round.
        let newest = self.rounds.back().map_or(self.verified_index, |round| round.index);
        let has_news = progress.index > newest && self.history.last() > newest;
        if has_news && let Some(digest) = self.history.digest_at(progress.index, progress) {
            let digests = BTreeMap::from([(me, digest)]);
            self.rounds.push_back(Round { index: progress.index, digests });
            if self.rounds.len() > ROUNDS_MAX {
                self.rounds.pop_front();
            }
        }

        // Ask all replicas that have not reported a digest for the newest round. This also repeats lost
        // requests.
        let Some(round) = self.rounds.back() else { return Vec::new() };
        let index = round.index;
        let question = DivergenceMessage::Ask { index, verified_index: self.verified_index };
        let replicas = replicas();
        let silent = replicas.iter().copied().filter(|id| !round.digests.contains_key(id));
        let mut sent: Vec<_> =
            silent.map(|to| Outgoing { to, message: question.clone() }).collect();
        sent.extend(self.judge(me, index, &replicas));
        sent
    }

    /// At the leader: records the digest of the replica `from`, and compares the round's digests.
    /// Returns the messages to send.
    pub(crate) fn compare(
        &mut self,
        me: ReplicaId,
        from: ReplicaId,
        index: u64,
        digest: u64,
        replicas: &[ReplicaId],
    ) -> Vec<Outgoing> {
        let Some(round) = self.rounds.iter_mut().find(|round| round.index == index) else {
            return Vec::new();
        };
        // Ignore digests of witnesses, which have no answers, and of removed replicas.
        if replicas.contains(&from) {
            round.digests.insert(from, digest);
        }
        self.judge(me, index, replicas)
    }

    /// Compares the digests reported for `index` with the leader's digest. Returns a message for each
    /// replica that differs.
    fn judge(&mut self, me: ReplicaId, index: u64, replicas: &[ReplicaId]) -> Vec<Outgoing> {
        debug_assert!(!self.has_diverged(), "a diverged replica judges no other one");
        let Some(round) = self.rounds.iter().find(|round| round.index == index) else {
            return Vec::new();
        };
        let Some(&digest) = round.digests.get(&me) else { return Vec::new() };
        let judgement = DivergenceMessage::Differs(index);
        let mut to_diverged = Vec::new();
        let mut have_all_reported = true;
        for id in replicas.iter().copied() {
            match round.digests.get(&id) {
                Some(reported) if *reported == digest => {}
                Some(_) => to_diverged.push(Outgoing { to: id, message: judgement.clone() }),
                None => have_all_reported = false,
            }
        }
        // If all digests are equal, drop this round and the earlier rounds, because a digest covers all
        // earlier answers.
        if to_diverged.is_empty() && have_all_reported {
            self.verify(index);
            self.rounds.retain(|round| round.index > index);
        }
        to_diverged
    }

    /// Records that all replicas gave the same answers up to the entry at `index`.
    fn verify(&mut self, index: u64) {
        if index > self.verified_index {
            self.verified_index = index;
            self.history.forget(index);
        }
    }

    /// Records that the leader asks for the digest at `index`. An unanswered earlier question of the
    /// same leader is kept instead, because a worker that lags would never reach the newest index.
    pub(crate) fn handle_question(&mut self, leader: ReplicaId, index: u64, verified_index: u64) {
        self.verify(verified_index);
        if self.question.as_ref().is_none_or(|question| question.leader != leader) {
            self.question = Some(Question { leader, index });
        }
    }

    /// Returns the digest that the leader has asked for, once the worker has reached its index.
    pub(crate) fn answer(&mut self, progress: WorkerProgress) -> Option<Outgoing> {
        let Question { leader, index } =
            self.question.take_if(|question| question.index <= progress.index)?;
        // There is no digest if this replica started from a snapshot after `index`.
        let digest = self.history.digest_at(index, progress)?;
        Some(Outgoing { to: leader, message: DivergenceMessage::Digest { index, digest } })
    }

    /// Marks this replica as diverged from `reference`. Returns false if it was already marked.
    pub(crate) fn diverge(&mut self, reference: ReplicaId, now: Duration) -> bool {
        if self.has_diverged() {
            return false;
        }
        self.difference = Some(Difference::Searching { reference, since: now });
        true
    }

    /// Marks this replica as diverged, on evidence other than a different answer. Returns false if it
    /// was already marked.
    pub(crate) fn set_diverged(&mut self) -> bool {
        let is_new = !self.has_diverged();
        self.difference.get_or_insert(Difference::Reported);
        is_new
    }

    /// Clears the mark that this replica has diverged.
    pub(crate) fn forget_difference(&mut self) {
        self.difference = None;
    }

    /// Returns a message with this replica's recent answers, in which a diverged replica can find its
    /// first difference.
    pub(crate) fn list(&self, progress: WorkerProgress) -> DivergenceMessage {
        let AnswerHistory { latest, start } = &self.history;
        DivergenceMessage::Answers(AnswerList {
            start: *start,
            digest: self.history.digest_at(*start, progress).unwrap_or_default(),
            end: progress.index,
            answers: latest.iter().map(|answer| (answer.step, answer.hash as u32)).collect(),
        })
    }

    /// Finds the first answer of this replica that differs from the list `theirs`, if this replica has
    /// asked `from` for that list.
    pub(crate) fn search(
        &mut self,
        from: ReplicaId,
        theirs: &AnswerList,
        progress: WorkerProgress,
    ) {
        if let Some(Difference::Searching { reference, .. }) = self.difference
            && reference == from
        {
            let first = self.history.first_difference(theirs, progress);
            self.difference = Some(Difference::Found(from, first));
        }
    }

    /// Returns the first difference once the search for it has ended or timed out. Later calls return
    /// `None`.
    pub(crate) fn report(&mut self, now: Duration) -> Option<Finding> {
        let report = match self.difference {
            Some(Difference::Found(reference, first)) => Finding { reference, first },
            Some(Difference::Searching { reference, since }) if since + LIST_TIMEOUT <= now => {
                Finding { reference, first: FirstDifference::Unknown }
            }
            Some(Difference::Searching { .. } | Difference::Reported) | None => return None,
        };
        self.difference = Some(Difference::Reported);
        Some(report)
    }
}

/// The first answer in which this replica differs from the replica `reference`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) reference: ReplicaId,
    pub(crate) first: FirstDifference,
}

/// The latest answers of this replica, in the order in which the worker gave them.
#[derive(Default)]
struct AnswerHistory {
    latest: VecDeque<AnswerHash>,
    /// `latest` contains all answers to the entries after this index.
    start: u64,
}

impl AnswerHistory {
    fn push(&mut self, answer: AnswerHash) {
        self.latest.push_back(answer);
        if self.latest.len() > COMPARED_ANSWERS_MAX
            && let Some(oldest) = self.latest.pop_front()
        {
            self.start = self.start.max(oldest.index);
        }
    }

    /// Drops the answers to the entries up to `index`, since the leader asks for no earlier digest.
    fn forget(&mut self, index: u64) {
        self.latest.retain(|answer| answer.index > index);
        self.start = self.start.max(index);
    }

    /// Returns the index of the last entry with an answer, or 0.
    fn last(&self) -> u64 {
        self.latest.back().map_or(0, |answer| answer.index)
    }

    /// Returns the digest of all answers up to `index`; `None` if the worker has not reached `index`,
    /// or if the later answers are no longer all kept.
    fn digest_at(&self, index: u64, progress: WorkerProgress) -> Option<u64> {
        if !(self.start..=progress.index).contains(&index) {
            return None;
        }
        let later = self.latest.iter().filter(|answer| answer.index > index);
        Some(later.fold(progress.digest, |digest, answer| digest.wrapping_sub(answer.hash)))
    }

    fn first_difference(&self, theirs: &AnswerList, progress: WorkerProgress) -> FirstDifference {
        if self.digest_at(theirs.start, progress).is_some_and(|digest| digest != theirs.digest) {
            return FirstDifference::Before(theirs.start);
        }

        // A step may have several answers, because it may complete waiting calls before it ends. So
        // compare the sum of the hashes of each step.
        let mut sums: BTreeMap<StepId, u32> = BTreeMap::new();
        for (step, hash) in &theirs.answers {
            let sum = sums.entry(*step).or_default();
            *sum = sum.wrapping_add(*hash);
        }
        for AnswerHash { step, hash, .. } in &self.latest {
            let sum = sums.entry(*step).or_default();
            *sum = sum.wrapping_sub(*hash as u32);
        }

        // Compare only entries that both histories cover.
        let first_index = theirs.start.max(self.start).saturating_add(1);
        let last_index = theirs.end.min(progress.index);
        let first = self
            .latest
            .iter()
            .filter(|answer| (first_index..=last_index).contains(&answer.index))
            .filter(|answer| sums.get(&answer.step).is_some_and(|sum| *sum != 0))
            .min_by_key(|answer| answer.index);
        first.map_or(FirstDifference::Unknown, |answer| {
            FirstDifference::Step(answer.index, answer.step)
        })
    }
}

#[cfg(test)]
mod tests;
