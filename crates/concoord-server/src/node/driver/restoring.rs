//! Prepares the state of a backup for the first start of a replica.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use concoord_core::format::durable::{Content, Recovered, Snapshot};
use concoord_core::replica::LogTail;
use concoord_protocol::code::Code;
use concoord_protocol::package_rule::PackageRule;
use concoord_protocol::quota::PerQuota;
use concoord_protocol::view::ClusterId;
use tokio::task::spawn_blocking;

use crate::hosting::conversion::{Conversion, ConversionError};
use crate::hosting::local_code::{BackupError, check_successor, code_for_backup, migrate_snapshot};
use crate::hosting::worker::Worker;
use crate::node::config::{Backup, ReplicaConfig};
use crate::node::inbox::Inbox;
use crate::node::run_error::RunError;
use crate::storage::{Aside, SharedStore, set_aside};

const FOLDER_IN_USE: &str = "the data folder holds a replica already: add --replace, name an empty \
                             one with --data-dir, or start that replica with `concoord replica`";

pub(super) const HAS_OTHER_MEMBERS: &str = "the data folder belongs to a cluster with other members: \
    start it with `concoord replica`, and give programs the addresses";

const LACKS_TABLES: &str = "a backup of release 2.0 or earlier can't replace the data of a folder: \
    restore it into a new folder, and then restore that folder";

/// A backup for which this host has code that runs.
pub(super) struct Restoring {
    backup: Backup,
    plan: Plan,
    /// The folder with the files that the backup replaces.
    aside: Option<PathBuf>,
}

enum Plan {
    /// Migrate the objects to this code, unless the backup has it already by this rule.
    Migrate(Code, PackageRule),
    /// The backup's code does not run here.
    Convert(Conversion),
}

/// The first state of the replica.
pub(super) struct Restored {
    pub(super) snapshot: Snapshot,
    /// What stays of the state that the backup replaces in a folder of `concoord.open`.
    pub(super) kept: Option<Kept>,
}

#[derive(Clone, Copy)]
pub(super) struct Kept {
    pub(super) cluster: ClusterId,
    pub(super) quotas: Option<PerQuota>,
}

impl Restoring {
    /// Finds the code for the objects of the backup. Only then sets the content of the data folder
    /// aside, if the backup replaces it. `local` is the code of `-o`.
    pub(super) async fn begin(
        backup: Backup,
        local: &Code,
        config: &ReplicaConfig,
    ) -> Result<Self, RunError> {
        let saved = backup.snapshot.summary().map_err(stopped)?.code;
        let spec = &config.object.worker;
        let code = code_for_backup(&saved, local, spec);
        let runs_here = async |code: Code| {
            let class = &config.object.class;
            Worker::from_stored_code(spec.clone(), code.into(), class, Inbox::default())
                .await
                .is_ok()
        };
        let mut plan = Plan::Migrate(code.clone(), PackageRule::Patch);
        if !local.is_empty() {
            // The files of `-o` are the stored code of a backup that has none.
            if backup.classes_without_code.is_empty() {
                check_successor(&saved, local, spec).await.map_err(stopped)?;
            }
            // Another patch release needs a migration if it has changed a class.
            let fingerprint = saved.fingerprint.with_rule(PackageRule::Patch);
            if !saved.is_empty()
                && !saved.fingerprint.matches_by(PackageRule::Exact, &local.fingerprint)
                && !runs_here(Code { fingerprint, ..Code::clone(&saved) }).await
            {
                plan = Plan::Migrate(code, PackageRule::Exact);
            }
        } else if !saved.is_empty() && !runs_here(code).await {
            let planned = Conversion::plan(saved, spec, true).await;
            plan = Plan::Convert(planned.map_err(|error| stopped(refusal(&error)))?);
        }
        let aside = match &config.data_dir {
            Some(folder) if backup.replace => make_room(folder)?,
            _ => None,
        };
        Ok(Self { backup, plan, aside })
    }

