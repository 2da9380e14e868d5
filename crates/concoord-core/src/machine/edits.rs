//! The state machine's rules for an edit, which replaces values of a hosted object. The worker runs it.
//!
//! Before cluster version 5, an edit counts as the call of a private method, and gets the
//! refusal that release 2.3 gives it.

use concoord_protocol::call::{Call, Outcome};
use concoord_protocol::value::Exception;

use super::applying::raised;
use super::catalog::FoundClass;
use super::objects::Objects;
use super::state::State;
use super::{blocking, quota_rules};

/// An edit with arguments of up to this size is allowed above a quota. An operator may need such an
/// edit to free space, or to remove a value that stops all checkpoints.
const SMALL_EDIT_BYTES_MAX: usize = 256;

/// Returns the outcome of an edit that the worker must not get.
pub(super) fn refusal(
    state: &State,
    objects: &Objects,
    class: FoundClass<'_>,
    call: &Call,
) -> Option<Outcome> {
    if !class.is_hosted() {
        let class = class.interface.class_name();
        let words = format!("{class} is no Python class, so only its methods can change it");
        return Some(raised(Exception::builtin("TypeError", words)));
    }
    let blocked = blocking::refusal(state, class, call);
    if blocked.is_some() || call.arguments.len() <= SMALL_EDIT_BYTES_MAX {
        return blocked;
    }
    quota_rules::check(state, objects, class, call)
}
