//! Plants faults in a correct history of etcd's clients, which the checkers must find.

use std::ops::Range;

use concoord_test::revision_checker::{
    self, Action, Change, Entry, KeyCall, Reply, Request, check_revisions,
};
use concoord_test::transaction::Outcome::{Aborted, Committed, Unknown};
use concoord_test::watch_checker::Notice::{Changes, Compacted, Progress, Read};
use concoord_test::watch_checker::{Anomaly, Notice, Watching, check_watches};

const ABSENT: Entry = Entry { value: 0, created: 0, modified: 0, version: 0 };
const FIRST: Entry = Entry { value: 10, created: 2, modified: 2, version: 1 };
const SWAPPED: Entry = Entry { value: 20, created: 2, modified: 3, version: 2 };
const BESIDE: Entry = Entry { value: 20, created: 3, modified: 3, version: 1 };
const UNANSWERED: Entry = Entry { value: 30, created: 3, modified: 4, version: 2 };

const CHANGES: [Change; 5] = [
    Change { revision: 2, key: 0, entry: FIRST, previous: ABSENT },
    Change { revision: 3, key: 0, entry: SWAPPED, previous: FIRST },
    Change { revision: 3, key: 1, entry: BESIDE, previous: ABSENT },
    Change { revision: 4, key: 1, entry: UNANSWERED, previous: BESIDE },
    Change { revision: 5, key: 0, entry: ABSENT, previous: SWAPPED },
];

/// Calls one after the other. Of the two without a reply, the first takes effect.
fn calls() -> Vec<KeyCall> {
    let reply = |revision, before: &[Entry]| Committed(Reply { revision, before: before.into() });
    let calls = [
        (0..1, Action::Put(10), reply(2, &[ABSENT])),
        (0..2, Action::Swap { old: FIRST, new: 20 }, reply(3, &[FIRST, ABSENT])),
        (1..2, Action::Put(30), Unknown),
        (0..2, Action::Swap { old: FIRST, new: 40 }, reply(4, &[SWAPPED, UNANSWERED])),
        (0..1, Action::Put(50), Unknown),
        (0..1, Action::Delete, reply(5, &[SWAPPED])),
        (0..0, Action::Compact(4), reply(5, &[])),
        (0..2, Action::Get, reply(5, &[ABSENT, UNANSWERED])),
    ];
    let call = |(nth, (keys, action, outcome)): (u64, _)| {
        let request = Request { keys, action };
        KeyCall { client: 0, request, start: 10 * nth, end: 10 * nth + 1, outcome }
    };
    (0..).zip(calls).map(call).collect()
}

fn reply(call: &mut KeyCall) -> &mut Reply {
    let Committed(reply) = &mut call.outcome else { panic!("it has no reply") };
    reply
}

fn got(changes: &[usize]) -> Notice {
    Changes(changes.iter().map(|nth| CHANGES[*nth]).collect())
}

/// All changes, of which one is altered.
fn altered(nth: usize, alter: impl Fn(&mut Change)) -> Notice {
    let mut changes = CHANGES;
    alter(&mut changes[nth]);
    Changes(changes.into())
}

/// The notices arrive after all calls.
fn watching(keys: Range<usize>, notices: &[Notice]) -> Watching {
    Watching { keys, notices: notices.iter().map(|it| (100, it.clone())).collect() }
}

fn complete() -> Watching {
    watching(0..4, &[got(&[0, 1, 2, 3, 4])])
}

/// Checks a watcher beside a correct one.
fn check(second: Watching) -> Option<(Anomaly, i64)> {
    let (anomaly, nth, revision) = check_watches(&calls(), &[complete(), second]).err()?;
    assert_eq!(nth, 1, "{anomaly:?}");
    Some((anomaly, revision))
}

#[test]
fn correct_history_passes() {
    check_revisions(&calls()).unwrap();
    for (keys, notices) in [
        (0..4, vec![got(&[0]), Progress(2), Progress(2), got(&[1, 2]), got(&[3, 4])]),
        (1..2, vec![Progress(2), got(&[2, 3]), Progress(5)]),
        (0..4, vec![got(&[0]), Compacted(4), Read(4), got(&[4])]),
        (0..4, vec![altered(3, |it| it.previous = ABSENT)]),
    ] {
        assert_eq!(check(watching(keys, &notices)), None, "{notices:?}");
    }
}

