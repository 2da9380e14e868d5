//! Collects and formats the part of `concoord status` that lists differences between the replicas'
//! copies of hosted objects.

use std::cmp::Reverse;
use std::time::Duration;

use concoord_protocol::difference::Difference;
use concoord_protocol::message::{Answer, Request};
use concoord_protocol::view::Member;
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};

use crate::options::cluster::with_address;
use crate::output::grouped;
use crate::replica_connection::ReplicaConnection;
use crate::text::time::{ago, utc};

/// The text output lists at most this many differences. The JSON output lists all of them.
const LINES_MAX: usize = 10;

/// Asks the members which differences between copies they know of, and returns the differences with
/// the latest first. Skips witnesses, and members that don't answer.
pub(crate) fn ask<'a>(
    boot: &str,
    members: impl Iterator<Item = &'a Member>,
    timeout: Duration,
) -> Vec<Difference> {
    let ask = |Member { address, .. }: &Member| {
        let mut connection = ReplicaConnection::open(&with_address(boot, address), timeout).ok()?;
        connection.send(&Request::Differences).ok()?;
        loop {
            if let Answer::Differences(differences) = connection.receive(timeout).ok()? {
                return differences.ok();
            }
        }
    };
    let able = members.filter(|it| !it.witness);
    let mut answered: Vec<_> = able.filter_map(ask).flatten().collect();
    answered.sort_by_key(|difference| Reverse(difference.found_ms));
    // Several members may report the same difference, since each lists all differences that it has
    // heard of since it started. Keep only the latest report of each.
    let mut distinct: Vec<Difference> = Vec::new();
    for difference in answered {
        let Some(later) = distinct.iter_mut().find(|later| later.is_like(&difference)) else {
            distinct.push(difference);
            continue;
        };
        // Only the leader's report names the reads.
        if later.reads().next().is_none() {
            later.set_reads(difference.reads());
        }
    }
    distinct
}

pub(crate) fn to_lines(differences: &[Difference]) -> Vec<String> {
    let mut lines: Vec<_> = differences.iter().take(LINES_MAX).map(to_line).collect();
    if differences.len() > LINES_MAX {
        lines.push(format!("DIFFERENCE  and {} more: see --json", differences.len() - LINES_MAX));
    }
    lines
}

fn to_line(difference: &Difference) -> String {
    let Difference { replica, found_ms, count, .. } = difference;
    let times = if *count > 1 { format!(", {} times", grouped(*count)) } else { String::new() };
    let text = escape::line(&difference.to_string());
    format!("DIFFERENCE  {replica}, {}{times}: {text}", ago(*found_ms))
}

pub(crate) fn to_json(differences: &[Difference]) -> Json {
    let of = |difference: &Difference| {
        json!({
            "address": difference.replica,
            "kind": difference.kind.name(),
            "class": difference.class,
            "name": difference.name,
            "attributes": difference.attributes,
            "methods": difference.calls().collect::<Vec<_>>(),
            "reads": difference.reads().collect::<Vec<_>>(),
            "entry": difference.index,
            "at": utc(difference.found_ms),
            "count": difference.count,
            "text": difference.to_string(),
        })
    };
    differences.iter().map(of).collect()
}
