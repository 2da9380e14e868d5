//! What the state machine does differently in protocol version 1, to compute exactly what release
//! 2.0 does. The rest of the machine is written for version 2, and calls these rules in any
//! version. In later ones they have no effect.
//!
//! Version 1 has no store. So its directory has the names of all hosted objects, it has no quotas,
//! and a checkpoint only makes the worker reload its objects. `old_state` has its format.

pub(crate) mod kept_names;
pub(crate) mod object_rules;
pub(crate) mod old_records;
mod old_state;

use std::sync::Arc;

use concoord_protocol::call::{Call, ObjectName, Outcome, Refusal};
use concoord_protocol::classes::{ClassChanges, UpgradeRequest};
use concoord_protocol::operation::Operation;
use concoord_protocol::value::{Arguments, SizeLimit, Value};
use concoord_protocol::version::Version;

pub(crate) use self::old_state::OldState;
use crate::classes::Classes;
use crate::machine::applying::{RESULT_LIMIT, outcome_of};
use crate::machine::directory::ObjectId;
use crate::machine::state::State;

/// Whether that state can be the source of a restore. A state of version 1 has no records to upload.
pub(crate) fn can_be_uploaded(state: &State) -> bool {
    state.has_store()
}

impl State {
    /// Whether the cluster has left version 1.
    pub(crate) fn has_store(&self) -> bool {
        self.view.version >= Version::V2
    }

    /// Whether objects publish events.
    pub(crate) fn has_events(&self) -> bool {
        self.has_store()
    }

    /// Whether acts are recorded. Workers of version 1 take no notes, so they can't keep secrets out.
    pub(crate) fn has_history(&self) -> bool {
        self.has_store()
    }
}

/// Whether the watchers of a hosted call get no arguments, by the rule before version 6.
pub(crate) fn hides_from_watchers(state: &State, class: &str, method: &str) -> bool {
    let edit = Operation::Edit;
    let is_marked = || state.marks_for(class).any(|(it, class)| it.is_unrecorded(class, method));
    (method == edit.method() && state.view.version >= edit.first_version())
        || (state.has_history() && is_marked())
}

/// Adapts the state of a new cluster to the cluster's version. The initial state suits both the old and
/// the new versions.
pub(crate) fn fit_founded(state: &mut State, classes: &Classes) {
    limit_embedded(state, classes);
    if state.has_store() {
        convert(state);
    } else {
        // Release 2.0 would refuse its own worker, which lacks these entries.
        let code = Arc::make_mut(&mut Arc::make_mut(&mut state.catalog).code);
        code.fingerprint = code.fingerprint.clone().without_unrecorded();
    }
}

/// Leaves no embedded class in the catalog but the default class, since the state can't name others.
pub(crate) fn limit_embedded(state: &mut State, classes: &Classes) {
    if !state.has_store() {
        let catalog = Arc::make_mut(&mut state.catalog);
        let default = classes.embedded().filter(|it| it.class == catalog.default_class);
        catalog.embedded = default.cloned().collect();
    }
}

/// Follows a change of the view, which had the version `before`. Returns whether a checkpoint
/// follows: only the first one, which converts the state when the version is raised. Returns `None`
/// if the view had version 2 or later already.
pub(crate) fn view_changed(state: &mut State, before: Version) -> Option<bool> {
    if before >= Version::V2 {
        return None;
    }
    if state.has_store() {
        convert(state);
    }
    Some(state.has_store())
}

/// Converts a state to version 2.
fn convert(state: &mut State) {
    drop_hosted_names(state);
    // It may come from a backup of a cluster that had events later.
    state.events.skip_to(state.step);
}

/// Drops the names of the hosted objects, as far as nobody watches them. The worker has them.
fn drop_hosted_names(state: &mut State) {
    let hosted = state.directory.iter().filter(|(_, name)| state.catalog.code.has(&name.class));
    for id in hosted.map(|(id, _)| id).collect::<Vec<_>>() {
        if state.watches.count(id) == 0 && state.waits.is_idle(id) {
            state.directory.remove(id);
        }
    }
}

