//! The records as a worker sees them: the contents of the replica's store, overlaid with the
//! worker's changes that the store does not have yet. A cache saves requests to the store.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use bytes::Bytes;
use concoord_os::PolledSocket;
use concoord_pickle::patched;
use concoord_protocol::message::CacheLimit;
use concoord_store::remote::Remote;
use concoord_store::{KeyRange, NamedChanges, Overlay, Replaced, Skipped, Source, Versioned};
use foldhash::HashMap;
use postcard::ser_flavors::Flavor;

use super::condition_cache::{Condition, ConditionCache, Matches};
use super::keys;
use super::record_cache::{RecordCache, bytes_of};
use super::record_changes::{ChangeLog, Position, RecordChange, RecordWrite};
use crate::base::classes::Class;
use crate::pickling::pickles;
use crate::python::cells::Exclusive;

const PAGE_KEYS: usize = 4096;

/// The cached ranges of keys may take the cache's limit divided by this number. So may the cached
/// conditions of searches.
const KEYS_DIVISOR: usize = 8;

/// A step notes at most this many objects that it had to read with a separate request. That is
/// enough to learn what to read ahead.
const READ_ALONE_MAX: usize = 16;

/// The connection to the replica's store. `LocalObjects` has no store, so all its records stay in
/// the overlay of changes.
struct Store(Option<Remote<PolledSocket>>);

