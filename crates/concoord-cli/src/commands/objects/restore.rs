//! `concoord objects restore`: puts objects of a backup back into a running cluster.
//!
//! The command copies their records, migrates them to the cluster's code on this host, and sends
//! them. Each object changes at once, however many calls that takes.

mod difference;
mod order;
mod selected;
mod sender;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use concoord::Client;
use concoord_protocol::classes::Intent;
use concoord_protocol::code::Direction;
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};

use self::selected::Selected;
use self::sender::{Done, NotDone, Sender};
use super::name_list;
use crate::backup::source::{AtOption, Source};
use crate::cluster_classes;
use crate::commands::export::saved::Saved;
use crate::exit::{Exit, Failure};
use crate::options::cluster::ClusterOptions;
use crate::output::{note, say, say_json};
use crate::python;

/// The ready-made classes whose state only fits together with their timers, or with other objects.
const INTERWOVEN: [&str; 5] = ["jobs", "jobpage", "storedjob", "schedule", "ratelimiter"];

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("selection").required(true).args(["names", "prefix", "stdin"]))]
// clap would print the group before the class.
#[command(
    override_usage = "concoord objects restore [OPTIONS] --backup <FILE|URL> <CLASS> [NAME]..."
)]
pub(crate) struct Options {
    /// Name of the class; its full name if a built-in class has the same short name
    class: String,
    /// Names of the objects
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Restore all objects of the backup whose names start with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Read the names from standard input, as `concoord objects list CLASS --names` prints them
    ///
    /// The list is UTF-8, with one name in each line. A line that begins with a double quote is a JSON
    /// string. Any other line is the name exactly as it is.
    #[arg(long)]
    stdin: bool,
    /// Restore the other objects even if the backup lacks some of the named ones
    #[arg(long)]
    skip_missing: bool,
    /// A file of `concoord snapshot save`, or the URL of an archive
    #[arg(long, value_name = "FILE|URL")]
    backup: PathBuf,
    #[command(flatten)]
    at: AtOption,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// The code of the backup was rolled back since: migrate as `concoord upgrade --rollback` does
    #[arg(long)]
    rollback: bool,
    /// Do so even if values of its new fields are lost
    #[arg(long, requires = "rollback")]
    force: bool,
    /// Use the backup even if none of your keys has signed it. It can run code here and on the replicas
    #[arg(long)]
    trust: bool,
    /// The Python that migrates the objects; repeat the option if the backup's code needs another one
    #[arg(long)]
    python: Vec<PathBuf>,
}

/// The cluster to repair, and the options that all of `concoord objects` share.
pub(crate) struct Target<'a> {
    pub(crate) client: &'a Client,
    pub(crate) cluster: &'a ClusterOptions,
    pub(crate) timeout: Duration,
    pub(crate) as_json: bool,
}

pub(crate) fn run(
    target: &Target<'_>,
    options: &Options,
    installed: Option<&Path>,
) -> Result<(), Failure> {
    let (code, interfaces) =
        (cluster_classes::code(target.client)?, cluster_classes::interfaces(target.client)?);
    let class = interfaces.find(&options.class, Intent::Destroy)?.class.clone();
    let module = class.strip_prefix("concoord.object.").and_then(|it| it.split('.').next());
    if !code.has(&class) || module.is_some_and(|it| INTERWOVEN.contains(&it)) {
        let text = format!(
            "{class} is none of your Python classes. `concoord export --backup` shows what its objects held"
        );
        return Err(Failure::new(Exit::Refused, text));
    }
    let named =
        if options.stdin { name_list::read()? } else { options.names.iter().cloned().collect() };
    if options.stdin && named.is_empty() {
        return Err(Failure::usage("standard input has no names"));
    }
    options.at.require_for(&options.backup)?;
    let key_file = target.cluster.credentials()?.path();
    let source = Source::open(&options.backup, options.at, &key_file)?;
    if !options.trust {
        source.require_signature(&key_file, false)?;
    }
    let is_wanted = |name: &str| {
        options.prefix.as_ref().map_or_else(|| named.contains(name), |it| name.starts_with(it))
    };
    let default = [python::choose(None, installed)];
    let pythons = if options.python.is_empty() { &default[..] } else { &options.python };
    let direction = match (options.rollback, options.force) {
        (false, _) => Direction::Forward,
        (true, false) => Direction::Rollback,
        (true, true) => Direction::ForcedRollback,
    };
    let selected = Selected::of(
        &Saved::of(source)?,
        class,
        &is_wanted,
        (code, &interfaces),
        (pythons, direction),
    )?;
    let complete = check_missing(&Vec::from_iter(named.difference(&selected.names)), options);
    // A dry run also shows the other objects.
    if complete.is_err() && (!options.dry_run || selected.names.is_empty()) {
        return complete;
    }
    if selected.names.is_empty() {
        return Err(Failure::new(Exit::Missing, "the backup has no such object"));
    }
    let done =
        if options.dry_run { compare(target, &selected) } else { restore(target, &selected) };
    note(
        "Existing objects keep their timers. Removed ones get their old timers, and come back even if they were erased. Restored leases are valid again.",
    );
    done.and(complete)
}