#[test]
fn each_anomaly_of_a_watcher_is_found() {
    for (notices, found) in [
        (vec![got(&[0, 1, 2]), got(&[1, 2, 3, 4])], (Anomaly::Duplicate, 3)),
        (vec![got(&[0, 3, 1, 2, 4])], (Anomaly::OutOfOrder, 3)),
        (vec![got(&[0, 1, 2]), Progress(2)], (Anomaly::OutOfOrder, 2)),
        (vec![got(&[0, 1]), got(&[2, 3, 4])], (Anomaly::Split, 3)),
        (vec![got(&[0]), Progress(3), got(&[1, 2, 3, 4])], (Anomaly::AfterProgress, 3)),
        (vec![got(&[0]), Progress(3), got(&[3, 4])], (Anomaly::Missing, 3)),
        (vec![got(&[0, 1]), got(&[3, 4])], (Anomaly::Missing, 3)),
        (vec![got(&[0, 1, 2]), got(&[4])], (Anomaly::Missing, 4)),
        (vec![got(&[0, 1, 2, 3])], (Anomaly::Missing, 5)),
        (vec![got(&[0]), Compacted(4), got(&[3, 4])], (Anomaly::Missing, 3)),
        (vec![got(&[0, 1, 2, 3, 4]), Progress(6)], (Anomaly::Invented, 6)),
        (vec![altered(3, |it| it.entry.value = 50)], (Anomaly::Invented, 4)),
        (vec![altered(1, |it| it.entry.version = 1)], (Anomaly::Invented, 3)),
        (vec![altered(3, |it| it.previous = FIRST)], (Anomaly::WrongPrevious, 4)),
        (vec![altered(4, |it| it.previous = ABSENT)], (Anomaly::WrongPrevious, 5)),
        (vec![Compacted(3), Read(5)], (Anomaly::WrongCompaction, 3)),
        (vec![got(&[0, 1, 2]), Compacted(4), Read(5)], (Anomaly::WrongCompaction, 4)),
    ] {
        assert_eq!(check(watching(0..4, &notices)), Some(found), "{notices:?}");
    }
    assert_eq!(check(watching(1..2, &[got(&[1, 2, 3])])), Some((Anomaly::Invented, 3)));
}

#[test]
fn compaction_explains_nothing_before_it_began() {
    let early = |notice| Watching { keys: 0..4, notices: vec![(55, notice), (100, Read(5))] };
    assert_eq!(check(early(Compacted(4))), Some((Anomaly::WrongCompaction, 4)));
    let without_previous = altered(3, |it| it.previous = ABSENT);
    assert_eq!(check(early(without_previous)), Some((Anomaly::WrongPrevious, 4)));
}

#[test]
fn first_watcher_is_checked_against_the_calls() {
    let alone = |notice| check_watches(&calls(), &[watching(0..4, &[notice])]).err();
    assert_eq!(alone(got(&[0, 3, 4])), Some((Anomaly::Missing, 0, 3)));
    assert_eq!(alone(got(&[0, 1, 2, 4])), Some((Anomaly::Missing, 0, 4)));
    assert_eq!(alone(altered(3, |it| it.entry.value = 31)), Some((Anomaly::Invented, 0, 4)));
}

#[test]
fn call_without_a_reply_takes_effect_at_most_once_and_after_its_start() {
    let again = Entry { modified: 6, version: 3, ..UNANSWERED };
    let again = Change { revision: 6, key: 1, entry: again, previous: UNANSWERED };
    let twice = watching(0..4, &[got(&[0, 1, 2, 3, 4]), Changes(vec![again])]);
    assert_eq!(check_watches(&calls(), &[twice]), Err((Anomaly::Invented, 0, 6)));
    for plant in [|it: &mut KeyCall| it.start = 35, |it: &mut KeyCall| it.outcome = Aborted] {
        let mut calls = calls();
        plant(&mut calls[2]);
        assert_eq!(check_watches(&calls, &[complete()]), Err((Anomaly::Invented, 0, 4)));
        let found = check_revisions(&calls);
        assert!(matches!(found, Err(revision_checker::Anomaly::NotLinearizable(_))), "{found:?}");
    }
}

#[test]
fn reply_has_the_entries_of_its_revision_and_a_write_has_its_own() {
    let mut torn = calls();
    reply(&mut torn[7]).before[1] = BESIDE;
    assert_eq!(check_watches(&torn, &[complete()]), Err((Anomaly::WrongReply, 7, 5)));
    let mut shared = calls();
    shared.push(shared[5].clone());
    assert_eq!(check_watches(&shared, &[complete()]), Err((Anomaly::WrongReply, 5, 5)));
}

#[test]
fn stale_read_is_not_linearizable() {
    let mut calls = calls();
    *reply(&mut calls[7]) = Reply { revision: 4, before: vec![SWAPPED, UNANSWERED] };
    let found = check_revisions(&calls);
    assert!(matches!(found, Err(revision_checker::Anomaly::NotLinearizable(_))), "{found:?}");
}

#[test]
fn revision_never_goes_back_and_a_write_raises_it() {
    for (nth, revision, earlier) in [(7, 4, 6), (5, 4, 3)] {
        let mut calls = calls();
        reply(&mut calls[nth]).revision = revision;
        let found = check_revisions(&calls);
        let Err(revision_checker::Anomaly::WentBack(first, second)) = found else {
            panic!("{found:?}");
        };
        assert_eq!((first, second), (earlier, nth));
    }
}
