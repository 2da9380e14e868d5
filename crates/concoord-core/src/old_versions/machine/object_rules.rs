//! The rules of version 1 that need the objects.

use concoord_protocol::call::ObjectName;
use concoord_protocol::message::HostedStep;
use concoord_protocol::search::{PAGE_NAMES_MAX, Search};
use concoord_protocol::value::{Arguments, Exception, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::old_state;
use crate::machine::applying::Applying;
use crate::machine::catalog::FoundClass;
use crate::machine::directory::ObjectId;
use crate::machine::hosted_steps::HostedSteps;
use crate::machine::objects::Objects;
use crate::machine::queries;
use crate::machine::state::State;

/// Deletes an object of any class, except the default object. Returns whether it existed.
pub(crate) fn remove(
    at: &mut Applying<'_>,
    objects: &mut Objects,
    steps: &mut HostedSteps,
    class: FoundClass<'_>,
    name: &str,
) -> Option<Result<Value, Exception>> {
    if at.state.has_store() {
        return None;
    }
    let name = ObjectName { class: class.name().into(), name: name.into() };
    let Some(id) = at.state.find(&name) else { return Some(Ok(Value::Bool(false))) };
    if id == ObjectId::FIRST {
        let words = "the object that the cluster was started with can't be removed";
        return Some(Err(Exception::builtin("ValueError", words)));
    }
    objects.remove(at, id, &old_state::old_name(&name, &at.state.catalog.default_class));
    if class.is_hosted() {
        steps.send_internal(at, HostedStep::Remove(name));
    }
    Some(Ok(Value::Bool(true)))
}

/// Lists names for a call in the log: without a prefix or a limit, and also those that are only
/// watched. A call that bypasses the log has the rules of version 2.
pub(crate) fn list(state: &State, arguments: &Arguments) -> Option<Value> {
    (!state.has_store()).then(|| {
        let search = Search::from_arguments(arguments);
        let search = Search { prefix: String::new(), limit: PAGE_NAMES_MAX, ..search };
        queries::pairs(queries::names(state, &search, |_, _| true))
    })
}

/// Returns a digest of the objects of this process, which takes long. It is 0 with a store, which
/// has its own digests.
pub(crate) fn digest(state: &State, objects: &Objects) -> u64 {
    let encoded = if state.has_store() { Vec::new() } else { objects.encode() };
    encoded.iter().fold(0, |seed, (id, object)| xxh3_64_with_seed(object, seed ^ id.0))
}
