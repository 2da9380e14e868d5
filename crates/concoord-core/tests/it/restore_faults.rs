//! Restores of a running cluster. Whatever fails, the cluster ends with exactly one of the two states,
//! and no client sees the old state after any client has seen the new one. Each answer from the old state is in
//! the backup that the operator has saved, and the cluster takes writes again.

use std::collections::BTreeSet;
use std::panic::catch_unwind;

use concoord::Error;
use concoord_core::format::durable::{Content, Snapshot};
use concoord_core::format::upload::{PIECE_BYTES, Part, RestoreStatus, Upload};
use concoord_protocol::call::ObjectName;
use concoord_protocol::operation::Operation::RestoreAll;
use concoord_protocol::value::Value;
use concoord_store::{StoreError, is_staged};

use crate::history::{Kind, Operation, check};
use crate::sim::{SECOND, any_end, apply_faults, change, cluster, for_seeds, restart_all};
use crate::world::clients::{ClientId, Submitted, object};
use crate::world::disk::End;
use crate::world::{RELEASE_2_3, RELEASE_2_4, Time, World};

/// The length of the source's list. The old list stays shorter, so each reply shows its state.
const SOURCE_ITEMS: i64 = 400;

/// The items of the source are numbered from here. Other clients append smaller items.
const FIRST_SOURCE_ITEM: i64 = 1 << 30;

const LOCK: &str = "concoord.object.lock.Lock";
const DELAY_QUEUE: &str = "concoord.object.delayqueue.DelayQueue";

/// The time after which the cluster gives up a restore whose operator makes no call.
const IDLE_TIME_MAX: Time = 120 * SECOND;

const LOST_WRITE: &str = "the backup lacks an answered write";

const EXPECTED: [&str; 21] = [
    "all crashed at the switch",
    "call refused",
    "checkpoint failed",
    "checkpoint incomplete",
    "disk lost",
    "ended with the new state",
    "ended with the old state",
    "failover",
    "operator died",
    "operator hung",
    "operator paused",
    "partition at the switch",
    "power lost",
    "recovered",
    "restore undone",
    "rival refused",
    "snapshot received",
    "timer fired before the backup",
    "timer held",
    "upgrade committed",
    "upload interrupted",
];

#[test]
fn restore_leaves_exactly_one_of_two_states_under_faults() {
    for_seeds("restore_leaves_exactly_one_of_two_states_under_faults", &EXPECTED, restores);
}

/// Release 2.4 takes writes during a restore. So this shows that the simulation finds a lost write.
#[test]
fn cluster_that_stays_open_fails_the_check_of_the_backup() {
    let loses_write = |seed| {
        let run = catch_unwind(|| {
            let mut world = World::new(seed);
            world.release = RELEASE_2_4;
            restores_in(world, seed);
        });
        run.is_err_and(|it| it.downcast_ref::<String>().is_some_and(|it| it.contains(LOST_WRITE)))
    };
    assert!((0..10).any(loses_write));
}

fn restores(seed: u64) -> World {
    restores_in(World::new(seed ^ 0x8E57_0000), seed)
}

fn restores_in(mut world: World, seed: u64) -> World {
    world.hosted = world.random.chance(75);
    world.sends_upgrades = world.hosted && world.random.chance(25);
    world.no_deaths_while_cut = true;
    world.spares_learners = true;
    world.durable = world.random.chance(75);
    world.snapshot_bytes = *world.random.choose(&[2_000, 20_000, 1_000_000]);
    world.snapshot_time = *world.random.choose(&[0, SECOND / 20]);
    world.failed_checkpoints_percent = *world.random.choose(&[0, 5, 20]);
    world.workers_crash = world.random.chance(50);
    let replicas = *world.random.choose(&[1, 2, 3, 3, 3, 3, 5]);
    let source = source_with_held_lock(seed, world.hosted);
    cluster(&mut world, replicas);

    let delayed_get = wait_for_timer(&mut world);

    let mut attempts = 0;
    let backup = loop {
        attempts += 1;
        let piece_bytes = *world.random.choose(&[100, 400, 5_000]);
        let backup = upload_under_faults(&mut world, parts(&source, attempts, piece_bytes));
        if backup.is_some() || attempts == 2 || world.random.chance(50) {
            break backup;
        }
    };
    apply_faults(&mut world, 0..6, |world| {
        add_short_client(world);
        change(world);
    });
    let status = recover(&mut world);
    check_one_state(&mut world, status);
    if status.last.is_some() {
        assert_eq!(status.last, Some(attempts));
        check_undo(&mut world, &backup.expect("the operator has sent all parts"), delayed_get);
    }
    world
}

