//! `concoord objects`: lists, finds, shows, edits, removes and restores objects.

mod edit;
mod events;
mod find;
mod history;
mod name_list;
mod restore;

use std::path::{Path, PathBuf};
use std::time::Duration;

use concoord::{Arguments, CallOptions, Client, ObjectName, Options as ClientOptions, Value};
use concoord_json::to_json;
use concoord_protocol::classes::Intent;
use concoord_protocol::operation::Operation;
use concoord_protocol::removal;
use concoord_protocol::state_part::{PathStep, StatePart};
use concoord_server::observe::escape;
use serde_json::{Value as Json, json};

use crate::backup::source::{AtOption, Source};
use crate::cluster_calls::{call, note_warnings};
use crate::cluster_classes::{dotted, dotted_for, interfaces, shown_object};
use crate::commands::export::saved::Saved;
use crate::exit::{EXIT_CODES, Exit, Failure, unexpected_answer};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{IntegerOptions, say, say_result, table, text};
use crate::text::holders;
use crate::text::state::{self, StatePath};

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
    #[command(flatten)]
    integers: IntegerOptions,
    /// How long to wait for each reply
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "10s", global = true)]
    timeout: Duration,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List objects (the default)
    ///
    /// A built-in object in its initial state, such as a free lock, is not stored or listed.
    List(Selection),
    /// Find objects by name or through an index, and show their attributes
    ///
    /// Write a string without quotes, `null` for `None`, ISO 8601 for dates and times, `90s` for a
    /// duration, hexadecimal digits for bytes, and the name of a member of an enum. `42` finds the
    /// number and the string, and `{"$int": "42"}` only the number. `null` may also mean the
    /// string, and is refused if it matches both that and `None`.
    ///
    /// The command keeps its whole output in memory, so pass --limit for a very large class.
    Find(find::Options),
    /// Print the events of an object as they come, each in one line
    Events(events::Options),
    /// Test whether an object exists: the exit code is 0 if it does, and 15 if not
    Exists(Object),
    /// Show an object with its holders, waiters and timers, or its state
    ///
    /// The command lists the first 100 of each. It shortens large values of the state, and prints the
    /// options that show the rest. It runs no property, `__repr__` or `__getstate__`, so it can't look
    /// inside a value whose class is written in C. If the object does not exist, the exit code is 7.
    Show(Show),
    /// Show which client changed an object, when, and with which outcome
    ///
    /// The newest call comes last. `…` stands for arguments that are not recorded, `↳` marks a call that
    /// another method has made, and `(undone)` marks a call whose transaction has failed. The column
    /// `TOKEN` has `-` for a caller with the cluster key.
    ///
    /// The command reads the leader's history, or the history of another replica if that is more
    /// complete. It reports gaps on standard error, and says since when the history is complete.
    History(history::Options),
    /// Replace or delete values of an object, all or none, and show the old and the new ones
    ///
    /// Indexes and references are checked, but no setter or validator runs. This needs the cluster
    /// key, a folder, or the right edit. The rules are the same as for `concoord.edit` in Python.
    ///
    /// In PATH=TEXT, write the value as `concoord objects show --state` or the console shows it, such as
    /// `1.10`, `None`, `Plan.PRO`, `2030-06-01T12:00:00+02:00` or `['gift','tea']`. Nothing is evaluated.
    /// If the present value is a `str`, the text is taken as it is, unless it is in quotes as the state
    /// shows it, such as `'paid'`. So pass arbitrary texts as PATH:=JSON.
    ///
    /// The exit code is 15 if the object does not exist, and 7 if a check fails.
    Edit(edit::Options),
    /// Remove an object: waiting calls raise an exception, and the next call creates a new object
    ///
    /// If your class has the short name of a built-in class, write the full name of the class that you
    /// mean, such as diary.Event or concoord.object.event.Event.
    Remove {
        #[command(flatten)]
        object: Object,
        /// Also erase its events and its history, even if it was removed earlier
        #[arg(long)]
        erase: bool,
        /// Remove it even if its hook `__concoord_removing__` fails
        #[arg(long)]
        force: bool,
    },
    /// Put objects back as they are in a backup or an archive, also removed ones
    ///
    /// The objects lose all changes since the backup. Their locks become free, and calls that wait at
    /// them raise ObjectRemovedError. Built-in objects can't be restored, and neither can an object
    /// with a separately stored part above 4 MiB. The command needs the cluster key.
    ///
    /// An object is skipped if its old values would violate a unique index. Restore objects that have
    /// swapped their unique values with one command, which changes up to 500 of them in one
    /// transaction.
    ///
    /// If the classes have changed since the backup, the command migrates the objects on this host,
    /// which needs the packages of both versions. If an object still does not fit, nothing is restored.
    Restore(restore::Options),
}

