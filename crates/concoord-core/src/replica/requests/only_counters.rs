//! What a replica refuses if it keeps its data in memory although nobody has asked for that.
//!
//! Only the command of the original tutorial starts such a replica. It takes nothing but counters, so
//! that no other data is lost at a restart. The refusal precedes the log, so it is no part of the
//! replicated state.

use concoord_protocol::call::{Call, Refusal};
use concoord_protocol::operation::Operation;
use concoord_protocol::transaction;

use crate::builtin::counter;
use crate::machine::Machine;

/// Returns the refusal if the call would use an object that is no counter, or would add a class.
pub(super) fn check(call: &Call, machine: &Machine) -> Option<Refusal> {
    let is_refused = match Operation::of(&call.method) {
        Some(Operation::Transaction) => {
            return transaction::calls(call).ok()?.iter().find_map(|inner| check(inner, machine));
        }
        Some(Operation::Upgrade | Operation::RestoreAll) => true,
        None | Some(Operation::Create | Operation::Edit | Operation::Restore) => {
            machine.class(&call.object.class).is_none_or(|class| class.name() != counter::CLASS)
        }
        Some(_) => false,
    };
    is_refused.then(refusal)
}

pub(super) fn refusal() -> Refusal {
    Refusal::NoSuchObject(
        "this cluster takes nothing but counters, because it keeps its data only in memory. Start its \
         replicas with -w to keep the data on disk, or with --in-memory if the data may be lost"
            .into(),
    )
}
