use std::collections::BTreeSet;

use super::*;
use crate::builtin::tests::harness::{ObjectHarness, SeededRandom, caller};

fn with_items(count: i64) -> ObjectHarness<LockingQueue> {
    let mut harness = ObjectHarness::new(LockingQueue::default());
    let items = (1..=count).map(Value::Int).collect();
    harness.returns(caller(9), "put_all", vec![Value::List(items)]);
    harness
}

fn leased(value: &Value) -> (Value, i64) {
    let Value::Tuple(pair) = value else { panic!("{value:?}") };
    let [token, Value::Int(item)] = pair.as_slice() else { panic!("{pair:?}") };
    (token.clone(), *item)
}

fn get(harness: &mut ObjectHarness<LockingQueue>, session: u64) -> (Value, i64) {
    leased(&harness.returns(caller(session), "get", vec![]))
}

fn with_lease(seconds: f64) -> Vec<Value> {
    vec![Value::Bool(true), Value::None, Value::Float(seconds)]
}

#[test]
fn consumed_item_is_removed() {
    let mut harness = with_items(2);
    let (token, item) = get(&mut harness, 1);
    assert_eq!((item, harness.hold_count(1)), (1, 1));
    assert_eq!(harness.returns(caller(1), "__len__", vec![]), Value::Int(2));
    assert_eq!(harness.returns(caller(1), "consume", vec![token.clone()]), Value::Bool(true));
    assert_eq!(harness.returns(caller(1), "consume", vec![token]), Value::Bool(false));
    assert_eq!((harness.hold_count(1), get(&mut harness, 2).1), (0, 2));
    assert_eq!(harness.raises(caller(2), "get", vec![Value::Bool(false)]).0, "Empty");
}

#[test]
fn released_items_return_to_their_position() {
    let mut harness = with_items(4);
    let (first, _) = get(&mut harness, 1);
    get(&mut harness, 2);
    get(&mut harness, 2);
    harness.end_session(2);
    assert_eq!(harness.returns(caller(1), "release", vec![first.clone()]), Value::Bool(true));
    assert_eq!(harness.returns(caller(1), "holds", vec![first]), Value::Bool(false));
    assert_eq!((1..=4).map(|_| get(&mut harness, 3).1).collect::<Vec<_>>(), [1, 2, 3, 4]);
}

#[test]
fn items_of_ended_session_go_to_waiting_calls() {
    let mut harness = with_items(2);
    let (old, _) = get(&mut harness, 1);
    get(&mut harness, 1);
    let waiting = [2, 3].map(|session| harness.waits(caller(session), "get", vec![]));
    harness.end_session(1);
    let got = waiting.map(|call| leased(harness.result_of(call).unwrap().as_ref().unwrap()));
    assert_eq!(got.clone().map(|(_, item)| item), [1, 2]);
    assert_ne!(got[0].0, got[1].0);
    assert_eq!(harness.returns(caller(1), "ack", vec![old]), Value::Bool(false));
    assert_eq!((harness.hold_count(1), harness.hold_count(2), harness.hold_count(3)), (0, 1, 1));
}

#[test]
fn lease_expires_unless_renewed() {
    let mut harness = with_items(2);
    let (brief, _) = leased(&harness.returns(caller(1), "get", with_lease(1.0)));
    let (renewed, _) = leased(&harness.returns(caller(1), "get", with_lease(1.0)));
    harness.advance(900);
    let arguments = vec![renewed.clone(), Value::Float(5.0)];
    assert_eq!(harness.returns(caller(1), "renew", arguments.clone()), Value::Bool(true));
    harness.advance(100);
    assert_eq!(harness.returns(caller(1), "holds", vec![brief]), Value::Bool(false));
    assert_eq!(harness.returns(caller(1), "holds", vec![renewed]), Value::Bool(true));
    assert_eq!(get(&mut harness, 2).1, 1);
    harness.advance(4900);
    assert_eq!(harness.returns(caller(1), "renew", arguments), Value::Bool(false));
    assert_eq!((harness.hold_count(1), harness.hold_count(2)), (0, 1));
}

#[test]
fn initialization_ends_leases() {
    let mut harness = with_items(1);
    let (token, _) = leased(&harness.returns(caller(1), "get", with_lease(1.0)));
    let waiting = harness.waits(caller(2), "get", vec![]);
    harness.returns(caller(3), "__concoordinit__", vec![]);
    assert_eq!(harness.returns(caller(1), "consume", vec![token]), Value::Bool(false));
    assert_eq!(harness.hold_count(1), 0);
    harness.returns(caller(3), "put", vec![Value::Int(7)]);
    assert!(matches!(harness.result_of(waiting), Some(Ok(_))));
}

