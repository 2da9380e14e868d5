//! Replaces the data of a running cluster.
//!
//! The checks of the source and its conversion come first. The cluster then takes no writes, while the command
//! saves a backup of the present data and uploads the source.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use concoord_protocol::classes::ClassKind;
use concoord_protocol::code::Code;
use concoord_protocol::message::Request;
use concoord_protocol::quota::Size;
use concoord_protocol::view::View;
use concoord_server::date::{timestamp, wall_ms};
use concoord_server::node::restored_jobs::Pausing;
use concoord_server::observe::escape;
use concoord_server::storage::{BackupFile, shell_word};

use super::code_trial::Trial;
use super::prepared_source::PreparedSource;
use super::replacement::Replacement;
use super::restore_plan::{Plan, end_of_dry_run};
use super::uploader::Uploader;
use crate::backup::backup_io::BackupOutput;
use crate::backup::transfer::{connect, not_written};
use crate::cluster_classes;
use crate::commands::snapshot::job_options::explain_resuming;
use crate::commands::snapshot::write_requested_backup;
use crate::commands::{jobs, quota};
use crate::exit::{Exit, Failure};
use crate::member_statuses::{ask_all, first, first_ready, reason};
use crate::options::cluster::ClusterOptions;
use crate::output::{grouped, note, say};

/// How long replicas that have just been started may take to form a cluster.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a member may take to tell its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

const POLL_PAUSE: Duration = Duration::from_millis(200);

/// The download of the backup fails if the replica sends nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The cluster before the restore.
struct Target<'a> {
    options: &'a ClusterOptions,
    boot: &'a str,
    view: View,
    code: Code,
}

pub(super) fn restore(
    replacement: &Replacement<'_>,
    cluster: &ClusterOptions,
    save_as: Option<&Path>,
) -> Result<(), Failure> {
    let boot = cluster.bootstrap();
    let view = serving_view(&boot)?;
    check_no_rolling_update(&boot, &view)?;
    let source = replacement.open_source(&cluster.credentials()?.path(), Some(view.cluster))?;
    let uploader = Uploader::connect(&boot)?;
    let is_unused = uploader.status()?.is_unused;
    let code = cluster_classes::code(&uploader.client)?;
    let target = Target { options: cluster, boot: &boot, view, code };

    let plan = Plan {
        source_name: &source.name,
        source: &source.backup.snapshot.summary().map_err(Failure::failed)?,
        target_name: target.name(),
        used_target: if is_unused { None } else { Some(target.view.cluster) },
        target_code: Some(&target.code),
        pausing: replacement.jobs.pausing(),
    };
    note(plan.lines().join("\n"));
    if !is_unused {
        note(
            "- Writes wait during the restore, and then fail.\n\
             - All sessions end: clients lose their locks, and readers of events get EventsLostError.",
        );
    }
    note("- The cluster keeps its members, keys, revoked tokens and quotas.");
    if !is_unused && !replacement.may_replace && !replacement.is_dry_run {
        let text = "this cluster has data, from clients or from an earlier restore. Add --replace to \
                    replace that data; the command then first saves a backup of that data";
        return Err(Failure::new(Exit::Refused, text));
    }

    let prepared = target.prepare(source.backup, replacement)?;
    drop(source.file);
    target.check_quotas(&prepared)?;
    if replacement.is_dry_run {
        say(end_of_dry_run(is_unused || replacement.may_replace));
        return Ok(());
    }
    uploader.wait_for_other_restore()?;
    // A named pipe waits for its reader, and the cluster must not be closed meanwhile.
    let backup = if is_unused { None } else { Some(open_backup(save_as)?) };
    // Data that clients have written to an unused cluster since then is in no backup, so it must not be
    // replaced.
    let id = uploader.begin(!is_unused)?;
    if let Some((output, file)) = backup {
        target.save_backup(output, &file, &uploader)?;
    }
    let uploader = uploader.replace(id, &prepared)?;
    say(format!("The restore is complete: the cluster now has the data of {}.", source.name));
    report_objects(&uploader);
    explain_resuming(prepared.paused_queues(), cluster.boot_as_given());
    Ok(())
}

/// Returns the view of the cluster, once a replica serves.
fn serving_view(boot: &str) -> Result<View, Failure> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let ready = first_ready(boot, START_TIMEOUT);
        let failure = match first(ready.as_deref().unwrap_or(boot), START_TIMEOUT) {
            Err(failure) if failure.exit == Exit::Refused => return Err(failure),
            Err(failure) => failure,
            Ok(status) => match &status.view {
                Some(view) if status.ready => return Ok(view.clone()),
                Some(_) | None => Failure::new(
                    Exit::NotReady,
                    format!(
                        "the cluster does not serve ({}). If it never will again, start a new one with \
                         `concoord snapshot restore`",
                        reason(&status)
                    ),
                ),
            },
        };
        if Instant::now() >= deadline {
            return Err(failure);
        }
        sleep(POLL_PAUSE);
    }
}

/// Fails while the hosts have different environments, since no code runs on all of them.
fn check_no_rolling_update(boot: &str, view: &View) -> Result<(), Failure> {
    for (member, _, answer) in ask_all(boot, view, STATUS_TIMEOUT) {
        if answer.is_ok_and(|status| status.awaits_upgrade()) {
            let text = format!(
                "the replica {} has another Python or other packages than the cluster. Finish or undo \
                 the rolling update first, or stop that replica",
                member.address
            );
            return Err(Failure::new(Exit::Refused, text));
        }
    }
    Ok(())
}