#[derive(Debug, Default, clap::Args)]
struct Selection {
    /// Name of the class [default: all classes]
    class: Option<String>,
    /// List only names that start with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// List only names after this one, such as the last one of an earlier list
    #[arg(long, value_name = "NAME", requires = "class")]
    after: Option<String>,
    /// List at most this many objects
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Print only the names, one in each line, as `concoord objects restore --stdin` takes them
    #[arg(long, requires = "class")]
    names: bool,
}

#[derive(Debug, clap::Args)]
struct Object {
    /// Name of the class, such as booking.Booking, Booking or Lock
    class: String,
    /// Name of the object [default: the one without a name]
    #[arg(default_value = "", hide_default_value = true)]
    name: String,
}

#[derive(Debug, clap::Args)]
struct Show {
    #[command(flatten)]
    object: Object,
    /// Show the stored attributes of the object, large ones in part, and no defaults of its class.
    /// This needs the right admin
    #[arg(long)]
    state: bool,
    /// Show this part of the state: names, keys and indexes with dots between them, or a JSON list
    /// of names and positions
    #[arg(long, value_parser = state::path, requires = "state")]
    path: Option<StatePath>,
    /// Begin with this item of the part, or with this character
    #[arg(long, value_name = "COUNT", requires = "state")]
    offset: Option<u32>,
    /// Show the whole state as JSON, from this backup or archive and not from a cluster
    #[arg(long, value_name = "FILE|URL", requires = "state", conflicts_with = "offset")]
    backup: Option<PathBuf>,
    #[command(flatten)]
    at: AtOption,
}

impl Object {
    fn name(&self, client: &Client) -> Result<ObjectName, Failure> {
        Ok(ObjectName {
            class: dotted(&self.class, || interfaces(client))?,
            name: self.name.clone(),
        })
    }

    /// Returns the name of the object, and a text for it in messages.
    fn name_and_text(
        &self,
        client: &Client,
        intent: Intent,
    ) -> Result<(ObjectName, String), Failure> {
        let names = interfaces(client)?;
        let class = dotted_for(&self.class, intent, || Ok(names.clone()))?;
        let object = ObjectName { class, name: self.name.clone() };
        let text = escape::line(&shown_object(&object, &names));
        Ok((object, text))
    }
}

pub(crate) fn run(options: &Options, python: Option<&Path>) -> Result<(), Failure> {
    options.integers.apply();
    if let Some(Action::Show(shown @ Show { backup: Some(backup), .. })) = &options.action {
        return show_saved(options, shown, backup);
    }
    let timeout = options.timeout;
    let client = Client::connect(
        &options.cluster.bootstrap(),
        ClientOptions { timeout, ..ClientOptions::default() },
    )?;
    match &options.action {
        None => list(&client, options, &Selection::default()),
        Some(Action::List(selection)) => list(&client, options, selection),
        Some(Action::Events(events)) => events::run(&client, events, options.json),
        Some(Action::Find(find)) => find::run(&client, find, options.json),
        Some(Action::Exists(object)) => exists(&client, options, object),
        Some(Action::Show(shown)) if shown.state => show_state(&client, options, shown),
        Some(Action::Show(shown)) => show(&client, options, shown.object.name(&client)?),
        Some(Action::History(history)) => history::run(&client, history, options.json),
        Some(Action::Edit(edit)) => edit::run(&client, edit, timeout, options.json),
        Some(Action::Remove { object, erase, force }) => {
            remove(&client, options, object, *erase, &removal::arguments(*force))
        }
        Some(Action::Restore(restore)) => {
            let target = restore::Target {
                client: &client,
                cluster: &options.cluster,
                timeout,
                as_json: options.json,
            };
            restore::run(&target, restore, python)
        }
    }
}

fn list(client: &Client, options: &Options, selection: &Selection) -> Result<(), Failure> {
    if selection.names && options.json {
        return Err(Failure::usage("give either --names or --json"));
    }
    let mut rows = vec![vec!["CLASS".to_owned(), "NAME".to_owned()]];
    let class = match selection.class.as_deref() {
        None | Some("") => String::new(),
        Some(name) => interfaces(client)?.find(name, Intent::Use)?.class.clone(),
    };
    let prefix = selection.prefix.as_deref().unwrap_or_default();
    let found = client.objects(&class, prefix, selection.after.as_deref());
    let found = found.limit(selection.limit.unwrap_or(usize::MAX));
    if selection.names {
        for object in found {
            if !say(name_list::line(&object?.name)) {
                break;
            }
        }
        return Ok(());
    }
    let mut objects = Vec::new();
    for object in found {
        let ObjectName { class, name } = object?;
        objects.push(json!({ "class": class, "name": name }));
        rows.push(vec![class, name]);
    }
    say_result(options.json, &Json::Array(objects), &table(&rows));
    Ok(())
}

