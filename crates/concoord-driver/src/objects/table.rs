//! The table of objects. It finds and loads objects, and owns their caches, records and headers.
//!
//! If a record can't be loaded, its object is [unloadable](super::unloadable), and its calls raise
//! an error. Before cluster version 4, the replica stops instead. Another replica may still have
//! the object in memory and get other results, and those versions could not repair the difference.

use std::sync::Arc;

use bytes::Bytes;
use concoord_pickle::patched;
use concoord_protocol::message::MethodCall;
use concoord_store::KeyRange;
use foldhash::HashSet;
use pyo3::prelude::*;

use super::backlog::Backlog;
use super::changed::Changed;
use super::headers::Headers;
use super::instance_cache::InstanceCache;
use super::named_objects::NamedObjects;
use super::names::Names;
use super::records::{RecordId, Records};
use super::type_list::TypeLists;
use super::wait_indexes::WaitIndexes;
use super::{keys, object_records};
use crate::base::activity::Activity;
use crate::base::classes::{Class, Classes, Key};
use crate::base::frames::Frames;
use crate::base::object::{Object, RecordSize};
use crate::formats::contents::Contents;
use crate::pickling::parts::{Layouts, Parts, Wanted};
use crate::pickling::plain::Plain;
use crate::python::cells::Exclusive;
use crate::python::errors::{describe, exit_if_out_of_memory};
use crate::python::host::{Host, Rules};
use crate::shadow::Shapes;

/// The marker that follows the pickle in the record of a large object, which a forked process
/// saves. A pickle always ends with a dot, so the marker can't be mistaken for a part of it.
pub(super) const LARGE: &[u8] = b"L";

/// The lowest number that `Objects::unique_number` gives to a timer. Old cluster versions and
/// migrations use the numbers below it. All numbers stay below 2^53, so that JavaScript can
/// represent them exactly.
pub(crate) const FIRST_TIMER_NUMBER: u64 = 1 << 48;

/// Timer numbers grow by at least this much with each log entry. So no number is used twice, even
/// if an upgrade removes a class together with its record of the last number.
const TIMER_NUMBERS_PER_ENTRY: u64 = 1024;

pub(crate) struct Objects {
    host: Host,
    classes: Classes,
    layouts: Layouts,
    shapes: Shapes,
    frames: Arc<Frames>,
    activity: Arc<Activity>,
    records: Arc<Records>,
    headers: Headers,
    wait_indexes: WaitIndexes,
    changed: Changed,
    cache: InstanceCache,
    named: NamedObjects,
    backlog: Backlog,
    types: TypeLists,
    rules: Exclusive<Rules>,
}

impl Objects {
    /// Creates a table that has the objects in `records`, and none in memory.
    pub(crate) fn open(
        py: Python<'_>,
        host: Host,
        records: Arc<Records>,
        frames: Arc<Frames>,
        activity: Arc<Activity>,
    ) -> PyResult<Self> {
        let classes = Classes::of(py, &host)?;
        let headers = Headers::load(py, &host, &classes, &records)?;
        Ok(Self {
            layouts: Layouts::default(),
            shapes: Shapes::default(),
            wait_indexes: WaitIndexes::new(Arc::clone(&records)),
            changed: Changed::default(),
            cache: InstanceCache::new(records.cache_limit()),
            named: NamedObjects::default(),
            backlog: Backlog::default(),
            types: TypeLists::load(&classes.as_loaded, &headers, &records),
            rules: Exclusive::default(),
            host,
            classes,
            frames,
            activity,
            records,
            headers,
        })
    }

    /// Reads the headers again and empties the caches, after records were replaced by records from
    /// the leader or from an earlier worker (a patch). Changed objects stay in memory.
    pub(super) fn reload(&self, py: Python<'_>) -> PyResult<()> {
        self.headers.reload(py, &self.host, &self.classes, &self.records)?;
        self.wait_indexes.forget_loaded();
        self.cache.retain(|key| self.changed.get(key).is_some());
        Ok(())
    }

