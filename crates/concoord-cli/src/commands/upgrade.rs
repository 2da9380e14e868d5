//! `concoord upgrade`: switches a running cluster to the code in the local files, and adds, renames
//! and removes classes.

mod backups;
mod conversion;
mod earlier_files;
mod former_names;
pub(crate) mod new_code;
mod plan;
mod progress;
mod repeated_calls;
mod report;
mod rollback;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use concoord::{
    Arguments, CallOptions, Client, Error, Options as ClientOptions, Value, status_of,
    without_folder_addresses,
};
use concoord_protocol::activity::{ClassProgress, MigrationStatus};
use concoord_protocol::classes::{ClassChanges, Intent, UpgradeRequest};
use concoord_protocol::code::{Code, Direction, FORMER_NAMES, UpgradeOptions};
use concoord_protocol::code_notes::RUN_MIGRATIONS;
use concoord_protocol::fingerprint::RULE;
use concoord_protocol::operation::Operation;
use concoord_protocol::package_rule::PackageRule;
use concoord_protocol::version::Versions;
use concoord_protocol::view::View;
use concoord_server::hosting::next_code::{Findings, Installed};
use concoord_server::hosting::python_process;
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};
use signal_hook::consts::{SIGINT, SIGTERM};

use self::conversion::Voters;
use self::earlier_files::Returning;
pub(crate) use self::new_code::CLASS_PART;
use self::plan::{Cluster, Plan, Wanted};
use self::progress::{Progress, Rewriting};
use self::report::Report;
use crate::class_modules;
use crate::cluster_classes;
use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::options::cluster::{ClusterOptions, with_address};
use crate::options::parse::{addresses, package_rule, seconds};
use crate::output::note;
use crate::python;
use crate::text::disk_status;

/// How long the cluster may take to answer, except to the upgrade itself.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

const NOT_INSTALLED: &str =
    "This upgrade was not installed, so it has changed neither the code nor the objects.";

/// Set by Ctrl-C, also if that comes between a rehearsal and the upgrade.
static IS_INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES, group = clap::ArgGroup::new("removal").args(["remove", "rollback"]))]
pub(crate) struct Options {
    /// Classes such as booking.Booking or Schedule, or modules. Classes that the cluster lacks are
    /// added. All hosted classes change together. A switch of Python or packages needs no class
    #[arg(value_name = "CLASS")]
    classes: Vec<String>,
    /// Give a hosted class, or one of values or exceptions, a new name or module. Its old name stays valid.
    /// `old.*=new.*` moves all values and exceptions of a module
    ///
    /// Clients with the old code keep working, so upgrade the cluster first. Values in built-in objects,
    /// jobs and events keep the old name of their class.
    #[arg(long, value_name = "OLD=NEW", value_parser = old_and_new)]
    rename: Vec<(String, String)>,
    /// Remove a class that has no objects, or give up a former name
    #[arg(long, value_name = "CLASS")]
    remove: Vec<String>,
    /// Delete the objects of the removed classes
    #[arg(long, requires = "removal")]
    delete_objects: bool,
    /// Keep the hosted classes that the local files lack, as `concoord.open` does
    ///
    /// A class whose file is missing runs from its stored source. Any other is removed if it has no
    /// objects. Otherwise its objects are kept, and can't be used until the class returns.
    /// Meanwhile its timers wait, and no object of a class to which it refers can be removed.
    #[arg(long, requires = "classes")]
    keep_missing: bool,
    /// Drop the stored fields and attributes that the new code lacks, if they would stop the upgrade
    ///
    /// The fields are deleted before any migration runs. For a folder, the command first saves a backup.
    #[arg(long, requires = "classes")]
    drop_values: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Only show which classes, files and packages would change, and warn of what a rehearsal finds
    #[arg(long)]
    dry_run: bool,

    /// Run the whole migration, report its result, and discard it
    #[arg(long, conflicts_with = "dry_run")]
    rehearse: bool,

    /// Wait until most voters have this Python and these packages, and then switch to them
    ///
    /// Run the command in the new environment, during a rolling update of replicas that have
    /// --await-upgrade. With one or two voters, update all of them first. With five, three updated
    /// voters are enough. The command also installs the local files of your classes. No rollback can undo
    /// the switch: to go back, update the hosts to the old environment in the same way.
    #[arg(long, conflicts_with_all = ["rename", "removal", "dry_run"])]
    wait: bool,
    /// Before a migration, save a backup in this folder
    ///
    /// An upgrade that replicas await always saves one, by default in ./concoord-backups, where
    /// the last three are kept.
    #[arg(long, value_name = "FOLDER")]
    backups: Option<PathBuf>,

    /// Return to the code before the last upgrade
    ///
    /// A rollback reverses no migration. It gives renamed classes their old names, removes added classes,
    /// and drops added fields that still have their defaults. No rollback is possible if objects lack
    /// something that the earlier code requires, or contain an instance of a class that it lacks.
    #[arg(long, conflicts_with_all = ["classes", "rename", "packages", "tasks", "keep_missing", "drop_values"])]
    rollback: bool,

