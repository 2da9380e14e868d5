//! Restores several objects from a backup, in an order that their unique indexes allow.
//!
//! An object can't be restored while another object holds one of its old keys in a unique index. We
//! say that the first object *waits for* the second. The second object may release the key when it
//! is restored itself, so failed objects are tried again. Objects that wait for each other, for
//! example after swapping their keys, are restored together in one transaction.

use std::collections::{BTreeMap, BTreeSet};

use concoord_protocol::limits::TRANSACTION_CALLS_MAX;

use super::sender::{Culprit, Done, NotDone, Sender};
use crate::exit::{Exit, Failure};

/// The most objects that one transaction can restore. Each object needs two calls: the first
/// removes it from its indexes, and the second restores it.
const TOGETHER_MAX: usize = TRANSACTION_CALLS_MAX / 2;

/// The names of the objects that could not be restored, each with the reason.
pub(super) type Failed<'a> = BTreeMap<&'a str, NotDone>;

/// Restores as many of the named objects as possible, and calls `report` for each restored object.
/// Returns the objects that could not be restored.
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
        // Try the failed objects again, in reverse order. An object may have failed because it
        // needs a unique key that an object later in this round has released.
        left.retain(|name| failed.contains_key(name));
        left.reverse();
    }
}

/// Restores each group of failed objects that block each other by holding each other's unique keys.
/// A group is restored in one transaction, and is then removed from `failed`.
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

/// Returns the objects that must be restored together with `name`: the object itself, the holders
/// of the unique keys that it needs, the holders of the keys that they need, and so on.
///
/// Returns `None` if one transaction would not help: a holder is not among the failed objects, an
/// object has failed for another reason, or the group is too large.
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

/// Decides whether the restore can continue after one object has failed. An exception that the call
/// has raised affects only that object, and is returned as `Ok`. Any other failure, such as a lost
/// connection, ends the whole command.
fn unless_fatal(reason: NotDone) -> Result<NotDone, Failure> {
    if reason.failure.exit == Exit::Raised { Ok(reason) } else { Err(reason.failure) }
}
