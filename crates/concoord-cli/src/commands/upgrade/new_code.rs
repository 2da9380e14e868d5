//! Makes the code that an upgrade sends. The cluster's stored code never runs on this host.

use std::collections::BTreeMap;
use std::path::Path;

use concoord_protocol::code::{Code, READY_MADE_FOLDER};
use concoord_protocol::code_notes::{OUTLINES, RUN_MIGRATIONS};
use concoord_protocol::fingerprint::{Fingerprint, marked_class};
use concoord_server::hosting::local_code;
use concoord_server::hosting::next_code::{self, Findings, Installed};
use concoord_server::node::config::WorkerSpec;
use serde_json::json;

use super::former_names;
use super::plan::Plan;
use super::report::Report;
use crate::commands::check;
use crate::exit::{Exit, Failure};
use crate::output::note;
use crate::runtime::runtime;

/// The part of a fingerprint that has the version of Python.
const PYTHON: &str = "Python";

/// A fingerprint has a part with this prefix for each class but the first.
pub(crate) const CLASS_PART: &str = "class ";

pub(super) const JOBS: &str = "concoord.object.jobs.Jobs";

/// What this host lacks of a class.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Missing {
    Module,
    Class,
}

/// Names the methods that are no longer read-only.
pub(super) fn warn_of_new_writes(plan: &Plan, old: &Code, new: &Code, report: Report) {
    for before in &old.interfaces {
        let class = plan.changes.renamed.get(&before.class).unwrap_or(&before.class);
        let Some(after) = new.interfaces.iter().find(|it| it.class == *class) else { continue };
        for method in &after.methods {
            if before.is_read_only(&method.name) && !method.read_only {
                report.warning(&format!(
                    "{class}.{} is no longer read-only. Tokens that may only read lose it when \
                     the upgrade begins. Calls that are waiting then may still run the new code.",
                    method.name
                ));
            }
        }
    }
}

