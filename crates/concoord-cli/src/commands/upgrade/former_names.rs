//! Handles `concoord upgrade --rename` for classes that are not hosted, but are sent or stored as
//! values or exceptions.
//!
//! The cluster remembers the *former names* of such classes, so that old clients and stored values
//! still work. The list of former names is one of the files of the cluster's code. The worker
//! process that collects the local source files for the upgrade also writes that file. See
//! `concoord/_values/former_names.py`.

use std::collections::BTreeMap;
use std::ffi::OsString;

use concoord_protocol::code::Code;

use super::plan::Plan;

/// Returns the command-line arguments that tell the worker which former names of classes to write
/// into the new code: `--kept` for each existing name that stays, and `--rename` for each new name.
pub(super) fn worker_arguments(plan: &Plan, old: &Code) -> Vec<OsString> {
    let mut kept = old.renamed_values();
    kept.retain(|name, _| !plan.given_up.contains(*name));
    let kept = kept.iter().map(|(old, new)| format!("--kept={old}={new}"));
    let added = plan.renamed_values.iter().map(|(old, new)| format!("--rename={old}={new}"));
    kept.chain(added).map(OsString::from).collect()
}

/// Returns a line for the user about each former name of a class that the upgrade adds or gives up.
pub(super) fn changes(old: &Code, new: &Code) -> Vec<String> {
    let kept = new.renamed_values();
    let given_up = old.renamed_values().into_keys().filter(|name| !kept.contains_key(name));
    let given_up = given_up.map(|name| format!("give up the former name {name}"));
    let renamed = added(old, new).into_iter().map(|(old, new)| format!("rename {old} to {new}"));
    renamed.chain(given_up).collect()
}

/// Maps the old name to the new name for each class that the upgrade renames. This covers hosted
/// classes as well as classes of values and exceptions.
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
