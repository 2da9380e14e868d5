//! Tests of the state machine: parked calls, timers, sessions and objects.

mod catalog_changes;
mod edit_calls;
mod guarded_calls;
mod keyed_calls;
mod large_results;
mod loaded_machines;
mod lost_steps;
mod published_events;
mod quotas;
mod recorded_acts;
mod spellings;
mod undone_calls;

use std::time::Duration;

use concoord_protocol::call::{Access, Call, ConnectionId, Guard, ObjectName, Origin};
use concoord_protocol::classes::UpgradeRequest;
use concoord_protocol::fingerprint::Fingerprint;
use concoord_protocol::interface::{INIT, Method};
use concoord_protocol::limits::DEFERRED_BYTES_MAX;
use concoord_protocol::limits::OBJECTS_MAX;
use concoord_protocol::message::HostedCall;
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{Arguments, Value};
use concoord_protocol::view::{Cause, ClusterId, Member, ReplicaId};

use self::loaded_machines::{Saved, assert_same};
use super::*;

/// A machine, and the effects of the last entry. After each entry it is compared with a copy that
/// starts from a snapshot, and with a copy that starts from a checkpoint.
struct Harness {
    make: fn() -> Machine,
    machine: Machine,
    index: u64,
    term: u64,
    time: u64,
    effects: Vec<Effect>,
    saved: Saved,
}

const LOCK: &str = builtin::lock::CLASS;

fn machine() -> Machine {
    let member = Member::new(ReplicaId(1), ([127, 0, 0, 1], 14000).into());
    let view = View::first(ClusterId(1), member, ForkPoint::default());
    Machine::new(Hosting::new(builtin::counter::CLASS), view)
}

/// Creates a machine whose objects are in a worker.
fn hosting() -> Machine {
    let member = Member::new(ReplicaId(1), ([127, 0, 0, 1], 14000).into());
    let view = View::first(ClusterId(1), member, ForkPoint::default());
    let class = |name: &str| Interface {
        class: name.into(),
        methods: vec![
            Method::declared("look(self) -> None", true),
            Method::declared("wait(self) -> None", false),
            Method::declared("wake(self) -> None", false),
            Method::declared("work(self) -> None", false),
        ],
        ..Interface::default()
    };
    let code =
        Arc::new(Code { interfaces: vec![class("a.First"), class("a.Second")], ..Code::default() });
    Machine::new(Hosting { code, ..Hosting::new("a.First") }, view)
}

impl Harness {
    fn new() -> Self {
        Self::of(machine)
    }

    fn of(make: fn() -> Machine) -> Self {
        let mut harness = Self {
            make,
            machine: make(),
            index: 0,
            term: 0,
            time: 0,
            effects: Vec::new(),
            saved: Saved::default(),
        };
        for session in 1..=3 {
            harness.apply(Command::Open(ReplicaId(1), ConnectionId(session), Origin::default()));
        }
        harness
    }

    /// Applies an entry with this command.
    fn apply(&mut self, command: Command) {
        self.index += 1;
        self.effects.clear();
        let effects = &mut self.effects;
        let mut emit = |effect| effects.push(effect);
        let times = Times { time_ms: self.time, clock_ms: self.time };
        self.machine.set_times(times);
        self.machine.begin((self.index, self.term), &mut emit);
        self.machine.apply(self.index, command, &mut emit).unwrap();
        self.check_snapshot();
    }

    /// A replica that starts from a snapshot at this entry must have the same state.
    fn check_snapshot(&mut self) {
        if self.machine.state.has_store() {
            let checkpoint = self.machine.checkpoint(self.index);
            self.saved.commit(self.index, checkpoint);
            assert_same(&self.machine, &self.saved.load((self.make)()));
        }
        let state = self.machine.capture().encode();
        let mut other = (self.make)();
        assert_eq!(other.restore(&whole(self.index, state.clone())), Ok(()));
        assert_eq!(other.capture().encode(), state);
        // The digest is 0 while the worker has unfinished calls.
        let digest = self.machine.digest();
        assert!(digest == other.digest() || digest == 0 && self.machine.steps.count() > 0);
    }

    /// Returns the calls that the last entry has sent to the worker.
    fn hosted(&self) -> Vec<HostedCall> {
        let hosted = |effect: &Effect| {
            let Effect::Host(call) = effect else { return None };
            Some(call.clone())
        };
        self.effects.iter().filter_map(hosted).collect()
    }

    /// The worker has finished something. Returns the reply to a client.
    fn done(&mut self, done: StepProgress) -> Option<(u64, u64, Outcome)> {
        let done = self.machine.done(&done, |_| {});
        let Some((_, Some(Effect::Replied(call, outcome)))) = done else { return None };
        Some((call.session.0, call.sequence, outcome))
    }

