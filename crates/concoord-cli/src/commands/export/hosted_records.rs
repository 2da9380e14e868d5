//! Exports hosted objects from the pickles that a worker has written.
//!
//! The modules `records` and `version1` of the Python package's `_host` define their form.

use std::collections::HashMap;
use std::io;

use concoord::{ObjectName, Value};
use concoord_core::saved_objects::Records;
use concoord_json::pickle::{Id, Pickle, Tree, patched};
use concoord_protocol::item_key::{ITEM_KEY, ItemKey};
use concoord_protocol::message::WALL_CLOCK;

use super::lines::{ExportError, Lines, as_object, time};

/// The first byte of the key of an object. Its name follows.
const OBJECT: u8 = b'o';

/// The first byte of the key of an item of a `SortedDict`.
const ITEM: u8 = *ITEM_KEY.first().expect("it is one byte");

/// Exports the objects of a class from its table, and then their items.
pub(super) fn of_table<'a>(
    class: &str,
    section: impl Fn(&str, u8) -> Records<'a, ExportError>,
    lines: &mut Lines<'_>,
) -> Result<(), ExportError> {
    objects(class, section(class, OBJECT), lines)?;
    items(class, section(class, ITEM), lines)
}

fn objects(
    class: &str,
    records: Records<'_, ExportError>,
    lines: &mut Lines<'_>,
) -> Result<(), ExportError> {
    for record in records {
        if !lines.to.wants_objects(class) {
            break;
        }
        let (key, value) = record?;
        let name = String::from_utf8_lossy(key.get(1..).unwrap_or_default()).into();
        let name = ObjectName { class: class.into(), name };
        let unreadable = |error| ExportError::Read(io::Error::other(format!("{name}: {error}")));
        let value = patched::whole(&value).map_err(unreadable)?;
        let pickle = Pickle::read(&value).map_err(unreadable)?;
        let [state, waits, ..] = *pickle.items(pickle.root()) else { return Err(unknown_form()) };
        object(&pickle, &name, state, timers_in(&pickle, waits), lines)?;
    }
    Ok(())
}

fn items(
    class: &str,
    records: Records<'_, ExportError>,
    lines: &mut Lines<'_>,
) -> Result<(), ExportError> {
    let mut head = Vec::new();
    let mut attribute = String::new();
    let mut is_wanted = false;
    for record in records {
        let (key, value) = record?;
        let key = ItemKey::parse(&key).ok_or_else(unknown_form)?;
        if key.sort_key.is_empty() {
            head = key.head.into();
            attribute = String::from_utf8_lossy(&value).into();
            is_wanted = lines.to.begin_mapping(class, &attribute);
        } else if is_wanted && key.head == head {
            let name = ObjectName { class: class.into(), name: key.name.into() };
            let pickle = Pickle::read(&value).map_err(ExportError::Read)?;
            let [key, value] = *pickle.items(pickle.root()) else { return Err(unknown_form()) };
            let mut tree = Tree::new(&pickle, lines.class_forms.for_records_of(class));
            let [key, value] = [key, value].map(|it| Some(tree.value(it)));
            let references =
                Some(tree.into_references()).filter(|it| !it.is_empty()).map(Value::List);
            let keys = vec![("key", key), ("value", value), ("refs", references)];
            lines.item(&name, Some(&attribute), keys)?;
        }
    }
    Ok(())
}

/// Exports the objects of these classes from the dump of version 1, which is one pickle.
pub(super) fn of_dump(
    dump: &[u8],
    default_class: &str,
    classes: &[&str],
    lines: &mut Lines<'_>,
) -> Result<(), ExportError> {
    let pickle = Pickle::read(dump).map_err(ExportError::Read)?;
    let [objects, waits] = *pickle.items(pickle.root()) else { return Err(unknown_form()) };
    let key_of = |key| {
        let [class, name] = *pickle.items(key) else { return None };
        Some((pickle.text(class)?, pickle.text(name)?))
    };
    let mut timers = HashMap::<_, Vec<Id>>::new();
    for timer in timers_in(&pickle, pickle.state(waits).ok_or_else(unknown_form)?) {
        let key = pickle.items(*timer).get(2).and_then(|key| key_of(*key));
        timers.entry(key.ok_or_else(unknown_form)?).or_default().push(*timer);
    }
    for each in pickle.items(objects) {
        let [key, state] = *pickle.items(*each) else { return Err(unknown_form()) };
        let key = key_of(key).ok_or_else(unknown_form)?;
        let class = if key.0.is_empty() { default_class } else { key.0 };
        if classes.contains(&class) {
            let name = ObjectName { class: class.into(), name: key.1.into() };
            object(&pickle, &name, state, &timers.remove(&key).unwrap_or_default(), lines)?;
        }
    }
    Ok(())
}

/// Returns the timers in the state of a `Waits`.
fn timers_in<'a>(pickle: &'a Pickle<'_>, waits: Id) -> &'a [Id] {
    pickle.items(waits).get(1).map_or(&[], |timers| pickle.items(*timers))
}

fn object(
    pickle: &Pickle<'_>,
    name: &ObjectName,
    state: Id,
    timers: &[Id],
    lines: &mut Lines<'_>,
) -> Result<(), ExportError> {
    let mut tree = Tree::new(pickle, lines.class_forms.for_records_of(&name.class));
    // A tuple contains the result of `__concoord_snapshot__`.
    let state = tree.state(pickle.single(state).unwrap_or(state));
    let timers = timers.iter().map(|timer| {
        let [due, _, _, method, args, kwargs, ..] = *pickle.items(*timer) else { return None };
        let due = pickle.unsigned(due)?;
        let due = due.checked_sub(WALL_CLOCK).map_or_else(|| lines.time_of(due), time);
        Some(as_object(vec![
            ("due", Some(due)),
            ("method", Some(tree.value(method))),
            ("args", Some(tree.value(args))),
            ("kwargs", Some(tree.value(kwargs))),
        ]))
    });
    let timers = timers.collect::<Option<_>>().ok_or_else(unknown_form)?;
    let [timers, references] =
        [timers, tree.into_references()].map(|it| (!it.is_empty()).then_some(Value::List(it)));
    lines.object(name, vec![("state", Some(state)), ("timers", timers), ("refs", references)])
}

fn unknown_form() -> ExportError {
    ExportError::Read(io::Error::other("its hosted objects have an unknown form"))
}
