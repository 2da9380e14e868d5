//! The records as a worker sees them: the store, under the changes that it lacks, with a cache.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use bytes::Bytes;
use concoord_os::PolledSocket;
use concoord_protocol::message::CacheLimit;
use concoord_store::remote::Remote;
use concoord_store::{KeyRange, Overlay, Replaced, Source, Versioned};
use foldhash::HashMap;

use super::record_cache::RecordCache;
use crate::driver::classes::Class;

/// The store of the replica. `LocalObjects` has none, so all its records are changes.
pub(crate) struct Store(Option<Remote<PolledSocket>>);

impl Source for Store {
    fn get(&mut self, table: &str, keys: &[Bytes]) -> io::Result<Vec<Option<Versioned>>> {
        self.0.as_mut().map_or_else(|| Ok(vec![None; keys.len()]), |it| it.get(table, keys))
    }

    fn keys(&mut self, table: &str, range: &KeyRange, count: usize) -> io::Result<Vec<Bytes>> {
        self.0.as_mut().map_or_else(|| Ok(Vec::new()), |it| it.keys(table, range, count))
    }
}

pub(crate) struct Records {
    pub(crate) overlay: Overlay<Store>,
    pub(super) limit: CacheLimit,
    pub(super) cache: RecordCache,
    /// What was read ahead for the running request, by the number of the class and the key.
    fetched: HashMap<(usize, Bytes), Option<Versioned>>,
    /// How many savepoints are open, and the changes since the first of them.
    savepoints: usize,
    undo_log: Vec<(Arc<Class>, Bytes, Replaced)>,
}

impl Records {
    pub(crate) fn new(store: Option<UnixStream>, limit: CacheLimit) -> Self {
        let overlay = Overlay::new(Store(store.map(PolledSocket).map(Remote::new)));
        let (fetched, savepoints, undo_log) = Default::default();
        Self { overlay, limit, cache: RecordCache::new(limit), fetched, savepoints, undo_log }
    }

    /// Forgets all that is not in the store.
    pub(super) fn reset(&mut self) {
        self.overlay.reset();
        self.cache = RecordCache::new(self.limit);
        self.forget_fetched();
    }

    pub(crate) fn get(&mut self, class: &Class, key: Bytes) -> Option<Versioned> {
        if let Some(record) = self.cache.get(class.number, &key) {
            return Some(record);
        }
        let record = self.fetched.remove(&(class.number, key.clone())).unwrap_or_else(|| {
            or_exit(self.overlay.get(&class.name, std::slice::from_ref(&key))).pop().flatten()
        });
        self.cache.set(class.number, &key, record.as_ref());
        record
    }

    /// Reads records ahead, with one request.
    pub(super) fn fetch(&mut self, class: &Class, mut keys: Vec<Bytes>) {
        keys.retain(|key| !self.cache.has(class.number, key));
        let found = or_exit(self.overlay.get(&class.name, &keys));
        self.fetched.extend(keys.into_iter().map(|key| (class.number, key)).zip(found));
    }

    /// The same for records that may never be used: only the cache keeps them.
    pub(crate) fn fill_cache(&mut self, class: &Class, mut keys: Vec<Bytes>) {
        keys.retain(|key| !self.cache.has(class.number, key));
        if keys.len() > 1 {
            for (key, record) in keys.iter().zip(or_exit(self.overlay.get(&class.name, &keys))) {
                self.cache.set(class.number, key, record.as_ref());
            }
        }
    }

    pub(super) fn forget_fetched(&mut self) {
        self.fetched.clear();
    }

    /// Whether there is such a record. This does not read its value.
    pub(super) fn has(&mut self, class: &Class, key: &[u8]) -> bool {
        self.cache.has(class.number, key) || self.keys(&class.name, key, key, 1) == [key]
    }

    /// Returns the first keys with a prefix, from `start` on.
    pub(crate) fn keys(
        &mut self,
        table: &str,
        prefix: &[u8],
        start: &[u8],
        count: usize,
    ) -> Vec<Bytes> {
        self.keys_in(table, &KeyRange::with_prefix(prefix, start), count)
    }

    pub(crate) fn keys_in(&mut self, table: &str, range: &KeyRange, count: usize) -> Vec<Bytes> {
        or_exit(self.overlay.keys(table, range, count))
    }

    /// Returns records as the store has them.
    pub(crate) fn get_stored(&mut self, table: &str, keys: &[Bytes]) -> Vec<Option<Versioned>> {
        let mut found = Vec::new();
        while let Some(rest @ [_, ..]) = keys.get(found.len()..) {
            found.extend(or_exit(self.overlay.source().get(table, rest)));
        }
        found
    }

    pub(super) fn set(
        &mut self,
        class: &Class,
        key: Bytes,
        version: u64,
        value: Option<Bytes>,
    ) -> Replaced {
        let record = value.map(|value| Versioned { version, value });
        if !self.fetched.is_empty() {
            self.fetched.remove(&(class.number, key.clone()));
        }
        self.cache.set(class.number, &key, record.as_ref());
        self.overlay.set(&class.name, key, record)
    }

    /// The same, so that a savepoint can undo it.
    pub(super) fn change(
        &mut self,
        class: &Arc<Class>,
        key: Bytes,
        version: u64,
        value: Option<Bytes>,
    ) {
        let replaced = self.set(class, key.clone(), version, value);
        if self.savepoints > 0 {
            self.undo_log.push((Arc::clone(class), key, replaced));
        }
    }

    /// Returns the position to which the changes from now on can be undone.
    pub(crate) const fn begin_savepoint(&mut self) -> usize {
        self.savepoints += 1;
        self.undo_log.len()
    }

    pub(crate) fn end_savepoint(&mut self, undone_to: Option<usize>) {
        for (class, key, replaced) in
            self.undo_log.drain(undone_to.unwrap_or(self.undo_log.len())..).rev()
        {
            self.cache.set(class.number, &key, None);
            self.overlay.undo(&class.name, key, replaced);
        }
        self.savepoints -= 1;
        if self.savepoints == 0 {
            self.undo_log.clear();
        }
    }

    pub(super) fn stop_replica(&mut self, reason: String) -> ! {
        self.overlay.source().0.as_mut().expect("only a store has records to load").fail(reason);
        std::process::exit(1)
    }
}

/// Ends the process if the replica has gone. A failed read must never become the result of a call.
fn or_exit<T>(read: io::Result<T>) -> T {
    read.unwrap_or_else(|_| std::process::exit(1))
}