/// Returns a call that a timer will answer with the only item of a queue.
fn wait_for_timer(world: &mut World) -> Submitted {
    let (client, queue) = (world.client(), || object(DELAY_QUEUE, "q"));
    let seconds = Value::Float(*world.random.choose(&[0.01, 0.1, 1.0, 3.0]));
    world.call(client, queue(), "put", vec![1.into(), seconds]).unwrap();
    world.submit(client, queue(), "get", vec![])
}

/// Returns the backup of another cluster. One of its clients holds a lock, for which another one waits.
fn source_with_held_lock(seed: u64, hosted: bool) -> Snapshot {
    let mut world = World::new(seed);
    world.hosted = hosted;
    if world.random.chance(25) {
        world.release = RELEASE_2_3;
    }
    cluster(&mut world, 1);
    let [holder, waiter] = [world.client(), world.client()];
    for item in source_items() {
        world.call(holder, ObjectName::default(), "append", vec![Value::Int(item)]).unwrap();
    }
    world.call(holder, object(LOCK, "held"), "acquire", vec![]).unwrap();
    world.submit(waiter, object(LOCK, "held"), "acquire", vec![]);
    let time = world.random.below(5 * SECOND);
    world.run_for(time);
    world.save_backup()
}

fn source_items() -> Vec<i64> {
    (FIRST_SOURCE_ITEM..FIRST_SOURCE_ITEM + SOURCE_ITEMS).collect()
}

/// Returns all parts of a restore that may replace data.
pub(crate) fn parts(source: &Snapshot, id: u64, piece_bytes: usize) -> Vec<Part> {
    let Content::Tables(view) = &source.content else { panic!("a backup has tables") };
    let mut parts = vec![Part::Begin { id, may_replace: true }];
    let upload = Upload { state: source.state.clone(), view, secret: [7; 32], piece_bytes };
    let last = upload.send_all_but_last::<StoreError>(|part| {
        parts.push(part);
        Ok(())
    });
    parts.push(last.unwrap());
    parts
}

/// Returns the operator's backup of the old state, if the operator has sent the last part.
fn upload_under_faults(world: &mut World, mut parts: Vec<Part>) -> Option<Snapshot> {
    let (operator, mut backup) = (world.client(), None);
    add_short_client(world);
    let time = world.random.below(SECOND / 50);
    world.run_for(time);
    let last = parts.pop().unwrap();
    let fault_percent = (400 / parts.len() as u64).clamp(1, 50);
    let dies_at = world.random.below(8 * parts.len() as u64);
    let stalls_at = world.random.below(6 * parts.len() as u64);
    let rival_at = world.random.below(4 * parts.len() as u64);
    for (number, part) in (0..).zip(&parts) {
        let call = submit(world, operator, part);
        if number == dies_at {
            world.record("operator died");
            world.end_client(operator);
            return None;
        }
        if world.random.chance(fault_percent) {
            add_short_client(world);
            let time = world.random.below(SECOND / 200);
            world.run_for(time);
            change(world);
        }
        if wait_and_heal(world, call).is_err() {
            world.record("upload interrupted");
            world.end_client(operator);
            return None;
        }
        if number == 0 {
            backup = Some(save_under_faults(world));
        }
        if number == stalls_at {
            stall(world, operator);
        }
        if number == rival_at {
            begin_rival(world);
        }
    }
    add_short_client(world);
    add_short_client(world);
    submit(world, operator, &last);
    disturb_switch(world);
    backup
}

