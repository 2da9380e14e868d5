//! `concoord status`: shows the status of each member of a cluster.

mod folder;
mod waiting;

use std::time::Duration;

use concoord::{REFUSED, Status};
use concoord_protocol::address::Address;
use concoord_protocol::quota::Refusing;
use concoord_protocol::view::{Cause, Member, RemovalReason, Removed, Role, View};
use concoord_server::date::is_recent;
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};

use crate::commands::quota;
use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::member_statuses::{Answered, able_member, show_cluster, wait_for_any};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{grouped, say_result, table};
use crate::text::archive_status;
use crate::text::class_list::classes_in_words;
use crate::text::differences;
use crate::text::disk_status;
use crate::text::history_status;
use crate::text::host_status::{self, Verdict};
use crate::text::time::{ago, in_words, utc};
use crate::text::token_status;
use crate::text::upgrade_status;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// How long to wait for each replica
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "2s")]
    timeout: Duration,
    /// First wait until another host may be stopped, for at most this time
    ///
    /// That is so once the cluster would survive another failure, and its healthy voters have caught up.
    /// If the time runs out, the exit code is 9. Without a value, the time is 5m.
    #[arg(long, value_parser = seconds, value_name = "DURATION", num_args = 0..=1, default_missing_value = "5m")]
    wait: Option<Duration>,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    if let Some(path) = options.cluster.open_folder() {
        if options.wait.is_some() {
            return Err(Failure::usage(
                "--wait is for the hosts of a cluster: omit it for a folder",
            ));
        }
        return folder::show(&path, &options.cluster.bootstrap(), options.timeout, options.json);
    }
    let Some(limit) = options.wait else { return show(options) };
    let may_stop_a_host = waiting::wait(&options.cluster.bootstrap(), options.timeout, limit)?;
    show(options)?;
    if may_stop_a_host {
        return Ok(());
    }
    let waited = in_words(limit.as_secs());
    Err(Failure::new(
        Exit::NotReady,
        format!("after {waited}, it is still not safe to stop a host"),
    ))
}

fn show(options: &Options) -> Result<(), Failure> {
    let mut divergences = Vec::new();
    let (boot, timeout) = (options.cluster.bootstrap(), options.timeout);
    if timeout > REFUSED {
        wait_for_any(&boot, timeout)?;
    }
    show_cluster(&boot, timeout, |view, classes, answers| {
        divergences = find_divergences(view, answers);
        let quotas = able_member(&boot, answers).and_then(|it| quota::ask(&it, timeout).ok()?);
        let statuses =
            answers.iter().filter_map(|(it, _, answer)| Some((*it, answer.as_ref().ok()?)));
        let disks = disk_status::ask(&boot, statuses.clone().map(|(it, _)| it), timeout);
        let archives = archive_status::ask(&boot, statuses.clone().map(|(it, _)| it), timeout);
        let differences = differences::ask(&boot, statuses.clone().map(|(it, _)| it), timeout);
        let hosts = host_status::ask(&boot, statuses.clone().map(|(_, it)| &it.replica), timeout);
        let verdict = Verdict::new(answers, &hosts);
        let tokens = token_status::ask(&boot, statuses.clone().map(|(_, it)| &it.replica), timeout);
        let serving_leader =
            leader(view, answers).filter(|_| statuses.clone().any(|(_, it)| it.ready));
        let histories = history_status::ask(&boot, statuses, timeout);
        let mut json = to_json(view, classes, answers);
        if let Json::Object(fields) = &mut json {
            fields
                .insert("quotas".into(), quotas.as_ref().map(concoord_json::quotas_to_json).into());
            fields.insert("health".into(), verdict.to_json());
            fields.insert("tokens".into(), token_status::to_json(&tokens));
            fields.insert("archive".into(), archive_status::to_json(&archives));
            fields.insert("differences".into(), differences::to_json(&differences));
            fields.insert("disks".into(), disk_status::to_json(&disks));
            fields.insert("history".into(), history_status::to_json(&histories));
        }
        let lines = [
            quotas.as_ref().map(|it| {
                quota::to_line(it, disks.iter().any(|(_, disk)| disk.needs != Refusing::Nothing))
            }),
            history_status::to_line(&histories),
            disk_status::to_line(&disks),
            archive_status::to_line(&archives, serving_leader),
            upgrade_status::to_line(view, answers),
        ];
        let lines: Vec<_> = lines.into_iter().flatten().collect();
        let difference_lines = differences::to_lines(&differences);
        let verdict_lines = [verdict.to_lines(), token_status::to_lines(&tokens)].concat();
        say_result(
            options.json,
            &json,
            &to_text(view, classes, &verdict_lines, &difference_lines, &lines, answers),
        );
    })?;
    if divergences.is_empty() {
        return Ok(());
    }
    let message = format!("replicas have diverged: {}", list(&divergences));
    Err(Failure::new(Exit::Diverged, message))
}

