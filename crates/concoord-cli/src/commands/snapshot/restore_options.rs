//! What `concoord snapshot restore` does besides starting a replica.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use concoord::Bootstrap;
use concoord_server::node::config::ReplicaConfig;
use concoord_server::node::restored_jobs::HeldJobs;

use super::job_options::{JobOptions, explain_resuming};
use crate::exit::Failure;
use crate::output::note;
use crate::text::time::utc;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct RestoreOptions {
    /// Move what the data folder holds to replaced-N inside it
    #[arg(long)]
    pub(crate) replace: bool,
    /// End as soon as the data folder holds the new cluster
    #[arg(long)]
    pub(crate) no_serve: bool,
    #[command(flatten)]
    pub(crate) jobs: JobOptions,
    /// The queues that the last step has paused. Clones share them.
    #[arg(skip)]
    paused: Arc<OnceLock<Vec<String>>>,
}

impl RestoreOptions {
    /// Returns the options of `concoord restore`.
    pub(crate) fn for_folder(jobs: JobOptions) -> Self {
        Self { no_serve: true, jobs, ..Self::default() }
    }

    /// Fails if an option needs a data folder, and the replica has none.
    pub(crate) fn check(&self, config: &ReplicaConfig) -> Result<(), Failure> {
        if (self.replace || self.no_serve) && config.data_dir.is_none() {
            let text = "--replace and --no-serve need a data folder: omit --in-memory";
            return Err(Failure::usage(text));
        }
        Ok(())
    }

    /// Returns what to run once the replica serves, if it restores a backup.
    pub(crate) fn last_step(
        &self,
        config: &mut ReplicaConfig,
        address: SocketAddr,
    ) -> Option<LastStep> {
        let time_ms = config.restore.as_ref()?.snapshot.summary().ok()?.time_ms;
        let own = Bootstrap::local(address, config.local_clients.connector());
        let held_jobs = HeldJobs::hold(config, self.jobs.pausing());
        // `concoord restore`, which restores folders, tells the consequences itself.
        let explains = !config.stays_alone;
        let (place, paused) = (config.advertise.to_string(), Arc::clone(&self.paused));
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
            let Some(held_jobs) = held_jobs else { return Ok(()) };
            let names = held_jobs.pause(own).map_err(not_paused)?;
            if explains {
                explain_resuming(&names, &place);
            }
            paused.get_or_init(|| names);
            Ok(())
        }))
    }

    /// Returns the queues that the last step has paused.
    pub(crate) fn paused_queues(&self) -> Vec<String> {
        self.paused.get().cloned().unwrap_or_default()
    }
}

fn not_paused(error: concoord::Error) -> Failure {
    let Failure { exit, message } = error.into();
    let text = format!(
        "the queues of jobs can't be paused: {message}\nRepeat the command with --replace. With \
         --no-pause-jobs, it pauses no queue"
    );
    Failure::new(exit, text)
}

/// It blocks. If it fails, the replica must stop.
pub(crate) type LastStep = Box<dyn FnOnce() -> Result<(), Failure> + Send>;
