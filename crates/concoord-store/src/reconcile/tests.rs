use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::{Checkpoint, Store, View};

const TABLE: &str = "shop.Cart";

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

fn numbered(numbers: impl Iterator<Item = u64>) -> Records {
    numbers.map(|number| (format!("o{number:07}").into(), vec![number as u8; 100])).collect()
}

fn store_with(records: &Records) -> Store {
    let mut checkpoint = Checkpoint { index: 1, ..Checkpoint::default() };
    checkpoint.tables.entry(TABLE.into()).or_default();
    for (key, value) in records {
        checkpoint.changes.of(TABLE).put(key.clone(), 1, value.clone());
    }
    let store = Store::in_memory();
    store.commit(&checkpoint).unwrap();
    store
}

fn view(store: &Store) -> View {
    store.head().unwrap().unwrap().view
}

fn records_of(store: &Store) -> Records {
    let view = view(store);
    let values = view.reader().values(&view.tables()[TABLE], &[]).map(Result::unwrap);
    values.map(|(key, value)| (key.into(), value.into())).collect()
}

fn size(message: &impl Serialize) -> usize {
    let bytes = postcard::to_vec(message).unwrap().len();
    assert!(bytes < 2 * MESSAGE_BYTES, "a message of {bytes} bytes");
    bytes
}

/// Makes the store `copy` equal to `original`. Returns the total size of all questions and answers.
fn repair(copy: &Store, original: View) -> Result<usize, ReconcileError> {
    let before = view(copy);
    let mut patch = Patch::new(before.clone(), original.summaries());
    let mut original = Original::new(original);
    let mut bytes = 0;
    loop {
        match patch.advance(copy)? {
            Patching::Busy => {}
            Patching::Ask(question) => {
                let answer = original.answer(&question)?;
                bytes += size(&question) + size(&answer);
                patch.take_answer(answer)?;
            }
            Patching::Ended(tables, changes) => {
                assert_eq!(view(copy), before, "only the checkpoint changes the state");
                copy.commit(&Checkpoint { index: 2, tables, changes, ..Checkpoint::default() })?;
                return Ok(bytes);
            }
        }
    }
}

fn found_by(mut search: Search, original: &Store) -> Vec<Vec<u8>> {
    let mut original = Original::new(view(original));
    let mut found = Vec::new();
    loop {
        match search.advance().unwrap() {
            Searching::Found(keys) => found.extend(keys.into_iter().map(Vec::from)),
            Searching::Ask(question) => {
                search.take_answer(original.answer(&question).unwrap()).unwrap();
            }
            Searching::Ended => break,
        }
    }
    found.sort();
    found
}

fn check(own: &Records, theirs: &Records) -> usize {
    let (copy, original) = (store_with(own), store_with(theirs));
    let keys: BTreeSet<_> = own.keys().chain(theirs.keys()).cloned().collect();
    let differing: Vec<_> = keys.into_iter().filter(|it| own.get(it) != theirs.get(it)).collect();
    assert_eq!(found_by(Search::whole(view(&copy), TABLE), &original), differing);
    let bytes = repair(&copy, view(&original)).unwrap();
    assert_eq!(view(&copy).summaries(), view(&original).summaries());
    assert!(records_of(&copy) == *theirs);
    bytes
}

#[test]
fn copy_becomes_equal_whatever_it_has() {
    for seed in 0..40_u64 {
        let draw =
            |salt: u64, number: u64| xxh3_64_with_seed(&number.to_le_bytes(), seed << 8 | salt);
        let count = [0, 1, 33, 1024, 3000][draw(0, 0) as usize % 5];
        let subset = |salt| {
            let permille = [0, 500, 990, 1000][draw(salt, 0) as usize % 4];
            numbered((0..count).filter(|number| draw(salt + 1, *number) % 1000 < permille))
        };
        let (mut own, theirs) = (subset(1), subset(3));
        own.values_mut().step_by(1 + draw(5, 0) as usize % 2000).for_each(|value| value.push(1));
        if seed % 4 == 0 {
            own.insert(Vec::new(), vec![1]);
        }
        check(&own, &theirs);
    }
}

#[test]
fn tables_that_need_several_answers_become_equal() {
    let many = numbered(0..READ_RECORDS as u64 + 5000);
    check(&numbered(7..8), &many);
    check(&many, &numbered(20_000..20_001));
}

#[test]
fn large_records_are_sent_in_pieces() {
    let mut theirs = numbered(0..10);
    for (key, bytes) in [("a", MESSAGE_BYTES), ("b", 1), ("c", 5 * MESSAGE_BYTES + 3), ("d", 0)] {
        theirs.insert(key.into(), (0..bytes).map(|at| (at % 251) as u8).collect());
    }
    check(&numbered(0..10), &theirs);
}

fn bytes_for_a_hundred_differences_in(count: u64) -> usize {
    let theirs = numbered(0..count);
    let mut own = theirs.clone();
    own.values_mut().step_by(count as usize / 100).for_each(|value| value.push(1));
    check(&own, &theirs)
}

#[test]
fn transfer_follows_the_differences() {
    assert!(bytes_for_a_hundred_differences_in(50_000) < 200_000);
}

#[test]
#[ignore = "it needs a million records"]
fn hundred_differences_in_a_million_records_take_less_than_a_megabyte() {
    assert!(bytes_for_a_hundred_differences_in(1_000_000) < 250_000);
}

#[test]
fn search_among_keys_looks_at_no_others() {
    let (copy, original) = (store_with(&numbered(0..5)), store_with(&numbered(2..7)));
    let keys = numbered([0, 3, 6, 9].into_iter()).into_keys().map(Bytes::from).collect();
    let found = found_by(Search::among(view(&copy), TABLE, keys), &original);
    assert_eq!(found, [b"o0000000", b"o0000006"]);
}

/// Returns a view of a table that seems to have lost a write: its summary counts a record that the
/// table does not contain.
fn with_lost_write(records: &Records) -> View {
    let mut view = view(&store_with(records));
    view.summaries.get_mut(TABLE).unwrap().add(b"lost", &Record::new(b"lost", 1, Bytes::new()));
    view
}

#[test]
fn original_that_has_lost_a_write_overwrites_nothing() {
    let copy = store_with(&numbered(0..100));
    let damaged = with_lost_write(&numbered(0..99));
    let question = Search::whole(view(&copy), TABLE).advance().unwrap();
    let Searching::Ask(question) = question else { panic!("{question:?}") };
    let answer = Original::new(damaged.clone()).answer(&question);
    assert!(matches!(answer, Err(StoreError::Damaged(_))), "the original finds it itself");
    repair(&copy, damaged).unwrap_err();
    assert!(records_of(&copy) == numbered(0..100));
}

#[test]
fn invalid_answers_are_refused() {
    let copy = store_with(&numbered(0..5));
    let range = |last: &'static str| Range { last: last.into(), hash: 1 };
    let divided = |ranges, is_complete| Content::Ranges(vec![Division { ranges, is_complete }]);
    for content in [
        Content::Hashes(vec![1]),
        Content::Ranges(Vec::new()),
        Content::Records(vec![None]),
        divided(Vec::new(), false),
        divided(vec![range("b"), range("a")], true),
    ] {
        let taken = Search::whole(view(&copy), TABLE).take_answer(Answer(content));
        assert_eq!(taken, Err(ReconcileError::InvalidAnswer));
    }
}
