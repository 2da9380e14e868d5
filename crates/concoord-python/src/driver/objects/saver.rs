//! Writes changed objects to their records.
//!
//! | object | how | when |
//! | --- | --- | --- |
//! | plain | It is pickled and dropped. | at a checkpoint; a small one also *early* |
//! | large | A forked process pickles it, while calls continue. It stays as it is. | at a checkpoint |
//! | any other | It is pickled, and replaced by what that loads as. No record may fail to load. | at a checkpoint |
//!
//! Objects are saved early at the beginning of an entry, once steps have changed [`CHANGED_MAX`] of
//! them. That keeps each pause short, although a checkpoint commits many more. It needs no entry of
//! its own: it depends only on the steps and on the contents of the objects, and runs no code of users.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concoord_protocol::unit::UnitKind;
use foldhash::HashSet;
use foldhash::quality::FixedState;
use pyo3::exceptions::PyMemoryError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

use super::backlog::CHANGED_MAX;
use super::instance_cache::RESIDENT_BYTES;
use super::table::{LARGE, Objects};
use super::type_list::TypeList;
use super::{keys, mappings};
use crate::driver::classes::Key;
use crate::driver::errors::describe;
use crate::driver::object::Object;
use crate::driver::parts::Wanted;
use crate::driver::python::{Contents, Rules};

/// An object that weighs more parts is not saved early. This is a rule of the cluster version.
const EARLY_WEIGHT_MAX: usize = 4096;

/// If calls rarely return to an object, so many are saved at once, while the processor's cache has them.
const SCATTERED_MAX: usize = 32;
/// "Rarely" is less than once for so many objects. Both numbers are rules of the cluster version.
const OBJECTS_PER_REUSE: usize = 8;

/// At most one of so many changed objects is measured before it is saved.
const OBJECTS_PER_SAMPLE: usize = 8;

/// One that weighs more than this is not taken apart at all, to save memory.
const WEIGHT_MAX: usize = 1 << 18;

/// A large object stays so while it has more. The memory quota counts records from this size on.
const STILL_LARGE_BYTES: usize = 896 << 10;

/// Loading an object of this size takes about 0.1 s. The log names one with sets that exceeds it.
const PAUSE_BYTES: usize = 2 << 20;

/// After the saving of an object has hung, it is not tried again for so long.
const HUNG_MS: u64 = 300_000;

/// Why a checkpoint is incomplete.
pub(crate) enum Unsaved {
    /// The text names the object and the reason.
    Failed(String),
    /// A large object has shrunk or has got a set. The next checkpoint saves it like the others.
    NoLongerLarge,
}

#[derive(Default)]
pub(crate) struct Saver {
    /// The large objects of the checkpoint that has not ended.
    large: Vec<Arc<Object>>,
    warned: HashSet<Key>,
    /// No checkpoint is complete meanwhile, so a new worker finds the same ones.
    hung: Vec<Hung>,
    /// The log time of the checkpoint.
    clock_ms: u64,
}

/// An object whose saving has hung. Others of its class probably have the same hook, so no checkpoint
/// pickles any of them until this one is removed, or has changed and five minutes have passed.
struct Hung {
    object: Arc<Object>,
    version: u64,
    until_ms: u64,
}

impl Saver {
    /// Call it after each request with steps, with the time that these have `taken`.
    pub(crate) fn take_checkpoint_due(
        py: Python<'_>,
        objects: &Objects,
        rules: Rules,
        taken: Duration,
    ) -> bool {
        if rules.saves_early
            && let Some(bytes) = estimate_growth(py, objects)
        {
            objects.backlog.lock().add_estimated_growth(bytes);
        }
        objects.backlog.lock().add_time(taken);
        let recent = if rules.saves_early { objects.changed.lock().recent.len() } else { 0 };
        let count_change = objects.headers.lock().count_change() as usize;
        objects.backlog.lock().take_checkpoint_due(
            recent,
            count_change,
            objects.cache.lock().limit(),
        )
    }

