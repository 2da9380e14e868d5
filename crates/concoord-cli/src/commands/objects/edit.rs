//! `concoord objects edit`: replaces or deletes values in the state of a hosted object.

use std::time::Duration;

use concoord::{Arguments, CallOptions, Client, Error, ObjectName, Value};
use concoord_json::to_json;
use concoord_protocol::operation::Operation;
use serde_json::{Value as Json, json};

use crate::cluster_calls::note_warnings;
use crate::cluster_classes::{dotted, interfaces};
use crate::exit::{Exit, Failure, unexpected_answer};
use crate::output::{say_result, titled};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Name of the class, such as shop.Invoice or Invoice
    class: String,
    /// Name of the object; '' for the one without a name
    name: String,
    /// An existing path such as data.cents or seats.0.row, and its new value, written as `objects
    /// show --state` shows it or as PATH:=JSON. The value is converted to the present type, or
    /// over None to the annotated type. To replace a text by None, write PATH:=null
    #[arg(value_name = "PATH=TEXT", value_parser = assignment, required_unless_present = "delete")]
    changes: Vec<Assignment>,
    /// Delete this item of a list, a dict or a sorted dict, such as messages.4711; may be repeated
    #[arg(long, value_name = "PATH")]
    delete: Vec<String>,
    /// Allow new values of other types: store JSON as it is, and accept a text of another type
    #[arg(long)]
    change_types: bool,
    /// Change nothing unless this path has this value, also as PATH:=JSON; may be repeated
    #[arg(long, value_name = "PATH=TEXT", value_parser = assignment)]
    expect: Vec<Assignment>,
}

/// A path with its new or expected value.
#[derive(Clone, Debug)]
struct Assignment {
    path: String,
    value: Value,
    /// Whether the worker must convert the value, a text, to the type of the present value.
    is_text: bool,
}

impl Options {
    fn arguments(&self) -> Result<Arguments, Failure> {
        let mut arguments = Arguments::default();
        add_to(&mut arguments, &self.changes, "changes", "texts")?;
        add_to(&mut arguments, &self.expect, "expect", "expect_texts")?;
        if !self.delete.is_empty() {
            let paths = self.delete.iter().map(|path| path.as_str().into()).collect();
            arguments.keyword.push(("delete".into(), Value::List(paths)));
        }
        if self.change_types {
            arguments.keyword.push(("change_types".into(), true.into()));
        }
        arguments.keyword.push(("show".into(), true.into()));
        Ok(arguments)
    }
}

pub(crate) fn run(
    client: &Client,
    options: &Options,
    timeout: Duration,
    as_json: bool,
) -> Result<(), Failure> {
    let arguments = options.arguments()?;
    let class = dotted(&options.class, || interfaces(client))?;
    let object = Some(ObjectName { class, name: options.name.clone() });
    let call_options = CallOptions { object, ..CallOptions::default() };
    let reply = client.call_warned(&call_options, Operation::Edit.method(), &arguments, timeout);
    note_warnings(&reply.warnings);
    let Json::Array(changes) = to_json(&reply.result.map_err(failure)?) else {
        return Err(unexpected_answer());
    };
    let table = titled(&["PATH", "OLD", "NEW"], changes.iter().map(cells));
    say_result(as_json, &json!({ "changes": changes }), &table);
    Ok(())
}

/// Adds two arguments: one for the assignments with JSON, and one for the assignments with texts.
fn add_to(
    arguments: &mut Arguments,
    assignments: &[Assignment],
    of_values: &str,
    of_texts: &str,
) -> Result<(), Failure> {
    for (at, Assignment { path, .. }) in assignments.iter().enumerate() {
        if assignments.iter().take(at).any(|earlier| earlier.path == *path) {
            return Err(Failure::usage(format!("the path {path:?} is given twice")));
        }
    }
    for (name, is_text) in [(of_values, false), (of_texts, true)] {
        let chosen = assignments.iter().filter(|it| it.is_text == is_text);
        let items = Vec::from_iter(chosen.map(|it| (it.path.as_str().into(), it.value.clone())));
        if !items.is_empty() {
            arguments.keyword.push((name.into(), Value::Map(items)));
        }
    }
    Ok(())
}

fn failure(error: Error) -> Failure {
    let Error::Raised(exception) = &error else { return error.into() };
    let is_missing = exception.name == "NoSuchObjectError";
    let mut failure = Failure::from(error);
    if is_missing {
        failure.exit = Exit::Missing;
    }
    if let Some(start) = failure.message.strip_suffix("change_types=True") {
        failure.message = format!("{start}--change-types");
    }
    failure
}

/// Returns the row of one change. It names the types only if they differ.
fn cells(change: &Json) -> Vec<String> {
    let text = |key: &str| change[key].as_str().unwrap_or_default().to_owned();
    if change["deleted"] == true {
        return vec![text("path"), text("old"), "(deleted)".into()];
    }
    if change["old_type"] == change["new_type"] {
        return vec![text("path"), text("old"), text("new")];
    }
    let typed = |key: &str| format!("{} ({})", text(key), text(&format!("{key}_type")));
    vec![text("path"), typed("old"), typed("new")]
}

fn assignment(written: &str) -> Result<Assignment, String> {
    let advice = "write PATH=TEXT or PATH:=JSON, such as status=paid or note:=null";
    let (path, text) = written.split_once('=').ok_or(advice)?;
    let Some(path) = path.strip_suffix(':') else {
        return Ok(Assignment { path: path.into(), value: text.into(), is_text: true });
    };
    concoord_json::parse::<Json>(text, |error| {
        format!("{error}: after := write JSON, such as null, 5 or '\"a text\"'")
    })?;
    let values = concoord_json::arguments(&format!("[{text}]"))?.positional;
    let value = values.into_iter().next().ok_or(advice)?;
    Ok(Assignment { path: path.into(), value, is_text: false })
}