/// Whether the directory, and not the worker, says which hosted objects exist.
pub(crate) fn has_hosted_names(state: &State) -> bool {
    !state.has_store()
}

/// Whether the directory must keep the name of an object that has no instance in this process.
pub(crate) fn needs_name(state: &State, id: ObjectId) -> bool {
    let is_hosted = |name: &ObjectName| state.catalog.code.has(&name.class);
    !state.has_store() && (id == ObjectId::FIRST || state.directory.name(id).is_none_or(is_hosted))
}

/// Records the name of a hosted object that gets a call. The worker creates the object, but the log
/// decides whether there is room for its name.
pub(crate) fn add_hosted_name(state: &mut State, class: &str, name: &str) -> Result<(), Refusal> {
    if state.has_store() { Ok(()) } else { state.directory.find_or_add(class, name).map(drop) }
}

/// Answers a request to create the default object: it always exists, so the worker is not asked.
pub(crate) fn answer_creation(state: &State, id: Option<ObjectId>, call: &Call) -> Option<Outcome> {
    if state.has_store() || id != Some(ObjectId::FIRST) {
        return None;
    }
    Some(match Arguments::decode(&call.arguments) {
        Ok(_) => outcome_of(Ok(Value::Bool(false))),
        Err(error) => Outcome::Refused(Refusal::Malformed(error.to_string())),
    })
}

/// Whether the operation came with a later version. Its name is then that of an unknown method.
pub(crate) fn lacks(state: &State, operation: Operation) -> bool {
    state.view.version < operation.first_version()
}

/// Whether the worker gets calls without their origins and guards. A snapshot has no room for those
/// of deferred calls, and no token of a hosted object is valid.
pub(crate) fn sends_bare_calls(state: &State) -> bool {
    !state.has_store()
}

/// Whether a description lacks timers, and the holders and waiters of hosted objects.
pub(crate) fn describes_no_waits(state: &State) -> bool {
    !state.has_store()
}

/// Whether an object can be watched although it sends no changes.
pub(crate) fn watches_anything(state: &State) -> bool {
    !state.has_store()
}

/// Whether the [mark for JSON](concoord_protocol::json_mark) is an argument like any other.
pub(crate) fn ignores_json_mark(state: &State) -> bool {
    !state.has_store()
}

/// Whether a retry must have the order of arguments of its first attempt.
pub(crate) fn compares_argument_order(state: &State) -> bool {
    !state.has_store()
}

/// Returns the limit for results of calls in the log. Their error has the exact size.
pub(crate) fn logged_result_limit(version: Version) -> SizeLimit {
    if version < Version::V2 { RESULT_LIMIT.counted_up_to(usize::MAX) } else { RESULT_LIMIT }
}

/// Whether the steps continue without a gap after a replica was forced to continue alone.
pub(crate) fn reuses_lost_steps(state: &State) -> bool {
    !state.has_store()
}

/// Whether a checkpoint has no effect. It concerns only hosted objects, and these must not change
/// during an upgrade.
pub(crate) fn ignores_checkpoint(state: &State) -> bool {
    !state.has_store() && (state.upgrade.is_some() || !state.catalog.has_worker())
}

/// Whether an upgrade is invalid since it changes more than the code of the hosted classes.
pub(crate) fn refuses_upgrade(state: &State, request: &UpgradeRequest) -> bool {
    let changes_only_code = state.catalog.has_worker()
        && request.code.classes() == state.catalog.code.classes()
        && request.changes == ClassChanges::default()
        && request.code.fingerprint.package_rule().first_version() == Version::V1;
    !state.has_store() && !changes_only_code
}

/// Whether an upgrade migrates all objects as one dump from the worker. It then pauses them at
/// once, and needs no checkpoints.
pub(crate) fn migrates_dump(state: &State) -> bool {
    !state.has_store()
}