    /// Install a version of a file that an earlier upgrade or a rollback has replaced
    ///
    /// With --rollback: roll back even if values are lost, or a migration may have changed their meaning.
    #[arg(long)]
    force: bool,

    /// Install a replaced version unless it drops a unique index or a reference; for `concoord.open`
    /// and `concoord dev`
    #[arg(long, hide = true)]
    go_back: bool,

    /// Repeat the calls after the last checkpoint with the present Python and packages
    ///
    /// This is for a folder that was not closed normally, and for a cluster in which no replica has the
    /// former Python and packages any more. The calls may compute other results than their clients got.
    /// The command keeps a copy of a folder, or a backup of a cluster's last checkpoint.
    /// It ignores a voter that gives no answer, so first look for such a voter in `concoord status`.
    #[arg(long, conflicts_with_all = [
        "classes", "rename", "removal", "packages", "dry_run", "rehearse", "tasks", "timeout", "json"
    ])]
    repeat_calls: bool,

    /// Check the stored jobs against these tasks, named as for `concoord worker`
    #[arg(long, value_name = "MODULE:JOBS")]
    tasks: Vec<String>,
    /// Abort the upgrade if calls have waited for this long
    ///
    /// It also limits the migration of each page of objects.
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "20s")]
    timeout: Duration,
    /// The Python whose version and packages the cluster is to use
    ///
    /// With two environments on each host, all replicas run methods throughout a change of Python or
    /// packages. Restart the replicas one at a time with `--python OLD --python NEW`. Then run
    /// `concoord upgrade CLASS --python NEW`. Once all replicas have caught up, restart them one at a time
    /// with only the new Python.
    #[arg(long)]
    python: Option<PathBuf>,
    /// Which releases of its Python packages the cluster accepts from now on [default: as before]
    ///
    /// Even with `patch`, these versions must match exactly: 0.0.x, years, pre-releases, and versions that
    /// differ in their epoch or local label. A patch release is also refused if it imports a new package, or
    /// changes the fields of a class. Return to `exact` before you install such a release by an upgrade.
    #[arg(long, value_parser = package_rule(), value_name = "RULE")]
    packages: Option<PackageRule>,
    /// Print JSON
    #[arg(long)]
    json: bool,

    /// Print each warning and the outcome as a line of JSON; for `concoord.open`
    #[arg(long, hide = true, conflicts_with_all = ["json", "dry_run", "rehearse"])]
    events: bool,
}

impl Options {
    fn wanted<'a>(&'a self, classes: &'a [String]) -> Wanted<'a> {
        let Self { rename, remove, delete_objects, .. } = self;
        Wanted { classes, rename, remove, delete_objects: *delete_objects }
    }

    /// Whether the command line says nothing about what to change.
    fn names_nothing(&self) -> bool {
        let changes_classes =
            !self.classes.is_empty() || !self.rename.is_empty() || !self.remove.is_empty();
        !changes_classes && self.packages.is_none() && !self.rollback
    }

    const fn report(&self) -> Report {
        match (self.events, self.json) {
            (true, _) => Report::Events,
            (false, true) => Report::JsonResult,
            (false, false) => Report::Text,
        }
    }

    const fn direction(&self) -> Direction {
        match (self.rollback, self.force) {
            (false, _) if self.drop_values => Direction::DroppingValues,
            (false, _) => Direction::Forward,
            (true, false) => Direction::Rollback,
            (true, true) => Direction::ForcedRollback,
        }
    }
}

fn old_and_new(text: &str) -> Result<(String, String), &'static str> {
    let names = text.split_once('=').map(|(old, new)| (old.trim(), new.trim()));
    let names = names.filter(|(old, new)| !old.is_empty() && !new.is_empty());
    names.map(|(old, new)| (old.into(), new.into())).ok_or("write it as old.Name=new.Name")
}

pub(crate) fn run(options: &Options, installed: Option<PathBuf>) -> Result<(), Failure> {
    let folder = options.cluster.folder();
    if options.repeat_calls
        && let Some(folder) = &folder
    {
        if options.wait || options.backups.is_some() {
            return Err(Failure::usage(
                "a folder needs neither --wait nor --backups for --repeat-calls",
            ));
        }
        return repeated_calls::run(folder, &options.cluster, options.python.clone().or(installed));
    }
    if options.wait && options.cluster.open_folder().is_some() {
        return Err(Failure::usage(
            "--wait is for the hosts of a cluster. A folder is converted when it is opened",
        ));
    }
    let boot = options.cluster.bootstrap();
    // The replica of a folder never awaits an upgrade.
    let mut voters =
        if folder.is_some() || options.events { Voters::default() } else { Voters::ask(&boot) };
    if options.names_nothing() && !options.wait && !voters.any_awaits() {
        return Err(Failure::usage(if options.repeat_calls {
            "--repeat-calls needs a folder, as in -b ./data, or replicas that await an upgrade"
        } else if folder.is_some() || voters.any_is_known() {
            "name a CLASS, as in `concoord upgrade shop.Product`: no replica awaits an upgrade"
        } else {
            "name a CLASS, as in `concoord upgrade shop.Product`. If you are updating Python or \
             packages, check -b and the key with `concoord status`: no replica has answered"
        }));
    }
    let mut retry_after = conversion::FIRST_RETRY;
    options.report().during(|| {
        loop {
            let Ending::LacksVoters(failure) =
                plan_and_carry_out(options, installed.as_deref(), &voters)?
            else {
                return Ok(());
            };
            if !options.wait {
                return Err(failure);
            }
            note(format!("Not yet: {}", failure.message));
            voters = voters.wait_for_more(&boot, retry_after, &IS_INTERRUPTED)?;
            retry_after = (2 * retry_after).min(Duration::from_hours(1));
        }
    })
}

