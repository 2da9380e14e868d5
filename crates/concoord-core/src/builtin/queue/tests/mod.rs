use std::collections::BTreeMap;

use super::*;
use crate::builtin::tests::harness::{ObjectHarness, SeededRandom, caller};

fn queue(maxsize: i64) -> ObjectHarness<Queue<Fifo>> {
    let mut harness = ObjectHarness::new(Queue::default());
    harness.returns(caller(1), "__concoordinit__", vec![Value::Int(maxsize)]);
    harness
}

fn end(harness: &ObjectHarness<Queue<Fifo>>, call: CallId) -> String {
    match harness.result_of(call) {
        None => "waits".into(),
        Some(Ok(value)) => format!("{value:?}"),
        Some(Err(exception)) => format!("{}.{}", exception.module, exception.name),
    }
}

#[test]
fn items_go_to_waiting_calls_in_order() {
    let mut harness = queue(0);
    let first = harness.waits(caller(1), "get", vec![]);
    let second = harness.waits(caller(2), "get", vec![]);
    harness.returns(caller(3), "put", vec![Value::from("a")]);
    assert_eq!(
        (end(&harness, first).as_str(), end(&harness, second).as_str()),
        ("Str(\"a\")", "waits")
    );
    harness.cancel(second);
    harness.returns(caller(3), "put", vec![Value::from("b")]);
    assert_eq!(harness.returns(caller(3), "qsize", vec![]), Value::Int(1));
    assert_eq!(harness.returns(caller(3), "get_nowait", vec![]), Value::from("b"));
    let change = |what: &str, size: i64| Value::Tuple(vec![what.into(), Value::Int(size)]);
    let notifications = [change("put", 1), change("get", 0), change("put", 1), change("get", 0)];
    assert_eq!(harness.notified, notifications);
}

#[test]
fn put_waits_for_space_in_order() {
    let mut harness = queue(1);
    harness.returns(caller(1), "put", vec![Value::Int(1)]);
    assert_eq!(harness.returns(caller(1), "full", vec![]), Value::Bool(true));
    let brief = vec![Value::Int(2), Value::Bool(true), Value::Float(0.1)];
    let brief = harness.waits(caller(2), "put", brief);
    let patient = harness.waits(caller(3), "put", vec![Value::Int(3)]);
    harness.advance(100);
    assert_eq!(end(&harness, brief), "queue.Full");
    assert_eq!(harness.returns(caller(1), "get", vec![]), Value::Int(1));
    assert_eq!(end(&harness, patient), "None");
    assert_eq!(harness.returns(caller(1), "get", vec![]), Value::Int(3));
    assert_eq!(harness.returns(caller(1), "empty", vec![]), Value::Bool(true));
}

#[test]
fn exceptions_are_those_of_python() {
    let mut harness = queue(1);
    let one = caller(1);
    let nothing = || ("Empty".into(), String::new());
    assert_eq!(harness.raises(one, "get_nowait", vec![]), nothing());
    assert_eq!(harness.raises(one, "get", vec![Value::Bool(false)]), nothing());
    assert_eq!(harness.raises(one, "get", vec![Value::Bool(true), Value::Int(0)]), nothing());
    let brief = harness.waits(one, "get", vec![Value::Bool(true), Value::Float(0.5)]);
    harness.advance(500);
    assert_eq!(harness.result_of(brief), Some(&Err(empty())));
    let negative: (String, String) =
        ("ValueError".into(), "'timeout' must be a non-negative number".into());
    for timeout in [-1.0, -0.5] {
        let arguments = vec![Value::Bool(true), Value::Float(timeout)];
        assert_eq!(harness.raises(one, "get", arguments), negative);
    }
    harness.returns(one, "put", vec![Value::None]);
    let full: (String, String) = ("Full".into(), String::new());
    assert_eq!(harness.raises(one, "put_nowait", vec![Value::None]), full);
    assert_eq!(harness.raises(one, "put", vec![Value::None, Value::Bool(false)]), full);
    let arguments = vec![Value::None, Value::Bool(true), Value::Int(-1)];
    assert_eq!(harness.raises(one, "put", arguments.clone()), negative);
    harness.returns(one, "__concoordinit__", vec![]);
    harness.returns(one, "put", arguments);
    harness.returns(one, "task_done", vec![]);
    let often = ("ValueError".into(), "task_done() called too many times".into());
    assert_eq!(harness.raises(one, "task_done", vec![]), often);
}

#[test]
fn join_waits_until_all_items_were_processed() {
    let mut harness = queue(0);
    harness.returns(caller(1), "join", vec![]);
    for item in 0..2 {
        harness.returns(caller(1), "put", vec![Value::Int(item)]);
    }
    let joining = [2, 3].map(|session| harness.waits(caller(session), "join", vec![]));
    harness.returns(caller(1), "get", vec![]);
    harness.returns(caller(1), "task_done", vec![]);
    assert!(joining.iter().all(|call| end(&harness, *call) == "waits"));
    harness.returns(caller(1), "task_done", vec![]);
    assert!(joining.iter().all(|call| end(&harness, *call) == "None"));
}

