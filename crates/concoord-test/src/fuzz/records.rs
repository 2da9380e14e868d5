//! The records of a checkpoint, and their stream in backups and between replicas.

use std::sync::OnceLock;

use concoord_core::format::durable::{Content, Recovered, Snapshot};
use concoord_core::replica::{Action, Event, Replica, StoreAction};
use concoord_protocol::call::{Call, ConnectionId, IdempotencyKey, ObjectName, SessionId};
use concoord_protocol::events::EventFilter;
use concoord_protocol::message::{EventPoll, Request};
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{Arguments, Value};
use concoord_store::{Checkpoint, Export, Import, Sections, Store, View};

use super::input::Input;
use super::recovery::{config, hosting, live};

/// Any bytes are read as a stream without a panic. A real stream gives the same records however it
/// is cut, and is refused after any damage. Changed records give a replica that runs, or an error.
pub fn run(bytes: &[u8]) {
    static WRITTEN: OnceLock<Checkpoint> = OnceLock::new();
    let written = WRITTEN.get_or_init(checkpoint);
    let mut input = Input::new(bytes);
    match input.below(4) {
        0 => drop(import(input.rest(), 1)),
        1 => damage_stream(written, &mut input),
        _ => change_records(written, &mut input),
    }
}

/// Imports a stream in parts of that size.
fn import(stream: &[u8], part_bytes: usize) -> Option<View> {
    let sections = Sections::find(stream);
    let mut import = Import::new(Store::in_memory());
    stream.chunks(part_bytes).try_for_each(|part| import.push(part)).ok()?;
    let view = import.finish().ok()?;
    sections.expect("`concoord export` reads what a replica accepts");
    Some(view)
}

fn export(view: View) -> Vec<u8> {
    let (mut export, mut stream) = (Export::new(view), Vec::new());
    while (stream.len() as u64) < export.size() {
        stream.extend(export.read(stream.len() as u64).expect("the store is in memory"));
    }
    stream
}

fn damage_stream(written: &Checkpoint, input: &mut Input<'_>) {
    let whole = export(store(written, |_, _| {}));
    let (part_bytes, at) = (input.below(100) + 1, input.below(whole.len()));
    assert!(import(&whole[..at], part_bytes).is_none(), "it ends early");
    let mut stream = whole.clone();
    stream[at] ^= input.byte();
    let back = import(&stream, part_bytes).map(export);
    assert_eq!(back, (stream == whole).then_some(whole));
}

fn change_records(written: &Checkpoint, input: &mut Input<'_>) {
    let view = store(written, |key, value| {
        let part = match input.below(16) {
            1 => key,
            2 | 3 => value,
            _ => return,
        };
        let at = input.below(part.len() + 1);
        let end = part.len().min(at + input.below(8));
        part.splice(at..end, (0..input.below(12)).map(|_| input.byte()).collect::<Vec<_>>());
    });
    if let Some(mut replica) = recover(written, view) {
        live(&mut replica, 0, 100, |_| {});
    }
}

fn recover(written: &Checkpoint, view: View) -> Option<Replica> {
    let Checkpoint { index, term, .. } = *written;
    let (state, content) = (written.state.clone(), Content::Tables(view));
    let recovered =
        Recovered { snapshot: Snapshot { index, term, state, content }, records: vec![] };
    Replica::recover(config(1, true), hosting(), recovered).ok()
}

/// Writes the records into a new store, after `change` has seen each key and value.
fn store(written: &Checkpoint, mut change: impl FnMut(&mut Vec<u8>, &mut Vec<u8>)) -> View {
    let Checkpoint { mut tables, mut changes, .. } = Checkpoint::default();
    for (table, records) in &written.changes.0 {
        tables.entry(table.clone()).or_default();
        for (key, record) in records.iter().filter_map(|(key, record)| Some((key, record?))) {
            let (mut key, mut value) = (key.to_vec(), record.value.to_vec());
            change(&mut key, &mut value);
            changes.of(table).put(key, record.version, value);
        }
    }
    let store = Store::in_memory();
    store.write_drafts(&tables, &changes).and_then(|()| store.view(tables)).expect("in memory")
}

/// The first checkpoint of a replica with items, revisions, a lease, a lock, timers, a waiter, a
/// watch and events.
fn checkpoint() -> Checkpoint {
    let object = |class| ObjectName { class: format!("concoord.object.{class}"), name: "a".into() };
    let (key, number) = (Value::from("key"), Value::from(60));
    let calls = [
        ("map.Map", Operation::Watch.method(), vec![]),
        ("map.Map", "put", vec![key.clone(), number.clone(), false.into(), number.clone()]),
        ("log.Log", "append", vec![key.clone()]),
        ("delayqueue.DelayQueue", "put", vec![key.clone(), number.clone()]),
        ("priorityqueue.PriorityQueue", "put", vec![number.clone()]),
        ("keyspace.Keyspace", "grant", vec![number.clone(), number.clone()]),
        ("keyspace.Keyspace", "put", vec![key.clone()]),
        ("keyspace.Keyspace", "put", vec![key.clone(), key, number.clone()]),
        ("lock.Lock", "acquire", vec![]),
        ("event.Event", "wait", vec![number]),
    ];
    let calls = (1..).zip(calls).map(|(sequence, (class, method, positional))| {
        let arguments = Arguments { positional, keyword: Vec::new() };
        Request::Call(Call {
            session: SessionId(1),
            sequence,
            object: object(class),
            method: method.into(),
            arguments: arguments.encode().expect("they are small"),
            idempotency_key: (sequence == 2).then(|| IdempotencyKey::new("once")),
            ..Call::default()
        })
    });
    let (mut replica, mut checkpoints) = (Replica::new(config(1, true), hosting()), Vec::new());
    live(&mut replica, 0, 100, |_| {});
    let poll = EventPoll {
        object: object("map.Map"),
        after: None,
        filter: EventFilter::All,
        wait_ms: 1000,
    };
    let requests = [Request::Open, Request::Events(1, poll)].into_iter().chain(calls);
    for (step, request) in (10..).zip(requests.chain([Request::Backup])) {
        replica.step(Event::Request(ConnectionId(1), request));
        live(&mut replica, step * 10, step * 10 + 10, |action| {
            if let Action::Store(StoreAction::Commit(checkpoint)) = action {
                checkpoints.push(checkpoint.clone());
            }
        });
    }
    let written = checkpoints.into_iter().next().expect("a backup needs one");
    let mut kinds = Vec::new();
    let view = store(&written, |key, _| kinds.push(key[0]));
    assert!(b"sknoipthwbel".iter().all(|kind| kinds.contains(kind)), "{}", kinds.escape_ascii());
    assert!(recover(&written, view).is_some());
    written
}