fn exists(client: &Client, options: &Options, object: &Object) -> Result<(), Failure> {
    let (object, name) = object.name_and_text(client, Intent::Use)?;
    let exists = client.exists(&object)?;
    if exists || options.json {
        say_result(options.json, &json!({ "exists": exists }), &format!("{name} exists"));
    }
    if exists { Ok(()) } else { Err(Failure::new(Exit::Missing, format!("there is no {name}"))) }
}

fn show(client: &Client, options: &Options, object: ObjectName) -> Result<(), Failure> {
    let description =
        call(client, object, Operation::Describe.method(), vec![true.into()], options.timeout)?;
    // Holders and waiters get a table of their own, and so do timers.
    let (parties, timers) = (holders::rows(&description, &[]), holders::timer_rows(&description));
    let Value::Map(description) = description else { return Err(unexpected_answer()) };
    let fields = description.iter().map(|(name, value)| (text(name), to_json(value))).collect();
    let rows: Vec<Vec<String>> = description
        .iter()
        .filter(|(name, _)| !["holders", "waiters", "timers"].contains(&text(name).as_str()))
        .map(|(name, value)| [name, value].map(text).to_vec())
        .collect();
    let mut shown = table(&rows);
    if !parties.is_empty() {
        shown += &format!("\n\n{}", table(&[vec![holders::head(&[])], parties].concat()));
    }
    if !timers.is_empty() {
        let head = vec!["TIMER".to_owned(), "DUE IN".to_owned()];
        shown += &format!("\n\n{}", table(&[vec![head], timers].concat()));
    }
    say_result(options.json, &Json::Object(fields), &shown);
    Ok(())
}

fn show_state(client: &Client, options: &Options, shown: &Show) -> Result<(), Failure> {
    let path = shown.path.clone().unwrap_or_default().0;
    let part = StatePart { path, offset: shown.offset.unwrap_or(0) as usize };
    let (object, arguments) = (shown.object.name(client)?, part.to_arguments().positional);
    let node = call(client, object, Operation::Inspect.method(), arguments, options.timeout)?;
    let node = to_json(&node);
    say_result(options.json, &node, &state::tree(&node, &part));
    Ok(())
}

fn show_saved(options: &Options, shown: &Show, backup: &Path) -> Result<(), Failure> {
    let saved = Saved::of(Source::open(backup, shown.at, &options.cluster.credentials()?.path())?)?;
    let (class, name) = (
        saved.objects.interfaces().find(&shown.object.class, Intent::Use)?.class.clone(),
        &shown.object.name,
    );
    let states = saved.states(&class, &|it| it == name)?;
    let mut part = states.get(name).ok_or_else(|| {
        Failure::new(Exit::Missing, format!("the backup has no {class} {name:?}"))
    })?;
    for step in shown.path.iter().flat_map(|path| &path.0) {
        let found = match step {
            PathStep::Name(name) => {
                part.get(name).or_else(|| part.get(name.parse::<usize>().ok()?))
            }
            PathStep::Position(at) => part.get(at).or_else(|| part.as_object()?.values().nth(*at)),
        };
        part = found.ok_or_else(|| Failure::new(Exit::Missing, "the state has no such part"))?;
    }
    say_result(
        options.json,
        part,
        &Vec::from_iter(format!("{part:#}").lines().map(escape::json)).join("\n"),
    );
    Ok(())
}

fn remove(
    client: &Client,
    options: &Options,
    object: &Object,
    erases: bool,
    arguments: &Arguments,
) -> Result<(), Failure> {
    let (object, name) = object.name_and_text(client, Intent::Destroy)?;
    let operation = if erases { Operation::Erase } else { Operation::Remove };
    let call_options = CallOptions { object: Some(object), ..CallOptions::default() };
    let reply = client.call_warned(&call_options, operation.method(), arguments, options.timeout);
    let existed = reply.result? == Value::Bool(true);
    note_warnings(&reply.warnings);
    if reply.warnings.iter().any(|warning| warning.contains("but __concoord_removing__")) {
        let json = json!({ "removed": existed, "warnings": reply.warnings });
        say_result(options.json, &json, &format!("{name} is removed, but its hook has failed"));
        let incomplete = Failure::new(Exit::Raised, "data of other objects may be left");
        return if erases { Err(incomplete) } else { Ok(()) };
    }
    let done = if erases && !existed {
        format!("there is no {name}; any events and history of that name are erased")
    } else if erases {
        format!("{name} is erased")
    } else if existed {
        format!("{name} is removed")
    } else {
        format!("there is no {name}")
    };
    say_result(options.json, &json!({ "removed": existed }), &done);
    Ok(())
}
