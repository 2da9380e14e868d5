//! Finds the read-only methods that are *short*: so quick that the leader's worker may run them for a
//! client that reads at followers. A slow read there would stop all writes.
//!
//! The leader only knows how long each read took to be answered. So each method has a *score*,
//! which quick reads raise and late reads lower. No result depends on these times.

use std::collections::BTreeMap;
use std::time::Duration;

use concoord_protocol::call::{Call, Outcome};
use concoord_protocol::operation::Operation;

/// A read is *slow* if it takes longer than this. A member whose oldest unanswered read is slow gets
/// further reads only if all members have such a read.
pub(super) const SLOW: Duration = Duration::from_millis(200);

/// The time that a quick read may take.
pub(super) const QUICK: Duration = Duration::from_millis(10);

/// The highest score. A method is short only while it has this score. Each quick read adds 1.
const SHORT_SCORE: u32 = 100;

/// What a read that is not quick subtracts. A busy host or network also delays some reads, so only
/// a read that takes longer than [`SLOW`] rules its method out.
const LATE_PENALTY: u32 = 10;

/// The most methods to remember for one class. A class may make up the names of its attributes.
const METHODS_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rating {
    Score(u32),
    /// A read has taken longer than [`SLOW`]. The method may be slow for only one object or argument,
    /// so quick reads prove nothing any more.
    Slow,
}

#[derive(Default)]
pub(super) struct ShortMethods {
    /// The ratings, by class and method.
    ratings: BTreeMap<String, BTreeMap<String, Rating>>,
}

impl ShortMethods {
    pub(super) fn contains(&self, call: &Call) -> bool {
        self.rating(call) == Rating::Score(SHORT_SCORE)
    }

    /// Records that a worker has spent at most `time` on a read.
    pub(super) fn learn(&mut self, call: &Call, outcome: &Outcome, time: Duration) {
        let Rating::Score(score) = self.rating(call) else { return };
        // A failed read may have skipped its work. All searches share one name, whatever they visit.
        let is_typical =
            matches!(outcome, Outcome::Returned(_)) && Operation::of(&call.method).is_none();
        if time > SLOW {
            self.rule_out(call);
        } else if time > QUICK {
            self.rate(call, Rating::Score(score.saturating_sub(LATE_PENALTY)));
        } else if is_typical && score < SHORT_SCORE {
            self.rate(call, Rating::Score(score + 1));
        }
    }

    /// Records that a read has taken longer than [`SLOW`], even if it has not ended yet.
    pub(super) fn rule_out(&mut self, call: &Call) {
        self.rate(call, Rating::Slow);
    }

    fn rating(&self, call: &Call) -> Rating {
        let of_class = self.ratings.get(&call.object.class);
        of_class.and_then(|it| it.get(&call.method)).copied().unwrap_or(Rating::Score(0))
    }

    fn rate(&mut self, call: &Call, rating: Rating) {
        let methods = self.ratings.entry(call.object.class.clone()).or_default();
        if methods.len() < METHODS_MAX || methods.contains_key(&call.method) {
            methods.insert(call.method.clone(), rating);
        }
    }
}
