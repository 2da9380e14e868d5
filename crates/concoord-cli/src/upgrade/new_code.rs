//! Makes the code that an upgrade sends. The cluster's stored code never runs on this host.

use std::collections::BTreeMap;
use std::path::Path;

use concoord_protocol::code::Code;
use concoord_protocol::fingerprint::Fingerprint;
use concoord_server::hosting::local_code;
use concoord_server::node::config::WorkerSpec;

use super::plan::Plan;
use crate::exit::{Exit, Failure};
use crate::output::note;
use crate::runtime::runtime;

/// The part of a fingerprint that has the version of Python.
const PYTHON: &str = "Python";

/// A fingerprint has a part with this prefix for each class but the first.
pub(crate) const CLASS_PART: &str = "class ";

/// What this host lacks of a class.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Missing {
    Module,
    Class,
}

/// Returns the code for the hosted classes of the plan. It needs Python only if they may change.
pub(super) fn for_plan(plan: &Plan, old: &Code, python: &Path) -> Result<Code, Failure> {
    if plan.named.is_empty() && plan.hosted == old.classes() {
        return Ok(old.clone());
    }
    if plan.hosted.is_empty() {
        // A worker without classes ends the parked calls of the last one.
        let python = old.fingerprint.parts().filter(|(name, _)| *name == PYTHON);
        return Ok(Code { fingerprint: fingerprint(python)?, ..Code::default() });
    }
    let load = |classes: &[String]| -> Result<Code, Failure> {
        let (code, warnings) = local_code(&WorkerSpec::python(&[python.into()], classes.into()))?;
        for warning in warnings {
            note(format!("Warning: {warning}"));
        }
        Ok(code)
    };
    let mut failure = match load(&plan.hosted) {
        Ok(code) => return without_removed(code, plan),
        Err(failure) => failure,
    };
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
        return with_ready_made(old, &load(&plan.named)?, &plan.hosted);
    } else {
        failure.message += &format!(
            "\nAll hosted classes change together, and the cluster has {class}. If it has a new \
             name, add --rename {class}=module.Name; if it is gone, --remove {class}."
        );
        if missing == Missing::Module {
            failure.message += " `concoord classes --write FOLDER` writes the cluster's files.";
        }
    }
    Err(failure)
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
        Failure::new(Exit::Refused, "the code has too many files: run the command in its folder")
    })
}
