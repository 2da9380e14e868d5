//! The former names of classes of values and exceptions. They are a file of the code, which the worker that
//! collects the local files writes: see `concoord/_values/former_names.py`.

use std::collections::BTreeMap;
use std::ffi::OsString;

use concoord_protocol::code::Code;

use super::plan::Plan;

/// Returns the arguments for that worker: the names that stay, and those that the command adds.
pub(super) fn worker_arguments(plan: &Plan, old: &Code) -> Vec<OsString> {
    let mut kept = old.renamed_values();
    kept.retain(|name, _| !plan.given_up.contains(*name));
    let kept = kept.iter().map(|(old, new)| format!("--kept={old}={new}"));
    let added = plan.renamed_values.iter().map(|(old, new)| format!("--rename={old}={new}"));
    kept.chain(added).map(OsString::from).collect()
}

/// Describes how the names change.
pub(super) fn changes(old: &Code, new: &Code) -> Vec<String> {
    let kept = new.renamed_values();
    let given_up = old.renamed_values().into_keys().filter(|name| !kept.contains_key(name));
    let given_up = given_up.map(|name| format!("give up the former name {name}"));
    let renamed = added(old, new).into_iter().map(|(old, new)| format!("rename {old} to {new}"));
    renamed.chain(given_up).collect()
}

/// Returns the new name of each class that the upgrade renames, also of the hosted ones.
pub(super) fn all_renamed<'a>(
    plan: &'a Plan,
    old: &Code,
    new: &'a Code,
) -> BTreeMap<&'a str, &'a str> {
    let mut all = added(old, new);
    all.extend(plan.changes.renamed.iter().map(|(old, new)| (old.as_str(), new.as_str())));
    all
}

fn added<'a>(old: &Code, new: &'a Code) -> BTreeMap<&'a str, &'a str> {
    let before = old.renamed_values();
    let mut added = new.renamed_values();
    added.retain(|name, present| before.get(name).is_none_or(|it| it != present));
    added
}