    pub(crate) fn note_export(objects: &Objects) {
        objects.backlog.lock().exported();
    }

    pub(crate) fn is_early_save_due(objects: &Objects) -> bool {
        let changed = objects.changed.lock();
        changed.recent.len() >= if changed.is_scattered { SCATTERED_MAX } else { CHANGED_MAX }
    }

    /// Saves the small plain objects. If the first step of the entry `is_skipped`, this
    /// may be what has crashed the workers. The objects are then left to the next checkpoint.
    pub(crate) fn save_early(py: Python<'_>, objects: &Objects, is_skipped: bool) -> PyResult<()> {
        for object in take_recent(objects).into_iter().filter(|_| !is_skipped) {
            let size_in_cache = objects.cache.lock().size_of(&object);
            let old_bytes = object.fields.lock().size;
            // A forked process may still be writing a resident object.
            let is_resident = objects.cache.lock().is_resident(&object.key);
            if !is_resident
                && let Some(bytes) = Self::save_plain(py, objects, &object, EARLY_WEIGHT_MAX)?
            {
                objects.changed.lock().all.swap_remove(&object.key);
                objects.backlog.lock().saved_early(size_in_cache, old_bytes, bytes);
            }
        }
        Ok(())
    }

    /// Begins a checkpoint: saves all objects but the large ones. Returns whether there are any.
    pub(crate) fn begin(
        &mut self,
        py: Python<'_>,
        objects: &Objects,
        rules: Rules,
        clock_ms: u64,
    ) -> PyResult<Result<bool, Unsaved>> {
        self.clock_ms = clock_ms;
        self.hung.retain(|Hung { object, version, until_ms }| {
            object.exists() && (object.fields.lock().version == *version || clock_ms < *until_ms)
        });
        let (start, mut failure, mut resident) = (Instant::now(), None, Vec::new());
        take_recent(objects);
        // A replica that starts from this checkpoint does not know what came before it.
        objects.changed.lock().is_scattered = false;
        objects.changed.lock().index = 0;
        let changed = std::mem::take(&mut objects.changed.lock().all);
        for (key, object) in changed {
            objects.units.lock().begin_next(UnitKind::Saving, &key, "");
            let saved = self.save(py, objects, &object)?;
            objects.units.lock().end();
            if let Err(unsaved) = saved {
                failure.get_or_insert(unsaved);
                objects.changed.lock().all.insert(key.clone(), object);
            }
            resident.extend(objects.cache.lock().is_resident(&key).then_some(key));
        }
        self.hung.retain(|hung| objects.changed.lock().all.contains_key(&hung.object.key));
        let (mut headers, mut records) = (objects.headers.lock(), objects.records.lock());
        headers.save(py, &objects.host, &objects.classes, &mut records)?;
        for class in &objects.classes.as_loaded {
            let has_objects = headers.of(class).count > 0;
            objects.with_types(class, |it| {
                it.save(class, has_objects, rules.lists_types, &mut records);
            });
        }
        records.forget_fetched();
        objects.backlog.lock().clear(start, resident.into_iter());
        Ok(failure.map_or(Ok(!self.large.is_empty()), Err))
    }

    /// Saves the large objects, and returns all changes of the checkpoint.
    pub(crate) fn changes(&self, py: Python<'_>, objects: &Objects) -> Result<Bytes, Unsaved> {
        for object in &self.large {
            let (key, failed) = (&object.key, |error| failure(py, object, &error));
            let contents = object.contents(py).expect("a large object exists");
            let (pickled, copy) =
                key.class.format.round_trip(py, &key.name, &contents).map_err(failed)?;
            if pickled.len() <= STILL_LARGE_BYTES
                || key.class.format.has_sets(py, &copy).map_err(failed)?
            {
                return Err(Unsaved::NoLongerLarge);
            }
            drop(copy);
            write(objects, object, Some([&pickled, LARGE].concat().into()));
        }
        Ok(objects.records.lock().overlay.changes().encode().into())
    }

