//! Writes changed objects to their records. How an object is saved depends on its kind. An object
//! is *data-only* if its pickle loads without code of a user. It is *large* if its record exceeds
//! 1 MiB, and it has no set and no `SortedDict`.
//!
//! | object | how | when |
//! | --- | --- | --- |
//! | data-only | It is pickled, and its instance is dropped. | at a checkpoint; a small object also *early*, between checkpoints |
//! | large | A forked process pickles it, while calls continue. The worker keeps the instance. | at a checkpoint |
//! | any other | It is pickled and loaded again, which proves that the record can be loaded. The loaded copy replaces the instance. | at a checkpoint |
//!
//! An early save happens at the beginning of an entry, once steps have changed enough objects. This
//! keeps each pause short, although a checkpoint commits many more objects. An early save needs no
//! log entry of its own: it runs no code of users, and depends only on the steps and on the
//! contents of the objects. So all replicas do the same.
//!
//! An object that can't be saved stays in memory unchanged. The checkpoint is then incomplete, and
//! no store commits it. The replicas can still compare their other objects at that checkpoint: see
//! [`Saver::with_placeholders`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use concoord_protocol::unit::UnitKind;
use foldhash::HashSet;
use pyo3::exceptions::{PyMemoryError, PyOverflowError, PyRecursionError};
use pyo3::prelude::*;

use super::backlog::Surroundings;
use super::instance_cache::RESIDENT_BYTES;
use super::table::{LARGE, Objects};
use super::{index_entries, keys, mappings, object_records};
use crate::base::activity::Activity;
use crate::base::classes::Key;
use crate::base::object::{Object, RecordSize};
use crate::formats::contents::Contents;
use crate::pickling::parts::{Parts, Wanted};
use crate::pickling::pickles::{self, PickleSpool};
use crate::python::errors::describe;
use crate::python::host::Rules;

/// An object that contains more values than this is saved only at checkpoints, not between them.
/// All replicas must agree on this number, so only a new cluster version may change it.
const EARLY_VALUES_MAX: usize = 4096;

/// An object that contains more values than this is not checked for being data-only (loadable
/// without code of a user). After it is pickled, it is loaded again, like an object with code of
/// its own for pickling.
const VALUES_MAX: usize = 1 << 18;

/// A large object, which a forked process saves, stays large as long as its record has more bytes
/// than this. The memory quota also counts records from this size on.
const STILL_LARGE_BYTES: usize = 896 << 10;

/// Loading an object of this size takes about 0.1 s, during which calls wait. The worker logs a
/// warning if an object above this size must be loaded again whenever it is saved.
const PAUSE_BYTES: usize = 2 << 20;

/// After an object above this size is replaced by its loaded copy, the worker returns its free
/// memory to the operating system.
const RELEASED_BYTES: usize = 8 << 20;

/// After the pickling of an object has hung, no checkpoint tries it again for at least this many
/// milliseconds of log time.
const HUNG_MS: u64 = 300_000;

/// Why a checkpoint is incomplete.
#[derive(Clone)]
pub(crate) enum Unsaved {
    /// Saving has failed. The text says why, and usually names the object.
    Failed(String),
    /// The forked process has found that a large object no longer counts as large. It has shrunk,
    /// now contains a set, or has other index keys after loading. The next checkpoint saves that
    /// object in the worker itself.
    NoLongerLarge,
}

/// The pickle of an object, and the copy of the object that was loaded from this pickle.
struct RoundTrip<'py> {
    pickled: Pickled,
    copy: Bound<'py, Contents>,
}

/// A pickle, followed by the marker [`LARGE`]. The record of a large object includes the marker,
/// and other records don't. Either record is a slice of this buffer, so the bytes need not be
/// copied.
struct Pickled(Bytes);

impl Pickled {
    fn of(py: Python<'_>, object: &Object) -> PyResult<Self> {
        let Key { class, name } = &object.key;
        let spool = class.format.dump_any(py, name, &contents_of(py, object)?)?;
        let mut spool = spool.cast::<PickleSpool>()?.borrow_mut();
        spool.append(LARGE)?;
        let pickled = Self(spool.take()?);
        if pickled.len() >= u32::MAX as usize {
            return Err(PyOverflowError::new_err("it has more than 4 GiB"));
        }
        Ok(pickled)
    }

