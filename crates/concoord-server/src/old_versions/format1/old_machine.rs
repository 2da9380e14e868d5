//! Converts the state of the state machine.
//!
//! The encoding has no names: a struct is a tuple, and a map or a set is a list.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use concoord_core::builtin::built_in;
use concoord_protocol::call::{CallId, Caller, ObjectName, Origin, Outcome, SessionId};
use concoord_protocol::code::Code;
use concoord_protocol::value::Value;
use concoord_protocol::version::Version;
use concoord_protocol::view::{Cause, ClusterId, Member, Process, ReplicaId, Role, View};
use serde::{Deserialize, Serialize};

use super::old_objects::{convert_object, encoded};

/// The result of a conversion.
pub(super) struct Converted {
    /// The state in cluster version 1, without code.
    pub(super) state: Vec<u8>,
    /// A pickle that loads as the hosted objects. It is empty if there are none.
    pub(super) dump: Vec<u8>,
    /// The classes of these objects, the default class first.
    pub(super) hosted: Vec<String>,
}

#[derive(Deserialize)]
struct State {
    view: OldView,
    sessions: (Vec<(u64, Session)>, u64),
    time_ms: u64,
    clock_ms: u64,
    step: u64,
    calls: u64,
    outcomes: u64,
    last_checkpoint: u64,
    skipped: Vec<u64>,
    ids: Vec<(ObjectName, u64)>,
    names: BTreeMap<u64, ObjectName>,
    last_id: u64,
    waits: Waits,
    _watched: Vec<(u64, Watch)>,
    watching: Vec<(u64, CallId)>,
    _watches_of_sessions: Vec<(u64, u64)>,
    objects: Vec<(u64, Bytes)>,
}

type Watch = (u64, Vec<(Caller, u64)>, Vec<(u64, Vec<Bytes>)>, u64);

/// The id, the address, the process, whether it is durable, a learner and a witness, and the domain.
type OldMember = (ReplicaId, SocketAddr, Option<Process>, bool, bool, bool, Option<String>);

#[derive(Deserialize)]
struct OldView {
    cluster: ClusterId,
    recovery_epoch: u64,
    _fork: (u64, u64, Cause),
    number: u64,
    members: Vec<(OldMember, Role)>,
    _removed: (Vec<SocketAddr>, Vec<ReplicaId>),
}

#[derive(Deserialize)]
struct Session {
    acked: u64,
    calls: Vec<(u64, CallState)>,
    _sizes: [u64; 3],
}

/// What a session knows of a call.
#[derive(Deserialize)]
#[expect(dead_code, reason = "the fields only have to be skipped")]
enum CallState {
    Running(bool),
    Done(Outcome),
    HostedDone(Outcome),
    Parked,
    Woken(Outcome),
    HostedParked,
    HostedWoken(Outcome),
}

/// The numbers of two variants of [`CallState`] in cluster version 1.
const PARKED: u8 = 2;
const HOSTED_PARKED: u8 = 4;

#[derive(Deserialize)]
struct Waits {
    /// The object and the deadline of each call.
    parked: BTreeMap<CallId, (u64, Option<u64>)>,
    by_object: Vec<(u64, CallId)>,
    timers: Vec<((u64, u64), u64)>,
    due: Vec<(u64, Due)>,
    /// How much each session holds of each object.
    held: Vec<((u64, u64), u64)>,
}

#[derive(Serialize, Deserialize)]
enum Due {
    Timer(u64, u64),
    Deadline(CallId),
}

