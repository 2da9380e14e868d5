//! What an upgrade does to the state at its beginning and at its commit. The module
//! `replica::upgrades` describes the protocol between the two.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use concoord_protocol::call::{Call, ObjectName};
use concoord_protocol::classes::{ClassChanges, UpgradeRequest};
use concoord_protocol::code::{
    Code, Direction, Migration, PreviousCode, UpgradeError, UpgradeOptions,
};
use concoord_protocol::message::{HostedStep, Listed, Query};
use concoord_protocol::value::Arguments;
use concoord_protocol::version::Version;

use super::applying::{Applying, Effect};
use super::catalog::{Catalog, check_registered};
use super::hosted_steps::{HostedSteps, answer_operator};
use super::objects::Objects;
use super::pending_upgrade::{NO_CALL, PendingUpgrade};
use super::state::State;
use crate::classes::Classes;
use crate::error::MissingClass;
use crate::old_versions::machine as version1;

/// How long hosted calls may wait for a renewal. Its pause includes the migration of all stored jobs.
const RENEWAL_TIMEOUT: Duration = Duration::from_hours(1);

/// Applies an operator's request.
pub(super) fn begin(
    at: &mut Applying<'_>,
    steps: &mut HostedSteps,
    classes: &Classes,
    call: &Call,
    arguments: &Arguments,
) {
    let mut migration = match check_request(at.state, classes, arguments) {
        Ok(Some(migration)) => migration,
        // An operator may repeat the command. The migration must not run twice.
        Ok(None) => return answer_operator(at, call.id(), Ok(())),
        Err(error) => return answer_operator(at, call.id(), Err(error)),
    };
    at.state.step += 1;
    migration.id.0 = at.state.step;
    let is_same_code = migration.code == at.state.catalog.code;
    at.state.sessions.start(call.session, call.sequence);
    at.state.upgrade = Some(PendingUpgrade::new(migration, call.id()));
    if is_same_code || version1::migrates_dump(at.state) {
        pause(at, steps);
    } else {
        // The migration reads the store.
        at.checkpoint();
    }
}

/// Begins the upgrade that gives the ready-made classes the source in `code`.
pub(super) fn renew(
    at: &mut Applying<'_>,
    steps: &mut HostedSteps,
    replaces: u64,
    code: Arc<Code>,
) {
    // Several leaders may have proposed it, and an operator's upgrade may have come first.
    if at.state.upgrade.is_some() || at.state.catalog.code.digest() != replaces {
        return;
    }
    at.state.step += 1;
    let mut migration = at.state.migration_to(code, RENEWAL_TIMEOUT);
    migration.options.direction = Direction::Renewal;
    at.state.upgrade = Some(PendingUpgrade::new(migration, NO_CALL));
    pause(at, steps);
}

/// Defers the steps of hosted objects from now on, unless that has begun already.
pub(super) fn pause(at: &mut Applying<'_>, steps: &mut HostedSteps) {
    let Some(upgrade) = at.state.upgrade.as_mut().filter(|it| !it.is_paused) else { return };
    upgrade.is_paused = true;
    let is_conversion = upgrade.migration.options.conversion.is_some();
    let mut removed = upgrade.migration.changes.removed.clone();
    removed.retain(|class| at.state.catalog.code.has(class));
    if !version1::migrates_dump(at.state) {
        at.checkpoint();
    }
    if is_conversion {
        // The replicas that have no worker take this checkpoint from the leader.
        at.emit(Effect::Comparison);
    }
    // These are the first steps of the new worker. An abort drops them.
    for class in removed {
        if at.state.upgrade.is_some() {
            steps.send_internal(at, HostedStep::RemoveClass(class));
        }
    }
}

/// Returns the migration for a request; `None` if it would change nothing.
fn check_request(
    state: &State,
    classes: &Classes,
    arguments: &Arguments,
) -> Result<Option<Migration>, UpgradeError> {
    let catalog = &state.catalog;
    if state.upgrade.is_some() {
        return Err(UpgradeError::InProgress);
    }
    let request = UpgradeRequest::from_arguments(arguments)
        .filter(|it| !version1::refuses_upgrade(state, it))
        .filter(|it| state.view.version >= Version::V3 || it.options == UpgradeOptions::default())
        .filter(|it| {
            state.view.version >= Version::V5 || it.options.direction != Direction::DroppingValues
        })
        .filter(|it| it.options.direction != Direction::Renewal)
        .filter(|it| it.options.conversion.is_none() || can_convert(state, &it.changes));
    let UpgradeRequest { code, timeout, mut changes, options } =
        request.ok_or(UpgradeError::InvalidRequest)?;
    changes.renamed.retain(|old, new| catalog.resolve(old) != new);
    let is_same = code.fingerprint.differing(&catalog.code.fingerprint).is_empty()
        && code.fingerprint.has_same_marks(&catalog.code.fingerprint)
        && code.classes() == catalog.code.classes();
    let code = if is_same { Arc::clone(&catalog.code) } else { Arc::new(code) };
    let migration = Migration { changes, options, ..state.migration_to(code, timeout) };
    let next = next_catalog(state, classes, &migration)?;
    if next == **catalog {
        return Ok(None);
    }
    if migration.changes.replaces.is_some_and(|digest| digest != catalog.code.digest()) {
        return Err(UpgradeError::Overtaken);
    }
    Ok(Some(migration))
}

