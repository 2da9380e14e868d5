//! Which edits reach the worker.

use concoord_protocol::transaction::{self, Flaw};
use concoord_protocol::version::Version;

use super::*;

const EDIT: &str = Operation::Edit.method();

/// Sends an edit alone, and then in a transaction. Returns the outcomes that need no worker.
fn early_outcomes(version: Version, object: &ObjectName) -> Vec<Outcome> {
    let mut harness = Harness::of(hosting);
    harness.machine.state.view.version = version;
    harness.call(1, 1, object, EDIT);
    let mut replies = harness.replies();
    let inner = transaction::argument(object, EDIT, &[], None);
    harness.call_with(1, 2, &ObjectName::default(), Operation::Transaction.method(), vec![inner]);
    replies.extend(harness.replies());
    replies.into_iter().map(|(_, _, outcome)| outcome).collect()
}

#[test]
fn only_edits_of_hosted_objects_reach_the_worker() {
    assert_eq!(early_outcomes(Version::V5, &ObjectName::default()), []);
    let map = ObjectName { class: builtin::map::CLASS.into(), name: "a".into() };
    let outcomes = early_outcomes(Version::V5, &map);
    assert!(matches!(outcomes[..], [Outcome::Raised(_), Outcome::Raised(_)]), "{outcomes:?}");
}

#[test]
fn version_4_refuses_an_edit_as_release_2_3_does() {
    let alone = Refusal::NoSuchMethod { class: "First".into(), method: EDIT.into() };
    let together = Refusal::Malformed(Flaw::Reserved(EDIT.into()).to_string());
    let expected = [alone, together].map(Outcome::Refused);
    assert_eq!(early_outcomes(Version::V4, &ObjectName::default()), expected);
}

#[test]
fn repeated_edit_does_not_reach_the_worker_again() {
    let mut harness = Harness::of(hosting);
    harness.call(1, 1, &ObjectName::default(), EDIT);
    let [step] = harness.hosted().try_into().unwrap();
    harness.done(StepProgress::Ended(step.number, returned(Value::None)));
    harness.call(1, 1, &ObjectName::default(), EDIT);
    assert_eq!(harness.hosted(), []);
    assert_eq!(harness.replies(), [(1, 1, returned(Value::None))]);
}