impl Target<'_> {
    /// Names the members too, since few operators know the ids of their clusters.
    fn name(&self) -> String {
        let members = self.view.members.iter().map(|(member, _)| member.address.to_string());
        format!("the cluster {}, at {}", self.view.cluster, Vec::from_iter(members).join(", "))
    }

    /// Returns the source with code that the replicas can run.
    fn prepare(
        &self,
        backup: BackupFile,
        replacement: &Replacement<'_>,
    ) -> Result<PreparedSource, Failure> {
        let code = backup.snapshot.summary().map_err(Failure::failed)?.code;
        let rule = self.code.fingerprint.package_rule();
        let needs_changes = backup.tables.is_none()
            || replacement.jobs.pausing() != Pausing::Never && code.has(jobs::CLASS)
            || !code.is_empty() && code.fingerprint.package_rule() != rule;
        if !needs_changes {
            let trial = Trial::of(&code, self.boot, &self.view)?;
            if trial.refusals.is_empty() {
                warn_of_silent(&trial);
                return PreparedSource::unchanged(backup);
            }
        }

        note("Loading the source into a temporary folder, to prepare it for the replicas.");
        let key_file = self.options.credentials()?.path();
        let prepared = PreparedSource::converted(backup, rule, replacement, &key_file)?;
        let code = prepared.snapshot().summary().map_err(Failure::failed)?.code;
        let trial = Trial::of(&code, self.boot, &self.view)?;
        if !trial.refusals.is_empty() {
            let text = format!(
                "these replicas can't run the code of the source:\n  {}\nNothing has changed. Run the \
                 command on a host with the same Python and packages as the replicas, and install there \
                 and on the replicas all that the classes import",
                trial.refusals.join("\n  ")
            );
            return Err(Failure::new(Exit::Refused, text));
        }
        warn_of_silent(&trial);
        Ok(prepared)
    }

    /// Fails if the cluster would be above one of its quotas at once.
    fn check_quotas(&self, source: &PreparedSource) -> Result<(), Failure> {
        let replica = first_ready(self.boot, START_TIMEOUT).unwrap_or_else(|| self.boot.into());
        let Some(quotas) = quota::ask(&replica, START_TIMEOUT)? else { return Ok(()) };
        let bytes = source.bytes();
        let memory_bytes = source.memory_bytes()?;
        let text = if bytes > quotas.limits.stored {
            format!(
                "the source has {}, and the cluster's quota is {}. Nothing has changed. Raise the quota \
                 with `concoord quota --quota SIZE`",
                Size(bytes),
                Size(quotas.limits.stored)
            )
        } else if memory_bytes > quotas.limits.memory {
            format!(
                "the source needs more memory than the quota of {}, namely {}. Nothing has changed. \
                 Raise the quota with `concoord quota --memory-quota SIZE`",
                Size(quotas.limits.memory),
                Size(memory_bytes)
            )
        } else {
            return Ok(());
        };
        Err(Failure::new(Exit::Refused, text))
    }

    /// Saves the present data. The cluster must be closed for writes.
    fn save_backup(
        &self,
        output: BackupOutput,
        file: &Path,
        uploader: &Uploader<'_>,
    ) -> Result<(), Failure> {
        let connection = connect(self.options, SILENCE_MAX).map_err(unsaved)?;
        let (request, on_progress) = (&Request::Backup, &mut uploader.progress_reporter());
        write_requested_backup(
            output,
            file,
            self.options,
            connection,
            request,
            SILENCE_MAX,
            on_progress,
        )
        .map_err(unsaved)?;
        note(format!(
            "Saved the cluster's present data in {}. To undo the restore later, restore that file.",
            shell_word(file)
        ));
        Ok(())
    }
}

/// Opens the file for the backup of the present data, and also returns its name.
fn open_backup(save_as: Option<&Path>) -> Result<(BackupOutput, PathBuf), Failure> {
    let file = save_as.map_or_else(unused_backup_name, PathBuf::from);
    let output = BackupOutput::open(&file).map_err(|error| unsaved(not_written(&file, &error)))?;
    Ok((output, file))
}

fn unsaved(Failure { exit, message }: Failure) -> Failure {
    let text = format!(
        "nothing has changed, because the present data must be saved first: {message}\n--save-as names \
         another file. If the cluster can't save its data, stop it, and start a new one with `concoord \
         snapshot restore`"
    );
    Failure::new(exit, text)
}

/// Returns a name such as `before-restore-20270131T140500Z.snap`, which no file in the current folder has.
fn unused_backup_name() -> PathBuf {
    let time = timestamp(wall_ms()).strftime("%Y%m%dT%H%M%SZ").to_string();
    let mut file = PathBuf::from(format!("before-restore-{time}.snap"));
    let mut number = 1;
    while file.exists() {
        number += 1;
        file = format!("before-restore-{time}-{number}.snap").into();
    }
    file
}

fn warn_of_silent(trial: &Trial) {
    for address in &trial.silent {
        note(format!(
            "Warning: the replica {address} does not answer. It gets the restored data when it returns, \
             and then needs the same Python and packages as the other replicas."
        ));
    }
}

/// Waits until the new worker serves, and prints how many objects each class has.
fn report_objects(uploader: &Uploader<'_>) {
    let classes = match cluster_classes::list(&uploader.client, true) {
        Ok(list) => list.classes,
        Err(Failure { message, .. }) => {
            return note(format!("Warning: the cluster serves no Python objects yet: {message}"));
        }
    };
    let mut counts = Vec::new();
    for class in
        classes.iter().filter(|class| class.kind != ClassKind::BuiltIn && class.objects > 0)
    {
        counts.push(format!("{} of {}", grouped(class.objects), escape::line(&class.name)));
    }
    if !counts.is_empty() {
        say(format!("Number of objects: {}.", counts.join(", ")));
    }
}