    fn call(&mut self, session: u64, sequence: u64, object: &ObjectName, method: &str) {
        self.call_with(session, sequence, object, method, vec![]);
    }

    fn call_with(
        &mut self,
        session: u64,
        sequence: u64,
        object: &ObjectName,
        method: &str,
        positional: Vec<Value>,
    ) {
        let arguments = Arguments { positional, keyword: vec![] }.encode().unwrap();
        self.apply(Command::Call(Call {
            session: SessionId(session),
            sequence,
            method: method.into(),
            object: object.clone(),
            arguments,
            ..Call::default()
        }));
    }

    /// Returns the replies that the last entry has caused.
    fn replies(&self) -> Vec<(u64, u64, Outcome)> {
        let reply = |effect: &Effect| {
            let Effect::Replied(call, outcome) = effect else { return None };
            Some((call.session.0, call.sequence, outcome.clone()))
        };
        self.effects.iter().filter_map(reply).collect()
    }

    fn parked(&self) -> Vec<(u64, u64)> {
        let parked = |effect: &Effect| {
            let Effect::Parked(call) = effect else { return None };
            Some((call.session.0, call.sequence))
        };
        self.effects.iter().filter_map(parked).collect()
    }
}

/// Returns the snapshot of a state that has no records.
fn whole(index: u64, state: Bytes) -> Snapshot {
    Snapshot { index, term: 1, state, content: Content::Nothing }
}

fn lock(name: &str) -> ObjectName {
    ObjectName { class: LOCK.into(), name: name.into() }
}

fn returned(value: Value) -> Outcome {
    Outcome::Returned(value.encode().unwrap())
}

fn token(outcome: &Outcome) -> i64 {
    let Outcome::Returned(bytes) = outcome else { panic!("{outcome:?} is no token") };
    let Ok(Value::Int(token)) = Value::decode(bytes) else { panic!("{outcome:?} is no token") };
    token
}

#[test]
fn session_id_is_the_same_if_a_survivor_applies_the_entry_after_it_continued_alone() {
    let open = || Command::Open(ReplicaId(1), ConnectionId(9), Origin::default());
    let opened = |harness: &mut Harness| {
        harness.apply(open());
        match harness.effects.as_slice() {
            [Effect::Opened(_, _, Ok(session))] => *session,
            _ => panic!("no session was opened"),
        }
    };
    let (mut leader, mut survivor) = (Harness::new(), Harness::new());
    (leader.term, survivor.term) = (4, 4);
    // The leader sends its client the id and dies. The survivor has the entry in its log.
    let id = opened(&mut leader);
    let member = Member::new(ReplicaId(1), ([127, 0, 0, 1], 14000).into());
    let fork = ForkPoint { cause: Cause::Proven, term: 5, ..ForkPoint::default() };
    survivor.machine.state.view.go_solo(member, fork);
    assert_eq!(opened(&mut survivor), id);
    // The survivor uses new ids that the other replica has never used.
    survivor.term = 6;
    assert!(opened(&mut survivor).0 > u64::from(u32::MAX));
}

#[test]
fn waiter_gets_released_lock_and_its_reply_is_stored() {
    let mut harness = Harness::new();
    harness.call(1, 1, &lock("a"), "acquire");
    let first = token(&harness.replies()[0].2);
    harness.call(2, 1, &lock("a"), "acquire");
    assert_eq!((harness.parked(), harness.replies().len()), (vec![(2, 1)], 0));
    // Another name is another lock.
    harness.call(3, 1, &lock("b"), "acquire");
    assert_eq!(harness.replies().len(), 1);
    // A repeated call is the same call.
    harness.call(2, 1, &lock("a"), "acquire");
    assert_eq!((harness.parked(), harness.replies().len()), (vec![(2, 1)], 0));
    harness.call(1, 2, &lock("a"), "release");
    let replies = harness.replies();
    let (session, sequence, outcome) = replies.iter().find(|reply| reply.0 == 2).unwrap();
    assert_eq!((*session, *sequence), (2, 1));
    assert!(token(outcome) > first);
    harness.call(2, 1, &lock("a"), "acquire");
    assert_eq!(harness.replies(), [(2, 1, outcome.clone())]);
}

