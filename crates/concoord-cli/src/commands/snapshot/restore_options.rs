//! What `concoord snapshot restore` does besides starting a replica.

use std::net::SocketAddr;

use concoord::Bootstrap;
use concoord_core::format::durable::SnapshotSummary;
use concoord_server::node::config::ReplicaConfig;
use tokio::sync::watch;

use crate::commands::jobs;
use crate::exit::Failure;
use crate::output::note;
use crate::text::time::utc;

#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct RestoreOptions {
    /// Move what the data folder holds to replaced-N inside it
    #[arg(long)]
    pub(crate) replace: bool,
    /// End as soon as the data folder holds the new cluster
    #[arg(long)]
    pub(crate) no_serve: bool,
    /// Pause all queues of jobs before any worker can connect
    #[arg(long)]
    pause_jobs: bool,
}

impl RestoreOptions {
    /// Returns the options of `concoord restore`.
    pub(crate) const fn for_folder(pause_jobs: bool) -> Self {
        Self { replace: false, no_serve: true, pause_jobs }
    }

    /// Fails if an option needs a data folder, and the replica has none.
    pub(crate) fn check(self, config: &ReplicaConfig) -> Result<(), Failure> {
        if (self.replace || self.no_serve) && config.data_dir.is_none() {
            let text = "--replace and --no-serve need a data folder: omit --in-memory";
            return Err(Failure::usage(text));
        }
        Ok(())
    }

    /// Returns what to run once the replica serves, if it restores a backup.
    pub(crate) fn last_step(
        self,
        config: &mut ReplicaConfig,
        address: SocketAddr,
    ) -> Option<LastStep> {
        let SnapshotSummary { code, time_ms, .. } =
            config.restore.as_ref()?.snapshot.summary().ok()?;
        let (has_jobs, own) =
            (code.has(jobs::CLASS), Bootstrap::local(address, config.local_clients.connector()));
        let is_public = watch::Sender::new(!self.pause_jobs);
        config.is_public = Some(is_public.subscribe());
        // `concoord restore`, which restores folders, tells the consequences before it begins.
        let explains = !config.stays_alone;
        Some(Box::new(move || {
            if explains {
                note(format!(
                    "This is the state of {}. All later changes are undone:\n\
                     - Tokens that were revoked since then work again, and erased objects are back.\n\
                     - Leases that have ended since then are valid again, with their fencing tokens.\n\
                     - Timers that have fired since then fire again.",
                    utc(time_ms)
                ));
            }
            if has_jobs && self.pause_jobs {
                let names = jobs::pause_all(own).map_err(|Failure { exit, message }| {
                    Failure::new(
                        exit,
                        format!(
                            "the queues are not paused, so repeat this with --replace: {message}"
                        ),
                    )
                })?;
                note(if explains {
                    format!(
                        "- Jobs that have finished since then run again after `concoord jobs resume`. Paused: {names:?}"
                    )
                } else {
                    format!("These queues of jobs are paused in the restored data: {names:?}")
                });
            } else if has_jobs && explains {
                note(
                    "- Jobs that have finished since then run again. --pause-jobs would hold them.",
                );
            }
            is_public.send_replace(true);
            Ok(())
        }))
    }
}

/// It blocks. If it fails, the replica must stop.
pub(crate) type LastStep = Box<dyn FnOnce() -> Result<(), Failure> + Send>;
