//! Builds the health summary of `concoord status`: whether the cluster would survive another
//! failure, and which faults its hosts have. The summary is computed from the answers of all
//! members.

use std::time::Duration;

use concoord_protocol::address::Address;
use concoord_protocol::host::{HostFault, HostReport, LinkFault};
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::view::{Member, Role};
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};

use crate::member_statuses::Answered;
use crate::options::cluster::with_address;
use crate::replica_connection::ReplicaConnection;
use crate::text::link_faults::{self, LinkReport};
use crate::text::upgrade_status;

/// A flapping link is still named after this time without an outage, but its host counts as healthy.
const CALM_LINK: Duration = Duration::from_secs(30);

/// The `reason` in a ready member's status begins with this text while the member's checkpoints
/// fail.
const UNSAVED_WARNING: &str = "the state can't be saved";

/// The address of each member that has answered, with the member's report about its host.
pub(crate) type Hosts<'a> = Vec<(&'a Address, HostReport)>;

/// Asks each member for the report about its host. Skips members that don't answer.
pub(crate) fn ask<'a>(
    boot: &str,
    members: impl Iterator<Item = &'a Member>,
    timeout: Duration,
) -> Hosts<'a> {
    let ask = |address: &'a Address| {
        let mut connection = ReplicaConnection::open(&with_address(boot, address), timeout).ok()?;
        connection.send(&Request::Host).ok()?;
        loop {
            if let Answer::Host(report) = connection.receive(timeout).ok()? {
                return Some((address, *report));
            }
        }
    };
    members.filter_map(|member| ask(&member.address)).collect()
}

/// Whether a cluster would survive another failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tolerance {
    /// No replica serves calls.
    Down,
    /// The cluster has so few voters that it can't lose any, even when all of them are healthy.
    TooSmall,
    /// The cluster is large enough to survive a failure, but too few of its voters are healthy now.
    AtRisk,
    /// The cluster survives the failure of this many more voters.
    Survives(usize),
}

pub(crate) struct Verdict<'a> {
    tolerance: Tolerance,
    voters: usize,
    findings: Vec<Finding<'a>>,
}

/// One problem of one member, which `concoord status` shows as a `FAULT` line.
struct Finding<'a> {
    address: &'a Address,
    cause: &'static str,
    text: String,
    /// Whether the problem is so serious that the member does not count as a healthy voter.
    is_grave: bool,
}

impl<'a> Verdict<'a> {
    pub(crate) fn new(answers: &[Answered<'a>], hosts: &Hosts<'_>) -> Self {
        let mut findings =
            Vec::from_iter(answers.iter().flat_map(|answer| findings_of(answer, hosts)));
        findings.extend(link_findings(answers, hosts));
        let voters = answers.iter().filter(|(_, role, _)| *role == Role::Voter).map(|(it, ..)| *it);
        let is_well = |member: &&Member| {
            !findings.iter().any(|it| it.is_grave && *it.address == member.address)
        };
        let count = voters.clone().count();
        let serves = answers.iter().any(|(member, _, answer)| {
            !member.witness && answer.as_ref().is_ok_and(|status| status.ready)
        });
        let tolerance = match spare(voters.clone().filter(is_well), count)
            .min(upgrade_status::spare_workers(answers))
        {
            _ if !serves => Tolerance::Down,
            _ if spare(voters, count) == 0 => Tolerance::TooSmall,
            0 => Tolerance::AtRisk,
            spare => Tolerance::Survives(spare),
        };
        Self { tolerance, voters: count, findings }
    }

    /// Whether the cluster would survive the failure of any further replica.
    pub(crate) const fn survives_a_failure(&self) -> bool {
        matches!(self.tolerance, Tolerance::Survives(_))
    }

    /// Whether the verdict counts on the member at this address.
    pub(crate) fn is_healthy(&self, address: &Address) -> bool {
        !self.findings.iter().any(|it| it.is_grave && it.address == address)
    }

    /// Returns the cause and the text of each fault.
    pub(crate) fn faults(&self) -> impl Iterator<Item = (&str, &str)> {
        self.findings.iter().map(|it| (it.cause, it.text.as_str()))
    }

    /// Returns the verdict, followed by a line for each fault.
    pub(crate) fn to_lines(&self) -> Vec<String> {
        let verdict = match self.tolerance {
            Tolerance::Down => "DOWN  no replica serves calls".into(),
            Tolerance::TooSmall if self.voters == 1 => {
                "health: its only voter must not fail".into()
            }
            Tolerance::TooSmall => format!("health: a majority needs all {} voters", self.voters),
            Tolerance::AtRisk => "AT RISK  another failure would stop or slow the cluster".into(),
            Tolerance::Survives(1) => "health: survives the failure of any one replica".into(),
            Tolerance::Survives(spare) => {
                format!("health: survives the failure of any {spare} replicas")
            }
        };
        let line = |it: &Finding<'_>| format!("FAULT  {}: {}", it.address, escape::line(&it.text));
        std::iter::once(verdict).chain(self.findings.iter().map(line)).collect()
    }

    pub(crate) fn to_json(&self) -> Json {
        let spare = if let Tolerance::Survives(spare) = self.tolerance { spare } else { 0 };
        let fault =
            |it: &Finding<'_>| json!({ "address": it.address, "cause": it.cause, "text": it.text });
        json!({
            "serves": self.tolerance != Tolerance::Down,
            "survives_failures": spare,
            "faults": Vec::from_iter(self.findings.iter().map(fault)),
        })
    }
}

/// Returns how many of the healthy voters in `well` can fail without stopping the cluster. `voters`
/// is the number of all voters. A majority must remain, including one voter that is not a witness.
fn spare<'a>(well: impl Iterator<Item = &'a Member> + Clone, voters: usize) -> usize {
    let with_objects = well.clone().filter(|member| !member.witness).count();
    well.count().saturating_sub(voters / 2 + 1).min(with_objects.saturating_sub(1))
}

