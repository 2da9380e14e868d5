//! `concoord objects`: lists, shows and removes objects.

use std::time::Duration;

use concoord::{Arguments, CallOptions, Client, ObjectName, Options as ClientOptions, Value};
use concoord_json::to_json;
use concoord_protocol::classes::Prefer;
use concoord_protocol::operation::Operation;
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};

use super::cluster_classes::{dotted, interfaces};
use super::cluster_options::ClusterOptions;
use super::exit::{EXIT_CODES, Failure, unexpected_answer};
use super::holders;
use super::output::{say_result, table, text};
use super::parse::seconds;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// How long to wait for each reply, in seconds
    #[arg(long, value_parser = seconds, value_name = "SECONDS", default_value = "10", global = true)]
    timeout: Duration,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List objects (the default)
    List {
        /// Name of the class [default: all classes]
        #[arg(default_value = "")]
        class: String,
    },
    /// Show an object with its holders and waiters
    Show(Object),
    /// Remove an object: waiting calls raise an exception, and the next call creates a new object
    Remove(Object),
}

#[derive(Debug, clap::Args)]
struct Object {
    /// Name of the class, such as booking.Booking, Booking or Lock
    class: String,
    /// Name of the object [default: the one without a name]
    #[arg(default_value = "")]
    name: String,
}

impl Object {
    fn name(&self, client: &Client) -> Result<ObjectName, Failure> {
        Ok(ObjectName {
            class: dotted(&self.class, || interfaces(client))?,
            name: self.name.clone(),
        })
    }
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let timeout = options.timeout;
    let client = Client::connect(
        &options.cluster.bootstrap(),
        ClientOptions { timeout, ..ClientOptions::default() },
    )?;
    match &options.action {
        None => list(&client, options, ""),
        Some(Action::List { class }) => list(&client, options, class),
        Some(Action::Show(object)) => show(&client, options, object.name(&client)?),
        Some(Action::Remove(object)) => remove(&client, options, object.name(&client)?),
    }
}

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

/// Calls a method of the cluster that returns a limited number of objects, until it has returned
/// all. `arguments` returns those of the request that continues after the last object.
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

/// Returns the class and the name of each object of a class; of all classes if `class` is empty.
pub(crate) fn names(
    client: &Client,
    class: &str,
    timeout: Duration,
) -> Result<Vec<ObjectName>, Failure> {
    let after = |last: Option<&Value>| vec![class.into(), last.cloned().unwrap_or(Value::None)];
    let all = call_for_all(client, Operation::ListObjects.method(), after, timeout)?;
    let name_of = |object: &Value| {
        let Value::Tuple(names) = object else { return Err(unexpected_answer()) };
        let [class, name] = names.as_slice() else { return Err(unexpected_answer()) };
        Ok(ObjectName { class: text(class), name: text(name) })
    };
    all.iter().map(name_of).collect()
}

fn list(client: &Client, options: &Options, class: &str) -> Result<(), Failure> {
    let class = match class {
        "" => String::new(),
        name => interfaces(client)?.find(name, Prefer::BuiltIn)?.class.clone(),
    };
    let mut objects = Vec::new();
    let mut rows = vec![vec!["CLASS".to_owned(), "NAME".to_owned()]];
    for ObjectName { class, name } in names(client, &class, options.timeout)? {
        objects.push(json!({ "class": class, "name": name }));
        rows.push(vec![class, name]);
    }
    say_result(options.json, &Json::Array(objects), &table(&rows));
    Ok(())
}

fn show(client: &Client, options: &Options, object: ObjectName) -> Result<(), Failure> {
    let description = call(client, object, Operation::Describe.method(), vec![], options.timeout)?;
    // Holders and waiters get a table of their own.
    let parties = holders::rows(&description, &[]);
    let Value::Map(description) = description else { return Err(unexpected_answer()) };
    let fields = description.iter().map(|(name, value)| (text(name), to_json(value))).collect();
    let rows: Vec<Vec<String>> = description
        .iter()
        .filter(|(name, _)| !["holders", "waiters"].contains(&text(name).as_str()))
        .map(|(name, value)| [name, value].map(text).to_vec())
        .collect();
    let mut shown = table(&rows);
    if !parties.is_empty() {
        shown += &format!("\n\n{}", table(&[vec![holders::head(&[])], parties].concat()));
    }
    say_result(options.json, &Json::Object(fields), &shown);
    Ok(())
}

fn remove(client: &Client, options: &Options, object: ObjectName) -> Result<(), Failure> {
    let name = escape::line(&object.to_string());
    let existed = call(client, object, Operation::Remove.method(), vec![], options.timeout)?;
    let existed = existed == Value::Bool(true);
    let done = if existed { format!("{name} is removed") } else { format!("there is no {name}") };
    say_result(options.json, &json!({ "removed": existed }), &done);
    Ok(())
}