#[test]
fn waits_end_by_log_time_before_the_commands_of_the_entry() {
    let mut harness = Harness::new();
    harness.call(1, 1, &lock(""), "acquire");
    harness.call_with(2, 1, &lock(""), "acquire", vec![Value::Bool(true), Value::Int(2)]);
    assert_eq!(harness.machine.due(), Some(2000));
    harness.time = 1999;
    harness.apply(Command::Wake);
    assert!(harness.replies().is_empty());
    // The release is in the entry that ends the wait: it comes too late.
    harness.time = 2000;
    harness.call(1, 2, &lock(""), "release");
    assert_eq!(harness.replies()[0], (2, 1, returned(Value::Bool(false))));
    harness.call(3, 1, &lock(""), "locked");
    assert_eq!(harness.replies()[0].2, returned(Value::Bool(false)));
    assert_eq!(harness.machine.due(), None);
}

#[test]
fn end_of_a_session_releases_its_locks_and_ends_its_waits() {
    let mut harness = Harness::new();
    harness.call(1, 1, &lock("a"), "acquire");
    harness.call(1, 2, &lock("b"), "acquire");
    harness.call(2, 1, &lock("a"), "acquire");
    harness.call(3, 1, &lock("a"), "acquire");
    harness.apply(Command::Expire(SessionId(2)));
    assert!(harness.replies().is_empty(), "no client waits any more");
    harness.apply(Command::Expire(SessionId(1)));
    assert_eq!(harness.replies().len(), 1, "the next waiter has the lock");
    assert_eq!(harness.replies()[0].0, 3);
    harness.call(3, 2, &lock("b"), "locked");
    assert_eq!(harness.replies()[0].2, returned(Value::Bool(false)));
}

#[test]
fn cancelled_call_never_gets_the_lock_and_never_runs_later() {
    let mut harness = Harness::new();
    harness.call(1, 1, &lock(""), "acquire");
    harness.call(2, 1, &lock(""), "acquire");
    let cancelled = Outcome::Refused(Refusal::Cancelled);
    let call = CallId { session: SessionId(2), sequence: 1 };
    harness.apply(Command::Cancel(call));
    assert!(harness.replies().contains(&(2, 1, cancelled.clone())));
    harness.call(1, 2, &lock(""), "release");
    harness.call(3, 1, &lock(""), "locked");
    assert_eq!(harness.replies()[0].2, returned(Value::Bool(false)));
    let early = CallId { session: SessionId(2), sequence: 2 };
    harness.apply(Command::Cancel(early));
    harness.call(2, 2, &lock(""), "acquire");
    assert_eq!(harness.replies(), [(2, 2, cancelled)]);
    // A call that was granted stays granted: the client gets the reply, and releases the lock.
    harness.call(3, 2, &lock(""), "acquire");
    let granted = harness.replies()[0].2.clone();
    harness.apply(Command::Cancel(CallId { session: SessionId(3), sequence: 2 }));
    assert_eq!(harness.replies(), [(3, 2, granted)]);
}

#[test]
fn guarded_call_runs_only_while_its_token_is_valid() {
    let mut harness = Harness::new();
    harness.call(1, 1, &lock("a"), "acquire");
    let token = u64::try_from(token(&harness.replies()[0].2)).unwrap();
    let guarded = |sequence| Call {
        session: SessionId(2),
        sequence,
        method: "increment".into(),
        guard: Some(Box::new(Guard { object: lock("a"), token })),
        ..Call::default()
    };
    harness.apply(Command::Call(guarded(1)));
    assert_eq!(harness.replies()[0].2, returned(Value::None));
    harness.call(1, 2, &lock("a"), "release");
    harness.call(1, 3, &lock("a"), "acquire");
    harness.apply(Command::Call(guarded(2)));
    assert!(matches!(harness.replies()[0].2, Outcome::Refused(Refusal::Fenced { .. })));
    harness.call(1, 4, &ObjectName::default(), "getvalue");
    assert_eq!(harness.replies()[0].2, returned(Value::Int(1)));
}

#[test]
fn guarded_release_returns_the_permit_of_its_token() {
    let semaphore =
        ObjectName { class: "concoord.object.semaphore.Semaphore".into(), name: "".into() };
    let mut harness = Harness::new();
    harness.call(1, 1, &semaphore, "release");
    let mut acquire = |sequence| {
        harness.call(1, sequence, &semaphore, "acquire");
        u64::try_from(token(&harness.replies()[0].2)).unwrap()
    };
    let (first, last) = (acquire(2), acquire(3));
    let guarded = |sequence, token, method: &str| Call {
        session: SessionId(1),
        sequence,
        method: method.into(),
        object: semaphore.clone(),
        guard: Some(Box::new(Guard { object: semaphore.clone(), token })),
        ..Call::default()
    };
    harness.apply(Command::Call(guarded(4, first, "release")));
    harness.apply(Command::Call(guarded(5, first, "getvalue")));
    assert!(matches!(harness.replies()[0].2, Outcome::Refused(Refusal::Fenced { .. })));
    harness.apply(Command::Call(guarded(6, last, "getvalue")));
    assert_eq!(harness.replies()[0].2, returned(Value::Int(1)));
}