/// Asks replicas for a backup until one sends it.
fn save_under_faults(world: &mut World) -> Snapshot {
    if world.random.chance(30) {
        change(world);
    }
    for _ in 0..100 {
        let up = world.up();
        let node = up.get(world.random.below(up.len() as u64) as usize).copied();
        if let Some(backup) = node.and_then(|node| world.try_backup(node, SECOND)) {
            return backup;
        }
        end_faults(world);
    }
    panic!("no replica sends a backup\n{}", world.dump());
}

/// Lets the operator stand still, perhaps until the cluster opens again. Clients write meanwhile.
fn stall(world: &mut World, operator: ClientId) {
    add_short_client(world);
    if world.random.chance(75) {
        world.record("operator paused");
        let time = world.random.below(15 * SECOND);
        world.pause_client(operator, time);
        world.run_for(time / 2);
        world.check_timeouts(time / 2 + SECOND / 2);
        world.run_for(time / 2);
    } else {
        world.record("operator hung");
        end_faults(world);
        world.wait_for(IDLE_TIME_MAX + 90 * SECOND, World::are_clients_done);
    }
}

/// Lets another operator begin a restore, and then die.
fn begin_rival(world: &mut World) {
    let rival = world.client();
    let call = submit(world, rival, &Part::Begin { id: u64::MAX, may_replace: true });
    if matches!(wait_and_heal(world, call), Err(Error::Raised(_))) {
        world.record("rival refused");
    }
    world.end_client(rival);
}

/// Causes faults while the replicas log the last part, apply it, or store its checkpoint.
fn disturb_switch(world: &mut World) {
    if world.random.chance(60) {
        world.run_until(SECOND, |world| !switched_nodes(world).is_empty());
    }
    for _ in 0..world.random.below(4) {
        let longest = *world.random.choose(&[200, 3_000, 100_000]);
        let time = world.random.below(longest);
        world.run_for(time);
        match world.random.below(4) {
            0 if world.durable => {
                world.record("all crashed at the switch");
                for node in world.up() {
                    let end = any_end(world);
                    world.crash(node, end);
                }
                restart_all(world);
            }
            1 => {
                world.record("partition at the switch");
                // Clients still reach the node that is cut off.
                let isolated = world.random.below(world.nodes() as u64) as usize;
                for peer in 0..world.nodes() {
                    world.sever(isolated, peer);
                    world.sever(peer, isolated);
                }
            }
            _ => change(world),
        }
        add_short_client(world);
    }
}

fn switched_nodes(world: &World) -> BTreeSet<usize> {
    let switches = world.notes.iter().filter(|(.., text)| text.contains("has replaced the data"));
    switches.map(|(node, ..)| *node).collect()
}

/// Adds a client with a few calls, unless the old list could get as long as the list of the source.
fn add_short_client(world: &mut World) {
    const CALLS: usize = 8;
    if (world.list_client_count() + 1) * CALLS < SOURCE_ITEMS as usize {
        world.add_client(CALLS);
    }
}

pub(crate) fn submit(world: &mut World, client: ClientId, part: &Part) -> Submitted {
    world.submit(client, ObjectName::default(), RestoreAll.method(), part.to_arguments())
}

/// Returns the result of a call. Ends all faults if they keep the cluster from answering.
fn wait_and_heal(world: &mut World, call: Submitted) -> Result<Value, Error> {
    world.run_until(3 * SECOND, |world| world.result(call).is_some());
    if world.result(call).is_none() {
        end_faults(world);
    }
    world.wait_for_result(call)
}

fn end_faults(world: &mut World) {
    world.heal();
    if world.durable {
        restart_all(world);
    }
}

