//! Tests of results that are too large for a reply.

use concoord_protocol::limits::RESULT_BYTES_MAX;
use concoord_protocol::value::Exception;
use concoord_protocol::version::Version;

use super::*;

fn too_large(words: &str) -> Outcome {
    let words = format!("the result takes {words} bytes, {RESULT_BYTES_MAX} is the most");
    let exception = Exception::of("concoord.exception", "ResultTooLargeError", words);
    Outcome::Raised(Value::Exception(Box::new(exception)).encode().unwrap())
}

/// Appends texts of these lengths to a log. Returns the outcomes of a read of it: in the log of the
/// cluster, and without that.
fn outcomes(version: Version, lengths: &[usize], method: &str) -> [Outcome; 2] {
    let mut harness = Harness::new();
    harness.machine.state.view.version = version;
    let object = ObjectName { class: builtin::log::CLASS.into(), name: String::new() };
    for (sequence, length) in (1..).zip(lengths) {
        harness.call_with(1, sequence, &object, "append", vec![Value::Str("x".repeat(*length))]);
    }
    let (session, method) = (SessionId(2), method.into());
    let read = Call { session, sequence: 2, received: vec![1], object, method, ..Call::default() };
    harness.apply(Command::Call(read.clone()));
    [harness.replies().remove(0).2, harness.machine.read(&read).unwrap()]
}

#[test]
fn read_ends_at_the_limit_unless_version_1_needs_the_exact_size() {
    for (method, exact, at_least) in
        [("read", "9000016", "at least 6000011"), ("__str__", "9000017", "at least 6000008")]
    {
        let outcomes = |version| outcomes(version, &[3_000_000; 3], method);
        assert_eq!(outcomes(Version::V1), [exact, at_least].map(too_large));
        assert_eq!(outcomes(Version::V2), [at_least, at_least].map(too_large));
    }
}

#[test]
fn result_may_have_exactly_the_maximum_size() {
    // The list takes one byte, and each text five besides its characters.
    let half = RESULT_BYTES_MAX / 2;
    for outcome in outcomes(Version::V2, &[half, half - 11], "read") {
        assert!(matches!(outcome, Outcome::Returned(bytes) if bytes.len() == RESULT_BYTES_MAX));
    }
    for outcome in outcomes(Version::V2, &[half, half - 10], "read") {
        assert_eq!(outcome, too_large("4194305"));
    }
}
