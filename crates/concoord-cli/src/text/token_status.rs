//! What `concoord status` says about tokens that end soon, and about clients that are refused.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use concoord_protocol::message::{Answer, Request};
use concoord_protocol::token_report::{EndingToken, RefusedClient, TokenReport};
use concoord_protocol::view::Member;
use concoord_server::date::wall_ms;
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};

use crate::options::cluster::with_address;
use crate::replica_connection::ReplicaConnection;
use crate::text::time::{ago, in_words, utc};

/// The text lists at most this many tokens, and this many refused clients. JSON lists all of them.
const LINES_MAX: usize = 10;

/// Asks the members about the tokens of their clients, and merges the answers. Skips members that don't
/// answer.
pub(crate) fn ask<'a>(
    boot: &str,
    members: impl Iterator<Item = &'a Member>,
    timeout: Duration,
) -> TokenReport {
    let ask = |Member { address, .. }: &Member| {
        let mut connection = ReplicaConnection::open(&with_address(boot, address), timeout).ok()?;
        connection.send(&Request::Tokens).ok()?;
        loop {
            if let Answer::Tokens(report) = connection.receive(timeout).ok()? {
                return Some(*report);
            }
        }
    };
    merge(members.filter_map(ask))
}

/// Keeps the first end of each client name, and the last refusal of each client.
fn merge(reports: impl Iterator<Item = TokenReport>) -> TokenReport {
    let mut all = TokenReport::default();
    for report in reports {
        all.ending.extend(report.ending);
        all.refused.extend(report.refused);
    }
    all.ending.sort_by_key(|token| token.ends_ms);
    let mut names = BTreeSet::new();
    all.ending.retain(|token| names.insert(token.client.clone()));
    all.refused.sort_by_key(|it| (it.client.is_none(), Reverse(it.at_ms)));
    let mut clients = BTreeSet::new();
    all.refused.retain(|it| clients.insert((it.client.clone(), it.source.clone())));
    all
}

pub(crate) fn to_lines(report: &TokenReport) -> Vec<String> {
    let refused = |it: &RefusedClient| {
        let client =
            it.client.as_ref().map_or_else(|| "a client".into(), |name| format!("client {name}"));
        format!("{client} from {}, last {}: {}", it.source, ago(it.at_ms), it.flaw)
    };
    let ending = |it: &EndingToken| {
        let left = in_words(it.ends_ms.saturating_sub(wall_ms()) / 1000);
        format!(
            "client {} is locked out in {left}, at {}: give it a new token from `concoord key client`",
            it.client,
            utc(it.ends_ms)
        )
    };
    let mut lines = labelled("REFUSED", report.refused.iter().map(refused));
    lines.extend(labelled("TOKEN ENDS", report.ending.iter().map(ending)));
    lines
}

fn labelled(label: &str, mut texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut shown = Vec::from_iter(texts.by_ref().take(LINES_MAX));
    if let more @ 1.. = texts.count() {
        shown.push(format!("and {more} more, which --json lists"));
    }
    shown.iter().map(|text| format!("{label}  {}", escape::line(text))).collect()
}

pub(crate) fn to_json(report: &TokenReport) -> Json {
    let ending = |it: &EndingToken| json!({ "client": it.client, "ends": utc(it.ends_ms) });
    let refused = |it: &RefusedClient| json!({ "client": it.client, "address": it.source, "cause": it.flaw.name(), "at": utc(it.at_ms) });
    json!({
        "ending": Vec::from_iter(report.ending.iter().map(ending)),
        "refused": Vec::from_iter(report.refused.iter().map(refused)),
    })
}