/// How an attempt at an upgrade has ended, unless it has failed for good.
enum Ending {
    Done,
    /// Too few voters are known to have the Python and the packages of the command so far.
    LacksVoters(Failure),
}

fn plan_and_carry_out(
    options: &Options,
    installed: Option<&Path>,
    voters: &Voters,
) -> Result<Ending, Failure> {
    let client_options = ClientOptions { timeout: ANSWER_TIMEOUT, ..ClientOptions::default() };
    let client = Client::connect(&options.cluster.bootstrap(), client_options)?;
    let code = cluster_classes::code(&client)?;
    let list = cluster_classes::list(&client, !options.remove.is_empty())?;
    let names = cluster_classes::interfaces(&client)?;
    let cluster = Cluster { code, names, list };
    let old = &cluster.code;
    let python = python::choose(options.python.as_deref(), installed);
    let (plan, mut new, findings) = if options.rollback {
        let (plan, new) = rollback::plan(&client, &cluster, options.delete_objects)?;
        (plan, new, Findings::default())
    } else {
        plan_from_files(options, &client, &cluster, &python)?
    };
    for text in plan.changed_short_names(&cluster) {
        options.report().warning(&text);
    }
    let returning = earlier_files::carry_over(old, &mut new, options.rollback);
    // The findings come first, because --force does not overcome them.
    let refusal = report_findings(options, &findings, &plan, &python)?;
    let outdated = check_earlier_files(options, returning, &findings.dropped_constraints)?;
    let refusal = refusal.or(outdated);
    if let Some(failure) = check_voters(options, voters, &plan, &switches(old, &new))? {
        return Ok(Ending::LacksVoters(failure));
    }
    match carry_out(options, &client, &cluster, (&plan, &new), voters, refusal) {
        Err(failure) if voters.may_pass_later(&failure) => {
            return Ok(Ending::LacksVoters(failure));
        }
        result => result?,
    }
    // This comes last, since it needs a worker that answers, and a fix must not wait for it.
    if old.has(new_code::JOBS)
        && new.has(new_code::JOBS)
        && !plan.named.is_empty()
        && !options.rollback
    {
        let mut classes = if options.keep_missing { plan.named } else { new.classes() };
        classes.retain(|class| !new.is_absent(class));
        // The check also warns of a module in `--tasks` that can't be imported.
        if !options.tasks.is_empty() || may_have_queues(&client) {
            check_jobs(options, &python, &classes);
        }
    } else if options.rollback && new.has(new_code::JOBS) {
        note("Note: a rollback does not check the stored jobs.");
    }
    Ok(Ending::Done)
}

/// Checks the files that return to a version which an upgrade or a rollback has replaced, and warns of
/// the constraints that the new code drops. Fails if the files are refused, but returns the reason in a
/// dry run.
fn check_earlier_files(
    options: &Options,
    Returning { earlier, undone }: Returning,
    dropped_constraints: &[String],
) -> Result<Option<String>, Failure> {
    let report = options.report();
    let undone_files = escape::line(&undone.join(", "));
    let goes_back = !options.rollback && (!earlier.is_empty() || !undone.is_empty());
    let may_go_back = options.force || options.go_back && dropped_constraints.is_empty();
    if !goes_back || may_go_back {
        if goes_back && !earlier.is_empty() {
            report.earlier_files(earlier);
        }
        if goes_back && !undone.is_empty() {
            report.undone_files(&undone_files);
        }
        dropped_constraints.iter().for_each(|text| report.warning(text));
        return Ok(None);
    }
    let mut lines = Vec::new();
    if !earlier.is_empty() {
        lines.push(format!(
            "an upgrade has replaced this version of {}, so the files on this host may be out of date",
            escape::line(&earlier.join(", "))
        ));
    }
    if !undone.is_empty() {
        lines.push(format!("a rollback has undone this version of {undone_files}"));
    }
    lines.extend_from_slice(dropped_constraints);
    if options.events {
        Report::needs_force();
    } else if earlier.is_empty() {
        lines.push("Correct the files. To install this version again, add --force.".into());
    } else {
        lines.push("Update the files. To go back to this version, add --force.".into());
    }
    refuse(options, &lines)
}

/// Fails for these reasons, but returns them in a dry run.
fn refuse(options: &Options, reasons: &[String]) -> Result<Option<String>, Failure> {
    let reason = format!("{}\n{NOT_INSTALLED}", reasons.join("\n"));
    if options.dry_run { Ok(Some(reason)) } else { Err(Failure::new(Exit::Refused, reason)) }
}

