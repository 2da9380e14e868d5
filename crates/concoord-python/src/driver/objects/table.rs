//! Finds and loads objects, and keeps the changed ones until they are saved.
//!
//! If a record can't be loaded, the replica stops: another one may have the object in memory, so an
//! exception would make them diverge.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::RandomState;
use indexmap::IndexMap;
use pyo3::prelude::*;

use super::backlog::Backlog;
use super::headers::Headers;
use super::instance_cache::InstanceCache;
use super::keys;
use super::records::Records;
use super::type_list::TypeList;
use super::wait_indexes::WaitIndexes;
use crate::driver::classes::{Class, Classes, Key};
use crate::driver::errors::{describe, exit_if_out_of_memory};
use crate::driver::exclusive::Exclusive;
use crate::driver::frames::{Frame, Frames, Mode};
use crate::driver::object::Object;
use crate::driver::parts::Layouts;
use crate::driver::python::{Contents, Host};
use crate::driver::units::Units;

/// Follows the pickle of a large object. A pickle itself ends with a dot.
pub(super) const LARGE: &[u8] = b"L";

/// Lower numbers are those of the timers of old cluster versions and of migrations. All stay below
/// 2^53, so that JavaScript can pass them on.
pub(crate) const FIRST_TIMER_NUMBER: u64 = 1 << 48;

/// The numbers grow at least so fast. So none is used twice, even if an upgrade removes a header.
const TIMER_NUMBERS_PER_ENTRY: u64 = 1024;

#[derive(Default)]
pub(super) struct Changed {
    pub(super) all: IndexMap<Key, Arc<Object>, RandomState>,
    /// Those that steps have changed since objects were last saved. All replicas have the same ones.
    pub(super) recent: Vec<Arc<Object>>,
    /// How many of those are in the estimate of the growth.
    pub(super) estimated: usize,
    /// How often a further entry has changed one of those.
    pub(super) reuses: usize,
    /// Whether the last save was an early one, and its objects had few reuses.
    pub(super) is_scattered: bool,
    /// The last entry before that save, and the running one, as this worker counts them.
    pub(super) saved_entry: u64,
    pub(super) entry: u64,
    /// The index of the running entry in the log.
    pub(super) index: u64,
}

pub(crate) struct Objects {
    pub(crate) host: Host,
    pub(crate) classes: Classes,
    pub(crate) layouts: Layouts,
    pub(crate) records: Arc<Exclusive<Records>>,
    pub(crate) units: Arc<Exclusive<Units>>,
    pub(crate) headers: Exclusive<Headers>,
    pub(crate) wait_indexes: WaitIndexes,
    pub(super) changed: Exclusive<Changed>,
    pub(super) cache: Exclusive<InstanceCache>,
    pub(super) backlog: Exclusive<Backlog>,
    /// By the numbers of the classes.
    types: Exclusive<Vec<TypeList>>,
    pub(crate) frames: Arc<Frames>,
}

impl Objects {
    /// Starts with the objects in the store.
    pub(crate) fn open(
        py: Python<'_>,
        host: Host,
        records: Arc<Exclusive<Records>>,
        units: Arc<Exclusive<Units>>,
        frames: Arc<Frames>,
    ) -> PyResult<Self> {
        records.lock().reset();
        let classes = Classes::of(py, &host)?;
        let headers = Exclusive::new(Headers::load(py, &host, &classes, &mut records.lock())?);
        let cache = Exclusive::new(InstanceCache::new(records.lock().limit));
        let wait_indexes = WaitIndexes::new(Arc::clone(&records));
        let types = classes
            .as_loaded
            .iter()
            .map(|it| TypeList::load(it, headers.lock().of(it).count > 0, &mut records.lock()));
        let types = Exclusive::new(types.collect());
        let (layouts, changed, backlog) = Default::default();
        Ok(Self {
            host,
            classes,
            layouts,
            records,
            units,
            headers,
            wait_indexes,
            changed,
            cache,
            backlog,
            types,
            frames,
        })
    }

    /// Returns the index of the running entry; 0 after a checkpoint.
    pub(crate) fn index(&self) -> u64 {
        self.changed.lock().index
    }

    pub(crate) fn begin_entry(&self, index: u64) {
        let mut changed = self.changed.lock();
        (changed.index, changed.entry) = (index, changed.entry + 1);
    }

    /// Returns a number that no timer or mapping has had. It is greater than `last`.
    pub(crate) fn unique_number(&self, class: &Class, last: u64) -> u64 {
        let least = FIRST_TIMER_NUMBER + self.index() * TIMER_NUMBERS_PER_ENTRY;
        let mut headers = self.headers.lock();
        let number = least.max(last).max(headers.last_number()) + 1;
        headers.of(class).last_number = number;
        number
    }