    /// Whether the trial load of this pickle can be left out: the pickle exceeds
    /// [`RESIDENT_BYTES`], and loading it would run no code of a user.
    fn is_sure_to_load(
        &self,
        py: Python<'_>,
        objects: &Objects,
        object: &Object,
    ) -> PyResult<bool> {
        Ok(self.len() > RESIDENT_BYTES
            && matches!(data_only_parts(py, objects, object, usize::MAX), Ok(Some(_)))
            && object.key.class.format.is_stored_as_it_is(py, &contents_of(py, object)?)?)
    }

    fn load<'py>(&self, py: Python<'py>, key: &Key) -> PyResult<Bound<'py, Contents>> {
        key.class.format.load(py, &key.name, pickles::for_loading(py, &self.0)?)
    }

    fn len(&self) -> usize {
        self.0.len() - LARGE.len()
    }

    fn into_record(self, is_large: bool) -> Bytes {
        if is_large { self.0 } else { self.0.slice(..self.len()) }
    }
}

#[derive(Default)]
pub(crate) struct Saver {
    /// The large objects (above 1 MiB, without sets or a `SortedDict`) of the unfinished
    /// checkpoint. A forked process saves them.
    large: Vec<Arc<Object>>,
    /// The objects that the unfinished checkpoint could not save.
    unsaved: Vec<Arc<Object>>,
    warned: HashSet<Key>,
    /// The objects whose pickling has hung. This list need not be stored: no checkpoint is complete
    /// while it has entries, so a new worker repeats the same checkpoints and builds the same list.
    hung: Vec<Hung>,
}

/// An object whose pickling has hung. The other objects of its class probably run the same code
/// when they are pickled. So checkpoints save only the objects of that class that load without code
/// of a user, until this object is removed, or until it has changed and five minutes have passed.
struct Hung {
    object: Arc<Object>,
    version: u64,
    until_ms: u64,
}

impl Hung {
    fn still_applies(&self, clock_ms: u64) -> bool {
        let may_be_repaired = self.object.version() != self.version && clock_ms >= self.until_ms;
        self.object.exists() && !may_be_repaired
    }
}

impl Saver {
    /// Returns whether the worker should ask for a checkpoint now. Call this after each request
    /// with steps. `taken` is the time that those steps have run.
    pub(crate) fn take_checkpoint_due(
        py: Python<'_>,
        objects: &Objects,
        rules: Rules,
        taken: Duration,
    ) -> bool {
        let backlog = objects.backlog();
        if rules.saves_early
            && let Some(bytes) = estimate_growth(py, objects)
        {
            backlog.add_estimated_growth(bytes);
        }
        backlog.add_time(taken);
        backlog.take_checkpoint_due(&Surroundings {
            recent: if rules.saves_early { objects.changed().recent_count() } else { 0 },
            count_change: objects.headers().count_change() as usize,
            cache_limit: objects.cache().limit(),
        })
    }

    pub(crate) fn note_export(objects: &Objects) {
        objects.backlog().exported();
    }

    pub(crate) fn is_early_save_due(objects: &Objects) -> bool {
        objects.changed().is_early_save_due()
    }

    /// Saves the small, recently changed objects that load without code of a user, between two
    /// checkpoints. If the entry's first step `is_skipped`, this saving may be what has crashed the
    /// workers. The objects are then left to the next checkpoint.
    pub(crate) fn save_early(py: Python<'_>, objects: &Objects, is_skipped: bool) -> PyResult<()> {
        let recent = objects.changed().take_recent();
        if is_skipped {
            return Ok(());
        }
        for object in recent {
            // Leave out a resident object (above 1 MiB): a forked process may still be writing it
            // for the last checkpoint.
            if objects.cache().is_resident(&object.key) {
                continue;
            }
            let size_in_cache = objects.cache().size_of(&object);
            let old_bytes = object.size().bytes;
            if let Some(bytes) = save_data_only(py, objects, &object, EARLY_VALUES_MAX)? {
                objects.changed().remove(&object.key);
                objects.backlog().remove(size_in_cache);
                objects.backlog().add_record(old_bytes, bytes);
            }
        }
        Ok(())
    }

