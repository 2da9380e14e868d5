//! Upgrades that add, rename and remove classes.

use std::sync::LazyLock;

use concoord_protocol::call::IdempotencyKey;
use concoord_protocol::classes::{ClassChanges, ClassList};
use concoord_protocol::message::Query;
use concoord_protocol::package_rule::PackageRule;
use concoord_protocol::value::Exception;
use serde::{Deserialize, Serialize};

use concoord_protocol::events::EventFilter;
use concoord_protocol::message::Emitted;

use super::*;
use crate::object::{BoundCall, Context, Object, Output, Reply};

/// An embedded class. Its program has one method more than `tally(1)`.
#[derive(Default, Serialize, Deserialize)]
struct Tally(i64);

fn tally(methods: usize) -> Interface {
    let all = ["add(self) -> int", "more(self) -> int"].map(|it| Method::declared(it, false));
    Interface { class: "a.Tally".into(), methods: all[..methods].into(), ..Interface::default() }
}

impl Object for Tally {
    fn interface(&self) -> &'static Interface {
        static INTERFACE: LazyLock<Interface> = LazyLock::new(|| tally(2));
        &INTERFACE
    }

    fn call(&mut self, _: &BoundCall<'_>, _: &mut Context<'_>) -> Result<Reply, Exception> {
        self.0 += 1;
        Ok(Value::Int(self.0).into())
    }

    fn query(&self, call: &BoundCall<'_>) -> Result<Output, Exception> {
        Err(call.not_implemented())
    }
}

/// A machine whose program has `Tally`, in a cluster that lacks it.
fn with_tally() -> Machine {
    let classes = builtin::classes().with(Tally::default);
    Machine { objects: Objects::new(classes, builtin::counter::CLASS), ..machine() }
}

fn object(class: &str, name: &str) -> ObjectName {
    ObjectName { class: class.into(), name: name.into() }
}

fn renaming(old: &str, new: &str) -> ClassChanges {
    ClassChanges { renamed: [(old.into(), new.into())].into(), ..ClassChanges::default() }
}

fn removing(class: &str, deletes_objects: bool) -> ClassChanges {
    ClassChanges { removed: [class.into()].into(), deletes_objects, ..ClassChanges::default() }
}

fn embedding(interface: Interface) -> ClassChanges {
    ClassChanges { embedded: vec![interface], ..ClassChanges::default() }
}

impl Harness {
    /// Requests an upgrade to these hosted classes.
    pub(super) fn request(&mut self, classes: &[&str], changes: ClassChanges) {
        let model = hosting().code().interfaces[0].clone();
        let interfaces =
            classes.iter().map(|it| Interface { class: (*it).into(), ..model.clone() });
        let mut code = Code { interfaces: interfaces.collect(), ..Code::default() };
        if !self.machine.code().interfaces.is_empty() {
            code.fingerprint = Fingerprint::new([("Python".into(), "3".into())].into()).unwrap();
        }
        let arguments =
            UpgradeRequest { changes, ..UpgradeRequest::of(code, Duration::MAX) }.to_arguments();
        let method = Operation::Upgrade.method();
        self.call_with(3, self.index, &ObjectName::default(), method, arguments.positional);
    }

    /// Begins the pause of the pending upgrade, as the leader does when all replicas have migrated.
    pub(super) fn pause(&mut self) {
        let id = self.machine.pending_upgrade().expect("the request was accepted").id;
        self.apply(Command::PauseForUpgrade(id));
    }

    pub(super) fn decide(&mut self, result: Result<(), UpgradeError>) {
        let id = self.machine.pending_upgrade().expect("the request was accepted").id;
        self.apply(Command::EndUpgrade(id, result));
    }

    fn change(&mut self, classes: &[&str], changes: ClassChanges) {
        self.request(classes, changes);
        self.pause();
        self.decide(Ok(()));
        assert_eq!(self.replies().last().unwrap().2, returned(Value::None));
    }

    fn assert_refused(&self, error: &UpgradeError) {
        let expected = applying::raised(Exception::builtin("RuntimeError", error.to_string()));
        assert_eq!(self.replies()[0].2, expected, "{error}");
        assert!(self.machine.pending_upgrade().is_none());
    }

    /// Returns the steps that the last entry has sent to the worker, deferred or not.
    pub(super) fn steps(&self) -> Vec<HostedStep> {
        let step = |effect: &Effect| {
            let (Effect::Host(call) | Effect::HostDeferred(.., call)) = effect else { return None };
            Some(call.step.clone())
        };
        self.effects.iter().filter_map(step).collect()
    }

