//! Migrates the stored objects to new code, a page at a time, while the old code may still run.
//!
//! ```text
//! table ─▶ old worker ─ pickles with the names of fields ─▶ new worker ─ records ─▶ draft
//! ```
//!
//! The migration of an object or an item depends only on its record. So the table may change
//! meanwhile: each record that a checkpoint writes is migrated again.
//!
//! A class is *spared*, and keeps its table, if both workers describe the types in that table alike.

mod pages;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use concoord_protocol::activity::{ClassProgress, MigrationStatus};
use concoord_protocol::code::{Migration, UpgradeError};
use concoord_protocol::item_key::{ITEM_KEY, ItemKey};
use concoord_protocol::message::{ExportPage, OBJECT_KEY, TYPES_KEY, TablePart, UNKNOWN_TYPES};
use concoord_protocol::quota::Size;
use concoord_protocol::version::Version;
use concoord_store::{Follower, Store, StoreError, Table, Tables};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use self::pages::{PAGE_RECORDS, Pages, count};
use crate::hosting::record_service::WorkerTables;
use crate::hosting::worker::{LoadError, MigratedProcess, Worker};
use crate::node::config::WorkerSpec;
use crate::storage::SharedStore;

/// A migration in progress.
pub(crate) struct Migrator {
    old: Old,
    /// The worker with the new code, which writes the drafts.
    new: MigratedProcess,
    /// The old tables from which the drafts were made.
    sources: Tables,
    /// The classes that have a draft, each with the keys that were written since.
    drafted: BTreeMap<String, Follower>,
    /// The list of types for which each class was last found to need no migration.
    fitting: BTreeMap<String, Bytes>,
    status: Rc<RefCell<MigrationStatus>>,
}

/// What is migrated.
pub(crate) struct Old {
    pub(crate) store: SharedStore,
    /// During a conversion, a repair may replace some of these tables.
    pub(crate) tables: WorkerTables,
    /// A worker with the old code. Without one, no class can be migrated.
    pub(crate) worker: Option<Rc<Worker>>,
    pub(crate) migration: Migration,
    pub(crate) version: Version,
}

impl Old {
    fn table(&self, class: &str) -> Table {
        self.tables.of(class)
    }

    async fn export(&self, class: &str, part: TablePart) -> Result<Bytes, LoadError> {
        let Migration { changes, options, .. } = &self.migration;
        let (renamed, direction) = (changes.renamed.clone(), options.direction);
        let page =
            ExportPage { class: class.into(), part, renamed, direction, version: self.version };
        self.worker.as_ref().expect("it has the class").export(Some(page)).await
    }

    /// What takes longer would not fit into the pause either. A page that has grown gets more time.
    async fn in_time<T>(
        &self,
        records: usize,
        work: impl Future<Output = Result<T, LoadError>>,
    ) -> Result<T, LoadError> {
        let late = |_| LoadError("it did not migrate its objects in time: raise --timeout".into());
        let pages = records.div_ceil(PAGE_RECORDS).max(1) as u32;
        timeout(self.migration.timeout.saturating_mul(pages), work).await.map_err(late)?
    }

    /// Migrates an exported page into the draft of its class.
    async fn import(
        &self,
        class: &str,
        (page, records): (Bytes, usize),
        new: &mut MigratedProcess,
    ) -> Result<(), LoadError> {
        let changes =
            self.in_time(records, new.migrate_page(&self.migration, self.version, page)).await?;
        let name = self.migration.changes.renamed.get(class).map_or(class, String::as_str);
        let draft = [(name.into(), new.tables.of(name))].into();
        with_store(&self.store, move |store| store.write_drafts(&draft, &changes)).await?;
        new.confirm_page().await
    }
}

impl Migrator {
    /// Starts a worker with the new code. At first, all classes keep their tables.
    pub(crate) async fn start(
        spec: &WorkerSpec,
        old: Old,
        status: Rc<RefCell<MigrationStatus>>,
    ) -> Result<Self, LoadError> {
        let tables = WorkerTables::new(old.store.clone(), old.tables.all());
        let new = MigratedProcess::start(spec, Arc::clone(&old.migration.code), tables).await?;
        Ok(Self::with_process(new, old, status))
    }

