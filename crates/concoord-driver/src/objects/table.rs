//! Finds and loads objects, and owns the parts that keep them.
//!
//! If a record can't be loaded, the object is [unloadable](super::unloadable). Before cluster version 4,
//! the replica stops instead: another one may have the object in memory, and nothing would repair them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::message::MethodCall;
use foldhash::HashSet;
use pyo3::prelude::*;

use super::backlog::Backlog;
use super::changed::Changed;
use super::headers::Headers;
use super::instance_cache::InstanceCache;
use super::named_objects::NamedObjects;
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

/// Follows the pickle of a large object. A pickle itself ends with a dot.
pub(super) const LARGE: &[u8] = b"L";

/// Lower numbers are those of the timers of old cluster versions and of migrations. All stay below
/// 2^53, so that JavaScript can pass them on.
pub(crate) const FIRST_TIMER_NUMBER: u64 = 1 << 48;

/// The numbers grow at least this fast. So none is used twice, even if an upgrade removes a header.
const TIMER_NUMBERS_PER_ENTRY: u64 = 1024;

pub(crate) struct Objects {
    host: Host,
    classes: Classes,
    layouts: Layouts,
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
    /// Starts with the objects in the store.
    pub(crate) fn open(
        py: Python<'_>,
        host: Host,
        records: Arc<Records>,
        frames: Arc<Frames>,
        activity: Arc<Activity>,
    ) -> PyResult<Self> {
        records.reset();
        let classes = Classes::of(py, &host)?;
        let headers = Headers::load(py, &host, &classes, &records)?;
        Ok(Self {
            layouts: Layouts::default(),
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

    /// Forgets all that was loaded from the records, except the changed objects.
    pub(super) fn reload(&self, py: Python<'_>) -> PyResult<()> {
        self.headers.reload(py, &self.host, &self.classes, &self.records)?;
        self.wait_indexes.forget_loaded();
        self.cache.retain(|key| self.changed.get(key).is_some());
        Ok(())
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

    /// Returns the index of the running entry; 0 after a checkpoint.
    pub(crate) fn index(&self) -> u64 {
        self.changed.index()
    }

    pub(crate) fn begin_entry(&self, index: u64) {
        self.changed.begin_entry(index);
    }

    /// Returns a number that no timer or mapping has had. It is greater than `last`.
    pub(crate) fn unique_number(&self, class: &Class, last: u64) -> u64 {
        let of_entry = FIRST_TIMER_NUMBER + self.index() * TIMER_NUMBERS_PER_ENTRY;
        self.headers.next_number(class, of_entry.max(last))
    }

    /// Notes that the records of a class may have any types.
    pub(crate) fn forget_types(&self, class: &Arc<Class>) {
        self.types().add_unknown(class);
    }

    pub(crate) fn is_set_aside(&self, key: &Key) -> bool {
        self.headers.sweep(&key.class, |sweep| sweep.set_aside().failed_load(&key.name).is_some())
    }

    /// Takes values apart. Returns `None` if they are not of the wanted kind.
    pub(crate) fn take_apart(
        &self,
        py: Python<'_>,
        roots: impl IntoIterator<Item = Py<PyAny>>,
        wanted: Wanted,
    ) -> PyResult<Option<Parts>> {
        self.layouts.take_apart(py, &self.host, roots, wanted)
    }

    /// Reads the records that the next steps need, with one request for each class.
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

    /// Notes which arguments of a call have named the objects that it had to read by themselves.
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

    /// Returns an object or its absence, to read it.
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

    /// As [`Objects::find`], but raises the reason if the object can't be loaded.
    pub(crate) fn find_loaded(&self, py: Python<'_>, key: &Key) -> PyResult<Arc<Object>> {
        let object = self.find(py, key);
        object.check_loaded()?;
        Ok(object)
    }

    /// Returns an object or its absence, for a step that may change it.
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

    /// Lets the timers and the sweep reach an object again, if it is set aside.
    pub(super) fn take_back(&self, object: &Object) {
        let key = &object.key;
        if self.headers.sweep(&key.class, |sweep| sweep.take_back(&key.name)) {
            self.wait_indexes.take_back(object);
        }
    }

    /// Treats an object as unloadable until the next save, since loading it has ended workers. A
    /// changed object is in the memory of all workers, and stays as it is.
    pub(crate) fn give_up_loading(&self, py: Python<'_>, key: &Key) {
        if self.changed.get(key).is_none() && self.exists(key) {
            drop(self.cache.take(key));
            self.cache.drop_changed(key, 0);
            let reason = "that crashes the worker or exceeds its time limit";
            self.keep_changed_with(key, || Object::unloadable(py, key, reason));
        }
    }

    /// Returns an object or its absence, and keeps it until it is saved.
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

    /// Replaces the instance of a changed object. `None` removes it.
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
            // A new object gets no hook for the sessions that have ended before.
            object.set_sessions_seen(self.headers.sweep(class, |sweep| sweep.ended_count()));
        }
        object.set_migration(class.last_migration);
        object.set_instance(instance);
    }

    /// Takes over an object that has no record.
    pub(crate) fn adopt(&self, key: &Key, contents: &Bound<'_, Contents>) -> PyResult<Arc<Object>> {
        let object = self.keep_changed_with(key, || Object::absent(key.clone()));
        self.overwrite(&object, 0, contents)?;
        object.set_migration(key.class.last_migration);
        Ok(object)
    }

    /// Removes a changed object with its waits, without ending its parked calls.
    pub(crate) fn clear(&self, object: &Arc<Object>) {
        self.replace(object, None);
        object.set_waits(None);
        self.wait_indexes.invalidate(object);
    }

    /// Gives a changed object a version and contents from another table.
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

    /// Adds a record of an index or a mapping.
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

    /// Returns the first names with a prefix in a class, whose keys are not below `start`.
    pub(crate) fn names(
        &self,
        class: &Class,
        prefix: &str,
        start: &[u8],
        count: usize,
    ) -> Vec<String> {
        let mut changed = self.changed.of_class(class);
        changed.retain(|it| it.key.name.starts_with(prefix));
        changed.retain(|it| *keys::object(&it.key.name) >= *start);
        let removed = changed.iter().filter(|object| !object.exists()).count();
        let needed = count.saturating_add(removed);
        let stored = self.records.keys(&class.name, &keys::object(prefix), start, needed);
        let mut names: BTreeSet<_> = stored.iter().map(|key| keys::name(key)).collect();
        for object in &changed {
            if object.exists() {
                names.insert(&object.key.name);
            } else {
                names.remove(&*object.key.name);
            }
        }
        names.into_iter().take(count).map(Into::into).collect()
    }

    /// Keeps an unchanged object, and evicts others.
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

    fn in_memory(&self, key: &Key) -> Option<Arc<Object>> {
        self.changed.get(key).or_else(|| self.cache.get(key))
    }

    fn load(&self, py: Python<'_>, key: &Key) -> Arc<Object> {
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
            // Other replicas may have the object in memory, so this must not end the call.
            let reason = format!("{} can't be loaded: {}", key.described(py), describe(py, &error));
            self.records.stop_replica(reason);
        }
        let is_large = record.value.ends_with(LARGE);
        object.set_version(record.version);
        object.set_size(RecordSize { bytes: record.value.len(), is_large });
        object
    }
}
