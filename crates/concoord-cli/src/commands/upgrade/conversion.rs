//! Switches a cluster to another Python or other packages after a rolling update. Such an upgrade is a
//! *conversion*: the replicas that await it convert the objects without the old environment.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use concoord::Status;
use concoord_protocol::code::{Repeats, UpgradeError};
use concoord_protocol::message::Request;
use concoord_protocol::view::Role;
use concoord_server::storage::KeptCopies;

use super::backups::SILENCE_MAX;
use super::progress::Rewriting;
use super::report::Report;
use crate::backup::backup_io::BackupOutput;
use crate::backup::transfer::not_written;
use crate::commands::snapshot::write_requested_backup;
use crate::exit::{Exit, Failure};
use crate::member_statuses;
use crate::options::cluster::{ClusterOptions, with_address};
use crate::output::note;
use crate::replica_connection::ReplicaConnection;

/// Where the backup goes without `--backups`.
const BACKUP_FOLDER: &str = "./concoord-backups";

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `--wait` tries again after this time even without news, since a link may have failed only briefly. The
/// time doubles with each attempt, because each attempt saves a backup.
pub(super) const FIRST_RETRY: Duration = Duration::from_mins(1);

/// The voters that hold objects, at one moment.
#[derive(Default)]
pub(super) struct Voters {
    count: usize,
    awaiting: Vec<Status>,
    /// The voters that serve calls, and so run methods.
    serving: Vec<Status>,
    /// The voters that answer, but neither await nor serve, as during their start.
    unready: Vec<Status>,
}

impl Voters {
    /// Asks all members. If none answers, the result has no voters, and the upgrade reports the failure.
    pub(super) fn ask(boot: &str) -> Self {
        let first = member_statuses::first(boot, ANSWER_TIMEOUT);
        let Some(view) = first.ok().and_then(|status| status.view) else { return Self::default() };
        let mut voters = Self::default();
        for (member, role, answer) in member_statuses::ask_all(boot, &view, ANSWER_TIMEOUT) {
            if role != Role::Voter || member.witness {
                continue;
            }
            voters.count += 1;
            let Ok(status) = answer else { continue };
            if status.awaits_upgrade() {
                voters.awaiting.push(status);
            } else if status.serves_calls() {
                voters.serving.push(status);
            } else {
                voters.unready.push(status);
            }
        }
        voters
    }

    /// Returns what a conversion may repeat; `None` if too few voters await one.
    pub(super) fn conversion(&self, repeats_calls: bool) -> Option<Repeats> {
        if 2 * self.awaiting.len() <= self.count {
            None
        } else if !self.serving.is_empty() {
            Some(Repeats::Nothing)
        } else if repeats_calls {
            Some(Repeats::Calls)
        } else {
            Some(Repeats::Timers)
        }
    }

    /// Whether an upgrade has failed only because too few voters could take part so far.
    pub(super) fn may_pass_later(&self, failure: &Failure) -> bool {
        let beginning = UpgradeError::TooFewAble(String::new()).to_string();
        // If calls must be repeated, the operator has to decide. But a voter that was silent or not
        // ready may still have the old environment, and make that needless.
        let needs_decision =
            failure.message.contains(Repeats::CALLS_OPTION) && self.awaiting.len() == self.count;
        failure.message.starts_with(&beginning) && !needs_decision
    }

    /// Fails if it is still open whether any voter runs methods. The backup and the calls to repeat
    /// both depend on that.
    pub(super) fn check_settled(&self) -> Result<(), Failure> {
        let Some(status) = self.unready.first() else { return Ok(()) };
        if !self.serving.is_empty() {
            return Ok(());
        }
        let text = format!(
            "the replica {} may have later calls than the others, but is not ready ({}). Wait for that \
             replica, or stop it",
            status.replica.address,
            member_statuses::reason(status)
        );
        Err(Failure::new(Exit::NotReady, text))
    }

    pub(super) const fn any_is_known(&self) -> bool {
        self.count > 0
    }

    pub(super) const fn any_awaits(&self) -> bool {
        !self.awaiting.is_empty()
    }