/// Compares the `switches` of Python and packages with the state of a rolling update. Returns why the
/// upgrade must wait for more voters, if it must.
fn check_voters(
    options: &Options,
    voters: &Voters,
    plan: &Plan,
    switches: &[String],
) -> Result<Option<Failure>, Failure> {
    if switches.is_empty() && voters.any_awaits() && options.names_nothing() {
        note(
            "Note: this command has the Python and the packages that the cluster has already, but \
             some replicas have others. Update those hosts, or run the command on one of them.",
        );
    }
    if voters.conversion(options.repeat_calls).is_none() {
        // With --python, the hosts may have both environments.
        let expects_rollout = options.wait
            || voters.any_awaits()
                && options.python.is_none()
                && !options.rollback
                && !options.dry_run;
        let must_wait = expects_rollout && !switches.is_empty();
        return Ok(if must_wait { Some(voters.too_few(switches)) } else { None });
    }
    if !plan.changes.renamed.is_empty() || !plan.changes.removed.is_empty() {
        let text = "most voters await a switch of Python or packages, which can't rename or remove a \
                    class: do that in a later upgrade";
        return Err(Failure::new(Exit::Refused, text));
    }
    Ok(voters.check_settled().err())
}

/// Prints the warnings about the new code. Fails if the code is refused, but returns the reason in
/// a dry run.
fn report_findings(
    options: &Options,
    findings: &Findings,
    plan: &Plan,
    python: &Path,
) -> Result<Option<String>, Failure> {
    let Findings { refusals, edited_migrations, warnings, .. } = findings;
    for warning in warnings.iter().chain(edited_migrations) {
        options.report().warning(warning);
    }
    let has_conflict = !refusals.is_empty() || !edited_migrations.is_empty();
    if let Some(folder) = &options.backups
        && options.events
        && has_conflict
    {
        let saved = backups::list(folder, &options.cluster.credentials()?.path());
        if let Some(it) = saved.iter().find(|it| new_code::migrations_fit(plan, &it.code, python)) {
            Report::earlier_backup(&it.file, it.time_ms);
        }
    }
    if refusals.is_empty() { Ok(None) } else { refuse(options, refusals) }
}

/// Tells what would change, and changes it unless this is a dry run. Only a dry run may have a
/// `refusal` already.
fn carry_out(
    options: &Options,
    client: &Client,
    cluster: &Cluster,
    (plan, new): (&Plan, &Code),
    voters: &Voters,
    refusal: Option<String>,
) -> Result<(), Failure> {
    let old = &cluster.code;
    let mut changed = Vec::from_iter(new.fingerprint.differing(&old.fingerprint));
    changed.retain(|name| !name.starts_with(CLASS_PART) && *name != FORMER_NAMES);
    let conversion = voters.conversion(options.repeat_calls);
    // The hosts that await a conversion confirm the switch.
    let switch_refusal =
        if conversion.is_some() { None } else { check_switches(options, &changed, old, new)? };
    let mut refusal = switch_refusal.or(refusal);
    let mut steps = class_changes(plan, cluster);
    steps.extend(absences(old, new));
    steps.extend(former_names::changes(old, new));
    steps.extend(code_change(&changed, old, new));
    let mut requests = Vec::new();
    if !steps.is_empty() {
        let changes = ClassChanges { replaces: Some(old.digest()), ..plan.changes.clone() };
        let mut request =
            UpgradeRequest { changes, ..UpgradeRequest::of(new.clone(), options.timeout) };
        request.options.direction = options.direction();
        request.options.conversion = conversion;
        requests.push(request);
    }
    if new.interfaces.is_empty() && !new.is_empty() && !options.rehearse {
        steps.push("stop the workers".into());
        requests.push(UpgradeRequest::of(Code::default(), options.timeout));
    }

    if refusal.is_none() {
        refusal = look_ahead(client, options, old, &requests, voters)?;
    }

    let (steps, classes) = (steps.join("; "), options.classes.join(" and "));
    let named = plan.named.join(" and ");
    let noun = options.cluster.noun();
    let mut result = json!({
        "changed": changed,
        "upgraded": !requests.is_empty() && !options.dry_run && !options.rehearse,
        "added": plan.added,
        "renamed": former_names::all_renamed(plan, old, new),
        "removed": plan.changes.removed,
    });
    if let Some((reason, fields)) = refusal.zip(result.as_object_mut()) {
        options.report().warning(&format!("this would be refused: {reason}"));
        fields.insert("refusal".into(), without_folder_addresses(&reason).into());
    }
    let text = match (requests.is_empty(), options.dry_run) {
        (true, _) if plan.named.is_empty() => "there is nothing to change".into(),
        (true, _) => format!("{noun} already runs this version of {named}"),
        (false, true) if options.rollback => format!("a rollback would {steps}"),
        (false, true) => format!("an upgrade would {steps}"),
        (false, false) => {
            let rewriting = Rewriting::of(conversion.is_some());
            let notice = notice(options, &steps, pause_notice(plan, old, new, rewriting));
            let (taken, status) = perform(client, options, &notice, requests, options.rehearse)?;
            status.iter().for_each(|status| note(progress::summary(status, plan, rewriting)));
            if let Some((status, result)) =
                status.zip(result.as_object_mut()).filter(|_| options.rehearse)
            {
                result.insert(
                    "migrated".into(),
                    status.classes.iter().map(|(name, it)| (name, it.total)).collect(),
                );
            }
            let what = if plan.changes_classes() || classes.is_empty() { noun } else { &classes };
            success_text(options, what, taken)
        }
    };
    options.report().result(&result, &text);
    if conversion.is_some() && result.get("upgraded") == Some(&Json::Bool(true)) {
        voters.finish_conversion(options.backups.as_deref());
    }
    Ok(())
}

