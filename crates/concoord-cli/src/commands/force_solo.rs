//! `concoord force-solo`: continues a cluster with one replica if the others will never return.

use std::io::{self, IsTerminal};
use std::time::Duration;

use concoord::Status;
use concoord_protocol::message::{AdminRequest, Request};
use concoord_protocol::view::View;

use crate::admin;
use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::member_statuses::{first, reason};
use crate::options::cluster::{ClusterOptions, with_address};
use crate::options::parse::{addresses, seconds};
use crate::output::{note, say};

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
                "-b: {boot} has several addresses, {several:?}: name only the one that continues"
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
    note(warning(&status, view));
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