pub(super) fn convert(state: &[u8], pickle: &[u8], default: &str) -> Result<Converted, String> {
    let mut old: State =
        postcard::from_bytes(state).map_err(|error| format!("its state is invalid ({error})"))?;
    let name_of = |id: u64| {
        let name = if id == 0 { Some(ObjectName::default()) } else { old.names.get(&id).cloned() };
        let ObjectName { class, name } = name.ok_or("one of its objects has no name")?;
        Ok::<_, String>((if class.is_empty() { default.to_owned() } else { class }, name))
    };

    // Objects of the classes that are hosted by now go to the worker.
    let (mut objects, mut moved, mut moved_classes) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (id, state) in &old.objects {
        let (class, name) = name_of(*id)?;
        let state = convert_object(&class, state)
            .map_err(|error| format!("the {class} object {name:?} is invalid ({error})"))?;
        if built_in(&class).is_some() {
            objects.push((*id, Bytes::from(state)));
        } else {
            moved.push(Value::Tuple(vec![
                class.as_str().into(),
                name.as_str().into(),
                Value::Bytes(state),
            ]));
            moved_classes.insert(class);
        }
    }
    let named: BTreeSet<&str> = old.names.values().map(|name| name.class.as_str()).collect();
    let classes = std::iter::once(default).chain(named.into_iter().filter(|it| !it.is_empty()));
    let hosted: Vec<String> = classes.filter(|it| built_in(it).is_none()).map(Into::into).collect();
    let is_pickled = |class: &str| built_in(class).is_none() && !moved_classes.contains(class);
    let pickle = if hosted.iter().any(|class| is_pickled(class)) { pickle } else { &[] };
    let unnamed = if is_pickled(default) { default } else { "" };
    let dump = if hosted.is_empty() { Vec::new() } else { dump(unnamed, moved, pickle) };

    // Drop the calls that are parked at hosted objects, and the calls of watches: no client is left
    // to receive their replies.
    let built_in: BTreeSet<u64> = objects.iter().map(|(id, _)| *id).collect();
    old.waits.parked.retain(|_, (object, _)| built_in.contains(object));
    for (_, call) in &old.watching {
        old.waits.parked.remove(call);
    }
    old.waits.held.retain(|((_, object), _)| built_in.contains(object));
    Ok(Converted { state: encode(old, &objects), dump, hosted })
}

/// Returns a pickle of the call `concoord._host.format1.load(unnamed, moved, pickle)`.
fn dump(unnamed: &str, moved: Vec<Value>, pickle: &[u8]) -> Vec<u8> {
    let moved = Value::List(moved).encode().expect("it has two levels");
    let mut dump = b"\x80\x05cconcoord._host.format1\nload\n(".to_vec();
    for bytes in [unnamed.as_bytes(), &moved, pickle] {
        // BINBYTES8
        dump.push(0x8e);
        dump.extend((bytes.len() as u64).to_le_bytes());
        dump.extend(bytes);
    }
    // TUPLE, REDUCE, STOP
    dump.extend(b"tR.");
    dump
}

/// Writes the fields of `OldState` in the core's `old_versions/machine/old_state.rs`, and the
/// objects.
fn encode(old: State, objects: &[(u64, Bytes)]) -> Vec<u8> {
    let OldView { cluster, recovery_epoch, number, members, .. } = old.view;
    let members = members.into_iter().map(|((id, address, .., witness, _), role)| {
        (Member { witness, ..Member::new(id, address.into()) }, role)
    });
    let members = members.collect();
    let view =
        View { version: Version::V1, cluster, recovery_epoch, number, members, ..View::default() };

    let Waits { parked, mut by_object, timers, mut due, held } = old.waits;
    let sessions = old.sessions.0.into_iter().map(|(id, Session { acked, calls, .. })| {
        let session = SessionId(id);
        let is_parked = |sequence| parked.contains_key(&CallId { session, sequence });
        let calls = calls.into_iter().filter_map(|(sequence, state)| {
            let hosted = matches!(state, CallState::HostedParked).then_some(HOSTED_PARKED);
            Some((sequence, is_parked(sequence).then_some(PARKED).or(hosted)?))
        });
        let calls: Vec<_> = calls.collect();
        let parked = calls.iter().filter(|(_, state)| *state == PARKED).count();
        (id, (acked, calls, 0_u64, parked, Origin::default()))
    });
    let sessions = (sessions.collect::<Vec<_>>(), old.sessions.1, EMPTY);

    // The old state does not say since when somebody holds or waits.
    let since = (old.step, old.time_ms);
    by_object.retain(|(_, call)| parked.contains_key(call));
    due.retain(|(_, due)| !matches!(due, Due::Deadline(call) if !parked.contains_key(call)));
    let parked: Vec<_> = parked.iter().map(|(call, parked)| (call, parked, since)).collect();
    let held: Vec<_> = held.iter().map(|held| (held, since)).collect();
    let waits = (parked, by_object, timers, due, held);

    let answers = 0_u64;
    let numbers = [
        old.time_ms,
        old.clock_ms,
        old.step,
        old.calls,
        old.outcomes,
        answers,
        old.last_checkpoint,
    ];
    let directory = (old.ids, old.names, EMPTY, old.last_id);
    let (watches, secret, revocations) = ([EMPTY; 3], [0_u8; 32], EMPTY);
    let (upgrade, idempotency_keys) = (None::<()>, [EMPTY; 3]);
    let later = (secret, revocations, Code::default(), upgrade, idempotency_keys);
    encoded(&(view, sessions, numbers, old.skipped, directory, waits, watches, later, objects))
}

/// A collection without items.
const EMPTY: &[u8] = &[];