/// Prints the names that the backup lacks. Fails if there are any, unless the user wants to skip them.
fn check_missing(missing: &[&String], options: &Options) -> Result<(), Failure> {
    for name in missing {
        note(format!("{name:?} is not in the backup, and stays as it is."));
    }
    let mistakes = missing.iter().filter_map(|it| name_list::likely_mistake(it));
    for mistake in BTreeSet::from_iter(mistakes) {
        note(mistake);
    }
    if missing.is_empty() || options.skip_missing {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Missing,
        format!(
            "the backup lacks {} of the objects, so nothing was restored: correct their names, or add \
             --skip-missing",
            missing.len()
        ),
    ))
}

fn compare(target: &Target<'_>, selected: &Selected) -> Result<(), Failure> {
    let present = Saved::of(Source::fetch(target.cluster, target.timeout, &std::env::temp_dir())?)?;
    let now = present.states(&selected.class, &|name| selected.names.contains(name))?;
    let sender = Sender::new(target.client, target.timeout, selected);
    let mut results = Vec::new();
    for (name, then) in selected.states(&present)? {
        let changes = difference::between(now.get(&name).unwrap_or(&json!({})), &then);
        let outcome = match sender.check(&name) {
            Err(failure) => format!("would fail: {}", failure.message),
            Ok(()) if !now.contains_key(&name) => "would be created again".into(),
            Ok(()) if changes.is_empty() => "is unchanged".into(),
            Ok(()) => "would change".into(),
        };
        if !target.as_json {
            say(format!("{name:?} {outcome}{}", difference::to_text(&changes)));
        }
        results.push(json!({ "name": name, "outcome": outcome, "changes": changes }));
    }
    if target.as_json {
        say_json(&results.into());
    }
    note("A dry run does not check unique indexes.");
    Ok(())
}

fn restore(target: &Target<'_>, selected: &Selected) -> Result<(), Failure> {
    let mut sender = Sender::new(target.client, target.timeout, selected);
    let mut results = Vec::new();
    let mut report = |name: &str, outcome: &str| {
        if target.as_json {
            results.push(json!({ "name": name, "outcome": outcome }));
        } else {
            say(format!("{name:?} {}", escape::line(outcome)));
        }
    };
    let failed = order::restore_all(&mut sender, &selected.names, &mut |name, done| match done {
        Done::Restored => report(name, "is restored"),
        Done::CreatedAgain => report(name, "is created again"),
    })?;
    for (name, NotDone { failure, owners }) in &failed {
        let taken =
            if owners.is_empty() { String::new() } else { format!(" (taken by {owners:?})") };
        report(name, &format!("has failed: {}{taken}", failure.message));
    }
    if failed.values().any(|it| it.failure.message.contains("DuplicateError")) {
        note(
            "--dry-run shows the key that is taken. Change or remove its owner, or restore that, too.",
        );
    }
    if target.as_json {
        say_json(&Json::from(results));
    }
    note(
        "What later calls have done to other objects, to jobs and to other systems is not undone.",
    );
    match failed.len() {
        0 => Ok(()),
        count => Err(Failure::new(
            Exit::Raised,
            format!("{count} of the {} objects in the backup have failed", selected.names.len()),
        )),
    }
}