impl Source for Store {
    fn get(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<Option<Versioned>>> {
        match &mut self.0 {
            Some(remote) => remote.get(table, keys),
            None => Ok(vec![None; keys.len()]),
        }
    }

    fn keys(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Vec<Bytes>> {
        match &mut self.0 {
            Some(remote) => remote.keys(table, range, count),
            None => Ok(Vec::new()),
        }
    }

    fn has(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<bool>> {
        match &mut self.0 {
            Some(remote) => remote.has(table, keys),
            None => Ok(vec![false; keys.len()]),
        }
    }
}

pub(crate) struct Records(Exclusive<State>);

struct State {
    overlay: Overlay<Store>,
    limit: CacheLimit,
    cache: RecordCache,
    conditions: ConditionCache,
    /// The records that were read ahead for the running request. `None` means that the store has no
    /// such record.
    fetched: HashMap<RecordId, Option<Versioned>>,
    /// The objects that needed a separate request to the store, because they were neither cached
    /// nor read ahead.
    read_alone: Vec<RecordId>,
    /// The patches that the overlay does not have yet, with the versions that they lead to. Adding
    /// each one at once would copy its whole record.
    patches: HashMap<(String, Bytes), (u64, Vec<u8>)>,
    change_log: ChangeLog,
    /// How many savepoints are open.
    savepoints: usize,
    /// The changes of records since the outermost open savepoint began, with what each has
    /// replaced.
    undo_log: Vec<Change>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct RecordId {
    pub(super) class: usize,
    pub(super) key: Bytes,
}

struct Change {
    class: Arc<Class>,
    key: Bytes,
    replaced: Replaced,
    logged: Option<Position>,
}

impl Default for Records {
    /// Returns an empty set of records that is connected to no store.
    fn default() -> Self {
        Self(Exclusive::new(State::new(Store(None), CacheLimit::default())))
    }
}

impl Records {
    /// Connects to the replica's store through `socket`, and forgets all earlier records.
    pub(crate) fn connect(&self, socket: UnixStream, limit: CacheLimit) {
        let store =
            Store(Some(Remote::new(PolledSocket(socket)).reading_with(pickles::read_answer)));
        self.0.with(|state| *state = State::new(store, limit));
    }

    /// Discards the changes that the store does not have, and empties the caches.
    pub(crate) fn reset(&self) {
        self.0.with(|state| {
            state.overlay.reset();
            state.forget_cached();
        });
    }

    pub(super) fn cache_limit(&self) -> CacheLimit {
        self.0.with(|state| state.limit)
    }

    pub(super) fn cached_bytes(&self) -> usize {
        self.0.with(|state| {
            state.cache.bytes() + state.overlay.known_bytes() + state.conditions.bytes()
        })
    }

    pub(crate) fn get(&self, class: &Class, key: Bytes) -> Option<Versioned> {
        self.0.with(|state| {
            if let Some(record) = state.cache.get(class.number, &key) {
                return Some(record);
            }
            let id = RecordId { class: class.number, key };
            let record = state.fetched.remove(&id).unwrap_or_else(|| {
                if id.key.starts_with(keys::OBJECT) && state.read_alone.len() < READ_ALONE_MAX {
                    state.read_alone.push(id.clone());
                }
                let mut found = state.read(class, std::slice::from_ref(&id.key));
                found.pop().flatten()
            });
            state.cache.set(class.number, &id.key, record.as_ref());
            record
        })
    }

    /// Reads records ahead, with one request to the store. Each is kept until it is used, or until
    /// [`Records::forget_fetched`].
    pub(super) fn fetch(&self, class: &Class, mut keys: Vec<Bytes>) {
        self.0.with(|state| {
            keys.retain(|key| !state.cache.has(class.number, key));
            let found = state.read(class, &keys);
            for (key, record) in keys.into_iter().zip(found) {
                state.fetched.insert(RecordId { class: class.number, key }, record);
            }
        });
    }

    /// Returns the objects that needed a separate request to the store since this was last called,
    /// up to [`READ_ALONE_MAX`].
    pub(super) fn take_read_alone(&self) -> Vec<RecordId> {
        self.0.with(|state| std::mem::take(&mut state.read_alone))
    }

    pub(super) fn forget_fetched(&self) {
        self.0.with(|state| state.fetched.clear());
    }

    /// Reads records ahead that may never be used. They only go into the cache, which may evict
    /// them at any time.
    pub(crate) fn fill_cache(&self, class: &Class, mut keys: Vec<Bytes>) {
        self.0.with(|state| {
            keys.retain(|key| !state.cache.has(class.number, key));
            if keys.len() < 2 {
                return;
            }
            for (key, record) in keys.iter().zip(state.read(class, &keys)) {
                state.cache.set(class.number, key, record.as_ref());
            }
        });
    }

    /// Whether a record with this key exists. This does not read its value.
    pub(super) fn has(&self, class: &Class, key: &[u8]) -> bool {
        let is_cached = self.0.with(|state| state.cache.has(class.number, key));
        is_cached || self.keys(&class.name, key, key, 1) == [key]
    }

    /// Returns the first `count` keys that begin with `prefix` and are not less than `start`.
    pub(crate) fn keys(
        &self,
        table: &str,
        prefix: &[u8],
        start: &[u8],
        count: usize,
    ) -> Vec<Bytes> {
        self.keys_in(table, &KeyRange::with_prefix(prefix, start), count)
    }

    /// Returns all keys that begin with `prefix` and satisfy `is_wanted`. The keys are read one
    /// page at a time.
    pub(super) fn select_keys(
        &self,
        table: &str,
        prefix: &[u8],
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Vec<Bytes> {
        let mut selected = Vec::new();
        let mut start = Vec::new();
        loop {
            let page = self.keys(table, prefix, &start, PAGE_KEYS);
            let Some(last) = page.last() else { return selected };
            start = keys::after(last);
            selected.extend(page.into_iter().filter(|key| is_wanted(key)));
        }
    }

    pub(crate) fn keys_in(&self, table: &str, range: &KeyRange, count: usize) -> Vec<Bytes> {
        self.0.with(|state| or_exit(state.overlay.keys(table, range, count)))
    }

    /// Counts the first keys of a range, up to `count`: see [`Overlay::skip`].
    pub(crate) fn skip(&self, table: &str, range: &KeyRange, count: usize) -> Skipped {
        self.0.with(|state| or_exit(state.overlay.skip(table, range, count)))
    }

    /// Returns for each of these keys whether a record with that key exists. This takes at most one
    /// request to the store.
    pub(super) fn has_each(&self, table: &str, keys: &[Bytes]) -> Vec<bool> {
        self.0.with(|state| or_exit(state.overlay.has(table, keys)))
    }

    /// Returns the matches that were cached for a condition, unless its index has changed since.
    pub(super) fn cached_matches(&self, condition: &Condition) -> Option<Arc<Matches>> {
        self.0.with(|state| state.conditions.get(condition))
    }

    pub(super) fn cache_matches(&self, condition: Condition, matches: Arc<Matches>) {
        self.0.with(|state| state.conditions.add(condition, matches));
    }

    /// Reads records directly from the store, ignoring the worker's changes that the store does not
    /// have yet.
    pub(crate) fn get_stored(&self, table: &str, keys: &[Bytes]) -> Vec<Option<Versioned>> {
        self.0.with(|state| {
            let mut found = Vec::new();
            while let Some(rest @ [_, ..]) = keys.get(found.len()..) {
                found.extend(or_exit(state.overlay.source().get(table, rest)));
            }
            found
        })
    }

    /// Writes a record, or deletes it if `value` is `None`. Savepoints don't undo this change.
    pub(super) fn set(&self, class: &Arc<Class>, key: Bytes, version: u64, value: Option<Bytes>) {
        let record = value.map(|value| Versioned { version, value });
        self.0.with(|state| state.set(class, key, record));
    }

    /// Appends a patch to a record. Savepoints don't undo this change.
    pub(super) fn append(&self, class: &Arc<Class>, key: Bytes, version: u64, patch: Bytes) {
        self.0.with(|state| state.append(class, key, Versioned { version, value: patch }));
    }

    /// Runs a batch of steps, and returns the changes of records that it has made.
    pub(crate) fn collect_changes<T>(&self, batch: impl FnOnce() -> T) -> (T, Vec<RecordChange>) {
        self.0.with(|state| state.change_log.begin());
        let result = batch();
        (result, self.0.with(|state| state.change_log.end()))
    }

    /// Runs code, and then takes back all that it has done to the records.
    pub(crate) fn without_effect<T>(&self, code: impl FnOnce() -> T) -> T {
        self.apply_patches();
        self.hand_over(u64::MAX);
        let result = code();
        self.0.with(|state| {
            state.overlay.discard();
            state.overlay.take_back();
            state.forget_cached();
        });
        result
    }

    /// Makes the changes of a batch, as if that batch had run here.
    pub(crate) fn apply(&self, changes: Vec<RecordChange>) {
        self.0.with(|state| {
            for RecordChange { class, key, write } in changes {
                match write {
                    RecordWrite::Set(record) => drop(state.set(&class, key, record)),
                    RecordWrite::Append(patch) => state.append(&class, key, patch),
                }
            }
        });
    }

    /// Adds the appended patches to their records. Call this before a checkpoint.
    pub(crate) fn apply_patches(&self) {
        self.0.with(State::apply_patches);
    }

    /// Writes a record, or deletes it if `value` is `None`. An open savepoint can undo this change.
    pub(super) fn change(
        &self,
        class: &Arc<Class>,
        key: Bytes,
        version: u64,
        value: Option<Bytes>,
    ) {
        self.0.with(|state| {
            let record = value.map(|value| Versioned { version, value });
            let (replaced, logged) = state.set(class, key.clone(), record);
            if state.savepoints > 0 {
                state.undo_log.push(Change { class: Arc::clone(class), key, replaced, logged });
            }
        });
    }

    /// Starts to log the changes of records for a savepoint. Returns the position to pass to
    /// [`Records::undo_to`].
    pub(crate) fn begin_savepoint(&self) -> usize {
        self.0.with(|state| {
            state.savepoints += 1;
            state.undo_log.len()
        })
    }

    pub(crate) fn undo_to(&self, position: usize) {
        self.0.with(|state| {
            for Change { class, key, replaced, logged } in state.undo_log.drain(position..).rev() {
                if let Some(logged) = logged {
                    state.change_log.withdraw(logged);
                }
                state.cache.set(class.number, &key, None);
                state.conditions.invalidate(&class.name, &key);
                state.overlay.undo(&class.name, key, replaced);
            }
        });
    }

    pub(crate) fn end_savepoint(&self) {
        self.0.with(|state| {
            state.savepoints -= 1;
            if state.savepoints == 0 {
                state.undo_log.clear();
            }
        });
    }

    /// Serializes the changes that belong to no earlier checkpoint into `to`, one record at a time.
    /// Returns the number of bytes written.
    pub(crate) fn write_changes(&self, to: impl Write + Send) -> io::Result<usize> {
        self.0.with(|state| {
            let changes = state.overlay.changes();
            postcard::serialize_with_flavor(changes, Writer(to))
                .map_err(|_| io::ErrorKind::BrokenPipe)?;
            postcard::serialized_size(changes).map_err(io::Error::other)
        })
    }

    /// Returns the patch that undoes the worker's own changes, and applies the `wanted` changes
    /// instead: see [`Overlay::patch_to`].
    pub(crate) fn patch_to(&self, wanted: NamedChanges) -> NamedChanges {
        self.0.with(|state| or_exit(state.overlay.patch_to(wanted)))
    }

    /// Marks the present changes as belonging to the checkpoint with this number. They stay in
    /// memory until the store has that checkpoint.
    pub(crate) fn hand_over(&self, number: u64) {
        self.0.with(|state| state.overlay.hand_over(number));
    }

    /// Undoes [`Records::hand_over`] after a checkpoint has failed, so that the next checkpoint
    /// writes those changes again.
    pub(super) fn take_back(&self) {
        self.0.with(|state| state.overlay.take_back());
    }

    /// Notes that the store has committed the checkpoint with this number. The worker then forgets
    /// the changes up to that checkpoint.
    pub(crate) fn set_stored(&self, number: u64) {
        self.0.with(|state| state.overlay.stored(number));
    }

    pub(super) fn stop_replica(&self, reason: String) -> ! {
        self.0.with(|state| {
            let Store(remote) = state.overlay.source();
            remote.as_mut().expect("only a store has records to load").fail(reason);
        });
        std::process::exit(1)
    }
}

impl State {
    fn new(store: Store, limit: CacheLimit) -> Self {
        Self {
            overlay: Overlay::new(store).remembering(bytes_of(limit) / KEYS_DIVISOR),
            limit,
            cache: RecordCache::new(limit),
            conditions: ConditionCache::new(bytes_of(limit) / KEYS_DIVISOR),
            fetched: HashMap::default(),
            read_alone: Vec::new(),
            patches: HashMap::default(),
            change_log: ChangeLog::default(),
            savepoints: 0,
            undo_log: Vec::new(),
        }
    }

    fn read(&mut self, class: &Class, keys: &[Bytes]) -> Vec<Option<Versioned>> {
        if !self.patches.is_empty() {
            for key in keys {
                if let Some(patches) = self.patches.remove(&(class.name.clone(), key.clone())) {
                    self.apply_patch(&class.name, key.clone(), patches);
                }
            }
        }
        or_exit(self.overlay.get(&class.name, keys))
    }

    fn apply_patches(&mut self) {
        for ((table, key), patches) in std::mem::take(&mut self.patches) {
            self.apply_patch(&table, key, patches);
        }
    }

    fn apply_patch(&mut self, table: &str, key: Bytes, (version, patch): (u64, Vec<u8>)) {
        let old = or_exit(self.overlay.get(table, std::slice::from_ref(&key))).pop().flatten();
        let record = [&*old.expect("a patch follows its record").value, &patch].concat();
        // A replaced value then leaves the store as soon as it would from an ordinary pickle.
        let value = patched::compact(&record).expect("a shadow has written it").into();
        self.overlay.set(table, key, Some(Versioned { version, value }));
    }

    fn forget_cached(&mut self) {
        self.cache = RecordCache::new(self.limit);
        self.conditions.clear();
        self.fetched.clear();
        self.read_alone.clear();
        self.patches.clear();
    }

    fn append(&mut self, class: &Arc<Class>, key: Bytes, patch: Versioned) {
        self.cache.set(class.number, &key, None);
        self.fetched.remove(&RecordId { class: class.number, key: key.clone() });
        let pending = self.patches.entry((class.name.clone(), key.clone())).or_default();
        pending.0 = patch.version;
        pending.1.extend_from_slice(&patch.value);
        let write = RecordWrite::Append(patch);
        self.change_log.add(|| RecordChange { class: Arc::clone(class), key, write });
    }

    fn set(
        &mut self,
        class: &Arc<Class>,
        key: Bytes,
        record: Option<Versioned>,
    ) -> (Replaced, Option<Position>) {
        let logged = self.change_log.add(|| {
            let write = RecordWrite::Set(record.clone());
            RecordChange { class: Arc::clone(class), key: key.clone(), write }
        });
        if !self.patches.is_empty() {
            self.patches.remove(&(class.name.clone(), key.clone()));
        }
        if !self.fetched.is_empty() {
            self.fetched.remove(&RecordId { class: class.number, key: key.clone() });
        }
        self.cache.set(class.number, &key, record.as_ref());
        self.conditions.invalidate(&class.name, &key);
        (self.overlay.set(&class.name, key, record), logged)
    }
}

/// Ends the process if a read of the store has failed, which means that the replica has gone. The
/// error must never become the result of a call, since other replicas would have another result.
fn or_exit<T>(read: io::Result<T>) -> T {
    read.unwrap_or_else(|_| std::process::exit(1))
}

/// Lets postcard write to a stream, so that large changes are not copied.
struct Writer<W>(W);

impl<W: Write> Flavor for Writer<W> {
    type Output = ();
    type PushError = io::Error;
    type FinalizeError = io::Error;

    fn try_push(&mut self, byte: u8) -> io::Result<()> {
        self.0.write_all(&[byte])
    }

    fn try_extend(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    fn finalize(mut self) -> io::Result<()> {
        self.0.flush()
    }
}
