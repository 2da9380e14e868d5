//! Calls with idempotency keys.

use concoord_protocol::call::IdempotencyKey;
use concoord_protocol::json_mark::JsonMark;
use concoord_protocol::limits::{
    CLIENT_KEYED_BYTES_MAX, IDEMPOTENCY_KEY_LIFETIME, RESULT_BYTES_MAX,
};

use super::*;

const REPEATED: Outcome = Outcome::Refused(Refusal::Repeated);

fn keyed(session: u64, sequence: u64, key: &str, method: &str) -> Call {
    Call {
        session: SessionId(session),
        sequence,
        idempotency_key: Some(IdempotencyKey::new(key)),
        method: method.into(),
        ..Call::default()
    }
}

fn returned(value: i64) -> Outcome {
    Outcome::Returned(Value::Int(value).encode().unwrap())
}

impl Harness {
    /// Applies a call, and returns its reply.
    fn reply_to(&mut self, call: Call) -> Outcome {
        self.apply(Command::Call(call));
        self.replies().remove(0).2
    }

    fn outcome(&self, session: u64, key: &str) -> Outcome {
        self.machine.read(&keyed(session, 99, key, Operation::GetOutcome.method())).unwrap()
    }
}

#[test]
fn mark_for_json_concerns_neither_the_key_nor_a_class_that_is_not_hosted() {
    let mut arguments = Arguments::default();
    JsonMark::default().add_to(&mut arguments);
    let arguments = arguments.encode().unwrap();
    let mut harness = Harness::new();
    let marked = Call { arguments, ..keyed(1, 1, "a", "increment_and_get") };
    assert_eq!(harness.reply_to(marked), returned(1));
    assert_eq!(harness.reply_to(keyed(2, 1, "a", "increment_and_get")), REPEATED);
}

#[test]
fn call_runs_once_even_if_its_first_session_has_ended() {
    let mut harness = Harness::new();
    assert_eq!(harness.reply_to(keyed(1, 1, "a", "increment_and_get")), returned(1));
    harness.apply(Command::Expire(SessionId(1)));
    assert_eq!(harness.reply_to(keyed(2, 1, "a", "increment_and_get")), REPEATED);
    assert_eq!(harness.reply_to(keyed(2, 2, "b", "increment_and_get")), returned(2));
    assert_eq!(harness.outcome(2, "a"), returned(1));
    assert_eq!(
        harness.reply_to(keyed(2, 3, "a", "decrement")),
        Outcome::Refused(Refusal::KeyReused)
    );
}

#[test]
fn key_is_deleted_after_its_lifetime() {
    let mut harness = Harness::new();
    harness.reply_to(keyed(1, 1, "a", "increment_and_get"));
    harness.time = IDEMPOTENCY_KEY_LIFETIME.as_secs() * 1000 - 1;
    assert_eq!(harness.reply_to(keyed(2, 1, "a", "increment_and_get")), REPEATED);
    harness.time += 1;
    harness.apply(Command::Wake);
    assert_eq!(harness.machine.state.idempotency_keys.normalized(), Default::default());
    assert_eq!(harness.reply_to(keyed(2, 2, "a", "increment_and_get")), returned(2));
}

#[test]
fn key_outlasts_an_outage() {
    let mut harness = Harness::new();
    let lifetime_ms = IDEMPOTENCY_KEY_LIFETIME.as_secs() * 1000;
    harness.reply_to(keyed(1, 1, "a", "increment_and_get"));
    harness.machine.note_end_of_outage();
    harness.time = 5 * lifetime_ms;
    assert_eq!(harness.reply_to(keyed(2, 1, "a", "increment_and_get")), REPEATED);
    harness.time += lifetime_ms;
    assert_eq!(harness.reply_to(keyed(2, 2, "a", "increment_and_get")), returned(2));
}

