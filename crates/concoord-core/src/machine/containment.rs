//! The replicated state that keeps one bad method from stopping the others: the
//! verdicts on steps, and the penalties and blocks of methods.
//!
//! | skipped units of a method | penalty |
//! | --- | --- |
//! | one skip of a slow unit | the short time limit |
//! | [`SKIPS_BEFORE_BLOCK`], and each further one | a block, each time twice as long |
//!
//! A penalty ends after [`PROBATION_MS`] without a further skip, or with an upgrade.

use std::collections::VecDeque;

use concoord_protocol::call::CallId;
use concoord_protocol::unit::{Attempt, Block, Culprit, Penalty, Restrictions};
use serde::{Deserialize, Serialize};

use super::catalog::Catalog;

const SKIPS_BEFORE_BLOCK: u32 = 3;
const FIRST_BLOCK_MS: u64 = 30_000;
const DOUBLINGS_MAX: u32 = 5;
const PROBATION_MS: u64 = 600_000;

/// How long overdue timers rest after a step has failed outside of any method. That may repeat.
const REST_MS: u64 = 10_000;
const REST_AFTER_TIMEOUT_MS: u64 = 120_000;

/// At most this many failed reads are remembered. A repetition of such a read is refused, and does not
/// count against its method again.
const READS_MAX: usize = 16;

/// The limit for the blocks of operators. Each call is compared with them.
pub(super) const BLOCKS_MAX: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Containment {
    /// Verdicts on earlier attempts have no effect.
    pub(crate) undecided: Attempt,
    pub(crate) restrictions: Restrictions,
    /// The log time before which the leader gives timers no turn.
    pub(super) rest_until_ms: u64,
    /// The latest reads that have caused a penalty. Only version 4 encodes them.
    #[serde(skip)]
    pub(super) counted_reads: VecDeque<CallId>,
}

impl Containment {
    pub(super) fn keep(&mut self, attempt: Attempt) {
        if attempt >= self.undecided {
            self.undecided = Attempt { step: attempt.step.saturating_add(1), skips: 0 };
        }
    }

    /// Begins the next attempt at the same step. Returns false if this one has had a verdict.
    pub(super) fn end_attempt(&mut self, attempt: Attempt) -> bool {
        if attempt < self.undecided {
            return false;
        }
        self.undecided = Attempt { skips: attempt.skips.saturating_add(1), ..attempt };
        true
    }

    /// Returns false if the attempt has had a verdict.
    pub(super) fn skip(&mut self, attempt: Attempt, culprit: &Culprit, clock_ms: u64) -> bool {
        if !self.end_attempt(attempt) {
            return false;
        }
        if culprit.method.is_none() {
            let rest = if culprit.was_slow { REST_AFTER_TIMEOUT_MS } else { REST_MS };
            self.rest_until_ms = clock_ms + rest;
        }
        self.penalize(culprit, clock_ms);
        true
    }

    pub(super) fn penalize(&mut self, culprit: &Culprit, clock_ms: u64) {
        let Some(method) = &culprit.method else { return };
        let penalties = &mut self.restrictions.penalties;
        let earlier = penalties.extract_if(.., |it| it.method == *method).next();
        let skips = earlier.as_ref().map_or(1, |it| it.skips.saturating_add(1));
        let doublings = skips.checked_sub(SKIPS_BEFORE_BLOCK).map(|it| it.min(DOUBLINGS_MAX));
        penalties.push(Penalty {
            method: method.clone(),
            skips,
            has_short_limit: culprit.was_slow || earlier.is_some_and(|it| it.has_short_limit),
            is_blocked: doublings.is_some(),
            until_ms: clock_ms + doublings.map_or(PROBATION_MS, |it| FIRST_BLOCK_MS << it),
        });
    }

    pub(super) fn penalize_read(&mut self, read: CallId, culprit: &Culprit, clock_ms: u64) {
        if !self.counted_reads.contains(&read) {
            self.counted_reads.push_front(read);
            self.counted_reads.truncate(READS_MAX);
            self.penalize(culprit, clock_ms);
        }
    }