    /// Begins a checkpoint: saves all changed objects except the large ones (above 1 MiB, without
    /// sets or a `SortedDict`), which are left to a forked process. The replica is shown which
    /// object is being saved, so the cluster can agree to skip an object whose pickling hangs.
    pub(crate) fn begin(
        &mut self,
        py: Python<'_>,
        objects: &Objects,
        activity: &Activity,
        rules: Rules,
        clock_ms: u64,
    ) -> PyResult<Result<(), Unsaved>> {
        self.hung.retain(|hung| hung.still_applies(clock_ms));
        let start = Instant::now();
        let mut first_failure = Ok(());
        let mut resident = Vec::new();
        for object in objects.changed().take_all() {
            activity.begin_next_unmeasured(UnitKind::Saving, &object.key, "");
            if activity.verdict().is_some() {
                let version = object.version();
                let until_ms = clock_ms + HUNG_MS;
                self.hung.push(Hung { object: Arc::clone(&object), version, until_ms });
            }
            let object_start = Instant::now();
            let saved = self.save(py, objects, &object)?;
            let bytes = saved.as_ref().map_or_else(|_| object.size().bytes, |bytes| *bytes);
            activity.add_copy(UnitKind::Saving, &object.key, bytes, object_start.elapsed());
            activity.end_unit();
            if saved.is_err() {
                objects.changed().add(&object);
                objects.wait_indexes().update(py, &object)?;
                self.unsaved.push(Arc::clone(&object));
            }
            if first_failure.is_ok() {
                first_failure = saved.map(drop);
            }
            if objects.cache().is_resident(&object.key) {
                resident.push(object.key.clone());
            }
        }
        self.hung.retain(|hung| objects.changed().get(&hung.object.key).is_some());
        if first_failure.is_err() {
            // Mark the large objects as changed again right now. Only some replicas fork for a
            // failed checkpoint, and these replicas end it later, but all must have the same
            // changed objects.
            self.large.iter().for_each(|object| objects.changed().add(object));
        }
        save_class_records(py, objects, rules)?;
        objects.records().forget_fetched();
        objects.backlog().clear(start, resident);
        Ok(first_failure)
    }

    /// Whether the checkpoint has objects that a forked process must save.
    pub(crate) const fn has_large(&self) -> bool {
        !self.large.is_empty()
    }

    /// Saves the large objects. After this, the records have all changes of the checkpoint. If
    /// there are large objects, this runs in a forked process, so the worker does not see these
    /// writes. That is safe: large objects have records already, so no key is added.
    pub(crate) fn save_large(&mut self, py: Python<'_>, objects: &Objects) -> Result<(), Unsaved> {
        let mut first_failure = Ok(());
        for object in &self.large {
            let unsaved = match large_record(py, objects, object) {
                Ok(Some(record)) => {
                    write(objects, object, Some(record));
                    continue;
                }
                Ok(None) => Unsaved::NoLongerLarge,
                Err(error) => failure(py, objects, object, &error),
            };
            first_failure = first_failure.and(Err(unsaved));
            self.unsaved.push(Arc::clone(object));
        }
        if self.has_large() {
            // Free the memory of the copies that were loaded to check the pickles. The replica is
            // about to need memory to receive the records.
            concoord_os::release_free_memory();
        }
        first_failure
    }

    /// Runs `code` while each object that could not be saved has an empty record, its
    /// *placeholder*. This lets the replicas compare all other objects of an incomplete checkpoint.
    pub(crate) fn with_placeholders<T>(&self, objects: &Objects, code: impl FnOnce() -> T) -> T {
        let records = objects.records();
        let savepoint = records.begin_savepoint();
        for object in &self.unsaved {
            let Key { class, name } = &object.key;
            records.change(class, keys::object(name), object.version(), Some(Bytes::new()));
        }
        let result = code();
        records.undo_to(savepoint);
        records.end_savepoint();
        result
    }

