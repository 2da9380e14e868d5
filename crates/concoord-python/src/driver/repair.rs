//! Gives an object the state that it has in a backup. Only operators can request that.

use std::sync::Arc;

use concoord_protocol::item_key;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyTuple;

use super::errors::{exception, removed, runtime_error};
use super::frames::{Frame, Mode};
use super::object::Object;
use super::objects::mappings;
use super::objects::pairs::{self, Pair};
use super::python::Any;
use super::runner::Runner;

/// Returns whether the object existed. The caller updates its indexes, as after a method.
pub(super) fn restore(
    runner: &Runner,
    object: &Arc<Object>,
    arguments: &Bound<'_, PyTuple>,
) -> PyResult<bool> {
    let (py, objects, key) = (arguments.py(), &runner.objects, &object.key);
    let (_, record, items): (Any<'_>, PyBackedBytes, Vec<(PyBackedBytes, PyBackedBytes)>) =
        arguments.extract()?;

    // All that may fail comes first. An undo would have to pickle the present state, which may be broken.
    let load = |_: &Frame| key.class.format.load(py, &key.name, &record);
    let (instance, waits, _, owned) = runner.frames.run(Frame::new(key, Mode::Load), load)?;
    let (mut restored, mut records) = (owned.unwrap_or_default().mappings, Vec::new());
    for (number, mapping) in &mut restored {
        let (old, before) = (item_key::head(&key.name, mapping.id), records.len());
        // The items under the old id may still be there, until they are freed. Only a migration assigns
        // numbers with the highest bit.
        mapping.id = objects.unique_number(&key.class, if number >> 63 == 0 { *number } else { 0 });
        mapping.head = None;
        let head = item_key::head(&key.name, mapping.id);
        let from_here = items.iter().skip(items.partition_point(|(key, _)| **key <= *old));
        for (sort_key, item) in
            from_here.map_while(|(key, item)| Some((key.strip_prefix(&*old)?, item)))
        {
            let record = Pair::new(objects, &pairs::load(py, objects, key, item)?)?.dump(key)?;
            records.push(([&head, sort_key].concat(), record));
        }
        if (records.len() - before) as u64 != mapping.length {
            return runtime_error("the backup lacks items of this object");
        }
    }

    let existed = object.exists();
    let version = object.fields.lock().version;
    mappings::drop_all(objects, object);
    objects.replace(object, Some(instance));
    object.fields.lock().owned.mappings = restored;
    object.fields.lock().is_large = false;
    for (item, record) in records {
        objects.add_record(&key.class, item.into(), version, record);
    }
    if waits.is_some() || object.waits(py).is_some() {
        let error = exception(py, &removed(py, &key.name));
        runner.waits(py, object)?.take_over(py, waits, &error, !existed)?;
    }
    Ok(existed)
}
