//! `concoord call`: calls a method from the shell.

use std::io::{self, Read};
use std::time::Duration;

use concoord::{CallOptions, Client, Error, Guard, ObjectName, Options as ClientOptions};
use concoord_core::builtin::counter;
use concoord_json::{
    AsJson, AsPlainJson, arguments, convert_durations, exception_to_json, float_texts, to_json,
};
use concoord_os::{decode_text, parse_seconds};
use concoord_protocol::builtin;
use concoord_protocol::classes::Intent;
use concoord_protocol::json_mark::JsonMark;
use concoord_protocol::operation::Operation;
use serde_json::json;

use crate::cluster_calls::note_warnings;
use crate::cluster_classes::{dotted, dotted_for, interfaces};
use crate::exit::{EXIT_CODES, Exit, Failure};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{IntegerOptions, say_json, say_json_line};

/// Timeout for connecting. It is long enough for an election, but users don't wait too long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    /// Name of the method
    method: String,
    /// Its arguments in JSON: an array for positional ones, an object for named ones; - reads them
    /// from standard input
    #[arg(value_name = "ARGS", default_value = "[]")]
    arguments: String,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Name of the class, such as booking.Booking, Booking or Lock [default: the class of the
    /// cluster's default object]
    #[arg(long)]
    class: Option<String>,
    /// Name of the object, which is created by its first call [default: the one without a name]
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
    /// Run the call only while this fencing token of a lock or a hosted object is valid
    #[arg(long, value_parser = guard, value_name = "CLASS/NAME/TOKEN")]
    guard: Option<Guard>,
    /// Print the result or the exception as JSON
    #[arg(long)]
    json: bool,
    /// Print the result as plain JSON: dates as text, records as objects, and no forms with $
    #[arg(long)]
    plain: bool,
    #[command(flatten)]
    integers: IntegerOptions,
    /// Timeout of the call
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "60s")]
    timeout: Duration,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    options.integers.apply();
    let text = arguments_text(&options.arguments)?;
    let mut arguments = arguments(&text).map_err(Failure::usage)?;
    let timeout = options.timeout.min(CONNECT_TIMEOUT);
    let client_options = ClientOptions { timeout, ..ClientOptions::default() };
    let client = Client::connect(&options.cluster.bootstrap(), client_options)?;
    let named = options.class.as_deref().unwrap_or_default();
    let class = dotted_for(named, Intent::of(&options.method), || interfaces(&client))?;
    let object = ObjectName { class, name: options.name.clone() };
    // Operations of the cluster take no mark, and built-in classes need none.
    let is_operation = Operation::of(&options.method).is_some_and(|it| it != Operation::Create);
    let is_default = object.class.is_empty() && !is_operation;
    let class = if is_default { client.status()?.class } else { object.class.clone() };
    let is_built_in = builtin::interface(&class).is_some();
    // The default class of a folder is the built-in counter, which the user has not chosen.
    if is_default && class == counter::CLASS && options.cluster.open_folder().is_some() {
        return Err(Failure::usage("name the class of the method with --class"));
    }
    convert_durations((&class, &options.method), &mut arguments, parse_seconds)
        .map_err(Failure::usage)?;
    if !is_operation && !is_built_in {
        let float_texts = float_texts(&text);
        JsonMark { is_plain: options.plain, texts: Vec::new(), float_texts }.add_to(&mut arguments);
    }
    let guard = options.guard.clone();
    let mut how = CallOptions { object: Some(object), guard, ..CallOptions::default() };
    if let Some(Guard { object, .. }) = &mut how.guard {
        object.class = dotted(&object.class, || interfaces(&client))?;
    }
    let reply = client.call_warned(&how, &options.method, &arguments, options.timeout);
    note_warnings(&reply.warnings);
    let outcome = reply.result;
    if options.json {
        match &outcome {
            Ok(value) if options.plain => {
                say_json_line(&format_args!("{{\"returned\":{}}}", AsPlainJson(value)))
            }
            Ok(value) => say_json(&json!({ "returned": to_json(value) })),
            Err(Error::Raised(exception)) => {
                say_json(&json!({ "raised": exception_to_json(exception) }))
            }
            Err(_) => true,
        };
    } else if let Ok(value) = &outcome {
        say_json_line(&if options.plain {
            AsPlainJson(value).to_string()
        } else {
            AsJson(value).to_string()
        });
    }
    outcome.map(drop).map_err(|error| {
        // A built-in method checks its arguments before it does anything.
        let has_wrong_arguments =
            is_built_in && matches!(&error, Error::Raised(it) if it.name == "TypeError");
        let failure = Failure::from(error);
        if has_wrong_arguments { Failure { exit: Exit::Usage, ..failure } } else { failure }
    })
}

/// Returns the JSON that the word `ARGS` stands for.
fn arguments_text(word: &str) -> Result<String, Failure> {
    if word.starts_with('@') {
        return Err(Failure::usage("to read the arguments from a file, write - <FILE"));
    }
    if word != "-" {
        return Ok(word.into());
    }
    let mut bytes = Vec::new();
    let text = io::stdin().read_to_end(&mut bytes).and_then(|_| decode_text(&bytes));
    text.map_err(|error| Failure::usage(format!("standard input: {error}")))
}

fn guard(text: &str) -> Result<Guard, &'static str> {
    Guard::parse(text).ok_or("write CLASS/NAME/TOKEN, such as Lock/deploy/7")
}
