//! Hashes of the answers of hosted objects. Replicas compare them to detect divergence.

use concoord_protocol::call::{CallId, Outcome};
use concoord_protocol::message::{Emitted, StepProgress};
use concoord_protocol::value::Value;
use concoord_protocol::warnings::Warned;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::format::entry::StepId;

/// The hash of an answer: a result, an exception, an event, or the fact that a call is parked or
/// that due timers are left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AnswerHash {
    /// The entry that contains the step.
    pub(crate) index: u64,
    pub(crate) step: StepId,
    /// The hash of the call and its answer. It is the same on every replica.
    pub(crate) hash: u64,
}

impl AnswerHash {
    /// Returns a hash that tells this progress from any other of the same step.
    pub(crate) fn of_progress(progress: &StepProgress) -> u64 {
        Self::new(0, StepId::Internal(0), progress).hash
    }

    pub(super) fn new(index: u64, step: StepId, done: &StepProgress) -> Self {
        // A step may end other calls before it ends itself. Which step of an entry ends them may
        // differ between replicas: timers fire before the first step that the worker gets.
        let (kind, call, answer) = match done {
            StepProgress::Ended(_, outcome) => (0, step.into(), hash_of(outcome)),
            StepProgress::Parked(_) => (1, CallId::from(step), 0),
            StepProgress::Woken(_, woken, outcome) => (2, *woken, hash_of(outcome)),
            StepProgress::Emitted(_, event) => (3, CallId::default(), hash_of_event(event)),
            StepProgress::SkippedUnit(_) => (4, step.into(), 0),
            // Checkpoints keep no erased names.
            StepProgress::Erased(..) => (5, CallId::default(), 0),
            StepProgress::TimersLeft(_) => (6, CallId::default(), 0),
            StepProgress::Noted(..) => unreachable!("notes are no answers"),
        };
        let parts = [kind, call.session.0, call.sequence];
        let hash = xxh3_64_with_seed(parts.map(u64::to_le_bytes).as_flattened(), answer);
        Self { index, step, hash }
    }
}

fn hash_of_event(Emitted { object, value, place }: &Emitted) -> u64 {
    let parts = [object.class.as_bytes(), object.name.as_bytes(), value];
    parts.into_iter().fold((*place).into(), |hash, part| xxh3_64_with_seed(part, hash))
}

/// Hashes only the class of an exception. Its text and its traceback may contain paths and memory
/// addresses, which differ between hosts.
fn hash_of(outcome: &Outcome) -> u64 {
    match outcome {
        Outcome::Returned(bytes) => xxh3_64_with_seed(Warned::split(bytes).value, 1),
        Outcome::Raised(bytes) => match Value::decode(Warned::split(bytes).value) {
            Ok(Value::Exception(raised)) => {
                let class = format!("{}.{}", raised.module, raised.name);
                xxh3_64_with_seed(class.as_bytes(), 2)
            }
            Ok(_) | Err(_) => 2,
        },
        Outcome::Refused(_) => 3,
    }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::call::SessionId;
    use concoord_protocol::value::Exception;

    use super::*;

    fn hash(done: &StepProgress) -> u64 {
        let step = CallId { session: SessionId(1), sequence: 2 };
        AnswerHash::new(7, StepId::Call(step), done).hash
    }

    fn raised(name: &str, traceback: &str) -> StepProgress {
        let exception = Exception::builtin(name, format!("at {traceback}"));
        let exception = Exception { traceback: traceback.into(), ..exception };
        let bytes = Value::Exception(Box::new(exception)).encode().unwrap();
        StepProgress::Ended(1, Outcome::Raised(bytes))
    }

    #[test]
    fn hash_of_an_exception_is_that_of_its_class() {
        assert_eq!(hash(&raised("KeyError", "/a.py")), hash(&raised("KeyError", "/b.py")));
        assert_ne!(hash(&raised("KeyError", "/a.py")), hash(&raised("ValueError", "/a.py")));
    }

    #[test]
    fn every_kind_of_answer_has_its_own_hash() {
        let value = |bytes: &'static [u8]| Outcome::Returned(bytes.into());
        let other = CallId { session: SessionId(3), sequence: 4 };
        let all = [
            StepProgress::Ended(1, value(b"a")),
            StepProgress::Ended(1, value(b"b")),
            StepProgress::Parked(1),
            StepProgress::Woken(1, other, value(b"a")),
            StepProgress::Woken(1, CallId::default(), value(b"a")),
            raised("KeyError", ""),
        ];
        let hashes: std::collections::BTreeSet<u64> = all.iter().map(hash).collect();
        assert_eq!(hashes.len(), all.len());
        // The number differs between replicas.
        assert_eq!(hash(&StepProgress::Parked(1)), hash(&StepProgress::Parked(9)));
    }
}