#[test]
fn item_that_is_put_back_is_the_next_one() {
    let mut harness = queue(2);
    let one = caller(1);
    for item in 1..=2 {
        harness.returns(one, "put", vec![Value::Int(item)]);
    }
    assert_eq!(harness.returns(one, "get", vec![]), Value::Int(1));
    harness.returns(one, "put", vec![Value::Int(3)]);
    let putting = harness.waits(one, "put", vec![Value::Int(4)]);
    // The queue is full, but accepts the item.
    harness.returns(one, PUT_BACK, vec![Value::Int(1)]);
    assert_eq!(harness.returns(one, "qsize", vec![]), Value::Int(3));
    let got = [1, 2, 3, 4].map(|_| harness.returns(one, "get", vec![]));
    assert_eq!(got, [1, 2, 3, 4].map(Value::Int));
    assert_eq!(end(&harness, putting), "None");

    // `join` counts it once.
    for _ in 0..4 {
        harness.returns(one, "task_done", vec![]);
    }
    harness.returns(one, "join", vec![]);
}

#[test]
fn item_that_is_put_back_goes_to_the_first_getter() {
    let mut harness = queue(0);
    harness.returns(caller(1), "put", vec![Value::None]);
    assert_eq!(harness.returns(caller(1), "get", vec![]), Value::None);
    let getting = [2, 3].map(|session| harness.waits(caller(session), "get", vec![]));
    harness.returns(caller(1), PUT_BACK, vec![Value::None]);
    assert_eq!(getting.map(|call| end(&harness, call)), ["None", "waits"]);
}

#[test]
fn calls_keep_waiting_after_initialization() {
    let mut harness = queue(1);
    harness.returns(caller(1), "put", vec![Value::Int(1)]);
    let putting = [2, 3].map(|item| harness.waits(caller(2), "put", vec![Value::Int(item)]));
    let joining = harness.waits(caller(3), "join", vec![]);
    harness.returns(caller(1), "__concoordinit__", vec![Value::Int(1)]);
    assert_eq!(putting.map(|call| end(&harness, call)), ["None", "waits"]);
    assert_eq!(end(&harness, joining), "waits");
    assert_eq!(harness.returns(caller(1), "get", vec![]), Value::Int(2));
    assert_eq!(end(&harness, putting[1]), "None");
    harness.returns(caller(1), "task_done", vec![]);
    harness.returns(caller(1), "task_done", vec![]);
    assert_eq!(end(&harness, joining), "None");
}

/// Makes random calls. Each item must be returned once and in order, and no call may wait for an
/// item or for space that is available.
#[test]
fn random_calls_lose_no_item_and_do_not_wait_needlessly() {
    for seed in 0..60 {
        let (mut random, maxsize) = (SeededRandom::new(seed), seed as i64 % 4);
        let mut harness = queue(maxsize);
        // The waiting calls: the item of each `put`, and `None` for each `get`.
        let mut waiting: BTreeMap<CallId, Option<i64>> = BTreeMap::new();
        let (mut next, mut seen) = (0, 0);
        let (mut put, mut got): (Vec<i64>, Vec<i64>) = (vec![], vec![]);
        for _ in 0..400 {
            let session = random.below(5);
            let wait = [vec![], vec![Value::Bool(true), Value::Float(0.2)]];
            let wait = wait[random.below(2) as usize].clone();
            match random.below(8) {
                0..=2 => {
                    let mut arguments = vec![Value::Int(next)];
                    arguments.extend(wait);
                    match harness.call(caller(session), "put", arguments) {
                        Ok(ended) => {
                            ended.unwrap();
                            put.push(next);
                        }
                        Err(call) => drop(waiting.insert(call, Some(next))),
                    }
                    next += 1;
                }
                3..=5 => match harness.call(caller(session), "get", wait) {
                    Ok(Ok(Value::Int(item))) => got.push(item),
                    Ok(other) => panic!("{other:?}"),
                    Err(call) => drop(waiting.insert(call, None)),
                },
                6 => harness.advance(random.below(300)),
                _ => {
                    harness.end_session(session);
                    waiting.retain(|call, _| call.session.0 != session);
                }
            }
            for (call, ended) in harness.results.drain(..) {
                match (waiting.remove(&call).expect("it waited"), ended) {
                    (Some(item), Ok(Value::None)) => put.push(item),
                    (None, Ok(Value::Int(item))) => got.push(item),
                    (Some(_), Err(error)) => assert_eq!(error.name, "Full"),
                    (None, Err(error)) => assert_eq!(error.name, "Empty"),
                    (_, Ok(other)) => panic!("{other:?}"),
                }
            }
            let queue = &harness.object;
            assert_eq!(queue.putting.len() + queue.getting.len(), waiting.len());
            assert_eq!(put.len(), got.len() + queue.items.len(), "seed {seed}");
            assert!(queue.getting.is_empty() || queue.items.len() == 0, "seed {seed}");
            assert!(queue.putting.is_empty() || queue.is_full(), "seed {seed}");
            // Items are returned in the order in which they were put.
            assert_eq!(got[seen..], put[seen..got.len()], "seed {seed}");
            seen = got.len();
        }
        assert!(got.len() > 20, "seed {seed}: the queue was hardly used");
    }
}