    /// Ends the checkpoint. If `unsaved` says that it is incomplete, its changes are kept for the
    /// next checkpoint.
    pub(crate) fn end(&mut self, objects: &Objects, unsaved: Option<&Unsaved>) {
        let large = std::mem::take(&mut self.large);
        self.unsaved.clear();
        let Some(unsaved) = unsaved else { return };
        objects.records().take_back();
        for object in large {
            if matches!(unsaved, Unsaved::NoLongerLarge) {
                object.unset_large();
            }
            objects.changed().add(&object);
        }
    }

    /// Saves an object, or leaves it to the forked process. Returns the size of its latest record.
    fn save(
        &mut self,
        py: Python<'_>,
        objects: &Objects,
        object: &Arc<Object>,
    ) -> PyResult<Result<usize, Unsaved>> {
        let key = &object.key;
        if object.size().is_large {
            self.large.push(Arc::clone(object));
        } else if let Some(bytes) = save_data_only(py, objects, object, VALUES_MAX)? {
            return Ok(Ok(bytes));
        } else if let Some(hung) = self.hung_in_class_of(key) {
            let reason = format!("pickling {} hangs: change or remove it", hung.described(py));
            return Ok(Err(Unsaved::Failed(reason)));
        } else {
            mappings::prepare_save(py, objects, object)?;
            let saved = round_trip_with_indexes(py, objects, object);
            match fatal_if_out_of_memory(py, object, saved)? {
                Ok(saved) => self.replace_by_copy(py, objects, object, saved)?,
                Err(error) => return Ok(Err(failure(py, objects, object, &error))),
            }
        }
        objects.types().add_unknown(&key.class);
        objects.wait_indexes().update(py, object)?;
        Ok(Ok(object.size().bytes))
    }

    fn hung_in_class_of(&self, key: &Key) -> Option<&Key> {
        let mut all = self.hung.iter().map(|hung| &hung.object.key);
        all.find(|hung| hung.class.number == key.class.number)
    }

    fn replace_by_copy(
        &mut self,
        py: Python<'_>,
        objects: &Objects,
        object: &Arc<Object>,
        RoundTrip { pickled, copy }: RoundTrip<'_>,
    ) -> PyResult<()> {
        let key = &object.key;
        let bytes = pickled.len();
        let is_large = bytes > RESIDENT_BYTES
            && !object.has_mappings()
            && !key.class.format.has_sets(py, &copy)?;
        if !is_large && bytes > PAUSE_BYTES && self.warned.insert(key.clone()) {
            objects.host().warn(py, &pause_warning(py, object))?;
        }
        object.set_contents(&copy)?;
        write(objects, object, Some(pickled.into_record(is_large)));
        object.set_size(RecordSize { bytes, is_large });
        objects.cache().drop_changed(key, bytes);
        objects.keep(py, object);
        if bytes > RELEASED_BYTES {
            concoord_os::release_free_memory();
        }
        Ok(())
    }
}

/// Whether this record is a [placeholder](Saver::with_placeholders): the empty record of an object
/// that could not be saved.
pub(super) const fn is_placeholder(record: &[u8]) -> bool {
    record.is_empty()
}

/// Pickles an object and loads it again. If the loaded copy has other index keys than the object,
/// this updates the index entries to match the copy.
fn round_trip_with_indexes<'py>(
    py: Python<'py>,
    objects: &Objects,
    object: &Object,
) -> PyResult<RoundTrip<'py>> {
    let saved = round_trip(py, objects, object)?;
    let copy = saved.copy.get().instance.bind(py);
    if index_entries::agree(objects, object, copy) {
        return Ok(saved);
    }
    index_entries::follow_copy(objects, object, copy)?;
    drop(saved);
    // Pickle the object again, because its record lists its index entries, which have just changed.
    round_trip(py, objects, object)
}