    /// Like [`Self::start`], with a process that has loaded the new code already.
    pub(crate) fn with_process(
        new: MigratedProcess,
        old: Old,
        status: Rc<RefCell<MigrationStatus>>,
    ) -> Self {
        // The tables of removed classes tell which calls are parked.
        let sources = old.tables.all();
        new.tables.replace(old.store.clone(), sources.clone());
        Self { old, new, sources, drafted: BTreeMap::new(), fitting: BTreeMap::new(), status }
    }

    /// Whether any class has needed a migration.
    pub(crate) fn has_drafts(&self) -> bool {
        !self.drafted.is_empty()
    }

    /// Sets the worker that exports the old objects.
    pub(crate) fn set_exporter(&mut self, worker: Worker) {
        self.old.worker = Some(Rc::new(worker));
    }

    /// Returns the subset of `classes` that needs no migration, because the new code can read their
    /// stored records as they are.
    pub(crate) async fn find_spared(
        &mut self,
        classes: &[String],
    ) -> Result<BTreeSet<String>, LoadError> {
        let Self { old, new, drafted, fitting, status, .. } = self;
        for class in classes.iter().filter(|class| !drafted.contains_key(*class)) {
            let table = old.table(class);
            let types = with_store(&old.store, move |store| types_in(store, &table)).await?;
            if fitting.remove(class).is_none_or(|checked| checked != types) {
                let described = old.export(class, TablePart::Types(types.clone())).await?;
                if let Some(reason) =
                    old.in_time(0, new.compare_types(described, old.version)).await?
                {
                    status.borrow_mut().classes.entry(class.clone()).or_default().reason =
                        Some(reason);
                    continue;
                }
            }
            fitting.insert(class.clone(), types);
        }
        Ok(fitting.keys().cloned().collect())
    }

