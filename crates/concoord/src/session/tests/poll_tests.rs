//! Polls for events.

use concoord_protocol::events::EventPage;
use concoord_protocol::message::{EventPoll, POLL_WAIT_MAX, answered_poll};
use concoord_protocol::value::{Arguments, Value};

use super::*;

const MILLISECOND: Duration = Duration::from_millis(1);

impl Harness {
    /// Polls after position 5, with the longest wait.
    fn poll(&mut self) -> Ticket {
        self.tickets += 1;
        let positional = vec![Value::Int(5), Value::Int(POLL_WAIT_MAX.as_millis() as i64)];
        let arguments = Arguments { positional, keyword: vec![] }.encode().unwrap();
        let new_call = NewCall { method: EVENTS.into(), arguments, ..NewCall::default() };
        self.session.call(self.now, Ticket(self.tickets), new_call);
        Ticket(self.tickets)
    }

    /// Returns a harness whose poll waits at the first of two replicas.
    fn polling() -> (Self, Ticket) {
        let mut harness = Self::new(&[1, 2]);
        let ticket = harness.poll();
        harness.serve(1, &[1, 2]);
        assert_eq!(harness.received(), [request(ticket, POLL_WAIT_MAX)]);
        (harness, ticket)
    }
}

fn request(ticket: Ticket, wait: Duration) -> Request {
    let wait_ms = wait.as_millis() as u64;
    Request::Events(ticket.0, EventPoll { after: Some(5), wait_ms, ..EventPoll::default() })
}

fn page(ticket: Ticket) -> Answer {
    Answer::Events(ticket.0, answered_poll(&EventPage::default(), false))
}

#[test]
fn poll_opens_no_session_and_sends_nothing_while_it_waits() {
    let (mut harness, ticket) = Harness::polling();
    harness.advance(POLL_WAIT_MAX);
    harness.send(&page(ticket));
    assert!(matches!(harness.results()[..], [(done, Ok(Reply::Outcome(..)))] if done == ticket));
    harness.advance(Duration::from_secs(60));
    assert_eq!(harness.received(), []);
    assert!(harness.session.is_connected());
}

#[test]
fn poll_is_sent_again_with_the_rest_of_its_wait() {
    let (mut harness, ticket) = Harness::polling();
    let end = harness.now + POLL_WAIT_MAX;
    harness.advance(Duration::from_secs(1));
    harness.disconnect();
    harness.serve(2, &[1, 2]);
    assert_eq!(harness.received(), [request(ticket, end.saturating_sub(harness.now))]);
}

#[test]
fn reader_leaves_a_replica_that_is_silent_after_the_wait() {
    let (mut harness, ticket) = Harness::polling();
    harness.advance((POLL_WAIT_MAX + PROBE_DELAY + PROBE_TIMEOUT).saturating_sub(MILLISECOND));
    assert!(harness.session.is_connected());
    harness.advance(MILLISECOND);
    harness.serve(2, &[1, 2]);
    assert_eq!(harness.received(), [request(ticket, Duration::ZERO)]);
}

#[test]
fn reader_stays_with_a_busy_replica_that_answers_its_probes() {
    let mut harness = Harness::open(&[1, 2]);
    let (ticket, end) = (harness.poll(), harness.now + POLL_WAIT_MAX + Duration::from_secs(30));
    while harness.now < end {
        harness.advance(100 * MILLISECOND);
        assert!(harness.session.is_connected());
        if harness.received().contains(&Request::KeepAlive(SESSION)) {
            harness.send(&Answer::Alive(SESSION));
        }
    }
    harness.send(&page(ticket));
    assert!(matches!(harness.results()[..], [(done, Ok(Reply::Outcome(..)))] if done == ticket));
}

#[test]
fn overdue_poll_does_not_delay_leaving_a_replica_that_is_cut_off() {
    let (mut harness, _) = Harness::polling();
    harness.advance(POLL_WAIT_MAX);
    harness.send(&Answer::Waiting("no quorum".into()));
    harness.advance(STUCK_TIMEOUT);
    assert_eq!(harness.dial(), 2);
}

#[test]
fn reader_leaves_a_replica_that_is_cut_off_before_the_wait_ends() {
    let (mut harness, _) = Harness::polling();
    harness.send(&Answer::Waiting("no quorum".into()));
    harness.advance(STUCK_TIMEOUT);
    assert_eq!(harness.dial(), 2);
}

#[test]
fn poll_outlives_the_session() {
    let mut harness = Harness::open(&[1]);
    let ticket = harness.poll();
    harness.send(&Answer::Expired(SESSION));
    assert_eq!(harness.results(), []);
    harness.serve(1, &[1]);
    assert!(matches!(harness.received()[..], [Request::Events(number, _)] if number == ticket.0));
}

#[test]
fn timeout_of_a_poll_starts_after_its_wait() {
    let (mut harness, ticket) = Harness::polling();
    let (start, timeout) = (harness.now, Duration::from_millis(100));
    let checked = harness.session.check_timeout(start + timeout, ticket, start, timeout);
    assert!(checked.is_ok_and(|at| at > start + POLL_WAIT_MAX));
    let end = start + POLL_WAIT_MAX + timeout;
    harness.session.check_timeout(end, ticket, start, timeout).unwrap_err();
}

#[test]
fn abandoned_poll_is_cancelled_and_its_answer_ignored() {
    let (mut harness, ticket) = Harness::polling();
    harness.session.abandon(harness.now, ticket);
    assert_eq!(harness.received(), [Request::CancelEvents(ticket.0)]);
    harness.send(&page(ticket));
    assert_eq!(harness.results(), []);
}