/// Ends all faults, and waits until no restore is pending and all replicas agree.
fn recover(world: &mut World) -> RestoreStatus {
    world.heal();
    world.failed_checkpoints_percent = 0;
    world.workers_crash = false;
    world.wait_for(90 * SECOND, World::are_clients_done);
    let deadline = world.now + 90 * SECOND;
    let status = loop {
        let client = world.client();
        let call = submit(world, client, &Part::Status);
        let status = world.wait_for_result(call).ok().and_then(|it| RestoreStatus::from_value(&it));
        world.end_client(client);
        match status {
            Some(status) if status.pending.is_none() => break status,
            _ => assert!(world.now < deadline, "a restore stays pending\n{}", world.dump()),
        }
        world.run_for(SECOND);
    };
    world.add_client(5);
    world.wait_for(90 * SECOND, World::are_clients_done);
    world.run_for(2 * SECOND);
    world.wait_for(30 * SECOND, World::has_converged);
    let digests = BTreeSet::from_iter(world.digests().iter().map(|(_, digest, _)| *digest));
    assert_eq!(digests.len(), 1, "the replicas differ\n{}", world.dump());
    status
}

fn check_one_state(world: &mut World, status: RestoreStatus) {
    let list = world.list();
    for (_, _, node) in world.digests() {
        assert_eq!(world.list_of(node), list, "node {node} has another list");
    }
    assert!(!world.refused.iter().any(|item| list.contains(item)), "a refused call has run");
    if status.last.is_none() {
        world.record("ended with the old state");
        assert_eq!(switched_nodes(world), BTreeSet::new());
        assert!(!list.iter().any(|item| source_items().contains(item)), "the states are mixed");
        return check(&world.history, &list).unwrap();
    }
    world.record("ended with the new state");
    assert_eq!(list[..SOURCE_ITEMS as usize], source_items());
    let (old, new) = old_and_other_calls(world);
    check(&new, &list).unwrap();
    let first_new_reply = new.iter().filter_map(|call| Some(call.returned?.0)).min();
    for call in old {
        assert!(first_new_reply.is_none_or(|at| call.invoked <= at), "{call:?} saw the old state");
        if let Kind::Append(item) = call.kind {
            assert!(!list.contains(&item), "{call:?} is in both states");
        }
    }
    let client = world.client();
    let acquired = world.call(client, object(LOCK, "held"), "acquire", vec![false.into()]);
    assert!(matches!(acquired, Ok(Value::Int(_))), "{acquired:?}");
}

/// Returns the calls that the old state has answered, and the other calls.
fn old_and_other_calls(world: &World) -> (Vec<Operation>, Vec<Operation>) {
    // The reply to an upgrade does not show its state.
    let calls = world.history.iter().filter(|it| !matches!(it.kind, Kind::Upgrade(_))).cloned();
    calls.partition(|call| call.returned.is_some_and(|(_, at)| at < SOURCE_ITEMS))
}

/// Restores the operator's backup elsewhere, and checks that it has all that the old state has answered.
fn check_undo(world: &mut World, backup: &Snapshot, delayed_get: Submitted) {
    let mut undone = World::new(0);
    undone.hosted = world.hosted;
    cluster(&mut undone, 1);
    restore(&mut undone, backup);
    let client = undone.client();
    let length = undone.call(client, ObjectName::default(), "length", vec![]).unwrap();

    let (old, _) = old_and_other_calls(world);
    check(&old, &undone.list()).unwrap_or_else(|error| panic!("{LOST_WRITE}: {error}"));
    let longest = old.iter().filter_map(|call| Some(call.returned?.1)).max();
    assert!(longest <= length.to::<i64>(), "{LOST_WRITE}: a client has seen {longest:?} items");
    let items = undone.call(client, object(DELAY_QUEUE, "q"), "qsize", vec![]);
    if world.result(delayed_get).is_some_and(Result::is_ok) {
        world.record("timer fired before the backup");
        assert_eq!(items, Ok(Value::Int(0)), "{LOST_WRITE}: a timer has handed out the item");
    } else {
        world.record("timer held");
    }
    world.record("restore undone");
}