/// A diverged replica, and how it differs.
type Divergence = (Address, String);

/// Finds diverged replicas. It uses what the replicas found themselves ([`Status::divergence`]),
/// and compares the digests of members that have applied the same entry as the leader. A digest
/// covers the state of built-in objects; of Python objects it covers only the results of their
/// calls.
fn find_divergences(view: &View, answers: &[Answered<'_>]) -> Vec<Divergence> {
    // Witnesses have no state that could diverge.
    let statuses: Vec<&Status> = answers
        .iter()
        .filter_map(|(_, _, answer)| answer.as_ref().ok())
        .filter(|status| !status.replica.witness)
        .collect();
    let leader_address = leader(view, answers);
    let leader = statuses.iter().find(|status| Some(&status.replica.address) == leader_address);
    let mut divergences = Vec::new();
    for status in &statuses {
        let address = status.replica.address.clone();
        if !status.divergence.is_empty() {
            divergences.push((address, escape::line(&status.divergence)));
        } else if let Some(leader) = leader
            && has_other_state(status, leader)
        {
            let place = format!("{} at entry {}", leader.replica.address, leader.applied);
            divergences.push((address, format!("its state differs from that of {place}")));
        }
    }
    for removed in recently_removed(view) {
        if removed.reason == RemovalReason::Diverged {
            divergences
                .push((removed.address.clone(), format!("removed {}", when_and_why(removed))));
        }
    }
    divergences
}

/// Compares the digests of two replicas. Without a digest, or after different entries, they prove
/// nothing.
fn has_other_state(status: &Status, leader: &Status) -> bool {
    status.digest != 0
        && leader.digest != 0
        && status.applied == leader.applied
        && status.digest != leader.digest
}

fn list(divergences: &[Divergence]) -> String {
    divergences
        .iter()
        .map(|(address, how)| format!("{address}: {how}"))
        .collect::<Vec<_>>()
        .join("; ")
}

/// Returns the members that were removed within the last day and have not been replaced.
pub(crate) fn recently_removed(view: &View) -> impl Iterator<Item = &Removed> {
    view.removed_unreplaced().filter(|removed| is_recent(removed.at_ms))
}

/// Returns when and why a member was removed: `3 min ago: no contact within --dead-timeout`.
pub(crate) fn when_and_why(removed: &Removed) -> String {
    format!("{}: {}", ago(removed.at_ms), removed.reason)
}

pub(crate) fn role(member: &Member, role: Role, leader: Option<&Address>) -> &'static str {
    match role {
        Role::Voter if member.witness => "witness",
        Role::Voter if leader == Some(&member.address) => "leader",
        Role::Voter => "follower",
        Role::Learner => "learner",
    }
}

/// Returns the digest of a replica. Witnesses have none, and neither has a replica whose worker has
/// unfinished calls.
fn digest_of(status: &Status) -> Option<String> {
    (status.digest != 0).then(|| format!("{:016x}", status.digest))
}

