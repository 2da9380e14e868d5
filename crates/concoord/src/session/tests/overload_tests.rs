//! Calls for which the cluster has no time or no memory.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn refusal_after_the_deadline_is_an_overload() {
    let mut harness = Harness::open(&[1]);
    let (ticket, start) = (harness.call(), harness.now);
    harness.session.check_timeout(start + SECOND, ticket, start, 2 * SECOND).unwrap();
    let deadline = Request::Deadline(CallId { session: SESSION, sequence: 2 }, SECOND);
    assert!(harness.received().contains(&deadline));
    harness.send(&Answer::Reply { sequence: 2, outcome: Outcome::Refused(Refusal::Cancelled) });
    let error = harness.results().remove(0).1.unwrap_err();
    assert!(error.is_overloaded() && !error.outcome_unknown());
}

#[test]
fn parked_call_that_meets_a_full_queue_is_sent_again_before_later_ones() {
    let mut harness = Harness::open(&[1]);
    harness.call();
    harness.send(&Answer::Parked { sequence: 2 });
    harness.disconnect();
    harness.serve(1, &[1]);
    harness.received();
    harness.send(&Answer::Busy { sequence: 2 });
    harness.call();
    assert_eq!(calls(&harness.received()), []);
    harness.now += SECOND / 2;
    harness.call();
    assert_eq!(calls(&harness.received()), [(2, 3), (3, 3), (4, 3)]);
}

#[test]
fn abandoned_busy_calls_are_cancelled_after_a_reconnection() {
    let mut harness = Harness::open(&[1]);
    let large = NewCall { arguments: vec![0; 3 << 20].into(), ..NewCall::default() };
    (2..20).for_each(|number| harness.session.call(harness.now, Ticket(number), large.clone()));
    let sent: Vec<_> = calls(&harness.received()).iter().map(|call| call.0).collect();
    for &sequence in &sent {
        harness.send(&Answer::Busy { sequence });
    }
    (2..20).for_each(|number| harness.session.abandon(harness.now, Ticket(number)));
    harness.disconnect();
    harness.serve(1, &[1]);
    assert_eq!(cancels(&harness.received()), sent);
}
