//! Fencing tokens of a state that lacks steps of its cluster.

use concoord_protocol::version::Version;

use super::*;

const NOW_MS: u64 = 1_800_000_000_000;

/// Acquires a new lock in an entry of that term.
fn next_token(harness: &mut Harness, term: u64) -> i64 {
    harness.term = term;
    harness.call(1, harness.index, &lock(&harness.index.to_string()), "acquire");
    token(&harness.replies()[0].2)
}

/// Returns a replica that continues alone from term 5 on.
fn survivor(cause: Cause, version: Version) -> Harness {
    let mut harness = Harness::new();
    let member = Member::new(ReplicaId(1), ([127, 0, 0, 1], 14000).into());
    let view = &mut harness.machine.state.view;
    view.version = version;
    view.go_solo(member, ForkPoint { cause, term: 5, since_ms: NOW_MS, id: 1 });
    harness
}

#[test]
fn tokens_after_force_solo_exceed_those_of_lost_entries() {
    let (mut leader, mut forced) = (Harness::new(), survivor(Cause::Forced, Version::V2));
    assert_eq!(next_token(&mut forced, 4), next_token(&mut leader, 4), "an entry of both logs");
    let lost = (0..20).map(|_| next_token(&mut leader, 4)).max().unwrap();
    let first = next_token(&mut forced, 6);
    assert!(first > lost);
    assert_eq!(next_token(&mut forced, 7), first + 1);
}

#[test]
fn tokens_continue_after_a_proven_death_and_under_version_1() {
    let expected = next_token(&mut Harness::new(), 6);
    assert_eq!(next_token(&mut survivor(Cause::Proven, Version::V2), 6), expected);
    assert_eq!(next_token(&mut survivor(Cause::Forced, Version::V1), 6), expected);
}

#[test]
fn wrong_clock_neither_lowers_tokens_nor_raises_them_to_53_bits() {
    let mut harness = Harness::new();
    harness.machine.state.skip_lost_steps(u64::MAX);
    let first = next_token(&mut harness, 1);
    assert!(first < (1 << 53) - (1 << 49));
    harness.machine.state.skip_lost_steps(0);
    assert!(next_token(&mut harness, 1) > first);
}

#[test]
fn revision_of_etcd_skips_once_after_force_solo_from_version_3_on() {
    use builtin::keyspace::{CLASS, ETCD_OBJECT};
    let keys = ObjectName { class: CLASS.into(), name: ETCD_OBJECT.into() };
    for (cause, version, expected) in [
        (Cause::Forced, Version::V3, NOW_MS.cast_signed() * 1000),
        (Cause::Forced, Version::V4, NOW_MS.cast_signed() * 1000),
        (Cause::Forced, Version::V2, 1),
        (Cause::Proven, Version::V3, 1),
    ] {
        let mut harness = survivor(cause, version);
        harness.call_with(1, 1, &keys, "configure", vec!["url".into(), "".into()]);
        harness.term = 6;
        // This adds 2 to the revision, and returns it.
        for nth in [1, 2] {
            harness.call_with(1, harness.index, &keys, "advance", vec![Value::Int(0)]);
            assert_eq!(token(&harness.replies()[0].2), expected + 2 * nth);
        }
    }
}
