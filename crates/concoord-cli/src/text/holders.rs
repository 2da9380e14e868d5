//! Shows the holders, waiters and timers in the description of an object.

use std::time::SystemTime;

use concoord::Value;
use concoord_server::observe::escape;

use crate::output::text;
use crate::text::time::in_words;

/// Describes a process that holds or waits for an object: its host, process id, program and
/// address, and for how long. The client provides these texts, so they are escaped.
fn describe(party: &Value) -> [String; 5] {
    let cell = |name| match field(party, name) {
        None | Some(Value::None) => "-".into(),
        Some(value) => escape::line(&text(value)),
    };
    let duration = seconds_until(party, "since").map_or_else(|| "-".into(), |it| rounded(-it));
    [cell("host"), cell("process"), cell("program"), cell("address"), duration]
}

/// Returns the seconds from now to the time in a field.
fn seconds_until(object: &Value, name: &str) -> Option<f64> {
    let Value::Float(time) = field(object, name)? else { return None };
    Some(time - SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64())
}

/// Clocks differ between hosts, so the seconds may be negative.
fn rounded(seconds: f64) -> String {
    in_words(seconds.max(0.0) as u64)
}

/// Returns a row for each timer of an object: its method or number, and when it is due.
pub(crate) fn timer_rows(object: &Value) -> Vec<Vec<String>> {
    let row = |timer| {
        let name = field(timer, "method").or_else(|| field(timer, "number")).map(text);
        vec![name.unwrap_or_default(), seconds_until(timer, "due").map(rounded).unwrap_or_default()]
    };
    parties(object, "timers").iter().map(row).collect()
}

/// Returns the `holders`, `waiters` or `timers` in the description of an object.
fn parties<'a>(object: &'a Value, role: &str) -> &'a [Value] {
    if let Some(Value::List(parties)) = field(object, role) { parties } else { &[] }
}

pub(crate) fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(fields) = object else { return None };
    fields.iter().find(|(key, _)| *key == Value::from(name)).map(|(_, value)| value)
}

/// Names the holders of an object, as the end of a sentence. Returns an empty string if there are
/// none.
pub(crate) fn held_by(object: &Value) -> String {
    let holders = parties(object, "holders");
    let Some(first) = holders.first() else { return String::new() };
    let [host, process, _, address, duration] = describe(first);
    let more = match holders.len() - 1 {
        0 => String::new(),
        others => format!(" and {others} more"),
    };
    // The programs of a folder have no address.
    let address = if address == "-" { String::new() } else { format!(", {address}") };
    format!(": it is held by {host} (pid {process}{address}) for {duration}{more}")
}

/// Returns a row for each holder and waiter of an object. Each row begins with the cells in
/// `first`.
pub(crate) fn rows(object: &Value, first: &[String]) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for (role, verb) in [("holders", "holds"), ("waiters", "waits")] {
        for party in parties(object, role) {
            rows.push([first, &[verb.to_owned()], &describe(party)].concat());
        }
    }
    rows
}

/// Returns the header of such a table.
pub(crate) fn head(first: &[&str]) -> Vec<String> {
    let words = [first, &["", "HOST", "PID", "PROGRAM", "ADDRESS", "FOR"]].concat();
    words.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_from_clients_are_escaped() {
        let party = [("host", "a\u{1b}[2J".into()), ("process", Value::Int(7))];
        let party = party.map(|(name, value): (&str, Value)| (name.into(), value));
        let object =
            Value::Map(vec![("holders".into(), Value::List(vec![Value::Map(party.into())]))]);
        let text = held_by(&object);
        assert!(text.starts_with(": it is held by a\\u{1b}[2J (pid 7) for "), "{text}");
    }
}
