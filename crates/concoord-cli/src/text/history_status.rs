//! What `concoord status` says about the history.

use std::collections::HashMap;
use std::time::Duration;

use concoord::{Client, Options, Status};
use concoord_protocol::address::Address;
use concoord_protocol::history_query::HistoryUsage;
use concoord_protocol::quota::Size;
use concoord_protocol::view::Member;
use concoord_server::date::wall_ms;
use serde_json::{Value as Json, json};

use crate::options::cluster::with_address;
use crate::text::time::utc;

/// The members that have answered, with their history if they keep one.
pub(crate) type Histories = HashMap<Address, Option<HistoryUsage>>;

/// Asks the ready members. This opens no session.
pub(crate) fn ask<'a>(
    boot: &str,
    answers: impl Iterator<Item = (&'a Member, &'a Status)>,
    timeout: Duration,
) -> Histories {
    let ask = |(member, _): (&Member, &Status)| {
        let options = Options { timeout, ..Options::default() };
        let client = Client::of_replica(&with_address(boot, &member.address), options).ok()?;
        Some((member.address.clone(), client.history_status().ok()?.usage))
    };
    answers.filter(|(_, status)| status.serves_calls()).filter_map(ask).collect()
}

/// Describes the longest history. Returns `None` if no member has answered.
pub(crate) fn to_line(histories: &Histories) -> Option<String> {
    let kept = || histories.values().flatten();
    let Some(longest) = kept().min_by_key(|it| (is_unread(it), it.complete_from)) else {
        return (!histories.is_empty()).then(|| "history: off".into());
    };
    let since = complete_since(longest);
    let bytes = longest.bytes;
    let limit = longest.limit;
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
            "complete_since": complete_since(&it),
            "bytes": it.bytes,
            "limit": it.limit,
            "failures": it.failures,
        })
    };
    histories.iter().map(|(address, it)| (address.to_string(), Json::from(it.map(of)))).collect()
}

/// A replica reports zeros until it has read its history.
const fn is_unread(usage: &HistoryUsage) -> bool {
    usage.bytes == 0 && usage.complete_since_ms == 0
}

/// An unread history is only known to be complete from now on.
fn complete_since(usage: &HistoryUsage) -> String {
    utc(if is_unread(usage) { wall_ms() } else { usage.complete_since_ms })
}

#[cfg(test)]
mod tests {
    use concoord_protocol::history::Position;

    use super::*;

    #[test]
    fn unread_history_is_not_complete_since_1970() {
        let address = Address::from(([127, 0, 0, 1], 14_000));
        let usage = HistoryUsage {
            limit: 1 << 20,
            bytes: 0,
            complete_from: Position::default(),
            complete_since_ms: 0,
            failures: 0,
        };
        let histories = Histories::from([(address, Some(usage))]);
        assert!(to_line(&histories).unwrap().starts_with("history: complete since 2"));
        assert!(!to_json(&histories).to_string().contains("1970-"));
    }
}
