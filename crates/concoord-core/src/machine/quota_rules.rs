//! Which calls a cluster refuses above a quota.

use concoord_protocol::builtin::{self, Growth};
use concoord_protocol::call::{Call, Outcome};
use concoord_protocol::classes::ClassKind;
use concoord_protocol::interface::INIT;
use concoord_protocol::operation::Operation;
use concoord_protocol::quota::Refusing;
use concoord_protocol::version::Version;

use super::applying::raised;
use super::catalog::FoundClass;
use super::objects::Objects;
use super::state::State;

/// [`INIT`] with arguments of up to this size empties an object, so it is allowed. The limit is not 0,
/// since proxies may send default arguments.
const RESET_BYTES_MAX: usize = 256;

const JOBS: &str = "concoord.object.jobs.Jobs";

/// Returns the outcome of a method call or a creation that a quota refuses. Whether a call would
/// create a hosted object is left to the worker.
pub(super) fn check(
    state: &State,
    objects: &Objects,
    class: FoundClass<'_>,
    call: &Call,
) -> Option<Outcome> {
    let refusing = state.quotas.excess()?.refusing;
    let is_create = Operation::of(&call.method) == Some(Operation::Create);
    let method = if is_create { INIT } else { &call.method };
    let is_new = || !objects.exists(state.directory.find(class.name(), &call.object.name));
    let is_reset = method == INIT && call.arguments.len() <= RESET_BYTES_MAX;
    let growth = if class.kind == ClassKind::BuiltIn {
        let declaration = builtin::declarations().get(class.name());
        declaration.map_or(Growth::Never, |declaration| declaration.growth(method))
    } else if class.interface.is_read_only(method) {
        Growth::Never
    } else if refusing == Refusing::Writes && !drains_queue(state, class, method) {
        Growth::Always
    } else {
        Growth::IfNew
    };
    let is_refused = match growth {
        Growth::Never => false,
        Growth::Always if !is_create && !is_reset => true,
        Growth::Always | Growth::IfNew => !class.is_hosted() && is_new(),
    };
    is_refused.then(|| refusal(state)).flatten()
}

/// Whether a call helps existing jobs to end. Each has a limited size, so their growth is bounded.
fn drains_queue(state: &State, class: FoundClass<'_>, method: &str) -> bool {
    state.view.version >= Version::V3 && class.name() == JOBS && method != "start"
}

/// Returns the outcome for a refused call; `None` within the quotas.
pub(super) fn refusal(state: &State) -> Option<Outcome> {
    state.quotas.excess().map(|excess| raised(excess.to_exception()))
}
