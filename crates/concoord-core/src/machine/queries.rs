//! The operations that list and describe classes and objects.
//!
//! The state knows the holders and waiters of each object: an object registers each session that
//! holds something, and each call that waits. So the classes need no code to show them.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::ops::Bound;

use concoord_protocol::call::{Call, ObjectName, Outcome, SessionId};
use concoord_protocol::classes::{ClassKind, ClassList, ClassSummary};
use concoord_protocol::code::PreviousCode;
use concoord_protocol::message::Listed;
use concoord_protocol::operation::Operation;
use concoord_protocol::search::{self, Search};
use concoord_protocol::value::{Arguments, Exception, Value};
use concoord_protocol::version::Version;

use super::applying::outcome_of;
use super::catalog::FoundClass;
use super::directory::ObjectId;
use super::objects::Objects;
use super::state::State;
use super::waits::Since;
use crate::old_versions::machine as version1;

/// Maximum listed holders of one object. The same limit applies to its waiters and its timers.
const LISTED_MAX: usize = 100;

/// Maximum objects in one reply.
const OBJECTS_LISTED_MAX: usize = 50;

/// The sessions that hold an object and those that wait for it, each since when.
#[derive(Default)]
struct Parties {
    holders: Vec<(Since, SessionId)>,
    waiters: Vec<(Since, SessionId)>,
}

/// Returns the present code, or the previous one.
pub(super) fn code(state: &State, arguments: &Arguments) -> Value {
    if state.view.version >= Version::V3 && arguments.positional == [Value::Bool(true)] {
        return state.previous_code.as_ref().map_or(Value::None, PreviousCode::to_value);
    }
    state.catalog.code.to_value()
}

/// Lists the classes.
pub(super) fn classes(state: &State, objects: &Objects) -> ClassList {
    let (catalog, classes) = (&state.catalog, objects.classes());
    let mut unlisted = BTreeMap::<&str, usize>::new();
    let mut ids = BTreeSet::from_iter(state.watches.objects());
    ids.retain(|id| !objects.is_listed(state, *id));
    if objects.is_hidden(state, ObjectId::FIRST) {
        ids.insert(ObjectId::FIRST);
    }
    for id in ids {
        let class = state.directory.name(id).map_or("", |name| &name.class);
        *unlisted.entry(class).or_default() += usize::from(!catalog.code.has(class));
    }
    let built_in = classes.iter().filter(|class| class.is_built_in_at(state.view.version));
    let built_in =
        built_in.map(|it| FoundClass { kind: ClassKind::BuiltIn, interface: it.interface() });
    let summaries = catalog.own_classes().chain(built_in).map(|class| ClassSummary {
        name: class.name().into(),
        kind: class.kind,
        objects: (state.directory.count(class.name()) - unlisted.get(class.name()).unwrap_or(&0))
            as u64,
        former_names: catalog.former_names(class.name()).map(Into::into).collect(),
    });
    let registered = classes.embedded().filter(|interface| !catalog.embedded.contains(interface));
    ClassList {
        classes: summaries.collect(),
        default_class: catalog.default_class.clone(),
        registered: registered.cloned().collect(),
    }
}

