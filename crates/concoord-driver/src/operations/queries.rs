//! Answers the queries that list objects or show their contents, such as their state, their holders
//! and their failed timers.

use std::collections::BTreeSet;
use std::sync::Arc;

use concoord_protocol::call::{ObjectName, Outcome};
use concoord_protocol::classes::{ClassKind, ClassList};
use concoord_protocol::message::{Listed, Query};
use concoord_protocol::state_part::{PathStep, StatePart};
use concoord_protocol::unit::LOAD;
use concoord_protocol::value::Value;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::base::classes::{Class, HOLDERS_HOOK, Key};
use crate::base::frames::Mode;
use crate::formats::contents::Contents;
use crate::objects::keys::{self, FAILED, LOCKED, LOST_CALL};
use crate::objects::references;
use crate::objects::set_aside::FailedLoad;
use crate::objects::table::Objects;
use crate::python::codec::Codec;
use crate::python::host::Any;
use crate::runner::Runner;
use crate::runner::duties::Kind;
use crate::runner::unit::{Access, Unit};

const NOT_LOADED: &str = "loading the object has crashed the worker or exceeded the time limit";
/// Replaces [`NOT_LOADED`] from cluster version 4 on, where an exception during loading is a
/// further possible cause.
const NOT_LOADED_OR_RAISED: &str =
    "loading the object has raised an exception, crashed the worker or exceeded the time limit";

/// One page of the objects with holders, or of the objects with failed timers, has at most this
/// many objects.
const PAGE_OBJECTS: usize = 50;

pub(crate) fn answer(
    py: Python<'_>,
    runner: &Runner,
    codec: &dyn Codec,
    name: &ObjectName,
    query: &Query,
) -> PyResult<Outcome> {
    let objects = runner.objects();
    let host = runner.host();
    let key = objects.classes().key(name).ok();
    Ok(match query {
        Query::Describe(described, missing) => {
            let exists = key.is_some_and(|key| objects.exists(&key));
            if exists { described.clone() } else { missing.clone() }
        }
        Query::State(part, missing, start_ms) => {
            let show = |it: &_| host.show_state(py, it, *start_ms, path(py, part)?, part.offset);
            match key.and_then(|key| inspect(py, runner, &key, show).transpose()) {
                Some(shown) => codec.outcome(py, shown),
                None => missing.clone(),
            }
        }
        Query::Waits(described, missing, start_ms) => {
            let show = |contents: &_| host.show_waits(py, contents, &name.name, *start_ms);
            match key.and_then(|key| inspect(py, runner, &key, show).transpose()) {
                Some(shown) => merged(described, codec.outcome(py, shown)),
                None => missing.clone(),
            }
        }
        Query::Held(after) => {
            let page = held(py, runner, after.as_ref())?;
            codec.outcome(py, page.into_bound_py_any(py))
        }
        Query::FailedTimers(after) => {
            let page = failed_timers(py, objects, after.as_ref())?;
            codec.outcome(py, page.into_bound_py_any(py))
        }
        Query::HasCascade => {
            returned(&key.is_some_and(|key| references::has_cascade(objects, &key)).into())
        }
        Query::Schemas => codec.outcome(py, host.json_schemas(py)),
        Query::Classes(list) => returned(&with_counts(objects, list.clone()).to_value()),
        Query::Names(parts, count) => returned(&listed_names(objects, parts, *count)),
    })
}

/// Passes the contents of an object to `show`, in a frame that can only read. Returns `None` if the
/// object does not exist.
fn inspect<'py>(
    py: Python<'py>,
    runner: &Runner,
    key: &Key,
    show: impl FnOnce(&Bound<'py, Contents>) -> PyResult<Any<'py>>,
) -> PyResult<Option<Any<'py>>> {
    let Some(contents) = runner.objects().find_loaded(py, key)?.contents(py)? else {
        return Ok(None);
    };
    let unit = Unit::new(py, Kind::Inspection, key, Access::Only(Mode::Inspect));
    Ok(Some(runner.run(py, unit, |_, _| show(&contents))?))
}

/// Fills in the number of objects for each hosted class in `list`.
fn with_counts(objects: &Objects, mut list: ClassList) -> ClassList {
    for listed in list.classes.iter_mut().filter(|listed| listed.kind == ClassKind::Hosted) {
        let class = objects.classes().named(&listed.name);
        listed.objects = class.map_or(0, |class| objects.headers().count(class));
    }
    list
}

/// Returns a list of at most `count` objects, each as a tuple of its class and its name.
fn listed_names(objects: &Objects, parts: &[Listed], count: usize) -> Value {
    let entry = |class: &str, name: String| Value::Tuple(vec![class.into(), Value::Str(name)]);
    let mut entries = Vec::new();
    for part in parts {
        let left = count - entries.len();
        if left == 0 {
            break;
        }
        match part {
            Listed::Object(object) => entries.push(entry(&object.class, object.name.clone())),
            Listed::Class(class, prefix, after) => {
                let found = names(objects, class, prefix, after.as_deref(), left);
                entries.extend(found.into_iter().map(|name| entry(class, name)));
            }
        }
    }
    Value::List(entries)
}

/// Returns the first `count` names of objects of `class` that begin with `prefix`. With `after`,
/// the listing starts after that name.
pub(crate) fn names(
    objects: &Objects,
    class: &str,
    prefix: &str,
    after: Option<&str>,
    count: usize,
) -> Vec<String> {
    let Ok(class) = objects.classes().named(class) else { return Vec::new() };
    let start = after.map(|name| keys::after(&keys::object(name))).unwrap_or_default();
    objects.names(class, prefix, &start, count)
}