    /// Returns whether the log skips the present unit. If so, the blocks of that verdict apply.
    pub(crate) fn follow_verdict(&self) -> bool {
        let units = self.units.lock();
        units
            .verdict()
            .map(|it| self.headers.lock().set_blocks(&self.classes, &it.blocks))
            .is_some()
    }

    pub(crate) fn is_set_aside(&self, key: &Key) -> bool {
        self.headers.lock().unloaded(key).is_some()
    }

    fn in_memory(&self, key: &Key) -> Option<Arc<Object>> {
        self.changed.lock().all.get(key).cloned().or_else(|| self.cache.lock().get(key))
    }

    /// Reads the records that the next steps need, with one request for each class.
    pub(crate) fn fetch(&self, wanted: &[Key]) {
        let mut missing: Vec<_> = wanted
            .iter()
            .filter(|it| self.in_memory(it).is_none() && !self.is_set_aside(it))
            .collect();
        missing.sort_by_key(|key| key.class.number);
        let mut records = self.records.lock();
        records.forget_fetched();
        for of_class in missing.chunk_by(|one, other| one.class.number == other.class.number) {
            if let [first, _, ..] = of_class {
                records.fetch(
                    &first.class,
                    of_class.iter().map(|it| keys::object(&it.name)).collect(),
                );
            }
        }
    }

    /// Whether an object exists. This does not load it.
    pub(crate) fn exists(&self, key: &Key) -> bool {
        let is_stored = || self.records.lock().has(&key.class, &keys::object(&key.name));
        self.in_memory(key).map_or_else(is_stored, |object| object.exists())
    }

    /// Returns an object or its absence, to read it.
    pub(crate) fn find(&self, py: Python<'_>, key: &Key) -> Arc<Object> {
        self.in_memory(key).unwrap_or_else(|| {
            let object = self.load(py, key);
            if object.exists() {
                self.keep(py, &object);
            }
            object
        })
    }

    /// Returns an object or its absence, for a step that may change it.
    pub(crate) fn change(&self, py: Python<'_>, key: &Key) -> PyResult<Arc<Object>> {
        let object = self.keep_changed(py, key);
        if self.headers.lock().of(&key.class).take_back(&key.name) {
            self.wait_indexes.take_back(&object);
        }
        let (mut changed, mut fields) = (self.changed.lock(), object.fields.lock());
        if fields.entry != changed.entry {
            if fields.entry <= changed.saved_entry {
                changed.recent.push(Arc::clone(&object));
            } else {
                changed.reuses += 1;
            }
            (fields.entry, fields.version) = (changed.entry, changed.index);
            fields.last_old_timer =
                fields.waits.as_ref().map_or(Ok(0), |it| it.latest_number(py))?;
        }
        if fields.waits.is_some() {
            self.wait_indexes.invalidate(&object);
        }
        drop(fields);
        Ok(object)
    }

    /// Returns an object or its absence, and keeps it until it is saved.
    pub(crate) fn keep_changed(&self, py: Python<'_>, key: &Key) -> Arc<Object> {
        self.keep_changed_with(key, || self.load(py, key))
    }

    fn keep_changed_with(&self, key: &Key, load: impl FnOnce() -> Arc<Object>) -> Arc<Object> {
        if let Some(object) = self.changed.lock().all.get(key) {
            return Arc::clone(object);
        }
        let cached = self.cache.lock().take(key);
        let object = cached.unwrap_or_else(load);
        let (mut cache, mut backlog) = (self.cache.lock(), self.backlog.lock());
        if cache.keep_resident(&object) {
            let fields = object.fields.lock();
            backlog.add_resident(key, fields.size, fields.is_large);
        } else {
            backlog.add(cache.size_of(&object));
        }
        self.changed.lock().all.insert(key.clone(), Arc::clone(&object));
        object
    }

    /// Replaces the instance of a changed object. `None` removes it.
    pub(crate) fn replace(&self, object: &Object, instance: Option<Py<PyAny>>) {
        let (mut headers, mut fields) = (self.headers.lock(), object.fields.lock());
        let header = headers.of(&object.key.class);
        header.count += u64::from(instance.is_some());
        match fields.instance {
            Some(_) => header.count -= 1,
            None => fields.sessions_seen = header.ended,
        }
        fields.is_large &= instance.is_some();
        let old = std::mem::replace(&mut fields.instance, instance);
        // Its `__del__` may use the driver.
        drop((headers, fields, old));
    }