/// Says which `steps` the upgrade or its rehearsal takes, and what `pause` the calls have to expect.
fn notice(options: &Options, steps: &str, pause: &str) -> String {
    let will = if options.rehearse { "This rehearses an upgrade that would" } else { "This will" };
    format!("{will} {steps}. {pause}")
}

/// Says that the upgrade of `what`, its rehearsal or a rollback has succeeded.
fn success_text(options: &Options, what: &str, taken: Duration) -> String {
    match taken.as_secs_f64() {
        seconds if options.rehearse => {
            format!("the rehearsal succeeded in {seconds:.1} s, and changed nothing")
        }
        seconds if options.rollback => format!("rolled back in {seconds:.1} s"),
        seconds => format!("upgraded {what} in {seconds:.1} s"),
    }
}

/// Returns the changes of the classes that the command names, and the code in the local files.
fn plan_from_files(
    options: &Options,
    client: &Client,
    cluster: &Cluster,
    python: &Path,
) -> Result<(Plan, Code, Findings), Failure> {
    let mut classes = class_modules::expand(&options.classes, &cluster.names, python)?;
    if options.names_nothing() {
        classes = cluster.code.classes();
    }
    // A module may still define a class that this command removes.
    let is_removed = |class: &String| {
        let mut removed = options.remove.iter();
        removed.any(|it| cluster.names.resolve(it, Intent::Destroy).is_ok_and(|it| it == class))
    };
    classes.retain(|class| options.classes.contains(class) || !is_removed(class));
    let mut plan = Plan::new(&options.wanted(&classes), cluster)?;
    let old = &cluster.code;
    let rule = package_rule_after(options.packages, &plan, old)?;
    let needs_indexes = options.keep_missing || options.events;
    let indexes = if needs_indexes { installed_indexes(client)? } else { None };
    let renamed = plan.changes.renamed.clone();
    let installed = Installed {
        code: old,
        renamed: &renamed,
        indexes: indexes.as_ref(),
        keeps_missing: options.keep_missing,
    };
    let (mut new, mut findings) = new_code::for_plan(&plan, old, &installed, python)?;
    if options.keep_missing && remove_absent_without_objects(client, &mut plan, &new)? {
        (new, findings) = new_code::for_plan(&plan, old, &installed, python)?;
    }
    new_code::warn_of_new_writes(&plan, old, &new, options.report());
    new.fingerprint = new.fingerprint.with_rule(rule);
    // A switch migrates all objects by the names of their fields.
    if let Some(class) = findings.changed_class.as_ref().filter(|_| switches(old, &new).is_empty())
    {
        findings.refusals.extend(patch_refusal(class, options, old, &new));
    }
    Ok((plan, new, findings))
}

/// Returns why the `new` code can't be installed with a patch release that has changed this class. The
/// replicas take both releases for the same, so they would not convert the objects.
fn patch_refusal(class: &str, options: &Options, old: &Code, new: &Code) -> Option<String> {
    let advice = if !options.events && options.cluster.folder().is_none() {
        "Run `concoord upgrade --packages exact` while the hosts have the cluster's release. Then \
         change the package by an upgrade, which converts the objects"
    } else if new.fingerprint.differing(&old.fingerprint).is_empty() {
        // The program installs nothing, and the folder is converted at its next start.
        return None;
    } else {
        "Close the folder in all programs. The next `concoord.open` converts the objects"
    };
    Some(format!("a patch release on this host has changed the class {class}. {advice}."))
}