#[test]
fn parked_call_delays_no_other_reply() {
    let mut harness = Harness::new();
    harness.call(1, 1, &lock(""), "acquire");
    harness.call(2, 1, &lock(""), "acquire");
    let increment = |sequence, acked, received: Vec<u64>| {
        Command::Call(Call {
            session: SessionId(2),
            sequence,
            acked,
            received,
            method: "increment".into(),
            ..Call::default()
        })
    };
    for sequence in 2..2000 {
        harness.apply(increment(sequence, sequence, vec![]));
        assert_eq!(harness.replies()[0].2, returned(Value::None), "call {sequence}");
    }
    harness.call(1, 2, &lock(""), "release");
    let granted = harness.replies().into_iter().find(|reply| reply.0 == 2).unwrap().2;
    harness.call(2, 1, &lock(""), "acquire");
    assert_eq!(harness.replies()[0].2, granted, "the reply is stored until it is acknowledged");
    harness.apply(increment(2000, 2000, vec![1]));
    harness.call(2, 1, &lock(""), "acquire");
    assert_eq!(harness.replies()[0].2, Outcome::Refused(Refusal::Superseded));
}

#[test]
fn objects_are_listed_described_and_removed() {
    let mut harness = Harness::new();
    harness.call(1, 1, &lock("a"), "acquire");
    harness.call(2, 1, &lock("a"), "acquire");
    let ask = |harness: &Harness, method: &str, object: ObjectName| {
        let call = Call { session: SessionId(1), method: method.into(), object, ..Call::default() };
        harness.machine.read(&call).unwrap()
    };
    let pair = |class: &str, name: &str| Value::Tuple(vec![class.into(), name.into()]);
    let default = pair(builtin::counter::CLASS, "");
    let all = returned(Value::List(vec![default.clone(), pair(LOCK, "a")]));
    assert_eq!(ask(&harness, "__concoordobjects__", ObjectName::default()), all);
    let Outcome::Returned(said) = ask(&harness, "__concoorddescribe__", lock("a")) else {
        panic!()
    };
    let Ok(Value::Map(said)) = Value::decode(&said) else { panic!("no map") };
    assert!(said.contains(&("parked".into(), Value::Int(1))));
    harness.call(3, 1, &lock("a"), "__concoordremove__");
    assert!(matches!(harness.replies()[0], (2, 1, Outcome::Raised(_))));
    assert_eq!(harness.replies()[1], (3, 1, returned(Value::Bool(true))));
    let rest = returned(Value::List(vec![default]));
    assert_eq!(ask(&harness, "__concoordobjects__", ObjectName::default()), rest);
    // The name can be used again, for a new lock that is free.
    harness.call(3, 2, &lock("a"), "acquire");
    assert_eq!(harness.replies().len(), 1);
}

#[test]
fn failed_creation_leaves_no_object() {
    let mut harness = Harness::new();
    let semaphore = ObjectName { class: builtin::semaphore::CLASS.into(), name: "a".into() };
    let mut create = |sequence, count: i64| {
        let count = vec![Value::Int(count)];
        harness.call_with(1, sequence, &semaphore, "__concoordcreate__", count);
        (harness.replies().remove(0).2, harness.machine.state.find(&semaphore).is_some())
    };
    let (refused, is_there) = create(1, -1);
    assert!(matches!(refused, Outcome::Raised(_)) && !is_there, "{refused:?}");
    assert_eq!(create(2, 3), (returned(Value::None), true));
    assert_eq!(create(3, 3), (returned(Value::Bool(false)), true));
    assert!(matches!(create(4, -1), (Outcome::Raised(_), true)), "the object exists");
    harness.call(1, 5, &semaphore, "getvalue");
    assert_eq!(harness.replies()[0].2, returned(Value::Int(3)));
}