/// Lists one page of names. `exists` tells whether a name in the directory is that of an object.
pub(crate) fn names(
    state: &State,
    search: &Search,
    exists: impl Fn(&str, ObjectId) -> bool,
) -> Vec<Listed> {
    let State { catalog, directory, .. } = state;
    let Search { class: selected, prefix, after, limit, .. } = search;
    let after = after.as_ref().map(|it| (catalog.resolve(&it.class), it.name.as_str()));
    let rank = |class| (class != catalog.default_class, class);
    let is_in_worker = |class: &str| !version1::has_hosted_names(state) && catalog.code.has(class);
    let hosted = catalog.code.interfaces.iter().map(|interface| interface.class.as_str());
    let mut classes: Vec<&str> = directory.classes().chain(hosted).collect();
    classes.retain(|class| {
        (selected.is_empty() || catalog.resolve(selected) == *class)
            && after.is_none_or(|(last, _)| rank(last) <= rank(class))
    });
    classes.sort_by_key(|class| rank(class));
    classes.dedup();
    // A hosted class may have no objects, so it does not count.
    let (mut parts, mut room) = (Vec::new(), *limit);
    for class in classes {
        let last = after.filter(|(last, _)| *last == class).map(|(_, name)| name);
        if is_in_worker(class) {
            parts.push(Listed::Class(class.into(), prefix.clone(), last.map(Into::into)));
            continue;
        }
        let last = last.filter(|last| *last >= prefix.as_str());
        let start = last.map_or(Bound::Included(prefix.as_str()), Bound::Excluded);
        let names = directory.of_class(class, start).take_while(|it| it.0.starts_with(prefix));
        for (name, _) in names.filter(|(_, id)| exists(class, *id)).take(room) {
            parts.push(Listed::Object(ObjectName { class: class.into(), name: name.into() }));
            room -= 1;
        }
    }
    parts
}

/// Lists one page of the names of objects that clients can tell from missing ones.
pub(super) fn find(state: &State, objects: &Objects, search: &Search) -> Vec<Listed> {
    names(state, search, |class, id| state.catalog.code.has(class) || objects.is_listed(state, id))
}

/// Returns the result for [`names`] of objects in this process.
pub(crate) fn pairs(names: Vec<Listed>) -> Value {
    search::page(names.into_iter().map(|part| match part {
        Listed::Object(object) => object,
        Listed::Class(..) => unreachable!("the worker lists hosted classes"),
    }))
}

/// Describes an object of that class, with its holders and waiters.
pub(super) fn describe(
    state: &State,
    objects: &Objects,
    class: FoundClass<'_>,
    name: &ObjectName,
) -> Result<Value, Exception> {
    let id = state.directory.find(class.name(), &name.name);
    if id.is_none() && class.is_hosted() && version1::has_hosted_names(state) {
        return Err(no_object(name));
    }
    let mut fields = vec![
        ("class", Value::from(class.name())),
        ("name", Value::from(name.name.as_str())),
        ("parked", Value::from(id.map_or(0, |id| state.waits.at(id).len()))),
        ("watchers", Value::from(id.map_or(0, |id| state.watches.count(id)))),
    ];
    fields.extend(objects.describe(id, class));
    fields.extend(describe_parties(state, id.map(|id| parties(state, id)).unwrap_or_default()));
    Ok(as_dict(fields))
}

/// Whether a call asks for a description with timers, and may get one: it bypasses the log.
pub(super) fn wants_waits(state: &State, call: &Call) -> bool {
    call.method == Operation::Describe.method()
        && call.received.is_empty()
        && !version1::describes_no_waits(state)
        && Arguments::decode(&call.arguments).is_ok_and(|it| it.positional == [true.into()])
}

/// Adds the first timers of an object of this process to its description.
pub(super) fn with_timers(state: &State, name: &ObjectName, described: Value) -> Value {
    let timers = state.find(name).map(|id| state.waits.schedule(id));
    let count = timers.as_ref().map_or(0, ExactSizeIterator::len);
    let timers = timers.into_iter().flatten().take(LISTED_MAX).map(|&(due, number)| {
        let due = (state.clock_start_ms() as f64 + due as f64) / 1000.0;
        as_dict([("due", Value::Float(due)), ("number", number.into())])
    });
    let Value::Map(mut fields) = described else { return described };
    fields.push(("timers".into(), Value::List(timers.collect())));
    fields.push(("timer_count".into(), count.into()));
    Value::Map(fields)
}

/// Completes a description from the worker, or a list of them. The worker knows only the `session` of
/// each holder and waiter.
pub(super) fn name_parties(state: &State, described: Outcome) -> Outcome {
    let Outcome::Returned(encoded) = &described else { return described };
    let Ok(mut value) = Value::decode(encoded) else { return described };
    if let Value::List(objects) = &mut value {
        for object in objects {
            add_origins(state, object);
        }
    } else {
        add_origins(state, &mut value);
    }
    outcome_of(Ok(value))
}