fn findings_of<'a>((member, _, answer): &Answered<'a>, hosts: &Hosts<'_>) -> Vec<Finding<'a>> {
    let address = &member.address;
    let grave =
        |cause, text: &String| Finding { address, cause, text: text.clone(), is_grave: true };
    let status = match answer {
        Ok(status) => status,
        Err(reason) => return vec![grave("no_answer", reason)],
    };
    // The reason why a member is not ready already mentions the faults of its host, so don't list
    // them again.
    if !status.ready {
        return vec![grave("not_ready", &status.reason)];
    }
    let reports = hosts.iter().filter(|(host, _)| *host == address);
    let finding = |fault: &HostFault| Finding {
        address,
        cause: fault.name(),
        text: fault.to_string(),
        is_grave: !matches!(
            fault,
            HostFault::WrongClock(_)
                | HostFault::ClocksApart(..)
                | HostFault::TimeAhead(_)
                | HostFault::FailedWorker(_)
                | HostFault::RepeatedRepairs(_)
        ),
    };
    let faults = reports.flat_map(|(_, report)| &report.faults);
    let own_faults = faults.filter(|fault| !matches!(fault, HostFault::Link(..)));
    let mut findings = Vec::from_iter(own_faults.map(finding));
    if status.reason.starts_with(UNSAVED_WARNING) {
        let text = format!("its log can't shrink, since {}", status.reason);
        findings.push(Finding { address, cause: "unsaved_state", text, is_grave: false });
    }
    findings
}

/// Returns one finding for each host with slow or flapping links.
fn link_findings<'a>(answers: &[Answered<'a>], hosts: &Hosts<'_>) -> Vec<Finding<'a>> {
    let members = answers.iter().map(|(member, ..)| &member.address);
    let find = |address: &Address| members.clone().find(|it| *it == address);
    let mut reports = Vec::new();
    for (reporter, report) in hosts {
        for fault in &report.faults {
            if let HostFault::Link(other, fault) = fault
                && let (Some(reporter), Some(other)) = (find(reporter), find(other))
            {
                reports.push(LinkReport { reporter, other, fault: *fault });
            }
        }
    }
    let findings = link_faults::assign(reports).into_iter().map(|links| Finding {
        address: links.host,
        cause: links.fault.name(),
        text: links.describe(),
        is_grave: !matches!(links.fault, LinkFault::Flapping { since_last, .. } if since_last >= CALM_LINK),
    });
    findings.collect()
}