#[test]
fn object_is_created_with_its_limit_once_and_refuses_another_limit() {
    let limits = [
        (builtin::barrier::CLASS, "parties"),
        (builtin::countdownlatch::CLASS, "count"),
        (builtin::doublebarrier::CLASS, "parties"),
        (builtin::priorityqueue::CLASS, "maxsize"),
        (builtin::queue::CLASS, "maxsize"),
        (builtin::semaphore::BOUNDED, "value"),
        (builtin::semaphore::CLASS, "value"),
    ];
    let mut harness = Harness::new();
    for (number, (class, word)) in limits.into_iter().enumerate() {
        let name = ObjectName { class: class.into(), name: "a".into() };
        let mut create = |sequence: usize, limit| {
            let sequence = number as u64 * 10 + sequence as u64;
            harness.call_with(1, sequence, &name, "__concoordcreate__", vec![Value::Int(limit)]);
            harness.replies().remove(0).2
        };
        assert_eq!(create(1, 3), returned(Value::None));
        assert_eq!(create(2, 3), returned(Value::Bool(false)));
        let Outcome::Raised(raised) = create(3, 2) else { panic!("{class} ignores its limit") };
        let Ok(Value::Exception(raised)) = Value::decode(&raised) else { panic!("no exception") };
        let words = format!("{name} was made with {word}=3, not 2");
        assert_eq!(
            (raised.name.as_str(), raised.args),
            ("LimitError", vec![words.as_str().into()])
        );
    }
}

#[test]
fn semaphore_keeps_its_limit_while_a_permit_is_held() {
    let mut harness = Harness::new();
    let name = ObjectName { class: builtin::semaphore::CLASS.into(), name: "a".into() };
    let create = |harness: &mut Harness, sequence| {
        harness.call_with(1, sequence, &name, "__concoordcreate__", vec![Value::Int(2)]);
        harness.replies().remove(0).2
    };
    create(&mut harness, 1);
    harness.call(1, 2, &name, "acquire");
    harness.replies();
    assert_eq!(create(&mut harness, 3), returned(Value::Bool(false)));
}

/// An object that is watched before it exists keeps its id when it is created.
#[test]
fn watch_on_a_class_without_changes_is_refused() {
    let mut harness = Harness::new();
    harness.call(1, 1, &lock("a"), "__concoordwatch__");
    let words = "Lock sends no changes, so it can't be watched";
    let error = applying::raised(concoord_protocol::value::Exception::builtin("TypeError", words));
    assert_eq!(harness.replies(), [(1, 1, error)]);
    assert_eq!(harness.machine.state.find(&lock("a")), None);
}

#[test]
fn watched_object_can_be_created_later() {
    let mut harness = Harness::new();
    // Only this version accepts the watch of a semaphore.
    harness.machine.state.view.version = Version::V1;
    let semaphore = ObjectName { class: builtin::semaphore::CLASS.into(), name: "a".into() };
    harness.call(1, 1, &semaphore, "__concoordwatch__");
    let watched = harness.machine.state.find(&semaphore);
    for (sequence, count) in [(1, -1), (2, 3)] {
        let count = vec![Value::Int(count)];
        harness.call_with(2, sequence, &semaphore, "__concoordcreate__", count);
        let raised = matches!(harness.replies()[0].2, Outcome::Raised(_));
        assert_eq!((raised, harness.machine.state.find(&semaphore)), (sequence == 1, watched));
    }
    harness.call(2, 3, &semaphore, "getvalue");
    assert_eq!(harness.replies()[0].2, returned(Value::Int(3)));
}

#[test]
fn waiters_of_a_deleted_object_get_one_error_each() {
    let mut harness = Harness::new();
    let lock = ObjectName { class: builtin::readwritelock::CLASS.into(), name: "a".into() };
    for (session, method) in [(1, "acquire_read"), (2, "acquire_write"), (3, "acquire_read")] {
        harness.call(session, 1, &lock, method);
    }
    assert!(harness.replies().is_empty(), "a reader waits behind the writer that waits");
    harness.call(1, 2, &lock, "__concoordremove__");
    let ends: Vec<_> =
        harness.replies().into_iter().map(|(session, _, end)| (session, end)).collect();
    let (last, removed) = ends.split_last().unwrap();
    assert_eq!(*last, (1, returned(Value::Bool(true))));
    assert!(removed.iter().all(|(_, end)| matches!(end, Outcome::Raised(_))), "{removed:?}");
    assert_eq!(removed.iter().map(|(session, _)| *session).collect::<Vec<_>>(), [2, 3]);
}

#[test]
fn reading_a_new_object_does_not_create_it() {
    let harness = Harness::new();
    let (session, method, object) = (SessionId(1), "locked".into(), lock("never"));
    let call = Call { session, method, object, ..Call::default() };
    assert_eq!(harness.machine.read(&call), Some(returned(Value::Bool(false))));
    assert_eq!(harness.machine.state.find(&lock("never")), None);
}

