//! Asks the members of a cluster for their status, for the commands that show or need it.

use std::thread;
use std::time::Duration;

use concoord::{Attempts, Bootstrap, Client, Error, Options, Status, status_of};
use concoord_protocol::host::ELECTING;
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::view::{Member, Role, View};

use crate::exit::{Exit, Failure};
use crate::options::cluster::{UNREACHABLE_ADVICE, with_address};
use crate::options::parse::addresses;
use crate::replica_connection::{CONNECT_TIMEOUT, ReplicaConnection, refusal_by_2_x};

const WAITING_ADVICE: &str = "the replicas wait for their cluster. If all have lost their data, \
                              their logs show the `concoord snapshot restore` that they need";

/// Replaces what a member says about the whole cluster, if the others prove that wrong.
const ISOLATED: &str = "it has no contact with the leader; the other replicas serve calls";

/// Short, since it only serves to choose the advice after a failure.
const HELLO_TIMEOUT: Duration = Duration::from_millis(300);

/// A member with its status, or why there is none.
pub(crate) type Answered<'a> = (&'a Member, Role, Result<Status, String>);

/// Requests the status of each member of the cluster that `boot` names, and passes the [`class_names`]
/// and the answers to `show`. Fails if no member is ready for calls.
pub(crate) fn show_cluster(
    boot: &str,
    timeout: Duration,
    show: impl FnOnce(&View, Option<&[String]>, &[Answered<'_>]),
) -> Result<(), Failure> {
    // Any member knows the others, even if it is not ready itself.
    let first = first(boot, timeout)?;
    let Some(mut view) = first.view.as_ref() else {
        return Err(Failure::new(Exit::NotReady, reason(&first)));
    };
    let mut answers = ask_all(boot, view, timeout);
    // A replica that is cut off may have missed a change of the members.
    let newer = newest_view(view, &answers);
    if let Some(newer) = &newer {
        view = newer;
        answers = ask_all(boot, view, timeout);
    }
    correct_reasons_of_isolated_members(&mut answers);
    show(view, class_names(boot, &answers, timeout).as_deref(), &answers);
    for (.., answer) in &answers {
        if answer.as_ref().is_ok_and(Status::serves_calls) {
            return Ok(());
        }
    }
    Err(Failure::new(Exit::NotReady, reason(&first)))
}

/// Waits until any replica answers, for at most `timeout`, even if all refuse connections.
pub(crate) fn wait_for_any(boot: &str, timeout: Duration) -> Result<(), Failure> {
    let options = Options { timeout, ..Options::default() };
    match Client::of(boot.parse::<Bootstrap>()?.patient(), options).status() {
        Err(Error::Unreachable { attempts, .. }) => Err(none_answers(boot, &attempts.to_string())),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns the newest view in the answers, if that is newer than `known`.
fn newest_view(known: &View, answers: &[Answered<'_>]) -> Option<View> {
    let statuses = answers.iter().filter_map(|(.., answer)| answer.as_ref().ok());
    let views = statuses.filter_map(|status| status.view.as_ref());
    let newer = views.filter(|view| view.id().is_ahead_of(&known.id()));
    newer.max_by_key(|view| (view.recovery_epoch, view.number)).cloned()
}

/// A replica that is cut off believes that the cluster has no leader or no quorum, blames the others,
/// and advises `force-solo`. All that is wrong while another replica is ready.
fn correct_reasons_of_isolated_members(answers: &mut [Answered<'_>]) {
    if !answers.iter().any(|(.., answer)| answer.as_ref().is_ok_and(|status| status.ready)) {
        return;
    }
    for status in answers.iter_mut().filter_map(|(.., answer)| answer.as_mut().ok()) {
        if status.reason.contains("calls continue when") || status.reason.starts_with(ELECTING) {
            status.reason = if status.awaits_upgrade() {
                format!("{}; {ISOLATED}", Status::AWAITS_UPGRADE)
            } else {
                ISOLATED.into()
            };
        }
    }
}

/// Asks a member for the classes that are not built in. It opens no session, so that looking at a
/// cluster writes nothing. Returns `None` if no member is ready.
fn class_names(boot: &str, answers: &[Answered<'_>], timeout: Duration) -> Option<Vec<String>> {
    let mut connection = ReplicaConnection::open(&able_member(boot, answers)?, timeout).ok()?;
    connection.send(&Request::ClassNames).ok()?;
    loop {
        if let Answer::ClassNames(names) = connection.receive(timeout).ok()? {
            return Some(names);
        }
    }
}

/// Returns the bootstrap of the ready member that has applied the most.
pub(crate) fn able_member(boot: &str, answers: &[Answered<'_>]) -> Option<String> {
    let statuses = answers.iter().filter_map(|(_, _, answer)| answer.as_ref().ok());
    let able = statuses.filter(|it| it.serves_calls());
    Some(with_address(boot, &able.max_by_key(|status| status.applied)?.replica.address))
}

/// Returns why a replica is not ready.
pub(crate) fn reason(status: &Status) -> String {
    let reason = if status.reason.is_empty() { "not ready" } else { &status.reason };
    format!("{}: {reason}", status.replica.address)
}

/// Returns the status of the first replica in the list that answers.
pub(crate) fn first(boot: &str, timeout: Duration) -> Result<Status, Failure> {
    let mut failures = Vec::new();
    let mut denial = None;
    for address in addresses(boot, timeout)? {
        match status_of(&with_address(boot, &address), timeout) {
            Ok(mut status) => {
                if let Some(view) = &mut status.view {
                    set_present_address(view, &status.replica);
                }
                return Ok(status);
            }
            Err(error @ Error::Denied(_)) => denial = Some(error),
            Err(error) => failures.push(format!("{address}: {}", why(&error))),
        }
    }
    if let Some(denial) = denial {
        return Err(denial.into());
    }
    Err(none_answers(boot, &failures.join("; ")))
}

/// A replica that has moved serves calls before the list of members has its new address.
fn set_present_address(view: &mut View, replica: &Member) {
    for (member, _) in &mut view.members {
        if member.id == replica.id {
            member.address.clone_from(&replica.address);
        }
    }
}

/// Replicas that are in no cluster yet tell no status, but they do answer a hello.
fn none_answers(boot: &str, reasons: &str) -> Failure {
    if let Some(refusal) = refusal_by_2_x(reasons) {
        return refusal;
    }
    let advice = match ReplicaConnection::open(boot, HELLO_TIMEOUT) {
        Err(Failure { exit: Exit::NotReady, .. }) => WAITING_ADVICE,
        Ok(_) | Err(_) => UNREACHABLE_ADVICE,
    };
    Failure::new(Exit::Unreachable, format!("no replica answers ({reasons}); {advice}"))
}

/// Returns the bootstrap of the first replica in the list that serves calls.
pub(crate) fn first_ready(boot: &str, timeout: Duration) -> Option<String> {
    let mut each = addresses(boot, timeout).ok()?.into_iter().map(|it| with_address(boot, &it));
    let serves = |status: Status| status.serves_calls();
    each.find(|one| status_of(one, timeout.min(CONNECT_TIMEOUT)).is_ok_and(serves))
}

/// Returns why one replica did not answer.
fn why(error: &Error) -> String {
    if let Error::Unreachable { attempts: Attempts(attempts), .. } = error
        && !attempts.is_empty()
    {
        return attempts.iter().map(|(_, why)| &**why).collect::<Vec<_>>().join("; ");
    }
    error.to_string()
}

/// Requests the status of all members in parallel, so that this takes only one timeout.
pub(crate) fn ask_all<'a>(boot: &str, view: &'a View, timeout: Duration) -> Vec<Answered<'a>> {
    thread::scope(|scope| {
        let mut requests = Vec::new();
        for (member, role) in &view.members {
            let request =
                scope.spawn(move || status_of(&with_address(boot, &member.address), timeout));
            requests.push((member, *role, request));
        }
        let mut answers = Vec::new();
        for (member, role, request) in requests {
            let answer = request.join().expect("the request does not panic");
            answers.push((member, role, answer.map_err(|error| why(&error))));
        }
        answers
    })
}

#[cfg(test)]
mod tests {
    use concoord_protocol::view::{ClusterId, ForkPoint, ReplicaId};

    use super::*;

    #[test]
    fn replica_that_has_just_moved_is_asked_at_its_new_address() {
        let at = |port| Member::new(ReplicaId(1), ([127, 0, 0, 1], port).into());
        let mut view = View::first(ClusterId(1), at(14000), ForkPoint::default());
        set_present_address(&mut view, &at(14007));
        assert_eq!(view.members, [(at(14007), Role::Voter)]);
    }

    #[test]
    fn silent_replica_costs_one_timeout() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let place = silent.local_addr().unwrap().to_string();
        let failure = first(&place, Duration::from_millis(100)).unwrap_err();
        assert_eq!(failure.exit, Exit::Unreachable);
        assert!(failure.message.contains(&place), "{}", failure.message);
        assert!(failure.message.contains("`concoord dev`"), "{}", failure.message);
    }
}
