//! Plans the return to the code before the last upgrade. Ready-made classes stay as they are.

use concoord::Client;
use concoord_protocol::code::{Code, PreviousCode};
use concoord_protocol::operation::Operation;

use super::new_code;
use super::plan::{Cluster, Plan, Wanted};
use crate::exit::{Exit, Failure};

/// Returns the changes of the classes, and the code.
pub(super) fn plan(
    client: &Client,
    cluster: &Cluster,
    delete_objects: bool,
) -> Result<(Plan, Code), Failure> {
    let answer = client.call(Operation::GetCode.method(), &[true.into()].into())?;
    let Some(PreviousCode { code: previous, renamed }) = PreviousCode::from_value(&answer) else {
        let text = "there is no upgrade to undo: the cluster remembers only the last one, until it is rolled back";
        return Err(Failure::new(Exit::Refused, text));
    };
    let present = &cluster.code;
    let code = new_code::for_rollback(&previous, present)?;
    let rename = Vec::from_iter(renamed.iter().map(|(old, new)| (new.clone(), old.clone())));
    let is_renamed = |class: &String| rename.iter().any(|(new, old)| class == new || class == old);
    let only_in = |one: &Code, other: &Code| {
        Vec::from_iter(one.classes().into_iter().filter(|it| !other.has(it) && !is_renamed(it)))
    };
    let (classes, remove) = (only_in(&code, present), only_in(present, &code));
    let wanted = Wanted { classes: &classes, rename: &rename, remove: &remove, delete_objects };
    let plan = Plan::new(&wanted, cluster)?;
    Ok((plan, code))
}