    /// Returns the log time at which the next penalty changes.
    pub(super) fn due(&self) -> Option<u64> {
        self.restrictions.penalties.iter().map(|penalty| penalty.until_ms).min()
    }

    pub(super) fn expire(&mut self, clock_ms: u64) {
        self.restrictions.penalties.retain_mut(|penalty| {
            if penalty.until_ms <= clock_ms && std::mem::take(&mut penalty.is_blocked) {
                penalty.until_ms += PROBATION_MS;
            }
            penalty.until_ms > clock_ms
        });
    }

    /// Returns whether the block is new.
    pub(super) fn block(&mut self, block: Block) -> bool {
        let is_new = !self.restrictions.blocks.contains(&block);
        self.restrictions.blocks.extend(is_new.then_some(block));
        is_new
    }

    /// Without a name, this ends all blocks and the penalty of the method. Returns whether it had any.
    pub(super) fn unblock(&mut self, Block { method, name }: &Block) -> bool {
        let Restrictions { penalties, blocks } = &mut self.restrictions;
        let before = penalties.len() + blocks.len();
        blocks.retain(|it| it.method != *method || name.is_some() && it.name != *name);
        penalties.retain(|it| it.method != *method || name.is_some());
        penalties.len() + blocks.len() < before
    }

    /// New code gets a new chance. The blocks of operators stay with their classes.
    pub(super) fn upgraded(&mut self, catalog: &Catalog) {
        self.rest_until_ms = 0;
        self.restrictions.penalties.clear();
        self.restrictions.blocks.retain_mut(|Block { method, .. }| {
            method.class = catalog.resolve(&method.class).into();
            catalog.code.has(&method.class)
        });
    }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::unit::MethodName;

    use super::*;

    fn culprit() -> Culprit {
        let method = MethodName { class: "shop.Cart".into(), method: "reprice".into() };
        Culprit { method: Some(method), was_slow: true, ..Culprit::default() }
    }

    #[test]
    fn first_verdict_on_an_attempt_counts() {
        let (mut state, attempt) = (Containment::default(), |step, skips| Attempt { step, skips });
        assert!(state.skip(attempt(5, 0), &culprit(), 0));
        state.keep(attempt(5, 0));
        assert!(!state.skip(attempt(5, 0), &culprit(), 0));
        assert!(state.skip(attempt(5, 1), &culprit(), 0));
        state.keep(attempt(5, 2));
        assert!(!state.skip(attempt(5, 2), &culprit(), 0));
        assert!(!state.skip(attempt(4, 0), &culprit(), 0));
    }

    #[test]
    fn read_that_hangs_at_each_replica_counts_once() {
        let mut state = Containment::default();
        for sequence in [1, 1, 2, 1, 2, 2, 3] {
            assert_eq!(state.restrictions.all_blocks(), []);
            state.penalize_read(CallId { sequence, ..CallId::default() }, &culprit(), 0);
        }
        assert!(state.restrictions.is_blocked("shop.Cart", "a", "reprice"));
    }

    #[test]
    fn blocks_grow_and_the_penalty_ends_after_a_quiet_time() {
        let (mut state, mut clock_ms, mut seconds) = (Containment::default(), 0, Vec::new());
        for _ in 0..9 {
            state.penalize(&culprit(), clock_ms);
            let is_blocked = state.restrictions.is_blocked("shop.Cart", "a", "reprice");
            let end_ms = if is_blocked { state.due().unwrap() } else { clock_ms };
            seconds.push((end_ms - clock_ms) / 1000);
            clock_ms = end_ms;
            state.expire(clock_ms);
            assert_eq!(state.restrictions.all_blocks(), []);
        }
        assert_eq!(seconds, [0, 0, 30, 60, 120, 240, 480, 960, 960]);
        state.expire(clock_ms + PROBATION_MS);
        assert_eq!(state.restrictions, Restrictions::default());
    }
}