fn round_trip<'py>(
    py: Python<'py>,
    objects: &Objects,
    object: &Object,
) -> PyResult<RoundTrip<'py>> {
    let pickled = Pickled::of(py, object)?;
    if !pickled.is_sure_to_load(py, objects, object)? {
        return Ok(RoundTrip { copy: pickled.load(py, &object.key)?, pickled });
    }
    // The pickle is sure to load. So drop the old instance first, and let the copy reuse its
    // memory.
    object.set_instance(Some(py.None()));
    // Loading can now fail only for lack of memory. That error ends this worker, and the next
    // worker rebuilds the object from the store and the log.
    let copy = pickled.load(py, &object.key);
    let copy = copy.map_err(|error| PyMemoryError::new_err(describe(py, &error)))?;
    object.set_contents(&copy)?;
    Ok(RoundTrip { pickled, copy })
}

fn contents_of<'py>(py: Python<'py>, object: &Object) -> PyResult<Bound<'py, Contents>> {
    Ok(object.contents(py)?.expect("an absent object counts as data-only"))
}

/// Saves an object without loading it again, and returns the size of its record. This works if the
/// object was removed, or if it is small and data-only (it loads without code of a user), with at
/// most `values_max` values. Returns `None` for any other object.
fn save_data_only(
    py: Python<'_>,
    objects: &Objects,
    object: &Object,
    values_max: usize,
) -> PyResult<Option<usize>> {
    if object.is_unloadable() {
        // An object that can't be loaded can't have changed either, so its record stays as it is.
        return Ok(Some(0));
    }
    let old_bytes = object.size().bytes;
    let mut record = None;
    if object.exists() {
        if old_bytes > RESIDENT_BYTES {
            return Ok(None);
        }
        record = data_only_record(py, objects, object, values_max)?;
        if record.is_none() {
            return Ok(None);
        }
    } else {
        // The object does not exist, but a failed constructor may have created `SortedDict`s for
        // it.
        mappings::drop_all(objects, object);
    }
    let bytes = record.as_ref().map_or(0, Bytes::len);
    if bytes > 0 || old_bytes > 0 {
        write(objects, object, record);
    }
    objects.wait_indexes().update(py, object)?;
    objects.cache().drop_changed(&object.key, bytes.max(old_bytes));
    objects.collect_garbage(py);
    Ok(Some(bytes))
}

/// Pickles an object, and adds the types in it to its class's list of stored types. Returns `None`
/// unless the object is small and data-only (it loads without code of a user).
fn data_only_record(
    py: Python<'_>,
    objects: &Objects,
    object: &Object,
    values_max: usize,
) -> PyResult<Option<Bytes>> {
    let parts = data_only_parts(py, objects, object, values_max);
    let Ok(Some(parts)) = fatal_if_out_of_memory(py, object, parts)? else { return Ok(None) };
    mappings::prepare_save(py, objects, object)?;
    let contents = object.contents(py)?.expect("it has an instance");
    let pickled = object_records::dump(&contents, objects.plain(), &object.key);
    let Ok(pickled) = fatal_if_out_of_memory(py, object, pickled)? else { return Ok(None) };
    if pickled.len() > RESIDENT_BYTES {
        return Ok(None);
    }
    let timers = object.ask(py, |waits| waits.signatures(py))?;
    objects.types().add(&object.key.class, &parts, &timers);
    Ok(Some(pickled))
}

/// Lists the containers and instances in an object, including its parked calls, timers and locks.
/// Returns `None` unless all of them are data-only (they load without code of a user), with at most
/// `values_max` values in total.
fn data_only_parts(
    py: Python<'_>,
    objects: &Objects,
    object: &Object,
    values_max: usize,
) -> PyResult<Option<Parts>> {
    let waits = object.waits(py).map(|waits| waits.state(py)).transpose()?;
    let roots = object.instance(py).into_iter().chain(waits).map(Bound::unbind);
    objects.take_apart(py, roots, Wanted::DataOnly { values_max })
}

