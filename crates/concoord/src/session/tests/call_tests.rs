//! Tests of calls and queries: numbers, acknowledgements, timeouts and the end of the client.

use concoord_protocol::call::ObjectName;

use super::*;

#[test]
fn call_without_reply_is_sent_again_with_its_number() {
    let mut harness = Harness::open(&[1, 2]);
    let ticket = harness.call();
    assert_eq!(calls(&harness.received()), [(2, 2)]);
    harness.disconnect();
    let hello = harness.serve(2, &[1, 2]);
    assert_eq!(hello.session, Some((CLUSTER, SESSION)));
    assert_eq!(calls(&harness.received()), [(2, 2)]);
    harness.send(&returned(2));
    let [(done, Ok(_))] = &harness.results()[..] else { panic!("one reply") };
    assert_eq!(*done, ticket);
}

#[test]
fn acked_is_below_every_call_without_reply() {
    let mut harness = Harness::open(&[1]);
    for _ in 0..3 {
        harness.call();
    }
    assert_eq!(calls(&harness.received()), [(2, 2), (3, 2), (4, 2)]);
    harness.send(&returned(3));
    harness.call();
    assert_eq!(calls(&harness.received()), [(5, 2)]);
    harness.send(&returned(2));
    harness.call();
    assert_eq!(calls(&harness.received()), [(6, 4)]);
}

#[test]
fn calls_beyond_the_window_wait() {
    let mut harness = Harness::open(&[1]);
    for _ in 0..SESSION_CALLS_MAX + 10 {
        harness.call();
    }
    let sent = calls(&harness.received());
    assert!(sent.iter().all(|(sequence, acked)| sequence - acked < SESSION_CALLS_MAX));
    assert_eq!(sent.len() as u64, SESSION_CALLS_MAX);
    harness.send(&returned(3));
    assert_eq!(calls(&harness.received()), [], "call 2 blocks the window");
    harness.send(&returned(2));
    assert_eq!(calls(&harness.received()).len(), 2);
}

#[test]
fn large_calls_wait_for_each_other() {
    let mut harness = Harness::open(&[1]);
    for ticket in 100..120 {
        let arguments = Bytes::from(vec![0; 4 << 20]);
        harness.session.call(
            harness.now,
            Ticket(ticket),
            NewCall { method: "put".into(), arguments, ..NewCall::default() },
        );
    }
    assert_eq!(calls(&harness.received()).len(), 8);
    harness.send(&returned(2));
    assert_eq!(calls(&harness.received()).len(), 1);
}

#[test]
fn session_stays_connected_during_large_calls() {
    let mut harness = Harness::open(&[1]);
    for ticket in 100..140 {
        let arguments = Bytes::from(vec![0; 1 << 20]);
        let new_call = NewCall { method: "put".into(), arguments, ..NewCall::default() };
        harness.session.call(harness.now, Ticket(ticket), new_call);
    }
    // The connection carries 1 MiB per second, and the replica answers each call that has arrived.
    for _ in 0..400 {
        harness.advance(Duration::from_millis(100));
        let bytes = harness.session.output().len().min((1 << 20) / 10);
        harness.wire.extend_from_slice(&harness.session.output()[..bytes]);
        harness.session.written(harness.now, bytes);
        while let Some(frame) = take_frame(&mut harness.wire, FRAME_BYTES_MAX).unwrap() {
            let request = read_message(&frame).unwrap();
            if let Request::KeepAlive(id) = request {
                harness.send(&Answer::Alive(id));
            } else if let Request::Call(call) = request {
                harness.send(&returned(call.sequence));
            }
        }
        assert_eq!(harness.session.health(harness.now).state, SessionState::Connected);
    }
}

#[test]
fn abandoned_call_is_not_sent_again() {
    let mut harness = Harness::open(&[1]);
    let (first, second) = (harness.call(), harness.call());
    harness.received();
    harness.session.abandon(harness.now, first);
    harness.session.abandon(harness.now, second);
    harness.send(&returned(3));
    assert_eq!(harness.results(), []);
    harness.disconnect();
    harness.call();
    harness.serve(1, &[1]);
    let received = harness.received();
    assert_eq!((calls(&received), cancels(&received)), (vec![(4, 2)], vec![2]));
    harness.send(&returned(2));
    harness.send(&returned(4));
    harness.call();
    assert_eq!(calls(&harness.received()), [(5, 5)], "the abandoned ones are acknowledged");
}

#[test]
fn timeout_names_the_addresses_that_were_tried() {
    let mut harness = Harness::new(&[1, 2]);
    let ticket = harness.call();
    harness.fail(1);
    harness.fail(2);
    let error = harness.session.time_out(harness.now, ticket, Duration::from_secs(5));
    assert_eq!(
        error.to_string(),
        "no replica could be reached within 5s: \
         127.0.0.1:1: connection refused; 127.0.0.1:2: connection refused"
    );
    assert!(!error.outcome_unknown());
}

#[test]
fn timeout_says_what_the_cluster_waits_for() {
    let mut harness = Harness::open(&[1]);
    let ticket = harness.call();
    harness.send(&Answer::Waiting("no quorum: 1 of 3 members is here".into()));
    let error = harness.session.time_out(harness.now, ticket, Duration::from_secs(5));
    assert!(error.to_string().ends_with("(no quorum: 1 of 3 members is here)"), "{error}");
    assert!(error.outcome_unknown());
}

#[test]
fn queries_are_sent_again_after_a_reconnect() {
    let mut harness = Harness::open(&[1]);
    let ticket = harness.query(Query::Interface);
    assert_eq!(harness.received(), [Request::Interface("Counter".into())]);
    harness.disconnect();
    harness.serve(1, &[1]);
    let expected = [Request::Interface("Counter".into()), Request::KeepAlive(SESSION)];
    assert_eq!(harness.received(), expected);
    harness.send(&Answer::Interface(Interface::default()));
    assert_eq!(harness.results(), [(ticket, Ok(Reply::Interface(Interface::default())))]);
}

#[test]
fn closing_ends_the_session_and_all_calls() {
    let mut harness = Harness::open(&[1]);
    let (sent, query) = (harness.call(), harness.query(Query::Status));
    harness.received();
    harness.session.close();
    assert_eq!(harness.received(), [Request::Close(SESSION)]);
    let ends = [(sent, Err(Error::SessionExpired)), (query, Err(Error::Closed))];
    assert_eq!(harness.results(), ends);
    assert_eq!(harness.session.dial(harness.now), Dial::Idle);
}

#[test]
fn call_with_too_long_a_name_is_refused_and_not_sent() {
    let mut harness = Harness::open(&[1]);
    for (bytes, is_sent) in [(1024, true), (1025, false)] {
        let object = ObjectName { class: "Counter".into(), name: "n".repeat(bytes) };
        let new_call = NewCall { object, method: "increment".into(), ..NewCall::default() };
        harness.session.call(harness.now, Ticket(bytes as u64), new_call);
        assert_eq!(calls(&harness.received()).len(), usize::from(is_sent));
    }
    let [(_, Err(error))] = &harness.results()[..] else { panic!("one error") };
    assert_eq!(error.to_string(), "the name of an object has at most 1024 bytes");
}
