//! Calls that several commands make.

use std::time::Duration;

use concoord::{Arguments, CallOptions, Client, ObjectName, Value};
use concoord_server::observe::escape;

use crate::exit::{Failure, unexpected_answer};
use crate::output::note;

/// Calls a method that the cluster itself provides. The default name stands for the whole cluster.
pub(crate) fn call(
    client: &Client,
    object: ObjectName,
    method: &str,
    positional: Vec<Value>,
    timeout: Duration,
) -> Result<Value, Failure> {
    let arguments = Arguments { positional, keyword: vec![] };
    let call_options = CallOptions { object: Some(object), ..CallOptions::default() };
    Ok(client.call_as(&call_options, method, &arguments, timeout, &mut || false)?)
}

/// Calls a paged method of the cluster repeatedly, until it has returned all objects. `arguments`
/// gets the last object so far, and returns the arguments of the call for the next page.
pub(crate) fn call_for_all(
    client: &Client,
    method: &str,
    arguments: impl Fn(Option<&Value>) -> Vec<Value>,
    timeout: Duration,
) -> Result<Vec<Value>, Failure> {
    let mut all = Vec::new();
    loop {
        let page = call(client, ObjectName::default(), method, arguments(all.last()), timeout)?;
        let Value::List(page) = page else { return Err(unexpected_answer()) };
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page);
    }
}

/// Prints the warnings of a call.
pub(crate) fn note_warnings(warnings: &[String]) {
    for warning in warnings {
        note(format!("WARNING: {}.", escape::line(warning)));
    }
}
