//! Tests the checker of events with readings that are known to be right or wrong.

use concoord_test::event_checker::{Anomaly, Keys, Publication, Reading, check_events};
use concoord_test::transaction::Outcome::{Aborted, Committed, Unknown};

/// Item 0 is published before the readers start. 3 fails, and 4 has no reply.
fn check(readings: &[Reading]) -> Option<(Anomaly, i64)> {
    let outcomes = [Committed(()), Committed(()), Committed(()), Aborted, Unknown, Committed(())];
    let call = |(item, outcome): (u64, _)| Publication {
        client: 0,
        request: item.cast_signed(),
        start: 10 * item,
        end: 10 * item + 1,
        outcome,
    };
    let calls: Vec<_> = (0..).zip(outcomes).map(call).collect();
    check_events(&calls, readings).err().map(|(anomaly, _, item)| (anomaly, item))
}

/// The position of each item is 100 more.
fn reading(items: &[i64]) -> Reading {
    let events: Vec<_> = items.iter().map(|item| (100 + item.unsigned_abs(), *item)).collect();
    let positions = (99, events.last().map_or(99, |last| last.0));
    Reading { events, positions, ..Reading::new(Keys::All, (5, 6), 0) }
}

#[test]
fn call_without_a_reply_has_an_event_for_all_readers_or_for_none() {
    assert_eq!(check(&[reading(&[1, 2, 5]), reading(&[1])]), None);
    assert_eq!(check(&[reading(&[1, 2, 4, 5])]), None);
    let both = [reading(&[1, 2, 4, 5]), reading(&[1, 2, 5])];
    assert_eq!(check(&both), Some((Anomaly::Missing, 4)));
}

#[test]
fn each_anomaly_of_one_reader_is_found() {
    for (items, found) in [
        (&[1, 2, 3][..], (Anomaly::FromFailedCall, 3)),
        (&[1, 1], (Anomaly::Duplicate, 1)),
        (&[2, 1], (Anomaly::OutOfOrder, 1)),
        (&[0, 1], (Anomaly::BeforeStart, 0)),
        (&[1, 5], (Anomaly::Missing, 2)),
    ] {
        assert_eq!(check(&[reading(items)]), Some(found));
    }
    let ends_early = Reading { complete_at: 60, ..reading(&[1, 2]) };
    assert_eq!(check(&[ends_early]), Some((Anomaly::Missing, 5)));
}

#[test]
fn readers_of_some_keys_get_only_those_at_the_same_positions() {
    let of_b = |items| Reading { keys: Keys::Key("b"), ..reading(items) };
    assert_eq!(check(&[reading(&[1, 2, 5]), of_b(&[2, 5])]), None);
    assert_eq!(check(&[of_b(&[1, 2])]), Some((Anomaly::Unwanted, 1)));
    let shifted = Reading { events: vec![(101, 2)], ..of_b(&[2]) };
    assert_eq!(check(&[reading(&[1, 2]), shifted]), Some((Anomaly::Disagreement, 2)));
}