/// Asks the worker for the indexes of the installed classes; `None` if it can't describe them.
fn installed_indexes(client: &Client) -> Result<Option<Json>, Failure> {
    // The worker may first have to repeat the calls since its last checkpoint.
    let method = Operation::GetSchemas.method();
    match client.call_with(method, &Arguments::default(), Duration::MAX, &mut || false) {
        Ok(Value::Str(text)) => {
            Ok(text.parse::<Json>().ok().and_then(|it| it.get("indexes").cloned()))
        }
        Ok(_) | Err(Error::Raised(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Lets the plan remove each absent class of `new` that has no objects. Returns whether there is one.
fn remove_absent_without_objects(
    client: &Client,
    plan: &mut Plan,
    new: &Code,
) -> Result<bool, Failure> {
    if !plan.hosted.iter().any(|class| new.is_absent(class)) {
        return Ok(false);
    }
    let mut empty = cluster_classes::list(client, true)?.classes;
    empty.retain(|class| class.objects == 0 && new.is_absent(&class.name));
    for class in &empty {
        plan.remove_empty(&class.name);
    }
    Ok(!empty.is_empty())
}

/// Fails like [`refuse_switches`], but returns the reason in a dry run.
fn check_switches(
    options: &Options,
    changed: &[&str],
    old: &Code,
    new: &Code,
) -> Result<Option<String>, Failure> {
    if options.python.is_some() || options.rollback {
        return Ok(None);
    }
    match refuse_switches(changed, old, new) {
        Err(failure) if options.dry_run => Ok(Some(failure.message)),
        checked => checked.map(|()| None),
    }
}

/// Saves a backup if one is due, or rehearses for a dry run. Returns why the cluster would refuse the
/// latter.
fn look_ahead(
    client: &Client,
    options: &Options,
    old: &Code,
    requests: &[UpgradeRequest],
    voters: &Voters,
) -> Result<Option<String>, Failure> {
    let Some(first) = requests.first().filter(|it| !it.code.is_empty()) else { return Ok(None) };
    if options.dry_run {
        return match rehearse(client, options, first) {
            Ok(_) => Ok(None),
            Err(Failure { exit: Exit::Refused, message }) => Ok(Some(message)),
            Err(Failure { message, .. }) => {
                options.report().warning(&format!("the rehearsal has not ended: {message}"));
                Ok(None)
            }
        };
    }
    if options.rehearse {
        return Ok(None);
    }
    if first.options.conversion.is_some() {
        voters.save_backup(options.backups.as_deref(), &options.cluster, options.report())?;
    } else if let Some(folder) = &options.backups
        && may_migrate(client, options, old, first)?
    {
        let runs_migration = has_new_migration(old, &first.code);
        let losses = backups::Losses { runs_migration, drops_values: options.drop_values };
        backups::save(folder, losses, &options.cluster, options.report())?;
    }
    Ok(None)
}

/// Returns false only if a rehearsal shows that no record needs a migration, and that the upgrade
/// can be undone by installing the old files.
fn may_migrate(
    client: &Client,
    options: &Options,
    old: &Code,
    request: &UpgradeRequest,
) -> Result<bool, Failure> {
    let status = rehearse(client, options, request).inspect_err(|failure| {
        if options.events
            && failure.exit == Exit::Refused
            && fits_by_dropping(client, options, request)
        {
            Report::dropping_fits();
        }
    })?;
    let has_new_migration = has_new_migration(old, &request.code);
    let is_migrated =
        |class: &ClassProgress| class.total > 0 || has_new_migration && class.reason.is_some();
    Ok(status.is_none_or(|status| status.classes.values().any(is_migrated)))
}

fn has_new_migration(old: &Code, new: &Code) -> bool {
    new.sources.get(RUN_MIGRATIONS) != old.sources.get(RUN_MIGRATIONS)
}

/// Returns whether a rehearsal succeeds with `--drop-values`.
fn fits_by_dropping(client: &Client, options: &Options, request: &UpgradeRequest) -> bool {
    let mut dropping = request.clone();
    dropping.options.direction = Direction::DroppingValues;
    rehearse(client, options, &dropping).is_ok()
}

/// Returns what would be migrated; `None` if no member has told that.
fn rehearse(
    client: &Client,
    options: &Options,
    request: &UpgradeRequest,
) -> Result<Option<MigrationStatus>, Failure> {
    let notice = "A rehearsal checks the stored objects.";
    Ok(perform(client, options, notice, vec![request.clone()], true)?.1)
}

/// Makes the requests, of which only the first one migrates. Returns their time, and what was migrated.
fn perform(
    client: &Client,
    options: &Options,
    notice: &str,
    mut requests: Vec<UpgradeRequest>,
    is_rehearsal: bool,
) -> Result<(Duration, Option<MigrationStatus>), Failure> {
    let boot = &options.cluster.bootstrap();
    let (view, first) = (&cluster_view(boot)?, requests.first_mut().expect("something changes"));
    check_releases(view)?;
    let disks =
        disk_status::ask(boot, view.members.iter().map(|(member, _)| member), ANSWER_TIMEOUT);
    let limits =
        disks.into_iter().filter_map(|(address, it)| Some((it.copyable?, address.clone())));
    let copy_limit = limits.min_by_key(|(bytes, _)| *bytes);
    first.options = UpgradeOptions { is_rehearsal, copy_limit, ..first.options.clone() };
    note(notice);
    let rewriting = Rewriting::of(first.options.conversion.is_some());
    let progress = Progress { boot, view, code: first.code.digest(), rewriting };
    let show = |line: &str| {
        let label = if is_rehearsal { "Rehearsal: " } else { "" };
        options.report().progress(&format!("{label}{line}"));
    };
    let started = Instant::now();
    progress.show_during(&show, || requests.iter().try_for_each(|it| upgrade(client, it)))?;
    let taken = started.elapsed();
    let status = progress.of_members().next();
    Ok((taken, status))
}

/// Returns false only if the cluster says that it has no queue of jobs. Each folder has the class
/// `Jobs`, but most have no queue.
fn may_have_queues(client: &Client) -> bool {
    let Ok(list) = cluster_classes::list(client, true) else { return true };
    list.classes.iter().any(|class| class.name == new_code::JOBS && class.objects > 0)
}

/// Warns of the stored jobs that don't fit the local files.
fn check_jobs(options: &Options, python: &Path, classes: &[String]) {
    let mut command = Command::new(python);
    command.args(python_process::arguments("concoord._tools.check_jobs"));
    command.args([options.cluster.bootstrap(), classes.join(" ")]).args(&options.tasks);
    let checked = if options.events {
        command.output().map(|output| {
            let lines = String::from_utf8_lossy(&output.stderr);
            let warnings = lines.lines().filter_map(|line| line.strip_prefix("Warning: "));
            warnings.for_each(|warning| options.report().warning(warning));
        })
    } else {
        python::run(&mut command).map(drop)
    };
    if let Err(error) = checked {
        options.report().warning(&format!("the stored jobs were not checked: {error}"));
    }
}

/// Returns the rule that the cluster has after the upgrade. `named` is that of `--packages`.
fn package_rule_after(
    named: Option<PackageRule>,
    plan: &Plan,
    old: &Code,
) -> Result<PackageRule, Failure> {
    if named == Some(PackageRule::Patch) && plan.hosted.is_empty() {
        let text = "a cluster with no Python class has no rule for packages: name a class to add";
        return Err(Failure::new(Exit::Refused, text));
    }
    Ok(named.unwrap_or_else(|| old.fingerprint.package_rule()))
}

/// Fails if the hosts would need another Python or other packages. A command in an outdated
/// environment must not revert them by accident.
fn refuse_switches(changed: &[&str], old: &Code, new: &Code) -> Result<(), Failure> {
    let switches: Vec<String> = changed.iter().filter_map(|name| switch(name, old, new)).collect();
    if switches.is_empty() {
        return Ok(());
    }
    let mut text = format!(
        "this would switch {}: run the command in the cluster's environment, or add --wait \
         during a rolling update. If the hosts have both environments, confirm the switch by naming \
         the new one with --python",
        switches.join(", ")
    );
    let mut versions = changed.iter().filter_map(|name| versions(name, old, new));
    if versions.all(|(from, to)| PackageRule::Patch.accepts(from, to)) {
        text += ". With --packages patch, the cluster accepts both releases";
    }
    Err(Failure::new(Exit::Refused, text))
}

/// Describes the changed entries of the fingerprint, if there are any.
fn code_change(changed: &[&str], old: &Code, new: &Code) -> Option<String> {
    if changed.is_empty() && !new.is_empty() && !new.fingerprint.has_same_marks(&old.fingerprint) {
        return Some("change the list of recorded methods".into());
    }
    let names = changed.iter().map(|name| match *name {
        RULE => format!("the {RULE} to {}", new.fingerprint.package_rule()),
        _ => switch(name, old, new).unwrap_or_else(|| (*name).into()),
    });
    (!changed.is_empty()).then(|| format!("change {}", names.collect::<Vec<_>>().join(", ")))
}

/// Describes each change of a class, as in `add shop.Invoice`.
fn class_changes(plan: &Plan, cluster: &Cluster) -> Vec<String> {
    let ClassChanges { embedded, renamed, removed, .. } = &plan.changes;
    let added = plan.added.iter().map(|class| format!("add {class}"));
    let updated = embedded.iter().filter(|it| !plan.added.contains(&it.class));
    let updated = updated.map(|it| format!("change the methods of {}", it.class));
    let renamed = renamed.iter().map(|(old, new)| format!("rename {old} to {new}"));
    let removed = removed.iter().map(|name| match cluster.objects(name) {
        0 if cluster.names.renamed.contains_key(name) => format!("give up the former name {name}"),
        0 => format!("remove {name}"),
        count => format!("remove {name} and delete its objects ({count})"),
    });
    added.chain(updated).chain(renamed).chain(removed).collect()
}

/// Describes each class that becomes absent, or that returns.
fn absences(old: &Code, new: &Code) -> Vec<String> {
    let describe = |class: String| match (old.is_absent(&class), new.is_absent(&class)) {
        (false, true) => Some(format!("keep the objects of {class}, which the files lack")),
        (true, false) => Some(format!("bring back {class}")),
        (false, false) | (true, true) => None,
    };
    new.classes().into_iter().filter_map(describe).collect()
}

/// Returns the view of the first member in the list that answers.
fn cluster_view(boot: &str) -> Result<View, Failure> {
    let view_of = |address| status_of(&with_address(boot, address), ANSWER_TIMEOUT).ok()?.view;
    let text = "no member has told its release: `concoord status` shows which ones answer";
    let addresses = addresses(boot, ANSWER_TIMEOUT)?;
    addresses.iter().find_map(view_of).ok_or_else(|| Failure::new(Exit::NotReady, text))
}

/// Refuses a cluster that is between two releases.
fn check_releases(view: &View) -> Result<(), Failure> {
    // The new code has the ready-made classes of this command's release.
    if view.version > Versions::SUPPORTED.max {
        let text =
            "the cluster has a newer release of ConCoord than this command: install that release";
        return Err(Failure::new(Exit::Refused, text));
    }
    let ahead = view.members.iter().filter(|(member, _)| member.versions.max > view.version);
    let state = match ahead.count() {
        0 => return Ok(()),
        count if count < view.members.len() => "the members run different releases of ConCoord",
        _ => "the cluster switches to its new release of ConCoord only when all members answer",
    };
    let advice = "finish the release upgrade first. `concoord members` shows the versions";
    Err(Failure::new(Exit::Refused, format!("{state}: {advice}")))
}

/// Describes each change of what the hosts provide.
fn switches(old: &Code, new: &Code) -> Vec<String> {
    let changed = new.fingerprint.differing(&old.fingerprint).into_iter();
    changed.filter_map(|name| switch(name, old, new)).collect()
}

/// Describes a change of what the hosts provide, as in `Python from 3.11 to 3.12`.
fn switch(name: &str, old: &Code, new: &Code) -> Option<String> {
    versions(name, old, new).map(|(from, to)| format!("{name} from {from} to {to}"))
}

/// Returns the old and the new version of what the hosts provide; `None` for a source file, and for
/// a package that only one version imports.
fn versions<'a>(name: &str, old: &'a Code, new: &'a Code) -> Option<(&'a str, &'a str)> {
    let from = old.fingerprint.get(name).filter(|_| !new.sources.contains_key(name))?;
    Some((from, new.fingerprint.get(name)?))
}

/// Requests the upgrade and waits for its end. Ctrl-C cancels it.
fn upgrade(client: &Client, request: &UpgradeRequest) -> Result<(), Failure> {
    if IS_INTERRUPTED.load(Ordering::Relaxed) {
        return Err(Failure::new(Exit::Refused, "the command was interrupted before the upgrade"));
    }
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&IS_INTERRUPTED))
            .map_err(Failure::failed)?;
    }
    let result = client.call_as(
        &CallOptions::default(),
        Operation::Upgrade.method(),
        &request.to_arguments(),
        // The migration in the background takes as long as it needs.
        Duration::MAX,
        &mut || IS_INTERRUPTED.load(Ordering::Relaxed),
    );
    let Err(error) = result else { return Ok(()) };
    if let Error::Raised(exception) = &error
        && let [Value::Str(reason)] = exception.args.as_slice()
    {
        let state = if request.code.is_empty() && request.changes == ClassChanges::default() {
            "The classes are removed, but the workers still run: repeat the command to stop them."
        } else if request.options.direction.is_rollback() {
            "Nothing was rolled back. If the earlier code needs an edit, install it by an upgrade."
        } else {
            NOT_INSTALLED
        };
        let text = format!("{reason}\n{state}");
        return Err(Failure::new(Exit::Refused, text));
    }
    if error == Error::Interrupted {
        let text = "asked the cluster to cancel; --dry-run shows whether it had already switched";
        return Err(Failure::new(Exit::Unknown, text));
    }
    let mut failure = Failure::from(error);
    if failure.exit == Exit::Unknown {
        failure.message += ". --dry-run shows whether the cluster has switched";
    }
    Err(failure)
}