/// Whether an upgrade with these changes may be a conversion. The steps that a conversion repeats name
/// their classes, so all classes must keep their names.
fn can_convert(state: &State, changes: &ClassChanges) -> bool {
    state.view.version >= Version::V5 && changes.renamed.is_empty() && changes.removed.is_empty()
}

/// Returns the catalog after that migration, if no object would be deleted by accident.
fn next_catalog(
    state: &State,
    classes: &Classes,
    Migration { code, changes, .. }: &Migration,
) -> Result<Catalog, UpgradeError> {
    let version = state.view.version;
    let is_built_in = |name: &str| classes.get(name).is_some_and(|it| it.is_built_in_at(version));
    let mut next = state.catalog.changed(code, changes, is_built_in)?;
    version1::kept_names::fill(&mut next, state, is_built_in);
    // The migration checks the hosted classes.
    let checked = changes.removed.iter().filter(|class| !state.catalog.code.has(class));
    for class in checked.filter(|_| !changes.deletes_objects) {
        if let count @ 1.. = state.directory.count(class) as u64 {
            return Err(UpgradeError::HasObjects(class.clone(), count));
        }
    }
    Ok(next)
}

/// Commits the pending upgrade. Aborts it if calls have meanwhile created objects that must not be
/// deleted.
///
/// # Errors
/// If this replica lacks a class that the cluster has from now on. It must stop.
pub(super) fn commit(
    at: &mut Applying<'_>,
    steps: &mut HostedSteps,
    objects: &mut Objects,
    spared: BTreeSet<String>,
) -> Result<(), MissingClass> {
    let pending = at.state.upgrade.as_ref().expect("only a pending upgrade is committed");
    let next = match next_catalog(at.state, objects.classes(), &pending.migration) {
        Ok(_) if pending.migration.options.is_rehearsal => {
            steps.abort_upgrade(at, UpgradeError::Rehearsed);
            return Ok(());
        }
        Ok(next) => next,
        Err(error) => {
            steps.abort_upgrade(at, error);
            return Ok(());
        }
    };
    check_registered(&next.embedded, objects.classes())?;
    let mut upgrade = at.state.upgrade.take().expect("it was just checked");
    let new_code = (next.code != at.state.catalog.code).then(|| Arc::clone(&next.code));
    // Stopping the workers is only the second half of removing the last class.
    let has_classes = new_code.as_ref().is_some_and(|it| !it.is_empty());
    let is_renewal = upgrade.migration.options.direction == Direction::Renewal;
    if has_classes && !is_renewal && at.state.view.version >= Version::V3 {
        let Migration { changes, options, .. } = &upgrade.migration;
        let (code, renamed) = (Arc::clone(&at.state.catalog.code), changes.renamed.clone());
        // A repeated rollback must not bring the bad code back.
        at.state.previous_code =
            (!options.direction.is_rollback()).then_some(PreviousCode { code, renamed });
    }
    if new_code.is_some() {
        steps.since_load.has_new_code = true;
    }
    at.state.catalog = Arc::new(next);
    at.emit(Effect::Upgraded(new_code, spared));
    at.record_upgrade(upgrade.operator(), &upgrade.migration);
    if !version1::migrates_dump(at.state) {
        // A replica that started from an earlier one would need the old Python and packages.
        at.checkpoint();
    }

    let changes = std::mem::take(&mut upgrade.migration.changes);
    for class in &changes.removed {
        at.state.events.class_changed(class, None);
        let of_class = at.state.directory.of_class(class, Bound::Unbounded);
        for (name, id) in of_class.map(|(name, id)| (name.to_owned(), id)).collect::<Vec<_>>() {
            objects.remove(at, id, &ObjectName { class: class.clone(), name });
        }
    }
    for (old, new) in &changes.renamed {
        at.state.directory.rename(old, new);
        at.state.events.class_changed(old, Some(new));
    }
    redirect_deferred(at, &mut upgrade, &changes, objects.classes());
    steps.resume(at, upgrade, Ok(()));
    let catalog = Arc::clone(&at.state.catalog);
    steps.restrict(at, |state, _| state.upgraded(&catalog));
    Ok(())
}

/// Gives deferred calls the new name of their class, or refuses them if it has gone.
fn redirect_deferred(
    at: &mut Applying<'_>,
    upgrade: &mut PendingUpgrade,
    changes: &ClassChanges,
    classes: &Classes,
) {
    upgrade.deferred.retain_mut(|(.., step)| {
        if let HostedStep::Query(_, query) = step
            && let Query::Names(parts, _) = &mut **query
        {
            for Listed::Class(class, ..) | Listed::Object(ObjectName { class, .. }) in parts {
                *class = at.state.catalog.resolve(class).into();
            }
        }
        let call = step.call().map(|call| call.id);
        for ObjectName { class, .. } in
            step.parts_mut().iter_mut().filter_map(HostedStep::object_mut)
        {
            if changes.removed.contains(class) {
                if let Some(call) = call {
                    at.refuse(call, at.state.catalog.refuse_unknown(class, classes));
                }
                return false;
            }
            *class = at.state.catalog.resolve(class).into();
        }
        for guard in step.parts_mut().iter_mut().filter_map(HostedStep::guard_mut) {
            if let Some(call) = call.filter(|_| changes.removed.contains(&guard.object.class)) {
                at.refuse(call, guard.refusal());
                return false;
            }
            guard.object.class = at.state.catalog.resolve(&guard.object.class).into();
        }
        at.state.catalog.has_worker()
    });
}
