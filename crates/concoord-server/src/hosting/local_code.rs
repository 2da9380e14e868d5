//! The classes in the files of this host, as the option `-o` of `concoord replica` names them.
//!
//! A new cluster starts with these classes, and a backup is migrated to them. A replica of an
//! existing cluster runs the cluster's code instead, and only reports a difference.

pub(crate) mod backup_error;

use std::rc::Rc;
use std::sync::Arc;

use concoord_core::error::RestoreError;
use concoord_core::format::durable::{Content, Snapshot};
use concoord_core::replica::{Hosting, Replica};
use concoord_protocol::code::{Code, FORMER_NAMES, Migration};
use concoord_protocol::package_rule::PackageRule;
use concoord_protocol::version::{Version, Versions};
use concoord_store::{Store, Tables};
use tokio::task::spawn_blocking;

use self::backup_error::{BackupError, or_by_position};
use crate::hosting::migration::{Migrator, Old};
use crate::hosting::monitor::Monitor;
use crate::hosting::record_service::WorkerTables;
use crate::hosting::worker::{LoadError, MigratedProcess, Worker};
use crate::node::config::{Backup, FieldMatching, ObjectSpec, WorkerSpec};
use crate::node::inbox::Inbox;
use crate::old_versions::local_code as version1;
use crate::storage::SharedStore;

/// Loads the classes of `-o`. Also returns their worker, if any class is hosted. `has_cluster`: the
/// replica gets the code from its data folder or from other members, so a failure to load the files
/// is only a warning.
pub(crate) async fn load(
    object: &ObjectSpec,
    has_cluster: bool,
    inbox: &Inbox,
) -> Result<(Hosting, Option<Worker>), LoadError> {
    let hosting = Hosting { classes: object.classes.clone(), ..Hosting::new(&object.class) };
    if object.witness || object.worker.classes.is_empty() {
        return Ok((hosting, None));
    }
    match Worker::from_local_files(object.worker.clone(), &object.class, inbox.clone()).await {
        Ok(worker) => Ok((Hosting { code: Arc::clone(worker.code()), ..hosting }, Some(worker))),
        Err(error) if has_cluster => {
            tracing::warn!("this replica runs the cluster's code, and ignores its own: {error}");
            Ok((hosting, None))
        }
        Err(error) => Err(error),
    }
}

/// Returns the code of these classes, as a replica would load it from the files of this host, and
/// the warnings about their methods.
///
/// # Errors
/// If they can't be loaded.
pub async fn inspect(spec: &WorkerSpec) -> Result<(Code, Vec<String>), LoadError> {
    Worker::inspect(spec).await
}

/// Tells the operator how to switch, if the cluster runs other code than the local one, or has
/// another rule than that of `--packages`.
pub(crate) fn report_difference(local: &Code, packages: Option<PackageRule>, replica: &Replica) {
    let cluster = replica.code();
    let rule = cluster.fingerprint.package_rule();
    if let Some(named) = packages.filter(|named| *named != rule) {
        let class = cluster.interfaces.first().map_or("CLASS", |it| &it.class);
        let reason = if cluster.is_empty() {
            "hosts no Python class".into()
        } else {
            format!("has the rule {rule}")
        };
        tracing::warn!(
            "--packages {named} has no effect, since the cluster {reason}: `concoord upgrade {class} --packages {named}` changes that"
        );
    }
    let Some(class) = local.classes().into_iter().next() else { return };
    let fingerprint = local.fingerprint.with_rule(rule);
    let mut differing = Vec::from_iter(fingerprint.differing(&cluster.fingerprint));
    // No host has that file.
    differing.retain(|name| *name != FORMER_NAMES);
    let mut unknown = Vec::new();
    for name in local.classes() {
        match replica.interface_of(&name).map(|interface| &interface.class) {
            Some(present) if *present != name => {
                tracing::warn!("{name} is a former name of {present}: change the option -o");
            }
            Some(_) => {}
            None => unknown.push(name),
        }
    }
    if !unknown.is_empty() {
        let (named, words) = (unknown.join(" and -o "), unknown.join(" "));
        tracing::warn!(
            "-o {named} has no effect, since the cluster lacks that class: `concoord upgrade {words}` adds it"
        );
    } else if local.classes() == cluster.classes() && !differing.is_empty() {
        let names = differing.join(", ");
        tracing::warn!(
            "the code on this host differs from the cluster's ({names}). This replica runs the \
             cluster's version. If the local one is newer, `concoord upgrade {class}` switches to it"
        );
    }
}

/// Makes the replica load the classes of its backup in addition to the classes of `-o`, if `-o`
/// names any hosted class. The backup's classes come first, because a state of version 1 depends on
/// which class is first.
pub(crate) fn add_classes_of(backup: &Backup, object: &mut ObjectSpec) -> Result<(), BackupError> {
    object.class.clone_from(&backup.metadata.class);
    let named = &mut object.worker.classes;
    named.retain(|class| !backup.classes_without_code.contains(class));
    named.splice(..0, backup.classes_without_code.iter().cloned());
    if !named.is_empty() {
        let saved = backup.snapshot.summary()?;
        named.retain(|class| !saved.code.has(class) && !saved.renamed.contains_key(class));
        named.splice(..0, saved.code.classes());
    }
    Ok(())
}