#[test]
fn default_object_is_found_with_and_without_its_class() {
    let mut harness = Harness::new();
    let named = ObjectName { class: builtin::counter::CLASS.into(), name: String::new() };
    harness.call(1, 1, &named, "increment");
    harness.call(1, 2, &ObjectName::default(), "getvalue");
    assert_eq!(harness.replies()[0].2, returned(Value::Int(1)));
    let other = ObjectName { name: "hits".into(), ..ObjectName::default() };
    harness.call(1, 3, &other, "getvalue");
    assert_eq!(harness.replies()[0].2, returned(Value::Int(0)));
}

#[test]
fn cancelled_call_that_its_object_has_lost_ends_once() {
    let cancelled = Outcome::Refused(Refusal::Cancelled);
    let none = Outcome::Returned(Bytes::from_static(&[0xf6]));
    let mut harness = Harness::of(hosting);
    for (sequence, knows) in [(1, true), (2, false)] {
        harness.call(1, sequence, &ObjectName::default(), "wait");
        let number = harness.hosted()[0].number;
        assert_eq!(harness.done(StepProgress::Parked(number)), None);
        let call = CallId { session: SessionId(1), sequence };
        harness.apply(Command::Cancel(call));
        let asked = harness.hosted().remove(0);
        assert_eq!(asked.step, HostedStep::Cancel(call));
        let mut replies = Vec::new();
        if knows {
            replies.extend(harness.done(StepProgress::Woken(
                asked.number,
                call,
                cancelled.clone(),
            )));
        }
        replies.extend(harness.done(StepProgress::Ended(asked.number, none.clone())));
        assert_eq!(
            replies,
            [(1, sequence, cancelled.clone())],
            "the object knows the call: {knows}"
        );
        // The worker does not see the repeated call.
        harness.call(1, sequence, &ObjectName::default(), "wait");
        assert_eq!(harness.replies(), replies);
        assert!(harness.hosted().is_empty());
        harness.check_snapshot();
    }
}

#[test]
fn call_that_ended_before_its_cancellation_keeps_its_reply() {
    let mut harness = Harness::of(hosting);
    harness.call(1, 1, &ObjectName::default(), "wait");
    let number = harness.hosted()[0].number;
    harness.done(StepProgress::Parked(number));
    let woken = returned(Value::Int(7));
    harness.call(2, 1, &ObjectName::default(), "wake");
    let by = harness.hosted()[0].number;
    let call = CallId { session: SessionId(1), sequence: 1 };
    assert_eq!(
        harness.done(StepProgress::Woken(by, call, woken.clone())),
        Some((1, 1, woken.clone()))
    );
    harness.done(StepProgress::Ended(by, returned(Value::None)));
    harness.apply(Command::Cancel(call));
    assert_eq!(harness.replies(), [(1, 1, woken)]);
    let asked = harness.hosted()[0].number;
    assert_eq!(harness.done(StepProgress::Ended(asked, returned(Value::None))), None);
}

#[test]
fn worker_gets_one_name_for_each_object() {
    let mut harness = Harness::of(hosting);
    let object = |class: &str, name: &str| ObjectName { class: class.into(), name: name.into() };
    for (sequence, (name, resolved)) in (1..).zip([
        (object("a.First", ""), object("a.First", "")),
        (object("a.First", "x"), object("a.First", "x")),
        (object("", "x"), object("a.First", "x")),
        (object("a.Second", "x"), object("a.Second", "x")),
    ]) {
        harness.call(1, sequence, &name, "work");
        assert_eq!(harness.hosted()[0].step.object(), Some(&resolved));
    }
}

#[test]
fn client_can_not_call_internal_methods_of_the_worker() {
    let mut harness = Harness::of(hosting);
    for (sequence, method) in (1..).zip([HostedStep::Wake.label().1, HostedStep::Skipped.label().1])
    {
        harness.call(1, sequence, &ObjectName::default(), method);
        assert!(harness.hosted().is_empty());
        assert!(matches!(harness.replies()[0].2, Outcome::Refused(Refusal::NoSuchMethod { .. })));
    }
}

#[test]
fn new_worker_is_asked_for_its_timers() {
    let mut harness = Harness::of(hosting);
    assert_eq!(harness.machine.due(), Some(0));
    harness.apply(Command::Wake);
    let number = harness.hosted()[0].number;
    harness.done(StepProgress::Ended(number, returned(Value::None)));
    harness.machine.set_worker_due(None);
    assert_eq!(harness.machine.due(), None);
}

