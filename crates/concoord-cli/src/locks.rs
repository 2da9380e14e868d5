//! `concoord locks`: lists holders and waiters. Other commands use its functions to show them.

use std::time::{Duration, SystemTime};

use concoord::{Client, Options as ClientOptions, Value};
use concoord_json::to_json;
use concoord_protocol::operation::Operation;
use concoord_server::date::in_words;
use concoord_server::observe::escape;
use serde_json::Value as Json;

use super::cluster_options::ClusterOptions;
use super::exit::Failure;
use super::objects::{call_for_all, text};
use super::output::{say_result, table};
use super::seconds;

#[derive(Debug, clap::Args)]
#[command(after_long_help = super::EXIT_CODES)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// How long to wait for each reply, in seconds
    #[arg(long, value_parser = seconds, value_name = "SECONDS", default_value = "10")]
    timeout: Duration,
}

/// Describes a process that holds or waits for an object: its host, process id, program and
/// address, and for how long. The client provides these texts, so they are escaped.
fn describe(party: &Value) -> [String; 5] {
    let cell = |name| match field(party, name) {
        None | Some(Value::None) => "-".into(),
        Some(value) => escape::line(&text(value)),
    };
    let since = if let Some(Value::Float(since)) = field(party, "since") { *since } else { 0.0 };
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    // Clocks differ between hosts, so the difference may be negative.
    let duration = in_words((now - since).max(0.0) as u64);
    [cell("host"), cell("process"), cell("program"), cell("address"), duration]
}

/// Returns the `holders` or `waiters` in the description of an object.
fn parties<'a>(object: &'a Value, role: &str) -> &'a [Value] {
    if let Some(Value::List(parties)) = field(object, role) { parties } else { &[] }
}

fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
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
    format!(": it is held by {host} (pid {process}, {address}) for {duration}{more}")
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

/// Returns the full name of a class. A built-in class may be given without its module, in any case:
/// `Lock` or `lock`.
pub(crate) fn full_class(name: &str) -> String {
    for class in concoord_protocol::builtin::class_names() {
        if class.rsplit('.').next().is_some_and(|short| short.eq_ignore_ascii_case(name)) {
            return class.to_owned();
        }
    }
    name.to_owned()
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let timeout = options.timeout;
    let client = Client::connect(
        &options.cluster.bootstrap(),
        ClientOptions { timeout, ..ClientOptions::default() },
    )?;
    let after = |last: Option<&Value>| {
        last.and_then(|last| field(last, "id")).cloned().into_iter().collect()
    };
    let all = call_for_all(&client, Operation::ListHeld.method(), after, timeout)?;
    let mut table_rows = vec![head(&["CLASS", "NAME"])];
    for object in &all {
        let class = field(object, "class").map_or_else(String::new, text);
        let class = class.rsplit('.').next().unwrap_or_default();
        let name = field(object, "name").map_or_else(String::new, text);
        table_rows.extend(rows(object, &[class.to_owned(), name]));
    }
    let objects = all.iter().map(to_json).collect();
    say_result(options.json, &Json::Array(objects), &table(&table_rows));
    Ok(())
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
        assert!(text.starts_with(": it is held by a\\u{1b}[2J (pid 7, -) for "), "{text}");
    }

    #[test]
    fn built_in_classes_may_be_given_without_their_module() {
        assert_eq!(full_class("Lock"), "concoord.object.lock.Lock");
        assert_eq!(full_class("booking.Booking"), "booking.Booking");
        assert_eq!(full_class(""), "");
    }
}