/// Returns the snapshot of a backup, with its tables in the store. Migrates the objects first if `-o`
/// adds classes or has other code than the backup, or if `--packages` changes the rule.
pub(crate) async fn migrate_backup(
    Backup { mut snapshot, tables, fields, classes_without_code, .. }: Backup,
    object: &ObjectSpec,
    local: &Code,
    store: &SharedStore,
) -> Result<Snapshot, BackupError> {
    let saved = snapshot.summary()?.code;
    if let Some(tables) = tables {
        let store = store.store.clone();
        let imported = spawn_blocking(move || tables.import(store)).await;
        snapshot.content = Content::Tables(imported.expect("an import does not panic")?);
    }
    let mut code = Code::clone(if local.is_empty() { &saved } else { local });
    let rule = object.worker.packages.unwrap_or_else(|| saved.fingerprint.package_rule());
    code.fingerprint = code.fingerprint.with_rule(rule);
    if code.fingerprint.differing(&saved.fingerprint).is_empty()
        && code.classes() == saved.classes()
    {
        return Ok(snapshot);
    }
    tracing::info!("migrating the backup to the code on this host");
    let migration = snapshot.replace_code(&object.class, Arc::new(code))?;
    snapshot.content = match std::mem::take(&mut snapshot.content) {
        Content::Tables(view) => {
            let (tables, version) = (view.tables().clone(), snapshot.version());
            // A view would keep the store from reusing space.
            drop(view);
            let classes = migration.changes.migrated_classes(&saved, &migration.code);
            let tables = migrate_tables(
                (store, tables),
                &classes,
                &saved,
                &migration,
                version,
                fields,
                &object.worker,
            )
            .await?;
            Content::Tables(store.store.view(tables).map_err(RestoreError::Store)?)
        }
        content @ (Content::Nothing | Content::Dump(_)) => {
            let dump = content.dump().cloned().unwrap_or_default();
            match version1::migrate_dump(dump, &saved, &migration, fields, object, store).await {
                Err(BackupError::Migration(error)) if !classes_without_code.is_empty() => {
                    return Err(BackupError::WithoutCode(error));
                }
                migrated => migrated?,
            }
        }
    };
    Ok(snapshot)
}

/// Migrates some tables with records of a backup, outside of any replica.
///
/// # Errors
/// If the old or the new code does not run here, or the migration fails.
pub async fn migrate_drafts(
    store: Store,
    tables: Tables,
    saved: &Arc<Code>,
    migration: &Migration,
    spec: &WorkerSpec,
) -> Result<Tables, LoadError> {
    let (mut shared, classes) = (SharedStore::detached(), Vec::from_iter(tables.keys().cloned()));
    shared.store = store;
    let (version, fields) = (Versions::SUPPORTED.max, FieldMatching::ByName);
    match migrate_tables((&shared, tables), &classes, saved, migration, version, fields, spec).await
    {
        Err(BackupError::Migration(error) | BackupError::OwnCode(error)) => Err(error),
        other => other.map_err(|error| LoadError(error.to_string())),
    }
}

/// Returns the tables of a backup after a migration.
async fn migrate_tables(
    (store, mut tables): (&SharedStore, Tables),
    classes: &[String],
    saved: &Arc<Code>,
    migration: &Migration,
    version: Version,
    fields: FieldMatching,
    spec: &WorkerSpec,
) -> Result<Tables, BackupError> {
    let mut exporter = None;
    if !classes.is_empty() {
        let start = |code: &Arc<Code>| {
            MigratedProcess::exporter(
                spec,
                Arc::clone(code),
                WorkerTables::new(store.clone(), tables.clone()),
            )
        };
        let own = match fields {
            FieldMatching::ByName => or_by_position(start(saved).await, saved, &migration.code)?,
            FieldMatching::ByPosition => None,
        };
        // If the backup's own code is not used, the new code exports the objects. It then assigns
        // the stored values to its own fields by position.
        let process = match own {
            Some(process) => process,
            None => start(&migration.code).await?,
        };
        let worker = Worker::adopt(spec.clone(), process, "", Inbox::default());
        worker.set_monitor(
            &Monitor::in_memory().map_err(|error| LoadError(error.to_string()))?.into(),
        );
        exporter = Some(Rc::new(worker));
    }
    let (store, migration) = (store.clone(), migration.clone());
    let kept = migration.code.classes();
    let old = Old { store, tables: tables.clone(), worker: exporter, migration, version };
    let mut migrator = Migrator::start(spec, old, Rc::default()).await?;
    migrator.migrate(classes).await?;
    migrator.finish().await?;
    tables.extend(migrator.into_process().tables.keep(&kept));
    Ok(tables)
}