fn add_origins(state: &State, described: &mut Value) {
    let Value::Map(fields) = described else { return };
    for (key, list) in fields {
        let (Value::Str(key), Value::List(parties)) = (key, list) else { continue };
        for party in parties.iter_mut().filter(|_| key == "holders" || key == "waiters") {
            if let Value::Map(known) = party
                && let Some(session) = known.first().and_then(|(_, session)| session.to())
            {
                let origin = origin_fields(state, SessionId(session));
                known.splice(..0, origin.map(|(key, value)| (key.into(), value)));
            }
        }
    }
}

pub(super) fn no_object(name: &ObjectName) -> Exception {
    Exception::builtin("LookupError", format!("there is no {name}"))
}

/// The objects that are held or waited for, from the first one after the number in the
/// argument.
pub(super) fn held(state: &State, arguments: &Arguments) -> Value {
    let first = match arguments.positional.first() {
        Some(Value::Int(after)) => u64::try_from(*after).map_or(0, |after| after + 1),
        _ => 0,
    };
    let next = |from| state.waits.next_in_use(ObjectId(from));
    let all = successors(next(first), |id| next(id.0 + 1)).map(|id| (id, parties(state, id)));
    // Some are only watched.
    let all = all.filter(|(_, it)| !it.holders.is_empty() || !it.waiters.is_empty());
    let described = all.take(OBJECTS_LISTED_MAX).map(|(id, parties)| {
        let name = state.directory.name(id).cloned().unwrap_or_default();
        let fields = [("class", Value::Str(name.class)), ("name", Value::Str(name.name))];
        let waiting = ("waiting", parties.waiters.len().into());
        let fields = fields.into_iter().chain([("id", id.0.into()), waiting]);
        as_dict(fields.chain(describe_parties(state, parties)))
    });
    Value::List(described.collect())
}

fn parties(state: &State, object: ObjectId) -> Parties {
    let waiters = state.waits.waiters(object).filter(|it| !state.watches.is_waiting(object, it.1));
    Parties {
        holders: state.waits.holders(object).collect(),
        waiters: waiters.map(|(since, call)| (since, call.session)).collect(),
    }
}

/// Holders and waiters as lists of dicts, each in the order of arrival.
fn describe_parties(state: &State, parties: Parties) -> [(&'static str, Value); 2] {
    [
        ("holders", describe_all(state, parties.holders)),
        ("waiters", describe_all(state, parties.waiters)),
    ]
}

fn describe_all(state: &State, mut sessions: Vec<(Since, SessionId)>) -> Value {
    sessions.sort();
    let listed = sessions.into_iter().take(LISTED_MAX);
    Value::List(listed.map(|(since, session)| describe_party(state, session, since)).collect())
}

fn describe_party(state: &State, session: SessionId, since: Since) -> Value {
    let since = Value::Float(since.time_ms as f64 / 1000.0);
    let own = [("session", session.0.into()), ("since", since)];
    as_dict(origin_fields(state, session).into_iter().chain(own))
}

fn origin_fields(state: &State, session: SessionId) -> [(&'static str, Value); 4] {
    let origin = state.sessions.origin(session).cloned().unwrap_or_default();
    let address = origin.address.map(|address| Value::Str(address.to_string()));
    [
        ("host", Value::Str(origin.host)),
        ("process", u64::from(origin.process).into()),
        ("program", Value::Str(origin.program)),
        ("address", address.unwrap_or(Value::None)),
    ]
}

/// A dict with these keys.
fn as_dict(fields: impl IntoIterator<Item = (&'static str, Value)>) -> Value {
    Value::Map(fields.into_iter().map(|(word, value)| (Value::from(word), value)).collect())
}