    /// Ends the checkpoint. If it is incomplete, the next one takes over its changes.
    pub(crate) fn end(&mut self, objects: &Objects, unsaved: Option<&Unsaved>) {
        let large = std::mem::take(&mut self.large);
        let Some(unsaved) = unsaved else { return };
        objects.records.lock().overlay.take_back();
        for object in large {
            object.fields.lock().is_large &= !matches!(unsaved, Unsaved::NoLongerLarge);
            objects.changed.lock().all.entry(object.key.clone()).or_insert(object);
        }
    }

    fn save(
        &mut self,
        py: Python<'_>,
        objects: &Objects,
        object: &Arc<Object>,
    ) -> PyResult<Result<(), Unsaved>> {
        let key = &object.key;
        if objects.units.lock().verdict().is_some() {
            let (version, until_ms) = (object.fields.lock().version, self.clock_ms + HUNG_MS);
            self.hung.push(Hung { object: Arc::clone(object), version, until_ms });
        }
        if object.fields.lock().is_large {
            self.large.push(Arc::clone(object));
        } else if Self::save_plain(py, objects, object, WEIGHT_MAX)?.is_some() {
            return Ok(Ok(()));
        } else if let Some(hung) =
            self.hung.iter().find(|it| it.object.key.class.number == key.class.number)
        {
            let object = hung.object.key.described(py);
            return Ok(Err(Unsaved::Failed(format!(
                "pickling {object} hangs: change or remove it"
            ))));
        } else {
            mappings::prepare_save(py, objects, object)?;
            let contents = object.contents(py).expect("an absent object counts as plain");
            match fatal_if_out_of_memory(
                py,
                object,
                key.class.format.round_trip(py, &key.name, &contents),
            )? {
                Ok((pickled, copy)) => {
                    drop(contents);
                    self.replace_by_copy(py, objects, object, pickled, copy)?;
                }
                Err(error) => return Ok(Err(failure(py, object, &error))),
            }
        }
        objects.with_types(&key.class, TypeList::add_unknown);
        objects.wait_indexes.update(py, object).map(Ok)
    }

    /// Saves an object if it is absent, or plain and not too heavy. Returns the size of its record.
    fn save_plain(
        py: Python<'_>,
        objects: &Objects,
        object: &Object,
        weight_max: usize,
    ) -> PyResult<Option<usize>> {
        let (old_bytes, mut record) = (object.fields.lock().size, None);
        if let Some(instance) = object.instance(py) {
            if old_bytes > RESIDENT_BYTES {
                return Ok(None);
            }
            let waits = object.waits(py).map(|it| it.state(py)).transpose()?;
            let roots = std::iter::once(instance.unbind()).chain(waits.map(Bound::unbind));
            let parts =
                objects.layouts.take_apart(py, &objects.host, roots, Wanted::Plain { weight_max });
            let parts = fatal_if_out_of_memory(py, object, parts)?.ok().flatten();
            let Some(parts) = parts else { return Ok(None) };
            mappings::prepare_save(py, objects, object)?;
            let contents = object.contents(py).expect("it has an instance");
            let pickled =
                fatal_if_out_of_memory(py, object, object.key.class.format.dump(py, &contents))?;
            let Some(pickled) = pickled.ok().filter(|it| it.len() <= RESIDENT_BYTES) else {
                return Ok(None);
            };
            let timers = object.ask(py, |it| it.signatures(py))?;
            objects.with_types(&object.key.class, |it| it.add(&parts, timers));
            // The buffer of a pickle may be much larger than its contents.
            record = Some(Bytes::copy_from_slice(&pickled));
        } else {
            // A constructor that has failed may have left some.
            mappings::drop_all(objects, object);
        }
        let bytes = record.as_ref().map_or(0, Bytes::len);
        if bytes + old_bytes > 0 {
            write(objects, object, record);
        }
        objects.wait_indexes.update(py, object)?;
        objects.cache.lock().drop_changed(&object.key, bytes.max(old_bytes));
        objects.collect_garbage(py);
        Ok(Some(bytes))
    }