fn durable_cluster(seed: u64) -> World {
    let mut world = World::new(seed);
    world.hosted = true;
    world.durable = true;
    cluster(&mut world, 3);
    world
}

/// Sends parts that must succeed.
fn send_all(world: &mut World, operator: ClientId, parts: &[Part]) {
    for part in parts {
        let call = submit(world, operator, part);
        world.wait_for_result(call).unwrap();
    }
}

/// Restores a backup without any fault.
pub(crate) fn restore(world: &mut World, source: &Snapshot) {
    let operator = world.client();
    let mut parts = parts(source, 1, PIECE_BYTES);
    let last = parts.pop().unwrap();
    send_all(world, operator, &parts);
    let call = submit(world, operator, &last);
    assert_eq!(world.wait_for_result(call), Err(Error::SessionExpired));
}

fn refusal(world: &mut World, operator: ClientId, part: &Part) -> String {
    let call = submit(world, operator, part);
    match world.wait_for_result(call) {
        Err(error @ Error::Raised(_)) => error.to_string(),
        other => panic!("the part ended as {other:?}"),
    }
}

fn append(world: &mut World, client: ClientId, item: i64) -> Result<Value, Error> {
    world.call(client, ObjectName::default(), "append", vec![Value::Int(item)])
}

#[test]
fn going_back_ends_all_sessions_and_issues_no_fencing_token_again() {
    let mut world = durable_cluster(1);
    let client = world.client();
    world.call(client, object(LOCK, "early"), "acquire", vec![]).unwrap();
    append(&mut world, client, 1).unwrap();
    let backup = world.save_backup();
    append(&mut world, client, 2).unwrap();
    let lost_token = world.call(client, object(LOCK, "late"), "acquire", vec![]).unwrap();

    restore(&mut world, &backup);
    // The backup has this very session.
    world.run_for(SECOND);
    let other = world.client();
    let token = world.call(other, object(LOCK, "early"), "acquire", vec![false.into()]).unwrap();
    assert!(token.to::<u64>().unwrap() > lost_token.to::<u64>().unwrap());
    assert_eq!(append(&mut world, other, 3), Ok(Value::Int(1)));
}

#[test]
fn timers_of_the_source_keep_their_remaining_time() {
    for (source_age, target_age) in [(0, 40 * SECOND), (40 * SECOND, 0)] {
        let mut origin = durable_cluster(2);
        origin.run_for(source_age);
        let client = origin.client();
        origin.call(client, object(DELAY_QUEUE, "q"), "put", vec![1.into(), 20.into()]).unwrap();
        let source = origin.save_backup();

        let mut world = durable_cluster(3);
        world.run_for(target_age);
        restore(&mut world, &source);
        let restored_at = world.now;
        // The next leader must continue the same log time.
        world.crash(world.leader(), End::Killed);
        let client = world.client();
        assert_eq!(world.call(client, object(DELAY_QUEUE, "q"), "get", vec![]), Ok(Value::Int(1)));
        let waited = world.now - restored_at;
        assert!((19 * SECOND..23 * SECOND).contains(&waited), "{waited}");
    }
}

#[test]
fn used_cluster_is_replaced_only_with_consent() {
    let mut world = durable_cluster(4);
    let [operator, client] = [world.client(), world.client()];
    append(&mut world, client, 1).unwrap();
    let begin = Part::Begin { id: 1, may_replace: false };
    assert!(refusal(&mut world, operator, &begin).contains("with --replace"));
    assert_eq!(append(&mut world, client, 2), Ok(Value::Int(1)));
}

