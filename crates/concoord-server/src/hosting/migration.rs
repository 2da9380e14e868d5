//! Migrates the stored objects to new code, a page at a time, while the old code may still run.
//!
//! ```text
//! table ─▶ old worker ─ pickles with the names of fields ─▶ new worker ─ records ─▶ draft
//! ```
//!
//! The migration of an object or an item depends only on its record. So the table may change meanwhile:
//! each one that a checkpoint writes is migrated again.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use concoord_protocol::code::{Migration, UpgradeError};
use concoord_protocol::item_key::{ITEM_KEY, ItemKey};
use concoord_protocol::message::{ExportPage, OBJECT_KEY};
use concoord_protocol::version::Version;
use concoord_store::{Follower, Store, StoreError, Table, Tables};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::hosting::record_service::WorkerTables;
use crate::hosting::worker::{LoadError, MigratedProcess, Worker};
use crate::node::config::WorkerSpec;
use crate::storage::SharedStore;

/// A page of objects that have changed has at most so many.
const PAGE_OBJECTS: usize = 1000;

/// Such a page ends with the record that exceeds so many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// A migration in progress.
pub(crate) struct Migrator {
    draft: Draft,
    classes: Vec<MigratedClass>,
}

/// The worker with the new code, which writes the new tables.
struct Draft {
    migration: Migration,
    version: Version,
    new: MigratedProcess,
}

struct MigratedClass {
    /// The worker with the old code.
    exporter: Rc<Worker>,
    name: String,
    table: Table,
    written: Follower,
}

impl Migrator {
    /// Starts a worker with the new code. `tables` are those of the old code, and `exporter` is a worker
    /// that has it, with the classes to migrate.
    pub(crate) async fn start(
        spec: &WorkerSpec,
        (store, mut tables): (SharedStore, Tables),
        exporter: Option<(Rc<Worker>, Vec<String>)>,
        migration: &Migration,
        version: Version,
    ) -> Result<Self, LoadError> {
        let mut classes = Vec::new();
        if let Some((exporter, names)) = exporter {
            for name in names {
                let table = tables.remove(&name).unwrap_or_default();
                let (exporter, written) = (Rc::clone(&exporter), table.follow());
                classes.push(MigratedClass { exporter, name, table, written });
            }
        }
        // The other classes keep their tables. Those of removed ones tell which calls are parked.
        let tables = WorkerTables::new(store, tables);
        let new = MigratedProcess::open(spec, Arc::clone(&migration.code), tables).await?;
        Ok(Self { draft: Draft { migration: migration.clone(), version, new }, classes })
    }

    /// Migrates all objects and items once.
    pub(crate) async fn migrate_all(&mut self) -> Result<(), LoadError> {
        for prefix in [OBJECT_KEY, ITEM_KEY] {
            for class in &self.classes {
                self.draft.migrate_range(class, prefix).await?;
            }
        }
        Ok(())
    }

    /// Migrates the records again that were written since. Returns their number.
    pub(crate) async fn catch_up(&mut self) -> Result<usize, LoadError> {
        let mut count = 0;
        for class in &self.classes {
            let mut keys = Vec::from_iter(class.written.take());
            keys.retain(|key| key.starts_with(OBJECT_KEY) || key.starts_with(ITEM_KEY));
            if keys.is_empty() {
                continue;
            }
            // The migration of an item also depends on its head.
            let is_head =
                |key: &mut Bytes| ItemKey::parse(key).is_some_and(|it| it.sort_key.is_empty());
            let heads: Vec<_> = keys.extract_if(.., is_head).collect();
            let table = class.table.clone();
            let list = move |store: &Store| {
                let reader = store.reader()?;
                for head in heads {
                    keys.extend(reader.keys(&table, &head, b"", usize::MAX)?);
                }
                keys.sort();
                keys.dedup();
                Ok(keys)
            };
            let mut keys = with_store(&self.draft.new.tables.store(), list).await?;
            count += keys.len();
            while !keys.is_empty() {
                let (table, last) = (class.table.clone(), keys.len().saturating_sub(PAGE_OBJECTS));
                let mut page = keys.split_off(last);
                let split = move |store: &Store| {
                    let rest = page.split_off(fitting(store, &table, &page)?);
                    Ok((page, rest))
                };
                let (page, rest) = with_store(&self.draft.new.tables.store(), split).await?;
                keys.extend(rest);
                self.draft.migrate_page(class, page, false).await?;
            }
        }
        Ok(count)
    }

