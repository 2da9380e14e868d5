//! What `concoord status` says about the history.

use std::collections::HashMap;
use std::time::Duration;

use concoord::{Client, Options, Status};
use concoord_protocol::address::Address;
use concoord_protocol::history_query::HistoryUsage;
use concoord_protocol::quota::Size;
use concoord_protocol::version::Version;
use concoord_protocol::view::Member;
use serde_json::{Value as Json, json};

use crate::options::cluster::with_address;
use crate::text::time::utc;

/// The members that have answered, with their history if they keep one.
pub(crate) type Histories = HashMap<Address, Option<HistoryUsage>>;

/// Asks the ready members of a cluster of version 2. This opens no session.
pub(crate) fn ask<'a>(
    boot: &str,
    answers: impl Iterator<Item = (&'a Member, &'a Status)>,
    timeout: Duration,
) -> Histories {
    let ask = |(member, status): (&Member, &Status)| {
        status.view.as_ref().filter(|view| view.version >= Version::V2)?;
        let options = Options { timeout, ..Options::default() };
        let client = Client::of_replica(&with_address(boot, &member.address), options).ok()?;
        Some((member.address.clone(), client.history_status().ok()?.usage))
    };
    answers.filter(|(member, status)| status.ready && !member.witness).filter_map(ask).collect()
}

/// Describes the longest history. Returns `None` if no member has answered.
pub(crate) fn to_line(histories: &Histories) -> Option<String> {
    let kept = || histories.values().flatten();
    // A replica reports zeros until it has read its history.
    let is_unread = |it: &HistoryUsage| it.bytes == 0 && it.complete_since_ms == 0;
    let Some(longest) = kept().min_by_key(|it| (is_unread(it), it.complete_from)) else {
        return (!histories.is_empty()).then(|| "history: off".into());
    };
    let (since, bytes, limit) = (utc(longest.complete_since_ms), longest.bytes, longest.limit);
    let off = match histories.len() - kept().count() {
        0 => String::new(),
        off => format!("; off at {off} of {} replicas", histories.len()),
    };
    Some(format!("history: complete since {since}, {} of {}{off}", Size(bytes), Size(limit)))
}

/// Returns an object with the addresses as its keys.
pub(crate) fn to_json(histories: &Histories) -> Json {
    let of = |it: HistoryUsage| {
        json!({
            "complete_since": utc(it.complete_since_ms),
            "bytes": it.bytes,
            "limit": it.limit,
            "failures": it.failures,
        })
    };
    histories.iter().map(|(address, it)| (address.to_string(), Json::from(it.map(of)))).collect()
}