#[test]
fn closure_holds_all_changes_until_the_hanging_restore_is_given_up() {
    let mut world = durable_cluster(7);
    let mut parts = parts(&source_with_held_lock(7, true), 1, 500);
    let last = parts.pop().unwrap();
    let [operator, holder, waiter, client] = [(); 4].map(|()| world.client());
    let (door, gate) = (|| object(LOCK, "door"), || object(LOCK, "gate"));
    world.call(holder, door(), "acquire", vec![]).unwrap();
    world.call(operator, gate(), "acquire", vec![]).unwrap();
    let acquire = world.submit(waiter, door(), "acquire", vec![]);
    let abandoned = world.submit(client, gate(), "acquire", vec![]);
    world.call(client, object(DELAY_QUEUE, "q"), "put", vec![1.into(), 5.into()]).unwrap();
    let get = world.submit(client, object(DELAY_QUEUE, "q"), "get", vec![]);
    world.run_for(SECOND);

    send_all(&mut world, operator, &parts);
    let write = world.submit(client, ObjectName::default(), "append", vec![Value::Int(1)]);
    world.abandon(abandoned);
    world.end_client(holder);
    world.crash(world.leader(), End::Killed);
    // Each call of the operator extends the closure.
    for _ in 0..2 {
        world.run_for(IDLE_TIME_MAX * 2 / 3);
        send_all(&mut world, operator, &[Part::Status]);
    }
    let reader = world.client();
    assert_eq!(world.call(reader, ObjectName::default(), "length", vec![]), Ok(Value::Int(0)));
    assert_eq!([acquire, get, write].map(|call| world.result(call)), [None; 3]);

    world.run_for(IDLE_TIME_MAX + 2 * SECOND);
    assert!(matches!(world.result(acquire), Some(Ok(Value::Int(_)))));
    assert_eq!(world.result(get), Some(&Ok(Value::Int(1))));
    assert_eq!(world.result(write), Some(&Ok(Value::Int(0))));
    assert!(refusal(&mut world, operator, &last).contains("has given the restore up"));
    world.call(operator, gate(), "release", vec![]).unwrap();
    let acquired = world.call(reader, gate(), "acquire", vec![false.into()]);
    assert!(matches!(acquired, Ok(Value::Int(_))), "{acquired:?}");
}

#[test]
fn backup_from_a_closure_takes_writes_after_its_restore() {
    let mut world = durable_cluster(8);
    let operator = world.client();
    send_all(&mut world, operator, &[Part::Begin { id: 1, may_replace: true }]);
    let backup = world.save_backup();

    let mut other = durable_cluster(9);
    restore(&mut other, &backup);
    let (client, start) = (other.client(), other.now);
    assert_eq!(append(&mut other, client, 1), Ok(Value::Int(0)));
    assert!(other.now - start < 5 * SECOND);
}

#[test]
fn second_restore_and_invalid_pieces_are_refused() {
    let mut world = durable_cluster(5);
    let [first, second] = [world.client(), world.client()];
    let begin = Part::Begin { id: 1, may_replace: true };
    let invalid = Part::Piece { bytes: vec![9; 40].into(), ends_batch: true };
    send_all(&mut world, first, std::slice::from_ref(&begin));
    assert!(refusal(&mut world, second, &begin).contains("another restore is running"));
    assert!(refusal(&mut world, second, &invalid).contains("has given the restore up"));
    assert!(refusal(&mut world, first, &invalid).contains("invalid"));
    send_all(&mut world, second, &[begin]);
}

/// So a replica needs no memory for a large source.
#[test]
fn checkpoints_store_the_uploaded_records_until_the_operator_dies() {
    let mut world = durable_cluster(6);
    let mut parts = parts(&source_with_held_lock(6, true), 1, 500);
    parts.pop();
    let operator = world.client();
    send_all(&mut world, operator, &parts);
    let has_staged_tables = |world: &World| {
        let head = world.store(world.leader()).head().unwrap().unwrap();
        head.view.tables().keys().any(|name| is_staged(name))
    };

    let Content::Tables(backup) = world.save_backup().content else { panic!("it has tables") };
    assert!(!backup.tables().keys().any(|name| is_staged(name)));
    world.wait_for(SECOND, has_staged_tables);
    world.end_client(operator);
    world.run_for(20 * SECOND);
    world.save_backup();
    world.wait_for(SECOND, |world| !has_staged_tables(world));
}
