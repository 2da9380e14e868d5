//! `concoord members`: lists the members of a cluster, and changes them.

use std::time::Duration;

use concoord::Bootstrap;
use concoord_protocol::address::Address;
use concoord_protocol::message::{AdminRequest, MemberSelector, Request};
use concoord_protocol::view::{ReplicaId, View};
use serde_json::json;

use crate::admin;
use crate::commands::status::{leader, recently_removed, role, title, to_json, when_and_why};
use crate::exit::{EXIT_CODES, Failure};
use crate::member_statuses::{Answered, first, show_cluster};
use crate::options::cluster::{ClusterOptions, with_address};
use crate::options::parse::{LOOK_UP_TIMEOUT, addresses, seconds};
use crate::output::{note, say_result, table};

/// How long each replica may take to send its status for the list.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// Timeout of a change
    #[arg(
        long,
        value_parser = seconds,
        value_name = "DURATION",
        default_value = "60s",
        global = true
    )]
    timeout: Duration,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List the members (the default)
    List,
    /// Add a replica that was started alone, without -b, and has had no clients
    Add {
        /// Its address:port
        address: String,
    },
    /// Remove a member, whether it is running or not
    ///
    /// A running member exits. It can join again only after you delete its data folder.
    Remove {
        /// Its address:port or its id
        member: String,
    },
    /// Make a learner a voter
    Promote {
        /// Its address:port or its id
        member: String,
    },
    /// Make a voter the leader until the next election, without failing any call
    Lead {
        /// Its address:port or its id
        member: String,
    },
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let boot = options.cluster.bootstrap();
    let request = match &options.action {
        None | Some(Action::List) => return list(options),
        Some(Action::Add { address }) => match parse_member(address)? {
            MemberSelector::Address(address) => AdminRequest::Add(advertised(address, &boot)),
            MemberSelector::Id(_) => {
                let text = format!("{address} is an id: name the address of the replica to add");
                return Err(Failure::usage(text));
            }
        },
        Some(Action::Remove { member }) => AdminRequest::Remove(find_member(member, &boot)?),
        Some(Action::Promote { member }) => AdminRequest::Promote(find_member(member, &boot)?),
        Some(Action::Lead { member }) => AdminRequest::Lead(find_member(member, &boot)?),
    };
    let done = admin::send(&boot, &Request::Admin(request), options.timeout, |text| {
        note(format!("{text} …"));
    })?;
    say_result(options.json, &json!({ "done": done }), &done);
    Ok(())
}

/// Returns the address that the replica at `address` advertises, if it answers.
fn advertised(address: Address, boot: &str) -> Address {
    first(&with_address(boot, &address), ANSWER_TIMEOUT)
        .map_or(address, |status| status.replica.address)
}

/// Parses a member. A name that no member advertises stands for its IP address.
fn find_member(text: &str, boot: &str) -> Result<MemberSelector, Failure> {
    let selector = parse_member(text)?;
    if let MemberSelector::Address(name @ Address::Name(..)) = &selector
        && first(boot, ANSWER_TIMEOUT)?.view.is_some_and(|view| !view.has_member_at(name))
        && let Ok([address, ..]) = addresses(text, LOOK_UP_TIMEOUT).as_deref()
    {
        return Ok(MemberSelector::Address(Address::Ip(*address)));
    }
    Ok(selector)
}

/// Parses an id, which has 16 hexadecimal digits, or an address.
fn parse_member(text: &str) -> Result<MemberSelector, Failure> {
    if text.len() == 16
        && let Ok(id) = u64::from_str_radix(text, 16)
    {
        return Ok(MemberSelector::Id(ReplicaId(id)));
    }
    match text.parse::<Bootstrap>()?.entries().as_slice() {
        [address] => Ok(MemberSelector::Address(address.clone())),
        _ => Err(Failure::usage(format!("{text:?}: name one replica only"))),
    }
}

fn list(options: &Options) -> Result<(), Failure> {
    show_cluster(
        &options.cluster.bootstrap(),
        options.timeout.min(ANSWER_TIMEOUT),
        |view, classes, answers| {
            say_result(options.json, &to_json(view, classes, answers), &to_text(view, answers));
        },
    )
}

fn to_text(view: &View, answers: &[Answered<'_>]) -> String {
    let leader = leader(view, answers);
    let mut rows = vec![
        ["REPLICA", "ROLE", "ID", "STORED", "VERSIONS", "ANSWERS"].map(str::to_owned).to_vec(),
    ];
    for (member, rank, answer) in answers {
        let stored = if member.durable { "on disk" } else { "in memory" };
        let answers = match answer {
            Ok(status) if status.ready => "yes".to_owned(),
            Ok(status) => status.reason.clone(),
            Err(reason) => reason.clone(),
        };
        rows.push(vec![
            member.address.to_string(),
            role(member, *rank, leader).to_owned(),
            member.id.to_string(),
            stored.to_owned(),
            member.versions.to_string(),
            answers,
        ]);
    }
    for removed in recently_removed(view) {
        rows.push(vec![
            removed.address.to_string(),
            "removed".to_owned(),
            removed.id.to_string(),
            "-".to_owned(),
            "-".to_owned(),
            when_and_why(removed),
        ]);
    }
    format!("{}  cluster version {}\n\n{}", title(view), view.version, table(&rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn member_is_named_by_address_or_id() {
        assert_eq!(parse_member("00000000000000ff").unwrap(), MemberSelector::Id(ReplicaId(255)));
        let address = ([127, 0, 0, 1], 14001).into();
        assert_eq!(parse_member("127.0.0.1:14001").unwrap(), MemberSelector::Address(address));
        for text in ["", "no such host", "127.0.0.1:14000,127.0.0.1:14001"] {
            assert_eq!(parse_member(text).unwrap_err().exit, Exit::Usage, "{text}");
        }
    }
}
