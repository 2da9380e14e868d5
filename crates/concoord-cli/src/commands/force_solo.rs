//! `concoord force-solo`: continues a cluster with one replica if the others will never return.

use std::io::{self, IsTerminal};
use std::time::Duration;

use concoord::Status;
use concoord_protocol::message::{AdminRequest, Request};
use concoord_protocol::view::View;

use crate::admin;
use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::member_statuses::{ask_all, first, reason};
use crate::options::cluster::{ClusterOptions, with_address};
use crate::options::parse::{addresses, seconds};
use crate::output::{note, say};

/// How long the other members have to answer. They are usually gone.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
#[command(mut_arg("boot", |boot| boot.help("address:port of the one replica that continues")))]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Don't ask for confirmation
    #[arg(long)]
    yes: bool,
    /// How long to wait for the replica
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "10s")]
    timeout: Duration,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let boot = options.cluster.bootstrap();
    // Of several names, only one may lead to an address now.
    if boot.contains(',') {
        return Err(Failure::usage("-b: name only the replica that continues"));
    }
    let address = match addresses(&boot, options.timeout)?.as_slice() {
        [address] => with_address(&boot, address),
        several => {
            let text = format!(
                "-b: {boot} has several addresses, {several:?}: name only the replica that continues"
            );
            return Err(Failure::usage(text));
        }
    };
    let status = first(&address, options.timeout)?;
    let Some(view) = &status.view else {
        return Err(Failure::new(Exit::NotReady, reason(&status)));
    };
    if status.ready {
        let text = format!(
            "{}: there is a leader, so there is no need to force anything",
            status.replica.address
        );
        return Err(Failure::new(Exit::Refused, text));
    }
    let answers = ask_all(&boot, view, options.timeout.min(OTHERS_TIMEOUT));
    let answered = answers.iter().filter_map(|(_, _, answer)| answer.as_ref().ok());
    let others: Vec<_> = answered.filter(|other| is_other_member(other, &status, view)).collect();
    if let Some(other) = others.iter().find(|other| has_serving_leader(other, &status)) {
        let text = format!(
            "{} answers, and has a leader. Forcing would lose what they have acknowledged: repair the \
             connection of {} to them instead",
            other.replica.address, status.replica.address
        );
        return Err(Failure::new(Exit::Refused, text));
    }
    note(warning(&status, view));
    for other in others.iter().filter(|it| !it.replica.witness && it.applied > status.applied) {
        let address = &other.replica.address;
        note(format!("{address} has entries up to {}: better force that one.", other.applied));
    }
    if !options.yes {
        confirm()?;
    }
    say(admin::send(
        &address,
        &Request::Admin(AdminRequest::ForceSolo),
        options.timeout,
        |text| note(text),
    )?);
    Ok(())
}

fn is_other_member(other: &Status, forced: &Status, view: &View) -> bool {
    let is_of_cluster = other.view.as_ref().is_some_and(|it| it.cluster == view.cluster);
    is_of_cluster && other.replica.id != forced.replica.id
}

/// A witness leads only until a replica with objects can, and forcing may be the way to that.
fn has_serving_leader(member: &Status, forced: &Status) -> bool {
    let leader = member.leader.and_then(|id| member.view.as_ref()?.member(id));
    leader.is_some_and(|leader| !leader.witness && leader.id != forced.replica.id)
}

fn warning(status: &Status, view: &View) -> String {
    let others: Vec<String> = view
        .members
        .iter()
        .filter(|(member, _)| member.id != status.replica.id)
        .map(|(member, _)| member.address.to_string())
        .collect();
    format!(
        "WARNING: {} continues alone, with the state up to entry {}.\n\
         Calls that the others ({}) have acknowledged without it are lost for ever.\n\
         Make sure that none of them is running: otherwise clients may find two clusters.\n\
         If one of them returns, it discards its state and joins as a new member.",
        status.replica.address,
        status.applied,
        others.join(", ")
    )
}

fn confirm() -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage("there is no terminal to ask for confirmation: use --yes"));
    }
    note("Type yes to continue:");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(Failure::failed)?;
    if answer.trim() == "yes" {
        Ok(())
    } else {
        Err(Failure::new(Exit::Refused, "not confirmed; nothing has changed"))
    }
}