/// Returns the code for the hosted classes of the plan. It needs Python only if they may change.
/// `installed` describes `old`.
pub(super) fn for_plan(
    plan: &Plan,
    old: &Code,
    installed: &Installed<'_>,
    python: &Path,
) -> Result<(Code, Findings), Failure> {
    let keeps_names = plan.renamed_values.is_empty() && plan.given_up.is_empty();
    if plan.named.is_empty() && plan.hosted == old.classes() && keeps_names {
        return Ok((old.clone(), Findings::default()));
    }
    if plan.hosted.is_empty() {
        return Ok((without_classes(old)?, Findings::default()));
    }
    let load = |classes: &[String], installed| -> Result<(Code, Findings), Failure> {
        let mut spec = WorkerSpec::python(&[python.into()], classes.into());
        for command in &mut spec.commands {
            command.extend(former_names::worker_arguments(plan, old));
        }
        let runtime = runtime()?;
        let checker = runtime.block_on(async { check::Checker::start(python, classes) });
        let (code, mut findings) = collect(&spec, installed)?;
        // With `--keep-missing`, the local files may lack the classes that are not named.
        let checks_all = installed.is_none_or(|it: &Installed<'_>| !it.keeps_missing);
        let mut checked = if checks_all { classes.to_vec() } else { plan.named.clone() };
        checked.retain(|class| !code.is_absent(class));
        findings.warnings.extend(runtime.block_on(checker.warnings(&checked)));
        Ok((code, findings))
    };
    let mut failure = match load(&plan.hosted, Some(installed)) {
        Ok((code, findings)) => return Ok((without_removed(code, plan)?, findings)),
        Err(failure) => failure,
    };
    if failure.message.contains(" can't be renamed: ") {
        failure.exit = Exit::Refused;
    }
    let lacking = plan.hosted.iter().find_map(|it| Some((it, missing(it, &failure.message)?)));
    let Some((class, missing)) = lacking else { return Err(failure) };
    let names_only_ready_made = plan.named.iter().all(|it| it.starts_with("concoord.object."));
    if !old.has(class) {
        failure.exit = Exit::Refused;
        failure.message += &format!("\nThe cluster has no class {class}, and nothing was changed.");
    } else if missing == Missing::Module
        && names_only_ready_made
        && !plan.named.contains(class)
        && plan.hosted.starts_with(&old.classes())
    {
        let kept = Vec::from_iter(old.classes().into_iter().filter(|it| !plan.named.contains(it)));
        note(format!("{class} is not here: the cluster keeps its code of {}.", kept.join(", ")));
        let (ready_made, findings) = load(&plan.named, None)?;
        return Ok((with_ready_made(old, &ready_made, &plan.hosted)?, findings));
    } else {
        failure.message += &format!(
            "\nAll hosted classes change together, and {class} is one of them. If it has a new \
             name, add --rename {class}=module.Name; if it is gone, --remove {class}."
        );
        if missing == Missing::Module {
            failure.message += " `concoord classes --write FOLDER` writes the cluster's files.";
        }
    }
    Err(failure)
}

/// Returns whether the migrations in the local files agree with those that `earlier` code has run.
pub(super) fn migrations_fit(plan: &Plan, earlier: &Code, python: &Path) -> bool {
    let mut classes = plan.hosted.clone();
    classes.retain(|class| plan.named.contains(class) || earlier.has(class));
    let spec = WorkerSpec::python(&[python.into()], classes);
    let installed = Installed {
        code: earlier,
        renamed: &plan.changes.renamed,
        // The code is discarded, so an absent class needs no indexes.
        indexes: Some(&json!({})),
        keeps_missing: true,
    };
    collect(&spec, Some(&installed))
        .is_ok_and(|(_, it)| it.refusals.is_empty() && it.edited_migrations.is_empty())
}

/// Returns the previous code with the present ready-made classes, and the present list of the
/// migrations that have run.
pub(super) fn for_rollback(previous: &Code, present: &Code) -> Result<Code, Failure> {
    // The previous code describes the records of such a class as they were before its return.
    let has_returned = |class: &String| previous.is_absent(class) && !present.is_absent(class);
    if let Some(class) = previous.classes().into_iter().find(has_returned) {
        let text = format!(
            "the previous code lacks {class}, so no rollback is possible: install the earlier \
             files with --keep-missing"
        );
        return Err(Failure::new(Exit::Refused, text));
    }
    let base = if previous.is_empty() { &without_classes(present)? } else { previous };
    let ready_made = part_of(present, is_ready_made)?;
    let mut code = with_ready_made(base, &ready_made, &previous.classes())?;
    if let Some(run) = present.sources.get(RUN_MIGRATIONS) {
        code.sources.insert(RUN_MIGRATIONS.into(), run.clone());
    }
    Ok(code)
}

/// Returns the code of the worker that ends the parked calls of the last class.
fn without_classes(old: &Code) -> Result<Code, Failure> {
    part_of(old, |name| name == PYTHON)
}

/// Returns the classes, files and packages with such names.
fn part_of(code: &Code, is_wanted: impl Fn(&str) -> bool) -> Result<Code, Failure> {
    let mut part = code.clone();
    part.interfaces.retain(|it| is_wanted(&it.class));
    part.sources.retain(|file, _| is_wanted(file));
    let parts =
        code.fingerprint.parts().filter(|(name, _)| is_wanted(marked_class(name).unwrap_or(name)));
    Ok(Code { fingerprint: fingerprint(parts)?, ..part })
}

/// Returns whether a file or a class belongs to the ready-made classes.
fn is_ready_made(name: &str) -> bool {
    // The outline of a module goes with that module.
    let name = name.strip_prefix(OUTLINES).unwrap_or(name);
    name.replace('.', "/").starts_with(READY_MADE_FOLDER)
}

/// Refuses code that still has a removed class. Another class has then brought it along.
fn without_removed(code: Code, plan: &Plan) -> Result<Code, Failure> {
    let Some(class) = plan.changes.removed.iter().find(|it| code.has(it)) else { return Ok(code) };
    let text =
        format!("{class} can't be removed, since another class has it in __concoord_needs__");
    Err(Failure::new(Exit::Refused, text))
}

/// Loads the classes as a replica would. So most mistakes are found before any call has to wait.
pub(crate) fn local_code(spec: &WorkerSpec) -> Result<(Code, Vec<String>), Failure> {
    runtime()?
        .block_on(local_code::inspect(spec))
        .map_err(|error| Failure::new(Exit::Object, error))
}

fn collect(
    spec: &WorkerSpec,
    installed: Option<&Installed<'_>>,
) -> Result<(Code, Findings), Failure> {
    let Some(installed) = installed else {
        let (code, warnings) = local_code(spec)?;
        return Ok((code, Findings { warnings, ..Findings::default() }));
    };
    runtime()?
        .block_on(next_code::inspect(spec, installed))
        .map_err(|error| Failure::new(Exit::Object, error))
}

/// Recognizes the errors of `load_class` in `concoord/_host/code/load.py`.
fn missing(class: &str, error: &str) -> Option<Missing> {
    let (module, name) = class.rsplit_once('.')?;
    if error.starts_with("no module named") && error.contains(&format!("' for {class}: ")) {
        return Some(Missing::Module);
    }
    error.starts_with(&format!("module '{module}' has no class '{name}'")).then_some(Missing::Class)
}

/// Puts ready-made classes into the stored code, which keeps its Python. They import no file of the
/// user. Each replica loads the result, and refuses it unless it gets the same fingerprint.
fn with_ready_made(stored: &Code, ready_made: &Code, classes: &[String]) -> Result<Code, Failure> {
    let needed = ready_made.classes().into_iter().filter(|it| !classes.contains(it));
    let classes = Vec::from_iter(classes.iter().cloned().chain(needed));
    let both = || ready_made.interfaces.iter().chain(&stored.interfaces);
    let interfaces = classes.iter().filter_map(|class| both().find(|it| it.class == *class));
    let class_parts = Vec::from_iter(classes.iter().skip(1).map(|it| format!("{CLASS_PART}{it}")));
    let files = ready_made.fingerprint.parts();
    let parts = stored
        .fingerprint
        .parts()
        .chain(files.filter(|(name, _)| *name != PYTHON && !name.starts_with(CLASS_PART)))
        .chain(class_parts.iter().map(|name| (name.as_str(), "hosted")));
    Ok(Code {
        interfaces: interfaces.cloned().collect(),
        fingerprint: fingerprint(parts)?,
        sources: stored.sources.clone().into_iter().chain(ready_made.sources.clone()).collect(),
    })
}

fn fingerprint<'a>(
    parts: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<Fingerprint, Failure> {
    let parts = BTreeMap::from_iter(parts.map(|(name, version)| (name.into(), version.into())));
    Fingerprint::new(parts).ok_or_else(|| {
        Failure::new(Exit::Refused, "the code has too many files: run the command in a folder that contains only the hosted code")
    })
}