    /// Imports the backup into the store, and migrates it. `replaced` is the state of the data folder,
    /// which stays valid until the replica has persisted the result.
    pub(super) async fn finish(
        self,
        replaced: Option<Recovered>,
        config: &ReplicaConfig,
        store: &SharedStore,
    ) -> Result<Restored, RunError> {
        let Self { backup, plan, aside } = self;
        if replaced.is_some() && !config.stays_alone {
            return Err(stopped(FOLDER_IN_USE));
        }
        if replaced.is_some() && backup.tables.is_none() {
            return Err(stopped(LACKS_TABLES));
        }
        let mut snapshot =
            import(backup, plan, config, store).await.map_err(|error| match aside {
                Some(aside) => stopped(format!(
                    "{error}\nThe earlier data is in {}. To go back, delete everything in the data \
                 folder except such folders of earlier data. Then move the content of this one \
                 into the data folder",
                    aside.display()
                )),
                None => stopped(error),
            })?;
        let kept = replaced.map(|replaced| succeed(&mut snapshot, &replaced)).transpose()?;
        Ok(Restored { snapshot, kept })
    }
}

/// Sets the content of the data folder aside, if it has any. Returns where that content is now.
fn make_room(folder: &Path) -> Result<Option<PathBuf>, RunError> {
    if !folder.read_dir().is_ok_and(|mut files| files.next().is_some()) {
        return Ok(None);
    }
    let aside = set_aside(folder, Aside::Replaced)?;
    tracing::info!("the content of {} is now in {}", folder.display(), aside.display());
    Ok(Some(aside))
}

/// Returns the migrated state of a backup, with its tables as drafts in the store.
async fn import(
    Backup { mut snapshot, tables, fields, classes_without_code, .. }: Backup,
    plan: Plan,
    config: &ReplicaConfig,
    store: &SharedStore,
) -> Result<Snapshot, String> {
    if let Some(tables) = tables {
        let store = store.store.clone();
        let imported = spawn_blocking(move || tables.import(store)).await;
        let imported = imported.expect("an import does not panic");
        snapshot.content = Content::Tables(imported.map_err(|it| BackupError::from(it).explain())?);
    }
    match plan {
        Plan::Convert(conversion) => {
            let converted = conversion.run(&snapshot, fields, &config.object, store).await;
            let converted = converted.map_err(|error| refusal(&error))?;
            tracing::warn!("converted the objects of the backup to {}", converted.target);
            Ok(converted.snapshot)
        }
        Plan::Migrate(code, rule) => {
            let target = (Arc::new(code), rule);
            match migrate_snapshot(snapshot, target, fields.into(), &config.object, store).await {
                Err(BackupError::Migration(error)) if !classes_without_code.is_empty() => {
                    Err(BackupError::WithoutCode(error).explain())
                }
                migrated => migrated.map_err(|error| error.explain()),
            }
        }
    }
}

/// Makes the `backup` follow the whole log of the state that it replaces. Once the backup is the
/// checkpoint of the store, a restart therefore ignores that log.
fn succeed(backup: &mut Snapshot, replaced: &Recovered) -> Result<Kept, RunError> {
    let tail = LogTail::of(replaced).map_err(stopped)?;
    let view = replaced.snapshot.summary().map_err(stopped)?.view;
    if view.members.len() > 1 || tail.adds_member {
        return Err(stopped(HAS_OTHER_MEMBERS));
    }
    backup.succeed(&replaced.snapshot).map_err(stopped)?;
    backup.index = backup.index.max(tail.last_index + 1);
    backup.term = backup.term.max(tail.last_term + 1);
    Ok(Kept { cluster: view.cluster, quotas: replaced.snapshot.quotas().map_err(stopped)? })
}

fn refusal(error: &ConversionError) -> String {
    if error.lacks_space() {
        return "the backup must be converted, but the disk is full. Free some space, and try again"
            .into();
    }
    let advice = if error.lacks_field_names() {
        "Install what that code imports. As a last resort, --by-position assigns the stored values to \
         the present fields in their order. That is wrong if a dataclass, named tuple or enum has changed."
    } else {
        "Run the command in the folder of your classes, with the packages that they import."
    };
    format!(
        "the backup can't be restored, since its code does not run here, and {}\n{advice}",
        error.reason()
    )
}

pub(super) fn stopped(error: impl std::fmt::Display) -> RunError {
    RunError::Stopped(error.to_string())
}