fn pause_notice(plan: &Plan, old: &Code, new: &Code, rewriting: Rewriting) -> &'static str {
    if rewriting == Rewriting::Conversion {
        "The objects are converted in the background. Calls wait only at the end."
    } else if plan.changes.migrated_classes(old, new).is_empty() {
        "No object needs a migration. Calls wait only during the switch to the new code."
    } else {
        "Objects that need it migrate in the background. Calls wait only at the end."
    }
}

#[cfg(test)]
mod tests {
    use concoord_protocol::version::Version;
    use concoord_protocol::view::{ClusterId, ForkPoint, Member, ReplicaId, Role};

    use super::*;

    /// Checks a cluster of that version, whose members support the versions up to `highest`.
    fn check(version: u8, highest: [u8; 2]) -> Result<(), Failure> {
        let [voter, learner] = highest.map(|max| Member {
            versions: Versions { min: Version(version), max: Version(max) },
            ..Member::new(ReplicaId(1), ([127, 0, 0, 1], 1).into())
        });
        let mut view = View::first(ClusterId(1), voter, ForkPoint::default());
        view.members.push((learner, Role::Learner));
        view.version = Version(version);
        check_releases(&view)
    }

    #[test]
    fn cluster_between_releases_is_refused() {
        check(6, [6, 6]).unwrap();
        for (version, highest, reason) in [
            (6, [6, 7], "different releases"),
            (7, [7, 7], "newer release"),
            (6, [7, 7], "all members answer"),
        ] {
            let Err(failure) = check(version, highest) else { panic!("{highest:?} is accepted") };
            assert_eq!(failure.exit, Exit::Refused);
            assert!(failure.message.contains(reason), "{}", failure.message);
        }
    }

    #[test]
    fn names_of_a_rename_may_have_blanks() {
        assert_eq!(old_and_new("a.B = a.C"), Ok(("a.B".into(), "a.C".into())));
    }
}