pub(crate) fn path<'py>(py: Python<'py>, part: &StatePart) -> PyResult<Vec<Any<'py>>> {
    let steps = part.path.iter().map(|step| match step {
        PathStep::Position(position) => position.into_bound_py_any(py),
        PathStep::Name(name) => name.into_bound_py_any(py),
    });
    steps.collect()
}

/// Returns the next page of objects that have failed timers. Each element is a tuple of the class,
/// the name and the failed timers.
fn failed_timers<'py>(
    py: Python<'py>,
    objects: &Objects,
    after: Option<&ObjectName>,
) -> PyResult<Vec<Any<'py>>> {
    let mut page = Vec::new();
    for class in &objects.classes().by_name {
        let start = match after {
            Some(it) if it.class > class.name => continue,
            Some(it) if it.class == class.name => keys::after(&keys::join(FAILED, &[], &it.name)),
            Some(_) | None => Vec::new(),
        };
        let indexes = objects.wait_indexes();
        for in_index in indexes.session_keys(py, &class.name, FAILED, &start, PAGE_OBJECTS)? {
            let name = keys::name(&in_index);
            let timers = failed_timers_of(py, objects, &Key::new(class, name))?;
            page.push((&class.name, name, timers).into_bound_py_any(py)?);
        }
        if !page.is_empty() {
            break;
        }
    }
    Ok(page)
}

/// Returns the failed timers of one object, each as a tuple of its number, method, time and error.
fn failed_timers_of<'py>(py: Python<'py>, objects: &Objects, key: &Key) -> PyResult<Vec<Any<'py>>> {
    match objects.headers().sweep(&key.class, |sweep| sweep.set_aside().failed_load(&key.name)) {
        Some(FailedLoad { number, time_ms }) => {
            let may_have_raised = objects.rules().contains_load_failures;
            let error = if may_have_raised { NOT_LOADED_OR_RAISED } else { NOT_LOADED };
            Ok(vec![(number, LOAD, time_ms, error).into_bound_py_any(py)?])
        }
        None => objects.find(py, key).ask(py, |waits| waits.failed_timers(py)),
    }
}

/// Returns the next page of descriptions of objects that have holders, such as the owner of a lock.
fn held<'py>(
    py: Python<'py>,
    runner: &Runner,
    after: Option<&ObjectName>,
) -> PyResult<Vec<Any<'py>>> {
    let objects = runner.objects();
    let mut page = Vec::new();
    for class in &objects.classes().by_name {
        let mut last = match after {
            Some(after) if after.class > class.name => continue,
            Some(after) if after.class == class.name => Some(after.name.clone()),
            Some(_) | None => None,
        };
        loop {
            let names = maybe_held(py, objects, class, last.as_deref())?;
            if names.is_empty() {
                break;
            }
            for name in names.into_iter().take(PAGE_OBJECTS) {
                if let Some(line) = describe_if_held(py, runner, &Key::new(class, &name))? {
                    page.push(line);
                }
                if page.len() == PAGE_OBJECTS {
                    return Ok(page);
                }
                last = Some(name);
            }
        }
    }
    Ok(page)
}

fn describe_if_held<'py>(
    py: Python<'py>,
    runner: &Runner,
    key: &Key,
) -> PyResult<Option<Any<'py>>> {
    if runner.objects().is_set_aside(key) || runner.objects().find(py, key).is_unloadable() {
        return Ok(None);
    }
    let show = |contents: &_| runner.host().show_held(py, contents, &key.class.name, &key.name);
    Ok(inspect(py, runner, key, show)?.filter(|line| !line.is_none()))
}

/// Returns the next names of objects that may have holders. The result merges two indexes, so only
/// its first [`PAGE_OBJECTS`] names are sure to omit no object between them.
fn maybe_held(
    py: Python<'_>,
    objects: &Objects,
    class: &Arc<Class>,
    after: Option<&str>,
) -> PyResult<BTreeSet<String>> {
    let mut indexes = vec![LOCKED];
    if class.has(py, HOLDERS_HOOK) {
        indexes.push(LOST_CALL);
    }
    let mut names = BTreeSet::new();
    for index in indexes {
        let start =
            after.map(|name| keys::after(&keys::join(index, &[], name))).unwrap_or_default();
        let found =
            objects.wait_indexes().session_keys(py, &class.name, index, &start, PAGE_OBJECTS)?;
        names.extend(found.iter().map(|key| keys::name(key).to_owned()));
    }
    Ok(names)
}

/// Adds the timers, holders and waiters in `waits` to the description of an object that the replica
/// has prepared.
fn merged(described: &Outcome, waits: Outcome) -> Outcome {
    let Some(mut fields) = fields_of(described) else { return waits };
    let Some(added) = fields_of(&waits) else { return waits };
    for (key, value) in added {
        match (fields.iter_mut().find(|(known, _)| *known == key), value) {
            // Add the two counts: the replica has already counted the parked calls of watchers,
            // which the worker does not know.
            (Some((_, Value::Int(count))), Value::Int(more)) => *count += more,
            (Some((_, known)), value) => *known = value,
            (None, value) => fields.push((key, value)),
        }
    }
    returned(&Value::Map(fields))
}

fn fields_of(outcome: &Outcome) -> Option<Vec<(Value, Value)>> {
    let Outcome::Returned(encoded) = outcome else { return None };
    if let Ok(Value::Map(fields)) = Value::decode(encoded) { Some(fields) } else { None }
}

fn returned(value: &Value) -> Outcome {
    Outcome::Returned(value.encode().expect("it is flat"))
}
