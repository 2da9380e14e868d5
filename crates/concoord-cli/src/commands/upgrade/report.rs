//! Tells what happens during an upgrade: as text for a person, or as events for `concoord.open`.
//!
//! With `--events`, each [`Event`] is one line of JSON on standard output.
//! `concoord/_client/folder/upgrade_command.py` reads these lines.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use concoord::without_folder_addresses;
use concoord_protocol::code::UpgradeError;
use concoord_server::observe::escape;
use serde::Serialize;
use serde_json::Value as Json;

use super::progress::Rewriting;
use crate::exit::Failure;
use crate::output::{note, say_json_line, say_result};

/// An upgrade that takes longer than this gets [`Event::Slow`].
const QUICK_MAX: Duration = Duration::from_secs(1);

/// The form in which the command reports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Report {
    Text,
    /// The result is JSON, and all else is text.
    JsonResult,
    Events,
}

#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum Event {
    /// The upgrade is still running after [`QUICK_MAX`].
    Slow,
    Progress {
        text: String,
    },
    Warning {
        text: String,
    },
    /// This file has the data from before the migration.
    Backup {
        path: String,
    },
    /// The new migrations contradict those that have run, but fit the data in this backup.
    EarlierBackup {
        path: String,
        time_ms: u64,
    },
    /// These files go back to a version that the cluster has had before.
    EarlierFiles {
        files: Vec<String>,
    },
    /// Some files return to a version that a rollback has undone.
    UndoneFiles,
    /// The upgrade fails, because only `--force` lets these files go back to an earlier version.
    NeedsForce,
    /// The upgrade fails, but would succeed with `--drop-values`.
    DroppingFits,
    /// The upgrade has failed. If `is_temporary`, the same command may succeed in a moment.
    Failure {
        reason: String,
        is_temporary: bool,
    },
    Success,
}

impl Report {
    /// Runs the whole upgrade. Sends events if it is slow, and if it fails.
    pub(super) fn during(
        self,
        upgrade: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if self != Self::Events {
            return upgrade();
        }
        let result = thread::scope(|scope| {
            let (_running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                if ended.recv_timeout(QUICK_MAX) == Err(RecvTimeoutError::Timeout) {
                    send(&Event::Slow);
                }
            });
            upgrade()
        });
        if let Err(Failure { message, .. }) = &result {
            let reason = escape::lines(&without_folder_addresses(message));
            send(&Event::Failure { reason, is_temporary: is_temporary(message) });
        }
        result
    }

    pub(super) fn progress(self, text: &str) {
        self.tell(text, &Event::Progress { text: text.into() });
    }

    pub(super) fn warning(self, text: &str) {
        self.tell(&format!("Warning: {text}"), &Event::Warning { text: escape::lines(text) });
    }

    pub(super) fn earlier_files(self, files: Vec<String>) {
        let listed = escape::line(&files.join(", "));
        let text = format!("This upgrade goes back to an earlier version of {listed}.");
        self.tell(&text, &Event::EarlierFiles { files });
    }

    pub(super) fn undone_files(self, listed: &str) {
        self.warning(&format!(
            "this upgrade installs the version of {listed} that a rollback has undone"
        ));
        if self == Self::Events {
            send(&Event::UndoneFiles);
        }
    }

    /// Names the backup from before the `rewriting`.
    pub(super) fn backup(self, file: &Path, rewriting: Rewriting) {
        let path = file.display().to_string();
        let text = format!("The data before the {} is in {path}.", rewriting.noun());
        self.tell(&text, &Event::Backup { path });
    }

    /// Call this only for [`Report::Events`].
    pub(super) fn earlier_backup(file: &Path, time_ms: u64) {
        send(&Event::EarlierBackup { path: file.display().to_string(), time_ms });
    }

    /// Call this only for [`Report::Events`].
    pub(super) fn needs_force() {
        send(&Event::NeedsForce);
    }

    /// Call this only for [`Report::Events`].
    pub(super) fn dropping_fits() {
        send(&Event::DroppingFits);
    }

    pub(super) fn result(self, json: &Json, text: &str) {
        match self {
            Self::Text | Self::JsonResult => say_result(self == Self::JsonResult, json, text),
            Self::Events => send(&Event::Success),
        }
    }

    fn tell(self, text: &str, event: &Event) {
        match self {
            Self::Text | Self::JsonResult => note(text),
            Self::Events => send(event),
        }
    }
}

fn send(event: &Event) {
    say_json_line(&serde_json::to_string(event).expect("all keys are texts"));
}

/// The replicas send an [`UpgradeError`] only as its text.
fn is_temporary(message: &str) -> bool {
    let temporary = [
        UpgradeError::InProgress,
        UpgradeError::Cancelled,
        UpgradeError::VersionRaised,
        UpgradeError::Overtaken,
    ];
    temporary.iter().any(|error| message.starts_with(&error.to_string()))
}
