//! `concoord locks`: lists holders and waiters.

use std::time::Duration;

use concoord::{Client, Options as ClientOptions, Value};
use concoord_json::to_json;
use concoord_protocol::operation::Operation;
use serde_json::Value as Json;

use super::cluster_options::ClusterOptions;
use super::exit::{EXIT_CODES, Failure};
use super::holders::{field, head, rows};
use super::objects::call_for_all;
use super::output::{say_result, table, text};
use super::parse::seconds;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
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