#[test]
fn logged_call_that_only_reads_is_no_change() {
    let mut harness = Harness::of(hosting);
    harness.call(1, 1, &ObjectName::default(), "__concoordwatch__");
    let Outcome::Returned(step) = harness.replies().remove(0).2 else { panic!("no step") };
    let step = Value::decode(&step).unwrap();
    harness.call(2, 1, &ObjectName::default(), "look");
    harness.call_with(1, 2, &ObjectName::default(), "__concoordwatch__", vec![step]);
    assert_eq!(harness.parked(), [(1, 2)], "there is no change yet");
    harness.call(2, 2, &ObjectName::default(), "work");
    assert_eq!(harness.replies(), [(1, 2, returned(Value::List(vec![])))], "there is a change");
}

/// Applications often use one lock per order, for example.
#[test]
fn names_can_be_used_without_limit_if_their_objects_are_deleted() {
    let mut machine = machine();
    let mut replies = Vec::new();
    machine
        .apply(1, Command::Open(ReplicaId(1), ConnectionId(1), Origin::default()), &mut |_| {})
        .unwrap();
    let mut last = 0;
    for order in 0..=OBJECTS_MAX as u64 {
        for (sequence, method) in [(2 * order + 1, "acquire"), (2 * order + 2, "release")] {
            let object = lock(&order.to_string());
            let (session, acked) = (SessionId(1), sequence);
            let call =
                Call { session, sequence, acked, method: method.into(), object, ..Call::default() };
            machine
                .apply(2 + order, Command::Call(call), &mut |effect| replies.push(effect))
                .unwrap();
        }
        let Effect::Replied(_, outcome) = &replies[0] else { panic!("no reply") };
        assert!(token(outcome) > last, "tokens increase across names");
        last = token(outcome);
        replies.clear();
    }
}

#[test]
fn unused_object_is_deleted() {
    let mut harness = Harness::new();
    // Only this version accepts the watch of a lock.
    harness.machine.state.view.version = Version::V1;
    let is_there = |harness: &Harness| harness.machine.state.find(&lock("a")).is_some();
    harness.call(1, 1, &lock("a"), "acquire");
    harness.call(2, 1, &lock("a"), "acquire");
    harness.call(3, 1, &lock("a"), "__concoordwatch__");
    harness.apply(Command::Expire(SessionId(1)));
    assert!(is_there(&harness), "the second session holds the lock");
    harness.call(2, 2, &lock("a"), "release");
    assert!(is_there(&harness), "it is watched");
    harness.apply(Command::Close(SessionId(3)));
    assert!(!is_there(&harness));
    harness.call_with(2, 3, &lock("a"), "__concoordwatch__", vec![Value::Int(0)]);
    assert!(!is_there(&harness), "a failed watch leaves no object");
}

#[test]
fn large_change_behind_small_ones_reaches_the_watcher() {
    let mut harness = Harness::new();
    let map = ObjectName { class: builtin::map::CLASS.into(), name: String::new() };
    harness.call(1, 1, &map, "__concoordwatch__");
    let Outcome::Returned(mut after) = harness.replies().remove(0).2 else { panic!("no step") };
    for (sequence, bytes) in [(1, 500_000), (2, 3_600_000)] {
        let value = Value::Bytes(vec![0; bytes]);
        harness.call_with(2, sequence, &map, "put", vec![Value::Int(1), value]);
    }
    for sequence in [2, 3] {
        let last = Value::decode(&after).unwrap();
        harness.call_with(1, sequence, &map, "__concoordwatch__", vec![last]);
        let Outcome::Returned(changes) = harness.replies().remove(0).2 else {
            panic!("no changes")
        };
        let Ok(Value::List(changes)) = Value::decode(&changes) else { panic!("no list") };
        let [Value::Tuple(change)] = &changes[..] else { panic!("{} changes", changes.len()) };
        after = change[0].encode().unwrap();
    }
}

#[test]
fn object_that_was_created_with_arguments_stays() {
    let mut harness = Harness::new();
    let semaphore = |name: &str| {
        let (class, name) = (builtin::semaphore::CLASS.into(), name.into());
        ObjectName { class, name }
    };
    harness.call_with(1, 1, &semaphore("a"), "__concoordcreate__", vec![Value::Int(1)]);
    harness.call(1, 2, &semaphore("b"), "__concoordcreate__");
    for (sequence, name) in [(3, "a"), (5, "b")] {
        harness.call(1, sequence, &semaphore(name), "acquire");
        harness.call(1, sequence + 1, &semaphore(name), "release");
    }
    let is_there = |harness: &Harness, name| harness.machine.state.find(&semaphore(name)).is_some();
    assert_eq!((is_there(&harness, "a"), is_there(&harness, "b")), (true, false));
    harness.call(1, 7, &semaphore("a"), "__concoordinit__");
    assert!(!is_there(&harness, "a"), "it was made anew without any");
}

