//! `tests/host/test_shadows.py` has the tests with Python's own pickles.

use std::fmt::Write;

use super::*;
use crate::{Id, Object, Pickle};

/// Python's pickle of `(value, value)`, where `value` is `[bytearray(b"abc"), <persistent id 0>]`.
const PAIR: &[u8] =
    b"\x80\x05\x95\x1a\0\0\0\0\0\0\0]\x94(\x96\x03\0\0\0\0\0\0\0abc\x94K\0Qeh\0\x86\x94.";

fn container(collection: Collection, items: impl FnOnce(&mut Fragment)) -> [Fragment; 3] {
    let [mut head, mut body, mut tail] = <[Fragment; 3]>::default();
    head.empty(collection);
    if collection == Collection::List {
        head.created();
    }
    head.begin_items();
    items(&mut body);
    tail.end_items(collection);
    if collection == Collection::Tuple {
        tail.created();
    }
    [head, body, tail]
}

fn ints(range: std::ops::Range<i64>) -> Fragment {
    let mut fragment = Fragment::default();
    range.for_each(|int| fragment.int(int));
    fragment
}

/// A tuple in a cycle with a list and a pickled node, each with a splice.
fn sample() -> Vec<u8> {
    let mut patch = Patch::first();
    patch.build(0, &container(Collection::Tuple, |items| items.node(1)));
    patch.build(1, &container(Collection::List, |items| [2, 0, 2].map(|it| items.node(it))[0]));
    patch.pickle(2, vec![1], PAIR);
    patch.splice(1, 1, 0, ints(7..9).as_bytes());
    patch.splice(2, 24, 1, b"x");
    patch.into_bytes()
}

/// Shows a value, with `^` for a container that contains this one.
fn show(pickle: &Pickle<'_>, id: Id, outer: &mut Vec<Id>) -> String {
    if let Some(level) = outer.iter().position(|it| *it == id) {
        return format!("^{level}");
    }
    let (Object::List(items) | Object::Tuple(items)) = pickle.get(id) else {
        return format!("{:?}", pickle.get(id));
    };
    outer.push(id);
    let mut text = String::new();
    for item in items {
        write!(text, "{} ", show(pickle, *item, outer)).unwrap();
    }
    outer.pop();
    format!("[{}]", text.trim_end())
}

#[test]
fn ordinary_pickle_is_its_own_whole() {
    assert!(matches!(whole(PAIR), Ok(Cow::Borrowed(PAIR))));
}

#[test]
fn nodes_keep_their_cycles_and_get_their_splices() {
    let record = sample();
    let whole = whole(&record).unwrap();
    let pickle = Pickle::read(&whole).unwrap();
    let pickled = "[ByteArray([97, 120, 99]) ^1]";
    let expected = format!("[[{pickled} Int(7) Int(8) ^0 {pickled}]]");
    assert_eq!(show(&pickle, pickle.root(), &mut Vec::new()), expected);
}

#[test]
fn splices_count_items_across_pieces() {
    let mut expected = Vec::from_iter(0..70_000);
    let mut patch = Patch::first();
    patch.build(0, &container(Collection::List, |items| *items = ints(0..70_000)));
    for round in 0..500 {
        let at = round * 7919 % (expected.len() - 300);
        let removed = round % 300;
        let inserted = -(round as i64 % 290)..0;
        patch.splice(0, at, removed, ints(inserted.clone()).as_bytes());
        expected.splice(at..at + removed, inserted);
    }
    let record = patch.into_bytes();
    let whole = whole(&record).unwrap();
    let pickle = Pickle::read(&whole).unwrap();
    let items = pickle.items(pickle.root()).iter().map(|id| pickle.int(*id).unwrap());
    assert!(items.eq(expected));
}

#[test]
fn compact_record_has_the_same_pickle_and_takes_the_same_patches() {
    let compacted = compact(&sample()).unwrap();
    assert_eq!(compact(&compacted).unwrap(), compacted);
    let mut patch = Patch::default();
    patch.splice(1, 2, 1, ints(3..5).as_bytes());
    patch.splice(2, 25, 1, b"y");
    let patch = patch.into_bytes();
    let [long, short] = [sample(), compacted].map(|record| [&*record, &patch].concat());
    assert_eq!(whole(&long).unwrap(), whole(&short).unwrap());
    assert_eq!(compact(&long).unwrap(), compact(&short).unwrap());
}

#[test]
fn node_goes_once_it_is_released_and_no_other_node_contains_it() {
    let has_text = |record: &[u8]| record.windows(6).any(|it| it == b"secret");
    let then = |record: &[u8], write: &dyn Fn(&mut Patch)| {
        let mut patch = Patch::default();
        write(&mut patch);
        compact(&[record, &patch.into_bytes()].concat()).unwrap()
    };
    let record = then(&[MAGIC], &|patch| {
        patch.build(0, &container(Collection::List, |items| items.node(u32::MAX)));
        patch.build(u32::MAX, &container(Collection::List, |items| items.node(7)));
        patch.build(7, &container(Collection::List, |items| items.text(b"secret")));
    });
    let release = |patch: &mut Patch| [7, u32::MAX].map(|it| patch.release(it))[0];
    let remove = |patch: &mut Patch| patch.splice(0, 0, 1, &[]);
    let [released, removed] = [then(&record, &release), then(&record, &remove)];
    assert!(has_text(&released) && has_text(&removed));
    assert_eq!(whole(&released).unwrap(), whole(&record).unwrap());
    assert!(!has_text(&then(&released, &remove)) && !has_text(&then(&removed, &release)));
}

#[test]
fn cycle_of_tuples_is_invalid() {
    let mut patch = Patch::first();
    patch.build(0, &container(Collection::Tuple, |items| items.node(1)));
    patch.build(1, &container(Collection::Tuple, |items| items.node(0)));
    assert!(whole(&patch.into_bytes()).is_err());
}

#[test]
fn missing_node_or_position_is_invalid() {
    for (number, at, removed) in [(3, 0, 0), (1, 6, 0), (1, 5, 1), (2, 0, 99), (1, 1, usize::MAX)] {
        let mut patch = Patch::default();
        patch.splice(number, at, removed, &[]);
        assert!(whole(&[sample(), patch.into_bytes()].concat()).is_err());
    }
}

#[test]
fn no_change_of_a_byte_causes_a_panic() {
    let sample = sample();
    for at in 0..sample.len() {
        drop(whole(&sample[..at]));
        for byte in 0..=u8::MAX {
            let mut changed = sample.clone();
            changed[at] = byte;
            drop(whole(&changed));
            drop(compact(&changed));
        }
    }
}