    fn class_list(&mut self) -> ClassList {
        let method = Operation::ListClasses.method().into();
        let read = Call { session: SessionId(1), method, ..Call::default() };
        if let Some(Outcome::Returned(bytes)) = self.machine.read(&read) {
            return ClassList::from_value(&Value::decode(&bytes).unwrap()).unwrap();
        }
        // The worker adds the numbers of its objects.
        let step = self.machine.hosted_read(read).step;
        let HostedStep::Query(_, query) = step else { panic!("{step:?} is no query") };
        let Query::Classes(list) = *query else { panic!("{query:?} is no list") };
        list
    }
}

#[test]
fn cluster_without_worker_gains_a_class_and_loses_it_again() {
    let mut harness = Harness::new();
    harness.call(1, 1, &object("a.New", "x"), "work");
    let Outcome::Refused(refusal) = &harness.replies()[0].2 else { panic!("it has run") };
    assert!(refusal.to_string().contains("`concoord upgrade a.New`"), "{refusal}");

    harness.change(&["a.New"], ClassChanges::default());
    harness.call(1, 2, &object("a.New", "x"), "work");
    assert_eq!(harness.steps()[0].object(), Some(&object("a.New", "x")));

    harness.change(&[], removing("a.New", true));
    assert_eq!(harness.steps(), [HostedStep::RemoveClass("a.New".into()), HostedStep::Fire(0)]);
    harness.request(&[], ClassChanges::default());
    harness.pause();
    harness.apply(Command::Close(SessionId(2)));
    harness.decide(Ok(()));
    assert!(!harness.machine.has_worker() && harness.steps().is_empty());
    assert_eq!(harness.machine.due(), None);
}

#[test]
fn renamed_class_keeps_its_events_also_those_that_a_slow_worker_reports_later() {
    let mut harness = Harness::of(hosting);
    harness.call(1, 1, &object("a.First", "x"), "work");
    let old = harness.hosted()[0].number;
    harness.change(&["b.One", "a.Second"], renaming("a.First", "b.One"));
    harness.call(1, 2, &object("a.First", "x"), "work");
    let marks = harness.machine.event_marks();
    for (number, class) in [(old, "a.First"), (harness.hosted()[0].number, "b.One")] {
        let event = Emitted { object: object(class, "x"), value: class.into(), place: 0 };
        assert!(harness.machine.take_events(&StepProgress::Emitted(number, event.into())));
    }
    let woken: Vec<_> =
        harness.machine.events_after(marks).unwrap().map(|it| (it.0, it.1)).collect();
    assert_eq!(woken, [("b.One", "x"); 2]);
    for class in ["", "a.First", "b.One"] {
        let page = harness.machine.read_events(&object(class, "x"), &EventFilter::All, 0, 100);
        let events = page.unwrap().events.into_iter().map(|it| (it.position, it.value));
        assert_eq!(events.collect::<Vec<_>>(), [(1, "a.First".into()), (2, "b.One".into())]);
    }
}

#[test]
fn renamed_class_keeps_its_objects_its_deferred_calls_and_its_old_names() {
    let mut harness = Harness::of(hosting);
    harness.call(1, 1, &object("a.First", "x"), Operation::Watch.method());
    let id = harness.machine.state.find(&object("a.First", "x"));
    assert!(id.is_some(), "the machine has the names of watched objects");
    harness.request(&["b.One", "a.Second"], renaming("a.First", "b.One"));
    harness.pause();
    harness.call(1, 2, &object("a.First", "x"), "work");
    harness.decide(Ok(()));
    assert_eq!(harness.steps()[0].object(), Some(&object("b.One", "x")));

    harness.change(&["c.Uno", "a.Second"], renaming("b.One", "c.Uno"));
    for (sequence, class) in (3..).zip(["", "a.First", "b.One", "c.Uno"]) {
        harness.call(1, sequence, &object(class, "x"), "work");
        assert_eq!(harness.steps()[0].object(), Some(&object("c.Uno", "x")));
        assert_eq!(harness.machine.state.find(&object(class, "x")), id);
    }
    let ClassList { classes, default_class, .. } = harness.class_list();
    assert_eq!(default_class, "c.Uno");
    assert_eq!(classes[0].former_names, ["a.First", "b.One"]);

    // The command may be repeated, and undone.
    harness.request(&["c.Uno", "a.Second"], renaming("b.One", "c.Uno"));
    assert_eq!(harness.replies()[0].2, returned(Value::None));
    harness.change(&["a.First", "a.Second"], renaming("c.Uno", "a.First"));
    assert_eq!(harness.class_list().classes[0].former_names, ["b.One", "c.Uno"]);
}

