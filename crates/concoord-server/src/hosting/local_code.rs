//! The classes in the files of this host, as the option `-o` of `concoord replica` names them.
//!
//! A new cluster starts with these classes, and a backup is migrated to them. A replica of an
//! existing cluster runs the cluster's code instead, and only reports a difference.

pub(crate) mod backup_error;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use concoord_core::error::RestoreError;
use concoord_core::format::durable::{Content, Snapshot};
use concoord_core::replica::{Hosting, Replica};
use concoord_protocol::code::{Code, FORMER_NAMES, Migration, READY_MADE_FOLDER};
use concoord_protocol::package_rule::PackageRule;
use concoord_protocol::version::{Version, Versions};
use concoord_store::{Store, Tables};

pub(crate) use self::backup_error::BackupError;
use self::backup_error::or_by_position;
use crate::hosting::migration::{Migrator, Old};
use crate::hosting::monitor::Monitor;
use crate::hosting::next_code::{self, Installed};
use crate::hosting::package_changes::{with_exact_rule, with_versions};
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
    // No host has the file of former names, and the leader renews the ready-made classes itself.
    differing.retain(|name| *name != FORMER_NAMES && !name.starts_with(READY_MADE_FOLDER));
    if local.classes() != cluster.classes() {
        // Other classes have other files and packages, so compare only what both sides have.
        differing.retain(|name| {
            fingerprint.get(name).is_some() && cluster.fingerprint.get(name).is_some()
        });
    }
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
    } else if !differing.is_empty() {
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

/// Makes the checks of an upgrade for the classes of `-o`, which are to replace the code `saved` of a
/// backup. Files that the backup has, too, pass in any case.
pub(crate) async fn check_successor(
    saved: &Code,
    local: &Code,
    spec: &WorkerSpec,
) -> Result<(), BackupError> {
    if local.python_files() == saved.python_files() && local.classes() == saved.classes() {
        return Ok(());
    }
    let renamed = &BTreeMap::new();
    let installed = Installed { code: saved, renamed, indexes: None, keeps_missing: false };
    let (_, findings) = next_code::inspect(spec, &installed).await?;
    if !findings.refusals.is_empty() {
        return Err(LoadError(findings.refusals.join("\n")).into());
    }
    for warning in findings.edited_migrations.iter().chain(&findings.dropped_constraints) {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Where a migration of stored objects finds the names of their fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldFields {
    /// In the code that has written the objects. If that code does not run, in its outlines.
    FromOldCode,
    FromOutlines,
    /// Nowhere: the new code assigns the stored values to its own fields by position.
    Unknown,
}

impl From<FieldMatching> for OldFields {
    fn from(matching: FieldMatching) -> Self {
        match matching {
            FieldMatching::ByName => Self::FromOldCode,
            FieldMatching::ByPosition => Self::Unknown,
        }
    }
}

/// Returns the code that a cluster gets from a backup with the code `saved`: the `local` code of `-o`,
/// or else the saved code, each with the rule of `--packages`.
pub(crate) fn code_for_backup(saved: &Code, local: &Code, spec: &WorkerSpec) -> Code {
    let mut code = Code::clone(if local.is_empty() { saved } else { local });
    let rule = spec.packages.unwrap_or_else(|| saved.fingerprint.package_rule());
    code.fingerprint = code.fingerprint.with_rule(rule);
    code
}

/// Returns a snapshot after its migration to `code`, unless it has that code already. The tables of the
/// snapshot are in the store, and the migrated ones are drafts beside them. With the exact `rule`, another
/// patch release of a package causes a migration, too.
pub(crate) async fn migrate_snapshot(
    mut snapshot: Snapshot,
    (code, rule): (Arc<Code>, PackageRule),
    fields: OldFields,
    object: &ObjectSpec,
    store: &SharedStore,
) -> Result<Snapshot, BackupError> {
    let saved = snapshot.summary()?.code;
    let (old, new) = match rule {
        PackageRule::Exact => (with_exact_rule(&saved), with_exact_rule(&code)),
        PackageRule::Patch => (Code::clone(&saved), Code::clone(&code)),
    };
    let is_same = new.fingerprint.differing(&old.fingerprint).is_empty()
        && code.fingerprint.package_rule() == saved.fingerprint.package_rule();
    if is_same && code.classes() == saved.classes() {
        return Ok(snapshot);
    }
    tracing::info!("migrating the backup to the code on this host");
    let migration = snapshot.replace_code(&object.class, code)?;
    snapshot.content = match std::mem::take(&mut snapshot.content) {
        Content::Tables(view) => {
            let (tables, version) = (view.tables().clone(), snapshot.version());
            // A view would keep the store from reusing space.
            drop(view);
            let classes = migration.changes.migrated_classes(&old, &new);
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
        Content::Dump(dump) => {
            // Code of that version has no outlines.
            let is_by_name = fields != OldFields::Unknown;
            let fields = if is_by_name { FieldMatching::ByName } else { FieldMatching::ByPosition };
            version1::migrate_dump(dump, &saved, &migration, fields, object, store).await?
        }
        // The first snapshot of a new cluster has no objects.
        Content::Nothing => Content::Nothing,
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
    let (version, fields) = (Versions::SUPPORTED.max, OldFields::FromOldCode);
    let spec = &spec.for_restored_objects();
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
    fields: OldFields,
    spec: &WorkerSpec,
) -> Result<Tables, BackupError> {
    let mut exporter = None;
    if !classes.is_empty() {
        let old_tables = WorkerTables::new(store.clone(), tables.clone());
        let process = start_exporter(saved, migration, fields, spec, &old_tables).await?;
        exporter = Some(Rc::new(supervise_exporter(process, spec)?));
    }
    let (store, migration) = (store.clone(), migration.clone());
    let kept = migration.code.classes();
    let old_tables = WorkerTables::new(store.clone(), tables.clone());
    let old = Old { store, tables: old_tables, worker: exporter, migration, version };
    let mut migrator = Migrator::start(spec, old, Rc::default()).await?;
    migrator.migrate(classes).await?;
    migrator.finish().await?;
    tables.extend(migrator.into_process().tables.keep(&kept));
    Ok(tables)
}

/// Starts the worker that exports the objects in `tables` for a conversion in a running cluster. The
/// code `saved` has written these objects.
pub(crate) async fn conversion_exporter(
    saved: &Arc<Code>,
    migration: &Migration,
    spec: &WorkerSpec,
    tables: &WorkerTables,
) -> Result<Worker, LoadError> {
    // The old code may still import, but then with other packages, whose classes may have other fields.
    let fields = if saved.has_outlines_for(&migration.code) {
        OldFields::FromOutlines
    } else {
        OldFields::FromOldCode
    };
    let process = match start_exporter(saved, migration, fields, spec, tables).await {
        Ok(process) => process,
        Err(BackupError::OwnCode(error)) => {
            return Err(LoadError(format!(
                "only the stored code knows the names of the stored fields, and that code no longer \
                 imports: {error}"
            )));
        }
        Err(BackupError::Migration(error)) => return Err(error),
        Err(error) => return Err(LoadError(error.to_string())),
    };
    supervise_exporter(process, spec)
}

fn supervise_exporter(process: MigratedProcess, spec: &WorkerSpec) -> Result<Worker, LoadError> {
    let worker = Worker::adopt(spec.clone(), process, "", Inbox::default());
    worker.set_monitor(&Monitor::in_memory().map_err(|error| LoadError(error.to_string()))?.into());
    Ok(worker)
}

/// Starts the process that exports the objects in `tables`, which the code `saved` has written.
async fn start_exporter(
    saved: &Arc<Code>,
    migration: &Migration,
    fields: OldFields,
    spec: &WorkerSpec,
    tables: &WorkerTables,
) -> Result<MigratedProcess, BackupError> {
    let new = &migration.code;
    // The outlines describe the classes under their old names, which new code may lack after a rename.
    let has_outlines = saved.has_outlines() && migration.changes.renamed.is_empty();
    let are_outlines_enough = has_outlines && saved.has_outlines_for(new);
    // With the old versions, the exporter refuses the values whose old fields nothing tells.
    let described =
        if fields == OldFields::Unknown { Code::clone(saved) } else { with_versions(saved) };
    if fields == OldFields::FromOldCode {
        if spec.commands.len() > 1
            && let Ok(exact) =
                MigratedProcess::start(spec, with_exact_rule(saved).into(), tables.clone()).await
        {
            return Ok(exact);
        }
        // The old code may import other releases of its packages, so it needs its own outlines.
        let code = Arc::new(saved.with_notes_of(&described));
        let own = MigratedProcess::exporter(spec, code, tables.clone()).await;
        if (own.is_ok() || !are_outlines_enough)
            && let Some(process) = or_by_position(own, saved, new)?
        {
            return Ok(process);
        }
    }
    if has_outlines {
        let code = Arc::new(new.with_notes_of(&described));
        return Ok(MigratedProcess::exporter(&spec.for_conversion(), code, tables.clone()).await?);
    }
    // The new code exports the objects, and so assigns the stored values to its own fields by position.
    Ok(MigratedProcess::exporter(spec, Arc::clone(new), tables.clone()).await?)
}