/// Pickles an object that was large at its last save, and returns its record. Returns `None` if the
/// object no longer counts as large: see [`Unsaved::NoLongerLarge`].
fn large_record(py: Python<'_>, objects: &Objects, object: &Object) -> PyResult<Option<Bytes>> {
    let pickled = Pickled::of(py, object)?;
    let copy = if pickled.is_sure_to_load(py, objects, object)? {
        contents_of(py, object)?
    } else {
        pickled.load(py, &object.key)?
    };
    if pickled.len() <= STILL_LARGE_BYTES
        || object.key.class.format.has_sets(py, &copy)?
        || !index_entries::agree(objects, object, copy.get().instance.bind(py))
    {
        return Ok(None);
    }
    Ok(Some(pickled.into_record(true)))
}

/// Writes two records for each class: its header, and the list of the types that its records
/// contain.
pub(super) fn save_class_records(py: Python<'_>, objects: &Objects, rules: Rules) -> PyResult<()> {
    let records = objects.records();
    for class in &objects.classes().as_loaded {
        objects.headers().save(py, objects.host(), class, records)?;
        if objects.headers().count(class) == 0 {
            objects.types().clear(class, records);
        } else if rules.lists_types {
            objects.types().save(class, records);
        } else {
            objects.types().leave_unsaved(class);
        }
    }
    Ok(())
}

/// Estimates by how many bytes the recently changed objects have grown in total, by measuring one
/// of them. Methods can create large texts so quickly that a thousand such objects would fill a
/// disk before the next save measures any.
fn estimate_growth(py: Python<'_>, objects: &Objects) -> Option<usize> {
    let sample = objects.changed().take_sample()?;
    let root = sample.object.instance(py).map(Bound::unbind);
    let Ok(Some(parts)) = objects.take_apart(py, root, Wanted::Sample) else { return None };
    let stored = sample.object.size();
    // A forked process saves a large object, so the worker does not know the size of its latest
    // record, and can't compute the growth.
    if stored.is_large {
        return None;
    }
    Some(sample.stands_for * parts.text_bytes(py).saturating_sub(stored.bytes))
}

fn write(objects: &Objects, object: &Object, record: Option<Bytes>) {
    let Key { class, name } = &object.key;
    // The shadow describes the record that this one replaces.
    drop(object.with_tracking(std::mem::take));
    objects.records().set(class, keys::object(name), object.version(), record);
}

fn pause_warning(py: Python<'_>, object: &Object) -> String {
    let has_mappings = object.has_mappings();
    let part = if has_mappings { "SortedDict" } else { "set" };
    let advice = if has_mappings {
        "move its other data into a SortedDict"
    } else {
        "use a dict in place of the set"
    };
    format!(
        "{} has more than {} MiB and contains a {part}, so hosted calls wait whenever it is saved: \
         {advice}, or split the object",
        object.key.described(py),
        PAUSE_BYTES >> 20
    )
}

/// Turns a `MemoryError` in `result` into the outer error, which ends this worker. It must not
/// count as a failure of the object, because other replicas may have enough memory to save the
/// object.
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

/// Names the attribute that has made the saving of an object fail with `error`, if possible.
pub(super) fn unpicklable_attribute(
    py: Python<'_>,
    objects: &Objects,
    object: &Object,
    error: &PyErr,
) -> Option<String> {
    let key = &object.key;
    objects.frames().isolate(key, || {
        // Don't search for the attribute that is too deeply nested. Each attempt to pickle it would
        // take as long as the failed one.
        if error.is_instance_of::<PyRecursionError>(py) {
            return None;
        }
        let contents = object.contents(py).ok()??;
        key.class.format.unpicklable_attribute(py, &key.name, &contents).ok()?
    })
}

fn failure(py: Python<'_>, objects: &Objects, object: &Object, error: &PyErr) -> Unsaved {
    let key = &object.key;
    let attribute = unpicklable_attribute(py, objects, object, error);
    let place = attribute.as_ref().map(|it| format!(" (in {it})")).unwrap_or_default();
    let reason = describe(py, error);
    let mut text = format!("{} can't be pickled: {reason}{place}", key.described(py));
    let instance = object.instance(py);
    if objects.rules().has_edits
        && let Ok(advice) = objects.host().advise_edit(
            py,
            &key.class.name,
            &key.name,
            instance,
            attribute.as_deref(),
        )
        && !advice.is_empty()
    {
        text = format!("{text}. {advice}");
    }
    Unsaved::Failed(text)
}