#[test]
fn idempotency_key_holds_across_a_rename() {
    let mut harness = Harness::of(hosting);
    let keyed = |session, class| {
        Command::Call(Call {
            session: SessionId(session),
            sequence: 1,
            object: object(class, "x"),
            method: "work".into(),
            idempotency_key: Some(IdempotencyKey::new("k")),
            ..Call::default()
        })
    };
    harness.apply(keyed(1, "a.Second"));
    harness.change(&["a.First", "b.Two"], renaming("a.Second", "b.Two"));
    harness.apply(keyed(2, "b.Two"));
    assert_eq!(harness.replies()[0].2, Outcome::Refused(Refusal::Repeated));
}

/// The migration checks the same for a hosted class.
#[test]
fn class_with_objects_is_removed_only_on_request() {
    let mut harness = Harness::of(with_tally);
    harness.change(&[], embedding(tally(1)));
    let has_one = UpgradeError::HasObjects("a.Tally".into(), 1);
    // An object that appears during the upgrade counts, too.
    harness.request(&[], removing("a.Tally", false));
    harness.call(1, 1, &object("a.Tally", "x"), "add");
    harness.decide(Ok(()));
    harness.assert_refused(&has_one);
    harness.request(&[], removing("a.Tally", false));
    harness.assert_refused(&has_one);
}

#[test]
fn watcher_and_deferred_call_learn_that_their_class_has_gone() {
    let mut harness = Harness::of(hosting);
    let watch = Operation::Watch.method();
    harness.call(2, 1, &object("a.Second", "w"), watch);
    harness.call_with(2, 2, &object("a.Second", "w"), watch, vec![Value::Int(1000)]);
    harness.request(&["a.First"], removing("a.Second", true));
    harness.pause();
    harness.call(1, 2, &object("a.Second", "y"), "work");
    harness.decide(Ok(()));
    assert!(matches!(
        harness.replies()[..],
        [
            (2, 2, Outcome::Raised(_)),
            (1, 2, Outcome::Refused(Refusal::NoSuchObject(_))),
            (3, _, Outcome::Returned(_))
        ]
    ));
    assert_eq!(harness.steps(), [HostedStep::RemoveClass("a.Second".into()), HostedStep::Fire(0)]);
    assert_eq!(harness.machine.state.directory.count("a.Second"), 0);
}

#[test]
fn cluster_is_managed_without_a_default_class() {
    let mut harness = Harness::of(hosting);
    harness.change(&["a.Second"], removing("a.First", true));
    harness.call(1, 1, &ObjectName::default(), "work");
    assert!(matches!(harness.replies()[0].2, Outcome::Refused(Refusal::NoSuchObject(_))));
    assert_eq!(harness.class_list().default_class, "");
    harness.change(&["a.Second", "a.First"], ClassChanges::default());
}

#[test]
fn request_that_loses_a_class_or_confuses_names_is_refused() {
    let mut harness = Harness::of(hosting);
    harness.change(&["a.First", "b.Two"], renaming("a.Second", "b.Two"));
    let none = ClassChanges::default;
    let former = UpgradeError::FormerName { name: "a.Second".into(), class: "b.Two".into() };
    for (classes, changes, error) in [
        (&["a.First"][..], none(), UpgradeError::ClassLost("b.Two".into())),
        (&["a.First", "b.Two", "a.Second"], none(), former.clone()),
        (&["a.First", "b.Two", "a.Second"], removing("a.Second", false), former),
        (
            &["a.First", "b.Two", "c.New"],
            ClassChanges { replaces: Some(1), ..none() },
            UpgradeError::Overtaken,
        ),
        (&["a.First", "b.Two", LOCK], none(), UpgradeError::NameInUse(LOCK.into())),
        (&["b.Two"], renaming("a.First", "b.Two"), UpgradeError::NameInUse("b.Two".into())),
        (&["a.First", "b.Two"], removing(LOCK, true), UpgradeError::NotRemovable(LOCK.into())),
        (&["a.First", "b.Two"], removing("b.Two", true), UpgradeError::InvalidRequest),
        (
            &["a.First", "b.Two", "b.L"],
            renaming(LOCK, "b.L"),
            UpgradeError::NotRenamable(LOCK.into()),
        ),
    ] {
        harness.request(classes, changes);
        harness.assert_refused(&error);
    }
    harness.change(&["a.First", "b.Two"], removing("a.Second", false));
    let replaces = Some(harness.machine.code().digest());
    harness.change(&["a.First", "b.Two", "a.Second"], ClassChanges { replaces, ..none() });
}

