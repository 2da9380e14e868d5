//! `concoord calls`: blocks the calls of a method, also while the worker hangs.

use std::time::Duration;

use concoord::{Arguments, CallOptions, Client, ObjectName, Options as ClientOptions, Value};
use concoord_json::restrictions_to_json;
use concoord_protocol::classes::Intent;
use concoord_protocol::operation::Operation;
use concoord_server::node::restored_jobs::{JOBS, TAKE};
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};

use crate::cluster_classes;
use crate::commands::top;
use crate::exit::{EXIT_CODES, Failure};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{note, say_result, titled};
use crate::text::time::in_words;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the methods that are blocked, or have hung or crashed lately
    ///
    /// After a timeout, a method gets a time limit of 2s, or of four times its longest finished run.
    /// After three skipped calls, the method is blocked for 30s. Each further skipped call doubles
    /// that time, up to 16m. These penalties end with an upgrade, or after 10m without a skipped call.
    List(Common),
    /// Refuse the calls of a method, and postpone its timers. A call that hangs in it is skipped
    ///
    /// To block a property or a method in C, put `_write:` before its name, as in `Cart._write:total`.
    /// Blocking `Cart._stored:*` stops `concoord.fields` and searches with `fields`.
    Block(Target),
    /// End a block. Without --name, end all blocks and penalties of the method
    Unblock(Target),
}

#[derive(Debug, clap::Args)]
struct Common {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// How long to wait for each reply
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "10s")]
    timeout: Duration,
}

#[derive(Debug, clap::Args)]
struct Target {
    /// A method of one of your classes, such as Report.render
    #[arg(value_name = "CLASS.METHOD", value_parser = class_and_method)]
    method: (String, String),
    /// Only for the object with this name
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    common: Common,
}

fn class_and_method(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.trim().rsplit_once('.');
    let parts = parts.filter(|(class, method)| !class.is_empty() && !method.is_empty());
    parts.map(|(class, method)| (class.into(), method.into())).ok_or("write it as Report.render")
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    match &options.command {
        Command::List(common) => list(common),
        Command::Block(it) => change(it, Operation::Block, ["is blocked", "was blocked already"]),
        Command::Unblock(it) => {
            change(it, Operation::Unblock, ["is unblocked", "had no such block"])
        }
    }
}

fn change(
    target: &Target,
    operation: Operation,
    [changed, unchanged]: [&str; 2],
) -> Result<(), Failure> {
    let Target { method: (class, method), name, common: Common { cluster, json, timeout } } =
        target;
    let options = ClientOptions { timeout: *timeout, ..ClientOptions::default() };
    let client = Client::connect(&cluster.bootstrap(), options)?;
    let class = cluster_classes::own(class, Intent::Use, &client)?;
    let object = Some(ObjectName { class: class.clone(), name: String::new() });
    let (call, arguments) = (
        CallOptions { object, ..CallOptions::default() },
        Arguments::from([method.as_str().into(), name.clone().into()]),
    );
    let result = client.call_as(&call, operation.method(), &arguments, *timeout, &mut || false)?;
    let has_changed = result == Value::Bool(true);
    let object = name.as_ref().map(|name| format!(" of the object {name:?}")).unwrap_or_default();
    let text =
        format!("{class}.{method}{object} {}", if has_changed { changed } else { unchanged });
    say_result(*json, &json!({ "changed": has_changed }), &escape::line(&text));
    Ok(())
}

fn list(Common { cluster, json, timeout }: &Common) -> Result<(), Failure> {
    let leader = top::find_member(&cluster.bootstrap(), None, *timeout)?;
    let all = restrictions_to_json(&top::ask(&leader, *timeout)?);
    let row = |it: &Json| {
        let (text, number) = (|key| it.get(key)?.as_str(), |key| it.get(key)?.as_u64());
        vec![
            ["class", "method"].map(|key| text(key).unwrap_or_default()).join("."),
            text("name").map_or_else(|| "all".into(), |name| format!("{name:?}")),
            text("state").unwrap_or_default().into(),
            number("skips").map_or_else(|| "-".into(), |count| count.to_string()),
            number("seconds_left").map_or_else(|| "until it is unblocked".into(), in_words),
        ]
    };
    let table = titled(&["METHOD", "OBJECT", "STATE", "SKIPPED", "FOR"], all.iter().map(row));
    let blocks_jobs =
        |it: &Json| it.get("class") == Some(&json!(JOBS)) && it.get("method") == Some(&json!(TAKE));
    if all.iter().any(blocks_jobs) {
        note(
            "A restore that was interrupted leaves Jobs.take blocked. In that case, pause each queue with \
             `concoord jobs pause` before you unblock the method. Otherwise finished jobs run again.",
        );
    }
    say_result(*json, &all.into(), &table);
    Ok(())
}
