//! Whether a restore pauses the queues of jobs, and how the user resumes them.

use std::path::Path;

use concoord_server::node::restored_jobs::Pausing;
use concoord_server::observe::escape;
use concoord_server::storage::closed_folder::ClosedFolder;
use concoord_server::storage::{OPEN_FOLDER, shell_word};

use crate::output::note;

#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct JobOptions {
    /// Pause all queues of jobs before any worker can connect
    ///
    /// This is the default for a backup or an archive that has an unfinished job, or a schedule that starts
    /// jobs.
    #[arg(long)]
    pause_jobs: bool,
    /// Pause no queue, so that workers repeat the jobs that have finished since the backup
    #[arg(long, conflicts_with = "pause_jobs")]
    no_pause_jobs: bool,
}

impl JobOptions {
    /// Returns the options for that source. A closed folder has the latest state of its jobs, so moving its
    /// data repeats none. That does not apply to a copy that a folder keeps, or if the restore `goes_back`:
    /// it replaces other data, or gives up the last calls.
    pub(crate) fn for_source(self, source: &Path, goes_back: bool) -> Self {
        let is_kept_copy = || {
            let path = source.canonicalize().unwrap_or_default();
            path.parent().is_some_and(|parent| parent.ends_with(OPEN_FOLDER))
        };
        let is_move = ClosedFolder::exists(source) && !goes_back && !is_kept_copy();
        Self { no_pause_jobs: self.no_pause_jobs || is_move && !self.pause_jobs, ..self }
    }

    pub(crate) const fn pausing(self) -> Pausing {
        if self.pause_jobs {
            Pausing::Always
        } else if self.no_pause_jobs {
            Pausing::Never
        } else {
            Pausing::IfNeeded
        }
    }
}

/// Prints the commands that resume the `paused` queues at the `place` that `-b` would name.
pub(crate) fn explain_resuming(paused: &[String], place: &str) {
    if paused.is_empty() {
        return;
    }
    let word = |text: &str| match text {
        "" => "''".into(),
        _ => escape::line(&shell_word(Path::new(text))),
    };
    let mut lines = vec![String::from(
        "The queues of jobs are paused, because jobs that have finished since the backup would run again. \
         Cancel the jobs that must not run, and then resume each queue:",
    )];
    for queue in paused {
        let (queue, place) = (word(queue), word(place));
        lines.push(if queue.starts_with('-') {
            format!("  concoord jobs resume -b {place} -- {queue}")
        } else {
            format!("  concoord jobs resume {queue} -b {place}")
        });
    }
    note(lines.join("\n"));
}