#[test]
fn version_1_changes_no_class_and_keeps_its_default_object() {
    let mut harness = Harness::of(hosting);
    harness.machine.state.view.version = Version::V1;
    harness.request(&["a.First", "a.Second", "a.Third"], ClassChanges::default());
    harness.assert_refused(&UpgradeError::InvalidRequest);
    harness.call(1, 1, &ObjectName::default(), Operation::Remove.method());
    assert!(matches!(harness.replies()[0].2, Outcome::Raised(_)));

    // Each kind of deferred step survives the old format.
    harness.call(1, 2, &object("", "x"), "wait");
    harness.request(&["a.First", "a.Second"], ClassChanges::default());
    harness.call(1, 3, &object("", "y"), Operation::Create.method());
    harness.call(1, 4, &object("a.Second", ""), "work");
    harness.call(1, 5, &object("", "x"), Operation::Remove.method());
    harness.apply(Command::Cancel(CallId { session: SessionId(1), sequence: 2 }));
    harness.apply(Command::Close(SessionId(2)));
    harness.apply(Command::Wake);
    let decoded = CapturedState::decode(&harness.machine.capture().encode(), "").unwrap().state;
    assert_eq!(decoded.upgrade.as_ref().unwrap().deferred.len(), 6);
    let idempotency_keys = harness.machine.state.idempotency_keys.normalized();
    assert_eq!(decoded, State { idempotency_keys, ..harness.machine.state.clone() });

    harness.decide(Ok(()));
    harness.machine.state.view.version = Version::V2;
    harness.call(1, 6, &ObjectName::default(), Operation::Remove.method());
    let [step @ HostedStep::Delete(_)] = &harness.steps()[..] else { panic!("it stays") };
    assert_eq!(step.object(), Some(&object("a.First", "")));
}

#[test]
fn embedded_class_has_only_the_methods_that_the_cluster_knows() {
    let mut harness = Harness::of(with_tally);
    let name = object("a.Tally", "x");
    assert_eq!(harness.class_list().registered, [tally(2)]);
    harness.call(1, 1, &name, "add");
    assert!(matches!(harness.replies()[0].2, Outcome::Refused(Refusal::NoSuchObject(_))));
    harness.change(&[], embedding(tally(1)));
    harness.call(1, 2, &name, "more");
    assert!(matches!(harness.replies()[0].2, Outcome::Refused(Refusal::NoSuchMethod { .. })));
    harness.change(&[], embedding(tally(2)));
    harness.call(1, 3, &name, "more");
    assert_eq!(harness.replies()[0].2, returned(Value::Int(1)));
    assert_eq!(harness.class_list().registered, []);

    let state = harness.machine.capture().encode();
    let restored = machine().restore(&whole(9, state));
    assert_eq!(restored, Err(MissingClass::Class("a.Tally".into()).into()));

    harness.change(&[], removing("a.Tally", true));
    assert_eq!(harness.machine.capture().objects.len(), 1);
}

#[test]
fn hosted_class_ignores_a_registered_one_of_its_name() {
    let mut harness = Harness::of(with_tally);
    harness.change(&["a.Tally"], ClassChanges::default());
    harness.call(1, 1, &object("a.Tally", "x"), Operation::Watch.method());
    assert!(matches!(harness.replies()[0].2, Outcome::Returned(_)));
}

#[test]
fn replica_that_lags_behind_the_commit_authorizes_the_new_names() {
    let mut harness = Harness::of(hosting);
    harness.request(&["b.One", "a.Second"], renaming("a.First", "b.One"));
    let read = Call { object: object("b.One", ""), method: "look".into(), ..Call::default() };
    assert_eq!(harness.machine.access(&read), Access::Read);
    assert_eq!(Vec::from_iter(harness.machine.names_of("b.One")), ["a.First", "b.One"]);
}

