//! Tells the user what a restore replaces, and what is lost by it.

use concoord_core::format::durable::SnapshotSummary;
use concoord_protocol::code::Code;
use concoord_protocol::view::ClusterId;
use concoord_server::date::wall_ms;
use concoord_server::node::restored_jobs::Pausing;
use concoord_server::observe::escape;

use crate::commands::jobs;
use crate::text::time::{ago, in_words, utc};

/// The plan names at most this many changed files.
const FILES_MAX: usize = 5;

/// The plan warns of a source whose time is this many seconds ahead of this host's clock.
const FUTURE_SECONDS_MIN: u64 = 60;

pub(super) struct Plan<'a> {
    pub(super) source_name: &'a str,
    pub(super) source: &'a SnapshotSummary,
    /// Such as `the folder ./data`.
    pub(super) target_name: String,
    /// The id of the target; `None` if no client has written to the target.
    pub(super) used_target: Option<ClusterId>,
    pub(super) target_code: Option<&'a Code>,
    pub(super) pausing: Pausing,
}

impl Plan<'_> {
    /// Returns lines that name the source and the target, and a line for each consequence.
    pub(super) fn lines(&self) -> Vec<String> {
        let Self { source_name, source, target_name, .. } = self;
        let time = format!("{} ({})", utc(source.time_ms), ago(source.time_ms));
        let mut lines = vec![
            format!("Source: {source_name}, with the data as it was at {time}"),
            format!("Target: {target_name}"),
        ];
        if let Some(target) = self.used_target {
            lines.push("The restore replaces all data of the target:".into());
            lines.extend(self.losses(target));
        } else {
            lines.push("No client has written to the target, so no data is lost.".into());
        }
        let future_seconds = source.time_ms.saturating_sub(wall_ms()) / 1000;
        if future_seconds >= FUTURE_SECONDS_MIN {
            lines.push(format!(
                "- The source's time is {} in the future. `time.time()` in methods will stand still \
                 for that long, unless you run `concoord clock reset` after the restore.",
                in_words(future_seconds)
            ));
        }
        if let Some(code) = self.target_code {
            lines.extend(self.code_changes(code));
        }
        if source.code.has(jobs::CLASS) {
            lines.push(String::from(match self.pausing {
                Pausing::Always => "- All queues of jobs will be paused.",
                Pausing::IfNeeded => {
                    "- If the source has unfinished or scheduled jobs, all queues will be paused. \
                     --no-pause-jobs prevents that."
                }
                Pausing::Never => {
                    "- If the source has unfinished jobs, workers will run them, even if they have done so \
                     before. --pause-jobs prevents that."
                }
            }));
        }
        lines
    }

    fn losses(&self, target: ClusterId) -> Vec<String> {
        let mut lines = Vec::new();
        if target == self.source.view.cluster {
            lines.push(format!("- All changes after {} are lost.", utc(self.source.time_ms)));
            lines.push(
                "- Timers that have fired since then fire again, and leases that have ended since then \
                 are valid again."
                    .into(),
            );
        } else {
            lines.push(format!(
                "- All objects of the target are lost. The source is from another cluster or folder, whose \
                 id is {}.",
                self.source.view.cluster
            ));
        }
        lines.push("- Objects that were erased after the time of the source come back.".into());
        lines
    }

    fn code_changes(&self, present: &Code) -> Vec<String> {
        let mut lines = Vec::new();
        let mut classes = present.classes();
        classes.retain(|class| !self.source.code.has(class));
        if !classes.is_empty() {
            let classes = escape::line(&classes.join(", "));
            lines.push(format!(
                "- These classes are removed, since the source lacks them: {classes}."
            ));
        }
        let files = changed_files(present, &self.source.code);
        if !files.is_empty() {
            let files = escape::line(&files.join(", "));
            lines.push(format!(
                "- The source's code replaces the target's code. These files differ: {files}."
            ));
        }
        lines
    }
}

/// Returns the last line of a dry run. `is_allowed`: the restore needs no further `--replace`.
pub(super) const fn end_of_dry_run(is_allowed: bool) -> &'static str {
    if is_allowed {
        "This was a dry run, so nothing has changed. To restore, omit --dry-run."
    } else {
        "This was a dry run, so nothing has changed. To restore, write --replace instead of --dry-run."
    }
}

/// Returns the first few source files that both codes have, with different contents.
fn changed_files(present: &Code, source: &Code) -> Vec<String> {
    let mut names = Vec::new();
    for (name, text) in present.python_files() {
        if source.sources.get(&name).is_some_and(|other| *other != text) {
            names.push(name);
        }
    }
    let unnamed = names.split_off(FILES_MAX.min(names.len()));
    if !unnamed.is_empty() {
        names.push(format!("and {} more files", unnamed.len()));
    }
    names
}