    /// Fails if some member lacks the space for a copy of these classes.
    pub(crate) fn check_space(&self, classes: &[String]) -> Result<(), LoadError> {
        let needed = classes.iter().map(|class| self.old.table(class).summary().bytes).sum();
        match &self.old.migration.options.copy_limit {
            Some((limit, address)) if needed > *limit => Err(LoadError(format!(
                "the migration copies {} of objects, and the disk of {address} has space for {} of \
                 them: delete data, enlarge the disk, or lower its --disk-margin",
                Size(needed),
                Size(*limit)
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// Gives exactly these classes a draft. Migrates all objects and items of those that had none.
    pub(crate) async fn migrate(&mut self, classes: &[String]) -> Result<(), LoadError> {
        let mut tables = self.new.tables.all();
        for (class, _) in self.drafted.extract_if(.., |class, _| !classes.contains(class)) {
            self.status.borrow_mut().classes.remove(&class);
            tables.insert(class.clone(), self.old.table(&class));
        }
        let added = Vec::from_iter(classes.iter().filter(|it| !self.drafted.contains_key(*it)));
        for &class in &added {
            tables.remove(class);
            let table = self.old.table(class);
            self.sources.insert(class.clone(), table.clone());
            self.drafted.insert(class.clone(), table.follow());
            let all =
                move |it: &Store| Ok(count(it, &table, OBJECT_KEY)? + count(it, &table, ITEM_KEY)?);
            let total = with_store(&self.old.store, all).await?;
            self.note(class, |it| (it.done, it.total) = (0, total));
        }
        self.new.open(tables).await?;
        for prefix in [OBJECT_KEY, ITEM_KEY] {
            for class in &added {
                self.migrate_pages(class, Pages::with_prefix(prefix.into())).await?;
            }
        }
        Ok(())
    }

    /// Migrates the records again that were written since. Returns their number.
    pub(crate) async fn catch_up(&mut self) -> Result<usize, LoadError> {
        self.follow_replaced_tables().await?;
        let written =
            Vec::from_iter(self.drafted.iter().map(|(class, it)| (class.clone(), it.take())));
        let mut count = 0;
        for (class, mut keys) in written {
            keys.retain(|key| key.starts_with(OBJECT_KEY) || key.starts_with(ITEM_KEY));
            if keys.is_empty() {
                continue;
            }
            // The migration of an item also depends on its head.
            let is_head =
                |key: &Bytes| ItemKey::parse(key).is_some_and(|it| it.sort_key.is_empty());
            let (heads, others) = keys.into_iter().partition(is_head);
            count += self.migrate_pages(&class, Pages::new(others, heads)).await?;
        }
        Ok(count)
    }

    /// Starts again with each class whose old table was replaced.
    async fn follow_replaced_tables(&mut self) -> Result<(), LoadError> {
        let mut replaced = self.old.tables.all();
        replaced.retain(|class, table| self.sources.get(class) != Some(table));
        if replaced.is_empty() {
            return Ok(());
        }
        let classes = Vec::from_iter(self.drafted.keys().cloned());
        self.drafted.retain(|class, _| !replaced.contains_key(class));
        let mut tables = self.new.tables.all();
        tables.extend(replaced.clone());
        self.new.tables.replace(self.old.store.clone(), tables);
        self.sources.extend(replaced);
        self.migrate(&classes).await
    }

    /// Takes over the headers, and makes the checks that need all objects.
    pub(crate) async fn finish(&mut self) -> Result<(), LoadError> {
        let last = self.drafted.keys().next_back();
        for class in self.drafted.keys() {
            let part =
                if Some(class) == last { TablePart::End } else { TablePart::Records(Vec::new()) };
            let page = self.old.export(class, part).await?;
            self.old.import(class, (page, 0), &mut self.new).await?;
        }
        Ok(())
    }

    pub(crate) fn into_process(self) -> MigratedProcess {
        self.new
    }

    /// Exports each page while the one before is imported. Returns the number of records.
    async fn migrate_pages(&mut self, class: &str, mut pages: Pages) -> Result<usize, LoadError> {
        let (mut exported, mut count) = (None, 0);
        loop {
            let (old, table) = (&self.old, self.old.table(class));
            let keys;
            (keys, pages) =
                with_store(&old.store, move |it| Ok((pages.next(it, &table)?, pages))).await?;
            let (size, began) = (keys.len(), Instant::now());
            let export = async {
                if size == 0 {
                    return Ok(None);
                }
                old.export(class, TablePart::Records(keys)).await.map(|page| Some((page, size)))
            };
            let import = async {
                let Some(page) = exported.take() else { return Ok(()) };
                old.import(class, page, &mut self.new).await
            };
            (exported, ()) = tokio::try_join!(export, import)?;
            if size == 0 {
                return Ok(count);
            }
            if count > 0 {
                pages.adapt(began.elapsed());
            }
            count += size;
            self.note(class, |it| it.done = it.total.min(it.done + size as u64));
        }
    }

    fn note(&self, class: &str, change: impl FnOnce(&mut ClassProgress)) {
        change(self.status.borrow_mut().classes.entry(class.into()).or_default());
    }
}

/// Returns the list of the types in a table. One of release 2.1 has none.
fn types_in(store: &Store, table: &Table) -> Result<Bytes, StoreError> {
    let reader = store.reader()?;
    Ok(match reader.get(table, TYPES_KEY)? {
        Some(record) => record.value,
        None if reader.keys(table, OBJECT_KEY, b"", 1)?.is_empty() => Bytes::new(),
        None => UNKNOWN_TYPES.into(),
    })
}

/// Checks that a migration deletes no objects by accident.
pub(crate) async fn check_removed(
    old: &WorkerTables,
    migration: &Migration,
) -> Result<(), LoadError> {
    for class in migration.changes.removed.iter().filter(|_| !migration.changes.deletes_objects) {
        let table = old.of(class);
        if let count @ 1.. =
            with_store(&old.store(), move |it| count(it, &table, OBJECT_KEY)).await?
        {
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