#[test]
fn wrong_arguments_are_refused() {
    let mut harness = with_items(1);
    assert_eq!(harness.raises(caller(1), "get", with_lease(0.0)).0, "ValueError");
    assert_eq!(harness.raises(caller(1), "put_all", vec![Value::from("ab")]).0, "TypeError");
    for token in [Value::Int(-1), Value::from(u64::MAX), Value::Bool(false)] {
        assert_eq!(harness.returns(caller(1), "consume", vec![token]), Value::Bool(false));
    }
}

/// Makes random calls. Each item must be either available, leased once or consumed. Tokens must
/// grow. No call may wait while an item is available, and each session must hold its leases.
#[test]
fn no_item_is_lost_or_leased_twice() {
    for seed in 0..60 {
        let mut random = SeededRandom::new(seed);
        let mut harness = ObjectHarness::new(LockingQueue::default());
        let (mut put, mut consumed) = (0, BTreeSet::new());
        let mut newest = 0;
        for _ in 0..300 {
            let session = random.below(4);
            let tokens: Vec<u64> = harness.object.leased.keys().copied().collect();
            let token = tokens.get(random.below(6) as usize).copied().unwrap_or(1);
            let about = |method| (method, vec![Value::from(token)]);
            let (method, arguments) = match random.below(8) {
                0 | 1 => {
                    put += 1;
                    ("put", vec![Value::Int(put)])
                }
                2 | 3 => ("get", vec![]),
                4 => ("get", vec![Value::Bool(true), Value::Float(0.1), Value::Float(0.3)]),
                5 => about("consume"),
                6 => about("release"),
                _ if random.below(3) == 0 => {
                    harness.end_session(session);
                    continue;
                }
                _ => {
                    harness.advance(random.below(200));
                    continue;
                }
            };
            let item = harness.object.leased.get(&token).map(|lease| lease.item.value());
            let answered = harness.results.len();
            let got = harness.call(caller(session), method, arguments);
            if method == "consume" && got == Ok(Ok(Value::Bool(true))) {
                let Some(Value::Int(item)) = item else { panic!("seed {seed}: {item:?}") };
                assert!(consumed.insert(item), "seed {seed}: consumed twice");
            }
            let ended =
                harness.results[answered..].iter().filter_map(|(_, ended)| ended.clone().ok());
            let direct = if method == "get" { got.ok().and_then(Result::ok) } else { None };
            for value in ended.chain(direct) {
                let (Value::Int(token), _) = leased(&value) else { panic!("{value:?}") };
                assert!(token > newest, "seed {seed}: tokens grow");
                newest = token;
            }
            let queue = &harness.object;
            let leased = queue.leased.values().map(|lease| &lease.item);
            let mut all: Vec<Value> =
                queue.free.values().chain(leased).map(StoredValue::value).collect();
            all.extend(consumed.iter().copied().map(Value::Int));
            let all: BTreeSet<i64> = all
                .iter()
                .map(|item| if let Value::Int(item) = item { *item } else { 0 })
                .collect();
            assert_eq!(all, (1..=put).collect(), "seed {seed}");
            assert_eq!(queue.free.len() + queue.leased.len() + consumed.len(), put as usize);
            assert!(queue.getting.is_empty() || queue.free.is_empty(), "seed {seed}");
            for session in 0..4 {
                let leases = queue.leased.values().filter(|lease| lease.session.0 == session);
                assert_eq!(harness.hold_count(session), leases.count() as u64, "seed {seed}");
            }
        }
    }
}

#[test]
fn recreated_queue_does_not_reuse_tokens() {
    let mut harness = with_items(4);
    for _ in 0..4 {
        get(&mut harness, 1);
    }
    let waiting = [2, 3, 4, 5].map(|session| harness.waits(caller(session), "get", vec![]));
    // One step leases all four items again.
    harness.end_session(1);
    let mut tokens =
        waiting.map(|call| leased(harness.result_of(call).unwrap().as_ref().unwrap()).0).to_vec();
    *harness.object = LockingQueue::default();
    harness.returns(caller(9), "put", vec![Value::Int(3)]);
    tokens.push(get(&mut harness, 2).0);
    let tokens = tokens.iter().map(|token| {
        let Value::Int(token) = token else { panic!("{token:?} is no token") };
        *token
    });
    assert!(tokens.is_sorted_by(|one, next| one < next));
}