    /// Returns the failure of a command that would make these `switches`, and needs more voters.
    pub(super) fn too_few(&self, switches: &[String]) -> Failure {
        let text = format!("this would switch {}, but {}", switches.join(", "), self.progress());
        Failure::new(Exit::NotReady, text)
    }

    fn progress(&self) -> String {
        let Self { count, awaiting, .. } = self;
        let verb = if awaiting.len() == 1 { "awaits" } else { "await" };
        let needed = count / 2 + 1;
        format!(
            "{} of {count} voters {verb} an upgrade, and the switch needs {needed}",
            awaiting.len()
        )
    }

    /// Waits until most voters await an upgrade, and something has changed since this moment that may let
    /// the next attempt succeed, or until `retry_after` has passed.
    pub(super) fn wait_for_more(
        &self,
        boot: &str,
        retry_after: Duration,
        is_interrupted: &AtomicBool,
    ) -> Result<Self, Failure> {
        note("Waiting for hosts with this Python and these packages. Ctrl-C ends the wait.");
        let mut shown = self.awaiting.len();
        let mut has_news = false;
        let retry_at = Instant::now() + retry_after;
        loop {
            thread::sleep(POLL_INTERVAL);
            if is_interrupted.load(Ordering::Relaxed) {
                return Err(Failure::new(
                    Exit::Refused,
                    "the command was interrupted before the upgrade",
                ));
            }
            let now = Self::ask(boot);
            if now.count > 0 && now.awaiting.len() != shown {
                shown = now.awaiting.len();
                has_news = true;
                note(format!("Now {}.", now.progress()));
            }
            has_news |= now.serving.len() > self.serving.len();
            has_news |= now.awaiting.iter().any(|status| !self.has_seen(status));
            has_news |= now.unready.len() != self.unready.len();
            let is_due = has_news || Instant::now() >= retry_at;
            if is_due && now.conversion(false).is_some() {
                return Ok(now);
            }
        }
    }

    /// Whether the same process of that replica has awaited at this moment.
    fn has_seen(&self, status: &Status) -> bool {
        let mut earlier = self.awaiting.iter();
        earlier.any(|it| it.replica == status.replica && it.uptime_ms <= status.uptime_ms)
    }

    /// Deletes the oldest backups in that folder, and names the voters that have run the old code. Call it
    /// only after a conversion, so that a command that fails deletes no backup.
    pub(super) fn finish_conversion(&self, backups: Option<&Path>) {
        let folder = backups.unwrap_or_else(|| Path::new(BACKUP_FOLDER));
        KeptCopies::before_conversions_in(folder).delete_oldest();
        let addresses =
            Vec::from_iter(self.serving.iter().map(|it| it.replica.address.to_string()));
        if !addresses.is_empty() {
            note(format!("Next, give {} this Python and these packages.", addresses.join(" and ")));
        }
    }

    /// Saves a backup on this host. If no voter runs methods, that is the latest checkpoint.
    pub(super) fn save_backup(
        &self,
        folder: Option<&Path>,
        cluster: &ClusterOptions,
        report: Report,
    ) -> Result<(), Failure> {
        let folder = folder.unwrap_or_else(|| Path::new(BACKUP_FOLDER));
        let unwritten = |path: &Path, error| {
            let mut failure = not_written(path, &error);
            failure.message += "\nName another folder for the backup with --backups.";
            failure
        };
        let copies = KeptCopies::before_conversions_in(folder);
        let file = copies.next_path().map_err(|error| unwritten(folder, error))?;
        let output = BackupOutput::open(&file).map_err(|error| unwritten(&file, error))?;
        let (sources, request) = if self.serving.is_empty() {
            (&self.awaiting, Request::LastCheckpoint)
        } else {
            (&self.serving, Request::Backup)
        };
        let source = sources.iter().max_by_key(|it| it.applied).expect("most voters await");
        let address = with_address(&cluster.bootstrap(), &source.replica.address);
        let connection = ReplicaConnection::open(&address, SILENCE_MAX)?;
        write_requested_backup(
            output,
            &file,
            cluster,
            connection,
            &request,
            SILENCE_MAX,
            &mut || {},
        )?;
        report.backup(&file, Rewriting::Conversion);
        Ok(())
    }
}