    /// Takes over the headers, and checks the unique indexes. Returns the worker with the new code.
    pub(crate) async fn finish(mut self) -> Result<MigratedProcess, LoadError> {
        for class in &self.classes {
            self.draft.migrate_page(class, Vec::new(), true).await?;
        }
        Ok(self.draft.new)
    }
}

/// Returns how many of these records fit into a page: at least one.
fn fitting(store: &Store, table: &Table, keys: &[Bytes]) -> Result<usize, StoreError> {
    let (reader, mut bytes) = (store.reader()?, 0);
    for (at, key) in keys.iter().enumerate() {
        bytes += reader.get(table, key)?.map_or(0, |record| record.value.len());
        if bytes > PAGE_BYTES {
            return Ok(at + 1);
        }
    }
    Ok(keys.len())
}

impl Draft {
    async fn migrate_range(
        &mut self,
        class: &MigratedClass,
        prefix: &'static [u8],
    ) -> Result<(), LoadError> {
        let mut start = Vec::new();
        loop {
            let table = class.table.clone();
            // It reads the values, since their sizes limit the page.
            let page = move |store: &Store| store.reader()?.page(&table, prefix, &start);
            let page = with_store(&self.new.tables.store(), page).await?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            start = [last, &[0][..]].concat();
            self.migrate_page(class, page.into_iter().map(|it| it.0).collect(), false).await?;
        }
    }

    async fn migrate_page(
        &mut self,
        class: &MigratedClass,
        keys: Vec<Bytes>,
        is_last: bool,
    ) -> Result<(), LoadError> {
        let &mut Self { ref mut new, ref migration, version } = self;
        let renamed = migration.changes.renamed.clone();
        let exported = class.exporter.export(Some(ExportPage {
            class: class.name.clone(),
            keys,
            is_last,
            renamed,
            version,
        }));
        // A page that takes so long would not fit into the pause either.
        let migrated =
            timeout(migration.timeout, new.migrate_page(migration, version, exported.await?)).await;
        let late = |_| LoadError("it did not migrate its objects in time: raise --timeout".into());
        let changes = migrated.map_err(late)??;
        let drafts = changes.0.keys().map(|name| (name.clone(), new.tables.of(name))).collect();
        with_store(&new.tables.store(), move |store| store.write_drafts(&drafts, &changes)).await?;
        new.confirm_page().await
    }
}

/// Checks that a migration deletes no objects by accident.
pub(crate) async fn check_removed(
    old: &WorkerTables,
    migration: &Migration,
) -> Result<(), LoadError> {
    for class in migration.changes.removed.iter().filter(|_| !migration.changes.deletes_objects) {
        let (store, table) = (old.store(), old.of(class));
        let count = with_store(&store, move |store| {
            let (reader, mut start, mut count) = (store.reader()?, Vec::new(), 0);
            loop {
                let keys = reader.keys(&table, OBJECT_KEY, &start, PAGE_OBJECTS)?;
                let Some(last) = keys.last() else { return Ok(count) };
                (start, count) = ([last, &[0][..]].concat(), count + keys.len() as u64);
            }
        });
        if let count @ 1.. = count.await? {
            return Err(LoadError(UpgradeError::HasObjects(class.clone(), count).to_string()));
        }
    }
    Ok(())
}

/// Uses the store in another thread.
async fn with_store<T: Send + 'static>(
    shared: &SharedStore,
    work: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, LoadError> {
    let store = shared.store.clone();
    let result = spawn_blocking(move || work(&store)).await.expect("the store does not panic");
    result.inspect_err(|error| shared.report(error)).map_err(|error| LoadError(error.to_string()))
}