#[test]
fn clients_with_different_names_share_no_keys() {
    let mut harness = Harness::new();
    let origin = Origin { client_name: Some("web".into()), ..Origin::default() };
    harness.apply(Command::Open(ReplicaId(1), ConnectionId(4), origin));
    harness.reply_to(keyed(1, 1, "a", "increment_and_get"));
    assert_eq!(harness.outcome(4, "a"), Outcome::Refused(Refusal::OutcomeLost));
    assert_eq!(harness.reply_to(keyed(4, 1, "a", "increment_and_get")), returned(2));
}

#[test]
fn replicas_with_a_fast_and_a_slow_worker_stay_equal() {
    let digests = [true, false].map(|is_fast| {
        let mut harness = Harness::of(hosting);
        harness.apply(Command::Call(keyed(1, 1, "a", "work")));
        let ended = StepProgress::Ended(harness.hosted()[0].number, returned(7));
        if is_fast {
            harness.done(ended.clone());
        }
        harness.apply(Command::Expire(SessionId(1)));
        let lost = StepProgress::Ended(harness.hosted()[0].number, returned(0));
        assert_eq!(harness.reply_to(keyed(2, 1, "a", "work")), REPEATED);
        assert!(matches!(
            harness.reply_to(keyed(2, 2, "a", Operation::GetOutcome.method())),
            Outcome::Raised(_)
        ));
        assert_eq!(harness.outcome(2, "a"), if is_fast { returned(7) } else { REPEATED });
        harness.done(ended);
        harness.done(lost);
        assert_eq!(harness.outcome(2, "a"), returned(7));
        harness.machine.digest()
    });
    assert!(digests[0] == digests[1] && digests[0] != 0);
}

#[test]
fn parked_call_has_an_outcome_once_it_is_woken_or_its_session_ends() {
    let mut harness = Harness::new();
    harness.call(1, 1, &lock("x"), "acquire");
    for (session, key) in [(2, "a"), (3, "b")] {
        harness
            .apply(Command::Call(Call { object: lock("x"), ..keyed(session, 1, key, "acquire") }));
        assert_eq!(harness.outcome(1, key), REPEATED);
    }
    harness.call(1, 2, &lock("x"), "release");
    harness.apply(Command::Expire(SessionId(3)));
    assert!(matches!(harness.outcome(1, "a"), Outcome::Returned(_)));
    assert_eq!(harness.outcome(1, "b"), Outcome::Refused(Refusal::Cancelled));
}

#[test]
fn large_outcomes_beyond_the_limit_are_lost_but_their_keys_stay() {
    let mut harness = Harness::of(hosting);
    let large = Outcome::Returned(vec![0; RESULT_BYTES_MAX].into());
    let count = (CLIENT_KEYED_BYTES_MAX / RESULT_BYTES_MAX) as u64;
    for sequence in 1..=count {
        let call = keyed(1, sequence, &sequence.to_string(), "work");
        harness.apply(Command::Call(Call { acked: sequence, ..call }));
    }
    for number in 1..=count {
        harness.done(StepProgress::Ended(number, large.clone()));
    }
    assert!(harness.outcome(2, "1") == large);
    assert_eq!(harness.outcome(2, &count.to_string()), Outcome::Refused(Refusal::OutcomeLost));
    assert_eq!(harness.reply_to(keyed(2, 1, &count.to_string(), "work")), REPEATED);
}

#[test]
fn guard_is_checked_only_for_the_first_call_that_runs() {
    let mut harness = Harness::new();
    let guarded = |sequence, token| Call {
        guard: Some(Box::new(Guard { object: lock("x"), token })),
        ..keyed(2, sequence, "a", "increment_and_get")
    };
    assert!(matches!(harness.reply_to(guarded(1, 1)), Outcome::Refused(Refusal::Fenced { .. })));
    harness.call(1, 1, &lock("x"), "acquire");
    assert_eq!(harness.reply_to(guarded(2, 1)), returned(1));
    harness.call(1, 2, &lock("x"), "release");
    assert_eq!(harness.reply_to(guarded(3, 1)), REPEATED);
}
