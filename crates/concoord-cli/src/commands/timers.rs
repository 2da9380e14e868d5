//! `concoord timers`: lists the timers that have failed, and retries or deletes them.

use std::time::Duration;

use concoord::{Arguments, CallOptions, Client, Error, ObjectName, Options as ClientOptions};
use concoord_json::FailedTimer;
use concoord_protocol::call::Refusal;
use concoord_protocol::classes::Intent;
use concoord_protocol::operation::Operation;
use concoord_protocol::unit::LOAD;
use serde_json::json;

use crate::cluster_classes;
use crate::exit::{EXIT_CODES, Failure, unexpected_answer};
use crate::options::cluster::ClusterOptions;
use crate::options::parse::seconds;
use crate::output::{note, say_result, titled};
use crate::text::time::ago;

#[derive(Debug, clap::Args)]
#[command(after_long_help = EXIT_CODES)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the failed timers
    ///
    /// A timer fails if its method raises an exception, or is skipped after a hang or a crash. Each
    /// object keeps up to 100 failed timers, if their arguments can be pickled. The method `__load__`
    /// means that the object can't be loaded. Its timers then wait until a write, a retry or an
    /// upgrade loads the object.
    List(Selection),
    /// Let failed timers fire again
    Retry(Change),
    /// Delete failed timers
    Delete(Change),
}

#[derive(Debug, clap::Args)]
struct Selection {
    /// Only the timers of this class
    class: Option<String>,
    /// Only the timers of the object with this name
    name: Option<String>,
    /// Only the timers that call this method
    #[arg(long)]
    method: Option<String>,
    /// Only the timer with this number
    #[arg(long)]
    number: Option<u64>,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// How long to wait for each reply
    #[arg(long, value_parser = seconds, value_name = "DURATION", default_value = "60s")]
    timeout: Duration,
}

#[derive(Debug, clap::Args)]
struct Change {
    #[command(flatten)]
    selection: Selection,
    /// Select the failed timers of all classes
    #[arg(long, conflicts_with = "class")]
    all: bool,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    match &options.command {
        Command::List(selection) => list(selection),
        Command::Retry(it) => change(it, Operation::RetryTimers, "retried"),
        Command::Delete(it) => change(it, Operation::DeleteTimers, "deleted"),
    }
}

fn list(selection: &Selection) -> Result<(), Failure> {
    let timers = selection.find(&selection.connect()?, Intent::Use)?;
    let json = timers.iter().map(FailedTimer::to_json).collect();
    let row = |it: FailedTimer| {
        vec![it.class, it.name, it.method, it.number.to_string(), ago(it.failed_ms), it.error]
    };
    let titles = ["CLASS", "NAME", "METHOD", "NUMBER", "FAILED", "ERROR"];
    say_result(selection.json, &json, &titled(&titles, timers.into_iter().map(row)));
    Ok(())
}

fn change(
    Change { selection, all }: &Change,
    operation: Operation,
    done: &str,
) -> Result<(), Failure> {
    if !all && selection.class.is_none() && selection.number.is_none() {
        return Err(Failure::usage("name a class, or give --number or --all"));
    }
    let (client, mut count, mut crash) = (selection.connect()?, 0, Ok(()));
    let mut found = selection.find(&client, Intent::of(operation.method()))?;
    for kept in found.extract_if(.., |it| it.method == LOAD && operation == Operation::DeleteTimers)
    {
        note(format!("the timer {LOAD} of {} {:?} can only be retried", kept.class, kept.name));
    }
    for timers in found.chunk_by(|a, b| a.class == b.class && a.name == b.name) {
        let object =
            timers.first().map(|it| ObjectName { class: it.class.clone(), name: it.name.clone() });
        let options = CallOptions { object, ..CallOptions::default() };
        let positional = timers.iter().map(|timer| timer.number.into()).collect();
        let numbers = Arguments { positional, keyword: Vec::new() };
        let ended =
            client
                .call_as(&options, operation.method(), &numbers, selection.timeout, &mut || false);
        // An object that still can't be loaded must not keep the others from their retry.
        if ended.as_ref().is_err_and(is_unloadable) {
            crash = ended.map(drop);
            continue;
        }
        count += ended?.to::<u64>().ok_or_else(unexpected_answer)?;
        // The call has loaded the object, and so cleared this timer.
        count += timers.iter().filter(|timer| timer.method == LOAD).count() as u64;
    }
    let noun = if count == 1 { "timer" } else { "timers" };
    say_result(selection.json, &json!({ done: count }), &format!("{done} {count} {noun}"));
    Ok(crash?)
}

/// Whether loading an object has crashed the worker, or has raised an exception.
fn is_unloadable(error: &Error) -> bool {
    matches!(error, Error::Refusal(Refusal::ObjectCrashed))
        || matches!(error, Error::Raised(raised) if raised.name == "ObjectCrashedError")
}

impl Selection {
    fn connect(&self) -> Result<Client, Failure> {
        let options = ClientOptions { timeout: self.timeout, ..ClientOptions::default() };
        Ok(Client::connect(&self.cluster.bootstrap(), options)?)
    }

    fn find(&self, client: &Client, intent: Intent) -> Result<Vec<FailedTimer>, Failure> {
        let class =
            self.class.as_ref().map(|it| cluster_classes::own(it, intent, client)).transpose()?;
        let (mut found, mut after) = (Vec::new(), Arguments::default());
        loop {
            let page = client.call(Operation::ListFailedTimers.method(), &after)?;
            let page = FailedTimer::of_page(&page).ok_or_else(unexpected_answer)?;
            let Some(last) = page.last() else { return Ok(found) };
            after = [last.class.as_str().into(), last.name.as_str().into()].into();
            found.extend(page.into_iter().filter(|it| {
                let texts =
                    [(&class, &it.class), (&self.name, &it.name), (&self.method, &it.method)];
                texts.iter().all(|(wanted, text)| wanted.as_ref().is_none_or(|it| it == *text))
                    && self.number.is_none_or(|number| number == it.number)
            }));
        }
    }
}
