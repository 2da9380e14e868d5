//! Describes the replicas that await an upgrade, for `concoord status`.

use concoord::Status;
use concoord_protocol::view::{Role, View};

use crate::member_statuses::Answered;

/// Returns the state of a rolling update, and its next step; `None` if no voter awaits an upgrade.
pub(crate) fn to_line(view: &View, answers: &[Answered<'_>]) -> Option<String> {
    let awaiting = voters(answers, Status::awaits_upgrade);
    if awaiting.is_empty() {
        return None;
    }
    let count = view.voters_with_objects().count();
    let serving = voters(answers, Status::serves_calls);
    let running = match serving.as_slice() {
        [] => "No voter runs methods, so hosted calls wait.".into(),
        [only] => format!("Only {only} runs methods. If it fails, hosted calls wait."),
        several => format!("{} voters run methods.", several.len()),
    };
    let next = if 2 * awaiting.len() > count {
        "Run `concoord upgrade` with the new Python and packages, unless an upgrade is running \
         already. To give up, put these hosts back."
    } else if count == 2 {
        "Update the other voter too, and then run `concoord upgrade`. Hosted calls wait meanwhile."
    } else if serving.len() < 2 {
        "Stop no further host until two voters run methods."
    } else {
        "Go on with the rolling update."
    };
    Some(format!(
        "upgrade: {} of {count} voters ({}) have another Python or other packages than the cluster. \
         {running} {next}",
        awaiting.len(),
        awaiting.join(", ")
    ))
}

/// Returns how many voters can fail before hosted calls wait for a worker.
pub(crate) fn spare_workers(answers: &[Answered<'_>]) -> usize {
    voters(answers, Status::serves_calls).len().saturating_sub(1)
}

/// Returns the addresses of the voters whose status has this property.
fn voters(answers: &[Answered<'_>], has_property: fn(&Status) -> bool) -> Vec<String> {
    let chosen = answers.iter().filter(|(_, role, answer)| {
        *role == Role::Voter && answer.as_ref().is_ok_and(has_property)
    });
    chosen.map(|(member, ..)| member.address.to_string()).collect()
}