    /// Returns what outlives the table: its records, and the mark that the replica watches.
    pub(crate) fn surroundings(&self) -> (Arc<Records>, Arc<Activity>) {
        (Arc::clone(&self.records), Arc::clone(&self.activity))
    }

    pub(crate) const fn host(&self) -> &Host {
        &self.host
    }

    pub(crate) fn rules(&self) -> Rules {
        self.rules.with(|rules| *rules)
    }

    pub(crate) fn set_rules(&self, new: Rules) {
        self.rules.with(|rules| *rules = new);
    }

    pub(crate) const fn classes(&self) -> &Classes {
        &self.classes
    }

    pub(crate) const fn layouts(&self) -> &Layouts {
        &self.layouts
    }

    pub(super) const fn shapes(&self) -> &Shapes {
        &self.shapes
    }

    pub(crate) const fn plain(&self) -> Plain<'_> {
        Plain { layouts: &self.layouts, host: &self.host }
    }

    pub(crate) const fn named(&self) -> &NamedObjects {
        &self.named
    }

    pub(crate) fn frames(&self) -> &Frames {
        &self.frames
    }

    pub(crate) fn records(&self) -> &Records {
        &self.records
    }

    pub(crate) const fn headers(&self) -> &Headers {
        &self.headers
    }

    pub(crate) const fn wait_indexes(&self) -> &WaitIndexes {
        &self.wait_indexes
    }

    pub(super) const fn changed(&self) -> &Changed {
        &self.changed
    }

    pub(super) const fn cache(&self) -> &InstanceCache {
        &self.cache
    }

    pub(super) const fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    pub(super) const fn types(&self) -> &TypeLists {
        &self.types
    }

    /// Returns the log index of the running entry. After a checkpoint, it is 0 until the next entry
    /// begins.
    pub(crate) fn index(&self) -> u64 {
        self.changed.index()
    }

    pub(crate) fn begin_entry(&self, index: u64) {
        self.changed.begin_entry(index);
    }

    /// Issues a number for a timer or a `SortedDict`. The number was never used before, and is
    /// greater than `last`.
    pub(crate) fn unique_number(&self, class: &Class, last: u64) -> u64 {
        let floor = last.max(FIRST_TIMER_NUMBER + self.index() * TIMER_NUMBERS_PER_ENTRY);
        let number = if self.rules().isolates_timers {
            // With n classes, each class owns every nth number. So the numbers of a class don't
            // depend on how many numbers the other classes have taken.
            let classes = &self.classes().by_name;
            let count = classes.len() as u64;
            let place = classes.partition_point(|other| other.name < class.name) as u64;
            let floor = floor.max(self.headers.last_number(class));
            (floor / count + 1) * count + place
        } else {
            floor.max(self.headers.highest_number()) + 1
        };
        self.headers.set_last_number(class, number);
        number
    }

    /// Marks the list of the types in a class's records as unknown. The next upgrade must then read
    /// the records.
    pub(crate) fn forget_types(&self, class: &Arc<Class>) {
        self.types().add_unknown(class);
    }

    pub(crate) fn is_set_aside(&self, key: &Key) -> bool {
        self.headers.sweep(&key.class, |sweep| sweep.set_aside().failed_load(&key.name).is_some())
    }

    /// Lists the containers and instances that can be reached from `roots`. Returns `None` if they
    /// are not what `wanted` asks for.
    pub(crate) fn take_apart(
        &self,
        py: Python<'_>,
        roots: impl IntoIterator<Item = Py<PyAny>>,
        wanted: Wanted,
    ) -> PyResult<Option<Parts>> {
        self.layouts.take_apart(py, &self.host, roots, wanted)
    }

    /// Reads ahead the records of those `wanted` objects that are not in memory, with one request
    /// to the store for each class.
    pub(crate) fn fetch(&self, wanted: &[Key]) {
        let is_missing = |key: &&Key| self.in_memory(key).is_none() && !self.is_set_aside(key);
        let mut missing: Vec<_> = wanted.iter().filter(is_missing).collect();
        let mut seen = HashSet::default();
        missing.retain(|key| seen.insert(*key));
        missing.sort_by_key(|key| key.class.number);
        self.records.forget_fetched();
        for of_class in missing.chunk_by(|one, other| one.class.number == other.class.number) {
            if let [first, _, ..] = of_class {
                let record_keys = of_class.iter().map(|key| keys::object(&key.name));
                self.records.fetch(&first.class, record_keys.collect());
            }
        }
    }

    /// Call this after a call has ended. If the call had to read other objects from the store one
    /// by one, this remembers which of its arguments named them. Later calls can then read such
    /// objects ahead.
    pub(crate) fn learn_names(&self, call: Option<&MethodCall>) {
        let read_alone = self.records.take_read_alone();
        if read_alone.is_empty() {
            return;
        }
        let Some(call) = call else { return };
        let key_of = |RecordId { class, key }: &RecordId| {
            Some(Key::new(self.classes.as_loaded.get(*class)?, keys::name(key)))
        };
        let is_other =
            |key: &Key| *key.name != call.object.name || key.class.name != call.object.class;
        let others: Vec<_> = read_alone.iter().filter_map(key_of).filter(is_other).collect();
        if !others.is_empty() {
            self.named.learn(call, &others);
        }
    }

    /// Whether an object exists. This does not load it.
    pub(crate) fn exists(&self, key: &Key) -> bool {
        match self.in_memory(key) {
            Some(object) => object.exists(),
            None => self.records.has(&key.class, &keys::object(&key.name)),
        }
    }

    /// Returns an object for reading, and loads it if necessary. If the object does not exist, the
    /// result has no instance.
    pub(crate) fn find(&self, py: Python<'_>, key: &Key) -> Arc<Object> {
        if let Some(object) = self.in_memory(key) {
            return object;
        }
        let object = self.load(py, key);
        if object.exists() && !object.is_unloadable() {
            self.keep(py, &object);
        }
        object
    }

    /// As [`Objects::find`], but fails if the object's record can't be loaded.
    pub(crate) fn find_loaded(&self, py: Python<'_>, key: &Key) -> PyResult<Arc<Object>> {
        let object = self.find(py, key);
        object.check_loaded()?;
        Ok(object)
    }

    /// Returns an object that the running step may change, and marks it as changed. If the object
    /// does not exist, the result has no instance.
    pub(crate) fn change(&self, py: Python<'_>, key: &Key) -> PyResult<Arc<Object>> {
        let object = self.keep_changed(py, key);
        if !object.is_unloadable() {
            self.take_back(&object);
        }
        if self.changed.note_change(&object) {
            object.set_last_old_timer(object.ask(py, |waits| waits.latest_number(py))?);
        }
        if object.has_waits() {
            self.wait_indexes.invalidate(&object);
        }
        Ok(object)
    }

    /// If the object was set aside because it failed to load, includes it in timers and in the
    /// cleanup for ended sessions again.
    pub(super) fn take_back(&self, object: &Object) {
        let key = &object.key;
        if self.headers.sweep(&key.class, |sweep| sweep.take_back(&key.name)) {
            self.wait_indexes.take_back(object);
        }
    }

    /// Treats an object as unloadable until the next save, because loading it has crashed workers
    /// or has hung. A changed object is left as it is: all workers have it in memory, and need not
    /// load it.
    pub(crate) fn give_up_loading(&self, py: Python<'_>, key: &Key) {
        if self.changed.get(key).is_none() && self.exists(key) {
            drop(self.cache.take(key));
            self.cache.drop_changed(key, 0);
            let reason = "that crashes the worker or exceeds its time limit";
            self.keep_changed_with(key, || Object::unloadable(py, key, reason));
        }
    }

    /// Returns an object, and keeps it in memory until it is saved. If the object does not exist,
    /// the result has no instance.
    pub(crate) fn keep_changed(&self, py: Python<'_>, key: &Key) -> Arc<Object> {
        self.keep_changed_with(key, || self.load(py, key))
    }

    fn keep_changed_with(&self, key: &Key, load: impl FnOnce() -> Arc<Object>) -> Arc<Object> {
        if let Some(object) = self.changed.get(key) {
            return object;
        }
        let object = self.cache.take(key).unwrap_or_else(load);
        if self.cache.keep_resident(&object) {
            self.backlog.add_resident(key, object.size());
        } else {
            self.backlog.add(self.cache.size_of(&object));
        }
        self.changed.add(&object);
        object
    }

    /// Replaces the instance of a changed object, and updates the number of objects in its class.
    /// `None` removes the object.
    pub(crate) fn replace(&self, object: &Object, instance: Option<Py<PyAny>>) {
        let class = &object.key.class;
        if instance.is_some() {
            self.headers.count_added(class);
        } else {
            object.unset_large();
        }
        if object.exists() {
            self.headers.count_removed(class);
        } else {
            // A new object gets no call of `__concoord_lost__` for the sessions that ended before
            // it existed.
            object.set_sessions_seen(self.headers.sweep(class, |sweep| sweep.ended_count()));
        }
        object.set_migration(class.last_migration);
        object.set_instance(instance);
    }

    /// Adds an object that so far exists only in Python's memory, and has no record.
    pub(crate) fn adopt(&self, key: &Key, contents: &Bound<'_, Contents>) -> PyResult<Arc<Object>> {
        let object = self.keep_changed_with(key, || Object::absent(key.clone()));
        self.overwrite(&object, 0, contents)?;
        object.set_migration(key.class.last_migration);
        Ok(object)
    }

    /// Removes a changed object together with its timers, locks and parked calls. The parked calls
    /// get no answer.
    pub(crate) fn clear(&self, object: &Arc<Object>) {
        self.replace(object, None);
        object.set_waits(None);
        self.wait_indexes.invalidate(object);
    }

    /// Replaces the version and the whole contents of a changed object. The contents come from
    /// outside of this table, for example from a migration.
    pub(crate) fn overwrite(
        &self,
        object: &Arc<Object>,
        version: u64,
        contents: &Bound<'_, Contents>,
    ) -> PyResult<()> {
        self.clear(object);
        object.set_contents(contents)?;
        self.headers.count_added(&object.key.class);
        object.set_version(version);
        object.with_extra_records(|extra| extra.change_table());
        Ok(())
    }

    /// Writes a new record for an index entry or for a part of a `SortedDict`. An open savepoint
    /// can undo this.
    pub(crate) fn add_record(&self, class: &Arc<Class>, key: Bytes, version: u64, value: Bytes) {
        self.backlog.add_record(0, key.len() + value.len());
        self.records.change(class, key, version, Some(value));
    }

    pub(crate) fn replace_record(
        &self,
        class: &Arc<Class>,
        key: Bytes,
        version: u64,
        value: Bytes,
    ) {
        self.backlog.add_record(value.len(), value.len());
        self.records.change(class, key, version, Some(value));
    }

    pub(crate) fn delete_record(&self, class: &Arc<Class>, key: Bytes) {
        self.backlog.add_record(key.len(), 0);
        self.records.change(class, key, 0, None);
    }

    /// Returns the first `count` names of objects of `class` that begin with `prefix`. The listing
    /// starts at the record key `start`, and takes unsaved creations and removals into account.
    pub(crate) fn names(
        &self,
        class: &Class,
        prefix: &str,
        start: &[u8],
        count: usize,
    ) -> Vec<String> {
        self.names_in(class, KeyRange::with_prefix(&keys::object(prefix), start)).take(count)
    }

    /// Begins to list the objects of `class` whose record keys are in `range`.
    pub(crate) fn names_in<'a>(&'a self, class: &'a Class, range: KeyRange) -> Names<'a> {
        Names::new(&self.records, &self.changed, class, range)
    }

    /// Returns for each name whether `class` has such an object. This loads no object, and takes at
    /// most one request to the store.
    pub(crate) fn exist(&self, class: &Arc<Class>, names: &[String]) -> Vec<bool> {
        let record_keys = Vec::from_iter(names.iter().map(|name| keys::object(name)));
        let have_records = self.records.has_each(&class.name, &record_keys);
        let exists = |(name, has_record): (&String, bool)| {
            self.changed.get(&Key::new(class, name)).map_or(has_record, |object| object.exists())
        };
        names.iter().zip(have_records).map(exists).collect()
    }

    /// Passes the first of the `wanted` objects to `read`: at least one, and no further ones once
    /// their records take `bytes_max`. Fails if one of them can't be loaded.
    ///
    /// An object that must be loaded enters the cache only if there is room. So a scan of a whole
    /// class does not replace the objects that other calls use. `read` runs in an isolated frame,
    /// because dropping the other instances may run code of a user.
    pub(crate) fn peek<T>(
        &self,
        py: Python<'_>,
        wanted: &[Key],
        bytes_max: usize,
        read: impl FnOnce(&[Arc<Object>]) -> PyResult<T>,
    ) -> PyResult<T> {
        let Some(first) = wanted.first() else { return read(&[]) };
        self.frames.isolate(first, || {
            self.collect_garbage(py);
            self.fetch(wanted);
            let mut objects = Vec::with_capacity(wanted.len());
            let mut bytes = 0;
            for key in wanted {
                let object = self.in_memory(key).unwrap_or_else(|| {
                    let loaded = self.load(py, key);
                    if loaded.exists() && !loaded.is_unloadable() {
                        self.cache.keep_if_room(&loaded, self.records.cached_bytes());
                    }
                    loaded
                });
                object.check_loaded()?;
                bytes += object.size().bytes;
                objects.push(object);
                if bytes >= bytes_max {
                    break;
                }
            }
            read(&objects)
        })
    }

    /// Adds an unchanged object to the cache, and evicts other objects to make room.
    pub(super) fn keep(&self, py: Python<'_>, object: &Arc<Object>) {
        let record_bytes = self.records.cached_bytes();
        self.frames.isolate(&object.key, || {
            self.cache.keep(object, record_bytes);
            self.collect_garbage(py);
        });
    }

    pub(super) fn collect_garbage(&self, py: Python<'_>) {
        if self.cache.take_collection_due()
            && let Err(error) = self.host.collect_garbage(py)
        {
            error.display(py);
        }
    }

    pub(super) fn in_memory(&self, key: &Key) -> Option<Arc<Object>> {
        self.changed.get(key).or_else(|| self.cache.get(key))
    }

    pub(super) fn load(&self, py: Python<'_>, key: &Key) -> Arc<Object> {
        let object = Object::absent(key.clone());
        let Some(record) = self.records.get(&key.class, keys::object(&key.name)) else {
            return object;
        };
        let load = || {
            object.set_contents(&object_records::load(py, self.plain(), key, &record.value)?)?;
            WaitIndexes::note_stored(py, &object)
        };
        let loaded = self.activity.while_loading(|| self.frames.isolate(key, load));
        if let Err(error) = loaded {
            exit_if_out_of_memory(py, &error);
            if self.rules().contains_load_failures {
                return Object::unloadable(py, key, &describe(py, &error));
            }
            // Stop the replica instead of failing the call. Other replicas may have the object in
            // memory, and the call would succeed there.
            let reason = format!("{} can't be loaded: {}", key.described(py), describe(py, &error));
            self.records.stop_replica(reason);
        }
        let is_large = record.value.ends_with(LARGE) && !patched::is_patched(&record.value);
        object.set_version(record.version);
        object.set_size(RecordSize { bytes: record.value.len(), is_large });
        object
    }
}