#[test]
fn replica_stops_at_the_commit_of_a_class_that_it_lacks() {
    let mut harness = Harness::new();
    harness.request(&[], embedding(tally(1)));
    let commit = Command::EndUpgrade(harness.machine.pending_upgrade().unwrap().id, Ok(()));
    let applied = harness.machine.apply(9, commit, &mut |_| panic!("nothing may follow"));
    assert_eq!(applied, Err(MissingClass::Class("a.Tally".into())));
}

/// A machine whose code imports a package of that version, and accepts its patch releases.
fn with_package(version: &str) -> Machine {
    let mut machine = hosting();
    let fingerprint = Fingerprint::new([("six".into(), version.into())].into()).unwrap();
    let fingerprint = fingerprint.with_rule(PackageRule::Patch);
    machine.adopt_code(Arc::new(Code { fingerprint, ..Code::clone(machine.code()) }));
    machine
}

#[test]
fn upgrade_to_an_accepted_patch_release_migrates_nothing() {
    for (version, migrates) in [("1.16.1", false), ("1.17.0", true)] {
        let mut harness = Harness::of(|| with_package("1.16.0"));
        let request = UpgradeRequest::of(Code::clone(with_package(version).code()), Duration::MAX);
        let arguments = request.to_arguments().positional;
        harness.call_with(2, 1, &ObjectName::default(), Operation::Upgrade.method(), arguments);
        assert_eq!(harness.machine.pending_upgrade().is_some(), migrates, "{version}");
    }
}

#[test]
fn cluster_that_accepts_patch_releases_is_not_founded_with_version_1() {
    for (mut machine, version) in [(hosting(), Version::V1), (with_package("1.0"), Version::V2)] {
        machine.found([0; 32], Default::default(), Some((Vec::new(), Version::V1)));
        assert_eq!(machine.state.view.version, version);
    }
}

#[test]
fn cluster_of_version_1_stores_no_marks_of_unrecorded_methods() {
    for version in [Version::V1, Version::V2] {
        let mut machine = hosting();
        let fingerprint = Fingerprint::new([Fingerprint::unrecorded_entry("a.B", None)].into());
        let code = Code { fingerprint: fingerprint.unwrap(), ..Code::clone(machine.code()) };
        machine.adopt_code(Arc::new(code));
        machine.found([0; 32], Default::default(), Some((Vec::new(), version)));
        assert_eq!(machine.code().fingerprint.is_unrecorded("a.B", "c"), version == Version::V2);
    }
}

#[test]
fn guard_of_a_deferred_call_follows_its_class() {
    let guard = |class| Guard { object: object(class, "lease"), token: 7 };
    let defer = |classes: &[&str], changes| {
        let mut harness = Harness::of(hosting);
        harness.request(classes, changes);
        harness.pause();
        let (guard, method) = (Some(Box::new(guard("a.Second"))), "work".into());
        let call = Call { session: SessionId(1), sequence: 1, method, guard, ..Call::default() };
        harness.apply(Command::Call(call));
        harness.decide(Ok(()));
        harness
    };
    let renamed = defer(&["a.First", "b.Two"], renaming("a.Second", "b.Two"));
    assert_eq!(renamed.steps()[0].guard_mut().cloned(), Some(guard("b.Two")));
    let removed = defer(&["a.First"], removing("a.Second", true));
    assert_eq!(removed.replies()[0], (1, 1, Outcome::Refused(guard("a.Second").refusal())));
    assert!(removed.steps().iter().all(|step| step.call().is_none()));
}

#[test]
fn only_old_versions_note_which_class_had_a_short_name_first() {
    let map = ("Map".to_owned(), "concoord.object.map.Map".to_owned());
    let first = ("First".to_owned(), "a.First".to_owned());
    for (version, expected) in [(Version::V5, vec![first, map]), (Version::V6, Vec::new())] {
        let mut harness = Harness::of(hosting);
        harness.machine.state.view.version = version;
        let classes = ["b.First", "b.Map", "a.First", "a.Second"];
        harness.change(&classes, ClassChanges::default());
        assert_eq!(Vec::from_iter(harness.machine.catalog().kept.clone()), expected);
        // The notes don't turn a repeated request into a change, in either version.
        for version in [version, Version::V6] {
            harness.machine.state.view.version = version;
            harness.request(&classes, ClassChanges::default());
            assert_eq!(harness.replies()[0].2, returned(Value::None));
            assert!(harness.machine.pending_upgrade().is_none());
        }
    }
}
