mod samples;

use self::samples::*;
use super::*;

fn is_same(first: &[u8], second: &[u8]) -> bool {
    Outline::of(first).is_same(&Outline::of(second))
}

fn differing([first, second]: [&[u8]; 2]) -> Vec<String> {
    let first = Outline::of(first);
    let second = Outline::of(second);
    assert!(!first.is_same(&second));
    assert_eq!(first.differing_attributes(&second), second.differing_attributes(&first));
    first.differing_attributes(&second)
}

/// Returns a pickle of protocol 5 that consists of these opcodes.
fn program(instructions: &[&[u8]]) -> Vec<u8> {
    [b"\x80\x05", instructions.concat().as_slice(), b"."].concat()
}

/// Returns the record of an object whose `__concoord_snapshot__` has returned a dict with these
/// entries.
fn snapshot(entries: impl Iterator<Item = (String, u8)>) -> Vec<u8> {
    let entry = |(name, value): (String, u8)| {
        [&[0x8c, name.len() as u8], name.as_bytes(), &[b'K', value]].concat()
    };
    program(&[b"}(", &entries.flat_map(entry).collect::<Vec<_>>(), b"u\x85NK\x00\x87"])
}

#[test]
fn equal_values_in_different_pickles_are_the_same() {
    for [first, second] in [
        SHARED_PARTS,
        SHARED_KEY_OF_ITEM,
        SETS,
        ATTRIBUTE_ORDERS,
        MODEL_ORDERS,
        NANS,
        CYCLES_THROUGH_SET,
        CYCLES_THROUGH_FROZENSET,
        CYCLES_THROUGH_SUBCLASS,
        REPEATED_PART_OF_CYCLE,
        ENTRIES_INTO_CYCLE,
    ] {
        assert_ne!(first, second);
        assert_eq!(Outline::of(first), Outline::of(second), "{}", first.escape_ascii());
    }
}

#[test]
fn different_values_differ() {
    for (at, first) in DISTINCT.iter().enumerate() {
        assert!(whole_pickle(first).is_some());
        for second in &DISTINCT[..at] {
            assert!(!is_same(first, second), "{} {}", first.escape_ascii(), second.escape_ascii());
        }
    }
}

#[test]
fn encodings_and_batches_make_no_difference() {
    let short = program(&[b"](K\x01\x8c\x01ae"]);
    let long = program(&[b"]\x8a\x02\x01\x00aX\x01\x00\x00\x00aa"]);
    assert!(is_same(&short, &long));
}

#[test]
fn only_the_marker_of_a_large_object_may_follow_a_pickle() {
    let record = PLAIN_OBJECTS[0];
    assert_eq!(Outline::of(record), Outline::of(&[record, b"L"].concat()));
    assert!(!is_same(record, &[record, b"M"].concat()));
}

#[test]
fn other_records_count_as_bytes() {
    let records: [&[u8]; 5] = [b"", b"L", b"N.", b"N.L", b"type shop:Order\n"];
    for first in records {
        for second in records {
            assert_eq!(is_same(first, second), first == second);
        }
    }
}

#[test]
fn attributes_are_named() {
    assert_eq!(differing(PLAIN_OBJECTS), ["gone", "new", "x"]);
    assert_eq!(differing(OBJECTS_WITH_SLOTS), ["s", "x"]);
    assert_eq!(differing(MODELS), ["y"]);
    assert_eq!(differing(SNAPSHOTS), ["y"]);
    assert_eq!(differing(OBJECTS_WITH_CYCLES), ["x"]);
    let others = ["(indexes and mappings)", "(last number of a timer or lock)", "(timers)"];
    assert_eq!(differing(WAITS), others);
}

#[test]
fn names_are_limited() {
    let entry = |number| (format!("{number:03}{}", "é".repeat(100)), 0);
    let all = snapshot((0..500).map(entry));
    let outline = Outline::of(&all);
    assert_eq!(outline.attributes.len(), NAMES_MAX);
    assert!(outline.attributes.keys().all(|name| name.len() <= NAME_BYTES_MAX));
    // The second value lacks the first attribute, so its list of 64 names includes one later name.
    // That later name must not be reported as a difference.
    let names = differing([&all, &snapshot((1..500).map(entry))]);
    assert_eq!(names, [format!("000{}", "é".repeat(22))]);
    assert!(differing([&all, &snapshot((0..499).map(entry))]).is_empty());
}

#[test]
fn deep_lists_need_no_recursion() {
    let depth = 200_000;
    let nested = |last| program(&[b"]\x94", &b"]".repeat(depth), last, &b"a".repeat(depth + 1)]);
    assert!(whole_pickle(&nested(b"K\x01")).is_some());
    assert!(!is_same(&nested(b"K\x01"), &nested(b"K\x02")));
    // Now with a cycle: the innermost list contains a tuple of the outermost list and a number.
    assert!(!is_same(&nested(b"h\x00K\x01\x86"), &nested(b"h\x00K\x02\x86")));
}

#[test]
fn shared_parts_are_hashed_once() {
    // The opcodes for 200 rounds of `x = (x, x)`. Without sharing, the value would have 2^200
    // parts.
    let levels: Vec<u8> = (0..200).flat_map(|level| [0x94, b'h', level, 0x86]).collect();
    let first = program(&[b"K\x01", &levels]);
    assert!(is_same(&first, &program(&[b"M\x01\x00", &levels])));
    assert!(!is_same(&first, &program(&[b"K\x02", &levels])));
}

#[test]
fn truncated_or_changed_pickles_cause_no_panic() {
    for sample in [OBJECTS_WITH_CYCLES[0], MODELS[0], CYCLES_THROUGH_SUBCLASS[0], WAITS[1]] {
        for at in 0..sample.len() {
            assert!(!is_same(&sample[..at], sample));
            for byte in 0..=u8::MAX {
                let mut changed = sample.to_vec();
                changed[at] = byte;
                drop(Outline::of(&changed));
            }
        }
    }
}

/// Replicas of different releases compare these hashes, so a change of the code must not change
/// them.
#[test]
fn hashes_stay_as_they_are() {
    let samples = DISTINCT.into_iter().chain(OBJECTS_WITH_CYCLES).chain(MODELS);
    assert_eq!(samples.map(|it| Outline::of(it).hash).fold(0, hash_pair), 16076832412872847107);
}
