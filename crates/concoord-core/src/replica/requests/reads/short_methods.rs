//! Finds the read-only methods that are *short*: so quick that the leader's worker may run them for a
//! client that reads at followers. A slow read there would stop all writes.
//!
//! The leader only knows how long each read took to be answered. So each method has a *score*,
//! which quick reads raise and late reads lower. No result depends on these times.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::call::{Call, Outcome};
use concoord_protocol::operation::Operation;

use super::delegation::SLOW;

/// The time that a quick read may take, and also each read before it in the same worker.
const QUICK: Duration = Duration::from_millis(10);

/// The highest score. A method is short only while it has this score. Each quick read adds 1.
const SHORT_SCORE: u32 = 100;

/// What a read that is not quick subtracts. A busy host or network also delays some reads, so only
/// a read that takes longer than [`SLOW`] clears the score.
const LATE_PENALTY: u32 = 10;

/// The most methods to remember for one class. A class may make up the names of its attributes.
const METHODS_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct ShortMethods {
    /// The scores, by class and method.
    scores: BTreeMap<String, BTreeMap<String, u32>>,
}

impl ShortMethods {
    pub(super) fn contains(&self, call: &Call) -> bool {
        let of_class = self.scores.get(&call.object.class);
        of_class.and_then(|it| it.get(&call.method)) == Some(&SHORT_SCORE)
    }

    /// Records that a read was answered after `time`. Its worker had `earlier` other reads to run first.
    pub(super) fn learn(&mut self, call: &Call, outcome: &Outcome, time: Duration, earlier: usize) {
        let places = u32::try_from(earlier + 1).unwrap_or(u32::MAX);
        if time > SLOW {
            return self.suspect(call);
        }
        if time > QUICK.saturating_mul(places) {
            return self.lower(call, LATE_PENALTY);
        }
        // A failed read may have skipped its work. All searches share one name, whatever they visit.
        let is_typical =
            matches!(outcome, Outcome::Returned(_)) && Operation::of(&call.method).is_none();
        if is_typical && !self.contains(call) {
            let methods = self.scores.entry(call.object.class.clone()).or_default();
            if methods.len() > METHODS_MAX {
                methods.clear();
            }
            *methods.entry(call.method.clone()).or_default() += 1;
        }
    }

    /// Records that a read has taken longer than [`SLOW`], even if it has not ended yet.
    pub(super) fn suspect(&mut self, call: &Call) {
        self.lower(call, SHORT_SCORE);
    }

    fn lower(&mut self, call: &Call, amount: u32) {
        let of_class = self.scores.get_mut(&call.object.class);
        if let Some(score) = of_class.and_then(|it| it.get_mut(&call.method)) {
            *score = score.saturating_sub(amount);
        }
    }
}
