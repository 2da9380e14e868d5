//! Finds an order in which objects can get their keys in unique indexes back.

use std::collections::{BTreeMap, BTreeSet};

use concoord_protocol::limits::TRANSACTION_CALLS_MAX;

use super::sender::{Culprit, Done, NotDone, Sender};
use crate::exit::{Exit, Failure};

/// A transaction has two calls for each object.
const TOGETHER_MAX: usize = TRANSACTION_CALLS_MAX / 2;

/// The objects that are not restored, each with the reason.
pub(super) type Failed<'a> = BTreeMap<&'a str, NotDone>;

/// Restores as many objects as possible, and reports each.
///
/// # Errors
/// If the cluster does not answer, or refuses a call.
pub(super) fn restore_all<'a>(
    sender: &mut Sender<'_>,
    names: &'a BTreeSet<String>,
    report: &mut dyn FnMut(&str, Done),
) -> Result<Failed<'a>, Failure> {
    let mut left = Vec::from_iter(names.iter().map(String::as_str));
    loop {
        let mut failed = Failed::new();
        for &name in &left {
            match sender.restore(name) {
                Ok(done) => report(name, done),
                Err(reason) => drop(failed.insert(name, unless_fatal(reason)?)),
            }
        }
        if failed.len() == left.len() {
            restore_cycles(sender, &mut failed, report)?;
        }
        if failed.len() == left.len() {
            return Ok(failed);
        }
        // An object may need a key that a later one has given up.
        left.retain(|name| failed.contains_key(name));
        left.reverse();
    }
}

/// Restores the objects that only wait for each other, and removes them from `failed`.
fn restore_cycles(
    sender: &mut Sender<'_>,
    failed: &mut Failed<'_>,
    report: &mut dyn FnMut(&str, Done),
) -> Result<(), Failure> {
    let mut tried = BTreeSet::new();
    for name in Vec::from_iter(failed.keys().copied()) {
        let Some(group) = group_of(name, failed) else { continue };
        if !tried.insert(group.clone()) {
            continue;
        }
        match sender.restore_together(&group) {
            Ok(all) => {
                for (member, done) in group.into_iter().zip(all) {
                    failed.remove(member);
                    report(member, done);
                }
            }
            Err(Culprit { name, reason }) => drop(failed.insert(name, unless_fatal(reason)?)),
        }
    }
    Ok(())
}

/// Returns an object and all that it waits for. `None` if one of them waits for something else.
fn group_of<'a>(name: &'a str, failed: &Failed<'a>) -> Option<Vec<&'a str>> {
    let mut group = BTreeSet::from([name]);
    let mut pending = vec![name];
    while let Some(member) = pending.pop() {
        let owners = &failed.get(member)?.owners;
        if owners.is_empty() || group.len() > TOGETHER_MAX {
            return None;
        }
        for owner in owners {
            let (&owner, _) = failed.get_key_value(owner.as_str())?;
            if group.insert(owner) {
                pending.push(owner);
            }
        }
    }
    Some(group.into_iter().collect())
}

/// Only an exception concerns a single object.
fn unless_fatal(reason: NotDone) -> Result<NotDone, Failure> {
    if reason.failure.exit == Exit::Raised { Ok(reason) } else { Err(reason.failure) }
}
