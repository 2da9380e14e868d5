//! Answers the operations that need to know which objects exist, and what is in them.

use std::collections::BTreeSet;
use std::sync::Arc;

use concoord_protocol::call::{ObjectName, Outcome};
use concoord_protocol::classes::ClassKind;
use concoord_protocol::message::{Listed, Query};
use concoord_protocol::state_part::{PathStep, StatePart};
use concoord_protocol::unit::LOAD;
use concoord_protocol::value::Value;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use super::classes::{Class, HOLDERS_HOOK, Key};
use super::codec::Codec;
use super::frames::{Frame, Mode};
use super::objects::keys::{self, FAILED, LOCKED, LOST_CALL};
use super::objects::table::Objects;
use super::python::{Any, Contents};

const NOT_LOADED: &str = "loading the object has crashed the worker or exceeded the time limit";

/// So many objects with holders or failed timers are in one page.
const PAGE_OBJECTS: usize = 50;

pub(super) fn answer(
    py: Python<'_>,
    objects: &Objects,
    codec: &dyn Codec,
    name: &ObjectName,
    query: &Query,
) -> PyResult<Outcome> {
    let (host, key) = (&objects.host, objects.classes.key(name).ok());
    Ok(match query {
        Query::Describe(described, missing) => {
            if key.is_some_and(|key| objects.exists(&key)) { described } else { missing }.clone()
        }
        Query::State(part, missing, start_ms) => {
            let show =
                |it: &Contents| host.show_state(py, it, *start_ms, path(py, part)?, part.offset);
            let shown = key.and_then(|key| inspect(py, objects, &key, show));
            shown.map_or_else(|| missing.clone(), |it| codec.outcome(py, it))
        }
        Query::Waits(described, missing, start_ms) => {
            let show = |it: &Contents| host.show_waits(py, it, &name.name, *start_ms);
            let shown = key.and_then(|key| inspect(py, objects, &key, show));
            shown.map_or_else(|| missing.clone(), |it| merged(described, codec.outcome(py, it)))
        }
        Query::Held(after) => {
            codec.outcome(py, held(py, objects, after.as_ref())?.into_bound_py_any(py))
        }
        Query::FailedTimers(after) => {
            codec.outcome(py, failed_timers(py, objects, after.as_ref())?.into_bound_py_any(py))
        }
        Query::Schemas => codec.outcome(py, host.json_schemas(py)),
        Query::Classes(list) => {
            let mut list = list.clone();
            for listed in list.classes.iter_mut().filter(|it| it.kind == ClassKind::Hosted) {
                let class = objects.classes.named(&listed.name);
                listed.objects = class.map_or(0, |class| objects.headers.lock().of(class).count);
            }
            returned(&list.to_value())
        }
        Query::Names(parts, count) => {
            let mut pairs = Vec::new();
            for part in parts {
                let (class, names) = match (part, count - pairs.len()) {
                    (_, 0) => break,
                    (Listed::Object(object), _) => (&object.class, vec![object.name.clone()]),
                    (Listed::Class(class, prefix, after), left) => {
                        (class, names(objects, class, prefix, after.as_deref(), left))
                    }
                };
                let pair = |name| Value::Tuple(vec![class.as_str().into(), Value::Str(name)]);
                pairs.extend(names.into_iter().map(pair));
            }
            returned(&Value::List(pairs))
        }
    })
}

/// Shows an object, if it exists.
fn inspect<T>(
    py: Python<'_>,
    objects: &Objects,
    key: &Key,
    show: impl FnOnce(&Contents) -> T,
) -> Option<T> {
    let contents = objects.find(py, key).contents(py)?;
    Some(objects.frames.run(Frame::new(key, Mode::Inspect), |_| show(&contents)))
}

/// Returns the first names with a prefix in a class, or those after a name.
pub(crate) fn names(
    objects: &Objects,
    class: &str,
    prefix: &str,
    after: Option<&str>,
    count: usize,
) -> Vec<String> {
    let start = after.map(|name| keys::after(&keys::object(name))).unwrap_or_default();
    objects
        .classes
        .named(class)
        .map(|it| objects.names(it, prefix, &start, count))
        .unwrap_or_default()
}

