//! `concoord locks`: lists holders and waiters.

use std::time::Duration;

use concoord::{Client, Options as ClientOptions, Value};
use concoord_json::to_json;
use concoord_protocol::operation::Operation;
use serde_json::Value as Json;

use crate::cluster_calls::call_for_all;
use crate::cluster_classes::{interfaces, shown_class};
use crate::exit::{EXIT_CODES, Failure};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{IntegerOptions, say_result, table, text};
use crate::text::holders::{field, head, rows};

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    integers: IntegerOptions,
    /// How long to wait for each reply
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "10s")]
    timeout: Duration,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    options.integers.apply();
    let timeout = options.timeout;
    let client = Client::connect(
        &options.cluster.bootstrap(),
        ClientOptions { timeout, ..ClientOptions::default() },
    )?;
    let after = |last: Option<&Value>| {
        last.and_then(|last| field(last, "id")).cloned().into_iter().collect()
    };
    let mut all = call_for_all(&client, Operation::ListHeld.method(), after, timeout)?;
    all.extend(held_hosted(&client, timeout)?);
    let names = interfaces(&client)?;
    let mut table_rows = vec![head(&["CLASS", "NAME"])];
    for object in &all {
        let class = field(object, "class").map_or_else(String::new, text);
        let class = shown_class(&class, &names);
        let name = field(object, "name").map_or_else(String::new, text);
        table_rows.extend(rows(object, &[class.to_owned(), name]));
    }
    let objects = all.iter().map(to_json).collect();
    say_result(options.json, &Json::Array(objects), &table(&table_rows));
    Ok(())
}

/// Returns the hosted objects that have holders.
fn held_hosted(client: &Client, timeout: Duration) -> Result<Vec<Value>, Failure> {
    let after = |last: Option<&Value>| {
        ["class", "name"].into_iter().filter_map(|key| field(last?, key).cloned()).collect()
    };
    call_for_all(client, Operation::ListHeldHosted.method(), after, timeout)
}