    fn replace_by_copy(
        &mut self,
        py: Python<'_>,
        objects: &Objects,
        object: &Arc<Object>,
        pickled: PyBackedBytes,
        copy: Contents,
    ) -> PyResult<()> {
        let (key, size) = (&object.key, pickled.len());
        let has_mappings = !object.fields.lock().owned.mappings.is_empty();
        let is_large =
            size > RESIDENT_BYTES && !has_mappings && !key.class.format.has_sets(py, &copy)?;
        if !is_large && size > PAUSE_BYTES && self.warned.insert(key.clone()) {
            let (part, advice) = if has_mappings {
                ("SortedDict", "move its other data into one")
            } else {
                ("set", "use a dict in place of the set")
            };
            let warning = format!(
                "{} has more than {} MiB and contains a {part}, so hosted calls wait whenever it is \
                 saved: {advice}, or split it",
                key.described(py),
                PAUSE_BYTES >> 20
            );
            objects.host.warn(py, &warning)?;
        }
        object.set_contents(copy);
        let record =
            if is_large { [&pickled, LARGE].concat().into() } else { Bytes::from_owner(pickled) };
        write(objects, object, Some(record));
        let mut fields = object.fields.lock();
        (fields.size, fields.is_large) = (size, is_large);
        drop(fields);
        objects.cache.lock().drop_changed(key, size);
        objects.keep(py, object);
        Ok(())
    }
}

/// Estimates from one of the newly changed objects how much they all have grown. A method may make a
/// large text so quickly that a thousand such objects would fill a disk before any is measured.
fn estimate_growth(py: Python<'_>, objects: &Objects) -> Option<usize> {
    let mut changed = objects.changed.lock();
    let new =
        changed.recent.get(changed.estimated..).filter(|it| it.len() >= OBJECTS_PER_SAMPLE)?;
    let (count, random) = (new.len(), FixedState::default().hash_one(changed.entry) as usize);
    let sample = Arc::clone(new.get(random % count)?);
    changed.estimated += count;
    drop(changed);
    let parts = objects.layouts.take_apart(
        py,
        &objects.host,
        sample.instance(py).map(Bound::unbind),
        Wanted::Sample,
    );
    let (bytes, fields) = (parts.ok()??.text_bytes(py), sample.fields.lock());
    // The size of a large object is not updated.
    (!fields.is_large).then(|| count * bytes.saturating_sub(fields.size))
}

fn take_recent(objects: &Objects) -> Vec<Arc<Object>> {
    let mut changed = objects.changed.lock();
    changed.is_scattered = changed.reuses * OBJECTS_PER_REUSE < changed.recent.len();
    (changed.saved_entry, changed.reuses, changed.estimated) = (changed.entry, 0, 0);
    std::mem::take(&mut changed.recent)
}

fn write(objects: &Objects, Object { key, fields }: &Object, record: Option<Bytes>) {
    objects.records.lock().set(&key.class, keys::object(&key.name), fields.lock().version, record);
}

/// Other replicas may have the memory, and save the object. So a lack of it must end this process.
fn fatal_if_out_of_memory<T>(
    py: Python<'_>,
    object: &Object,
    result: PyResult<T>,
) -> PyResult<PyResult<T>> {
    if result.as_ref().is_err_and(|error| error.is_instance_of::<PyMemoryError>(py)) {
        let object = object.key.described(py);
        return Err(PyMemoryError::new_err(format!(
            "{object} can't be pickled in the memory that is left"
        )));
    }
    Ok(result)
}

fn failure(py: Python<'_>, object: &Object, error: &PyErr) -> Unsaved {
    Unsaved::Failed(format!(
        "{} can't be pickled: {}",
        object.key.described(py),
        describe(py, error)
    ))
}
