//! The commands `concoord members` and `concoord force-solo`.

use std::process::Stdio;

use concoord_test::{SOON, until};
use rustix::process::Signal;

use crate::processes::{Host, Replica, bootstrap, check_agreement, client, concoord};

/// Runs a command. Returns its exit code, standard output and standard error.
fn run(arguments: &[&str]) -> (i32, String, String) {
    let output = concoord(arguments).stdin(Stdio::null()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

fn members(of: &Replica, arguments: &[&str]) -> (i32, String, String) {
    let boot = of.address.to_string();
    let mut all = vec!["members"];
    all.extend_from_slice(arguments);
    all.extend(["-b", &boot]);
    run(&all)
}

/// The members from the JSON output.
pub(crate) fn list(of: &Replica) -> Vec<serde_json::Value> {
    let (code, output, errors) = members(of, &["list", "--json"]);
    assert_eq!(code, 0, "{errors}");
    let list: serde_json::Value = serde_json::from_str(&output).unwrap();
    list["members"].as_array().unwrap().clone()
}

pub(crate) fn role(of: &Replica, replica: &Replica) -> String {
    let address = replica.address.to_string();
    let member = list(of).into_iter().find(|member| member["address"] == address);
    member.map_or_else(|| "none".into(), |member| member["role"].as_str().unwrap().to_owned())
}

#[test]
fn members_are_listed_with_role_and_reachability() {
    let host = Host::new();
    let [first, second, third] = host.three();
    let (code, output, _) = members(&second, &[]);
    assert_eq!(code, 0);
    assert!(output.contains("REPLICA") && output.contains("leader"), "{output}");
    assert!(
        output.contains("in memory") && output.contains(&third.address.to_string()),
        "{output}"
    );
    let listed = list(&first);
    assert_eq!(listed.len(), 3);
    let answers = |member: &serde_json::Value| member.get("unreachable").is_none();
    assert!(listed.iter().all(|member| answers(member) && member["durable"] == false));
    third.signal(Signal::STOP);
    let silent = third.address.to_string();
    assert!(list(&first).iter().all(|member| answers(member) == (member["address"] != silent)));
    third.signal(Signal::CONT);
}

#[test]
fn removed_member_stops_and_does_not_return() {
    let host = Host::new();
    let [first, mut second, mut third] = host.three();
    // The first is removed by address through another replica, the second by id through itself.
    let (code, output, errors) = members(&first, &["remove", &third.address.to_string()]);
    assert_eq!(code, 0, "{errors}");
    assert_eq!(output, format!("{} is removed\n", third.address));
    assert_eq!(third.wait_for_exit(), 0);
    assert!(third.log().contains("an operator removed this replica"), "{}", third.log());
    let id = second.status().unwrap().replica.id.to_string();
    let (code, _, errors) = members(&second, &["remove", &id]);
    assert_eq!(code, 0, "{errors}");
    assert_eq!(second.wait_for_exit(), 0);
    assert_eq!(list(&first).len(), 1);

    let (code, _, errors) = members(&first, &["remove", &id]);
    assert_eq!(code, 8, "{errors}");
    assert!(errors.contains("is not a member"), "{errors}");
    let (code, _, errors) = members(&first, &["remove", &first.address.to_string()]);
    assert_eq!(code, 8, "{errors}");
    assert!(errors.contains("the only voter"), "{errors}");
    client(&bootstrap(&[&first]), SOON).increment().unwrap();
}

#[test]
fn new_replica_can_be_added_unless_it_is_in_use() {
    let host = Host::new();
    let first = host.start(&[]);
    client(&bootstrap(&[&first]), SOON).increment().unwrap();
    let alone = host.start(&[]);
    let address = alone.address.to_string();
    let (code, output, errors) = members(&first, &["add", &address]);
    assert_eq!(code, 0, "{errors}");
    assert_eq!(output, format!("{address} is a voter\n"));
    assert!(errors.contains('…'), "it shows progress: {errors}");
    until("both agree", || alone.members() == 2);

    let used = host.start(&[]);
    client(&bootstrap(&[&used]), SOON).increment().unwrap();
    for (address, because) in [
        (used.address.to_string(), "clients have used it"),
        (format!("{}:1", host.ip), "no replica listens"),
        (address, "already a member"),
    ] {
        let (code, output, errors) = members(&first, &["add", &address]);
        assert_eq!(code, 8, "{output} {errors}");
        assert!(errors.contains(because), "{errors}");
    }
    assert_eq!((first.members(), used.members()), (2, 1));
    let (code, _, errors) = members(&first, &["add", "00000000000000ff"]);
    assert_eq!(code, 2, "{errors}");
}

#[test]
fn learner_is_promoted_only_by_an_operator() {
    let host = Host::new();
    let first = host.start(&[]);
    let learner = host.start(&["-b", &first.address.to_string(), "--learner"]);
    let second = host.join(&[&first]);
    assert_eq!(role(&second, &learner), "learner", "a replica that joined later votes already");
    client(&bootstrap(&[&learner]), SOON).increment().unwrap();
    let (code, output, errors) = members(&learner, &["promote", &learner.address.to_string()]);
    assert_eq!(code, 0, "{errors}");
    assert_eq!(output, format!("{} is a voter\n", learner.address));
    assert_eq!(role(&first, &learner), "follower");
    check_agreement(&[first, second, learner]);
}

#[test]
fn admin_request_without_a_quorum_exits_with_9() {
    let host = Host::new();
    let [first, second, third] = host.three();
    let others = [&second, &third];
    others.iter().for_each(|other| other.signal(Signal::STOP));
    until("it has no quorum", || first.status().is_ok_and(|status| !status.ready));
    let (code, _, errors) = members(&first, &["remove", &second.address.to_string()]);
    assert_eq!(code, 9, "{errors}");
    assert!(errors.contains("no quorum"), "{errors}");
    others.iter().for_each(|other| other.signal(Signal::CONT));
    client(&bootstrap(&[&first]), SOON).increment().unwrap();
    assert_eq!(first.members(), 3);
}

fn force_solo(of: &Replica, arguments: &[&str]) -> (i32, String, String) {
    let boot = of.address.to_string();
    let mut all = vec!["force-solo", "-b", &boot];
    all.extend_from_slice(arguments);
    run(&all)
}

#[test]
fn forced_replica_continues_alone_and_the_other_one_joins_when_it_resumes() {
    let host = Host::new();
    let first = host.start(&[]);
    let second = host.join(&[&first]);
    client(&bootstrap(&[&first]), SOON).increment().unwrap();
    let (code, _, errors) = force_solo(&second, &["--yes"]);
    assert_eq!(code, 8, "{errors}");
    assert!(errors.contains("there is a leader"), "{errors}");

    first.signal(Signal::STOP);
    until("it has no quorum", || second.status().is_ok_and(|status| !status.ready));
    let (code, _, errors) = force_solo(&second, &[]);
    assert_eq!(code, 2, "{errors}");
    assert!(errors.contains("WARNING") && errors.contains("--yes"), "{errors}");
    assert_eq!(second.status().unwrap().view.unwrap().recovery_epoch, 0);
    let forced = || {
        let (code, output, errors) = force_solo(&second, &["--yes"]);
        // The replica must have been without a leader for a while.
        assert!(code == 0 || code == 9 && errors.contains("moment"), "{code} {errors}");
        code == 0 && output.contains("recovery epoch 1")
    };
    until("it is forced", forced);
    let counter = client(&bootstrap(&[&second]), SOON);
    counter.increment().unwrap();
    assert_eq!(counter.getvalue().unwrap(), 2);
    let (_, output, _) = run(&["status", "-b", &second.address.to_string()]);
    assert!(output.contains("recovery epoch 1 (continued alone by force at 20"), "{output}");

    first.signal(Signal::CONT);
    until("the other has joined", || second.members() == 2 && first.members() == 2);
    assert_eq!(client(&bootstrap(&[&first]), SOON).getvalue().unwrap(), 2);
    check_agreement(&[first, second]);
}
