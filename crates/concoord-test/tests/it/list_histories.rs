//! Tests the checker of transactions over lists: with a history for each anomaly, and by comparison
//! with a search of all orders.

use concoord_test::Random;
use concoord_test::list_checker::Dependency::{self, Anti, RealTime};
use concoord_test::list_checker::{Anomaly, ListTransaction, Step, check_lists};
use concoord_test::transaction::Outcome::{self, Aborted, Committed, Unknown};

const X: u64 = 0;
const Y: u64 = 1;

const fn append(list: u64, item: i64) -> Step {
    Step::Append { list, item }
}

const fn read(list: u64) -> Step {
    Step::Read { list }
}

/// A transaction that is concurrent with all others.
fn ended(steps: &[Step], outcome: Outcome<Vec<Vec<i64>>>) -> ListTransaction {
    ListTransaction { client: 0, request: steps.into(), start: 0, end: 10, outcome }
}

fn done(steps: &[Step], results: &[&[i64]]) -> ListTransaction {
    ended(steps, Committed(results.iter().map(|items| items.to_vec()).collect()))
}

/// Moves a transaction behind the concurrent ones.
fn later(transaction: ListTransaction) -> ListTransaction {
    ListTransaction { start: 20, end: 30, ..transaction }
}

#[track_caller]
fn has_cycle(history: &[ListTransaction], cycle: &[(usize, Dependency)]) {
    assert_eq!(check_lists(history), [Anomaly::Cycle(cycle.into())]);
}

#[test]
fn serial_history_has_no_anomaly() {
    let history = [
        done(&[append(X, 1), read(X), append(X, 2), read(Y)], &[&[1], &[]]),
        ended(&[append(X, 3), Step::Fail], Aborted),
        done(&[read(X), append(Y, 4)], &[&[1, 2]]),
        later(done(&[read(X), read(Y)], &[&[1, 2], &[4]])),
    ];
    assert_eq!(check_lists(&history), []);
}

#[test]
fn aborted_read_is_detected() {
    for outcome in [Aborted, Unknown] {
        let history = [ended(&[append(X, 1), Step::Fail], outcome), done(&[read(X)], &[&[1]])];
        assert_eq!(check_lists(&history), [Anomaly::AbortedRead { line: 1, item: 1 }]);
    }
}

#[test]
fn intermediate_read_is_detected() {
    let history = [done(&[append(X, 1), append(X, 2)], &[]), done(&[read(X)], &[&[1]])];
    assert_eq!(check_lists(&history)[0], Anomaly::IntermediateRead { line: 1, item: 1 });
}

#[test]
fn lost_duplicated_unknown_and_misplaced_items_are_detected() {
    let writer = done(&[append(X, 1), append(X, 2), append(Y, 3)], &[]);
    let seeing = |items| check_lists(&[writer.clone(), later(done(&[read(X)], &[items]))]);
    assert_eq!(seeing(&[1, 2]), []);
    assert_eq!(seeing(&[])[0], Anomaly::LostItem { line: 1, item: 1 });
    assert_eq!(seeing(&[1, 2, 2]), [Anomaly::DuplicateItem { line: 1, item: 2 }]);
    assert_eq!(seeing(&[1, 2, 3]), [Anomaly::UnknownItem { line: 1, item: 3 }]);
    assert_eq!(seeing(&[2, 1])[0], Anomaly::MisplacedItem { line: 1, item: 2 });
}

#[test]
fn transaction_sees_its_earlier_appends_and_no_later_ones() {
    let anomaly = [Anomaly::OwnItems { line: 0, list: X }];
    assert_eq!(check_lists(&[done(&[append(X, 1), read(X)], &[&[]])]), anomaly);
    assert_eq!(check_lists(&[done(&[read(X), append(X, 1)], &[&[1]])]), anomaly);
}

#[test]
fn reads_in_different_orders_are_detected() {
    let history = [
        done(&[append(X, 1)], &[]),
        done(&[append(X, 2)], &[]),
        done(&[read(X)], &[&[2]]),
        done(&[read(X)], &[&[1, 2]]),
    ];
    assert_eq!(check_lists(&history), [Anomaly::OtherOrder { line: 2, list: X }]);
}

