//! The classes in the files of this host, as the option `-o` of `concoord replica` names them.
//!
//! A new cluster starts with these classes, and a backup is migrated to them. A replica of an
//! existing cluster runs the cluster's code instead, and only reports a difference.

use std::sync::Arc;

use bytes::Bytes;
use concoord_core::format::durable::Snapshot;
use concoord_core::replica::{Hosting, Replica};
use concoord_protocol::code::Code;
use concoord_protocol::package_rule::PackageRule;
use concoord_protocol::version::Version;

use crate::hosting::worker::{LoadError, MigratedProcess, Worker, export_saved_state};
use crate::node::config::{Backup, FieldMatching, ObjectSpec, WorkerSpec};
use crate::node::inbox::Inbox;

/// Why a cluster can't start from a backup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error(transparent)]
    Invalid(#[from] concoord_core::error::RestoreError),
    #[error("the backup can't be migrated: {0}\nWithout -o, it is restored with its own code.")]
    Migration(#[from] LoadError),
    #[error(
        "the backup's own code does not run here, and only that knows the names of the stored \
         fields: {0}\nName a Python that runs it after the new one: --python NEW --python OLD. Or, \
         if no dataclass, named tuple or enum has changed, use --by-position."
    )]
    OwnCode(LoadError),
}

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

/// Returns the code of these classes, as a replica would load it from the files of this host.
///
/// # Errors
/// If they can't be loaded.
pub async fn inspect(spec: WorkerSpec) -> Result<Arc<Code>, LoadError> {
    Ok(Arc::clone(Worker::from_local_files(spec, "", Inbox::default()).await?.code()))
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
    let differing = Vec::from_iter(fingerprint.differing(&cluster.fingerprint));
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

/// Makes the replica load the classes of its backup beside those of `-o`, if that names any hosted
/// ones. They come first, since a state of version 1 depends on which one is.
pub(crate) fn add_classes_of(backup: &Backup, object: &mut ObjectSpec) -> Result<(), BackupError> {
    object.class.clone_from(&backup.metadata.class);
    let named = &mut object.worker.classes;
    if !named.is_empty() {
        let saved = backup.snapshot.summary()?;
        named.retain(|class| !saved.code.has(class) && !saved.renamed.contains_key(class));
        named.splice(..0, saved.code.classes());
    }
    Ok(())
}

/// Returns the snapshot of a backup. Migrates the objects first if `-o` adds classes or has other
/// code than the backup, or if `--packages` changes the rule.
pub(crate) async fn migrate_backup(
    Backup { mut snapshot, fields, .. }: Backup,
    object: &ObjectSpec,
    local: &Code,
) -> Result<Snapshot, BackupError> {
    let saved = snapshot.summary()?.code;
    let mut code = Code::clone(if local.is_empty() { &saved } else { local });
    let rule = object.worker.packages.unwrap_or_else(|| saved.fingerprint.package_rule());
    code.fingerprint = code.fingerprint.with_rule(rule);
    if !code.fingerprint.differing(&saved.fingerprint).is_empty()
        || code.classes() != saved.classes()
    {
        tracing::info!("migrating the backup to the code on this host");
        let migration = snapshot.replace_code(&object.class, Arc::new(code))?;
        let mut state = snapshot.object.take().unwrap_or_default();
        if fields == FieldMatching::ByName && !saved.is_empty() {
            state = by_field_names(state, &saved, &migration.code, object).await?;
        }
        let state = std::future::ready(Ok(state));
        let version = Version::default();
        snapshot.object = Some(
            MigratedProcess::run(&object.worker, &object.class, &migration, version, state)
                .await?
                .state,
        );
    }
    Ok(snapshot)
}

/// Adds the names of the fields to the values in a backup. Only the backup's own code knows them.
async fn by_field_names(
    state: Bytes,
    saved: &Code,
    local: &Code,
    object: &ObjectSpec,
) -> Result<Bytes, BackupError> {
    match export_saved_state(&object.worker, saved, &object.class, state.clone()).await {
        Ok(state) => Ok(state),
        // The same source files define the same fields.
        Err(error) if saved.sources == local.sources => {
            tracing::warn!(
                "the backup's own code does not run here, so its values are read by position. They \
                 are right only if no package has changed a dataclass, named tuple or enum: {error}"
            );
            Ok(state)
        }
        Err(error) => Err(BackupError::OwnCode(error)),
    }
}