    /// Takes over an object that has no record.
    pub(crate) fn adopt(&self, py: Python<'_>, key: &Key, contents: Contents) -> Arc<Object> {
        let object = self.keep_changed_with(key, || Object::absent(key.clone()));
        self.overwrite(py, &object, Some((0, contents)));
        object
    }

    /// Gives a changed object a version and contents from another table. `None` removes it.
    pub(crate) fn overwrite(
        &self,
        py: Python<'_>,
        object: &Arc<Object>,
        new: Option<(u64, Contents)>,
    ) {
        self.replace(object, None);
        object.fields.lock().waits = None;
        if let Some((version, contents)) = new {
            self.replace(object, Some(contents.0.clone_ref(py)));
            object.set_contents(contents);
            let mut fields = object.fields.lock();
            fields.version = version;
            // This table has neither its entries nor its heads.
            fields.owned.keys.clear();
            fields.owned.mappings.values_mut().for_each(|mapping| mapping.head = None);
        }
        self.wait_indexes.invalidate(object);
    }

    /// Adds a record of an index or a mapping.
    pub(crate) fn add_record(&self, class: &Arc<Class>, key: Bytes, version: u64, value: Bytes) {
        self.backlog.lock().add_record(0, key.len() + value.len());
        self.records.lock().change(class, key, version, Some(value));
    }

    pub(crate) fn replace_record(
        &self,
        class: &Arc<Class>,
        key: Bytes,
        version: u64,
        value: Bytes,
    ) {
        self.backlog.lock().add_record(value.len(), value.len());
        self.records.lock().change(class, key, version, Some(value));
    }

    pub(crate) fn delete_record(&self, class: &Arc<Class>, key: Bytes) {
        self.backlog.lock().add_record(key.len(), 0);
        self.records.lock().change(class, key, 0, None);
    }

    pub(super) fn with_types(&self, class: &Class, change: impl FnOnce(&mut TypeList)) {
        change(self.types.lock().get_mut(class.number).expect("each class has a list"));
    }

    /// Returns the changed objects of a class.
    fn changed_of(&self, class: &Class) -> Vec<Arc<Object>> {
        let all = &self.changed.lock().all;
        all.values().filter(|it| it.key.class.number == class.number).cloned().collect()
    }

    /// Returns the first names with a prefix in a class, whose keys are not below `start`.
    pub(crate) fn names(
        &self,
        class: &Class,
        prefix: &str,
        start: &[u8],
        count: usize,
    ) -> Vec<String> {
        let mut changed = self.changed_of(class);
        changed
            .retain(|it| it.key.name.starts_with(prefix) && *keys::object(&it.key.name) >= *start);
        let needed = count.saturating_add(changed.iter().filter(|it| !it.exists()).count());
        let stored = self.records.lock().keys(&class.name, &keys::object(prefix), start, needed);
        let mut names: BTreeSet<_> = stored.iter().map(|key| keys::split::<0>(key).1).collect();
        for object in &changed {
            if object.exists() {
                names.insert(&object.key.name);
            } else {
                names.remove(&*object.key.name);
            }
        }
        names.into_iter().take(count).map(Into::into).collect()
    }

    fn load(&self, py: Python<'_>, key: &Key) -> Arc<Object> {
        let object = Object::absent(key.clone());
        let Some(record) = self.records.lock().get(&key.class, keys::object(&key.name)) else {
            return object;
        };
        let loaded = self.frames.run(Frame::new(key, Mode::Load), |_| {
            object.set_contents(key.class.format.load(py, &key.name, &record.value)?);
            WaitIndexes::note_stored(py, &object)
        });
        if let Err(error) = loaded {
            exit_if_out_of_memory(py, &error);
            // Other replicas may have the object in memory, so this must not end the call.
            let reason = format!("{} can't be loaded: {}", key.described(py), describe(py, &error));
            self.records.lock().stop_replica(reason);
        }
        let mut fields = object.fields.lock();
        (fields.version, fields.size) = (record.version, record.value.len());
        fields.is_large = record.value.ends_with(LARGE);
        drop(fields);
        object
    }

    /// Keeps an unchanged object, and evicts others.
    pub(super) fn keep(&self, py: Python<'_>, object: &Arc<Object>) {
        let record_bytes = self.records.lock().cache.bytes();
        self.frames.run(Frame::new(&object.key, Mode::Load), |_| {
            self.cache.lock().keep(object, record_bytes);
            self.collect_garbage(py);
        });
    }

    pub(super) fn collect_garbage(&self, py: Python<'_>) {
        if self.cache.lock().take_collection_due() {
            self.host.collect_garbage(py).unwrap_or_else(|error| error.display(py));
        }
    }
}