/// Returns the leader, according to the answer with the latest term.
pub(crate) fn leader<'a>(view: &'a View, answers: &[Answered<'_>]) -> Option<&'a Address> {
    let latest = answers
        .iter()
        .filter_map(|(_, _, answer)| answer.as_ref().ok())
        .filter(|status| status.leader.is_some())
        .max_by_key(|status| status.term)?;
    view.member(latest.leader?).map(|member| &member.address)
}

fn to_text(
    view: &View,
    classes: Option<&[String]>,
    verdict_lines: &[String],
    difference_lines: &[String],
    usage_lines: &[String],
    answers: &[Answered<'_>],
) -> String {
    let leader = leader(view, answers);
    let head = [
        "REPLICA", "ROLE", "APPLIED", "DIGEST", "SESSIONS", "CLIENTS", "CALLS", "CALLS/S", "UP", "",
    ];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for (member, rank, answer) in answers {
        let mut row = vec![member.address.to_string(), role(member, *rank, leader).to_owned()];
        match answer {
            Ok(status) => row.extend([
                status.applied.to_string(),
                of_object(member, || digest_of(status).unwrap_or_else(|| "-".into())),
                of_object(member, || grouped(status.sessions)),
                grouped(status.connections),
                of_object(member, || grouped(status.calls)),
                of_object(member, || grouped(status.calls_per_second)),
                in_words(status.uptime_ms / 1000),
                status.reason.clone(),
            ]),
            Err(reason) => {
                row.extend(["-"; 7].map(str::to_owned));
                row.push(reason.clone());
            }
        }
        rows.push(row);
    }
    for removed in recently_removed(view) {
        let mut row = vec![removed.address.to_string(), "removed".to_owned()];
        row.extend(["-"; 7].map(str::to_owned));
        row.push(when_and_why(removed));
        rows.push(row);
    }
    let divergences = find_divergences(view, answers);
    let divergence = if !divergences.is_empty() {
        format!("DIVERGED  {}", list(&divergences))
    } else if difference_lines.is_empty() {
        "divergence: none found".to_owned()
    } else {
        "divergence: none now, but within the last day".to_owned()
    };
    let mut lines = [verdict_lines, &[divergence], difference_lines, usage_lines].concat();
    // Without the list, a cluster that has no default class may still have others.
    let class = default_class(answers).filter(|class| classes.is_some() || !class.is_empty());
    let classes = classes_in_words(class.unwrap_or("?"), classes.unwrap_or_default());
    lines.push(format!("cluster {} hosts {}", view.cluster, escape::line(&classes)));
    if view.recovery_epoch > 0 {
        lines.push(recovery(view));
    }
    let mut text = format!("{}\n\n{}", lines.join("\n"), table(&rows));
    let dns = dns_statuses(answers);
    if !dns.is_empty() {
        text += &format!("\n\n{}", dns.join("\n"));
    }
    text
}

/// Returns the default class. A witness may have the name that it was started with, so it counts last.
fn default_class<'a>(answers: &'a [Answered<'_>]) -> Option<&'a str> {
    let statuses = answers.iter().filter_map(|(_, _, answer)| answer.as_ref().ok());
    statuses.min_by_key(|status| status.replica.witness).map(|status| &*status.class)
}

/// Returns a line for each member that reports about its publishers of DNS records.
fn dns_statuses(answers: &[Answered<'_>]) -> Vec<String> {
    let mut lines = Vec::new();
    for (member, _, answer) in answers {
        if let Ok(status) = answer
            && !status.dns_status.is_empty()
        {
            lines.push(format!("{}: {}", member.address, escape::line(&status.dns_status)));
        }
    }
    lines
}

/// Returns `-` for a witness, because it has no object.
fn of_object(member: &Member, text: impl FnOnce() -> String) -> String {
    if member.witness { "-".into() } else { text() }
}

/// Describes the cluster for `concoord members`.
pub(crate) fn title(view: &View) -> String {
    format!("cluster {}  view {}  {}", view.cluster, view.number, recovery(view))
}

/// Names the recovery epoch. If one replica continued the cluster alone, or a backup was restored, this
/// includes when and why.
fn recovery(view: &View) -> String {
    let View { recovery_epoch, fork, .. } = view;
    let mut text = format!("recovery epoch {recovery_epoch}");
    if fork.cause != Cause::Started {
        text += &format!(" ({} at {})", fork.cause, utc(fork.since_ms));
    }
    text
}

pub(crate) fn to_json(view: &View, classes: Option<&[String]>, answers: &[Answered<'_>]) -> Json {
    let leader = leader(view, answers);
    let members: Vec<Json> = answers.iter().map(|answer| member_to_json(answer, leader)).collect();
    let divergences = find_divergences(view, answers);
    json!({
        "object": default_class(answers),
        "classes": classes,
        "cluster": view.cluster.to_string(),
        "view": view.number,
        "version": view.version,
        "recovery_epoch": view.recovery_epoch,
        "since": utc(view.fork.since_ms),
        "cause": view.fork.cause.to_string(),
        "leader": leader,
        "members": members,
        "diverged": divergences.iter().map(|(address, how)| {
            json!({ "address": address, "reason": how })
        }).collect::<Vec<_>>(),
        "removed": recently_removed(view).map(removed_to_json).collect::<Vec<_>>(),
    })
}

fn member_to_json(answered: &Answered<'_>, leader: Option<&Address>) -> Json {
    let (member, rank, answer) = answered;
    let role = role(member, *rank, leader);
    match answer {
        Ok(status) => json!({
            "address": member.address,
            "id": member.id.to_string(),
            "role": role,
            "witness": member.witness,
            "durable": member.durable,
            "versions": status.replica.versions,
            "ready": status.ready,
            "awaits_upgrade": status.awaits_upgrade(),
            "reason": status.reason,
            "view": status.view.as_ref().map(|view| view.number),
            "term": status.term,
            "committed": status.committed,
            "applied": status.applied,
            "digest": digest_of(status).filter(|_| !member.witness),
            "verified_index": status.verified_index,
            "sessions": status.sessions,
            "connections": status.connections,
            "calls": status.calls,
            "calls_per_second": status.calls_per_second,
            "uptime_ms": status.uptime_ms,
            "dns": status.dns_status,
        }),
        Err(reason) => json!({
            "address": member.address,
            "id": member.id.to_string(),
            "role": role,
            "witness": member.witness,
            "durable": member.durable,
            "unreachable": reason,
        }),
    }
}

fn removed_to_json(removed: &Removed) -> Json {
    json!({
        "address": removed.address,
        "id": removed.id.to_string(),
        "at": utc(removed.at_ms),
        "reason": removed.reason.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use concoord_protocol::view::{ClusterId, ForkPoint, ReplicaId};

    use super::*;

    fn member(number: u16) -> Member {
        let address = Address::from(([127, 0, 0, 1], 14000 + number));
        let id = ReplicaId(number.into());
        Member::new(id, address)
    }

    fn status(number: u16, view: &View) -> Status {
        Status {
            replica: member(number),
            class: "concoord.object.counter.Counter".into(),
            view: Some(view.clone()),
            leader: Some(ReplicaId(1)),
            term: 2,
            committed: 12,
            applied: 12,
            digest: 0xabc,
            verified_index: 12,
            divergence: String::new(),
            sessions: 1,
            connections: 0,
            calls: 12_345,
            calls_per_second: 7,
            latencies: Vec::new(),
            ready: true,
            reason: String::new(),
            uptime_ms: 61_000,
            dns_status: String::new(),
        }
    }

    fn text_of(view: &View, answers: &[Answered<'_>]) -> String {
        to_text(view, None, &Verdict::new(answers, &Vec::new()).to_lines(), &[], &[], answers)
    }

    fn view() -> View {
        View {
            cluster: ClusterId(0xc0ffee),
            recovery_epoch: 0,
            fork: ForkPoint::default(),
            number: 3,
            members: vec![
                (member(0), Role::Voter),
                (member(1), Role::Voter),
                (member(2), Role::Learner),
            ],
            removed: vec![],
            ..View::default()
        }
    }

    #[test]
    fn table_has_a_row_for_each_member() {
        let view = view();
        let (a, b, c) = (member(0), member(1), member(2));
        let answers = [
            (&a, Role::Voter, Ok(status(0, &view))),
            (&b, Role::Voter, Ok(status(1, &view))),
            (&c, Role::Learner, Err("nothing listens there".to_owned())),
        ];
        let expected = "\
health: a majority needs all 2 voters
FAULT  127.0.0.1:14002: nothing listens there
divergence: none found
cluster 0000000000c0ffee hosts concoord.object.counter.Counter

REPLICA          ROLE      APPLIED  DIGEST            SESSIONS  CLIENTS   CALLS  CALLS/S  UP
127.0.0.1:14000  follower       12  0000000000000abc         1        0  12 345        7  61 s
127.0.0.1:14001  leader         12  0000000000000abc         1        0  12 345        7  61 s
127.0.0.1:14002  learner         -  -                        -        -       -        -  -     nothing listens there";
        assert_eq!(text_of(&view, &answers), expected);
        let json = to_json(&view, None, &answers);
        assert_eq!(json["leader"], "127.0.0.1:14001");
        assert_eq!(json["members"][2]["unreachable"], "nothing listens there");
        assert_eq!(json["members"][0]["calls"], 12_345);
    }

    #[test]
    fn built_in_default_class_is_not_named_beside_own_classes() {
        let own = ["shop.Order".to_owned(), "shop.Product".to_owned()];
        assert_eq!(
            classes_in_words("concoord.object.counter.Counter", &own),
            "shop.Order, shop.Product"
        );
        assert_eq!(classes_in_words("shop.Product", &own), "shop.Product, shop.Order");
    }

    #[test]
    fn wait_ends_when_the_voters_have_run_what_was_committed_at_the_first_good_verdict() {
        let view = view();
        let members = [0, 1, 2].map(member);
        let mut readiness = waiting::Readiness::default();
        let mut obstacle = |committed, applied_at_last, is_last_ready| {
            let mut statuses =
                [0, 1, 2].map(|n| Status { committed, applied: committed, ..status(n, &view) });
            statuses[2].applied = applied_at_last;
            statuses[2].ready = is_last_ready;
            let answers =
                members.iter().zip(statuses).map(|(it, status)| (it, Role::Voter, Ok(status)));
            let answers = Vec::from_iter(answers);
            readiness.obstacle(&Verdict::new(&answers, &Vec::new()), &answers)
        };
        assert_eq!(obstacle(20, 10, true).unwrap(), "127.0.0.1:14002 has not run all calls yet");
        assert!(obstacle(30, 20, false).unwrap().starts_with("AT RISK"));
        assert!(obstacle(40, 30, true).is_some());
        assert_eq!(obstacle(50, 40, true), None, "new calls don't prolong the wait");
    }

    #[test]
    fn wait_does_not_expect_calls_to_run_at_a_replica_that_awaits_an_upgrade() {
        let view = view();
        let members = [0, 1, 2].map(member);
        let obstacle = |committed| {
            let mut statuses = [0, 1, 2].map(|n| status(n, &view));
            statuses[2].reason = Status::AWAITS_UPGRADE.into();
            statuses[2].applied = 1;
            statuses[2].committed = committed;
            let answers =
                members.iter().zip(statuses).map(|(it, status)| (it, Role::Voter, Ok(status)));
            let answers = Vec::from_iter(answers);
            waiting::Readiness::default().obstacle(&Verdict::new(&answers, &Vec::new()), &answers)
        };
        assert!(obstacle(11).is_some(), "it must have stored the calls");
        assert_eq!(obstacle(12), None);
    }

    #[test]
    fn diverged_replica_is_listed() {
        let view = view();
        let (a, b) = (member(0), member(1));
        let answers = |divergence: &str, digest, applied| {
            let other =
                Status { digest, applied, divergence: divergence.into(), ..status(0, &view) };
            [(&a, Role::Voter, Ok(other)), (&b, Role::Voter, Ok(status(1, &view)))]
        };
        let found = |answers: &[Answered<'_>]| {
            let listed = to_json(&view, None, answers)["diverged"].as_array().map(Vec::len);
            assert_eq!(listed, Some(find_divergences(&view, answers).len()));
            list(&find_divergences(&view, answers))
        };
        assert_eq!(found(&answers("", 0xabc, 12)), "");
        assert_eq!(found(&answers("", 0, 12)), "", "its worker has calls to run");
        assert_eq!(found(&answers("", 0xdef, 11)), "", "it has applied less");
        let of_state =
            "127.0.0.1:14000: its state differs from that of 127.0.0.1:14001 at entry 12";
        assert_eq!(found(&answers("", 0xdef, 12)), of_state);
        let reported = answers("objects diverged", 0, 12);
        assert_eq!(found(&reported), "127.0.0.1:14000: objects diverged");
        let line = "\nDIVERGED  127.0.0.1:14000: objects diverged\n";
        assert!(text_of(&view, &reported).contains(line));
    }

    #[test]
    fn removed_members_are_shown_for_a_day() {
        let mut view = view();
        let removed = |number, hours: u64, reason| {
            let Member { id, address, .. } = member(number);
            let at_ms = concoord_server::date::wall_ms() - 3_600_000 * hours;
            Removed { id, address, at_ms, reason, divergences: 0 }
        };
        // The first one has been replaced, and the last one was removed too long ago.
        view.removed = vec![
            removed(0, 1, RemovalReason::Died),
            removed(7, 2, RemovalReason::Silent),
            removed(8, 25, RemovalReason::Left),
        ];
        let text = text_of(&view, &[]);
        let rows: Vec<&str> = text.lines().filter(|line| line.contains("  removed")).collect();
        assert_eq!(rows.len(), 1, "{text}");
        assert!(rows[0].starts_with("127.0.0.1:14007  removed"), "{text}");
        assert!(rows[0].ends_with("2 h ago: no contact within --dead-timeout"), "{text}");
        assert_eq!(
            to_json(&view, None, &[])["removed"][0]["reason"],
            "no contact within --dead-timeout"
        );
        assert!(text.contains("divergence: none found"));

        view.removed = vec![removed(7, 0, RemovalReason::Diverged)];
        assert_eq!(find_divergences(&view, &[]).len(), 1, "it was removed because it diverged");
    }

    #[test]
    fn witness_has_no_values_of_the_object() {
        let mut view = view();
        view.members[1].0.witness = true;
        let witness = view.members[1].0.clone();
        let answers = [(&witness, Role::Voter, Ok(status(1, &view)))];
        let text = text_of(&view, &answers);
        let row: Vec<_> = text.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(row, ["127.0.0.1:14001", "witness", "12", "-", "-", "0", "-", "-", "61", "s"]);
        let json = to_json(&view, None, &answers);
        assert_eq!(json["members"][0]["role"], "witness");
        assert_eq!(json["members"][0]["digest"], Json::Null);
    }

    #[test]
    fn recovery_epoch_is_shown_with_its_start_and_cause() {
        let mut view = view();
        assert!(!title(&view).contains('('));
        view.fork = ForkPoint { id: 1, since_ms: 1_795_390_245_678, cause: Cause::Forced, term: 2 };
        assert!(title(&view).ends_with("(continued alone by force at 2026-11-22T23:30:45Z)"));
    }
}
