//! `concoord call`: calls a method from the shell.

use std::time::Duration;

use concoord::{CallOptions, Client, Error, Guard, Options as ClientOptions};
use concoord_json::{
    AsJson, AsPlainJson, arguments, convert_durations, exception_to_json, to_json,
};
use concoord_os::parse_seconds;
use concoord_protocol::builtin;
use concoord_protocol::json_mark::JsonMark;
use concoord_protocol::operation::Operation;
use serde_json::json;

use crate::cluster_calls::note_warnings;
use crate::cluster_classes::{dotted, interfaces};
use crate::exit::{EXIT_CODES, Failure};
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
    /// Its arguments in JSON: an array for positional ones, an object for named ones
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
    let mut arguments = arguments(&options.arguments).map_err(Failure::usage)?;
    let connect = |class| {
        let timeout = options.timeout.min(CONNECT_TIMEOUT);
        let client_options = ClientOptions { timeout, class, name: options.name.clone() };
        Client::connect(&options.cluster.bootstrap(), client_options)
    };
    let class = options.class.as_ref().map(|name| dotted(name, || interfaces(&connect(None)?)));
    let class = class.transpose()?;
    // Operations of the cluster take no mark, and built-in classes need none.
    let is_operation = Operation::of(&options.method).is_some_and(|it| it != Operation::Create);
    let is_built_in = class.as_ref().is_some_and(|class| builtin::interface(class).is_some());
    let client = connect(class.clone())?;
    let status = (!is_operation && !is_built_in).then(|| client.status()).transpose()?;
    let default_class = status.as_ref().map_or("", |it| &it.class);
    let class = class.as_deref().filter(|it| !it.is_empty()).unwrap_or(default_class);
    convert_durations((class, &options.method), &mut arguments, parse_seconds)
        .map_err(Failure::usage)?;
    if !is_operation && !is_built_in {
        JsonMark { is_plain: options.plain, texts: Vec::new() }.add_to(&mut arguments);
    }
    let mut how = CallOptions { guard: options.guard.clone(), ..CallOptions::default() };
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
    outcome.map(drop).map_err(Failure::from)
}

fn guard(text: &str) -> Result<Guard, &'static str> {
    Guard::parse(text).ok_or("write CLASS/NAME/TOKEN, such as Lock/deploy/7")
}
