//! `concoord objects events`: prints what an object publishes.

use concoord::{Client, EventKeys, EventOptions, EventsError, ObjectName, Value};
use concoord_json::{AsJson, arguments};
use concoord_server::observe::escape;

use crate::cluster_classes::{dotted, interfaces, shown_object};
use crate::exit::{Exit, Failure};
use crate::output::{note, say_json_line};

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Name of the class, such as bank.Account, Account or Map
    class: String,
    /// Name of the object [default: the one without a name]
    #[arg(default_value = "", hide_default_value = true)]
    name: String,
    /// Read all objects of a hosted class, and print the name with each event
    #[arg(long, conflicts_with_all = ["name", "map_key", "prefix"])]
    all: bool,

    /// Start after this position [default: now]
    #[arg(long, value_name = "POSITION")]
    after: Option<u64>,
    /// For a Map: only the changes of this key, in JSON, such as '"color"' or 7
    #[arg(long, value_parser = key, value_name = "JSON")]
    map_key: Option<Value>,
    /// For a Map: only the changes of keys that start with this text
    #[arg(long, value_name = "TEXT", conflicts_with = "map_key")]
    prefix: Option<String>,
    /// End after this many events
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
}

pub(crate) fn run(client: &Client, options: &Options, as_json: bool) -> Result<(), Failure> {
    let names = interfaces(client)?;
    let class = dotted(&options.class, || Ok(names.clone()))?;
    let object = ObjectName { class, name: options.name.clone() };
    let prefix = options.prefix.clone().map(|prefix| EventKeys::Prefix(Value::Str(prefix)));
    let keys = options.map_key.clone().map(EventKeys::Key).or(prefix).unwrap_or_default();
    let (events, source) = if options.all {
        (client.class_events(&object.class, options.after)?, object.class)
    } else {
        let events = client.events(&object, &EventOptions { after: options.after, keys })?;
        (events, shown_object(&object, &names))
    };
    // A script may wait for this line before it makes calls.
    note(escape::line(&format!("reading the events of {source} after {}", events.position())));
    for event in events.take(options.limit.unwrap_or(usize::MAX)) {
        let event = event?;
        let (position, value) = (event.position, AsJson(&event.value));
        let name = AsJson(&Value::Str(event.name));
        let is_read = say_json_line(&match (as_json, options.all) {
            (true, true) => {
                format!("{{\"position\":{position},\"name\":{name},\"value\":{value}}}")
            }
            (true, false) => format!("{{\"position\":{position},\"value\":{value}}}"),
            (false, true) => format!("{position} {name} {value}"),
            (false, false) => format!("{position} {value}"),
        });
        if !is_read {
            break;
        }
    }
    Ok(())
}

fn key(text: &str) -> Result<Value, &'static str> {
    let values = arguments(&format!("[{text}]")).map(|it| <[Value; 1]>::try_from(it.positional));
    let Ok(Ok([key])) = values else { return Err("write one value in JSON, such as '\"color\"'") };
    Ok(key)
}

impl From<EventsError> for Failure {
    fn from(error: EventsError) -> Self {
        match error {
            EventsError::Lost(words) => Self::new(Exit::Failed, escape::line(&words)),
            EventsError::Client(error) => error.into(),
        }
    }
}