#[test]
fn interleaved_writes_are_a_cycle() {
    let history = [
        done(&[append(X, 1), append(Y, 2)], &[]),
        done(&[append(X, 3), append(Y, 4)], &[]),
        done(&[read(X), read(Y)], &[&[1, 3], &[4, 2]]),
    ];
    has_cycle(&history, &[(1, Dependency::Write), (0, Dependency::Write)]);
}

#[test]
fn reading_from_each_other_is_a_cycle() {
    let history =
        [done(&[append(X, 1), read(Y)], &[&[2]]), done(&[append(Y, 2), read(X)], &[&[1]])];
    has_cycle(&history, &[(1, Dependency::Read), (0, Dependency::Read)]);
}

#[test]
fn write_skew_is_a_cycle() {
    let history = [done(&[read(Y), append(X, 1)], &[&[]]), done(&[read(X), append(Y, 2)], &[&[]])];
    has_cycle(&history, &[(1, Anti), (0, Anti)]);
}

#[test]
fn stale_read_is_a_cycle() {
    let history =
        [done(&[append(X, 1)], &[]), done(&[read(X)], &[&[1]]), later(done(&[read(X)], &[&[]]))];
    has_cycle(&history, &[(2, Anti), (0, RealTime)]);
}

#[test]
fn uncertain_transaction_takes_effect_as_a_whole_or_not_at_all() {
    let writer = ended(&[append(X, 1), append(Y, 2)], Unknown);
    let seeing = |x, y| [writer.clone(), later(done(&[read(X), read(Y)], &[x, y]))];
    assert_eq!(check_lists(&seeing(&[], &[])), []);
    assert_eq!(check_lists(&seeing(&[1], &[2])), []);
    has_cycle(&seeing(&[1], &[]), &[(1, Anti), (0, Dependency::Read)]);
}

#[test]
fn checker_agrees_with_a_search_of_all_orders() {
    let mut right = 0;
    for seed in 0..5000 {
        let history = random_history(&mut Random::new(seed));
        let open: Vec<_> = history.iter().filter(|it| it.outcome != Aborted).collect();
        let (has_order, anomalies) = (has_order(&open, &Lists::default()), check_lists(&history));
        assert_eq!(anomalies.is_empty(), has_order, "seed {seed}: {anomalies:?} in {history:#?}");
        right += u32::from(has_order);
    }
    assert!((1000..4000).contains(&right), "{right} histories were right");
}

type Lists = [Vec<i64>; 2];

/// Runs a step. Returns the result if it is a read.
fn run(step: Step, lists: &mut Lists) -> Option<Vec<i64>> {
    match step {
        Step::Read { list } => return Some(lists[usize::from(list == Y)].clone()),
        Step::Append { list, item } => lists[usize::from(list == Y)].push(item),
        Step::Fail => {}
    }
    None
}

/// Runs five transactions, sometimes with interleaved steps, and gives them times and outcomes that
/// may not fit.
fn random_history(random: &mut Random) -> Vec<ListTransaction> {
    let (mut history, mut lists) = (vec![done(&[], &[]); 5], Lists::default());
    for (item, nth) in (0..15).zip(0_usize..) {
        let nth = if random.chance(10) { *random.choose(&[0, 1, 2, 3, 4]) } else { nth / 3 };
        let list = random.below(2);
        let step = if random.chance(50) { read(list) } else { append(list, item) };
        history[nth].request.push(step);
        if let Committed(results) = &mut history[nth].outcome {
            results.extend(run(step, &mut lists));
        }
    }
    for (nth, transaction) in (0..).zip(&mut history) {
        transaction.start = nth + random.below(5);
        transaction.end = transaction.start + random.below(5);
        match random.below(30) {
            0 => transaction.outcome = Aborted,
            1..5 => transaction.outcome = Unknown,
            _ => {}
        }
    }
    history
}

/// Returns whether these transactions could have run one after the other.
fn has_order(open: &[&ListTransaction], lists: &Lists) -> bool {
    let may_be_next = |nth: usize| {
        let (mut rest, mut lists) = (open.to_vec(), lists.clone());
        let next = rest.remove(nth);
        let results = next.request.iter().filter_map(|step| run(*step, &mut lists)).collect();
        [Unknown, Committed(results)].contains(&next.outcome)
            && rest.iter().all(|other| other.outcome == Unknown || other.end >= next.start)
            && has_order(&rest, &lists)
    };
    open.iter().all(|it| it.outcome == Unknown) || (0..open.len()).any(may_be_next)
}
