//! Starts the worker of a folder of `concoord.open`, and first converts the folder if its stored code
//! no longer runs.
//!
//! This happens before the replica writes to its log, so a refusal leaves the folder as it was. A
//! conversion replaces the last checkpoint in one transaction of the store. That is safe only because
//! no other replica has a copy of this state.

use std::sync::Arc;

use concoord_core::format::durable::{Content, Recovered, Snapshot};
use concoord_core::replica::LogTail;
use concoord_protocol::code::Code;
use concoord_protocol::code_notes::RUN_MIGRATIONS;
use concoord_protocol::version::Version;
use tokio::task::spawn_blocking;

use super::restoring::stopped;
use crate::hosting::conversion::{Conversion, ConversionError};
use crate::hosting::worker::{LoadError, Worker};
use crate::node::config::{FieldMatching, ReplicaConfig};
use crate::node::inbox::Inbox;
use crate::node::run_error::RunError;
use crate::storage::{KeptCopies, OPEN_FOLDER, SharedStore, Storage, shell_word};

/// The parts of a starting replica that a conversion needs.
pub(super) struct OpenedFolder<'a> {
    pub(super) config: &'a ReplicaConfig,
    pub(super) storage: &'a Storage,
    pub(super) store: &'a SharedStore,
    pub(super) inbox: &'a Inbox,
}

impl OpenedFolder<'_> {
    /// Returns a worker with the code of the last checkpoint. Returns `None` if the folder has no Python
    /// class, or belongs to a cluster with other members.
    pub(super) async fn start_worker(
        &self,
        recovered: &mut Recovered,
    ) -> Result<Option<Worker>, RunError> {
        let stored = recovered.snapshot.summary().map_err(stopped)?;
        if stored.code.is_empty() || stored.view.members.len() > 1 {
            return Ok(None);
        }
        let cause = match self.worker_for(Arc::clone(&stored.code)).await {
            Ok(worker) => return Ok(Some(worker)),
            Err(cause) => cause,
        };
        let tail = LogTail::of(recovered).map_err(stopped)?;
        if tail.adds_member {
            return Ok(None);
        }
        self.check_at_rest(tail, recovered.snapshot.version(), &cause)?;
        let code = self.convert(&mut recovered.snapshot, stored.code).await?;
        Ok(Some(self.worker_for(code).await?))
    }

    async fn worker_for(&self, code: Arc<Code>) -> Result<Worker, LoadError> {
        let object = &self.config.object;
        Worker::from_stored_code(object.worker.clone(), code, &object.class, self.inbox.clone())
            .await
    }

    /// Fails if calls follow the last checkpoint, unless the user has agreed to repeat them.
    fn check_at_rest(
        &self,
        tail: LogTail,
        version: Version,
        cause: &LoadError,
    ) -> Result<(), RunError> {
        // A converted folder has the rules of the latest version, and the code of its checkpoint.
        let can_repeat = version >= Version::V4 && !tail.commits_upgrade;
        if tail.is_at_rest() || self.config.conversions.repeats_calls && can_repeat {
            return Ok(());
        }
        let folder = shell_word(self.storage.path());
        let advice = if can_repeat {
            format!(
                "`concoord upgrade --repeat-calls -b {folder}` keeps a copy of the folder, and repeats \
                 these calls with the present Python and packages, which may compute other results. If \
                 the stored files fail, the calls run with the present files."
            )
        } else {
            format!(
                "These calls ran during an upgrade or in release 2.2 or earlier, so only the former \
                 Python and packages can repeat them. If those are gone, `concoord restore {folder} -b \
                 {folder} --replace --last-checkpoint` gives these calls up, and keeps a copy of the folder."
            )
        };
        Err(RunError::Stopped(format!(
            "its last calls ({}) must run again, because the folder was killed or has an object that \
             can't be saved. But its stored code no longer runs: {cause}\n{advice}",
            tail.calls
        )))
    }

    /// Converts the `checkpoint`, saves a backup of it, and then replaces it. Returns the new code.
    async fn convert(
        &self,
        checkpoint: &mut Snapshot,
        stored: Arc<Code>,
    ) -> Result<Arc<Code>, RunError> {
        let ReplicaConfig { object, conversions, key_file, .. } = self.config;
        let refused = |error| self.refusal(&error);
        let old_migrations = stored.sources.get(RUN_MIGRATIONS).cloned();
        let planned = Conversion::plan(stored, &object.worker, conversions.may_use_files).await;
        let running =
            planned.map_err(refused)?.run(checkpoint, FieldMatching::ByName, object, self.store);
        let converted = running.await.map_err(refused)?;

        // The present files may have new migrations. Later conversions must not displace that backup.
        let has_migrated = converted.code.sources.get(RUN_MIGRATIONS) != old_migrations.as_ref();
        let own_folder = self.storage.path().join(OPEN_FOLDER);
        let copies = if has_migrated {
            KeptCopies::before_migrations_in(&own_folder)
        } else {
            KeptCopies::before_conversions_in(&own_folder)
        };
        // A folder without a checkpoint has no objects to save.
        let mut notice = format!("converted the objects to {}", converted.target);
        if checkpoint.content != Content::Nothing {
            let copies = copies.clone();
            let (old, class, key_file) =
                (checkpoint.clone(), object.class.clone(), key_file.clone());
            let saved = spawn_blocking(move || copies.save_backup(&old, &class, &key_file)).await;
            let backup = saved.expect("saving does not panic")?;
            notice = format!("{notice}. The data before that is in {}", backup.display());
        }
        self.storage.replace_checkpoint(converted.snapshot.clone()).await?;
        *checkpoint = converted.snapshot;
        if has_migrated {
            copies.delete_superseded(key_file);
        }
        copies.delete_oldest();
        tracing::warn!("{notice}");
        Ok(converted.code)
    }

    fn refusal(&self, error: &ConversionError) -> RunError {
        if error.lacks_space() {
            return stopped(
                "its objects must be converted to the present Python and packages, but the disk is full\n\
                 The folder is unchanged. Free some space, and open the folder again. The conversion needs \
                 room for a copy of the objects, and for a backup.",
            );
        }
        let folder = shell_word(self.storage.path());
        let advice = if error.lacks_field_names() {
            format!(
                "Install what that code imports. As a last resort, `concoord restore {folder} -b \
                 {folder} --replace --by-position` assigns the stored values to the present fields \
                 in their order. That is wrong if a dataclass, named tuple or enum has changed. \
                 After a kill, it also needs --last-checkpoint, which gives up the last calls."
            )
        } else if error.has_tried_present_files() {
            "Correct the files, and open the folder again.".into()
        } else {
            "Install what is missing. Or open the folder with your classes, as in \
             `concoord.open(folder, module)`, which converts the objects to the present files."
                .into()
        };
        let copies = KeptCopies::before_conversions_in(&self.storage.path().join(OPEN_FOLDER));
        let way_back = copies.list().first().map(|backup| {
            format!(
                "\nIf you have taken back an update of a package, you can install it again. Or \
                 `concoord restore {} -b {folder} --replace` returns to the data before the last \
                 conversion, and gives up all writes since then.",
                shell_word(backup)
            )
        });
        RunError::Stopped(format!(
            "{}\nThe folder is unchanged. {advice}{}",
            error.reason(),
            way_back.unwrap_or_default()
        ))
    }
}