pub(crate) fn path<'py>(py: Python<'py>, part: &StatePart) -> PyResult<Vec<Any<'py>>> {
    let steps = part.path.iter().map(|step| match step {
        PathStep::Position(position) => position.into_bound_py_any(py),
        PathStep::Name(name) => name.into_bound_py_any(py),
    });
    steps.collect()
}

/// Returns the class, the name and the failed timers of the next objects that have any.
fn failed_timers<'py>(
    py: Python<'py>,
    objects: &Objects,
    after: Option<&ObjectName>,
) -> PyResult<Vec<(String, String, Vec<Any<'py>>)>> {
    let mut page = Vec::new();
    for class in &objects.classes.by_name {
        let start = match after {
            Some(it) if it.class > class.name => continue,
            Some(it) if it.class == class.name => keys::after(&keys::join(FAILED, &[], &it.name)),
            Some(_) | None => Vec::new(),
        };
        for key in
            objects.wait_indexes.session_keys(py, &class.name, FAILED, &start, PAGE_OBJECTS)?
        {
            let ([], name) = keys::split(&key);
            let key = Key::new(class, name);
            let unloaded = objects
                .headers
                .lock()
                .unloaded(&key)
                .map(|it| (it.number, LOAD, it.time_ms, NOT_LOADED));
            let timers = match unloaded {
                Some(timer) => vec![timer.into_bound_py_any(py)?],
                None => objects.find(py, &key).ask(py, |it| it.failed_timers(py))?,
            };
            page.push((class.name.clone(), name.into(), timers));
        }
        if !page.is_empty() {
            break;
        }
    }
    Ok(page)
}

/// Describes the next objects that have holders.
fn held<'py>(
    py: Python<'py>,
    objects: &Objects,
    after: Option<&ObjectName>,
) -> PyResult<Vec<Any<'py>>> {
    let mut page = Vec::new();
    for class in
        objects.classes.by_name.iter().filter(|it| after.is_none_or(|after| it.name >= after.class))
    {
        let mut last = after.filter(|it| it.class == class.name).map(|it| it.name.clone());
        loop {
            let names = maybe_held(py, objects, class, last.take().as_deref())?;
            for name in names.into_iter().take(PAGE_OBJECTS) {
                let key = Key::new(class, &name);
                let show = |it: &Contents| objects.host.show_held(py, it, &class.name, &name);
                if !objects.is_set_aside(&key) {
                    page.extend(inspect(py, objects, &key, show).transpose()?.flatten());
                }
                if page.len() == PAGE_OBJECTS {
                    return Ok(page);
                }
                last = Some(name);
            }
            if last.is_none() {
                break;
            }
        }
    }
    Ok(page)
}

/// Returns the next names of objects that may have holders. The first [`PAGE_OBJECTS`] have no gap.
fn maybe_held(
    py: Python<'_>,
    objects: &Objects,
    class: &Arc<Class>,
    after: Option<&str>,
) -> PyResult<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for index in [LOCKED].into_iter().chain(class.has(py, HOLDERS_HOOK).then_some(LOST_CALL)) {
        let start =
            after.map(|name| keys::after(&keys::join(index, &[], name))).unwrap_or_default();
        let found =
            objects.wait_indexes.session_keys(py, &class.name, index, &start, PAGE_OBJECTS)?;
        names.extend(found.iter().map(|key| keys::split::<0>(key).1.to_owned()));
    }
    Ok(names)
}

/// Adds the timers, holders and waiters of an object to its description.
fn merged(described: &Outcome, waits: Outcome) -> Outcome {
    let (Some(mut fields), Some(added)) = (fields_of(described), fields_of(&waits)) else {
        return waits;
    };
    for (key, value) in added {
        match (fields.iter_mut().find(|(known, _)| *known == key), value) {
            // The replica has counted the parked calls of watchers.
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