#[test]
fn revocation_has_the_latest_time_of_leader_operator_and_earlier_revocations() {
    let mut harness = Harness::new();
    harness.time = 100;
    for (sequence, operator_ms, expected) in [(1, 50, 100), (2, 300, 300), (3, 200, 300)] {
        let arguments = vec!["web".into(), Value::Int(operator_ms)];
        harness.call_with(
            1,
            sequence,
            &ObjectName::default(),
            Operation::Revoke.method(),
            arguments,
        );
        assert_eq!(harness.machine.state.revocations["web"], expected);
    }
}

#[test]
fn snapshot_with_an_invalid_view_is_an_error() {
    for view in [View::default(), View { number: u64::MAX, ..machine().state.view }] {
        let mut sender = machine();
        sender.state.view = view;
        let state = sender.capture().encode();
        assert!(machine().restore(&whole(1, state)).is_err());
    }
}

#[test]
fn read_in_the_log_does_not_create_a_watched_object() {
    let mut harness = Harness::new();
    let object = ObjectName { class: String::new(), name: "hits".into() };
    harness.call(1, 1, &object, "__concoordwatch__");
    let read = Call {
        method: "getvalue".into(),
        received: vec![0],
        object: object.clone(),
        ..Call::default()
    };
    harness.apply(Command::Call(Call { session: SessionId(1), sequence: 2, ..read }));
    harness.call_with(2, 1, &object, Operation::Create.method(), vec![Value::Int(5)]);
    harness.call(2, 2, &object, "getvalue");
    assert_eq!(harness.replies(), [(2, 2, Outcome::Returned(Value::Int(5).encode().unwrap()))]);
}

impl Harness {
    /// Requests an upgrade in session 2, and begins its pause.
    fn begin_upgrade(&mut self) {
        let fingerprint = Fingerprint::new([("a.py".into(), "new".into())].into()).unwrap();
        let code = Code { fingerprint, ..Code::clone(self.machine.code()) };
        let arguments = UpgradeRequest::of(code, Duration::MAX).to_arguments().positional;
        self.call_with(2, 1, &ObjectName::default(), Operation::Upgrade.method(), arguments);
        self.pause();
    }
}

#[test]
fn method_that_the_pending_upgrade_lets_write_needs_the_right_to_call() {
    let with_work = |read_only: bool| {
        let mut code = Code::clone(hosting().code());
        code.interfaces[0].methods.iter_mut().for_each(|method| method.read_only = read_only);
        code
    };
    let mut harness = Harness::of(hosting);
    harness.machine.adopt_code(with_work(true).into());
    let work = Call { method: "work".into(), ..Call::default() };
    assert_eq!(harness.machine.access(&work), Access::Read);
    let fingerprint = Fingerprint::new([("a.py".into(), "new".into())].into()).unwrap();
    let request = UpgradeRequest::of(Code { fingerprint, ..with_work(false) }, Duration::MAX);
    let arguments = request.to_arguments().positional;
    harness.call_with(2, 1, &ObjectName::default(), Operation::Upgrade.method(), arguments);
    assert_eq!(harness.machine.access(&work), Access::Write);
}

#[test]
fn upgrade_is_aborted_when_too_many_calls_wait_and_none_is_lost() {
    let mut harness = Harness::of(hosting);
    harness.begin_upgrade();
    let calls = 32;
    for sequence in 1..=calls {
        assert!(harness.machine.pending_upgrade().is_some() && harness.machine.steps.count() == 0);
        let arguments = vec![Value::Bytes(vec![0; DEFERRED_BYTES_MAX / calls])];
        harness.call_with(1, sequence as u64, &ObjectName::default(), "work", arguments);
    }
    assert!(harness.machine.pending_upgrade().is_none());
    assert!(harness.machine.code().fingerprint.is_empty());
    let steps = harness.machine.steps.with_deferred(&harness.machine.state);
    assert_eq!(steps.filter(|step| CallId::from(step.id).session == SessionId(1)).count(), calls);
}

#[test]
fn upgrade_is_aborted_when_the_version_is_raised_and_no_call_is_lost() {
    let mut harness = Harness::of(hosting);
    harness.begin_upgrade();
    harness.call_with(1, 1, &ObjectName::default(), "work", vec![]);
    let mut effects = Vec::new();
    harness.machine.version_raised(harness.index + 1, &mut |effect| effects.push(effect));
    assert!(harness.machine.pending_upgrade().is_none());
    assert!(matches!(effects[0], Effect::UpgradeAborted(UpgradeError::VersionRaised)));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::HostDeferred(..))));
}
